//! The private directory of `initctl run`, which has the table, the record and the FIFOs.
//!
//! The application may empty `/tmp` or `/dev/shm`. Each of our units then creates its own files again. A directory that
//! another user may have changed, after a chown or chmod, is removed first. If the kernel refuses that, the new one
//! gets the same name in another parent, while the table keeps the first path. The owner of the parent can replace the
//! directory at any time, so every file in it is reached through [`open`].
//!
//! PID 1 removes the directory at its exit, and the next start removes that of a killed PID 1.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{geteuid, mkdtemp};

use crate::exit_code::{Error, FAILURE};
use crate::readers::proc_status::is_clusteros_init;
use crate::readers::untrusted_files::{open_regular, read_text};
use sys::file::own_directory::{OwnDirectory, PRIVATE_MODE, is_private, locate_private, private_paths};
use sys::file::{dnotify, safe_directory};
use sys::{Wait, process};
use units::control::status::{PRIVATE_DIR_PARENTS, PRIVATE_DIR_PREFIX, is_private_directory};

/// The name of the file with the pid of the init.
pub(super) const PID: &str = "pid";
/// The name of the server's socket for our own programs.
pub(super) const SOCKET: &str = "events";
/// The name of the file that the server locks as long as it runs.
pub(super) const LOCK: &str = "lock";

/// The delay before removed files are created again. By then the program that removes them has finished.
const REPAIR_DELAY: Duration = Duration::from_millis(50);
/// The delay after a failed repair.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a client waits for a server that restarts, or that repairs its socket.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates the directory. The first choice is a place with free space, in which no other user can rename it.
pub(super) fn create() -> Result<PathBuf, Error> {
    for dead in list().filter(|directory| is_dead(directory)) {
        drop(fs::remove_dir_all(dead));
    }

    // If /dev/shm is no mount point yet, PID 1 may mount a tmpfs over it.
    let device = |path: &str| fs::metadata(path).map(|directory| directory.dev()).ok();
    let is_shm_mounted = device("/dev/shm") != device("/dev");
    let usable = PRIVATE_DIR_PARENTS.into_iter().filter(|parent| is_shm_mounted || *parent != "/dev/shm");
    let mut parents: Vec<&Path> = usable.map(Path::new).collect();
    parents.sort_by_key(|parent| (safe_directory::is_full(parent), !safe_directory::protects_names(parent)));

    parents.into_iter().find_map(create_in).ok_or_else(|| {
        let text = "unable to store the unit table: none of /run, /tmp and /dev/shm is writable; add --tmpfs /tmp";
        Error::new(FAILURE, text.to_owned())
    })
}

fn create_in(parent: &Path) -> Option<PathBuf> {
    let directory = mkdtemp(&parent.join(format!("{PRIVATE_DIR_PREFIX}XXXXXX"))).ok()?;
    if open(&directory).is_err() {
        // The file system has no owners or modes.
        drop(fs::remove_dir(directory));
        return None;
    }
    Some(directory)
}

/// The present path of `directory`, which belongs to our user.
pub(super) fn locate(directory: &Path) -> PathBuf {
    locate_private(directory, geteuid().as_raw())
}

/// Opens `directory`. Fails if it belongs to another user, or others may enter it.
pub(super) fn open(directory: &Path) -> io::Result<OwnDirectory> {
    let opened = OwnDirectory::open(&locate(directory))?;
    if !opened.has_mode(PRIVATE_MODE) {
        return Err(io::Error::new(ErrorKind::PermissionDenied, "its mode was changed"));
    }
    Ok(opened)
}

/// The private directory that contains `file`, and the name of `file` in it; `None` for a file of the user.
pub(super) fn split(file: &Path) -> Option<(&Path, &OsStr)> {
    file.parent().filter(|directory| is_private_directory(directory)).zip(file.file_name())
}

/// The private directories of all users.
pub(super) fn list() -> impl Iterator<Item = PathBuf> {
    let entries = PRIVATE_DIR_PARENTS.iter().flat_map(fs::read_dir).flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| is_private_directory(path))
}

/// The pid of the init of `directory`.
pub(super) fn pid(directory: &Path) -> Option<i32> {
    read_text(&directory.join(PID), libc::O_NOFOLLOW).ok()?.trim().parse().ok()
}

/// Whether a killed init has left `directory` behind, and this process may remove it. Root may remove any, because an
/// entrypoint may have given root's directory to another user since. The lock must be free, since the pid alone says
/// nothing about an init in another container. A directory without a lock file is new, or belongs to an older version,
/// and stays.
fn is_dead(directory: &Path) -> bool {
    let may_remove = |known: fs::Metadata| known.is_dir() && (geteuid().is_root() || known.uid() == geteuid().as_raw());
    let is_free = |lock: File| lock.try_lock().is_ok();
    let runs = |pid| pid != process::own_pid() && is_clusteros_init(pid).unwrap_or(false);

    directory.symlink_metadata().is_ok_and(may_remove)
        && open_regular(&directory.join(LOCK), libc::O_NOFOLLOW).ok().flatten().is_some_and(is_free)
        && !pid(directory).is_some_and(runs)
}

