//! The sockets of this network namespace, from `/proc/net/tcp` and the similar tables. They show where a program
//! listens now, whereas its configuration file says only where it will listen after its next start.

use std::fs;
use std::net::{IpAddr, SocketAddr};

use mesh::firewall::ports::Protocol;

/// `TCP_LISTEN`.
const LISTENING: &str = "0A";

/// A row of the kernel's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Socket {
    pub local: SocketAddr,
    pub remote: SocketAddr,
    pub is_listening: bool,
    pub uid: u32,
    pub inode: u64,
}

impl Socket {
    fn parse(line: &str) -> Option<Socket> {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let [_slot, local, remote, state, _queues, _timer, _retransmits, uid, _timeout, inode, ..] = columns[..] else {
            return None;
        };
        Some(Socket {
            local: socket_address(local)?,
            remote: socket_address(remote)?,
            is_listening: state == LISTENING,
            uid: uid.parse().ok()?,
            inode: inode.parse().ok()?,
        })
    }
}

/// The sockets of IPv4 and IPv6; none if `/proc` lacks the tables.
pub fn all(protocol: Protocol) -> Vec<Socket> {
    let read = |family| fs::read_to_string(format!("/proc/thread-self/net/{}{family}", protocol.word()));
    let tables = ["", "6"].map(|family| read(family).unwrap_or_default());
    tables.concat().lines().filter_map(Socket::parse).collect()
}

/// The sockets that serve `port`: the listeners of TCP, or the bound sockets of UDP.
pub fn serving(protocol: Protocol, port: u16) -> Vec<Socket> {
    let mut sockets = all(protocol);
    sockets.retain(|socket| socket.local.port() == port && (protocol != Protocol::Tcp || socket.is_listening));
    sockets
}

/// The addresses to which the TCP listeners on `port` are bound.
pub fn on_port(port: u16) -> Vec<IpAddr> {
    serving(Protocol::Tcp, port).iter().map(|socket| socket.local.ip()).collect()
}

/// Whether a socket keeps a program from binding `address`.
pub fn is_taken(protocol: Protocol, address: SocketAddr) -> bool {
    let overlaps = |bound: IpAddr| accepts(bound, address.ip()) || accepts(address.ip(), bound);
    serving(protocol, address.port()).iter().any(|socket| overlaps(socket.local.ip()))
}

/// Whether a listener on the address `bound` accepts connections to `address`.
pub fn accepts(bound: IpAddr, address: IpAddr) -> bool {
    // `::` covers both families, and `0.0.0.0` only IPv4.
    let covers_family = bound.is_ipv6() || address.is_ipv4();
    bound == address || (bound.is_unspecified() && covers_family)
}

fn socket_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    Some(SocketAddr::new(address(ip)?, u16::from_str_radix(port, 16).ok()?))
}

/// The kernel prints an address as words of 32 bits, each in the byte order of the host.
fn address(hex: &str) -> Option<IpAddr> {
    let mut bytes: Vec<u8> = Vec::new();
    for at in (0..hex.len()).step_by(8) {
        let word = u32::from_str_radix(hex.get(at..at + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }

    match <[u8; 4]>::try_from(&*bytes) {
        Ok(ipv4) => Some(IpAddr::from(ipv4)),
        Err(_) => <[u8; 16]>::try_from(&*bytes).ok().map(IpAddr::from),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::{Socket, accepts, on_port};

    #[test]
    fn a_row_has_its_addresses_and_its_owner() {
        let row = "   1: 0100007F:1CCD 0100007F:9C40 01 00000000:00000000 00:00000000 00000000  1000        0 12345 1";
        let local = "127.0.0.1:7373".parse().unwrap();
        let remote = "127.0.0.1:40000".parse().unwrap();

        assert_eq!(Socket::parse(row), Some(Socket { local, remote, is_listening: false, uid: 1000, inode: 12345 }));
        assert_eq!(Socket::parse("nonsense"), None);
    }

    #[test]
    fn a_listener_is_found_with_the_addresses_that_it_serves() {
        for (bound, serves) in [
            ("127.0.0.2", [true, false, false]),
            ("0.0.0.0", [true, true, false]),
            ("::1", [false, false, true]),
            ("::", [true, true, true]),
        ] {
            let Ok(listener) = TcpListener::bind((bound, 0)) else {
                assert_eq!(bound, "::1", "only IPv6 may be off");
                continue;
            };
            let local = listener.local_addr().unwrap();

            assert!(on_port(local.port()).contains(&local.ip()), "{bound}");
            assert_eq!(["127.0.0.2", "127.0.0.3", "::1"].map(|to| accepts(local.ip(), to.parse().unwrap())), serves);
        }
    }
}
