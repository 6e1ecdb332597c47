//! Reads the last report, and adds the present state of gossip and of the device.

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::time::Duration;

use futures_util::future::join_all;
use log::warn;
use tokio::time::timeout;

use crate::firewall::drops::Counts;
use crate::probe::passage::{self, Passage};
use crate::report::{Document, Peer, VERSION};
use crate::wg::{self, Device, LinkStatus, Mode};
use base::UnixTime;
use cluster::Status;
use cluster::pathfinder::Outage;
use findings::{Finding, Kind, Severity, key_of, message_key};
use mesh::overlap::Overlap;
use node::machine::disk_facts;
use node::rpc::{self, Client};
use node::start_failure::{Step, gossip_obstacle};
use node::state::left;
use node::state::serf_config::Gossip;
use node::{Failure, Paths, lock, runtime};

/// Timeout for a query to the device or to gossip. On a busy host an answer can take a few seconds.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads the last report, and adds the present state of gossip and of the device.
pub fn current_report(paths: &Paths, now: UnixTime) -> Result<Document, Failure> {
    let mut document = read(paths)?;
    document.news.is_agent_stopped = lock::is_free(&paths.agent_lock());
    if left::has_left(paths) {
        document.show_as_left(paths);
    }
    // Saves whether the agent has reported no interface, before `observe` overwrites the mode. `observe` may find the
    // WireGuard interface of another program, which the agent does not use.
    let agent_lacks_interface = document.own.mode == Mode::word(None);
    if let Some(counts) = Counts::read() {
        document.host_firewall_drops = document.host_firewall_drops.after(counts);
    }

    let runtime = runtime()?;
    runtime.block_on(ask_gossip(paths, &mut document));
    runtime.block_on(verify_outages(&mut document));
    match runtime.block_on(observe(&mut document, now)) {
        Ok(()) | Err(wg::Error::Absent(_)) => {}
        Err(wg::Error::Refused(_, error)) if error.kind() == ErrorKind::TimedOut => {
            let key = key_of(format!("{} does-not-answer", document.own.interface));
            let message = format!("{} does not answer; run 'initctl restart wg0'", document.own.interface);
            document.findings.push(Finding::from_message(Severity::Error, Kind::Mesh, key, message));
        }
        Err(wg::Error::Denied) if !nix::unistd::geteuid().is_root() => {
            warn!("this is the last report, and the node may have stopped since; use sudo for its present state");
        }
        Err(error) => warn!("unable to look at {}: {error}; this is what was seen last", document.own.interface),
    }

    let has_interface = document.own.mode != Mode::word(None);
    let has_hidden_peers = document.overlap.as_ref().is_some_and(|overlap| !overlap.hides.is_empty());
    if has_interface
        && !has_hidden_peers
        && let Some(overlap) = runtime.block_on(diversion(&document))
    {
        document.overlap = Some(overlap);
    }
    if let Some(overlap) = &document.overlap {
        let hidden = document.peers.iter_mut().filter(|peer| !peer.connected && overlap.hides.contains(&peer.name));
        for peer in hidden {
            peer.why = Some(overlap.what.clone());
        }
    }

    if (agent_lacks_interface || !has_interface)
        && let Some(message) = Step::Interface.failure(paths)
    {
        document.findings.push(message_key::finding(Severity::Error, Kind::Mesh, message));
    }
    Ok(document)
}

/// Clears the outage of each peer whose kernel answers a ping. Packets reach such a peer, and only its agent is silent.
async fn verify_outages(document: &mut Document) {
    let own = document.own.address;
    let cut_off = document.peers.iter_mut().filter(|peer| peer.outage.is_some());
    join_all(cut_off.map(|peer| verify_outage(own, peer))).await;
}

async fn verify_outage(own: Ipv4Addr, peer: &mut Peer) {
    let Some(address) = peer.address else { return };
    if !crate::probe::path_mtu::answers(own, address).await {
        return;
    }
    // A relay with ufw forwards pings, and nothing else.
    if peer.outage == Some(Outage::NotForwarded) && passage::test(own, address).await == Passage::OnlyPings {
        return;
    }

    peer.outage = None;
    peer.connected = true;
}

