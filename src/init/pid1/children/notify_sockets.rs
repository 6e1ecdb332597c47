//! The notify sockets, on which units report readiness and send watchdog messages. The kernel names the sender of each
//! message; the state machine decides whether the message counts.

use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::common::logger;
use sys::file::own_directory;
use sys::process;
use sys::socket::notify_socket::NotifySocket;
use sys::socket::received_fds::PeekedMessage;
use units::unit::snapshot::codec::record;
use units::unit::{Event, IdMap, Pid, Ready, Table, Unit, UnitId, notify};

/// The maximum number of datagrams read from one socket in a turn, so that a unit that floods its socket does not delay
/// others.
const MAX_DATAGRAMS_PER_TURN: usize = 32;

/// A unit's notify socket in a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedSocket {
    pub unit: UnitId,
    pub path: String,
    pub number: RawFd,
}

record! {
    SavedSocket { unit: flat, path: required "path", number: required "fd", }
}

struct UnitSocket {
    unit: UnitId,
    path: PathBuf,
    socket: NotifySocket,
    /// Set while a helper process reads a datagram that carries descriptors. This descriptor hangs up when the helper
    /// has read the datagram; then PID 1 can read the next one.
    receiver_done: Option<OwnedFd>,
    /// Helper processes that have read a datagram and still run: closing the received descriptors may take long.
    receivers: Vec<i32>,
    /// The next datagram has descriptors, and no process could be created to read it.
    stuck: bool,
}

/// The maximum number of processes that read datagrams with descriptors for one unit.
const MAX_RECEIVERS: usize = 8;

impl UnitSocket {
    fn new(unit: UnitId, path: PathBuf, socket: NotifySocket) -> UnitSocket {
        UnitSocket { unit, path, socket, receiver_done: None, receivers: Vec::new(), stuck: false }
    }

    /// Removes the socket's file, and returns the socket, which is still open.
    fn close(self) -> NotifySocket {
        if self.path.is_absolute() {
            let _ = fs::remove_file(&self.path);
        }
        self.socket
    }
}

/// Whether a unit needs a notify socket. A unit with a `pid-file` does, because a message on that socket tells PID 1
/// the main process.
fn uses_notify(unit: &Unit) -> bool {
    unit.ready == Ready::Notify || unit.watchdog.is_some() || unit.attributes.pid_file.is_some()
}

/// Binds a socket at `path`. Without a path, or if no file can be created (no space, no inode, or a file system without
/// sockets, such as vfat), the socket gets an abstract name chosen by the kernel.
fn bind(path: Option<PathBuf>) -> io::Result<(NotifySocket, PathBuf)> {
    let abstract_socket = || NotifySocket::bind_abstract().map(|(socket, name)| (socket, PathBuf::from(name)));
    match path {
        Some(path) => NotifySocket::bind(&path).map(|socket| (socket, path)).or_else(|_| abstract_socket()),
        None => abstract_socket(),
    }
}

/// The notify sockets of all units with `ready = "notify"`, a `watchdog` or a `pid-file`.
#[derive(Default)]
pub struct NotifySockets {
    all: Vec<UnitSocket>,
    /// Sockets that are not used any more. They stay open as long as the last snapshot names them.
    retired: Vec<NotifySocket>,
    changes: u32,
}

impl NotifySockets {
    /// Binds `DIRECTORY/UNIT.sock` for each unit that needs a socket; without a directory, a socket with an abstract
    /// name. If a socket cannot be created, that is logged, and the unit will not become ready.
    pub fn open(table: &Table, directory: Option<&Path>) -> NotifySockets {
        let mut notify_sockets = NotifySockets::default();
        notify_sockets.create_missing(table, directory);
        notify_sockets
    }

    /// Like [`NotifySockets::open`], for the units that have no socket yet.
    pub fn create_missing(&mut self, table: &Table, directory: Option<&Path>) {
        self.changes = self.changes.wrapping_add(1);
        for (number, unit) in (0..).zip(&table.units) {
            let id = UnitId(number);
            if !uses_notify(unit) || unit.main || unit.last || self.path(id).is_some() {
                continue;
            }
            match bind(directory.map(|directory| directory.join(format!("{}.sock", unit.name)))) {
                Ok((socket, path)) => self.all.push(UnitSocket::new(id, path, socket)),
                Err(error) => log::error!(
                    "unable to make the notify socket of {}: {}; the unit cannot report that it is ready or alive",
                    unit.name,
                    logger::cause(&error)
                ),
            }
        }
    }

