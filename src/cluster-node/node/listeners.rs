//! Finds the addresses on which a TCP port is served, from /proc/net/tcp. A configuration file says only where its
//! program will listen after the next start.

use std::fs;
use std::net::IpAddr;

/// `TCP_LISTEN`.
const LISTENING: &str = "0A";

/// The addresses to which the listeners on `port` are bound.
pub fn on_port(port: u16) -> Vec<IpAddr> {
    let read = |table| fs::read_to_string(format!("/proc/thread-self/net/{table}")).unwrap_or_default();
    let suffix = format!(":{port:04X}");
    let listener = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
        [_, local, _, LISTENING, ..] => address(local.strip_suffix(&suffix)?),
        _ => None,
    };
    ["tcp", "tcp6"].map(read).concat().lines().filter_map(listener).collect()
}

/// Whether a listener that is `bound` to this address takes connections to `address`.
pub fn accepts(bound: IpAddr, address: IpAddr) -> bool {
    bound == address || bound.is_unspecified() && (bound.is_ipv6() || address.is_ipv4())
}

/// The kernel prints an address as words of 32 bits, each in the byte order of the host.
fn address(hex: &str) -> Option<IpAddr> {
    let word = |at: usize| Some(u32::from_str_radix(hex.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let bytes = (0..hex.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let ipv4 = <[u8; 4]>::try_from(&*bytes).map(IpAddr::from);
    ipv4.or_else(|_| <[u8; 16]>::try_from(&*bytes).map(IpAddr::from)).ok()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::{accepts, on_port};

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
