//! Prints the result of a command, and its questions.

use std::fs::{File, Permissions};
use std::io::{IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use log::warn;
use serde::Serialize;

use crate::Failure;
use base::logging::reason;
use base::text;

/// Writes `text` to stdout. A closed pipe, as in `node-agent help | head -1`, is not an error.
pub fn print_text(text: &str) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    // The text may come from another node, so control characters are replaced.
    match out.write_all(text::lines(text).as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(Failure::failed(format!("unable to write to stdout: {error}; nothing was changed")))
        }
        _ => Ok(()),
    }
}

pub fn print_json(document: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(document)
        .map_err(|error| Failure::internal(format!("unable to write JSON: {error}; nothing else was changed")))?;
    print_text(&(text + "\n"))
}

/// If stdout is a file, gives it the mode 0600 for a secret that is about to be printed. The shell has created the file
/// with its umask.
pub fn restrict_stdout() {
    let Ok(file) = std::io::stdout().as_fd().try_clone_to_owned().map(File::from) else { return };
    let is_open = file.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.mode() & 0o077 != 0);
    if is_open && let Err(error) = file.set_permissions(Permissions::from_mode(0o600)) {
        warn!("unable to give the output file the mode 0600: {}; other users can read its secret", reason(&error));
    }
}

/// Asks a question that guards data or all machines. Fails unless the owner answers yes, which needs a terminal on
/// stdin and stdout. The caller has changed nothing yet, and has the option `--yes`, with which it does not ask.
pub fn confirm(question: &str) -> base::Result<()> {
    let refusal = "it is not confirmed (nothing was changed)";
    if !std::io::stdin().is_terminal() || !std::io::stdout().is_terminal() {
        base::bail!("{refusal}; without a terminal, repeat the command with --yes");
    }

    let mut answer = String::new();
    let is_answered =
        print_text(&format!("{question} [y/N] ")).is_ok() && std::io::stdin().read_line(&mut answer).is_ok();
    // Ctrl-D leaves the cursor behind the question.
    if !answer.ends_with('\n') {
        drop(print_text("\n"));
    }

    let is_yes = is_answered && ["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str());
    if is_yes { Ok(()) } else { Err(refusal.into()) }
}
