//! `node-agent guest`: admits computers with stock WireGuard to the mesh, lists them, and removes them. The running
//! agent records each change, and the nodes spread it even if the command ends.

mod arguments;
mod qr_code;

use std::io::{self, IsTerminal, Write};
use std::thread::sleep;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use log::{info, warn};
use serde::Serialize;
use x25519_dalek::{PublicKey, StaticSecret};
use zeroize::Zeroizing;

use super::keys::key_change;
use crate::membership::control;
use arguments::GuestAction;
pub(super) use arguments::GuestArgs;
use base::UnixTime;
use base::duration::format_secs;
use base::text::printable;
use cluster::membership::{Command, GuestLine, GuestRequest, Overview, Profile, Review};
use mesh::{WgKey, hosts};
use network::connection::current;
use network::firewall;
use node::{Failure, Node, Paths, clock, print_json, print_text, random, restrict_stdout};
use render::columns;

/// Interval between requests to the agent while nodes have not answered.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time limits for the living members to answer a query, and to confirm a change.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

/// The output of `list` and `remove` with `--json`.
#[derive(Serialize)]
struct Document<'a> {
    version: u32,
    #[serde(flatten)]
    overview: &'a Overview,
}

pub(super) fn command(paths: &Paths, args: &GuestArgs) -> Result<(), Failure> {
    let name = args.name.as_deref().unwrap_or_default();
    match args.action {
        GuestAction::Add => add(paths, name, args, unable_to(format!("add the guest {name}"))),
        GuestAction::Remove => remove(paths, name, args.json, unable_to(format!("remove the guest {name}"))),
        GuestAction::Hosts => print_hosts(paths, args.ssh),
        GuestAction::List => {
            let overview = query_guests(paths, false).map_err(unable_to("list the guests".to_owned()))?;
            if !overview.waiting.is_empty() {
                warn!("no answer from {}; a later handshake there is not shown", overview.waiting.join(", "));
            }
            warn_of_failures(&overview);
            let document = Document { version: 1, overview: &overview };
            if args.json { print_json(&document) } else { print_text(&table(&overview.guests, clock::unix_time())) }
        }
    }
}

/// The function that turns a cause into the error "unable to `task`".
fn unable_to(task: String) -> impl Fn(base::Error) -> Failure {
    move |cause| Failure::failed(format!("unable to {task}: {cause}"))
}

