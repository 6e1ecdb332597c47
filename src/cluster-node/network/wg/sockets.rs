//! The UDP sockets of the WireGuard implementation in user space. Packets of equal size to one peer are passed to the
//! kernel as one message, which it splits (UDP GSO). As in the kernel's WireGuard, packets leave from the address to
//! which the peer sends.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use gotatun::packet::{Packet, PacketBufPool};
use gotatun::udp::socket::{UdpSocket, UdpSocketFactory};
use gotatun::udp::{UdpRecv, UdpSend, UdpTransportFactory, UdpTransportFactoryParams};
use nix::cmsg_space;
use nix::errno::Errno;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, MultiHeaders, SockaddrStorage, recvmmsg, setsockopt, sockopt};
use tokio::io::Interest;

use super::buffer_pool::BufferPool;
use super::sources::Sources;
use sys::socket::address;
use sys::socket::reply_source;

/// Size of the receive buffer in bytes. With the system's default, one packet in seven is lost.
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;

/// Maximum number of packets in one sent message (UDP_MAX_SEGMENTS before Linux 5.19).
const MAX_GSO_SEGMENTS: usize = 64;

/// Maximum size of one sent message, leaving space for the IP and UDP headers.
const MAX_SEND_BYTES: usize = 65_000;

const MAX_RECEIVE_BYTES: usize = 65_536;

/// Maximum number of messages that one system call receives.
const RECEIVE_BATCH_MESSAGES: usize = 16;

/// Creates the UDP sockets for the library.
#[derive(Default)]
pub struct Sockets(UdpSocketFactory);

impl UdpTransportFactory for Sockets {
    type Send = Sender;
    type Recv = Receiver;

    async fn bind(&mut self, params: &UdpTransportFactoryParams) -> io::Result<(Sender, Receiver)> {
        let (socket, receiver) = self.0.bind(params).await?;
        // Exceeding the system's limit requires CAP_NET_ADMIN. This process has it, because it created the TUN device.
        if setsockopt(&socket.as_fd(), sockopt::RcvBufForce, &RECEIVE_BUFFER_BYTES).is_err() {
            let _ = setsockopt(&socket.as_fd(), sockopt::RcvBuf, &RECEIVE_BUFFER_BYTES);
        }
        // The kernel's WireGuard lets routers fragment its packets, too.
        let _ = sys::socket::fragmentation::allow(&socket.as_fd());
        reply_source::enable(&socket);

        let sources = Arc::default();
        let receiver = Receiver { socket: receiver, sources: Arc::clone(&sources) };
        Ok((Sender { socket, sources, has_gso: Arc::new(AtomicBool::new(true)) }, receiver))
    }
}

/// Sends packets, several in one message if possible.
#[derive(Clone)]
pub struct Sender {
    socket: UdpSocket,
    sources: Arc<Mutex<Sources>>,
    /// Whether the kernel supports splitting messages; false after the first failure.
    has_gso: Arc<AtomicBool>,
}

impl UdpSend for Sender {
    type SendManyBuf = <UdpSocket as UdpSend>::SendManyBuf;

    async fn send_to(&self, packet: Packet, to: SocketAddr) -> io::Result<()> {
        self.send_message(&[(packet, to)]).await
    }

    fn max_number_of_packets_to_send(&self) -> usize {
        self.socket.max_number_of_packets_to_send()
    }

    async fn send_many_to(
        &self,
        plain: &mut Self::SendManyBuf,
        packets: &mut Vec<(Packet, SocketAddr)>,
    ) -> io::Result<()> {
        while self.has_gso.load(Ordering::Relaxed) {
            let count = gso_batch_len(packets.iter().map(|(packet, to)| (packet.len(), *to)));
            if count < 2 {
                break;
            }
            match self.send_message(packets.get(..count).unwrap_or_default()).await {
                Ok(()) => drop(packets.drain(..count)),
                Err(error) => {
                    // EIO: the network device cannot compute checksums. ENOPROTOOPT: the kernel is older than 4.18.
                    let errno = error.raw_os_error();
                    if errno == Some(Errno::EIO as i32) || errno == Some(Errno::ENOPROTOOPT as i32) {
                        self.has_gso.store(false, Ordering::Relaxed);
                    }
                    break;
                }
            }
        }

        // The library cannot set the source address, so the packets that need one are sent here, one by one. A failure
        // concerns one peer, so the other packets are still sent.
        for packet in packets.extract_if(.., |packet| self.source(std::slice::from_ref(packet)).is_some()) {
            drop(self.send_message(&[packet]).await);
        }
        if packets.is_empty() { Ok(()) } else { self.socket.send_many_to(plain, packets).await }
    }

    fn local_addr(&self) -> io::Result<Option<SocketAddr>> {
        UdpSend::local_addr(&self.socket)
    }

    fn set_fwmark(&self, mark: u32) -> io::Result<()> {
        self.socket.set_fwmark(mark)
    }
}

impl Sender {
    /// The source of these packets to one peer; `None` if the route chooses it.
    fn source(&self, packets: &[(Packet, SocketAddr)]) -> Option<IpAddr> {
        let mut sources = self.sources.lock().ok()?;
        let now = Instant::now();

        // `sending` must see every packet. The result for the last one counts.
        let mut source = None;
        for (packet, to) in packets {
            source = sources.sending(packet, *to, now);
        }
        source
    }

