//! The directory of this PID 1 under `/run`: its status document, its notify sockets, and a copy of the running unit
//! table.
//!
//! Several PID 1s may share `/run`, on a volume or without a mount namespace of their own. Each holds the lock of its
//! directory as long as it runs. The first uses `/run/cluster-os` itself, each further one a subdirectory whose name is
//! a number. If `/run/cluster-os` is that of another user's PID 1, the PID 1s of one user share `/run/cluster-os-UID` in
//! the same way. If `/run` is read-only or forbidden, that directory is in `/dev/shm` or `/tmp`.
//!
//! Files that are removed there are created again. After a `chown -R` or `chmod -R`, PID 1 restores the owner and the
//! mode of the directory ("takes it back"), and replaces all its files except the sockets. If the kernel refuses that,
//! PID 1 takes another directory, as at its start.

use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::libc;

use super::status::StatusWriter;
use super::status_file;
use crate::common::logger;
use crate::table::table_files::PUBLISHED_DIRECTORY;
use base::Time;
use sys::file::lock::{self, Holder};
use sys::file::own_directory::{self, OwnDirectory};
use sys::file::{dnotify, is_same_file, safe_directory};
use sys::{Errno, descriptor, process};
use units::control::status::{
    AGENT_LOCK_FILE, FALLBACK_RUNTIME_DIR_PREFIXES, LOCK_FILE, NOTIFY_DIR, RUNTIME_DIR, USER_RUNTIME_DIR_PREFIX,
    number_of,
};

/// The maximum number of PID 1s that share a directory: far more than a machine has containers.
const MAX_INSTANCES: u32 = 1000;
/// The maximum number of attempts to lock a directory, if its lock file is removed in the meantime.
const MAX_LOCK_ATTEMPTS: usize = 100;
/// The delay before removed files are created again. By then the program that removes them has finished.
const REPAIR_DELAY: Duration = Duration::from_millis(50);
/// The minimum and maximum delay between two attempts to create the directory, if there is no space for it.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(500);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

/// Only the owner may write to the directory. Another writer could replace our files by links or FIFOs.
const DIRECTORY_MODE: u32 = 0o755;
/// Daemons of other users can reach their sockets by name, but cannot list or replace them.
const NOTIFY_MODE: u32 = 0o711;
const SOCKET_MODE: u32 = 0o666;
const LOCK_MODE: u32 = 0o644;

/// The files and directories that PID 1 itself creates in its directory.
const OWN_FILES: [&str; 6] = {
    let [spare, other_spare] = status_file::SPARES;
    [status_file::NAME, status_file::DRAFT, spare, other_spare, NOTIFY_DIR, PUBLISHED_DIRECTORY]
};

/// The runtime directory, if there is one.
#[derive(Default)]
pub struct RuntimeDirectory {
    held: Option<LockedDirectory>,
    /// When to check the directory.
    check_at: Option<Time>,
    /// The last pause between two failed attempts.
    pause: Duration,
}

/// A runtime directory of which we hold the lock.
struct LockedDirectory {
    /// Its number; 1 is the first.
    number: u32,
    /// A path that leads to the directory even if another process renames it (`sys/file/safe_directory.rs`).
    directory: PathBuf,
    /// Its lock; `None` if the file system does not support locks.
    lock: Option<File>,
    /// The directory of the sockets. It stays open so that the kernel reports damage to it.
    _watch: Option<File>,
    /// Whether the file system stores modes, unlike vfat and CIFS.
    keeps_modes: bool,
}

/// The directory that a check has given up, if any. It stays locked until this is dropped.
pub struct FormerDirectory {
    _held: Option<LockedDirectory>,
}