    /// Binds the sockets again whose files were removed, or are not in `directory`. Returns their units. The caller
    /// reads the messages on the old sockets first.
    pub fn restore(&mut self, directory: &Path) -> Vec<UnitId> {
        let units: Vec<UnitId> = self.all.iter().map(|unit_socket| unit_socket.unit).collect();
        units.into_iter().filter(|unit| self.restore_one(*unit, Some(directory))).collect()
    }

    /// Binds the socket of `unit` again if its file was removed, or is not in `directory`. Returns whether it was bound
    /// again.
    fn restore_one(&mut self, unit: UnitId, directory: Option<&Path>) -> bool {
        let Some(unit_socket) = self.all.iter_mut().find(|unit_socket| unit_socket.unit == unit) else { return false };
        // A socket with an abstract name has no file.
        if !unit_socket.path.is_absolute() {
            return false;
        }
        let Some(name) = unit_socket.path.file_name() else { return false };
        let path = directory.map_or_else(|| unit_socket.path.clone(), |directory| directory.join(name));
        if unit_socket.path == path && path.exists() {
            return false;
        }
        // PID 1 has left a directory that was given to another user. A running service still sends to that socket.
        if own_directory::is_foreign(&unit_socket.path) {
            return false;
        }
        let Ok((socket, path)) = bind(Some(path)) else { return false };
        let former = std::mem::replace(unit_socket, UnitSocket::new(unit, path, socket));
        self.retired.push(former.socket);
        self.changes = self.changes.wrapping_add(1);
        true
    }

    /// Returns the `NOTIFY_SOCKET` for a new main process of `unit`, whose id is `id`. Binds the socket again if its
    /// file was removed. Closes the socket if the unit does not use it any more: the table may have changed since the
    /// last start.
    pub fn path_for_start(&mut self, id: UnitId, unit: &Unit) -> Option<PathBuf> {
        if uses_notify(unit) {
            self.restore_one(id, None);
        } else if self.path(id).is_some() {
            self.forget(id);
        }
        self.path(id).map(Path::to_owned)
    }

    /// Applies the new unit ids after a reload. A running unit keeps its socket until it has stopped, even if the new
    /// table does not need one.
    pub fn renumber(&mut self, moves: &IdMap) {
        self.changes = self.changes.wrapping_add(1);
        for mut unit_socket in std::mem::take(&mut self.all) {
            match moves.of(unit_socket.unit) {
                Some(id) => {
                    unit_socket.unit = id;
                    self.all.push(unit_socket);
                }
                None => self.retired.push(unit_socket.close()),
            }
        }
    }

    /// Closes the socket of `unit`, which does not use it any more.
    pub fn forget(&mut self, unit: UnitId) {
        self.changes = self.changes.wrapping_add(1);
        while let Some(at) = self.all.iter().position(|unit_socket| unit_socket.unit == unit) {
            let socket = self.all.remove(at).close();
            self.retired.push(socket);
        }
    }

    /// Closes the sockets that are not used any more. To be called after a snapshot that does not name them.
    pub fn close_retired(&mut self) {
        self.retired.drain(..).for_each(NotifySocket::close);
    }

    /// Restores the sockets from a snapshot. `take` converts an inherited descriptor's number to an `OwnedFd`.
    ///
    /// # Errors
    /// The error of `take`.
    pub fn take_over(
        sockets: Vec<SavedSocket>,
        take: impl Fn(RawFd) -> Result<OwnedFd, String>,
    ) -> Result<NotifySockets, String> {
        let unit_socket = |SavedSocket { unit, path, number }: SavedSocket| {
            Ok(UnitSocket::new(unit, path.into(), NotifySocket::from(take(number)?)))
        };
        let all = sockets.into_iter().map(unit_socket).collect::<Result<_, String>>()?;
        Ok(NotifySockets { all, ..NotifySockets::default() })
    }

    /// The sockets in the form for a snapshot.
    pub fn saved_state(&self) -> Vec<SavedSocket> {
        let socket = |UnitSocket { unit, path, socket, .. }: &UnitSocket| SavedSocket {
            unit: *unit,
            path: path.to_string_lossy().into_owned(),
            number: socket.as_raw_fd(),
        };
        self.all.iter().map(socket).collect()
    }

