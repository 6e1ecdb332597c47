//! Receives changes of interfaces, and the DNS options of router advertisements, from rtnetlink. The socket is read
//! directly because `netlink-packet-route` cannot parse `RTM_NEWNDUSEROPT`.

use std::io;
use std::net::{Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd;

use netlink_sys::{AsyncSocket, AsyncSocketExt, TokioSocket};
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn6, sendto, setsockopt, socket, sockopt,
};

use upkeep::network::advertisement::DnsOption;

/// The size of `struct nlmsghdr`.
const HEADER_BYTES: usize = 16;
/// An ICMPv6 router solicitation. The kernel fills in the checksum.
const SOLICITATION: [u8; 8] = [133, 0, 0, 0, 0, 0, 0, 0];
const ALL_ROUTERS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 2);

/// What the kernel has reported.
pub(super) enum KernelEvent {
    /// An interface may have been added, removed or changed.
    Links,
    /// A router has advertised name servers or search domains.
    Dns(DnsOption),
}

/// A subscription. No event after its creation is missed.
pub(super) struct KernelEvents(TokioSocket);

impl KernelEvents {
    /// Subscribes. Must be called inside a tokio runtime.
    pub(super) fn listen() -> io::Result<KernelEvents> {
        let socket = TokioSocket::new(libc::NETLINK_ROUTE)?;
        socket.socket_ref().bind_auto()?;
        socket.socket_ref().add_membership(libc::RTNLGRP_LINK)?;
        socket.socket_ref().add_membership(libc::RTNLGRP_ND_USEROPT)?;
        Ok(KernelEvents(socket))
    }

    /// Waits for the next event. Cancel-safe.
    pub(super) async fn next(&mut self) -> io::Result<KernelEvent> {
        loop {
            // The kernel sends each notification in a datagram of its own.
            let message = match self.0.recv_from_full().await {
                Ok((message, _)) => message,
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => return Ok(KernelEvent::Links),
                Err(error) => return Err(error),
            };

            // The bytes 4 and 5 of the header are `nlmsg_type`.
            let Some((&[_, _, _, _, k0, k1, ..], payload)) = message.split_first_chunk::<HEADER_BYTES>() else {
                continue;
            };
            if u16::from_ne_bytes([k0, k1]) != libc::RTM_NEWNDUSEROPT {
                return Ok(KernelEvent::Links);
            }
            if let Some(option) = DnsOption::parse(payload) {
                return Ok(KernelEvent::Dns(option));
            }
        }
    }
}

/// Asks the routers on an interface for an advertisement. The kernel does not keep the options of one that came before
/// the subscription, and the next may be half an hour away. This fails while the interface has no link-local address;
/// the kernel then sends a solicitation itself once it has one.
pub(super) fn solicit_routers(index: u32) -> nix::Result<()> {
    let socket = socket(AddressFamily::Inet6, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::IcmpV6)?;
    // RFC 4861: routers drop a solicitation with another hop limit.
    setsockopt(&socket, sockopt::Ipv6MulticastHops, &255)?;
    let to = SockaddrIn6::from(SocketAddrV6::new(ALL_ROUTERS, 0, 0, index));
    sendto(socket.as_raw_fd(), &SOLICITATION, &to, MsgFlags::MSG_DONTWAIT).map(drop)
}