impl RuntimeDirectory {
    /// Takes a directory that no other PID 1 holds, and removes the files of an earlier run from it. If that fails, a
    /// warning is logged, and the status is only printed to the log.
    pub fn begin(now: Time) -> RuntimeDirectory {
        let mut runtime = RuntimeDirectory::default();
        match claim(1, None) {
            Ok(held) => {
                if let Err(error) = clear(&held.directory) {
                    log::warn!("unable to clear {}: {}; going on", held.name(), logger::cause(&error));
                }

                if !held.name().starts_with(RUNTIME_DIR) {
                    log::info!("unable to write to /run; the status is in {}", held.name());
                } else if held.name() != RUNTIME_DIR {
                    log::info!("another PID 1 has {RUNTIME_DIR}; the status is in {}", held.name());
                }
                runtime.held = Some(held);
            }
            Err(error) => {
                let base = base();
                let cause = logger::cause(&error);
                let remedy = if is_shortage(&error) {
                    ""
                } else {
                    "; initctl and jobs need a writable /run, /dev/shm or /tmp: docker run --tmpfs /tmp"
                };
                log::warn!(
                    "unable to make {} anew: {cause}; status is in the log alone (SIGUSR1){remedy}",
                    base.display()
                );
                runtime.try_later(now, &error);
            }
        }

        runtime
    }

    /// Takes over the directory `number` and its lock from the previous program.
    pub fn resume(now: Time, number: u32, lock: Option<OwnedFd>) -> RuntimeDirectory {
        let number = number.max(1);
        let lock = lock.map(File::from);
        // Another user may have created or removed `/run/cluster-os` since.
        let has_lock = |base: &PathBuf| {
            lock.as_ref().is_some_and(|lock| is_same_file(lock, &numbered_path(base, number).join(LOCK_FILE)))
        };
        let mut candidates = [RUNTIME_DIR.into(), own_base()].into_iter().chain(fallback_bases());
        let found = candidates.find(has_lock).unwrap_or_else(base);
        let directory = create(&found).and_then(|first| create_numbered(&first, number));
        let held = directory.and_then(|directory| match lock {
            Some(lock) => Ok(Some(LockedDirectory::new(number, directory, Some(lock), true))),
            // Earlier versions held no lock.
            None => try_lock(number, directory),
        });
        // If the directory is not usable now, for example because it was removed, it is created again.
        RuntimeDirectory { held: held.ok().flatten(), check_at: Some(now), pause: Duration::ZERO }
    }

    /// Removes the directory at shutdown. In the first one below `/run` the last status stays, because people look for it
    /// there.
    pub fn end(&mut self) {
        let Some(held) = &self.held else { return };
        let directory = held.directory.as_path();
        let is_fallback = !held.name().starts_with(RUNTIME_DIR);

        // The next PID 1 that takes the directory removes what is left.
        if held.number > 1 {
            let _ = fs::remove_dir_all(directory);
        } else {
            // The copy of the table may have secrets.
            remove_own_files(directory, if is_fallback { &[] } else { &[status_file::NAME, NOTIFY_DIR] });
        }
        if is_fallback {
            // This fails while another PID 1 has its directory in there.
            let _ = fs::remove_dir(if held.number > 1 { directory.parent().unwrap_or(directory) } else { directory });
        }
    }

    /// The path of the directory, if there is one.
    pub fn directory(&self) -> Option<&Path> {
        self.held.as_ref().map(|held| held.directory.as_path())
    }

    /// The number of the directory, which a snapshot saves; 0 if there is none.
    pub fn number(&self) -> u32 {
        self.held.as_ref().map_or(0, |held| held.number)
    }

    /// The directory of the notify sockets. `None` without a runtime directory, or if other processes could replace the
    /// sockets.
    pub fn notify(&self) -> Option<PathBuf> {
        let directory = self.directory().filter(|directory| {
            !safe_directory::is_descriptor_path(directory) && !safe_directory::is_writable_by_others(directory)
        })?;
        Some(directory.join(NOTIFY_DIR))
    }

    /// The descriptor of the lock, which a snapshot saves.
    pub fn lock(&self) -> Option<RawFd> {
        self.held.as_ref()?.lock.as_ref().map(AsRawFd::as_raw_fd)
    }

    /// Plans a check of the directory, after a file in it was removed, or has got another owner or mode.
    pub fn schedule_check(&mut self, now: Time) {
        self.check_at.get_or_insert(now + REPAIR_DELAY);
    }

    /// When to call [`RuntimeDirectory::check`] at the latest.
    pub fn deadline(&self) -> Option<Time> {
        self.check_at
    }

    /// Plans a check at once if the directory has another owner or mode. The kernel reports only changes of the
    /// sockets' directory, so it misses a `chown` or `chmod` without `-R`.
    pub fn check_if_changed(&mut self, now: Time) {
        if self.held.as_ref().is_some_and(LockedDirectory::is_changed) {
            self.check_at = Some(now);
        }
    }

