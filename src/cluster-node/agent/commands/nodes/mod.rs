//! `node-agent nodes`: asks every node for its summary through the mesh, and prints them.

mod logins;
mod query;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal, Write};
use std::net::Ipv4Addr;
use std::time::Duration;

use serde::Serialize;

use crate::summary::own::Stage;
use base::text::{self, printable};
use cluster::Status;
use cluster::membership::{Standing, Stored};
use cluster::summary::Summary;
use k3s_policy::version_report::VersionReport;
use network::connection::current;
use network::probe::passage::{self, Passage};
use network::report::missing::shell_word;
use network::report::{Document, Peer};
use node::state::{keyring, membership_file};
use node::{Failure, Paths, print_json, print_text, runtime};
use sys::terminal;
use table::Row;

const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// Moves the cursor of a terminal home, and clears the screen.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// The output of `--json`.
#[derive(Serialize)]
struct Nodes {
    version: u32,
    nodes: Vec<Row>,
}

/// Prints all nodes. Fails unless each is known to be healthy.
pub(super) fn show(paths: &Paths, json: bool) -> Result<(), Failure> {
    let nodes = query_all(paths)?;
    if json { print_json(&nodes) } else { print_text(&table::text(&nodes.nodes, width())) }?;

    let others = nodes.nodes.iter().filter(|row| row.summary.healthy != Some(true));
    let names = others.map(|row| row.name.as_str()).collect::<Vec<_>>().join(", ");
    if !names.is_empty() {
        let text = format!("unable to confirm the health of {names}; run 'node-agent status' on those that are on");
        return Err(Failure::failed(text));
    }
    Ok(())
}

/// Prints all nodes periodically, until a signal arrives or stdout is closed. JSON has a line for each round.
pub(super) fn watch(paths: &Paths, json: bool) -> Result<(), Failure> {
    let mut is_first = true;
    loop {
        let began = std::time::Instant::now();
        let is_screen = io::stdout().is_terminal() && std::env::var_os("TERM").is_some_and(|term| term != "dumb");
        let page = match query_all(paths) {
            Ok(nodes) if json => serde_json::to_string(&nodes).unwrap_or_default() + "\n",
            Ok(nodes) => table::text(&nodes.nodes, width()),
            Err(failure) if is_first => return Err(failure),
            // The node's units may be restarting.
            Err(failure) if json => {
                log::warn!("{}", failure.text);
                String::new()
            }
            Err(failure) => failure.text + "\n",
        };

        let before = if json {
            ""
        } else if is_screen {
            CLEAR_SCREEN
        } else if is_first {
            ""
        } else {
            "\n"
        };
        let mut out = io::stdout().lock();
        if write!(out, "{before}{}", text::lines(&page)).and_then(|()| out.flush()).is_err() {
            return Ok(());
        }

        is_first = false;
        std::thread::sleep(WATCH_INTERVAL.saturating_sub(began.elapsed()));
    }
}

/// The width of the terminal. A pipe has no limit.
fn width() -> usize {
    terminal::size(io::stdout()).map_or(usize::MAX, |(width, _)| width)
}

/// The digests of the shareable values of each other machine that answers.
pub(super) fn own_values(paths: &Paths) -> Result<Vec<BTreeSet<String>>, Failure> {
    let mut digests = Vec::new();
    for row in query_all(paths)?.nodes {
        if !row.is_own
            && let Some(config) = row.summary.config
            && config.is_machine
        {
            digests.push(BTreeSet::from_iter(config.own_values));
        }
    }
    Ok(digests)
}

/// What each other node that answers says about its k3s.
pub(super) fn k3s_versions(paths: &Paths) -> BTreeMap<String, VersionReport> {
    // A node answers in stages, and the first stage has neither its settings nor its k3s. Such a node is left out.
    let has_reported = |row: &Row| !row.is_own && (row.summary.config.is_some() || row.summary.healthy.is_some());
    let rows = query_all(paths).map(|all| all.nodes).unwrap_or_default().into_iter().filter(has_reported);
    rows.map(|row| (row.name, row.summary.k3s.unwrap_or_default())).collect()
}

