//! `node-agent leave`: leaves the cluster gracefully, so that the other nodes see this one as `left` and not as
//! `failed`.

use std::env;
use std::fmt::Display;
use std::time::Duration;

use log::{info, warn};
use serde::Serialize;
use tokio::time::timeout;

use base::Context;
use base::stop_env::{REASON_VARIABLE, Reason, TIMEOUT_VARIABLE};
use findings::advice::Supervisor;
use node::rpc::{Client, Error};
use node::state::serf_config::Gossip;
use node::state::{boots, hosts, local_node};
use node::{Failure, Host, print_json, print_text, runtime, supervisor};

/// Timeout for leaving. Serf takes 1.3 to 1.6 s, and longer only if packets are lost.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Tells gossip to leave, and waits until the other nodes are informed; gossip then exits. As the `stop` command of a
/// unit it does this only when the host shuts down: if only the unit restarts or stops, the tunnels must stay open.
/// Prints the result as JSON if `json`.
pub fn leave(host: &Host, json: bool) -> Result<(), Failure> {
    let paths = &host.paths;
    let [reason, stop_timeout] = [REASON_VARIABLE, TIMEOUT_VARIABLE].map(|name| env::var(name).ok());
    // PID 1 sets the variable for a `stop` command, so without it a user has typed this one.
    let is_manual = reason.is_none();
    if reason.is_some_and(|reason| reason != Reason::Shutdown.word()) {
        return Ok(());
    }
    // An agent that was killed has not recorded its stop. It is recorded here, or the next boot would report a crash.
    if !is_manual {
        boots::stop(paths);
    }

    let gossip = Gossip::read(paths).map_err(unable_to_leave)?;
    let request = async { Client::connect(&gossip.rpc_addr, &gossip.rpc_auth).await?.leave(LEAVE_TIMEOUT).await };
    let limit = leave_timeout(stop_timeout.as_deref());
    let request_with_timeout = async { timeout(limit, request).await.unwrap_or(Err(Error::Timeout)) };
    let outcome = runtime()?.block_on(request_with_timeout);
    // PID 1 also runs the `stop` command of a unit that is done.
    if outcome.is_err() && !is_manual && has_left() {
        return Ok(());
    }
    outcome.with_context(|| format!("gossip at {}", gossip.rpc_addr)).map_err(unable_to_leave)?;
    info!("left the cluster");

    // A node that leaves for good gives up its claim to its mesh address. A member that only shuts down keeps the
    // claim, and so does a node with etcd, which is permanently registered under that address.
    let leaves_for_good = is_manual || host.config_or_warn().is_some_and(|config| config.roles.is_ephemeral());
    if leaves_for_good
        && !k3s::has_etcd(paths)
        && let Err(error) = local_node::unsettle(paths)
    {
        warn!(
            "unable to write {}: {error}; this node claims its address again when it is back",
            paths.address_json().display()
        );
    }
    if let Err(error) = hosts::clear(paths) {
        warn!("unable to take the names of the mesh out of /etc/hosts: {error}; they lead nowhere now");
    }

    if json {
        return print_json(&Left { version: 1, left: true });
    }
    if is_manual {
        let next = match paths.supervisor() {
            Supervisor::Init => "it is back at its next start, or after 'initctl restart gossip'",
            Supervisor::Systemd => {
                "it is back when its service starts again: 'systemctl disable --now clusteros-node' keeps it out"
            }
        };
        print_text(&format!("the other nodes close their tunnels to this one; {next}\n"))?;
    }
    Ok(())
}

/// Whether this node has left, and stays out. Gossip exits with 0 only after a leave.
pub(super) fn has_left() -> bool {
    supervisor::has_exited_successfully("gossip")
}

fn unable_to_leave(cause: impl Display) -> Failure {
    Failure::failed(format!(
        "unable to leave the cluster: {cause}; the others see this node as failed until it is back"
    ))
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