fn add(paths: &Paths, name: &str, args: &GuestArgs, failed: impl Fn(base::Error) -> Failure) -> Result<(), Failure> {
    // The answers show which nodes can be the gateway.
    query_guests(paths, true).map_err(&failed)?;
    let node = Node::load(paths)?;

    if let Some(given) = &args.endpoint
        && let Ok(address) = given.host.parse()
        && node.subnet.is_host_address(address)
    {
        return Err(failed(
            format!("--endpoint {address} is inside the mesh; give the gateway's outer address").into(),
        ));
    }
    if args.via.is_none()
        && let Some(given) = &args.endpoint
    {
        let peers = current::read(paths).map(|document| document.peers).unwrap_or_default();
        // A peer behind NAT may share its router's address with this node.
        let mut public = peers.iter().filter(|peer| peer.verified && !peer.nat);
        if let Some(peer) = public.find(|peer| peer.endpoint.is_some_and(|at| given.names(at))) {
            let host = &given.host;
            let peer = printable(&peer.name);
            return Err(failed(
                format!("--endpoint {host} leads to {peer}, not to this node; add --via {peer}").into(),
            ));
        }
    }

    let (key, private_key) = match args.public_key {
        Some(key) => (key, None),
        None => {
            let (key, private_key) = new_key()?;
            (key, Some(private_key))
        }
    };

    let services = if args.services { firewall::service_network(&node.config, node.subnet) } else { None };
    let via = match &args.via {
        None if args.endpoint.is_some() => Some(node.name.clone()),
        chosen => chosen.clone(),
    };
    let key_made_here = private_key.is_some();
    let endpoint = args.endpoint.as_ref().map(|given| match given.port {
        Some(port) => format!("{}:{port}", given.host),
        None => given.host.clone(),
    });
    let request =
        GuestRequest { name: name.to_owned(), key, key_made_here, mesh: node.subnet, services, via, endpoint };

    let (recorded, progress) = key_change::record_and_store(paths, &Command::AddGuest { request }).map_err(&failed)?;
    let with_readd_advice =
        |cause: String| failed(format!("{cause}; run 'node-agent guest remove {name}', and add it again").into());
    let profile: Profile = recorded.guest.ok_or_else(|| with_readd_advice("node-agent returns no file".to_owned()))?;
    let gateway = profile.nodes.first().ok_or_else(|| with_readd_advice("node-agent names no gateway".to_owned()))?;
    let port = gateway.endpoint.port();

    // A renewal keeps the endpoint that the owner gave earlier.
    let earlier = profile.guest.endpoint.as_deref().and_then(|text| arguments::endpoint(text).ok());
    let given = args.endpoint.clone().or(earlier);
    let endpoint = given.map(|given| format!("{}:{}", given.host, given.port.unwrap_or(port)));
    let text = profile.text(private_key.as_deref().map(String::as_str), endpoint.as_deref());

    restrict_stdout();
    // The private key exists only here, so a closed pipe is an error, too.
    let written = io::stdout().write_all(text.as_bytes()).and_then(|()| io::stdout().flush());
    written.map_err(|error| with_readd_advice(format!("it is recorded, but its file was not written: {error}")))?;
    if key_made_here
        && io::stderr().is_terminal()
        && let Some(code) = qr_code::draw(&text)
    {
        // The QR code only repeats the file that was just printed.
        drop(io::stderr().write_all(code.as_bytes()));
    }

    let overview = await_answers(paths, progress.guests, CHANGE_TIMEOUT);
    let via = &gateway.name;
    if let Some((_, cause)) = overview.failed.iter().find(|(node, _)| node == via) {
        let next = "repair that, or remove the guest and add it with --via NODE";
        return Err(failed(printable(&format!("it is recorded, but on its gateway {via}: {cause}; {next}")).into()));
    }

    warn_of_failures(&overview);
    if overview.waiting.contains(via) {
        warn!("{via} has not confirmed the guest yet; it is told again until it does");
    }
    if gateway.is_private() && endpoint.is_none() {
        warn!(
            "{} is a private address, so the guest connects only from the network of {via}; from elsewhere, forward \
             UDP port {port} to it, and add the guest with --endpoint HOST",
            gateway.endpoint.ip()
        );
    }
    if args.services && *via == node.name && !node.config.is_k3s_enabled() {
        warn!(
            "k3s is not enabled on the gateway {via}, so no Service answers; enable it, or choose another with --via"
        );
    }

    let next = if key_made_here { "keep the file secret" } else { "add its PrivateKey to the file" };
    info!("{name} is {} through {}; {next}, and run 'wg-quick up' with it", profile.guest.address, printable(via));
    Ok(())
}

fn remove(paths: &Paths, name: &str, json: bool, failed: impl Fn(base::Error) -> Failure) -> Result<(), Failure> {
    // Another node may have added the guest a moment ago.
    query_guests(paths, true).map_err(&failed)?;
    let (_, progress) =
        key_change::record_and_store(paths, &Command::RemoveGuest { name: name.to_owned() }).map_err(&failed)?;
    let overview = await_answers(paths, progress.guests, CHANGE_TIMEOUT);
    if !overview.waiting.is_empty() {
        return Err(failed(format!(
            "it is recorded, and goes on by itself, but {} may still admit the guest; check that node-agent runs there",
            overview.waiting.join(", ")
        ).into()));
    }

    warn_of_failures(&overview);
    if json {
        return print_json(&Document { version: 1, overview: &overview });
    }
    print_text(&removal_text(name, &overview.away))
}

/// The text that `guest remove` prints. A node in `away` may be running without its agent, and its `wg0` then still
/// admits the guest.
fn removal_text(name: &str, away: &[String]) -> String {
    if away.is_empty() {
        return format!("{name} is removed: every node refuses it\n");
    }
    format!(
        "{name} is removed: the nodes that have answered refuse it\n\
         away: {}; each still admits it until its node-agent has heard of the removal\n",
        away.join(", ")
    )
}

