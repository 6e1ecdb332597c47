//! Lists the addresses of this host, and finds the source address for a target.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::SockaddrStorage;

use super::option;

/// Lists all addresses with the names of their interfaces, in the kernel's order.
pub fn addresses() -> Vec<(String, IpAddr)> {
    let Ok(all) = getifaddrs() else { return Vec::new() };
    all.filter_map(|entry| {
        let address = entry.address?;
        let address = match (address.as_sockaddr_in(), address.as_sockaddr_in6()) {
            (Some(v4), _) => IpAddr::V4(v4.ip()),
            (_, Some(v6)) => IpAddr::V6(v6.ip()),
            _ => return None,
        };
        Some((entry.interface_name, address))
    })
    .collect()
}

/// The IPv6 addresses that are not to be announced: temporary ones (RFC 8981), deprecated ones, and those that have
/// not passed duplicate address detection.
pub fn transient() -> Vec<IpAddr> {
    let table = std::fs::read_to_string("/proc/thread-self/net/if_inet6").unwrap_or_default();
    table.lines().filter_map(parse_transient).collect()
}

/// The address in a line of `if_inet6`, if it is transient.
fn parse_transient(line: &str) -> Option<IpAddr> {
    const FLAGS: u32 = libc::IFA_F_TEMPORARY | libc::IFA_F_DEPRECATED | libc::IFA_F_TENTATIVE;

    // The columns are the address, the interface's index, the prefix length, the scope and the flags.
    let mut columns = line.split_whitespace();
    let address = Ipv6Addr::from_bits(u128::from_str_radix(columns.next()?, 16).ok()?);
    let flags = u32::from_str_radix(columns.nth(3)?, 16).ok()?;
    if flags & FLAGS == 0 { None } else { Some(IpAddr::V6(address)) }
}

/// Makes an IPv6 socket send from a stable address rather than from a temporary one (RFC 5014).
pub fn prefer_stable_source(socket: &impl AsFd) {
    drop(option::set(socket, libc::IPPROTO_IPV6, libc::IPV6_ADDR_PREFERENCES, libc::IPV6_PREFER_SRC_PUBLIC));
}

/// Converts the address of a peer. A dual-stack socket returns IPv4 addresses in their mapped IPv6 form.
pub fn of_peer(peer: &SockaddrStorage) -> Option<SocketAddr> {
    if let Some(peer) = peer.as_sockaddr_in() {
        return Some(SocketAddr::from(*peer));
    }
    let peer = *peer.as_sockaddr_in6()?;
    match peer.ip().to_ipv4_mapped() {
        Some(ipv4) => Some((ipv4, peer.port()).into()),
        None => Some(peer.into()),
    }
}

/// The source address of packets to `target`, a stable one if possible. Sends nothing.
pub fn source(target: SocketAddr) -> Option<IpAddr> {
    let any: SocketAddr = if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }.parse().ok()?;
    let socket = UdpSocket::bind(any).ok()?;
    if target.is_ipv6() {
        prefer_stable_source(&socket);
    }
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
