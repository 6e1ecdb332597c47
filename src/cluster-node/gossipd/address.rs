//! Parses the configured addresses, and finds the address of this host that other members use.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, ToSocketAddrs, UdpSocket};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::{InterfaceFlags, if_nametoindex};

use base::logging::reason;
use gossip::node::{self, Network};
use sys::socket::address::{addresses, source, transient};

/// Serf's default port.
pub const DEFAULT_PORT: u16 = 7946;

/// Parses `ADDRESS`, `ADDRESS:PORT`, `[ADDRESS]:PORT` or `:PORT`. `port` is that of an address without one.
fn parse(text: &str, port: u16) -> Option<SocketAddr> {
    if let Ok(address) = text.parse() {
        return Some(address);
    }
    let bare = text.strip_circumfix('[', ']').unwrap_or(text);
    if let Ok(ip) = bare.parse() {
        return Some(SocketAddr::new(ip, port));
    }
    let given_port = text.strip_prefix(':')?.parse().ok()?;
    Some(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), given_port))
}

/// Why [`find`] returned no address.
#[derive(Debug, PartialEq, Eq)]
pub enum LookupError {
    /// The text is neither an address nor a host name.
    Form,
    /// The host was not found.
    Host(String),
}

/// Parses an address, as [`parse`] does, or looks up a host name. If the host has an IPv4 address, that is used, as in
/// Go.
pub fn find(text: &str, port: u16) -> Result<SocketAddr, LookupError> {
    if let Some(address) = parse(text, port) {
        return Ok(address);
    }
    let (host, port) = node::host(text, port).ok_or(LookupError::Form)?;
    let found = (host.as_str(), port).to_socket_addrs().map_err(|error| LookupError::Host(reason(&error)))?;
    let all: Vec<_> = found.collect();
    let first = all.iter().find(|address| address.is_ipv4()).or(all.first());
    first.copied().ok_or_else(|| LookupError::Host("it has no address".to_owned()))
}

/// The address to advertise: the configured one, otherwise the bound one, otherwise the source address of the default
/// route. If the last is public, a private address of this host takes precedence, as in Serf.
pub fn advertised(bind: SocketAddr, advertise: Option<SocketAddr>) -> Option<SocketAddr> {
    if let Some(configured) = advertise
        && !configured.ip().is_unspecified()
    {
        return Some(configured);
    }
    if !bind.ip().is_unspecified() {
        return Some(bind);
    }

    let port = advertise.unwrap_or(bind).port();
    let found = default_source(bind.is_ipv6()).or_else(|| first_usable(bind.is_ipv6()))?;
    Some(SocketAddr::new(private_alternative(found).unwrap_or(found), port))
}

/// If `address` is a public IPv4 address, returns a private address of this host, on the same interface if possible.
/// Unlike Serf, this excludes tunnels and the networks of containers and virtual machines, since other hosts cannot
/// reach this one there.
fn private_alternative(address: IpAddr) -> Option<IpAddr> {
    if !address.is_ipv4() || is_private(&address) {
        return None;
    }

    let interface = addresses().into_iter().find(|(_, ip)| *ip == address).map(|(interface, _)| interface);
    let mut candidates = Vec::new();
    for found in getifaddrs().ok()? {
        if found.flags.contains(InterfaceFlags::IFF_NOARP) || is_bridge_or_vxlan(&found.interface_name) {
            continue;
        }
        if let Some(Network { own, .. }) = network(&found, false)
            && is_private(&own)
        {
            candidates.push((own, found.interface_name));
        }
    }

    let on_same_interface = candidates.iter().find(|(_, name)| Some(name) == interface.as_ref());
    let (ip, _) = on_same_interface.or(candidates.first())?;
    Some(*ip)
}

/// Whether an IPv4 address is private (RFC 1918), or reserved for carrier-grade NAT (RFC 6598) or benchmarks (RFC
/// 2544).
fn is_private(ip: &IpAddr) -> bool {
    let IpAddr::V4(ip) = ip else { return false };
    let [first, second, ..] = ip.octets();
    let is_carrier_grade_nat = first == 100 && (64..128).contains(&second);
    let is_for_benchmarks = first == 198 && matches!(second, 18 | 19);
    ip.is_private() || is_carrier_grade_nat || is_for_benchmarks
}

/// Whether the interface is a bridge or a VXLAN: these connect containers and virtual machines of this host.
fn is_bridge_or_vxlan(interface: &str) -> bool {
    let kind = fs::read_to_string(format!("/sys/class/net/{interface}/uevent")).unwrap_or_default();
    kind.lines().any(|line| matches!(line, "DEVTYPE=bridge" | "DEVTYPE=vxlan"))
}

/// The source address that the kernel picks for outgoing packets. No packet is sent. The destinations are reserved for
/// documentation (RFC 5737, RFC 3849).
fn default_source(v6: bool) -> Option<IpAddr> {
    let destinations: [IpAddr; 2] =
        [Ipv4Addr::new(203, 0, 113, 1).into(), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into()];
    destinations.into_iter().filter(|to| v6 || to.is_ipv4()).find_map(|to| source(SocketAddr::new(to, DEFAULT_PORT)))
}

