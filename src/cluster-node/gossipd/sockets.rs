//! The sockets of `gossipd`: for datagrams, for listening, and for connections.

use std::fs;
use std::io::{self, IoSliceMut, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use nix::cmsg_space;
use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, ControlMessageOwned, MsgFlags, SockFlag, SockType, SockaddrStorage, connect, recvmsg, setsockopt,
    socket, sockopt,
};

use sys::socket::{address, fragmentation, reply_source};

/// The size of the UDP receive buffer, if the kernel allows it; memberlist's value.
const RECEIVE_BUFFER_BYTES: usize = 2 << 20;
/// Number of attempts to find a free port. It must be free for both UDP and TCP.
const MAX_BIND_ATTEMPTS: usize = 32;

/// The largest TCP segment, which fits into the 1280 bytes that every IPv6 path carries.
const MAX_SEGMENT_BYTES: u32 = 1220;

/// Sets the options with which a TCP connection passes a path that has a small MTU and drops ICMP. Both ends keep to
/// the segment size, and accepted connections inherit the options.
fn limit_segments(socket: &impl AsFd) {
    // Failures are ignored: on any other path the connection works without these options.
    setsockopt(socket, sockopt::TcpMaxSeg, &MAX_SEGMENT_BYTES).unwrap_or_default();
    fragmentation::allow(socket).unwrap_or_default();
}

/// Binds a UDP socket and a TCP listener to the same port.
pub fn gossip(address: SocketAddr) -> io::Result<(UdpSocket, TcpListener)> {
    let mut tries = if address.port() == 0 { MAX_BIND_ATTEMPTS } else { 1 };
    loop {
        tries -= 1;
        let listener = TcpListener::bind(address)?;
        match UdpSocket::bind(listener.local_addr()?) {
            Ok(socket) => {
                // The kernel may limit the size; a smaller buffer works, too.
                setsockopt(&socket, sockopt::RcvBuf, &RECEIVE_BUFFER_BYTES).unwrap_or_default();
                // Queues ICMP errors on the socket. Otherwise a host that refuses datagrams looks like a silent one.
                setsockopt(&socket, sockopt::Ipv4RecvErr, &true).unwrap_or_default();
                setsockopt(&socket, sockopt::Ipv6RecvErr, &true).unwrap_or_default();
                fragmentation::allow(&socket).unwrap_or_default();

                if address.ip().is_unspecified() {
                    reply_source::enable(&socket);
                }
                limit_segments(&listener);
                socket.set_broadcast(true).unwrap_or_default();
                socket.set_nonblocking(true)?;
                listener.set_nonblocking(true)?;
                return Ok((socket, listener));
            }
            Err(error) if tries == 0 => return Err(error),
            Err(_) => {}
        }
    }
}

/// Binds a socket to the broadcast address of a network. A socket that is bound to the host's own address does not
/// receive datagrams to the broadcast address.
pub fn broadcast(all: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(all)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Reads the next entry of the socket's error queue. Returns the destination of the datagram for ICMP port unreachable,
/// and `None` for any other error. Fails with `EAGAIN` if the queue is empty.
pub fn next_unreachable(socket: &UdpSocket) -> nix::Result<Option<SocketAddr>> {
    let mut bytes = [0; 1];
    let mut parts = [IoSliceMut::new(&mut bytes)];
    let mut space = reply_source::with_control_space(cmsg_space!(libc::sock_extended_err, libc::sockaddr_in6));
    let flags = MsgFlags::MSG_ERRQUEUE | MsgFlags::MSG_DONTWAIT;
    let found = recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut parts, Some(&mut space), flags)?;

    let errors = found.cmsgs()?.filter_map(|message| match message {
        ControlMessageOwned::Ipv4RecvErr(error, _) | ControlMessageOwned::Ipv6RecvErr(error, _) => Some(error.ee_errno),
        _ => None,
    });
    let refused = errors.map(|errno| Errno::from_raw(errno.cast_signed())).any(|errno| errno == Errno::ECONNREFUSED);
    if !refused {
        return Ok(None);
    }
    Ok(found.address.as_ref().and_then(peer))
}

/// A datagram that was received into a buffer.
pub struct Datagram {
    pub length: usize,
    pub from: SocketAddr,
    /// The address to which it was sent, if the socket has several.
    pub destination: Option<IpAddr>,
}

pub fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<Datagram> {
    let mut parts = [IoSliceMut::new(buffer)];
    let mut space = reply_source::with_control_space(Vec::new());
    let found = recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut parts, Some(&mut space), MsgFlags::empty())?;
    let from = found.address.as_ref().and_then(peer).ok_or(Errno::EAFNOSUPPORT)?;
    let destination = found.cmsgs()?.find_map(|message| reply_source::destination(&message));
    Ok(Datagram { length: found.bytes, from, destination })
}

