//! Writes lines to standard output, which may be stuck. Lines go into a queue of limited size, and a thread writes
//! them. Each write has as many lines as fit into an atomic write to a pipe, so that they do not interleave with those
//! of other writers.

use std::collections::VecDeque;
use std::io;
use std::mem::take;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::syslog::NAME;
use crate::logs::line::{self, Line};

/// The capacity of the queue in bytes, with `LINE_OVERHEAD_BYTES` for each line. Further lines are dropped.
const QUEUE_BYTES: usize = 1 << 20;
/// The memory that a queued line takes besides its text: about two allocations.
const LINE_OVERHEAD_BYTES: usize = 64;
/// The maximum size of an atomic write to a pipe (`PIPE_BUF`).
const MAX_BATCH_BYTES: usize = 4096;
/// How long logd waits at its exit if the reader makes no progress. A stuck terminal must not delay a shutdown for
/// longer.
pub const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// The flush timeout if another logd takes over. It must be short, because until then the pipes of the units are not
/// read.
pub const HAND_OVER_FLUSH_TIMEOUT: Duration = Duration::from_millis(250);

/// Writes lines to standard output. Never blocks the caller.
#[derive(Debug)]
pub struct StdoutWriter {
    shared: Arc<Shared>,
    width: usize,
}

/// What the callers and the writing thread share.
#[derive(Debug)]
struct Shared {
    names: Vec<String>,
    /// The sources whose lines are shown as they are.
    bare: Vec<usize>,
    width: usize,
    queue: Mutex<Queue>,
    /// Notified when something was queued or written.
    changed: Condvar,
}

/// The lines to write, and what is known of dropped lines.
#[derive(Debug, Default)]
struct Queue {
    /// Lines to write, each with the index of its source.
    lines: VecDeque<(usize, Vec<u8>)>,
    bytes: usize,
    /// The number of dropped lines by source, since they were last reported.
    dropped: Vec<u64>,
    /// Whether `dropped` counts any.
    has_dropped: bool,
    /// Lines are dropped until the queue is half empty: a few long gaps are easier to read than many short ones.
    full: bool,
    /// Why lines were dropped.
    cause: String,
    /// Whether the thread is writing.
    writing: bool,
    /// The number of successful writes.
    written: u64,
}

impl StdoutWriter {
    /// Starts the thread that writes to `target`. A source is given by its index in `names`; the last name is that of
    /// logd itself. Lines of the sources `bare` are shown without a name.
    ///
    /// # Errors
    /// The kernel refuses to create a thread.
    pub fn open(target: OwnedFd, names: Vec<String>, bare: Vec<usize>) -> io::Result<StdoutWriter> {
        // The width depends on the unit table alone.
        let width = names.iter().filter(|name| *name != NAME).map(String::len).max().unwrap_or(0);
        let queue = Mutex::new(Queue { dropped: vec![0; names.len()], ..Queue::default() });
        let shared = Arc::new(Shared { names, bare, width, queue, changed: Condvar::new() });
        let writer = Arc::clone(&shared);
        thread::Builder::new().name("stdout".into()).spawn(move || writer.run(&target))?;
        Ok(StdoutWriter { shared, width })
    }

    /// Queues a line of `source`. If the queue is full, drops the line and counts it.
    pub fn show(&self, source: usize, line: Line<'_>) {
        let Some(name) = self.shared.names.get(source) else { return };
        let text = if self.shared.bare.contains(&source) {
            line::format_bare(line)
        } else {
            line::format_for_terminal(name, self.width, line)
        };
        let mut queue = self.shared.lock();
        if queue.full && queue.bytes <= QUEUE_BYTES / 2 {
            self.shared.report(&mut queue);
        }
        if queue.full || queue.bytes + text.len() + LINE_OVERHEAD_BYTES > QUEUE_BYTES {
            queue.drop_line(source, "standard output was too slow");
            return;
        }
        queue.push(source, text);
        drop(queue);
        self.shared.changed.notify_all();
    }

