//! Finds this host's addresses on the underlay networks, and chooses the one to announce.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;

use mesh::Subnet;
use mesh::firewall::is_container_interface;
pub use mesh::other_addresses::reachable;
use sys::socket::address::transient;
pub use sys::socket::address::{addresses, source};

/// Addresses reserved for documentation (RFC 5737, RFC 3849). Only a default route leads to them.
const DEFAULT_ROUTE_PROBE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const DEFAULT_ROUTE_PROBE_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1));
/// The lookup of a route needs a port. This is that of the discard service.
const PROBE_PORT: u16 = 9;

/// The address label of the virtual IP. [`addresses`] returns the label in place of the interface's name. No interface
/// has this name, since it contains a colon.
pub const VIRTUAL_IP_LABEL: &str = "clusteros:vip";

/// The virtual IP, while this host holds it.
pub fn virtual_ip() -> Option<IpAddr> {
    addresses().into_iter().find(|(name, _)| name == VIRTUAL_IP_LABEL).map(|(_, address)| address)
}

/// The addresses of this host, without the virtual IP.
pub fn own() -> Vec<IpAddr> {
    addresses()
        .into_iter()
        .filter(|(name, _)| name != VIRTUAL_IP_LABEL)
        .map(|(_, address)| address.to_canonical())
        .collect()
}

/// The address to announce: the source address of the route to the first join target, otherwise that of the default
/// route, otherwise an address on a LAN, otherwise the first address of an interface other than `lo` and `interface`.
/// Never an address of the mesh.
pub fn announced(targets: &[SocketAddr], interface: &str, subnet: Subnet) -> Option<IpAddr> {
    let addresses = addresses();
    let last_resort = interface_addresses(&addresses, interface).filter(|address| !transient().contains(address));
    let candidates = routes(targets).chain(unrouted(Lans::Included)).chain(last_resort);
    choose(candidates, &addresses, interface, subnet)
}

/// Like [`announced`], for a running host, with these differences:
///
/// - The source address of a route to one of `others` is a candidate, too.
/// - An address on a LAN without a route counts only if the node `searches` its LANs for peers: the other nodes may
///   have moved with this one.
/// - There is no fallback to an arbitrary interface. While the uplink lacks an address for a moment, the fallback could
///   choose a container bridge, which no other host reaches.
pub fn routed(
    targets: &[SocketAddr],
    others: impl Iterator<Item = SocketAddr>,
    searches: bool,
    interface: &str,
    subnet: Subnet,
) -> Option<IpAddr> {
    let lans = if searches { Lans::Included } else { Lans::Excluded };
    let candidates = routes(targets).chain(others.filter_map(source)).chain(unrouted(lans));
    choose(candidates, &addresses(), interface, subnet)
}

/// The source address of the route to the first join target, otherwise that of a default route.
pub fn preferred(targets: &[SocketAddr], interface: &str, subnet: Subnet) -> Option<IpAddr> {
    choose(routes(targets).chain(unrouted(Lans::Excluded)), &addresses(), interface, subnet)
}

/// The addresses on LANs that this host can announce.
pub fn stable_lan_addresses() -> Vec<IpAddr> {
    let mut addresses = lan_addresses();
    if addresses.iter().any(IpAddr::is_ipv6) {
        let transient = transient();
        addresses.retain(|address| !transient.contains(address));
    }
    addresses
}

/// Whether the interface leads to this host's containers or virtual machines.
pub fn is_inner_interface(name: &str) -> bool {
    is_container_interface(name) || name.starts_with("virbr")
}

/// Whether this host has `address` on an interface that leads to its containers or virtual machines.
pub fn is_inner_address(address: IpAddr) -> bool {
    addresses().iter().any(|(name, own)| *own == address && is_inner_interface(name))
}

/// Whether this host has an address of this `family` on a LAN.
pub fn has_lan_address(family: fn(&IpAddr) -> bool) -> bool {
    lan_addresses().iter().any(family)
}

/// Whether a socket that is bound to `::` also serves IPv4.
pub fn has_dual_stack_sockets() -> bool {
    std::fs::read_to_string("/proc/sys/net/ipv6/bindv6only").is_ok_and(|text| text.trim() == "0")
}

/// The source addresses of the routes to `targets`, then of the default route of IPv4.
fn routes(targets: &[SocketAddr]) -> impl Iterator<Item = IpAddr> {
    targets.iter().copied().chain([SocketAddr::new(DEFAULT_ROUTE_PROBE, PROBE_PORT)]).filter_map(source)
}

