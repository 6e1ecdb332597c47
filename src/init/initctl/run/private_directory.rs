//! The private directory of `initctl run`, which has the table, the record and the FIFOs.
//!
//! The application may empty `/tmp` or `/dev/shm`. Each of our units then creates its own files again. PID 1 removes
//! the directory at its exit, and the next start removes that of a killed PID 1.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{geteuid, mkdtemp};

use crate::exit_code::{Error, FAILURE};
use crate::readers::proc_status::is_clusteros_init;
use crate::readers::untrusted_files::read_text;
use sys::file::{dnotify, safe_directory};
use sys::{Wait, process};
use units::control::status::{PRIVATE_DIR_PREFIX, is_private_directory};

/// The places for the directory. `/dev/shm` is writable for any uid under a read-only root, but it is small, and all
/// containers of a pod share it. PID 1 removes the directory only from these places, and has its own list of them.
const PARENTS: [&str; 3] = ["/run", "/tmp", "/dev/shm"];
/// The name of the file with the pid of the init.
pub(super) const PID: &str = "pid";
/// The name of the server's socket for our own programs.
pub(super) const SOCKET: &str = "events";
/// The name of the file that the server locks as long as it runs.
const LOCK: &str = "lock";

/// The delay before removed files are created again. By then the program that removes them has finished.
const REPAIR_DELAY: Duration = Duration::from_millis(50);
/// The delay after a failed repair.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a client waits for a server that restarts, or that repairs its socket.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates the directory. Only its owner can enter it, because the table may have secrets.
pub(super) fn create() -> Result<PathBuf, Error> {
    for dead in list().filter(|directory| is_dead(directory)) {
        drop(fs::remove_dir_all(dead));
    }

    // If /dev/shm is no mount point yet, PID 1 may mount a tmpfs over it.
    let device = |path: &str| fs::metadata(path).map(|directory| directory.dev()).ok();
    let is_mounted = device("/dev/shm") != device("/dev");
    let usable = PARENTS.into_iter().filter(|parent| is_mounted || *parent != "/dev/shm");
    let (full, free): (Vec<_>, Vec<_>) = usable.partition(|parent| safe_directory::is_full(Path::new(parent)));

    let create_in = |parent| mkdtemp(format!("{parent}/{PRIVATE_DIR_PREFIX}XXXXXX").as_str()).ok();
    free.into_iter().chain(full).find_map(create_in).ok_or_else(|| {
        let text = "unable to store the unit table: none of /run, /tmp and /dev/shm is writable; add --tmpfs /tmp";
        Error::new(FAILURE, text.to_owned())
    })
}

/// The private directories of all users.
pub(super) fn list() -> impl Iterator<Item = PathBuf> {
    let entries = PARENTS.iter().flat_map(fs::read_dir).flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| is_private_directory(path))
}

/// The pid of the init of `directory`.
pub(super) fn pid(directory: &Path) -> Option<i32> {
    read_text(&directory.join(PID), libc::O_NOFOLLOW).ok()?.trim().parse().ok()
}

fn is_own(directory: &Path) -> bool {
    directory.symlink_metadata().is_ok_and(|known| known.is_dir() && known.uid() == geteuid().as_raw())
}

/// Whether a killed init of our user has left `directory`. Its pid means nothing if it runs in another container. A
/// directory without the file of the lock is new, or belongs to an older version.
fn is_dead(directory: &Path) -> bool {
    let runs = |pid| pid != process::own_pid() && is_clusteros_init(pid).unwrap_or(false);
    let is_free = |lock: File| lock.try_lock().is_ok();
    is_own(directory) && File::open(directory.join(LOCK)).is_ok_and(is_free) && !pid(directory).is_some_and(runs)
}

/// Marks `directory` as being in use, until the result is dropped.
pub(super) fn hold(directory: &Path) -> io::Result<File> {
    let lock = File::options().read(true).write(true).create(true).truncate(false).open(directory.join(LOCK))?;
    // A file system may have no locks. `is_dead` then gets none either.
    drop(lock.lock_shared());
    Ok(lock)
}

/// Creates `directory` again if it was removed.
pub(super) fn restore(directory: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(directory) {
        Err(cause) if cause.kind() != ErrorKind::AlreadyExists => Err(cause),
        _ if !is_own(directory) => Err(io::Error::other("another user has taken its name")),
        // The writer of a log may have created it, with the usual mode.
        _ => fs::set_permissions(directory, Permissions::from_mode(0o700)),
    }
}

/// Connects to the server of `directory`.
pub(super) fn connect(directory: &Path) -> io::Result<UnixStream> {
    let began = Instant::now();
    loop {
        match UnixStream::connect(directory.join(SOCKET)) {
            Err(_) if began.elapsed() < CONNECT_TIMEOUT => thread::sleep(REPAIR_DELAY),
            result => return result,
        }
    }
}

/// Notices that files were removed from the directory.
pub(super) struct RemovalWatch {
    directory: PathBuf,
    signals: SignalFd,
    /// The kernel sends SIGIO as long as this is open.
    open: Option<File>,
    /// When to repair the directory.
    due: Option<Instant>,
}

impl RemovalWatch {
    /// To be called before a thread is started, because it blocks SIGIO.
    pub fn new(directory: &Path) -> io::Result<RemovalWatch> {
        let signals = SigSet::from(Signal::SIGIO);
        signals.thread_block()?;
        let signals = SignalFd::with_flags(&signals, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;

        let mut watch = RemovalWatch { directory: directory.to_owned(), signals, open: None, due: None };
        watch.renew()?;
        Ok(watch)
    }

    /// Makes `wait` end at a removal. Returns the limit for that wait.
    pub fn add_to(&self, wait: &mut Wait) -> Option<Duration> {
        wait.add(self.signals.as_raw_fd());
        self.due.map(|due| due.saturating_duration_since(Instant::now()))
    }

    /// To be called after `wait`. If files were removed, restores the directory, and has `create_missing` create them.
    pub fn repair(&mut self, wait: &Wait, create_missing: impl FnOnce() -> io::Result<()>) {
        if wait.ready(self.signals.as_raw_fd()) && matches!(self.signals.read_signal(), Ok(Some(_))) {
            self.due.get_or_insert(Instant::now() + REPAIR_DELAY);
        }
        if self.due.is_some_and(|due| due <= Instant::now()) {
            let repaired = self.renew().and_then(|()| create_missing());
            self.due = repaired.is_err().then(|| Instant::now() + RETRY_DELAY);
        }
    }

    fn renew(&mut self) -> io::Result<()> {
        restore(&self.directory)?;
        let open = File::options().read(true).custom_flags(libc::O_NOFOLLOW).open(&self.directory)?;
        // gVisor has no dnotify.
        self.open = dnotify::watch_removals(&open).ok().map(|()| open);
        Ok(())
    }
}
