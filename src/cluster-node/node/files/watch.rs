//! Waits until files are written, by inotify.

use std::future::pending;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use log::warn;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;

/// Watches some files, which need not exist yet.
pub struct FileWatch {
    events: Option<Receiver>,
    /// The file names, each with the NUL that ends it in an event.
    names: Vec<Vec<u8>>,
}

impl FileWatch {
    /// Watches the directories of `files`. If that fails, [`FileWatch::changed`] never returns, and the caller's timer
    /// has to notice the changes.
    pub fn new(files: &[PathBuf]) -> FileWatch {
        let opened = open_inotify();

        for path in files {
            let watched = match &opened {
                Ok((inotify, _)) => watch_parent(inotify, path).map_err(|errno| errno.to_string()),
                Err(error) => Err(error.to_string()),
            };
            if let Err(error) = watched {
                warn!("unable to watch {}: {error}; polling instead", path.display());
            }
        }

        let names = files.iter().filter_map(|path| Some([path.file_name()?.as_bytes(), b"\0"].concat()));
        FileWatch { events: opened.ok().map(|(_, events)| events), names: names.collect() }
    }

    /// Returns when one of the files has changed. Cancel-safe.
    pub async fn changed(&mut self) {
        let Some(events) = &mut self.events else { return pending().await };
        let mut buffer = [0; 4096];
        // The events are not parsed: it is enough that one of the names occurs in their bytes.
        while let Ok(length @ 1..) = events.read(&mut buffer).await {
            let received = buffer.get(..length).unwrap_or_default();
            if self.names.iter().any(|name| received.windows(name.len()).any(|part| part == name)) {
                return;
            }
        }
        pending().await
    }
}

fn watch_parent(inotify: &Inotify, file: &Path) -> nix::Result<()> {
    let Some(directory) = file.parent() else { return Ok(()) };
    // Serf writes its keyring in place. Our programs replace their files.
    inotify.add_watch(directory, AddWatchFlags::IN_CLOSE_WRITE | AddWatchFlags::IN_MOVED_TO)?;
    Ok(())
}

/// Opens an inotify instance, and a second descriptor of it for tokio to read.
fn open_inotify() -> std::io::Result<(Inotify, Receiver)> {
    let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
    let events = Receiver::from_owned_fd_unchecked(inotify.as_fd().try_clone_to_owned()?)?;
    Ok((inotify, events))
}