/// Whether the addresses on LANs are among the candidates.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lans {
    Included,
    Excluded,
}

/// The candidates of a host for which [`routes`] finds nothing: IPv4 on a LAN, the default route of IPv6, then IPv6 on
/// a LAN. The lookups happen when the first item is asked for.
fn unrouted(lans: Lans) -> impl Iterator<Item = IpAddr> {
    std::iter::once_with(move || {
        let on_lans = if lans == Lans::Included { stable_lan_addresses() } else { Vec::new() };
        let mut candidates: Vec<IpAddr> = on_lans.iter().copied().filter(IpAddr::is_ipv4).collect();
        candidates.extend(source(SocketAddr::new(DEFAULT_ROUTE_PROBE_V6, PROBE_PORT)));
        candidates.extend(on_lans.into_iter().filter(IpAddr::is_ipv6));
        candidates
    })
    .flatten()
}

/// Whether the interface has carrier, and is neither a tunnel nor leads to this host's containers or virtual machines.
pub fn is_lan(entry: &InterfaceAddress) -> bool {
    entry.flags.contains(InterfaceFlags::IFF_RUNNING | InterfaceFlags::IFF_BROADCAST)
        && !entry.flags.contains(InterfaceFlags::IFF_NOARP)
        && !is_inner_interface(&entry.interface_name)
}

/// The reachable addresses on LANs, without the virtual IP.
fn lan_addresses() -> Vec<IpAddr> {
    let lans =
        getifaddrs().into_iter().flatten().filter(|entry| is_lan(entry) && entry.interface_name != VIRTUAL_IP_LABEL);
    let addresses = lans.filter_map(|entry| entry.address).filter_map(|address| {
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
    });
    addresses.filter(reachable).collect()
}

/// The addresses of all interfaces except `lo` and `interface`, IPv4 first.
fn interface_addresses(addresses: &[(String, IpAddr)], interface: &str) -> impl Iterator<Item = IpAddr> {
    let all = addresses.iter().filter(|(name, _)| name != "lo" && name != interface).map(|(_, address)| *address);
    let (v4, v6): (Vec<_>, Vec<_>) = all.partition(IpAddr::is_ipv4);
    v4.into_iter().chain(v6)
}

/// The first candidate that other hosts can reach and that is neither in the mesh nor the virtual IP.
fn choose(
    mut candidates: impl Iterator<Item = IpAddr>,
    addresses: &[(String, IpAddr)],
    interface: &str,
    subnet: Subnet,
) -> Option<IpAddr> {
    let labels = [interface, VIRTUAL_IP_LABEL];
    let is_excluded = |ip: &IpAddr| addresses.iter().any(|(name, own)| labels.contains(&name.as_str()) && own == ip);
    candidates.find(|address| reachable(address) && !subnet.contains(*address) && !is_excluded(address))
}

#[cfg(test)]
mod tests {
    use super::{choose, interface_addresses};
    use mesh::Subnet;
    use std::net::IpAddr;

    fn chosen(routes: &[&str], addresses: &[(&str, &str)]) -> Option<String> {
        let addresses: Vec<(String, IpAddr)> =
            addresses.iter().map(|(name, address)| ((*name).to_owned(), address.parse().unwrap())).collect();
        let routes = routes.iter().map(|address| address.parse().unwrap());
        let candidates = routes.chain(interface_addresses(&addresses, "wg0"));
        choose(candidates, &addresses, "wg0", Subnet::DEFAULT).map(|address| address.to_string())
    }

    #[test]
    fn the_route_to_the_others_comes_first() {
        let addresses = [("lo", "127.0.0.1"), ("eth0", "172.30.0.2"), ("wg0", "10.42.3.4")];
        assert_eq!(chosen(&["172.31.0.2", "172.30.0.2"], &addresses).as_deref(), Some("172.31.0.2"));
        assert_eq!(chosen(&[], &addresses).as_deref(), Some("172.30.0.2"));
    }

    #[test]
    fn mesh_loopback_and_link_local_addresses_are_never_announced() {
        let addresses = [("lo", "127.0.0.1"), ("cni0", "10.42.0.1"), ("wg0", "192.168.9.9"), ("eth0", "fe80::1")];
        assert_eq!(chosen(&["10.42.3.4", "192.168.9.9"], &addresses), None);
        let with_v6 = [("eth0", "2001:db8::5"), ("eth1", "10.0.0.5")];
        assert_eq!(chosen(&["127.0.0.1"], &with_v6).as_deref(), Some("10.0.0.5"));
    }
}
