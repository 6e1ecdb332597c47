//! The sockets on which units report that they are ready (sd_notify).

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use nix::sys::socket::sockopt::PassCred;
use nix::sys::socket::{UnixAddr, bind, getsockname, setsockopt};
use nix::sys::stat::{Mode, umask};

use super::received_fds::{self, PeekedMessage};
use crate::{Errno, process};

/// The notify socket of a unit.
pub struct NotifySocket(UnixDatagram);

impl NotifySocket {
    /// Binds a datagram socket at `path` that reports the pid of each sender. Every user may write to it, because a
    /// daemon that starts as root may change its user before it reports. The credentials of the sender decide whether a
    /// message is valid.
    pub fn bind(path: &Path) -> io::Result<NotifySocket> {
        // The umask sets the mode, because a chmod would follow a link that has taken the socket's name in the
        // meantime.
        let mask = umask(Mode::from_bits_truncate(0o111));
        let socket = UnixDatagram::bind(path);
        umask(mask);
        NotifySocket::with_credentials(socket?)
    }

    /// Binds a socket under an abstract name that the kernel chooses. Also returns that name, after an `@`. Every
    /// process in the network namespace can reach it.
    pub fn bind_abstract() -> io::Result<(NotifySocket, String)> {
        let socket = UnixDatagram::unbound()?;
        // If the address has no name, the kernel chooses a free one (unix(7), autobind).
        bind(socket.as_raw_fd(), &UnixAddr::new_unnamed())?;
        let address: UnixAddr = getsockname(socket.as_raw_fd())?;
        let name = address.as_abstract().ok_or(Errno::EADDRNOTAVAIL)?;
        let name = format!("@{}", String::from_utf8_lossy(name));
        Ok((NotifySocket::with_credentials(socket)?, name))
    }

    /// Makes the socket non-blocking, and makes it report the sender of each message.
    fn with_credentials(socket: UnixDatagram) -> io::Result<NotifySocket> {
        socket.set_nonblocking(true)?;
        setsockopt(&socket, PassCred, &true)?;
        Ok(NotifySocket(socket))
    }

    /// Receives the next datagram without waiting, and cuts off what does not fit into `into`. A datagram with
    /// descriptors stays in the socket, for [`NotifySocket::discard_in_child`].
    pub fn receive(&self, into: &mut [u8]) -> Result<PeekedMessage, Errno> {
        let next = received_fds::peek(&self.0, into, true)?;
        if !next.has_descriptors {
            // This discards the whole datagram. gVisor would keep it after a read of no bytes.
            let _ = self.0.recv(&mut [0]);
        }
        Ok(PeekedMessage { pid: process::of_thread(next.pid), ..next })
    }

    /// Makes another process take the next datagram. Returns the pid of that process, and a descriptor that hangs up
    /// when the datagram is taken.
    pub fn discard_in_child(&self) -> Result<(i32, OwnedFd), Errno> {
        received_fds::receive_in_child(&self.0)
    }

    /// Closes the socket, with all unread datagrams, in another process.
    pub fn close(self) {
        received_fds::close_in_child(self.0.into());
    }
}

impl From<OwnedFd> for NotifySocket {
    /// Takes over a socket that the program before a re-exec has left open.
    fn from(fd: OwnedFd) -> NotifySocket {
        NotifySocket(fd.into())
    }
}

impl AsRawFd for NotifySocket {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

#[cfg(test)]
mod tests {
    use std::io::{IoSlice, Read};

    use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};

    use super::*;
    use crate::Errno;

    #[test]
    fn a_datagram_with_descriptors_stays_until_a_child_discards_it() {
        let (ours, theirs) = UnixDatagram::pair().expect("a pair");
        let socket = NotifySocket::with_credentials(ours).expect("a socket");
        let pid = i32::try_from(std::process::id()).expect("a pid");
        let user = Some(crate::process::own_user());

        for count in [0, 1, 17, 253] {
            let rights = vec![theirs.as_raw_fd(); count];
            let message = [IoSlice::new(b"READY=1")];
            let rights = [ControlMessage::ScmRights(&rights)];
            let rights = if count == 0 { &[][..] } else { &rights };
            sendmsg::<()>(theirs.as_raw_fd(), &message, rights, MsgFlags::empty(), None).expect("sent");
            theirs.send(b"next").expect("sent");

            let mut into = [0; 99];
            let next = PeekedMessage { length: 7, pid, user, has_descriptors: count > 0 };
            assert_eq!(socket.receive(&mut into).as_ref(), Ok(&next));
            if next.has_descriptors {
                assert_eq!(socket.receive(&mut into), Ok(next), "it is still there");
                let (_, mut done) =
                    socket.discard_in_child().map(|(pid, done)| (pid, std::fs::File::from(done))).expect("a process");
                assert_eq!(done.read(&mut into).ok(), Some(0));
            }
            assert_eq!(socket.receive(&mut into), Ok(PeekedMessage { length: 4, pid, user, has_descriptors: false }));
        }

        assert_eq!(socket.receive(&mut [0; 9]), Err(Errno::EAGAIN));
    }
}