    /// Whether all socket files exist in `directory`. Sockets with abstract names do not count.
    pub fn all_exist(&self, directory: &Path) -> bool {
        let files = self.all.iter().map(|unit_socket| &unit_socket.path).filter(|path| path.is_absolute());
        files.into_iter().all(|path| path.starts_with(directory) && path.exists())
    }

    /// A counter that changes with the result of [`NotifySockets::saved_state`].
    pub fn changes(&self) -> u32 {
        self.changes
    }

    /// The unit's `NOTIFY_SOCKET`: a path, or `@` and an abstract name.
    pub fn path(&self, unit: UnitId) -> Option<&Path> {
        self.all.iter().find(|unit_socket| unit_socket.unit == unit).map(|unit_socket| unit_socket.path.as_path())
    }

    pub fn descriptors(&self) -> impl Iterator<Item = RawFd> {
        let descriptor = |unit_socket: &UnitSocket| match &unit_socket.receiver_done {
            Some(receiver_done) => Some(receiver_done.as_raw_fd()),
            None => (!unit_socket.stuck).then(|| unit_socket.socket.as_raw_fd()),
        };
        self.all.iter().filter_map(descriptor)
    }

    /// Whether a datagram is left that no process could be created to read. The caller tries again later.
    pub fn are_stuck(&self) -> bool {
        self.all.iter().any(|unit_socket| unit_socket.stuck)
    }

    /// Creates a process that reads the next datagram of `unit`, which has descriptors. If that fails, the error value
    /// tells whether this is the first failure in a row; the caller logs only the first.
    pub fn discard_in_child(&mut self, unit: UnitId) -> Result<(), bool> {
        let Some(unit_socket) = self.all.iter_mut().find(|unit_socket| unit_socket.unit == unit) else { return Ok(()) };
        unit_socket.receivers.retain(|receiver| process::is_child(*receiver));
        let receiver =
            if unit_socket.receivers.len() < MAX_RECEIVERS { unit_socket.socket.discard_in_child().ok() } else { None };
        if let Some((receiver, receiver_done)) = receiver {
            unit_socket.receivers.push(receiver);
            unit_socket.receiver_done = Some(receiver_done);
            unit_socket.stuck = false;
            return Ok(());
        }

        let is_first_failure = !unit_socket.stuck;
        unit_socket.stuck = true;
        Err(is_first_failure)
    }

    /// Allows reading again from the sockets whose datagram was read by another process. `ready` tells whether a
    /// descriptor has hung up.
    pub fn resume_reading(&mut self, ready: impl Fn(RawFd) -> bool) {
        for unit_socket in &mut self.all {
            unit_socket.receiver_done.take_if(|receiver_done| ready(receiver_done.as_raw_fd()));
        }
    }

    /// Reads the units' messages, oldest first, from the sockets for which `should_read` returns true. `may_notify`
    /// tells whether the sender may notify for the unit although it is not the main process. Also returns the units
    /// whose next datagram has descriptors, which PID 1 never receives itself.
    pub fn receive(
        &self,
        should_read: impl Fn(UnitId, RawFd) -> bool,
        may_notify: impl Fn(UnitId, &PeekedMessage) -> bool,
    ) -> (Vec<Event>, Vec<UnitId>) {
        let mut events = Vec::new();
        let mut with_descriptors = Vec::new();
        let mut bytes = [0; 4096];

        for unit_socket in self.all.iter().filter(|unit_socket| unit_socket.receiver_done.is_none()) {
            if !unit_socket.stuck && !should_read(unit_socket.unit, unit_socket.socket.as_raw_fd()) {
                continue;
            }
            for _ in 0..MAX_DATAGRAMS_PER_TURN {
                let Ok(next) = unit_socket.socket.receive(&mut bytes) else { break };
                let notices = notify::parse(bytes.get(..next.length).unwrap_or_default());
                // The datagram that a stuck socket begins with was already handled in an earlier turn.
                let is_repeated = next.has_descriptors && unit_socket.stuck;
                if !notices.is_empty() && !is_repeated {
                    let kin = may_notify(unit_socket.unit, &next);
                    events.push(Event::Notify { unit: unit_socket.unit, pid: Pid(next.pid), kin, notices });
                }
                if next.has_descriptors {
                    with_descriptors.push(unit_socket.unit);
                    break;
                }
            }
        }

        (events, with_descriptors)
    }
}
