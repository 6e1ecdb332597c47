//! Judges whether a node reaches its peers.

use crate::finding::{Finding, Severity};
use crate::kind::Kind;

/// What a node whose WireGuard interface is up knows about the other members. Members are given by name.
#[derive(Clone, Debug, Default)]
pub struct Connection {
    /// The verified peers that gossip shows as alive.
    pub alive: Vec<String>,
    /// How many of those have a working tunnel.
    pub connected: usize,
    /// The peers that have been out of reach for a while, each with the cause. Direct tunnels come first.
    pub cut_off: Vec<(String, String)>,
    /// The members that are not alive.
    pub missing: Vec<String>,
    /// The addresses that the node tries to join while it is alone.
    pub asking: Vec<String>,
    /// Whether this node bootstraps the cluster. It is then alone until the others start, and they may wait until it is
    /// healthy.
    pub is_bootstrap: bool,
    /// The likeliest reason why gossip cannot reach other nodes.
    pub reason: Option<String>,
    /// The port of its WireGuard.
    pub port: Option<u16>,
}

impl Connection {
    /// The findings of a node that is alone, or lacks tunnels. It is unhealthy only if it reaches no peer.
    pub fn findings(&self) -> Vec<Finding> {
        [self.without_tunnels(), self.alone(), self.without_paths()].into_iter().flatten().collect()
    }

    fn without_tunnels(&self) -> Option<Finding> {
        if self.alive.is_empty() || self.connected > 0 {
            return None;
        }

        let remedy = match (&self.reason, self.cut_off.first(), self.port) {
            (Some(reason), ..) => reason.clone(),
            (None, Some((name, why)), Some(port)) => format!("is UDP port {port} of this node open? {name}: {why}"),
            (None, Some((name, why)), None) => format!("{name}: {why}"),
            (None, None, _) => "is udp open between the nodes?".to_owned(),
        };
        let severity = severity_of_isolation(self.is_bootstrap, self.alive.len());
        let text = format!("no tunnel to any of {} peers", self.alive.len());
        Some(Finding::new(severity, Kind::Tunnel, "", text, remedy).with_peers(self.alive.clone()))
    }

    fn alone(&self) -> Option<Finding> {
        if !self.alive.is_empty() || self.is_bootstrap || self.asking.is_empty() {
            return None;
        }

        let message = match &self.reason {
            Some(reason) => format!("no verified peer is alive: {reason}"),
            None => format!(
                "no verified peer is alive, and {} does not answer; 'node-agent peers' says why one stays out",
                self.asking.join(", ")
            ),
        };
        Some(Finding::from_message(Severity::Error, Kind::Mesh, "alone", message).with_peers(self.missing.clone()))
    }

    fn without_paths(&self) -> Option<Finding> {
        let (_, why) = self.cut_off.first()?;
        let names: Vec<String> = self.cut_off.iter().map(|(name, _)| name.clone()).collect();
        let message = format!("no path to {}: {why}", names.join(", "));
        Some(Finding::from_message(Severity::Warning, Kind::Tunnel, "paths", message).with_peers(names))
    }
}

/// The severity if a node can reach none of its `living` members. With a single such member, the fault may be at either
/// end. A bootstrap node then gets only a warning, as it stays healthy while that member is off.
pub fn severity_of_isolation(is_bootstrap: bool, living: usize) -> Severity {
    if is_bootstrap && living == 1 { Severity::Warning } else { Severity::Error }
}

#[cfg(test)]
mod tests {
    use super::{Connection, Finding};

    #[test]
    fn only_a_node_that_reaches_nobody_is_unhealthy() {
        for (alive, connected, is_bootstrap, is_healthy) in
            [(2, 1, false, true), (2, 0, false, false), (2, 0, true, false), (1, 0, false, false), (1, 0, true, true)]
        {
            let alive = vec!["pc".to_owned(); alive];
            let cut_off = vec![("pc".to_owned(), "no handshake".to_owned())];
            let connection = Connection { alive, connected, cut_off, is_bootstrap, ..Connection::default() };

            let findings = connection.findings();

            assert!(findings.iter().any(|it| it.text == "no path to pc: no handshake"), "{findings:?}");
            assert_eq!(!findings.iter().any(Finding::is_error), is_healthy, "{connection:?}");
        }
    }
}
