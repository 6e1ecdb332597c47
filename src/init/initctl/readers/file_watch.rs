//! Waits until a file is replaced, even if its directory is removed and created again.
//!
//! A wait begins by polling: PID 1 answers within a millisecond, and closing an inotify instance takes up to twenty.

use std::fs::File;
use std::io;
use std::os::fd::RawFd;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use nix::sys::inotify::AddWatchFlags;

use super::directory_watch::{POLL_INTERVAL, Watch};
use units::control::status::LOCK_FILE;

/// The first pause between two polls. Later ones are a quarter of the time so far.
const MIN_POLL_INTERVAL: Duration = Duration::from_micros(100);
/// After this time of polling, inotify takes over.
const POLLING_TIME: Duration = Duration::from_millis(50);

/// Detects each new version of a file.
pub(super) struct FileWatch {
    path: PathBuf,
    /// The version that was seen last.
    version: Option<Version>,
    /// Whether the file was missing at the last check.
    is_missing: bool,
    polling_since: Instant,
    inotify: Option<Watch>,
}

struct Version {
    /// Keeps the file system from giving the inode to a later version.
    _handle: File,
    /// The inode, and the ctime in seconds and nanoseconds.
    stamp: (u64, i64, i64),
}

impl FileWatch {
    /// Begins with the present version of `path`.
    pub fn new(path: PathBuf) -> FileWatch {
        let mut watch =
            FileWatch { path, version: None, is_missing: false, polling_since: Instant::now(), inotify: None };
        watch.compare();
        watch
    }

    /// Expects the next version at `path`.
    pub fn move_to(&mut self, path: PathBuf) {
        self.path = path;
        self.inotify = None;
        self.polling_since = Instant::now();
    }

    /// The descriptor to wait for, if there is one.
    pub fn descriptor(&self) -> Option<RawFd> {
        self.inotify.as_ref()?.descriptor()
    }

    /// The longest wait before the next check; `None` if the descriptor reports a change.
    pub fn poll_interval(&self) -> Option<Duration> {
        let growing = (self.polling_since.elapsed() / 4).clamp(MIN_POLL_INTERVAL, POLL_INTERVAL);
        self.descriptor().is_none().then_some(growing)
    }

    /// Whether there is a new version since the last call.
    pub fn was_replaced(&mut self) -> io::Result<bool> {
        if let Some(inotify) = &self.inotify {
            inotify.read_events()?;
            // The directory may be removed next, and the watch would end with it. So polling begins again.
            if inotify.is_removed() {
                self.inotify = None;
                self.polling_since = Instant::now();
            }
        } else if !self.is_missing && self.polling_since.elapsed() >= POLLING_TIME {
            let flags = AddWatchFlags::IN_MOVED_TO | AddWatchFlags::IN_CLOSE_WRITE | AddWatchFlags::IN_DELETE;
            let watch = self.path.parent().and_then(|directory| Watch::new(directory, flags).ok());
            // PID 1 closes its lock when it moves to another directory.
            self.inotify = watch.map(|watch| watch.with_close_of(&self.path.with_file_name(LOCK_FILE)));
        }

        let is_new = self.compare();
        if self.is_missing {
            self.inotify = None;
        }
        Ok(is_new)
    }

    /// Records the present version, and returns whether it is a new one.
    pub fn compare(&mut self) -> bool {
        let opened = sys::file::open_handle(&self.path, libc::O_NOFOLLOW);
        let present = opened.and_then(|handle| {
            let known = handle.metadata()?;
            Ok(Version { _handle: handle, stamp: (known.ino(), known.ctime(), known.ctime_nsec()) })
        });
        self.is_missing = present.is_err();

        let Ok(present) = present else { return false };
        let stamp = present.stamp;
        self.version.replace(present).is_none_or(|last| last.stamp != stamp)
    }
}
