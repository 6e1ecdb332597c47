//! Detects conflicts between the mesh's network and the host's other addresses and routes.

use std::fmt::{self, Display, Formatter};
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use crate::address::Subnet;

/// An address or route of the host that does not belong to the mesh's interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostNetwork {
    /// An address, the prefix length of its network, and its interface.
    Address(Ipv4Addr, u8, String),
    /// A route in the main table: its destination, the prefix length, and its interface; `None` if it has none, like a
    /// blackhole route.
    Route(Ipv4Addr, u8, Option<String>),
}

impl HostNetwork {
    /// Whether this address or route conflicts with the mesh.
    ///
    /// An address inside the mesh conflicts, however large its network: packets to the mesh node with that address
    /// would never leave this host. A route conflicts if its destination is the mesh or a part of it: it is at least as
    /// specific as the mesh's own route, and takes packets away from the tunnels. A route with a shorter prefix, above
    /// all the default route, does not conflict: the mesh's own route is more specific and wins.
    pub fn overlaps(&self, mesh: Subnet) -> bool {
        match self {
            HostNetwork::Address(address, ..) => mesh.contains(IpAddr::V4(*address)),
            HostNetwork::Route(network, length, _) => *length >= mesh.length() && mesh.contains(IpAddr::V4(*network)),
        }
    }
}

impl HostNetwork {
    /// Whether the mesh takes addresses away from the host where both overlap: the host's own route there is not more
    /// specific than that of the mesh.
    fn yields_to_mesh(&self, mesh: Subnet) -> bool {
        let (HostNetwork::Address(_, length, _) | HostNetwork::Route(_, length, _)) = self;
        *length <= mesh.length()
    }

    /// Whether this address or route keeps packets for the mesh address `address` out of the mesh. That is so if
    /// `address` is the host's own, or if it lies in a network whose route is more specific than that of the mesh.
    fn captures(&self, mesh: Subnet, address: Ipv4Addr) -> bool {
        let (HostNetwork::Address(own, length, _) | HostNetwork::Route(own, length, _)) = self;
        let common_bits = (own.to_bits() ^ address.to_bits()).leading_zeros();
        let is_more_specific = *length > mesh.length() && common_bits >= u32::from(*length);
        let is_own_address = matches!(self, HostNetwork::Address(..)) && *own == address;
        is_more_specific || is_own_address
    }
}

/// An overlap of the mesh with other networks of the host, while the mesh is up.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Overlap {
    /// The description of the overlap.
    pub what: String,
    /// The names of the nodes that cannot be reached because of it.
    pub hides: Vec<String>,
}

impl Overlap {
    /// Finds the overlap of `host_networks` with the mesh; `None` if there is none. `nodes` are the names and addresses
    /// of the other nodes.
    pub fn find<'a>(
        mesh: Subnet,
        host_networks: &[HostNetwork],
        nodes: impl Iterator<Item = (&'a str, Ipv4Addr)>,
    ) -> Option<Overlap> {
        let what = overlap(mesh, host_networks)?;

        let hides = nodes
            .filter(|(_, address)| is_hidden(mesh, host_networks, *address))
            .map(|(name, _)| name.to_owned())
            .collect();
        Some(Overlap { what, hides })
    }
}

/// Whether one of `host_networks` takes the packets for the mesh address `address`.
fn is_hidden(mesh: Subnet, host_networks: &[HostNetwork], address: Ipv4Addr) -> bool {
    host_networks.iter().any(|host_network| host_network.overlaps(mesh) && host_network.captures(mesh, address))
}

impl Display for Overlap {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self.hides.as_slice() {
            [] => write!(
                f,
                "{}, which is a part of the mesh: a node that gets an address there is not reached",
                self.what
            ),
            names => write!(f, "{}, which hides {}: take that away", self.what, names.join(", ")),
        }
    }
}

/// Whether a node that joined the mesh before the overlap appeared can keep running: the mesh takes no addresses away
/// from the host, and only the nodes in the overlapping range are unreachable.
pub fn can_continue(mesh: Subnet, host_networks: &[HostNetwork]) -> bool {
    !host_networks.iter().any(|host_network| host_network.overlaps(mesh) && host_network.yields_to_mesh(mesh))
}

impl Display for HostNetwork {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            HostNetwork::Address(address, length, link) => write!(f, "{link} has {address}/{length}"),
            HostNetwork::Route(network, length, Some(link)) => write!(f, "{network}/{length} is routed over {link}"),
            HostNetwork::Route(network, length, None) => write!(f, "{network}/{length} is routed nowhere"),
        }
    }
}

/// A description of the first conflict, and the number of others; `None` if there is none. An address is reported
/// before the route that belongs to it.
pub fn overlap(mesh: Subnet, host_networks: &[HostNetwork]) -> Option<String> {
    let mut found: Vec<&HostNetwork> =
        host_networks.iter().filter(|host_network| host_network.overlaps(mesh)).collect();
    found.sort_by_key(|host_network| matches!(host_network, HostNetwork::Route(..)));
    let (first, more) = found.split_first()?;
    let more = if more.is_empty() { String::new() } else { format!(", and {} more like it", more.len()) };
    Some(format!("{first}{more}"))
}

