//! Locks files with flock(2). A lock lasts until its file is closed, also in each child that has inherited it.

use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::files::{self, Location};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Opens the lock file `path` below `/run`, and waits for its lock.
pub fn take(path: &Path) -> io::Result<File> {
    let file = open(path)?;
    file.lock()?;
    Ok(file)
}

/// Opens a lock file below `/run`, and empties it. Creates the file and its directory if they are missing.
pub fn open(path: &Path) -> io::Result<File> {
    files::create_parent(path, Location::Run)?;
    File::create(path)
}

/// Like [`open`], for a file with content that must stay.
pub fn open_with_content(path: &Path) -> io::Result<File> {
    files::create_parent(path, Location::Run)?;
    File::options().read(true).write(true).create(true).truncate(false).open(path)
}

/// Opens a lock file for appending, in a directory that exists. A new file gets the mode 0600, because a user who could
/// open it could hold the lock.
pub fn open_private(path: &Path) -> io::Result<File> {
    File::options().read(true).append(true).create(true).mode(0o600).open(path)
}

/// Waits for the lock of an open file.
pub fn wait_for(file: &File) -> io::Result<()> {
    file.lock()
}

/// Locks an open file, unless that would have to wait.
pub fn take_now(file: &File) -> bool {
    file.try_lock().is_ok()
}

/// Locks an open file. Returns false if another process still holds the lock after `timeout`.
pub fn take_within(file: &File, timeout: Duration) -> io::Result<bool> {
    let started = Instant::now();
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(true),
            Err(TryLockError::WouldBlock) if started.elapsed() < timeout => sleep(POLL_INTERVAL),
            Err(TryLockError::WouldBlock) => return Ok(false),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
}

/// Whether a process holds the lock; false if the file cannot be opened. To find out, this takes a shared lock for a
/// moment.
pub fn is_held(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Whether the file exists, and no process holds its lock; false if this user may not open it.
pub fn is_free(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| file.try_lock_shared().is_ok())
}
