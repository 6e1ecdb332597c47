//! Writes the files of the agent's loop in a thread, so that a slow disk does not hold up the mesh.
//!
//! The writes run in the order of their arrival. The caller waits for a moment, so on a healthy disk a file is stored
//! before the loop goes on. The queue is global, because two threads of a process must not write the same file.

use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use log::warn;

use findings::{Finding, Kind};

/// The caller waits until the oldest unfinished write has this age.
pub const MAX_WAIT: Duration = Duration::from_millis(500);
/// A write that takes this long, with its time in the queue, is a finding.
const SLOW_WRITE: Duration = Duration::from_secs(30);
/// How long the finding outlasts that write. The agent stores the time every five minutes, which renews it.
const FINDING_LIFETIME: Duration = Duration::from_secs(360);

/// Its error is a line for the log.
type Work = Box<dyn FnOnce() -> Result<(), String> + Send>;

struct Write {
    path: PathBuf,
    queued_at: Instant,
    /// `None` while it runs.
    work: Option<Work>,
}

struct Queue {
    /// The running write, and at most one more for each file.
    writes: VecDeque<Write>,
    /// The files whose last write has failed.
    failed: BTreeSet<PathBuf>,
    /// The last slow write, and when it ended.
    slow: Option<(PathBuf, Instant)>,
}

static QUEUE: Mutex<Queue> = Mutex::new(Queue { writes: VecDeque::new(), failed: BTreeSet::new(), slow: None });
static FINISHED: Condvar = Condvar::new();

fn queue() -> MutexGuard<'static, Queue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Queue {
    fn has(&self, path: &Path) -> bool {
        self.writes.iter().any(|write| write.path == path)
    }
}

/// Has `work` write the file `path`. It replaces a write of that file which has not begun. Of several failures in a
/// row, the first is logged.
pub fn write(path: PathBuf, work: impl FnOnce() -> Result<(), String> + Send + 'static) {
    let mut queue = queue();
    let is_idle = queue.writes.is_empty();
    let work: Option<Work> = Some(Box::new(work));
    match queue.writes.iter_mut().find(|write| write.path == path && write.work.is_some()) {
        Some(waiting) => waiting.work = work,
        None => queue.writes.push_back(Write { path: path.clone(), queued_at: Instant::now(), work }),
    }

    if is_idle && thread::Builder::new().spawn(drain).is_err() {
        drop(queue);
        return drain();
    }

    let oldest_age = queue.writes.front().map_or(Duration::ZERO, |oldest| oldest.queued_at.elapsed());
    drop(FINISHED.wait_timeout_while(queue, MAX_WAIT.saturating_sub(oldest_age), |queue| queue.has(&path)));
}

/// Performs the writes until none is left.
fn drain() {
    let mut locked = queue();
    while let Some(work) = locked.writes.front_mut().and_then(|write| write.work.take()) {
        drop(locked);
        let result = work();
        locked = queue();

        let Some(Write { path, queued_at, .. }) = locked.writes.pop_front() else { return };
        if queued_at.elapsed() >= SLOW_WRITE {
            locked.slow = Some((path.clone(), Instant::now()));
        }
        match result {
            Ok(()) => drop(locked.failed.remove(&path)),
            Err(message) if locked.failed.insert(path) => warn!("{message}"),
            Err(_) => {}
        }
        FINISHED.notify_all();
    }
}

/// Whether the file is older than what this process has passed to [`write`].
pub fn is_pending(path: &Path) -> bool {
    queue().has(path)
}

/// Waits for all writes.
pub fn flush() {
    drop(FINISHED.wait_while(queue(), |queue| !queue.writes.is_empty()));
}

/// The time until a pending write becomes a finding.
pub fn time_until_slow() -> Option<Duration> {
    SLOW_WRITE.checked_sub(queue().writes.front()?.queued_at.elapsed())
}

/// The warning of a slow disk.
pub fn finding() -> Option<Finding> {
    let queue = queue();
    let path = match (queue.writes.front(), &queue.slow) {
        (Some(oldest), _) if oldest.queued_at.elapsed() >= SLOW_WRITE => &oldest.path,
        (_, Some((path, ended))) if ended.elapsed() < FINDING_LIFETIME => path,
        _ => return None,
    };

    let directory = super::parent(path).display();
    let text = format!("the disk of {directory} is slow: a write has taken more than {} s", SLOW_WRITE.as_secs());
    let remedy = "'dmesg' on the host shows its errors; stop what keeps it busy, or replace it";
    Some(Finding::warning(Kind::Storage, "slow", text, remedy))
}
