//! The configuration by which this node finds other nodes, and is found by them.

use std::net::{IpAddr, SocketAddr};

/// The settings of the reconciler. They do not change while it runs.
#[derive(Clone, Debug, Default)]
pub struct Discovery {
    /// The configured join targets: addresses or host names, with an optional port.
    pub join: Vec<String>,
    /// The gossip port, which is also that of a target without one.
    pub port: u16,
    /// The configured address to announce.
    pub advertise: Option<IpAddr>,
    /// Whether the configuration sets the address to announce, or the one on which gossip listens.
    pub is_pinned: bool,
    /// Whether gossip listens on one address only, and so not on the mesh address.
    pub is_bound: bool,
    /// Whether the configuration binds gossip to IPv6. Otherwise an IPv4 address is preferred to an IPv6 one.
    pub has_ipv6: bool,
    /// The configured endpoints of WireGuard.
    pub endpoints: Vec<SocketAddr>,
}

impl Discovery {
    /// The addresses to join: the configured ones and the `seeds`, without duplicates and without this node's addresses
    /// `own`. Joining itself would succeed, and gossip would then stop searching.
    pub fn targets(&self, seeds: &[String], own: &[IpAddr]) -> Vec<String> {
        let port = self.port;
        let is_own = |at: SocketAddr| at.port() == port && own.contains(&at.ip());
        let mut all: Vec<String> = Vec::new();
        for target in self.join.iter().chain(seeds) {
            let at = socket(target, port);
            let is_duplicate = |other: &String| other == target || (at.is_some() && socket(other, port) == at);
            if at.is_some_and(is_own) || all.iter().any(is_duplicate) {
                continue;
            }
            all.push(target.clone());
        }
        all
    }
}

/// Parses `target` as an address with an optional port; `port` is the default. `None` for host names: gossip resolves
/// them.
pub fn socket(target: &str, port: u16) -> Option<SocketAddr> {
    if let Ok(with_port) = target.parse() {
        return Some(with_port);
    }

    let bare = target.trim_start_matches('[').trim_end_matches(']');
    Some(SocketAddr::new(bare.parse().ok()?, port))
}

#[cfg(test)]
mod tests {
    use super::{Discovery, socket};

    #[test]
    fn a_node_does_not_join_itself() {
        let join = ["10.0.0.1", "10.0.0.2:7946", "10.0.0.1:7947", "node1", "[fd00::1]:7946"].map(str::to_owned);
        let discovery = Discovery { join: join.to_vec(), port: 7946, ..Discovery::default() };
        let own = ["10.0.0.1".parse().unwrap(), "fd00::1".parse().unwrap()];
        let seeds = ["10.0.0.2:7946", "10.0.0.1:7946", "10.0.0.3:7946"].map(str::to_owned);
        assert_eq!(discovery.targets(&seeds, &own), ["10.0.0.2:7946", "10.0.0.1:7947", "node1", "10.0.0.3:7946"]);
        assert_eq!(socket("fd00::2", 1).unwrap().to_string(), "[fd00::2]:1");
        assert_eq!(socket("[fd00::2]", 1).unwrap().to_string(), "[fd00::2]:1");
    }
}
