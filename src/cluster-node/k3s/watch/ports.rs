//! The task of `node-agent start` that keeps kube-proxy from blocking the node's own ports. It reads kube-proxy's rules
//! and not the Services, because a node whose ports are blocked may not reach the API.

use std::path::Path;
use std::time::Duration;

use log::warn;
use tokio::time::sleep;

use crate::iptables;
use crate::kubernetes::PROXY_KUBECONFIG;
use mesh::firewall::Host;
use network::firewall;
use node::Paths;
use node::task::{self, Task};

/// The interval between checks. The legacy iptables sends no events.
const INTERVAL: Duration = Duration::from_secs(10);

/// Runs for ever. A warning is logged once, as long as it stays the same.
pub async fn unblock_ports(paths: Paths, host: Host) {
    task::repeat(paths, Ports { host, pause: Duration::ZERO, logged: Ok(false) }).await;
}

struct Ports {
    host: Host,
    /// The first check comes at once.
    pause: Duration,
    /// The outcome of the last check, which has been logged.
    logged: base::Result<bool>,
}

impl Task for Ports {
    async fn wait(&mut self, paths: &Paths) -> node::Host {
        loop {
            sleep(self.pause).await;
            self.pause = INTERVAL;
            if paths.resolve(Path::new(PROXY_KUBECONFIG)).exists() {
                return node::Host::new(paths);
            }
        }
    }

    fn look(&mut self, node::Host { paths, .. }: &node::Host) {
        let outcome = unblock(paths, &self.host);
        match &outcome {
            _ if outcome == self.logged => {}
            Ok(true) => {
                warn!("kube-proxy blocks the port of WireGuard or gossip for a Service; the mesh bypasses that rule")
            }
            Ok(false) => {}
            Err(cause) => warn!("unable to keep Services from blocking this node's ports: {cause}"),
        }
        self.logged = outcome;
    }
}

/// Returns whether kube-proxy blocks one of the node's own ports.
fn unblock(paths: &Paths, host: &Host) -> base::Result<bool> {
    let [ipv4, ipv6] = iptables::TOOLS.map(|tool| iptables::run(paths, tool, "save", &["-t", "filter"], ""));
    // Only an error for IPv4 counts: the kernel may lack IPv6.
    let saved_rules = ipv4? + &ipv6.unwrap_or_default();
    firewall::unblock(host, &saved_rules)
}
