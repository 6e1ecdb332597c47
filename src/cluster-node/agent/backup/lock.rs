//! The locks that keep backups, copies and restores apart, and the progress that their holder publishes.

use std::fs::{self, File};
use std::io::{self, IsTerminal};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use log::info;

use base::logging::reason;
use node::files::{self, Location};
use node::state::backup::{PROGRESS, Progress, lock_path};
use node::state::copies::sources_lock_path;
use node::{Paths, lock, supervisor};
use render::size;

/// How often a terminal gets a line of progress.
const SHOWN_INTERVAL: Duration = Duration::from_secs(10);

/// The lock of this node's backups.
pub(crate) struct Lock {
    paths: Paths,
    /// Held by a backup or a restore from its start to its end; `None` for a copy or a move, which publish no progress.
    run: Option<File>,
    /// Guards the staging directories, the copies aside and the disk snapshots. It is always taken second. Its
    /// modification time is when it was taken.
    sources: File,
    is_lent: AtomicBool,
}

impl Lock {
    /// Waits for the lock.
    pub(crate) fn take(paths: &Paths) -> base::Result<Lock> {
        let run = open_and_lock(&lock_path(paths))?;

        // The progress is only displayed, and the first step overwrites a stale file.
        drop(fs::remove_file(PROGRESS.path(paths)));
        Ok(Lock { run: Some(run), ..Lock::for_copies(paths)? })
    }

    /// Waits for the part of the lock that a backup [lends](Lock::lend).
    pub(crate) fn for_copies(paths: &Paths) -> base::Result<Lock> {
        let sources = open_and_lock(&sources_lock_path(paths))?;
        Ok(Lock { paths: paths.clone(), run: None, sources, is_lent: AtomicBool::new(false) })
    }

    /// Lets copies and moves run during `work`, which may take days, and waits for the end of one that has begun.
    pub(super) fn lend<T>(&self, work: impl FnOnce() -> T) -> T {
        // On an open file, flock(2) fails only for a signal handler, and this program has none.
        drop(self.sources.unlock());
        self.is_lent.store(true, Ordering::Relaxed);
        let result = work();
        self.is_lent.store(false, Ordering::Relaxed);
        drop(lock::wait_for(&self.sources).and_then(|()| self.sources.set_modified(SystemTime::now())));
        result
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
        match &self.run {
            Some(run) if self.is_lent.load(Ordering::Relaxed) => run.try_clone(),
            _ => self.sources.try_clone(),
        }
    }

    /// Publishes the start of a step, and returns the function that publishes how many bytes it has done.
    pub(super) fn step(&self, step: String, total_bytes: u64) -> impl FnMut(u64) + '_ {
        let mut progress = Progress { step, done_bytes: 0, total_bytes };
        let mut last_shown = Instant::now();
        self.publish(&progress);

        move |done_bytes| {
            progress.done_bytes = done_bytes;
            self.publish(&progress);
            if last_shown.elapsed() >= SHOWN_INTERVAL && io::stderr().is_terminal() {
                info!("{}", described(&progress));
                last_shown = Instant::now();
            }
        }
    }

    /// The progress is only displayed, so a failed write must not stop the work.
    fn publish(&self, progress: &Progress) {
        if self.run.is_some() {
            drop(PROGRESS.write(&self.paths, progress));
        }
    }
}

fn open_and_lock(path: &Path) -> base::Result<File> {
    let failed = |error| format!("{}: {}; run as root", path.display(), reason(&error));
    files::create_parent(path, Location::Run).map_err(failed)?;
    let file = lock::open_private(path).map_err(failed)?;
    if !lock::take_now(&file) {
        info!("waiting for the backup or restore that is under way, or for a copy; see 'node-agent backup status'");
        lock::wait_for(&file).map_err(failed)?;
    }
    file.set_modified(SystemTime::now()).map_err(failed)?;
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