#[cfg(test)]
mod tests {
    use super::{HostNetwork, Overlap, can_continue, overlap};
    use crate::address::Subnet;

    fn address(text: &str, link: &str) -> HostNetwork {
        let (address, length) = text.split_once('/').unwrap();
        HostNetwork::Address(address.parse().unwrap(), length.parse().unwrap(), link.to_owned())
    }

    fn route(text: &str, link: Option<&str>) -> HostNetwork {
        let (network, length) = text.split_once('/').unwrap();
        HostNetwork::Route(network.parse().unwrap(), length.parse().unwrap(), link.map(str::to_owned))
    }

    #[test]
    fn a_route_as_specific_as_the_meshs_or_more_overlaps() {
        let overlap_of = |text: &str| overlap(Subnet::DEFAULT, &[route(text, Some("cni0"))]);

        for apart in ["0.0.0.0/0", "0.0.0.0/1", "10.0.0.0/8", "10.42.0.0/15", "10.43.0.0/16", "10.41.255.0/24"] {
            assert_eq!(overlap_of(apart), None, "{apart}");
        }
        for inside in ["10.42.0.0/16", "10.42.0.0/24", "10.42.128.0/17", "10.42.255.255/32"] {
            assert_eq!(overlap_of(inside), Some(format!("{inside} is routed over cni0")));
        }

        assert_eq!(
            overlap(Subnet::DEFAULT, &[route("10.42.3.0/26", None)]).as_deref(),
            Some("10.42.3.0/26 is routed nowhere")
        );

        let whole: Subnet = "10.0.0.0/8".parse().unwrap();
        assert!(route("10.90.0.0/24", Some("eth0")).overlaps(whole));
        assert!(!route("0.0.0.0/0", Some("eth0")).overlaps("0.0.0.0/1".parse().unwrap()));
    }

    #[test]
    fn an_address_inside_the_mesh_overlaps_whatever_its_network() {
        for inside in ["10.42.7.5/24", "10.42.7.5/16", "10.42.7.5/8", "10.42.0.1/32"] {
            assert_eq!(
                overlap(Subnet::DEFAULT, &[address("192.0.2.1/24", "eth0"), address(inside, "eth1")]),
                Some(format!("eth1 has {inside}"))
            );
        }
        for apart in ["10.43.0.1/8", "10.41.0.1/15", "127.0.0.1/8"] {
            assert_eq!(overlap(Subnet::DEFAULT, &[address(apart, "eth0")]), None, "{apart}");
        }
    }

    #[test]
    fn a_node_continues_only_if_the_overlapping_network_is_more_specific() {
        let can_continue_with = |host_network: HostNetwork| {
            can_continue(Subnet::DEFAULT, &[route("0.0.0.0/0", Some("eth0")), host_network])
        };
        assert!(can_continue_with(route("10.42.126.0/24", Some("eth0"))));
        assert!(can_continue_with(address("10.42.7.5/24", "eth1")));
        assert!(!can_continue_with(route("10.42.0.0/16", Some("eth0"))));
        assert!(!can_continue_with(address("10.42.7.5/16", "eth1")));
        assert!(!can_continue_with(address("10.42.7.5/8", "eth1")));
    }

    #[test]
    fn an_overlap_lists_the_nodes_that_it_hides() {
        let nodes = || [("node2", "10.42.126.7"), ("node3", "10.42.5.9")].map(|(name, at)| (name, at.parse().unwrap()));
        let found = |host_network: HostNetwork| Overlap::find(Subnet::DEFAULT, &[host_network], nodes().into_iter());
        let hides = |host_network: HostNetwork| found(host_network).map(|found| found.hides);

        assert_eq!(hides(route("10.42.126.0/24", Some("eth0"))), Some(vec!["node2".to_owned()]));
        assert_eq!(hides(address("10.42.5.1/24", "eth1")), Some(vec!["node3".to_owned()]));
        assert_eq!(hides(address("10.42.5.9/8", "eth1")), Some(vec!["node3".to_owned()]));
        assert_eq!(hides(route("10.42.0.0/16", Some("eth0"))), Some(vec![]));
        assert_eq!(hides(route("10.42.99.0/24", None)), Some(vec![]));
        assert_eq!(hides(route("10.43.0.0/16", Some("eth0"))), None);

        let message = found(route("10.42.0.0/17", Some("eth0"))).unwrap().to_string();
        assert_eq!(message, "10.42.0.0/17 is routed over eth0, which hides node2, node3: take that away");
    }

    #[test]
    fn the_address_is_named_before_the_route_that_follows_from_it() {
        let all = [
            route("0.0.0.0/0", Some("eth0")),
            route("10.42.7.0/24", Some("eth1")),
            address("10.42.7.5/24", "eth1"),
            route("10.42.8.0/24", Some("eth2")),
        ];
        assert_eq!(overlap(Subnet::DEFAULT, &all).as_deref(), Some("eth1 has 10.42.7.5/24, and 2 more like it"));
        assert_eq!(overlap("172.30.0.0/16".parse().unwrap(), &all), None);
    }
}
