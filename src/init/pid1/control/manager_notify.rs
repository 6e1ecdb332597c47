//! Readiness messages from PID 1 to the manager that started it: podman (`--sdnotify=container`) and systemd-nspawn
//! (`--notify-ready=yes`) wait for them. `READY=1` is sent once all wanted units are up, `STOPPING=1` when the node
//! shuts down. A command without a unit table sends them itself.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::SocketAddr;
use std::time::Duration;

use crate::common::clock::time;
use crate::common::logger;
use base::Time;
use sys::socket::sd_notify;
use units::unit::Machine;
use units::unit::snapshot::codec::record;

/// The pause before a message is sent again, if the manager's socket was full.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The messages already sent to the manager.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Announced {
    pub ready: bool,
    pub stopping: bool,
}

record! {
    Announced { ready: defaulted "announced-ready", stopping: defaulted "announced-stopping", }
}

#[derive(Default)]
pub struct Manager {
    address: Option<SocketAddr>,
    announced: Announced,
    /// The value of `Machine::stamp` at the last check. While that value stays the same, no unit has changed.
    stamp: Option<u64>,
    /// When to send again, if the socket was full.
    retry_at: Option<Time>,
}

impl Manager {
    /// Prepares messages to `socket`, the value of `NOTIFY_SOCKET`. `announced` are the messages already sent.
    pub fn new(socket: Option<&OsStr>, announced: Announced) -> Manager {
        // Only paths and abstract names are supported. For another address, such as `vsock:2:1234`, PID 1 sends
        // nothing: the machine's own programs write there.
        let is_supported = |path: &&OsStr| path.as_bytes().starts_with(b"@") || path.as_bytes().starts_with(b"/");
        let address = socket.filter(is_supported).and_then(|path| sd_notify::address(path).ok());
        Manager { address, announced, ..Manager::default() }
    }

    /// The messages already sent to the manager.
    pub fn announced(&self) -> Announced {
        self.announced
    }

    /// When to call [`Manager::announce`] at the latest.
    pub fn deadline(&self) -> Option<Time> {
        self.retry_at
    }

    /// Sends `READY=1` when all wanted units are up, and `STOPPING=1` when the node shuts down, once each. Returns
    /// whether [`Manager::announced`] has changed.
    pub fn announce(&mut self, machine: &Machine) -> bool {
        let Announced { ready, stopping } = self.announced;
        let Some(address) = &self.address else { return false };
        if stopping || self.retry_at.is_some_and(|retry_at| time() < retry_at) {
            return false;
        }

        let is_stopping = machine.goal().is_some();
        if !is_stopping {
            if ready {
                return false;
            }
            let stamp = Some(machine.stamp());
            let is_unchanged = self.stamp == stamp;
            self.stamp = stamp;
            if is_unchanged || !machine.is_up() {
                return false;
            }
        }
        let text = if is_stopping { "STOPPING=1" } else { "READY=1" };

        self.retry_at = None;
        match sd_notify::send(address, text) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.retry_at = Some(time() + RETRY_DELAY);
                self.stamp = None;
                return false;
            }
            Err(error) => log::warn!(
                "unable to send {text} to the manager that started this node, at its NOTIFY_SOCKET: {}; going on",
                logger::cause(&error)
            ),
            Ok(()) => {}
        }

        self.announced = Announced { ready: ready || !is_stopping, stopping: is_stopping };
        true
    }
}
