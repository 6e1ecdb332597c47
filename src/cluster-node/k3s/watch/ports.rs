//! The task of `node-agent start` that keeps kube-proxy from blocking the node's own ports. It reads kube-proxy's rules
//! and not the Services, because a node whose ports are blocked may not reach the API.

use std::path::Path;
use std::time::Duration;

use log::warn;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::iptables;
use crate::kubectl::PROXY_KUBECONFIG;
use mesh::firewall::Host;
use node::{Paths, firewall};

/// The interval between looks. The legacy iptables sends no events.
const INTERVAL: Duration = Duration::from_secs(10);

/// Runs for ever. A warning is logged once, as long as it stays the same.
pub async fn unblock_ports(paths: Paths, host: Host) {
    let mut logged = Ok(false);
    loop {
        if paths.resolve(Path::new(PROXY_KUBECONFIG)).exists() {
            let paths = paths.clone();
            let host = host.clone();
            let Ok(outcome) = spawn_blocking(move || look(&paths, &host)).await else { return };
            match &outcome {
                Ok(true) if outcome != logged => {
                    warn!(
                        "kube-proxy blocks the port of WireGuard or gossip for a Service; the mesh bypasses that rule"
                    );
                }
                Err(cause) if outcome != logged => {
                    warn!("unable to keep Services from blocking this node's ports: {cause}")
                }
                _ => {}
            }
            logged = outcome;
        }
        sleep(INTERVAL).await;
    }
}

fn look(paths: &Paths, host: &Host) -> base::Result<bool> {
    let [ipv4, ipv6] = iptables::TOOLS.map(|tool| iptables::run(paths, tool, "save", &["-t", "filter"], ""));
    // The kernel may lack IPv6.
    firewall::unblock(host, &(ipv4? + &ipv6.unwrap_or_default()))
}