    /// If a check is due, takes our directory back, or another one if it is lost. Returns `None` if no check was due,
    /// or if there is no directory. Otherwise the caller creates the missing files again.
    pub fn check(&mut self, now: Time, status_writer: &mut StatusWriter) -> Option<FormerDirectory> {
        let status_write_failed = status_writer.is_retried(now);
        if !status_write_failed && self.check_at.is_none_or(|check_at| check_at > now) {
            return None;
        }

        self.check_at = None;
        let was_changed = self.held.as_ref().is_some_and(LockedDirectory::take_back);
        if was_changed {
            status_writer.write_again(now);
        }

        let mut former = None;
        let is_lost = was_changed && self.held.as_ref().is_some_and(LockedDirectory::fails_to_take_back);
        if is_lost || !self.held.as_ref().is_some_and(LockedDirectory::is_ours) {
            match claim(self.number(), self.directory()) {
                Ok(held) => {
                    if is_lost {
                        log::info!("unable to take the runtime directory back; the status is in {}", held.name());
                    }
                    status_writer.write_to(&held.directory);
                    status_writer.write_again(now);
                    former = self.held.replace(held);
                    self.pause = Duration::ZERO;
                }
                // Not logged here: the failed write of the status document is logged.
                Err(error) => {
                    self.try_later(now, &error);
                    return None;
                }
            }
        }

        Some(FormerDirectory { _held: former })
    }

    /// Takes the lock again. Plans another check if the previous program's descriptor table still has it.
    pub fn renew_lock(&mut self, now: Time) {
        if self.held.as_ref().is_some_and(|held| !held.owns_lock()) {
            self.check_at = Some(now + MIN_RETRY_DELAY);
        }
    }

    /// Whether the directory lacks the copy of the unit table of `generation`.
    pub fn lacks_table(&self, generation: u64) -> bool {
        self.directory()
            .is_some_and(|directory| !directory.join(PUBLISHED_DIRECTORY).join(generation.to_string()).exists())
    }

    /// Whether the directory lacks the status document.
    pub fn lacks_status(&self) -> bool {
        self.directory().is_some_and(|directory| !directory.join(status_file::NAME).exists())
    }

    /// Plans another attempt after a failed one, if `error` is a shortage that may end.
    fn try_later(&mut self, now: Time, error: &io::Error) {
        if is_shortage(error) {
            self.pause = (self.pause * 2).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
            self.check_at = Some(now + self.pause);
        }
    }
}

impl LockedDirectory {
    fn new(number: u32, directory: PathBuf, lock: Option<File>, keeps_modes: bool) -> LockedDirectory {
        LockedDirectory { number, _watch: watch(&directory), directory, lock, keeps_modes }
    }

    fn is_changed(&self) -> bool {
        self.keeps_modes && !has_own_modes(&self.directory)
    }

    /// Takes the directory back if it has another owner or mode now, and removes our files, which another user may have
    /// changed. The sockets stay, because services may be connected to them, and so does the status document until it is
    /// replaced. Returns whether the directory had changed.
    fn take_back(&self) -> bool {
        let is_changed = self.is_changed();
        if is_changed {
            if self.number > 1
                && let Some(first) = self.directory.parent()
            {
                let _ = OwnDirectory::take_back(first, DIRECTORY_MODE);
            }
            remove_own_files(&self.directory, &[status_file::NAME, NOTIFY_DIR]);
        }

        if self.keeps_modes {
            // If the sockets' directory is lost, a new one is created next.
            let _ = take_back_sockets(&self.directory);
        }
        is_changed
    }

    /// Tries to take the directory back. Returns whether the kernel refuses: PID 1 is not root, or lacks a capability.
    fn fails_to_take_back(&self) -> bool {
        let taken = OwnDirectory::take_back(&self.directory, DIRECTORY_MODE)
            .and_then(|directory| OwnDirectory::take_back(&directory.join(NOTIFY_DIR), NOTIFY_MODE));
        taken.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    }

    /// The path of the directory for log messages.
    fn name(&self) -> String {
        safe_directory::display_path(&self.directory).display().to_string()
    }

