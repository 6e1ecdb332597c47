//! Makes a UDP socket that is bound to all addresses reply from the address to which the peer has sent.
//!
//! The kernel takes the source of a datagram from the route. If the peer has sent to another address of this host, its
//! NAT router or its firewall drops such a reply.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};
use std::time::{Duration, Instant};

use nix::cmsg_space;
use nix::errno::Errno;
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, sendmsg, setsockopt, sockopt};

use super::address::{prefer_stable_source, source};

/// A peer is forgotten after this much silence, which is more than the longest keepalive. The silence may be caused by
/// the source address that we chose, so the route decides again.
const MAX_SILENCE: Duration = Duration::from_secs(70);
/// The route to a peer is looked up again after this time.
const ROUTE_LIFETIME: Duration = Duration::from_secs(10);
/// The maximum number of peers, needed because senders are not authenticated. Replies to further peers get the source
/// address of the route.
const MAX_PEERS: usize = 4096;

/// The addresses of this host to which its peers send.
#[derive(Debug, Default)]
pub struct ReplySources {
    peers: BTreeMap<SocketAddr, LocalAddress>,
    /// When the silent peers were last removed.
    pruned: Option<Instant>,
}

/// The address of this host to which one peer sends.
#[derive(Debug)]
struct LocalAddress {
    address: IpAddr,
    /// Whether the route to the peer has this source. The choice then stays with the kernel, which follows a new uplink.
    is_routed: bool,
    looked_up: Instant,
    heard: Instant,
}

impl ReplySources {
    /// Records that `peer` has sent a datagram to `address`.
    pub fn note(&mut self, peer: SocketAddr, address: IpAddr, now: Instant) {
        if self.pruned.is_none_or(|pruned| now >= pruned + ROUTE_LIFETIME) {
            self.pruned = Some(now);
            self.peers.retain(|_, entry| now < entry.heard + MAX_SILENCE);
        }
        let is_full = self.peers.len() >= MAX_PEERS;
        match self.peers.get_mut(&peer) {
            Some(entry) if entry.address == address && now < entry.looked_up + ROUTE_LIFETIME => entry.heard = now,
            None if is_full => {}
            Some(_) | None => {
                let is_routed = source(peer) == Some(address);
                self.peers.insert(peer, LocalAddress { address, is_routed, looked_up: now, heard: now });
            }
        }
    }

    /// The source for datagrams to `peer`; `None` for that of the route.
    pub fn get(&self, peer: SocketAddr, now: Instant) -> Option<IpAddr> {
        let entry = self.peers.get(&peer)?;
        (!entry.is_routed && now < entry.heard + MAX_SILENCE).then_some(entry.address)
    }
}

/// Makes the kernel report the destination of each datagram. An IPv4 socket refuses the options of IPv6.
pub fn enable(socket: &impl AsFd) {
    setsockopt(socket, sockopt::Ipv4PacketInfo, &true).unwrap_or_default();
    setsockopt(socket, sockopt::Ipv6RecvPacketInfo, &true).unwrap_or_default();
    prefer_stable_source(socket);
}

/// Extends a buffer for control messages by the space for these reports. A dual-stack socket gets both for IPv4.
pub fn with_control_space(mut space: Vec<u8>) -> Vec<u8> {
    space.extend(cmsg_space!(libc::in_pktinfo, libc::in6_pktinfo));
    space
}

/// The destination of a received datagram, if `message` reports one that can be the source of a reply.
pub fn destination(message: &ControlMessageOwned) -> Option<IpAddr> {
    match message {
        // The two addresses differ for a broadcast.
        ControlMessageOwned::Ipv4PacketInfo(info) if info.ipi_addr.s_addr == info.ipi_spec_dst.s_addr => {
            Some(info.ipi_addr.s_addr.to_ne_bytes().into())
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => {
            let address = IpAddr::from(info.ipi6_addr.s6_addr);
            let is_mapped_ipv4 = address.to_canonical().is_ipv4();
            if is_mapped_ipv4 || address.is_multicast() { None } else { Some(address) }
        }
        _ => None,
    }
}

/// Sends `parts` as one message without blocking, from the address `from` if the host still has it. With
/// `segment_bytes` the kernel splits the message into datagrams of that size (UDP GSO).
pub fn send(
    socket: &impl AsFd,
    parts: &[IoSlice<'_>],
    segment_bytes: Option<u16>,
    from: Option<IpAddr>,
    to: SocketAddr,
) -> io::Result<()> {
    let (v4, v6);
    let source = match from {
        Some(IpAddr::V4(from)) => {
            let address = libc::in_addr { s_addr: u32::from_ne_bytes(from.octets()) };
            v4 = libc::in_pktinfo { ipi_ifindex: 0, ipi_spec_dst: address, ipi_addr: address };
            Some(ControlMessage::Ipv4PacketInfo(&v4))
        }
        Some(IpAddr::V6(from)) => {
            v6 = libc::in6_pktinfo { ipi6_ifindex: 0, ipi6_addr: libc::in6_addr { s6_addr: from.octets() } };
            Some(ControlMessage::Ipv6PacketInfo(&v6))
        }
        None => None,
    };

    let control: Vec<_> = segment_bytes.iter().map(ControlMessage::UdpGsoSegments).chain(source).collect();
    let fd = socket.as_fd().as_raw_fd();
    let target = SockaddrStorage::from(to);
    match sendmsg(fd, parts, &control, MsgFlags::MSG_DONTWAIT, Some(&target)) {
        // The kernel refuses a source that the host has lost.
        Err(Errno::EINVAL | Errno::ENETUNREACH) if from.is_some() => send(socket, parts, segment_bytes, None, to),
        sent => sent.map(drop).map_err(io::Error::from),
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    fn loopback(host: u8) -> IpAddr {
        [127, 0, 0, host].into()
    }

    #[test]
    fn only_a_source_that_differs_from_the_route_is_set_and_only_while_the_peer_sends() {
        let mut sources = ReplySources::default();
        let now = Instant::now();
        let peer = SocketAddr::new(loopback(1), 9);
        sources.note(peer, loopback(2), now);
        assert_eq!([sources.get(peer, now), sources.get(peer, now + MAX_SILENCE)], [Some(loopback(2)), None]);
        sources.note(peer, loopback(1), now);
        assert_eq!(sources.get(peer, now), None);
    }

    #[test]
    fn many_senders_displace_no_peer() {
        let mut sources = ReplySources::default();
        let now = Instant::now();
        (1..5000).for_each(|port| sources.note((loopback(1), port).into(), loopback(2), now));
        assert_eq!((sources.peers.len(), sources.get((loopback(1), 1).into(), now)), (MAX_PEERS, Some(loopback(2))));
        sources.note((loopback(1), 5000).into(), loopback(2), now + MAX_SILENCE);
        assert_eq!(sources.peers.len(), 1);
    }

    #[test]
    fn a_source_that_the_host_lacks_falls_back_to_that_of_the_route() {
        let socket = UdpSocket::bind((loopback(1), 0)).unwrap();
        socket.set_read_timeout(Some(MAX_SILENCE)).unwrap();
        for (from, seen) in [(loopback(2), loopback(2)), ([198, 51, 100, 77].into(), loopback(1))] {
            send(&socket, &[IoSlice::new(b"x")], None, Some(from), socket.local_addr().unwrap()).unwrap();
            assert_eq!(socket.recv_from(&mut [0]).unwrap().1.ip(), seen);
        }
    }
}
