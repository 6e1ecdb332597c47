//! `node-agent join`: joins other nodes now, and stores the targets for the agent's search for missing members.

use std::net::{IpAddr, ToSocketAddrs};
use std::time::Duration;

use log::{info, warn};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::leave::{has_gossip_left, tell_gossip};
use crate::diagnostics::cause_text;
use crate::gossip_client::LEAVE_TIMEOUT;
use crate::membership::control;
use cluster::membership::{Command, Standing};
use cluster::{Status, reconciler};
use config::GOSSIP_PORT;
use gossip::problem::{Cause, JoinFailure};
use mesh::keyring::Fingerprint;
use node::rpc::{Client, Error};
use node::state::serf_config::Gossip;
use node::state::{left, seeds};
use node::{Failure, Host, Paths, print_json, print_text, runtime, supervisor, underlay};

/// The interval at which a join is repeated. Gossip accepts a lost node at a new address 10 s after it has lost the
/// node, and a `serf agent` after half a minute.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a join is repeated.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for learning that this node has missed a change of the key.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for fetching the missed key.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for gossip to start using the fetched key.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const OWN_ADDRESS_ADVICE: &str = "name the address of another one";
const NO_ANSWER_ADVICE: &str =
    "is it the address of a node's gossip, is its port open for TCP and UDP, is the cluster key the same?";

/// The result of `join`, as printed by `--json`.
#[derive(Serialize)]
struct Joined {
    version: u32,
    asked: usize,
    answered: u64,
}

/// Tells gossip to join through `targets`, and prints how many answered, as JSON if `json`. Exit code 1 if none did.
pub fn join(host: &Host, targets: &[String], json: bool) -> Result<(), Failure> {
    let answered = if left::has_left(&host.paths) { rejoin(host, targets)? } else { join_through(host, targets)? };

    if json {
        return print_json(&Joined { version: 1, asked: targets.len(), answered });
    }
    print_text(&format!(
        "joined through {answered} of {}; 'node-agent peers' shows the members that come in\n",
        targets.len()
    ))
}

/// Brings back a node that has left. Its tunnels stay closed until a target has answered.
fn rejoin(host: &Host, targets: &[String]) -> Result<u64, Failure> {
    let paths = &host.paths;
    let stays_out = |cause: &str| Failure::failed(format!("{cause}; this node has left the cluster, and stays out"));
    let _lock = left::lock(paths).map_err(|error| stays_out(&format!("unable to join: {error}")))?;

    join_through(host, targets).map_err(|failure| {
        // If this fails, the agent ends gossip.
        drop(Gossip::read(paths).and_then(|gossip| tell_gossip(&gossip, LEAVE_TIMEOUT)));
        stays_out(&failure.text)
    })
}

/// Returns how many of the targets have answered.
fn join_through(host: &Host, targets: &[String]) -> Result<u64, Failure> {
    let paths = &host.paths;
    let all = targets.join(", ");
    let failed = |cause: String, next: &str| Failure::failed(format!("unable to join {all}: {cause}; {next}"));
    let gossip_advice = "is the unit gossip up?";
    let own_node_cause = "that is this node itself";

    let port = host.config_or_warn().map_or(GOSSIP_PORT, |config| config.discovery.bind_port);
    let addresses = underlay::own();
    let others: Vec<String> =
        targets.iter().filter(|target| !is_own_socket(target, port, &addresses)).cloned().collect();
    if others.is_empty() {
        return Err(failed(own_node_cause.to_owned(), OWN_ADDRESS_ADVICE));
    }

    if left::has_left(paths) || has_gossip_left() {
        supervisor::restart_and_wait("gossip").map_err(|cause| failed(cause.to_string(), gossip_advice))?;
    }

    let gossip = Gossip::read(paths).map_err(|cause| failed(cause.to_string(), gossip_advice))?;
    let attempt = async {
        let mut client = Client::connect(&gossip.rpc_addr, &gossip.rpc_auth).await?;
        let started = Instant::now();
        let (joined, outcome) = loop {
            let joined = join_with_missed_key(&mut client, paths, &others).await?;
            let members = client.members().await?;
            let alive = members.iter().filter(|member| member.status == Status::Alive).count();
            if alive > 1 {
                break (joined, Ok(()));
            }
            // A host name may also resolve to this node.
            if members.len() < 2 || others.iter().all(|target| resolves_to_own_host(target, port, &addresses)) {
                break (joined, Err((own_node_cause, OWN_ADDRESS_ADVICE)));
            }
            if started.elapsed() > RETRY_TIMEOUT {
                break (
                    joined,
                    Err(("it answers, but gossip does not accept its new address yet", "run the same again")),
                );
            }
            if started.elapsed() < RETRY_INTERVAL {
                info!("the other nodes have new addresses: gossip accepts these 10 s after it has lost the nodes");
            }
            sleep(RETRY_INTERVAL).await;
        };

        if outcome.is_ok()
            && let Err(error) = seeds::add_joined(paths, &others)
        {
            warn!("unable to write {}: {error}; add {all} to NODE_JOIN to keep it", paths.joined().display());
        }
        let ended = if outcome.is_ok() { left::end(paths) } else { Ok(()) };
        // An error is ignored: without this event the nodes read the membership a little later.
        drop(client.broadcast_refresh().await);
        Ok((joined, outcome, ended))
    };

    let (joined, outcome, ended) = runtime()?.block_on(attempt).map_err(|error| match error {
        Error::NotJoined(failures) => failed(one_line(&failures), NO_ANSWER_ADVICE),
        Error::Rejected(cause) => failed(cause, NO_ANSWER_ADVICE),
        error => failed(format!("gossip at {}: {error}", gossip.rpc_addr), gossip_advice),
    })?;
    outcome.map_err(|(cause, next)| failed(cause.to_owned(), next))?;
    ended.map_err(|error| failed(format!("unable to record it: {error}"), "make room or repair the disk"))?;
    Ok(joined)
}