/// The address of a peer without the scope id, which gossip does not transmit.
fn peer(address: &SockaddrStorage) -> Option<SocketAddr> {
    address::of_peer(address).map(|peer| SocketAddr::new(peer.ip(), peer.port()))
}

/// A listener for clients of the RPC interface.
#[derive(Debug)]
pub enum RpcListener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl RpcListener {
    pub fn tcp(address: SocketAddr) -> io::Result<RpcListener> {
        let listener = TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        Ok(RpcListener::Tcp(listener))
    }

    /// Listens on a Unix socket that only this user can connect to. An existing socket was left by an earlier run, and
    /// is replaced.
    pub fn unix(path: &Path) -> io::Result<RpcListener> {
        if fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket()) {
            fs::remove_file(path)?;
        }
        let listener = UnixListener::bind(path)?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
        listener.set_nonblocking(true)?;
        Ok(RpcListener::Unix(listener))
    }

    /// The descriptor to poll.
    pub fn fd(&self) -> RawFd {
        match self {
            RpcListener::Tcp(listener) => listener.as_raw_fd(),
            RpcListener::Unix(listener) => listener.as_raw_fd(),
        }
    }

    /// Accepts the next client.
    pub fn accept(&self) -> io::Result<Stream> {
        match self {
            RpcListener::Tcp(listener) => listener.accept().and_then(|(stream, _)| Stream::tcp(stream)),
            RpcListener::Unix(listener) => {
                let (stream, _) = listener.accept()?;
                stream.set_nonblocking(true)?;
                Ok(Stream::Unix(stream))
            }
        }
    }
}

/// A non-blocking connection.
#[derive(Debug)]
pub enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl Stream {
    /// Wraps an accepted TCP connection.
    pub fn tcp(stream: TcpStream) -> io::Result<Stream> {
        stream.set_nonblocking(true)?;
        stream.set_nodelay(true)?;
        Ok(Stream::Tcp(stream))
    }

    /// Begins to connect. Once the socket is writable, [`Stream::error`] returns the result.
    pub fn connect(address: SocketAddr) -> io::Result<Stream> {
        let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        let fd: OwnedFd = socket(family, SockType::Stream, SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC, None)?;
        limit_segments(&fd);
        match connect(fd.as_raw_fd(), &SockaddrStorage::from(address)) {
            Ok(()) | Err(Errno::EINPROGRESS | Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        Stream::tcp(fd.into())
    }

    /// Takes the pending error of the socket; `None` if there is none.
    pub fn error(&self) -> io::Result<Option<io::Error>> {
        match self {
            Stream::Tcp(stream) => stream.take_error(),
            Stream::Unix(stream) => stream.take_error(),
        }
    }

    /// The descriptor to poll.
    pub fn fd(&self) -> RawFd {
        match self {
            Stream::Tcp(stream) => stream.as_raw_fd(),
            Stream::Unix(stream) => stream.as_raw_fd(),
        }
    }

    /// Reads available bytes, and returns their number; 0 means EOF.
    pub fn read(&self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Stream::Tcp(stream) => (&mut &*stream).read(into),
            Stream::Unix(stream) => (&mut &*stream).read(into),
        }
    }

    /// Writes as many bytes as the socket accepts, and returns their number.
    pub fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Stream::Tcp(stream) => (&mut &*stream).write(bytes),
            Stream::Unix(stream) => (&mut &*stream).write(bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

    use nix::errno::Errno;

    use super::{gossip, next_unreachable};

    #[test]
    fn port_unreachable_is_read_from_the_error_queue() {
        let mapped = Ipv4Addr::LOCALHOST.to_ipv6_mapped();
        // An IPv6 socket sends to the IPv4-mapped form of the address.
        for (own, other, mapped_ip) in [
            (SocketAddr::from((Ipv4Addr::LOCALHOST, 0)), SocketAddr::from((Ipv4Addr::LOCALHOST, 0)), None),
            (SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)), SocketAddr::from((Ipv4Addr::LOCALHOST, 0)), Some(mapped)),
        ] {
            let Ok((udp, _listener)) = gossip(own) else {
                kit::skip::skip("port_unreachable_is_read_from_the_error_queue", format!("no {own} here"));
                continue;
            };

            let free =
                UdpSocket::bind(other).and_then(|socket| socket.local_addr()).expect("a port that is free again");
            assert_eq!(next_unreachable(&udp), Err(Errno::EAGAIN), "nothing was sent");
            let to = mapped_ip.map_or(free, |ip| SocketAddr::from((ip, free.port())));
            udp.send_to(b"x", to).expect("it goes out");

            // On the loopback interface the error arrives at once.
            assert_eq!(next_unreachable(&udp), Ok(Some(free)));
            assert_eq!(next_unreachable(&udp), Err(Errno::EAGAIN), "the error is reported only once");
        }
    }
}
