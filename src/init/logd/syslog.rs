//! Reads the messages that programs send to `/dev/log` with `syslog(3)`, as lines of the source [`NAME`].

use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, Shutdown, recv, shutdown};

use sys::process;
use sys::socket::dev_log;
pub use sys::socket::dev_log::is_socket;
pub use units::logs::syslog::NAME;
use units::logs::syslog::format;

/// The maximum length of a message. A longer one is truncated.
const MAX_MESSAGE_BYTES: usize = 8192;
/// This many queued messages are a burst. By default the kernel queues 10, and then blocks the sender.
pub const BURST_MESSAGES: usize = 4;
/// How long one turn reads messages, so that a flood does not delay the units.
const MAX_READ_TIME: Duration = Duration::from_millis(4);
/// How long a turn waits for the next message of a burst. The kernel rounds this up to a tick of its timer.
const RECEIVE_TIMEOUT: Duration = Duration::from_millis(1);
/// How long a message waits for the daemon that has taken `/dev/log`.
const HAND_OVER_TIMEOUT: Duration = Duration::from_millis(500);

/// Binds `/dev/log` if no process has it: PID 1 could not bind it, or it was deleted since.
pub fn open() -> Option<OwnedFd> {
    // If `clusteros-init` does not run as PID 1, it may run beside the log service of a host.
    if process::parent() == 1 { dev_log::bind() } else { None }
}

/// Lets [`read`] wait for a message, for a limited time. Without a timeout the socket must not block.
pub fn with_timeout(socket: OwnedFd) -> OwnedFd {
    let socket = UnixDatagram::from(socket);
    // The socket blocks only if the timeout could be set.
    let has_timeout = socket.set_read_timeout(Some(RECEIVE_TIMEOUT)).is_ok();
    let _ = socket.set_nonblocking(!has_timeout);
    socket.into()
}

/// Makes the clients of `socket` connect to `/dev/log` again, and passes on what they have sent.
fn hand_over(socket: &OwnedFd, buffer: &mut [u8]) {
    // PID 1 has the socket open too, so to close it would not disconnect them.
    let _ = shutdown(socket.as_raw_fd(), Shutdown::Read);

    let Ok(sender) = UnixDatagram::unbound() else { return };
    let _ = sender.set_write_timeout(Some(HAND_OVER_TIMEOUT));
    while let Ok(length @ 1..) = recv(socket.as_raw_fd(), buffer, MsgFlags::MSG_DONTWAIT) {
        if sender.send_to(buffer.get(..length).unwrap_or_default(), dev_log::PATH).is_err() {
            break;
        }
    }
}

/// Reads the messages that have arrived into `buffer`, a line for each. In a burst, also waits for the next ones, so
/// that a message costs one system call. Returns the number of bytes, which is 0 once another daemon has `/dev/log`.
///
/// # Errors
/// `EAGAIN` if there are none.
pub fn read(socket: &OwnedFd, buffer: &mut [u8]) -> Result<usize, Errno> {
    let mut message = [0; MAX_MESSAGE_BYTES];
    let mut lines = Vec::new();
    if dev_log::is_replaced(socket) {
        hand_over(socket, &mut message);
        return Ok(0);
    }

    let started = Instant::now();
    for count in 0.. {
        let is_burst = count >= BURST_MESSAGES;
        let is_full = lines.len() + 2 * MAX_MESSAGE_BYTES > buffer.len();
        if is_full || (is_burst && started.elapsed() > MAX_READ_TIME) {
            break;
        }
        let flags = if is_burst { MsgFlags::empty() } else { MsgFlags::MSG_DONTWAIT };
        match recv(socket.as_raw_fd(), &mut message, flags) {
            Ok(length) => format(message.get(..length).unwrap_or_default(), &mut lines),
            Err(Errno::EINTR) => {}
            Err(Errno::EAGAIN) => break,
            Err(errno) if lines.is_empty() => return Err(errno),
            Err(_) => break,
        }
    }

    if lines.is_empty() {
        return Err(Errno::EAGAIN);
    }
    let target = buffer.get_mut(..lines.len()).ok_or(Errno::EAGAIN)?;
    target.copy_from_slice(&lines);
    Ok(lines.len())
}
