//! Sets how the IPv4 packets of a socket are fragmented (`IP_MTU_DISCOVER`), for which nix has no option.

use std::io;
use std::os::fd::AsFd;

use super::option;

/// Clears the flag "don't fragment", so that a router with a smaller MTU fragments the packets. Otherwise it drops them,
/// and the sender learns that only if ICMP reaches it.
pub fn allow(socket: &impl AsFd) -> io::Result<()> {
    set(socket, libc::IP_PMTUDISC_DONT)
}

/// Sends packets up to the MTU of the interface whole, whatever the MTU of the route is.
pub fn ignore_route_mtu(socket: &impl AsFd) -> io::Result<()> {
    set(socket, libc::IP_PMTUDISC_PROBE)
}

fn set(socket: &impl AsFd, mode: libc::c_int) -> io::Result<()> {
    option::set(socket, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, mode)
}