/// Whether `target` is literally one of this host's `addresses`, with gossip's `port`.
fn is_own_socket(target: &str, port: u16, addresses: &[IpAddr]) -> bool {
    reconciler::socket(target, port).is_some_and(|at| at.port() == port && addresses.contains(&at.ip().to_canonical()))
}

/// Whether `target` resolves only to this host's `addresses`. `port` is for a target without one.
fn resolves_to_own_host(target: &str, port: u16, addresses: &[IpAddr]) -> bool {
    let found = target.to_socket_addrs().or_else(|_| (target, port).to_socket_addrs());
    found.is_ok_and(|mut found| found.all(|at| addresses.contains(&at.ip().to_canonical())))
}

/// Joins through `targets`. If they have a key that this node has missed, fetches it, and joins again.
async fn join_with_missed_key(client: &mut Client, paths: &Paths, targets: &[String]) -> Result<u64, Error> {
    // The agent may fetch a key by itself while gossip still tries the former one.
    let former = key_after(paths, &Command::Progress);
    let failures = match client.join(targets).await {
        Err(Error::NotJoined(failures)) => failures,
        joined => return joined,
    };

    // A node that has another key closes the connection. Such a node is certainly up, so a busy host gets more time to
    // probe it.
    let has_refused = failures.iter().any(|failure| failure.cause == Cause::Closed);
    let timeout = if has_refused { FETCH_TIMEOUT / 2 } else { PROBE_TIMEOUT };
    if !fetch_missed_key(paths, targets, former, timeout).await {
        return Err(Error::NotJoined(failures));
    }

    // The agent reports the key before gossip uses it.
    let deadline = Instant::now() + INSTALL_TIMEOUT;
    loop {
        match client.join(targets).await {
            Err(Error::NotJoined(_)) if Instant::now() < deadline => sleep(POLL_INTERVAL * 5).await,
            joined => return joined,
        }
    }
}

/// Sends `command` to the agent, and returns the fingerprint of the key that it uses.
fn key_after(paths: &Paths, command: &Command) -> Option<Fingerprint> {
    control::ask(paths, command).ok()?.progress.status.key
}

/// Makes the agent ask `targets` for a key that this node has missed. Returns whether the agent's key differs from
/// `former` within `timeout`.
async fn fetch_missed_key(
    paths: &Paths,
    targets: &[String],
    former: Option<Fingerprint>,
    mut timeout: Duration,
) -> bool {
    let Some(present) = key_after(paths, &Command::Probe { targets: targets.to_vec() }) else { return false };
    let old_key = former.unwrap_or(present);
    let started = Instant::now();
    while started.elapsed() < timeout {
        sleep(POLL_INTERVAL).await;
        let Ok(status) = control::ask(paths, &Command::Progress).map(|reply| reply.progress.status) else { continue };
        if status.key.is_some_and(|key| key != old_key) {
            return true;
        }
        // The agent has learnt that there is a newer key, so it gets the time to fetch it.
        if status.waiting.is_some() || matches!(status.standing, Standing::Superseded { .. }) {
            timeout = FETCH_TIMEOUT;
        }
    }
    false
}

/// The causes of a failed join, with their targets if there are several.
fn one_line(failures: &[JoinFailure]) -> String {
    let with_target = |failure: &JoinFailure| format!("{}: {}", failure.target, cause_text(&failure.cause));
    match failures {
        [failure] => cause_text(&failure.cause).to_owned(),
        _ => failures.iter().map(with_target).collect::<Vec<_>>().join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::{Cause, JoinFailure, one_line};

    #[test]
    fn an_error_of_gossip_is_one_line() {
        let failures = [("10.0.0.9", Cause::NoRoute), ("10.0.0.8", Cause::Closed)].map(|(target, cause)| JoinFailure {
            target: target.to_owned(),
            connected: false,
            cause,
        });

        assert_eq!(one_line(&failures[..1]), "no route to host");
        assert_eq!(one_line(&failures), "10.0.0.9: no route to host, 10.0.0.8: it closes the connection");
    }
}
