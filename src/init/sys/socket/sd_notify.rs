//! Sends sd_notify messages: datagrams to the socket that a supervisor names in `NOTIFY_SOCKET`.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The variable with the name of the socket.
pub const VARIABLE: &str = "NOTIFY_SOCKET";

/// Sends `text` to the supervisor, if there is one.
///
/// # Errors
/// The message was not sent.
pub fn notify(text: &str) -> io::Result<()> {
    match std::env::var_os(VARIABLE).filter(|name| !name.is_empty()) {
        Some(name) => send(&address(&name)?, text),
        None => Ok(()),
    }
}

/// Parses the name of a socket: a path, or `@` and an abstract name.
///
/// # Errors
/// The name is too long, or contains a zero byte.
pub fn address(name: &OsStr) -> io::Result<SocketAddr> {
    match name.as_bytes() {
        [b'@', rest @ ..] => SocketAddr::from_abstract_name(rest),
        _ => SocketAddr::from_pathname(name),
    }
}

/// Sends one datagram. Does not block, because the receiver may not read its socket.
///
/// # Errors
/// `WouldBlock` if the socket is full.
pub fn send(address: &SocketAddr, text: &str) -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.send_to_addr(text.as_bytes(), address).map(drop)
}