/// Marks `directory` as being in use, until the result is dropped.
pub(super) fn hold(directory: &Path) -> io::Result<File> {
    let lock = File::options().read(true).write(true).create(true).truncate(false).open(directory.join(LOCK))?;
    // A file system may have no locks. `is_dead` then cannot lock the file either, and takes the directory to be in
    // use.
    drop(lock.lock_shared());
    Ok(lock)
}

/// Opens `directory`. Creates it again if it was removed, or has got another owner or mode.
pub(super) fn restore(directory: &Path) -> io::Result<OwnDirectory> {
    if !is_private(&locate(directory), geteuid().as_raw()) {
        for path in private_paths(directory) {
            match replace(&path) {
                Ok(()) => break,
                // Only a lasting refusal leads to the next path, so that all our units choose the same one.
                Err(cause) if is_refusal(&cause) || cause.kind() == ErrorKind::NotFound => {}
                Err(cause) => return Err(cause),
            }
        }
    }
    open(directory)
}

/// Makes `path` a private directory. Another of our units may be doing the same.
fn replace(path: &Path) -> io::Result<()> {
    if restore_mode_if_unchanged(path).is_some() {
        return Ok(());
    }

    let removal = match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    };
    if removal.as_ref().is_err_and(is_refusal) {
        return removal;
    }

    drop(path.parent().map(safe_directory::set_sticky_if_world_writable));
    match DirBuilder::new().mode(PRIVATE_MODE).create(path) {
        Err(cause) if cause.kind() == ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

fn is_refusal(cause: &io::Error) -> bool {
    matches!(cause.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem)
}

/// Restores the mode of `directory` if others could only read it, and cannot have changed it. It then need not be
/// removed, and its logs stay.
fn restore_mode_if_unchanged(directory: &Path) -> Option<()> {
    let opened = OwnDirectory::open(directory).ok()?;
    for entry in fs::read_dir(&*opened).ok()? {
        let entry = entry.ok()?;
        if entry.file_type().ok()?.is_file() {
            opened.open_file(entry.file_name()).ok()?;
        }
    }
    opened.into_file().set_permissions(Permissions::from_mode(PRIVATE_MODE)).ok()
}

/// Connects to the server of `directory`.
pub(super) fn connect(directory: &Path) -> io::Result<UnixStream> {
    let began = Instant::now();
    loop {
        match open(directory).and_then(|directory| UnixStream::connect(directory.join(SOCKET))) {
            Err(_) if began.elapsed() < CONNECT_TIMEOUT => thread::sleep(REPAIR_DELAY),
            result => return result,
        }
    }
}

/// Notices that files of the directory were removed, or have got another owner or mode.
pub(super) struct DamageWatch {
    directory: PathBuf,
    signals: SignalFd,
    /// The kernel sends SIGIO as long as this is open.
    watched: Option<File>,
    /// When to repair the directory.
    due: Option<Instant>,
}

impl DamageWatch {
    /// Restores and opens `directory`. To be called before a thread is started, because it blocks SIGIO.
    pub fn new(directory: &Path) -> io::Result<(DamageWatch, OwnDirectory)> {
        let signals = SigSet::from(Signal::SIGIO);
        signals.thread_block()?;
        let signals = SignalFd::with_flags(&signals, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;

        let mut watch = DamageWatch { directory: directory.to_owned(), signals, watched: None, due: None };
        let directory = watch.renew()?;
        Ok((watch, directory))
    }

    /// Makes `wait` end at any damage. Returns the limit for that wait.
    pub fn add_to(&self, wait: &mut Wait) -> Option<Duration> {
        wait.add(self.signals.as_raw_fd());
        self.due.map(|due| due.saturating_duration_since(Instant::now()))
    }

    /// To be called after `wait`. After damage, restores the directory, and has `create_missing` create its files.
    pub fn repair(&mut self, wait: &Wait, create_missing: impl FnOnce(&OwnDirectory) -> io::Result<()>) {
        if wait.ready(self.signals.as_raw_fd()) && matches!(self.signals.read_signal(), Ok(Some(_))) {
            let soon = Instant::now() + REPAIR_DELAY;
            self.due = Some(self.due.map_or(soon, |due| due.min(soon)));
        }

        if self.due.is_some_and(|due| due <= Instant::now())
            && self.renew().and_then(|directory| create_missing(&directory)).is_err()
        {
            self.due = Some(Instant::now() + RETRY_DELAY);
        }
    }

    /// Restores the directory, and watches it.
    fn renew(&mut self) -> io::Result<OwnDirectory> {
        let directory = restore(&self.directory)?;
        let handle = File::open(&*directory)?;
        self.watched = if dnotify::watch_damage(&handle).is_ok() { Some(handle) } else { None };
        // gVisor has no dnotify. And the watch does not report a change that came just before it.
        let is_watched = self.watched.is_some() && is_private(&locate(&self.directory), geteuid().as_raw());
        self.due = (!is_watched).then(|| Instant::now() + RETRY_DELAY);
        Ok(directory)
    }
}