/// The first usable address of an interface other than the loopback, preferring a stable one. IPv6 counts only with
/// `v6`.
fn first_usable(v6: bool) -> Option<IpAddr> {
    let usable = |ip: &IpAddr| (v6 || ip.is_ipv4()) && !ip.is_loopback() && !is_link_local(ip);
    let transient = transient();
    addresses().into_iter().map(|(_, ip)| ip).filter(usable).min_by_key(|ip| transient.contains(ip))
}

/// The addresses of this interface, with the best one to bind first. In order of importance, the best one is not
/// link-local, is IPv4, and is stable.
pub fn of_interface(name: &str) -> Vec<IpAddr> {
    let mut all: Vec<_> =
        addresses().into_iter().filter(|(interface, _)| interface == name).map(|(_, ip)| ip).collect();
    let transient = transient();
    let best = all.iter().enumerate().min_by_key(|(_, ip)| (is_link_local(ip), ip.is_ipv6(), transient.contains(ip)));
    if let Some((at, _)) = best {
        all.swap(0, at);
    }
    all
}

fn is_link_local(ip: &IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

/// The networks in which this socket can broadcast or multicast to all hosts, each once.
pub fn networks(socket: &UdpSocket) -> Vec<Network> {
    let mut found: Vec<Network> = Vec::new();
    let Ok(bound) = socket.local_addr().map(|bound| bound.ip()) else { return found };
    for network in getifaddrs().into_iter().flatten().filter_map(|interface| network(&interface, bound.is_ipv6())) {
        let reached = bound.is_unspecified() || bound.to_canonical() == network.own;
        if reached && !found.iter().any(|other| other.all == network.all) {
            found.push(network);
        }
    }
    found
}

/// The network of one address of an interface. `None` if the interface has no broadcast (IPv4) or multicast (IPv6).
fn network(interface: &InterfaceAddress, v6: bool) -> Option<Network> {
    let without_lan = InterfaceFlags::IFF_LOOPBACK | InterfaceFlags::IFF_POINTOPOINT;
    if !interface.flags.contains(InterfaceFlags::IFF_UP) || interface.flags.intersects(without_lan) {
        return None;
    }

    let address = interface.address?;
    let mask = interface.netmask?;
    if let (Some(own), Some(mask)) = (address.as_sockaddr_in(), mask.as_sockaddr_in()) {
        let own = own.ip();
        let mask = u32::from(mask.ip());
        let length = mask.leading_ones() as u8;
        // The kernel accepts this broadcast address even if the interface is configured with another one. Only networks
        // up to /30 have one.
        let all = Ipv4Addr::from(u32::from(own) | !mask);
        let has_broadcast = interface.flags.contains(InterfaceFlags::IFF_BROADCAST) && length <= 30;
        return has_broadcast.then(|| Network { own: own.into(), length, all: (all, 0).into() });
    }

    let own = address.as_sockaddr_in6()?.ip();
    let mask = mask.as_sockaddr_in6()?.ip();
    // Link-local addresses are excluded: they need a scope id, which gossip does not transmit.
    let has_multicast = v6 && interface.flags.contains(InterfaceFlags::IFF_MULTICAST) && !own.is_unicast_link_local();
    if !has_multicast {
        return None;
    }

    let scope = if_nametoindex(interface.interface_name.as_str()).ok()?;
    let all = SocketAddrV6::new(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1), 0, 0, scope);
    Some(Network { own: own.into(), length: u128::from(mask).leading_ones() as u8, all: all.into() })
}

#[cfg(test)]
mod tests {
    use super::{LookupError, advertised, find, of_interface, parse};

    #[test]
    fn addresses_are_read_with_and_without_a_port() {
        for (text, address) in [
            ("10.0.0.1", "10.0.0.1:7946"),
            ("10.0.0.1:1", "10.0.0.1:1"),
            ("::1", "[::1]:7946"),
            ("[::1]", "[::1]:7946"),
            ("[::1]:2", "[::1]:2"),
            (":3", "0.0.0.0:3"),
        ] {
            assert_eq!(parse(text, 7946).unwrap().to_string(), address);
        }

        assert_eq!(find("localhost:1", 2), Ok("127.0.0.1:1".parse().unwrap()));
        assert_eq!(find("a:b", 1), Err(LookupError::Form));
    }

    #[test]
    fn the_configured_address_precedes_the_bound_one() {
        let at = |text: &str| parse(text, 7946).unwrap();
        assert_eq!(advertised(at("0.0.0.0"), Some(at("10.0.0.1:1"))), Some(at("10.0.0.1:1")));
        assert_eq!(advertised(at("10.0.0.2"), None), Some(at("10.0.0.2")));
        assert_eq!(of_interface("lo").first(), Some(&"127.0.0.1".parse().unwrap()));
        let addresses = of_interface("no-such-link");
        assert!(addresses.is_empty(), "{addresses:?}");
    }
}