/// A new WireGuard key, and its private half in base64.
fn new_key() -> Result<(WgKey, Zeroizing<String>), Failure> {
    let mut bytes = Zeroizing::new([0; 32]);
    random(&mut bytes)?;
    // The bits are clamped for Curve25519, as `wg genkey` does.
    bytes[0] &= 248;
    bytes[31] = (bytes[31] & 127) | 64;
    let key = WgKey(PublicKey::from(&StaticSecret::from(*bytes)).to_bytes());
    Ok((key, Zeroizing::new(STANDARD.encode(bytes.as_slice()))))
}

/// Has the agent ask all living members for their guests, and returns the result.
fn query_guests(paths: &Paths, before_change: bool) -> base::Result<Overview> {
    let (_, progress) = key_change::record(paths, &Command::SurveyGuests { before_change })?;
    Ok(await_answers(paths, progress.guests, QUERY_TIMEOUT))
}

/// Polls the agent until no node is awaited or the time is over, and returns the last state.
fn await_answers(paths: &Paths, mut overview: Overview, timeout: Duration) -> Overview {
    let started = Instant::now();
    while !overview.waiting.is_empty() && started.elapsed() < timeout {
        sleep(POLL_INTERVAL);
        if let Ok(reply) = control::ask(paths, &Command::Progress) {
            overview = reply.progress.guests;
        }
    }
    overview
}

fn warn_of_failures(overview: &Overview) {
    for (node, cause) in &overview.failed {
        warn!("unable to keep the guests on {node}: {}", printable(cause));
    }
}

/// The text of `guest list`.
fn table(guests: &[GuestLine], now: UnixTime) -> String {
    if guests.is_empty() {
        return "no guests; 'node-agent guest add NAME' adds one\n".to_owned();
    }

    let ago = |at: UnixTime| format!("{} ago", format_secs(now.since(at).as_secs()));
    let mut rows = vec![["NAME", "ADDRESS", "HANDSHAKE", "VIA", "SERVICES", "ADDED", "KEY"].map(str::to_owned)];
    rows.extend(guests.iter().map(|guest| {
        [
            guest.name.clone(),
            guest.address.to_string(),
            guest.handshake.map_or("never".to_owned(), ago),
            guest.via.first().cloned().unwrap_or_default(),
            guest.services.map_or("-".to_owned(), |services| services.to_string()),
            format!("{} on {}", ago(guest.added), guest.added_by),
            guest.key.to_string(),
        ]
    }));

    let mut text = columns::table(&rows);
    for guest in guests {
        if let Some(concern) = guest.review.clone() {
            let review = Review { guest: guest.name.clone(), concern, renewal: guest.renewal.clone() };
            text += &format!("{review}\n");
        }
    }
    text
}

/// Prints the names of the nodes for a guest's `/etc/hosts`, or with `ssh` for its `~/.ssh/config`.
fn print_hosts(paths: &Paths, ssh: bool) -> Result<(), Failure> {
    let document = current::read(paths)?;
    let mut peers: Vec<_> = document.peers.iter().filter(|peer| peer.verified).collect();
    // Names that differ only in case collide, and the first one wins. Lower-case names come first, then smaller ids.
    peers.sort_by_key(|peer| (peer.name.chars().any(|letter| letter.is_ascii_uppercase()), &peer.node_id));
    let mut names = vec![(document.own.name.as_str(), document.own.address)];
    names.extend(peers.into_iter().filter_map(|peer| Some((peer.name.as_str(), peer.address?))));

    if ssh {
        return print_text(&hosts::ssh_config(names));
    }
    print_text(&format!(
        "# for /etc/hosts; 'node-agent guest hosts --ssh' is for ~/.ssh/config\n{}",
        hosts::lines(names)
    ))
}

#[cfg(test)]
mod tests {
    use super::removal_text;

    #[test]
    fn a_removal_promises_nothing_for_a_node_that_is_away() {
        assert_eq!(removal_text("phone", &[]), "phone is removed: every node refuses it\n");
        assert_eq!(
            removal_text("phone", &["node2".to_owned()]),
            "phone is removed: the nodes that have answered refuse it\n\
             away: node2; each still admits it until its node-agent has heard of the removal\n"
        );
    }
}
