//! `node-agent alerts`: shows the open alerts and their sender, mutes one, or sends a test.

use std::net::UdpSocket;
use std::time::{Duration, Instant};
use std::{io, thread};

use clap::ValueEnum;
use log::warn;

use crate::alerts::delivery::{self, Request};
use base::text::printable;
use cluster::alerts::journal::is_id;
use cluster::alerts::message::Message;
use cluster::alerts::post::test_text;
use cluster::summary::PORT;
use health::addresses;
use network::connection::current;
use network::report::Document;
use node::state::stored::ALERT_STATUS;
use node::state::{alert_urls, keyring};
use node::{Failure, Host, Paths, print_json, print_text};

/// How long `mute` waits for the agent, and how often it asks.
const MUTE_TIMEOUT: Duration = Duration::from_secs(10);
const REPEAT_INTERVAL: Duration = Duration::from_millis(100);

/// The operand of `node-agent alerts`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Action {
    Test,
    Mute,
    Unmute,
    // The agent's child: it sends the request on stdin, and prints the outcome as JSON.
    #[value(hide = true)]
    Send,
}

pub(super) fn command(host: &Host, action: Option<Action>, id: Option<&str>) -> Result<(), Failure> {
    match (action, id) {
        (None, _) => show(&host.paths),
        (Some(Action::Mute), Some(id)) => set_muted(host, id, true),
        (Some(Action::Unmute), Some(id)) => set_muted(host, id, false),
        (Some(Action::Test), None) => test(host),
        (Some(Action::Send), None) => {
            let request = serde_json::from_reader(io::stdin())
                .map_err(|error| Failure::internal(format!("unable to read stdin: {error}; nothing was sent")))?;
            print_json(&delivery::send(&host.paths, &request))
        }
        _ => {
            let text = "unable to use the ID: only 'mute' and 'unmute' take one; leave it out".to_owned();
            Err(Failure::usage(text))
        }
    }
}

fn show(paths: &Paths) -> Result<(), Failure> {
    let status = ALERT_STATUS.intact(paths).unwrap_or_default();
    let mut lines = vec![match &status.sender {
        Some(sender) => format!("{sender} sends the alerts"),
        None => "no node is known to send alerts; one with alerts.url begins within three minutes".to_owned(),
    }];

    lines.extend(status.findings().iter().map(|finding| format!("warning: {finding}")));
    for (id, text) in &status.open {
        let without_remedy = text.split("; ").next().unwrap_or(text);
        lines.push(format!("open: {id}: {without_remedy}"));
    }
    lines.extend(status.muted.iter().map(|id| format!("muted: {id}")));
    print_text(&lines.iter().map(|line| printable(line) + "\n").collect::<String>())
}

/// Asks the agent of this node to mute or unmute the fault `id`, and waits until it has. The other nodes with a URL get
/// the change in the next round.
fn set_muted(host: &Host, id: &str, should_mute: bool) -> Result<(), Failure> {
    let paths = &host.paths;
    let verb = if should_mute { "mute" } else { "unmute" };
    let failed = |cause: &str| Failure::failed(printable(&format!("unable to {verb} {id}: {cause}")));
    let status = || ALERT_STATUS.intact(paths).unwrap_or_default();
    let is_muted = || status().muted.iter().any(|muted| muted == id);

    if host.config()?.alerts().url.is_none() {
        let other = status().sender.unwrap_or_else(|| "one that has it".to_owned());
        return Err(failed(&format!("this node has no alerts.url; run the command on {other}")));
    }

    if !is_muted() && !status().open.contains_key(id) {
        let is_advance_mute = should_mute && is_id(id);
        if !is_advance_mute {
            return Err(failed("no open or muted fault has this ID; 'node-agent alerts' lists them"));
        }
        warn!("no fault with this ID is open now; the mute applies when one is");
    }

    let own_address = current::read(paths)?.own.address;
    let keyring = keyring::in_use(paths)?.unwrap_or_default();
    let datagram = Message::Mute(id.to_owned(), should_mute).datagrams(&keyring, own_address, own_address).concat();
    let deadline = Instant::now() + MUTE_TIMEOUT;
    while is_muted() != should_mute {
        if Instant::now() >= deadline {
            return Err(failed("the agent does not answer; look at the unit node-agent"));
        }
        let sent = UdpSocket::bind((own_address, 0)).and_then(|socket| socket.send_to(&datagram, (own_address, PORT)));
        sent.map_err(|error| failed(&format!("{error}; look at the unit wg0")))?;
        thread::sleep(REPEAT_INTERVAL);
    }
    print_text(&format!("{verb}d {id}\n"))
}

/// Sends a test alert and a heartbeat, each if this node has its URL.
fn test(host: &Host) -> Result<(), Failure> {
    let paths = &host.paths;
    let config = host.config()?;
    let (alerts, withheld) = alert_urls::usable(paths, config);
    if let Some(finding) = withheld {
        return Err(Failure::failed(format!("unable to send a test alert: {finding}")));
    }

    let running = Document::read(paths).ok().flatten();
    let name = running.map(|document| document.own.name).or_else(|| config.discovery.node_name.clone());

    let post = Request { url: alerts.url, text: Some(test_text(name.as_deref().unwrap_or("node-agent"))) };
    let mut requests = Vec::new();
    // If both URLs are missing, the post is tried, and its error says what to set.
    if post.url.is_some() || alerts.heartbeat.is_none() {
        requests.push(("a test alert", post));
    }
    if let Some(url) = alerts.heartbeat {
        requests.push(("a heartbeat", Request { url: Some(url), text: None }));
    }

    for (what, request) in requests {
        if let Some(cause) = delivery::send(paths, &request).cause() {
            return Err(Failure::failed(format!("unable to send {what}: {cause}")));
        }
        print_text(&format!("sent {what}\n"))?;
    }
    addresses::clear(paths);
    Ok(())
}
