//! What the commands that change node.yaml and cluster.yaml share: the editor, and the wait for the change.

use std::fs;
use std::io::{self, IsTerminal};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use log::error;
use zeroize::Zeroizing;

use super::config_state::{self, Lock, failure};
use crate::files::{self, Location};
use crate::{Failure, Paths, clock, print_text};
use base::logging::reason;
use config::Mistake;
use upkeep::settings::change::State;

/// How long a command waits for the unit `node-yaml`, which may wait 30 s for units to stop, and 20 s
/// for their effect.
const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The error of a command that refuses a change, and has changed nothing.
pub fn refusal(text: String) -> Failure {
    Failure::failed(text)
}

/// Lets the owner edit a copy of `content`, which only root can read. `check` returns the mistakes of a text.
pub fn edit(
    paths: &Paths,
    content: &[u8],
    check: impl Fn(&[u8]) -> Vec<Mistake>,
) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let draft = config_state::directory(paths).join(format!("draft-{}.yaml", std::process::id()));
    files::replace_bytes(&draft, content, true, Location::Run).map_err(failure)?;
    let edited = edit_until_good(&draft, check);
    // A draft that stays is in /run, and only root can read it.
    drop(fs::remove_file(&draft));
    edited
}

/// Runs the editor until the file has no mistake, or the owner gives up. Returns the content.
fn edit_until_good(draft: &Path, check: impl Fn(&[u8]) -> Vec<Mistake>) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let named = |variable| std::env::var(variable).ok().filter(|editor| !editor.trim().is_empty());
    let editor = named("VISUAL").or_else(|| named("EDITOR")).unwrap_or_else(|| "vi".to_owned());
    let mut words = editor.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words).arg(draft);

    loop {
        match command.status() {
            Ok(status) if status.success() => {}
            Ok(status) => {
                let hint = if io::stdin().is_terminal() { "" } else { "; if it needs a terminal, use 'ssh -t'" };
                return Err(refusal(format!(
                    "unable to edit: {editor} ended with {status}; nothing was changed{hint}"
                )));
            }
            Err(error) => {
                return Err(refusal(format!("unable to execute {editor}: {}; set EDITOR=vi", reason(&error))));
            }
        }

        let content = files::read_bytes(draft).map_err(failure)?.unwrap_or_default();
        let mistakes = check(&content);
        if mistakes.is_empty() || !io::stdin().is_terminal() {
            return Ok(content);
        }

        for mistake in &mistakes {
            error!("{mistake}");
        }
        print_text("Edit it again? [Y/n] ")?;
        let mut answer = String::new();
        let is_input_closed = io::stdin().read_line(&mut answer).unwrap_or(0) == 0;
        if is_input_closed || answer.trim_start().starts_with(['n', 'N']) {
            return Ok(content);
        }
    }
}

/// Waits until the unit `node-yaml` has applied the wanted file.
pub fn await_activation(paths: &Paths) -> Result<State, Failure> {
    let deadline = clock::uptime() + ACTIVATION_TIMEOUT;
    while clock::uptime() < deadline {
        let state = Lock::take(paths).and_then(|lock| lock.load()).map_err(failure)?;
        if state.is_converged() {
            return Ok(state);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(refusal(
        "unable to apply the change: the unit node-yaml has not done it; see 'initctl status node-yaml'".to_owned(),
    ))
}
