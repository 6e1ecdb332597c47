//! Finds this host's addresses on the underlay networks, and chooses the one to announce.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::mesh::Subnet;
pub use crate::sys::address::{addresses, source};

/// An address reserved for documentation (RFC 5737). Only the default route leads to it.
const DEFAULT_ROUTE_PROBE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

/// The addresses of this host.
pub fn own() -> Vec<IpAddr> {
    addresses().into_iter().map(|(_, address)| address.to_canonical()).collect()
}

/// The address to announce: the source address of the route to the first join target, otherwise that of the default
/// route, otherwise the first address of an interface other than `lo` and `interface`. Never an address of the mesh.
pub fn announced(targets: &[SocketAddr], interface: &str, subnet: Subnet) -> Option<IpAddr> {
    let addresses = addresses();
    choose(routes(targets).chain(named(&addresses, interface)), &addresses, interface, subnet)
}

/// Like [`announced`], for a running host: instead of the address of any interface, uses the source address of a route
/// to one of `others`. Its uplink may lack an address for a moment, and no other host can reach the address of a
/// container bridge.
pub fn routed(
    targets: &[SocketAddr],
    others: impl Iterator<Item = SocketAddr>,
    interface: &str,
    subnet: Subnet,
) -> Option<IpAddr> {
    choose(routes(targets).chain(others.filter_map(source)), &addresses(), interface, subnet)
}

/// The source addresses of the routes to `targets`, then of the default route.
fn routes(targets: &[SocketAddr]) -> impl Iterator<Item = IpAddr> {
    targets.iter().copied().chain([SocketAddr::from((DEFAULT_ROUTE_PROBE, 9))]).filter_map(source)
}

/// The addresses of all interfaces except `lo` and `interface`, IPv4 first.
fn named(addresses: &[(String, IpAddr)], interface: &str) -> impl Iterator<Item = IpAddr> {
    let named = addresses.iter().filter(|(name, _)| name != "lo" && name != interface).map(|(_, address)| *address);
    let (v4, v6): (Vec<_>, Vec<_>) = named.partition(IpAddr::is_ipv4);
    v4.into_iter().chain(v6)
}

/// The first candidate that other hosts can reach and that is not in the mesh.
fn choose(
    mut candidates: impl Iterator<Item = IpAddr>,
    addresses: &[(String, IpAddr)],
    interface: &str,
    subnet: Subnet,
) -> Option<IpAddr> {
    let in_mesh = |address: &IpAddr| {
        subnet.contains(*address) || addresses.iter().any(|(name, own)| name == interface && own == address)
    };
    candidates.find(|address| reachable(address) && !in_mesh(address))
}

/// Whether the address can be reached from other hosts: not loopback, link-local, multicast or unspecified.
fn reachable(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => !v4.is_unspecified() && !v4.is_loopback() && !v4.is_link_local() && !v4.is_multicast(),
        IpAddr::V6(v6) => {
            !v6.is_unspecified() && !v6.is_loopback() && !v6.is_unicast_link_local() && !v6.is_multicast()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{choose, named};
    use crate::mesh::Subnet;
    use std::net::IpAddr;

    fn chosen(routes: &[&str], addresses: &[(&str, &str)]) -> Option<String> {
        let addresses: Vec<(String, IpAddr)> =
            addresses.iter().map(|(name, address)| ((*name).to_owned(), address.parse().unwrap())).collect();
        let routes = routes.iter().map(|address| address.parse().unwrap());
        let candidates = routes.chain(named(&addresses, "wg0"));
        choose(candidates, &addresses, "wg0", Subnet::DEFAULT).map(|address| address.to_string())
    }

    #[test]
    fn the_route_to_the_others_comes_first() {
        let addresses = [("lo", "127.0.0.1"), ("eth0", "172.30.0.2"), ("wg0", "10.42.3.4")];
        assert_eq!(chosen(&["172.31.0.2", "172.30.0.2"], &addresses).as_deref(), Some("172.31.0.2"));
        assert_eq!(chosen(&[], &addresses).as_deref(), Some("172.30.0.2"));
    }

    #[test]
    fn the_mesh_never_carries_itself() {
        let addresses = [("lo", "127.0.0.1"), ("cni0", "10.42.0.1"), ("wg0", "192.168.9.9"), ("eth0", "fe80::1")];
        assert_eq!(chosen(&["10.42.3.4", "192.168.9.9"], &addresses), None);
        let with_v6 = [("eth0", "2001:db8::5"), ("eth1", "10.0.0.5")];
        assert_eq!(chosen(&["127.0.0.1"], &with_v6).as_deref(), Some("10.0.0.5"));
    }
}