/// Finds the silent peers whose packets do not leave by the mesh's interface. It asks the kernel for the route to each
/// of them, because only such a query reveals a policy rule that leads to another routing table.
async fn diversion(document: &Document) -> Option<Overlap> {
    let mut found: Option<Overlap> = None;
    let silent = document.peers.iter().filter(|peer| !peer.connected && peer.status == Status::Alive.word());
    for (name, address) in silent.filter_map(|peer| Some((&peer.name, peer.address?))) {
        if let Ok(Some(what)) = wg::diversion(address, &document.own.interface).await {
            found.get_or_insert(Overlap { what, hides: Vec::new() }).hides.push(name.clone());
        }
    }
    found
}

/// Adds the round-trip times from gossip. Gossip answers only root, and not during a restart, so most errors are
/// ignored. Two cases become findings: something prevents gossip from starting, or gossip accepts the connection but
/// does not answer.
async fn ask_gossip(paths: &Paths, document: &mut Document) {
    let Ok(gossip) = Gossip::read(paths) else { return };
    let is_silent = match timeout(QUERY_TIMEOUT, Client::connect(&gossip.rpc_addr, &gossip.rpc_auth)).await {
        Ok(Ok(client)) => {
            drop(timeout(QUERY_TIMEOUT, round_trips(client, document)).await);
            return;
        }
        Ok(Err(rpc::Error::Timeout)) | Err(_) => true,
        Ok(Err(_)) => false,
    };

    if let Some(message) = gossip_obstacle(paths) {
        document.findings.push(Finding::from_message(Severity::Error, Kind::Mesh, "gossip-port", message));
    } else if is_silent {
        let remedy = "run 'initctl restart gossip'";
        document.findings.push(Finding::error(Kind::Mesh, "gossip-does-not-answer", "gossip does not answer", remedy));
    }
}

/// Adds only the round-trip times, as far as gossip answers.
pub fn add_round_trips(paths: &Paths, document: &mut Document) {
    if let Ok(runtime) = runtime() {
        runtime.block_on(ask_gossip(paths, document));
    }
}

/// Requests the network coordinates of this node and of each live peer, and computes the round-trip times.
async fn round_trips(mut client: Client, document: &mut Document) -> Result<(), rpc::Error> {
    let Some(own) = client.coordinate(&document.own.name).await? else { return Ok(()) };
    for peer in document.peers.iter_mut().filter(|peer| peer.status == Status::Alive.word()) {
        peer.round_trip_us = client.coordinate(&peer.name).await?.and_then(|coordinate| own.round_trip(&coordinate));
    }
    Ok(())
}

/// Adds the present state of the WireGuard device.
async fn observe(document: &mut Document, now: UnixTime) -> Result<(), wg::Error> {
    match Device::open(&document.own.interface).await {
        Ok(mut device) => {
            let observed = timeout(QUERY_TIMEOUT, device.dump()).await;
            let stuck = |_| wg::Error::Refused("no answer".to_owned(), std::io::ErrorKind::TimedOut.into());
            let observed = observed.map_err(stuck)??;
            let link_status = wg::link_status(&document.own.interface, document.own.ula).await;
            document.observe(Mode::word(Some(device.mode())), link_status, Some(&observed), now);
            Ok(())
        }
        Err(wg::Error::Absent(name)) => {
            document.observe(Mode::word(None), LinkStatus::default(), None, now);
            Err(wg::Error::Absent(name))
        }
        Err(error) => Err(error),
    }
}

/// Reads peers.json.
pub fn read(paths: &Paths) -> Result<Document, Failure> {
    let failed = |cause: String| unreadable_report(paths, &cause);

    let document = Document::read(paths).map_err(|error| failed(error.to_string()))?;
    let document = document.ok_or_else(|| failed("no such file".to_owned()))?;
    if document.version == VERSION {
        Ok(document)
    } else {
        Err(failed(format!("it is of version {}, not {VERSION}", document.version)))
    }
}

/// The failure for a report that cannot be read. It also says why the node is not up, if that is known.
fn unreadable_report(paths: &Paths, cause: &str) -> Failure {
    let next = disk_facts::trouble(paths)
        .or_else(|| why_not_started(paths))
        .unwrap_or_else(|| paths.advice("the node is not up: 'initctl status' says why"));
    Failure::failed(format!("unable to read {}: {cause}; {next}", paths.peers_json().display()))
}

fn why_not_started(paths: &Paths) -> Option<String> {
    let text =
        Step::Init.failure(paths).or_else(|| Step::Interface.failure(paths)).or_else(|| gossip_obstacle(paths))?;
    Some(format!("the node is not up: {}", paths.advice(&text)))
}
