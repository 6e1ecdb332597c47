//! Sends lines to `/dev/log`, with the facility, the level and the tag that they have under Supervisor.

use std::io::{self, Write};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::time::Duration;

const SOCKET: &str = "/dev/log";
/// The timeout of a write. The syslog daemon may itself be blocked until this process reads its output.
const TIMEOUT: Option<Duration> = Some(Duration::from_secs(1));

/// Sends each line of `bytes` after `prefix`. It connects each time, because a daemon that starts replaces the socket.
pub(super) fn send(prefix: &str, bytes: &[u8]) -> io::Result<()> {
    let header = format!("<{}>supervisord: {prefix}", libc::LOG_USER | libc::LOG_INFO);
    let lines = bytes.split_inclusive(|byte| *byte == b'\n');
    let mut messages = lines.map(|line| [header.as_bytes(), line.trim_suffix(b"\n")].concat());

    let socket = UnixDatagram::unbound()?;
    if socket.connect(SOCKET).is_ok() {
        socket.set_write_timeout(TIMEOUT)?;
        return messages.try_for_each(|message| socket.send(&message).map(drop));
    }
    let mut stream = UnixStream::connect(SOCKET)?;
    stream.set_write_timeout(TIMEOUT)?;
    messages.try_for_each(|message| stream.write_all(&[message, vec![0]].concat()))
}