    /// Sends `packets` as one message. They must satisfy the conditions of [`gso_batch_len`].
    async fn send_message(&self, packets: &[(Packet, SocketAddr)]) -> io::Result<()> {
        let Some((first, to)) = packets.first() else { return Ok(()) };
        let size = u16::try_from(first.len()).map_err(io::Error::other)?;
        let segment_bytes = (packets.len() > 1).then_some(size);
        let from = self.source(packets);
        let socket = self.socket.socket();
        let parts: Vec<IoSlice<'_>> = packets.iter().map(|(packet, _)| IoSlice::new(packet)).collect();
        let send = || reply_source::send(socket, &parts, segment_bytes, from, *to);
        socket.async_io(Interest::WRITABLE, send).await
    }
}

/// Receives packets. The kernel may merge packets of equal size from one peer into one message (UDP GRO).
pub struct Receiver {
    socket: UdpSocket,
    sources: Arc<Mutex<Sources>>,
}

/// The buffers for received messages, and the memory for the packets in them.
pub struct ReceiveBuffers {
    messages: Vec<u8>,
    pool: BufferPool,
}

impl Default for ReceiveBuffers {
    fn default() -> ReceiveBuffers {
        ReceiveBuffers { messages: vec![0; RECEIVE_BATCH_MESSAGES * MAX_RECEIVE_BYTES], pool: BufferPool::default() }
    }
}

impl UdpRecv for Receiver {
    type RecvManyBuf = ReceiveBuffers;

    async fn recv_from(&mut self, pool: &mut PacketBufPool) -> io::Result<(Packet, SocketAddr)> {
        self.socket.recv_from(pool).await
    }

    async fn recv_many_from(
        &mut self,
        buffers: &mut ReceiveBuffers,
        _: &mut PacketBufPool,
        packets: &mut Vec<(Packet, SocketAddr)>,
    ) -> io::Result<()> {
        let socket = self.socket.socket();
        socket.async_io(Interest::READABLE, || buffers.take(socket.as_raw_fd(), &self.sources, packets)).await
    }
}

impl ReceiveBuffers {
    /// Receives the waiting messages and splits them into packets.
    fn take(
        &mut self,
        socket: RawFd,
        sources: &Mutex<Sources>,
        packets: &mut Vec<(Packet, SocketAddr)>,
    ) -> io::Result<()> {
        let ReceiveBuffers { messages, pool } = self;
        let mut slices: Vec<_> =
            messages.chunks_mut(MAX_RECEIVE_BYTES).map(|message| [IoSliceMut::new(message)]).collect();
        let space = reply_source::with_control_space(cmsg_space!(i32));
        let mut headers = MultiHeaders::<SockaddrStorage>::preallocate(slices.len(), Some(space));
        let received = recvmmsg(socket, &mut headers, &mut slices, MsgFlags::MSG_DONTWAIT, None)?;

        let mut sources = sources.lock().ok();
        let now = Instant::now();
        for message in received {
            let Some(bytes) = message.iovs().next() else { continue };
            let Some(from) = message.address.as_ref().and_then(address::of_peer) else { continue };

            let mut size = None;
            for control in message.cmsgs().into_iter().flatten() {
                if let ControlMessageOwned::UdpGroSegments(segment_bytes) = control {
                    size = usize::try_from(segment_bytes).ok();
                } else if let (Some(sources), Some(destination)) = (&mut sources, reply_source::destination(&control)) {
                    sources.received(bytes, from, destination, now);
                }
            }

            // A message without a GRO segment size is one packet. `chunks` needs a size of at least 1.
            let size = match size {
                Some(size) if size > 0 => size,
                _ => bytes.len().max(1),
            };
            packets.extend(bytes.chunks(size).map(|packet| (pool.copy(packet), from)));
        }
        Ok(())
    }
}

/// The number of packets, from the first one, that can be sent as one message. All must have the same address and size;
/// only the last one may be smaller. Each packet is given as size and address.
fn gso_batch_len(packets: impl Iterator<Item = (usize, SocketAddr)>) -> usize {
    let mut first = None;
    let mut count = 0;
    let mut total = 0;
    for (size, to) in packets.take(MAX_GSO_SEGMENTS) {
        let (first_size, first_to) = *first.get_or_insert((size, to));
        total += size;
        let fits = (1..=first_size).contains(&size) && total <= MAX_SEND_BYTES;
        if to != first_to || !fits {
            break;
        }
        count += 1;
        if size < first_size {
            break;
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_of_one_size_to_one_peer_are_one_message() {
        let [a, b] = ["10.0.0.1:1", "10.0.0.1:2"].map(|text| text.parse::<SocketAddr>().expect("an address"));
        let of = |packets: &[(usize, SocketAddr)]| gso_batch_len(packets.iter().copied());
        assert_eq!(of(&[]), 0);
        assert_eq!(of(&[(9, a)]), 1);
        assert_eq!(of(&[(9, a), (9, a), (9, b), (9, a)]), 2);
        // A smaller packet is the last of a message; a larger one is not included.
        assert_eq!(of(&[(9, a), (9, a), (4, a), (4, a)]), 3);
        assert_eq!(of(&[(9, a), (9, a), (10, a)]), 2);
        assert_eq!(of(&[(9, a); 100]), MAX_GSO_SEGMENTS);
        assert_eq!(of(&[(1452, a); 100]), MAX_SEND_BYTES / 1452);
    }
}