    /// Waits until everything is written, or until nothing was written for as long as `timeout`. Returns whether
    /// everything is written.
    pub fn finish(&self, timeout: Duration) -> bool {
        let mut queue = self.shared.lock();
        while !queue.is_flushed() {
            let before = queue.written;
            let (after, waited) = self
                .shared
                .changed
                .wait_timeout_while(queue, timeout, |queue| !queue.is_flushed() && queue.written == before)
                .unwrap_or_else(PoisonError::into_inner);
            queue = after;
            if waited.timed_out() {
                return false;
            }
        }
        true
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The loop of the thread: writes the queued lines to `target`.
    fn run(&self, target: &OwnedFd) {
        let mut batch = Batch::default();
        loop {
            let mut queue = self.lock();
            queue.writing = false;
            self.changed.notify_all();
            if queue.lines.is_empty() && queue.full {
                self.report(&mut queue);
            }
            let mut queue =
                self.changed.wait_while(queue, |queue| queue.lines.is_empty()).unwrap_or_else(PoisonError::into_inner);
            queue.fill(&mut batch);
            queue.writing = true;
            drop(queue);
            let outcome = write(target, &batch.text);
            let mut queue = self.lock();
            match outcome {
                Ok(()) => queue.written += 1,
                Err(errno) => batch.sources.iter().for_each(|source| queue.refuse(*source, errno)),
            }
            // After a failed write, the next successful one reports how many lines are missing.
            if outcome.is_ok() && !queue.full && queue.has_dropped {
                self.report(&mut queue);
            }
        }
    }

    /// Queues a warning for each source that has dropped lines.
    fn report(&self, queue: &mut Queue) {
        (queue.full, queue.has_dropped) = (false, false);
        let own = self.names.len().saturating_sub(1);
        let cause = take(&mut queue.cause);
        let dropped = std::mem::replace(&mut queue.dropped, vec![0; self.names.len()]);
        for (name, count) in self.names.iter().zip(dropped).filter(|(_, count)| *count > 0) {
            let lines = if count == 1 { "line" } else { "lines" };
            let text = format!("warning: unable to show {count} {lines} of {name}: {cause}; the log file has them");
            let name = self.names.get(own).map_or("logd", String::as_str);
            queue
                .push(own, line::format_for_terminal(name, self.width, Line { text: text.as_bytes(), goes_on: false }));
        }
    }
}

/// Lines that are written at once, and the source of each.
#[derive(Debug, Default)]
struct Batch {
    text: Vec<u8>,
    sources: Vec<usize>,
}

impl Queue {
    /// Moves the first line into `batch`, and the lines after it that still fit.
    fn fill(&mut self, batch: &mut Batch) {
        batch.text.clear();
        batch.sources.clear();
        while let Some((_, next)) = self.lines.front()
            && (batch.text.is_empty() || batch.text.len() + next.len() <= MAX_BATCH_BYTES)
            && let Some((source, text)) = self.pop()
        {
            batch.text.extend_from_slice(&text);
            batch.sources.push(source);
        }
    }

    fn push(&mut self, source: usize, text: Vec<u8>) {
        self.bytes += text.len() + LINE_OVERHEAD_BYTES;
        self.lines.push_back((source, text));
    }

    fn pop(&mut self) -> Option<(usize, Vec<u8>)> {
        let (source, text) = self.lines.pop_front()?;
        self.bytes -= text.len() + LINE_OVERHEAD_BYTES;
        Some((source, text))
    }

    /// Counts a line for which the queue has no space. Further lines are dropped until the queue is half empty.
    fn drop_line(&mut self, source: usize, cause: &str) {
        self.full = true;
        cause.clone_into(&mut self.cause);
        self.count(source);
    }

    /// Counts a line that could not be written.
    fn refuse(&mut self, source: usize, errno: Errno) {
        self.cause = format!("standard output refused them: {}", errno.desc());
        self.count(source);
    }

    /// Counts a line as dropped.
    fn count(&mut self, source: usize) {
        self.has_dropped = true;
        if let Some(count) = self.dropped.get_mut(source) {
            *count += 1;
        }
    }

    /// Whether every line is written, and every dropped line is reported.
    fn is_flushed(&self) -> bool {
        self.lines.is_empty() && !self.writing && !self.full
    }
}

/// Writes all of `text`. One write is enough, unless the reader is slow and the descriptor is non-blocking, as another
/// process that shares it may have made it.
fn write(target: &OwnedFd, mut text: &[u8]) -> Result<(), Errno> {
    while !text.is_empty() {
        match nix::unistd::write(target, text) {
            Ok(count) => text = text.get(count..).unwrap_or_default(),
            Err(Errno::EINTR) => {}
            Err(Errno::EAGAIN) => {
                let mut writable = [PollFd::new(target.as_fd(), PollFlags::POLLOUT)];
                match poll(&mut writable, PollTimeout::NONE) {
                    Ok(_) | Err(Errno::EINTR) => {}
                    Err(errno) => return Err(errno),
                }
            }
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_many_lines_as_fit_into_a_piece_are_written_at_once() {
        let mut queue = Queue::default();
        let lengths = [10, 2000, 2086, 1, 5000, 4096, 4096];
        lengths.iter().enumerate().for_each(|(source, length)| queue.push(source, vec![b'x'; *length]));
        let (mut batch, mut pieces) = (Batch::default(), Vec::new());
        while !queue.lines.is_empty() {
            queue.fill(&mut batch);
            pieces.push((batch.sources.clone(), batch.text.len()));
        }
        assert_eq!(pieces, [(vec![0, 1, 2], 4096), (vec![3], 1), (vec![4], 5000), (vec![5], 4096), (vec![6], 4096)]);
        assert_eq!(queue.bytes, 0);
    }
}
