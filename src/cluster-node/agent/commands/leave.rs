//! `node-agent leave`: leaves the cluster gracefully, so that the other nodes see this one as `left` and not as
//! `failed`.

use std::env;
use std::fmt::Display;
use std::time::Duration;

use log::{info, warn};
use serde::Serialize;
use tokio::time::timeout;

use crate::gossip_client::{self, LEAVE_TIMEOUT};
use base::Context;
use base::stop_env::{REASON_VARIABLE, Reason, TIMEOUT_VARIABLE};
use mesh::peers::Operation;
use network::report::Document;
use network::wg::{self, Device};
use node::state::serf_config::Gossip;
use node::state::{boots, hosts, left, local_node};
use node::{Failure, Host, Paths, print_json, print_text, runtime, supervisor};

/// Leaves the cluster, and prints the result, as JSON if `json`. As the `stop` command of a unit it does this only when
/// the host shuts down: if only the unit restarts or stops, the tunnels must stay open.
pub fn leave(host: &Host, json: bool) -> Result<(), Failure> {
    let paths = &host.paths;
    // PID 1 sets the variable for a `stop` command, so without it a user has typed this one.
    match env::var(REASON_VARIABLE) {
        Ok(reason) if reason == Reason::Shutdown.word() => leave_until_next_start(host)?,
        Ok(_) => return Ok(()),
        Err(_) => {
            leave_until_join(paths)?;
            if !json {
                print_text(&format!("this node stays out, also after a reboot; {}\n", left::remedy(paths)))?;
            }
        }
    }

    if let Err(error) = hosts::clear(paths) {
        warn!("unable to take the names of the mesh out of /etc/hosts: {error}; they lead nowhere now");
    }
    if json { print_json(&Left { version: 1, left: true }) } else { Ok(()) }
}

fn leave_until_next_start(host: &Host) -> Result<(), Failure> {
    let paths = &host.paths;
    // An agent that was killed has not recorded its stop. It is recorded here, or the next boot would report a crash.
    boots::stop(paths);

    let limit = leave_timeout(env::var(TIMEOUT_VARIABLE).ok().as_deref());
    let told = Gossip::read(paths).and_then(|gossip| tell_gossip(&gossip, limit));
    // PID 1 also runs the `stop` command of a unit that is done.
    if told.is_err() && (left::has_left(paths) || has_gossip_left()) {
        return Ok(());
    }
    told.map_err(|cause| unable_to_leave(format!("{cause}; the others see this node as failed until it is back")))?;
    info!("left the cluster");

    // A permanent member that only shuts down keeps its address.
    if host.config_or_warn().is_some_and(|config| config.roles.is_ephemeral()) {
        give_up_address(paths);
    }
    Ok(())
}

/// The other nodes are told first, since the message may need a tunnel. The node is out even if none of them hears it.
fn leave_until_join(paths: &Paths) -> Result<(), Failure> {
    let unchanged = |cause: &dyn Display| unable_to_leave(format!("{cause} (nothing was changed)"));
    let gossip = Gossip::read(paths).map_err(|cause| unchanged(&cause))?;
    let _lock = left::lock(paths).map_err(|error| unchanged(&error))?;

    if let Err(cause) = tell_gossip(&gossip, LEAVE_TIMEOUT)
        && !left::has_left(paths)
    {
        warn!("unable to tell the other nodes: {cause}; they see this node as failed");
    }
    left::begin(paths).map_err(unable_to_leave)?;
    let closed = runtime()?.block_on(async { timeout(LEAVE_TIMEOUT, close_tunnels(paths)).await });
    left::store(paths);
    give_up_address(paths);

    let cause = match closed {
        Ok(Ok(()) | Err(wg::Error::Absent(_))) => {
            info!("left the cluster");
            return Ok(());
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the interface does not answer".to_owned(),
    };
    Err(Failure::failed(paths.advice(&format!("unable to close the tunnels: {cause}; run 'initctl restart wg0'"))))
}

/// Has gossip tell the other nodes, and exit.
pub(super) fn tell_gossip(gossip: &Gossip, limit: Duration) -> base::Result<()> {
    let request = gossip_client::leave(&gossip.rpc_addr, &gossip.rpc_auth, limit);
    runtime()
        .map_err(|failure| failure.text)?
        .block_on(request)
        .with_context(|| format!("gossip at {}", gossip.rpc_addr))
}

/// Removes all peers of the interface. The agent does the same, but it may be stopped.
async fn close_tunnels(paths: &Paths) -> Result<(), wg::Error> {
    let Ok(Some(report)) = Document::read(paths) else { return Ok(()) };
    let mut device = Device::open(&report.own.interface).await?;
    let observed = device.dump().await?;
    // An interface with another key belongs to another program.
    if observed.public_key.is_none_or(|key| key.to_string() != report.own.key) {
        return Ok(());
    }
    device.apply(&Vec::from_iter(observed.peers.iter().map(|peer| Operation::Remove(peer.key)))).await
}

/// Gives up the claim to the mesh address. A node with etcd keeps it, since it is permanently registered under it.
fn give_up_address(paths: &Paths) {
    if !k3s::has_etcd(paths)
        && let Err(error) = local_node::unsettle(paths)
    {
        let path = paths.address_json();
        warn!("unable to write {}: {error}; this node claims its address again when it is back", path.display());
    }
}

/// Whether gossip has exited after a leave, which `serf leave` also causes.
pub(super) fn has_gossip_left() -> bool {
    supervisor::has_exited_successfully("gossip")
}

fn unable_to_leave(cause: impl Display) -> Failure {
    Failure::failed(format!("unable to leave the cluster: {cause}"))
}

/// The result of `leave`, as printed by `--json`.
#[derive(Serialize)]
struct Left {
    version: u32,
    left: bool,
}

/// The timeout for leaving. Uses at most three quarters of the stop timeout from PID 1: the rest is for the signal that
/// follows.
fn leave_timeout(stop_timeout_micros: Option<&str>) -> Duration {
    let Some(micros) = stop_timeout_micros.and_then(|text| text.parse().ok()) else { return LEAVE_TIMEOUT };
    LEAVE_TIMEOUT.min(Duration::from_micros(micros) * 3 / 4)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::leave_timeout;

    #[test]
    fn leaving_takes_at_most_three_quarters_of_the_stop_timeout() {
        assert_eq!(leave_timeout(None), Duration::from_secs(5));
        assert_eq!(leave_timeout(Some("10000000")), Duration::from_secs(5));
        assert_eq!(leave_timeout(Some("1000000")), Duration::from_millis(750));
        assert_eq!(leave_timeout(Some("soon")), Duration::from_secs(5));
    }
}