    /// Whether the directory still exists and belongs to us.
    fn is_ours(&self) -> bool {
        let Some(lock) = &self.lock else { return self.directory.join(NOTIFY_DIR).is_dir() };
        is_same_file(lock, &self.directory.join(LOCK_FILE))
            && (self.owns_lock() || lock::holder(lock) == Ok(Holder::Process(process::own_pid())))
    }

    /// Whether the lock belongs to our descriptor table. After an exec it can still belong to the table of the previous
    /// program. A new process of a unit shared that table at that moment, and the lock is released when that process
    /// exits.
    fn owns_lock(&self) -> bool {
        self.lock.as_ref().is_none_or(|lock| lock::take(lock) == Ok(true))
    }
}

/// Whether `directory` and that of its sockets belong to our user, and have their modes.
fn has_own_modes(directory: &Path) -> bool {
    own_directory::is_intact(directory, DIRECTORY_MODE)
        && own_directory::is_intact(&directory.join(NOTIFY_DIR), NOTIFY_MODE)
}

/// Gives the directory of the sockets in `directory`, the sockets and the lock their owner and mode again. Removes any
/// other file.
fn take_back_sockets(directory: &Path) -> io::Result<()> {
    let directory = OwnDirectory::open(directory)?;
    let notify = OwnDirectory::take_back(&directory.join(NOTIFY_DIR), NOTIFY_MODE)?;

    for entry in fs::read_dir(&*notify)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        let is_lock = metadata.is_file() && Path::new(LOCK_FILE).ends_with(entry.file_name());
        let mode = if is_lock { LOCK_MODE } else { SOCKET_MODE };

        if metadata.nlink() > 1 || !(is_lock || metadata.file_type().is_socket()) {
            remove(&entry)?;
        } else if metadata.uid() != process::own_user() || metadata.mode() & 0o777 != mode {
            lchown(entry.path(), Some(process::own_user()), None)?;
            fs::set_permissions(entry.path(), Permissions::from_mode(mode))?;
        }
    }
    Ok(())
}

/// Whether a running PID 1 has `first`, or a numbered directory in it.
fn is_in_use(first: &Path) -> bool {
    let mut entries = fs::read_dir(first).into_iter().flatten().flatten();
    holder(first).is_some() || entries.any(|entry| is_of_running_instance(&entry))
}

/// Whether `entry` is the numbered directory of a running PID 1.
fn is_of_running_instance(entry: &fs::DirEntry) -> bool {
    entry.file_name().to_str().and_then(number_of).is_some() && holder(&entry.path()).is_some()
}

/// The directory of the first PID 1 of our user.
fn base() -> PathBuf {
    let first = PathBuf::from(RUNTIME_DIR);
    if own_directory::is_foreign(&first) { own_base() } else { first }
}

/// The directory of the first PID 1 of our user, if another user owns [`RUNTIME_DIR`].
fn own_base() -> PathBuf {
    PathBuf::from(format!("{USER_RUNTIME_DIR_PREFIX}{}", process::own_user()))
}

/// The directories of the first PID 1 of our user, if it may not write to `/run`.
fn fallback_bases() -> [PathBuf; 2] {
    FALLBACK_RUNTIME_DIR_PREFIXES
        .map(|prefix| own_directory::first_usable(format!("{prefix}{}", process::own_user()).as_ref()))
}

/// The running PID 1s with a unit table that hold a first (unnumbered) runtime directory, of root or of our user.
pub fn instances() -> impl Iterator<Item = Holder> {
    let directories = [RUNTIME_DIR.into(), own_base()].into_iter().chain(fallback_bases());
    directories.filter_map(|directory| holder(&directory))
}

/// Whether `error` is a shortage that may end.
fn is_shortage(error: &io::Error) -> bool {
    let scarce = [Errno::ENOSPC, Errno::EDQUOT, Errno::ENOMEM, Errno::EMFILE, Errno::ENFILE, Errno::EAGAIN];
    error.raw_os_error().is_some_and(|number| scarce.contains(&Errno::from_raw(number)))
}

