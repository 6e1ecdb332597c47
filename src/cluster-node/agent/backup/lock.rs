//! The lock that keeps backups and restores apart, and the progress that its holder publishes.

use std::fs::{self, File};
use std::io::{self, IsTerminal};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use log::info;

use base::logging::reason;
use node::files::{self, Location};
use node::state::backup::{PROGRESS, Progress, lock_path};
use node::{Paths, lock, supervisor};
use render::size;

/// How often a terminal gets a line of progress.
const SHOWN_INTERVAL: Duration = Duration::from_secs(10);

/// The lock of this node's backups.
pub(crate) struct Lock {
    paths: Paths,
    file: File,
}

impl Lock {
    /// Waits for the lock.
    pub(crate) fn take(paths: &Paths) -> base::Result<Lock> {
        let path = lock_path(paths);
        let file =
            open_and_lock(&path).map_err(|error| format!("{}: {}; run as root", path.display(), reason(&error)))?;

        // The progress is only displayed, and the first step overwrites a stale file.
        drop(fs::remove_file(PROGRESS.path(paths)));
        Ok(Lock { paths: paths.clone(), file })
    }

    /// Takes the lock from a running restore of this node, whose download may take days. The restore is a child of the
    /// agent, so restarting the agent interrupts it. The new agent resumes the restore a few seconds later.
    pub(super) fn take_from_restore(paths: &Paths) -> base::Result<Lock> {
        thread::scope(|scope| {
            if is_this_node(paths) {
                scope.spawn(|| supervisor::try_restart("node-agent"));
            }
            Lock::take(paths)
        })
    }

    /// A duplicate of the lock's file descriptor, which becomes restic's stdin. If this process is killed, the lock is
    /// then held until restic has ended too.
    pub(super) fn shared(&self) -> io::Result<File> {
        self.file.try_clone()
    }

    /// Publishes the start of a step, and returns the function that publishes how many bytes it has done.
    pub(super) fn step(&self, step: String, total_bytes: u64) -> impl FnMut(u64) + '_ {
        let mut progress = Progress { step, done_bytes: 0, total_bytes };
        let mut last_shown = Instant::now();
        // The progress is only displayed, so a failed write must not stop the work.
        drop(PROGRESS.write(&self.paths, &progress));

        move |done_bytes| {
            progress.done_bytes = done_bytes;
            drop(PROGRESS.write(&self.paths, &progress));
            if last_shown.elapsed() >= SHOWN_INTERVAL && io::stderr().is_terminal() {
                info!("{}", described(&progress));
                last_shown = Instant::now();
            }
        }
    }
}

fn open_and_lock(path: &Path) -> io::Result<File> {
    files::create_parent(path, Location::Run)?;
    let file = lock::open_private(path)?;
    if !lock::take_now(&file) {
        info!("waiting for the backup or restore that is under way; 'node-agent backup status' shows it");
        lock::wait_for(&file)?;
    }
    Ok(file)
}

/// Whether `paths` belong to the node that runs the command. With `--root` they do not.
pub(super) fn is_this_node(paths: &Paths) -> bool {
    paths.resolve(Path::new("/")) == Path::new("/")
}

/// A step as one line.
pub(crate) fn described(Progress { step, done_bytes, total_bytes }: &Progress) -> String {
    match total_bytes {
        0 => step.clone(),
        _ => format!("{step}: {} of {}", size::format(*done_bytes), size::format(*total_bytes)),
    }
}
