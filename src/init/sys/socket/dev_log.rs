//! Binds `/dev/log`, the socket to which `syslog(3)` sends.

use std::env;
use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixDatagram;

use nix::sys::socket::{UnixAddr, getpeername, getsockname};
use nix::sys::stat::{SFlag, fstat};

use crate::file::kernel_files;
use crate::process;
use base::mounts;
use units::logs::syslog::DISABLING_VARIABLE;

/// The path at which clients look for the socket.
pub const PATH: &str = "/dev/log";
/// The name of the socket until it has its mode.
const NEW_PATH: &str = "/dev/log.new";

/// Creates the socket, to which every user can send. `None` if another program has it or may want it, or if `/dev`
/// cannot be written.
pub fn bind() -> Option<OwnedFd> {
    if env::var_os(DISABLING_VARIABLE).is_some() || has_host_dev() || !is_free() {
        return None;
    }
    let _ = fs::remove_file(NEW_PATH);
    let socket = UnixDatagram::bind(NEW_PATH).ok()?;
    if fs::set_permissions(NEW_PATH, Permissions::from_mode(0o666)).is_err() || fs::rename(NEW_PATH, PATH).is_err() {
        let _ = fs::remove_file(NEW_PATH);
        return None;
    }
    Some(socket.into())
}

/// Whether `source` is a socket. That tells `/dev/log` from the log pipe of a unit that has the same log name.
pub fn is_socket(source: &OwnedFd) -> bool {
    fstat(source).is_ok_and(|known| known.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFSOCK.bits())
}

/// Whether another daemon has put its own socket, or a link, in the place of `socket`.
pub fn is_replaced(socket: &OwnedFd) -> bool {
    let Ok(probe) = UnixDatagram::unbound() else { return false };
    match probe.connect(PATH) {
        // A socket keeps the name to which it was bound, and ours was bound to `NEW_PATH`.
        Ok(()) => match (getpeername::<UnixAddr>(probe.as_raw_fd()), getsockname::<UnixAddr>(socket.as_raw_fd())) {
            (Ok(present), Ok(own)) => present.path() != own.path(),
            _ => false,
        },
        Err(error) if error.kind() == ErrorKind::NotFound => fs::symlink_metadata(PATH).is_ok(),
        Err(error) => matches!(error.raw_os_error(), Some(libc::ECONNREFUSED | libc::EPROTOTYPE)),
    }
}

/// Whether no program has the socket open. A socket file that a killed program has left behind counts as free.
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

/// Whether this is a container that has the `/dev` of its host (a devtmpfs). If `/proc` is mounted but the mounts
/// cannot be read, the host's `/dev` is assumed.
fn has_host_dev() -> bool {
    let may_be_devtmpfs = match kernel_files::read_text("/proc/self/mountinfo") {
        Some(text) => mounts::lines(&text)
            .rfind(|line| line.point == "/dev")
            .is_some_and(|line| line.fstype() == Some("devtmpfs")),
        None => fs::symlink_metadata("/proc/self").is_ok(),
    };
    may_be_devtmpfs && !process::is_in_initial_namespace("self").unwrap_or(false)
}
