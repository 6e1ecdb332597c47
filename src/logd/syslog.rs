//! `/dev/log`: the messages that programs send with `syslog(3)`, as lines of the source [`NAME`].

use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixDatagram;

use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv};
use nix::sys::stat::{SFlag, fstat};

use crate::logs::syslog::format;
use crate::sys::process;

/// The name of the source and of its file.
pub const NAME: &str = "syslog";
/// The socket to which `syslog(3)` sends.
const PATH: &str = "/dev/log";
/// The maximum length of a message. A longer one is truncated.
const MAX_MESSAGE_BYTES: usize = 8192;
/// The maximum number of messages read in one turn, so that a flood does not delay the units.
const MAX_MESSAGES_PER_READ: usize = 256;

/// Creates the socket, to which every user can send. `None` if another program has it or may want it, or if `/dev`
/// cannot be written.
pub fn open() -> Option<OwnedFd> {
    // If `clusteros-init` does not run as PID 1, it may run beside the log service of a host.
    if process::parent() != 1 || has_host_dev() || !is_free() {
        return None;
    }
    let new = format!("{PATH}.new");
    let _ = fs::remove_file(&new);
    let socket = UnixDatagram::bind(&new).ok()?;
    let installed = fs::set_permissions(&new, Permissions::from_mode(0o666)).and_then(|()| fs::rename(&new, PATH));
    if installed.is_err() {
        let _ = fs::remove_file(&new);
    }
    installed.ok().map(|()| socket.into())
}

/// Whether `source` is the socket, and not the pipe of a unit with its name.
pub fn is_socket(source: &OwnedFd) -> bool {
    fstat(source).is_ok_and(|known| known.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFSOCK.bits())
}

/// Whether no program reads the socket. One that a killed logd has left is free.
fn is_free() -> bool {
    match fs::symlink_metadata(PATH) {
        Err(error) => error.kind() == ErrorKind::NotFound,
        Ok(known) if known.file_type().is_socket() => {
            let connected = UnixDatagram::unbound().and_then(|socket| socket.connect(PATH));
            connected.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
        }
        // A symlink was created by another log service, which may start later.
        Ok(_) => false,
    }
}

/// Whether this is a container with the `/dev` of its host.
fn has_host_dev() -> bool {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let last = mounts.lines().rfind(|line| line.split(' ').nth(4) == Some("/dev"));
    last.is_some_and(|line| line.contains(" - devtmpfs ")) && !process::is_in_initial_namespace("self").unwrap_or(false)
}

/// Reads the messages that have arrived into `buffer`, a line for each. Returns the number of bytes.
///
/// # Errors
/// `EAGAIN` if there are none.
pub fn read(socket: &OwnedFd, buffer: &mut [u8]) -> Result<usize, Errno> {
    let (mut message, mut lines) = ([0; MAX_MESSAGE_BYTES], Vec::new());
    for _ in 0..MAX_MESSAGES_PER_READ {
        if lines.len() + 2 * MAX_MESSAGE_BYTES > buffer.len() {
            break;
        }
        match recv(socket.as_raw_fd(), &mut message, MsgFlags::MSG_DONTWAIT) {
            Ok(length) => format(message.get(..length).unwrap_or_default(), &mut lines),
            Err(Errno::EINTR) => {}
            Err(Errno::EAGAIN) => break,
            Err(errno) if lines.is_empty() => return Err(errno),
            Err(_) => break,
        }
    }
    let Some(target) = buffer.get_mut(..lines.len()).filter(|target| !target.is_empty()) else {
        return Err(Errno::EAGAIN);
    };
    target.copy_from_slice(&lines);
    Ok(lines.len())
}
