//! `node-agent alerts`: shows which node sends the alerts, or sends one.

use std::io;

use clap::ValueEnum;

use crate::alerts::delivery;
use base::text::printable;
use cluster::alerts::post::test_text;
use cluster::alerts::status::Status;
use node::report::Document;
use node::state::alert_files::AlertFile;
use node::state::config_file;
use node::{Failure, Paths, files, print_json, print_text};

/// The operand of `node-agent alerts`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Action {
    Test,
    // The agent's child: it posts stdin, or sends a heartbeat if that is empty, and prints the outcome as JSON.
    #[value(hide = true)]
    Send,
}

pub(super) fn command(paths: &Paths, action: Option<Action>) -> Result<(), Failure> {
    match action {
        None => show(paths),
        Some(Action::Test) => test(paths),
        Some(Action::Send) => {
            let text = files::read_limited(io::stdin())
                .map_err(|error| Failure::internal(format!("unable to read stdin: {error}; nothing was sent")))?;
            let text = String::from_utf8_lossy(&text);
            print_json(&delivery::send(paths, Some(&*text).filter(|text| !text.is_empty())))
        }
    }
}

fn show(paths: &Paths) -> Result<(), Failure> {
    let status = Status::read(paths).unwrap_or_default();
    let sender = match &status.sender {
        Some(sender) => format!("{} sends the alerts\n", printable(sender)),
        None => "no node is known to send alerts; one with alerts.url begins within three minutes\n".to_owned(),
    };
    let warnings: String = status.warnings().iter().map(|text| format!("warning: {}\n", printable(text))).collect();
    print_text(&(sender + &warnings))
}

/// Sends a post and a heartbeat, as far as this node has their URLs.
fn test(paths: &Paths) -> Result<(), Failure> {
    let config = config_file::load(paths)?;
    let (alerts, running) = (config.alerts(), Document::read(paths).ok().flatten());
    let name = running.map(|document| document.own.name).or(config.discovery.node_name);
    let text = test_text(name.as_deref().unwrap_or("node-agent"));
    let post = (alerts.url.is_some() || alerts.heartbeat.is_none()).then_some(("a test alert", Some(text.as_str())));
    for (what, text) in post.into_iter().chain(alerts.heartbeat.map(|_| ("a heartbeat", None))) {
        if let Some(cause) = delivery::send(paths, text).cause() {
            return Err(Failure { code: 1, text: format!("unable to send {what}: {cause}") });
        }
        print_text(&format!("sent {what}\n"))?;
    }
    Ok(())
}
