//! Subscribes to the changes of nftables.

use std::io::{self, ErrorKind};

use netlink_sys::{AsyncSocket, AsyncSocketExt, TokioSocket};

use super::nftables::{self, DATAGRAM_BYTES, Message};

/// Why a wait for events has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wake {
    Event,
    /// The socket has overflowed, so an event may be lost.
    Overflow,
}

/// A subscription to a netlink multicast group.
pub(super) struct Events(TokioSocket);

impl Events {
    pub(super) fn subscribe(protocol: i32, group: u32) -> io::Result<Events> {
        let socket = TokioSocket::new(protocol)?;
        socket.socket_ref().bind_auto()?;
        socket.socket_ref().add_membership(group)?;
        Ok(Events(socket))
    }

    /// Waits for an event for which `is_relevant` returns true, and discards all events that have arrived with it.
    /// Cancel-safe.
    pub(super) async fn next(&self, is_relevant: impl Fn(&Message<'_>) -> bool) -> io::Result<Wake> {
        let mut buffer = vec![0; DATAGRAM_BYTES];
        let mut wake = None;
        loop {
            // Waits for the first event. After it, reads without waiting until the socket is empty.
            let received = match wake {
                None => self.0.recv(&mut buffer).await,
                Some(_) => self.0.socket_ref().recv(&mut buffer, 0),
            };
            match (received, wake) {
                (Ok(length), _) if nftables::messages(&buffer[..length]).any(|event| is_relevant(&event)) => {
                    wake = Some(Wake::Event);
                }
                (Ok(_), _) => {}
                (Err(error), Some(wake)) if error.kind() == ErrorKind::WouldBlock => return Ok(wake),
                // An event that was already read takes precedence over the overflow.
                (Err(error), _) if error.raw_os_error() == Some(libc::ENOBUFS) => wake = wake.or(Some(Wake::Overflow)),
                (Err(error), _) => return Err(error),
            }
        }
    }
}
