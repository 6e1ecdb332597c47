//! Judges whether a node reaches its peers.

use crate::finding::{Finding, Severity};
use crate::kind::Kind;

/// What a node with an interface knows of the other members, by their names.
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
    /// The addresses that the node asks while it is alone.
    pub asking: Vec<String>,
    /// Whether it begins the cluster. It is then alone until the others start, and they may wait until it is healthy.
    pub is_bootstrap: bool,
    /// The likeliest reason why gossip cannot reach other nodes.
    pub reason: Option<String>,
}

impl Connection {
    /// The errors of a node that is alone, or lacks tunnels.
    pub fn findings(&self) -> Vec<Finding> {
        [self.without_tunnels(), self.alone(), self.without_paths()].into_iter().flatten().collect()
    }

    fn without_tunnels(&self) -> Option<Finding> {
        (!self.alive.is_empty() && self.connected == 0).then(|| {
            let of_tunnel = self.cut_off.first().map(|(name, why)| format!("{name}: {why}"));
            let why = self.reason.as_deref().or(of_tunnel.as_deref()).unwrap_or("is udp open between the nodes?");
            let text = format!("no tunnel to any of {} peers", self.alive.len());
            Finding::error(Kind::Tunnel, "", text, why).with_peers(self.alive.clone())
        })
    }

    fn alone(&self) -> Option<Finding> {
        (self.alive.is_empty() && !self.is_bootstrap && !self.asking.is_empty()).then(|| {
            let message = match &self.reason {
                Some(reason) => format!("no verified peer is alive: {reason}"),
                None => format!(
                    "no verified peer is alive, and {} does not answer; 'node-agent peers' says why one stays out",
                    self.asking.join(", ")
                ),
            };
            Finding::from_message(Severity::Error, Kind::Mesh, "alone", message).with_peers(self.missing.clone())
        })
    }

    fn without_paths(&self) -> Option<Finding> {
        let (_, why) = self.cut_off.first()?;
        let names: Vec<String> = self.cut_off.iter().map(|(name, _)| name.clone()).collect();
        let message = format!("no path to {}: {why}", names.join(", "));
        Some(Finding::from_message(Severity::Error, Kind::Tunnel, "paths", message).with_peers(names))
    }
}
