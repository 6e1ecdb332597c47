//! Waits for changes in a directory by inotify. Other programs may have used up the inotify instances of the user: then
//! the caller has to poll.

use std::cell::Cell;
use std::ffi::OsString;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::path::Path;
use std::time::Duration;

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, InotifyEvent, WatchDescriptor};

use sys::Errno;

/// The interval at which a caller polls.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Reports changes in a directory.
pub(crate) struct Watch {
    /// `None` if the kernel grants no inotify instance, or if the directory does not exist.
    inotify: Option<Inotify>,
    /// The watch on the parent directory, and the name of the directory in it, if its removal is reported, too.
    parent: Option<(WatchDescriptor, OsString)>,
    /// The directory was removed or replaced.
    removed: Cell<bool>,
}

impl Watch {
    /// Begins to watch `directory`.
    ///
    /// # Errors
    /// The directory does not exist, or cannot be read.
    pub fn new(directory: &Path, flags: AddWatchFlags) -> Result<Watch, Errno> {
        let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)
            .and_then(|inotify| inotify.add_watch(directory, flags).map(|_| inotify));
        match inotify {
            Err(Errno::EMFILE | Errno::ENFILE | Errno::ENOSPC | Errno::ENOMEM | Errno::ENOSYS | Errno::EPERM) => {
                Ok(Watch::polling())
            }
            inotify => inotify.map(|inotify| Watch { inotify: Some(inotify), ..Watch::polling() }),
        }
    }

    /// A watch without inotify, for a directory that does not exist: the caller has to poll.
    pub fn polling() -> Watch {
        Watch { inotify: None, parent: None, removed: Cell::new(false) }
    }

    /// Also reports the removal of `directory` itself. It watches the parent directory, because the kernel does not
    /// report the removal of a directory while one of its files is open.
    pub fn with_removal(self, directory: &Path) -> Watch {
        let flags = AddWatchFlags::IN_CREATE
            | AddWatchFlags::IN_DELETE
            | AddWatchFlags::IN_MOVED_FROM
            | AddWatchFlags::IN_MOVED_TO
            | AddWatchFlags::IN_ONLYDIR;
        let parent = if let Some(inotify) = &self.inotify
            && let Some(path) = directory.parent()
            && let Some(name) = directory.file_name()
            && let Ok(descriptor) = inotify.add_watch(path, flags)
        {
            Some((descriptor, name.to_owned()))
        } else {
            None
        };
        Watch { parent, ..self }
    }

    /// Also reports that a writer closes `file`, if that exists.
    pub fn with_close_of(self, file: &Path) -> Watch {
        if let Some(inotify) = &self.inotify {
            let _ = inotify.add_watch(file, AddWatchFlags::IN_CLOSE_WRITE);
        }
        self
    }

    /// The descriptor to wait for; `None` if the caller has to poll.
    pub fn descriptor(&self) -> Option<RawFd> {
        self.inotify.as_ref().map(|inotify| inotify.as_fd().as_raw_fd())
    }

    /// The interval at which the caller has to poll; `None` if the kernel reports changes.
    pub fn poll_interval(&self) -> Option<Duration> {
        self.inotify.is_none().then_some(POLL_INTERVAL)
    }

    /// Whether the events read so far include the removal of the directory. A directory that replaced it is not
    /// watched. Without [`Watch::with_removal`], the removal of any file counts, if the flags ask for it.
    pub fn is_removed(&self) -> bool {
        self.removed.get()
    }

    /// Reads the new events, so that the descriptor is ready again only at the next one.
    pub fn read_events(&self) -> Result<(), Errno> {
        let Some(inotify) = &self.inotify else { return Ok(()) };
        loop {
            match inotify.read_events() {
                Ok(events) => {
                    let is_removal = |event: &InotifyEvent| match &self.parent {
                        Some((parent, name)) => event.wd == *parent && event.name.as_ref() == Some(name),
                        None => event.mask.contains(AddWatchFlags::IN_DELETE),
                    };
                    self.removed.set(self.removed.get() || events.iter().any(is_removal));
                }
                Err(Errno::EAGAIN) => return Ok(()),
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(errno),
            }
        }
    }
}
