//! The errors of a WireGuard device, with advice for the operator.

use std::fmt::{self, Display, Formatter};
use std::io;
use std::path::PathBuf;

/// Why a device could not be opened, changed, brought up or taken down. The text is the cause and, after a semicolon,
/// the advice. The caller adds what it was doing.
#[derive(Debug)]
pub enum Error {
    /// The process has no permission to change the network.
    Denied,
    /// The kernel has no WireGuard, and the one in user space cannot open a TUN device.
    Unsupported(io::Error),
    /// WireGuard in user space was requested, and cannot open a TUN device.
    NoTun(io::Error),
    /// The kernel has no WireGuard, and this program was built without the one in user space.
    NoUserspace,
    /// Another program uses the UDP port.
    PortTaken(u16),
    /// An interface of that name exists and is not ours: its name, and its description.
    Foreign(String, String),
    /// Another process already serves the interface in user space: the socket at which it answers.
    Running(PathBuf),
    /// There is no WireGuard interface of that name.
    Absent(String),
    /// A request failed: the request, and the system's error.
    Refused(String, io::Error),
}

impl Error {
    /// The exit code: 78 if only an operator can help, 1 if another try may succeed.
    pub const fn exit_code(&self) -> u8 {
        match self {
            Error::Denied | Error::Foreign(..) => 78,
            Error::Unsupported(_)
            | Error::NoTun(_)
            | Error::NoUserspace
            | Error::PortTaken(_)
            | Error::Running(_)
            | Error::Absent(_)
            | Error::Refused(..) => 1,
        }
    }

    /// The error of the request `what`; [`Error::Denied`] if a permission is missing.
    pub(super) fn refused(what: impl Into<String>, cause: io::Error) -> Error {
        match cause.raw_os_error() {
            Some(libc::EPERM | libc::EACCES) => Error::Denied,
            _ => Error::Refused(what.into(), cause),
        }
    }
}

impl Display for Error {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Error::Denied => f.write_str(
                "no permission to change the network; give the container CAP_NET_ADMIN (--cap-add NET_ADMIN)",
            ),
            Error::Unsupported(cause) => write!(
                f,
                "this kernel has no WireGuard and /dev/net/tun cannot be used ({}); \
                 load the wireguard module on the host, or give the container --device /dev/net/tun",
                plain(cause)
            ),
            Error::NoTun(cause) => {
                write!(f, "/dev/net/tun cannot be used ({}); give the container --device /dev/net/tun", plain(cause))
            }
            Error::NoUserspace => f.write_str(
                "this kernel has no WireGuard and this node-agent was built without the one in user space; \
                 load the wireguard module on the host",
            ),
            Error::PortTaken(port) => write!(
                f,
                "UDP port {port} is taken by another program; \
                 stop it, or choose another port with WIREGUARD_PORT"
            ),
            Error::Foreign(name, what) => {
                write!(
                    f,
                    "{name} is there already and is not ours ({what}); remove it, or choose another name with \
                 networking.interface in node.yaml, then restart this node"
                )
            }
            Error::Running(socket) => {
                write!(f, "another process serves it already and answers at {}; stop that one first", socket.display())
            }
            Error::Absent(name) => write!(f, "there is no WireGuard link {name}; is `node-agent wg0` up?"),
            Error::Refused(what, cause) => write!(f, "{what}: {}", plain(cause)),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Error::Unsupported(cause) | Error::NoTun(cause) | Error::Refused(_, cause) => Some(cause),
            Error::Denied
            | Error::NoUserspace
            | Error::PortTaken(_)
            | Error::Foreign(..)
            | Error::Running(_)
            | Error::Absent(_) => None,
        }
    }
}

/// The system's text for an error, without the number that the standard library appends.
fn plain(cause: &io::Error) -> String {
    let text = cause.to_string();
    match text.split_once(" (os error") {
        Some((message, _)) => message.to_owned(),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::Error;
    use std::io;
    use std::path::PathBuf;

    #[test]
    fn every_error_says_what_to_do() {
        let missing = || io::Error::from_raw_os_error(libc::ENOENT);
        let lines = [
            (
                Error::Denied,
                "no permission to change the network; give the container CAP_NET_ADMIN (--cap-add NET_ADMIN)",
            ),
            (
                Error::Unsupported(missing()),
                "this kernel has no WireGuard and /dev/net/tun cannot be used (No such file or directory); \
                 load the wireguard module on the host, or give the container --device /dev/net/tun",
            ),
            (
                Error::NoUserspace,
                "this kernel has no WireGuard and this node-agent was built without the one in user space; \
                 load the wireguard module on the host",
            ),
            (
                Error::PortTaken(51820),
                "UDP port 51820 is taken by another program; stop it, or choose another port with WIREGUARD_PORT",
            ),
            (
                Error::Foreign("wg0".to_owned(), "a bridge".to_owned()),
                "wg0 is there already and is not ours (a bridge); remove it, or choose another name with \
                 networking.interface in node.yaml, then restart this node",
            ),
            (
                Error::Running(PathBuf::from("/var/run/wireguard/wg0.sock")),
                "another process serves it already and answers at /var/run/wireguard/wg0.sock; stop that one first",
            ),
            (Error::Absent("wg0".to_owned()), "there is no WireGuard link wg0; is `node-agent wg0` up?"),
            (
                Error::Refused("setting the address".to_owned(), missing()),
                "setting the address: No such file or directory",
            ),
        ];

        for (error, line) in lines {
            assert_eq!(error.to_string(), line);
        }
    }
}