/// Takes a directory that no other PID 1 holds: the one with the number `wanted`, if that is free. Removes nothing. If
/// the fallback directories fail, too, the error is the one for `/run`. `former` is a directory of ours that was
/// removed, in which clients still look.
fn claim(wanted: u32, former: Option<&Path>) -> io::Result<LockedDirectory> {
    let mut first = base();
    if first != Path::new(RUNTIME_DIR) && !is_in_use(Path::new(RUNTIME_DIR)) {
        // `/run/cluster-os` belongs to another user, but no PID 1 uses it. An entrypoint has probably changed the owner
        // of all of `/run`, so try to take the directory back.
        first = RUNTIME_DIR.into();
    }

    let claimed = claim_below(&first, wanted).or_else(|error| match base() {
        // Use the directory of our own user: we may not take `/run/cluster-os` back, or the PID 1 of another user has
        // created it at the same moment.
        own if own != first => claim_below(&own, wanted),
        _ => Err(error),
    });

    claimed.or_else(|error| {
        let is_forbidden = matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem);
        // A missing `/dev/shm` or `/tmp` is not created: it would have the wrong mode.
        let usable = |base: &PathBuf| is_forbidden && base.parent().is_some_and(Path::is_dir);
        let [shm, tmp] = fallback_bases();
        let prefers_tmp = match former {
            Some(former) => former.starts_with(&tmp),
            None => shm.parent().is_some_and(safe_directory::is_full),
        };
        let bases = if prefers_tmp { [tmp, shm] } else { [shm, tmp] };
        bases.into_iter().filter(usable).find_map(|base| claim_below(&base, wanted).ok()).ok_or(error)
    })
}

/// Like [`claim`], among `base` and its numbered subdirectories.
fn claim_below(base: &Path, wanted: u32) -> io::Result<LockedDirectory> {
    let first = create(base)?;
    for number in [wanted.max(1)].into_iter().chain(1..=MAX_INSTANCES) {
        if let Some(held) = try_lock(number, create_numbered(&first, number)?)? {
            return Ok(held);
        }
    }
    Err(io::Error::other(format!("{MAX_INSTANCES} other PID 1s use it")))
}

/// The path of the directory `number`, if `first` is the first one. Creates the directory if it does not exist.
fn create_numbered(first: &Path, number: u32) -> io::Result<PathBuf> {
    if number > 1 { create(&numbered_path(first, number)) } else { Ok(first.to_owned()) }
}

/// The name of the directory `number`, if `first` is the first one.
fn numbered_path(first: &Path, number: u32) -> PathBuf {
    if number > 1 { first.join(number.to_string()) } else { first.to_owned() }
}

/// Creates the directory `path` if it does not exist, and returns a path that leads to it. Fails if `path` is a link or
/// another file, or belongs to another user from whom we may not take it.
fn create(path: &Path) -> io::Result<PathBuf> {
    match fs::symlink_metadata(path) {
        Ok(found) if !found.is_dir() => return Err(io::Error::other("it is not a directory")),
        Ok(found) if found.uid() != process::own_user() => drop(OwnDirectory::take_back(path, DIRECTORY_MODE)?),
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        Ok(_) | Err(_) => {}
    }

    // The directory may have been replaced before its name was protected, and the umask has changed its mode.
    let directory = safe_directory::pin(path)?;
    OwnDirectory::take_back(&directory, DIRECTORY_MODE).map(|_| directory)
}

/// Takes the lock of `directory`, whose number is `number`; `None` if another PID 1 holds it.
fn try_lock(number: u32, directory: PathBuf) -> io::Result<Option<LockedDirectory>> {
    let own = OwnDirectory::take_back(&directory, DIRECTORY_MODE)?;
    let notify = own.join(NOTIFY_DIR);
    let found = fs::symlink_metadata(&notify);
    if !found.as_ref().is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == process::own_user()) {
        if found.is_ok() {
            // The entry may be a symlink from an earlier run in which other users could write here.
            let _ = fs::remove_file(&notify).or_else(|_| fs::remove_dir_all(&notify));
        }
        match fs::create_dir(&notify) {
            // Another PID 1 that starts at this moment may have created it.
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }

    OwnDirectory::take_back(&notify, NOTIFY_MODE)?;
    let path = own.join(LOCK_FILE);
    for _ in 0..MAX_LOCK_ATTEMPTS {
        let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
        let lock =
            File::options().read(true).write(true).create(true).mode(LOCK_MODE).custom_flags(flags).open(&path)?;
        // The descriptor is moved before the file is locked: closing any descriptor of the file releases the lock.
        let lock = File::from(descriptor::move_high(lock.into()));

        let lock = match lock::take(&lock) {
            // Another PID 1 that starts at this moment may have removed the file.
            Ok(true) if !is_same_file(&lock, &path) => continue,
            Ok(true) => Some(lock),
            Ok(false) => match lock::holder(&lock) {
                // The lock is held for reading, which no PID 1 does.
                Ok(Holder::Free) => {
                    fs::remove_file(&path)?;
                    continue;
                }
                _ => return Ok(None),
            },
            Err(errno) => {
                log::debug!("unable to lock {}: {}; going on without", directory.display(), errno.desc());
                fs::remove_file(&path)?;
                None
            }
        };

        let keeps_modes = has_own_modes(&directory);
        return Ok(Some(LockedDirectory::new(number, directory, lock, keeps_modes)));
    }
    Err(io::Error::other("its lock is removed again and again"))
}