/// Asks all nodes once.
fn query_all(paths: &Paths) -> Result<Nodes, Failure> {
    let document = current::read(paths)?;
    let keyring = keyring::in_use(paths)?.unwrap_or_default();
    let stored = membership_file::read(&paths.membership())?;

    let mut answers = runtime()?.block_on(query::ask(paths, &document, &keyring));
    let filtered = runtime()?.block_on(filtered_peers(&document, &answers));

    let mut row = |name: &str, address, fallback| take_row(&mut answers, &document, name, address, fallback);
    let mut nodes = vec![row(&document.own.name, Some(document.own.address), Summary::default())];

    let removed = stored.as_ref().map(Stored::removed_ids).unwrap_or_default();
    let ephemeral = stored.as_ref().map(Stored::ephemeral_ids).unwrap_or_default();
    for peer in &document.peers {
        let is_absent = peer.status != Status::Alive.word();
        if let Some(id) = &peer.node_id
            && (removed.contains(id) || (is_absent && ephemeral.contains(id)))
        {
            continue;
        }

        let is_filtered = peer.address.is_some_and(|address| filtered.contains(&address));
        let problem = if is_filtered { firewall_advice(peer, &document.own.interface) } else { silence(peer) };
        let version = peer.version.clone();
        let commit = peer.commit.clone();
        let fallback = Summary { problem: Some(problem), version, commit, ..Summary::default() };
        nodes.push(row(&peer.name, peer.address, fallback));
    }

    // Adds the members that are not among the peers: a node that has shut down is no peer, and gossip forgets a failed
    // node over a restart. If this node is excluded from the cluster, it knows nothing about the members.
    let members = match stored {
        Some(stored) if document.membership.standing == Standing::Member => stored.member_names(),
        _ => BTreeSet::new(),
    };
    for name in members.iter().filter(|name| **name != document.own.name) {
        if document.peers.iter().all(|peer| peer.name != *name) {
            let has_left = document.missing.iter().any(|member| member.name == *name && member.left);
            let cause = if has_left {
                "it is off, or has left the cluster"
            } else {
                "it is off, or gossip has not heard of it"
            };
            let problem = format!("{cause}; if it is gone for good: node-agent remove {}", shell_word(name));
            nodes.push(row(name, None, Summary { problem: Some(problem), ..Summary::default() }));
        }
    }

    for member in document.missing.iter().filter(|member| member.is_left_out) {
        if document.peers.iter().all(|peer| peer.name != member.name) {
            let problem = "a change of the key has left it out; 'node-agent status' says what to do".to_owned();
            nodes.push(row(&member.name, None, Summary { problem: Some(problem), ..Summary::default() }));
        }
    }

    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    let warnings = logins::warnings(paths, &nodes);
    for row in nodes.iter_mut().filter(|row| row.is_own) {
        row.summary.warnings.extend(warnings.clone());
    }
    Ok(Nodes { version: 1, nodes })
}

/// Makes the row of a node from its answer, or from `fallback` if it has not answered.
fn take_row(
    answers: &mut BTreeMap<Ipv4Addr, Stage>,
    document: &Document,
    name: &str,
    address: Option<Ipv4Addr>,
    fallback: Summary,
) -> Row {
    let answer = address.and_then(|address| answers.remove(&address)).map(|stage| stage.summary);
    let is_own = address == Some(document.own.address);
    let answered = answer.is_some();
    Row { name: printable(name), address, is_own, answered, summary: answer.unwrap_or(fallback).sanitized() }
}

/// The living peers that have not answered, and to which a firewall lets only pings pass.
async fn filtered_peers(document: &Document, answers: &BTreeMap<Ipv4Addr, Stage>) -> Vec<Ipv4Addr> {
    let own = document.own.address;
    let mut tests = tokio::task::JoinSet::new();
    let living = document.peers.iter().filter(|peer| peer.connected && peer.status == Status::Alive.word());
    for peer in living.filter_map(|peer| peer.address).filter(|peer| !answers.contains_key(peer)) {
        tests.spawn(async move { (peer, passage::test(own, peer).await) });
    }

    let results = tests.join_all().await;
    results.into_iter().filter(|(_, passage)| *passage == Passage::OnlyPings).map(|(peer, _)| peer).collect()
}

fn firewall_advice(peer: &Peer, interface: &str) -> String {
    let relay = peer.via.as_ref().map(|via| format!(" or on {via}")).unwrap_or_default();
    format!(
        "only pings pass: a firewall there{relay} drops packets on {interface}; 'node-agent status' there has the commands"
    )
}

/// Why `peer` has not answered, as far as this node knows.
fn silence(peer: &Peer) -> String {
    match (&peer.reason, &peer.why) {
        (Some(reason), _) => format!("it is refused: {reason}"),
        _ if peer.status != Status::Alive.word() => format!("gossip shows it as {}", peer.status),
        (None, Some(why)) => format!("its tunnel is down: {why}"),
        (None, None) => "gossip shows it as alive: its node-agent is stopped or busy".to_owned(),
    }
}
