//! Sets how the IPv4 packets of a socket are fragmented (`IP_MTU_DISCOVER`), for which nix has no option.

use std::io;
use std::os::fd::{AsFd, AsRawFd};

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
    let (fd, length) = (socket.as_fd().as_raw_fd(), size_of::<libc::c_int>() as libc::socklen_t);
    // SAFETY: the kernel reads `length` bytes, which are those of `mode`.
    let result =
        unsafe { libc::setsockopt(fd, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, (&raw const mode).cast(), length) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