/// Makes the kernel send SIGIO after damage to the directory of the sockets, which also contains the lock. The directory
/// above it is not watched, because its files change all the time.
fn watch(directory: &Path) -> Option<File> {
    let notify =
        File::open(directory.join(NOTIFY_DIR)).map(|notify| File::from(descriptor::move_high(notify.into()))).ok()?;
    dnotify::watch_damage(&notify).ok().map(|()| notify)
}

/// Removes the files of an earlier run from `directory`, which belongs to us. If another running PID 1 has its
/// directory in `directory`, or a node runs there under systemd, only files that a PID 1 writes are removed.
fn clear(directory: &Path) -> io::Result<()> {
    let directory = OwnDirectory::take_back(directory, DIRECTORY_MODE)?;
    let mut entries = Vec::new();
    for entry in fs::read_dir(&*directory)? {
        let entry = entry?;
        let is_other_instance = is_of_running_instance(&entry);
        entries.push((entry, is_other_instance));
    }

    let is_shared = entries.iter().any(|(entry, is_other_instance)| *is_other_instance || is_of_running_agent(entry));
    for (entry, is_other_instance) in entries {
        let name = entry.file_name();
        let is_written_by_pid1 =
            || OWN_FILES.iter().any(|own| name == *own) || name.to_str().and_then(number_of).is_some();
        if name == NOTIFY_DIR {
            remove_all(&entry.path(), |name| Path::new(NOTIFY_DIR).join(name) != Path::new(LOCK_FILE))?;
        } else if !is_other_instance && (!is_shared || is_written_by_pid1()) {
            remove(&entry)?;
        }
    }

    Ok(())
}

/// Whether `entry` is the lock of a `node-agent` that runs.
fn is_of_running_agent(entry: &fs::DirEntry) -> bool {
    entry.file_name() == AGENT_LOCK_FILE
        && open_lock(&entry.path()).is_some_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

fn open_lock(path: &Path) -> Option<File> {
    File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path).ok()
}

/// The running PID 1 that holds the lock of `directory`, if there is one.
fn holder(directory: &Path) -> Option<Holder> {
    let lock = open_lock(&directory.join(LOCK_FILE))?;
    lock::holder(&lock).ok().filter(|holder| *holder != Holder::Free)
}

/// Takes `directory` back, and removes the files that PID 1 writes there, except those named `except`.
fn remove_own_files(directory: &Path, except: &[&str]) {
    let is_removed =
        |name: &Path| name.to_str().is_some_and(|name| OWN_FILES.contains(&name) && !except.contains(&name));
    // The next claim of the directory reports a failure.
    let _ = OwnDirectory::take_back(directory, DIRECTORY_MODE).and_then(|directory| remove_all(&directory, is_removed));
}

/// Removes the entries of `directory` for whose names `selects` returns true.
fn remove_all(directory: &Path, selects: impl Fn(&Path) -> bool) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if selects(Path::new(&entry.file_name())) {
            remove(&entry)?;
        }
    }
    Ok(())
}

/// Removes the entry. Links are not followed.
fn remove(entry: &fs::DirEntry) -> io::Result<()> {
    if entry.file_type()?.is_dir() { fs::remove_dir_all(entry.path()) } else { fs::remove_file(entry.path()) }
}
