//! Writes lines to standard output, which may be stuck. Lines go into a queue of limited size, and a thread writes
//! them. Each write has as many lines as fit into an atomic write to a pipe, so that they do not interleave with those
//! of other writers. A line that no log file has is not dropped while the reader keeps up: its caller waits.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{io, thread};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::layout::{Layout, Stream};
use crate::own_messages::now;
use units::logs::line::Line;

/// The capacity of the queue in bytes, with `LINE_OVERHEAD_BYTES` for each line. Further lines are dropped.
const QUEUE_BYTES: usize = 1 << 20;
/// From this size of the queue on, lines that no log file has wait until it has shrunk by half. The rest of the queue
/// stays free for the other lines.
const BACKPRESSURE_BYTES: usize = QUEUE_BYTES / 2;
/// A reader that takes longer for that does not keep up. It must not stop the units, so their lines are dropped.
const BACKPRESSURE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pieces of a long line without a prefix are joined up to this length.
const MAX_BARE_LINE_BYTES: usize = QUEUE_BYTES;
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

/// Whether the log file has a line, too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum InFile {
    Yes,
    No,
}

/// Writes lines to standard output and standard error.
#[derive(Debug)]
pub struct StdoutWriter {
    shared: Arc<Shared>,
    /// By source, the pieces so far of a long line without a prefix.
    long_lines: BTreeMap<usize, (Vec<u8>, InFile)>,
}

/// What the callers and the writing thread share.
#[derive(Debug)]
struct Shared {
    layout: Layout,
    queue: Mutex<Queue>,
    /// Notified when something was queued or written.
    changed: Condvar,
}

/// Where a line comes from, by the index of its source, and whether the log file has it.
type Origin = (usize, InFile);

/// The lines to write, and what is known of dropped lines.
#[derive(Debug, Default)]
struct Queue {
    lines: VecDeque<(Origin, Vec<u8>)>,
    bytes: usize,
    /// The number of dropped lines, since they were last reported.
    dropped: BTreeMap<Origin, u64>,
    /// Whether the reader has not kept up, and the queue was not empty since. No caller waits for such a reader.
    is_behind: bool,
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
    /// Starts the thread that writes.
    ///
    /// # Errors
    /// The kernel refuses to create a thread.
    pub fn open(layout: Layout) -> io::Result<StdoutWriter> {
        let shared = Arc::new(Shared { layout, queue: Mutex::default(), changed: Condvar::new() });
        let writer = Arc::clone(&shared);
        thread::Builder::new().name("stdout".into()).spawn(move || writer.run())?;
        Ok(StdoutWriter { shared, long_lines: BTreeMap::new() })
    }

    /// Whether the lines of `source` are shown without a prefix.
    pub fn is_bare(&self, source: usize) -> bool {
        self.shared.layout.is_bare(source)
    }

    /// Queues lines of `source`, which were read `millis` after the Unix epoch. Drops and counts those that do not fit.
    /// If they are in no file, first waits for a reader that keeps up.
    pub fn show<'a>(&mut self, source: usize, millis: u64, lines: impl Iterator<Item = Line<'a>>, in_file: InFile) {
        let layout = &self.shared.layout;
        for line in lines {
            let begun = self.long_lines.remove(&source);
            if begun.is_none() && !(line.goes_on && layout.is_bare(source)) {
                self.shared.add((source, in_file), layout.format(source, millis, line));
                continue;
            }
            let (mut text, earlier) = begun.unwrap_or((Vec::new(), in_file));
            text.extend_from_slice(line.text);
            let in_file = in_file.max(earlier);
            if line.goes_on && text.len() < MAX_BARE_LINE_BYTES {
                self.long_lines.insert(source, (text, in_file));
            } else {
                self.shared.add((source, in_file), layout.format(source, millis, Line { text: &text, ..line }));
            }
        }
        self.shared.changed.notify_all();
    }

    /// Waits until everything is written, or until nothing was written for as long as `timeout`. Returns whether
    /// everything is written.
    pub fn finish(&mut self, timeout: Duration) -> bool {
        for (source, (text, in_file)) in take(&mut self.long_lines) {
            let piece = Line { text: &text, goes_on: true };
            self.shared.add((source, in_file), self.shared.layout.format(source, now(), piece));
        }
        self.shared.changed.notify_all();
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

    /// Queues a line, or drops it. The caller wakes the thread after its last line.
    fn add(&self, origin: Origin, text: Vec<u8>) {
        let mut queue = self.lock();
        if origin.1 == InFile::No && queue.bytes > BACKPRESSURE_BYTES && !queue.is_behind {
            self.changed.notify_all();
            let (after, waited) = self
                .changed
                .wait_timeout_while(queue, BACKPRESSURE_TIMEOUT, |queue| queue.bytes > BACKPRESSURE_BYTES / 2)
                .unwrap_or_else(PoisonError::into_inner);
            queue = after;
            queue.is_behind = waited.timed_out();
        }
        if queue.full && queue.bytes <= QUEUE_BYTES / 2 {
            self.report(&mut queue);
        }
        if queue.full || queue.bytes >= QUEUE_BYTES {
            return queue.drop_line(origin);
        }
        // The thread starts on a large turn before its last line is queued.
        let fills_batch = queue.bytes < MAX_BATCH_BYTES && queue.bytes + cost(&text) >= MAX_BATCH_BYTES;
        queue.push(origin, text);
        drop(queue);
        if fills_batch {
            self.changed.notify_all();
        }
    }

    /// The loop of the thread: writes the queued lines.
    fn run(&self) {
        let mut batch = Batch::default();
        loop {
            let mut queue = self.lock();
            queue.writing = false;
            queue.is_behind &= !queue.lines.is_empty();
            self.changed.notify_all();
            if queue.lines.is_empty() && queue.full {
                self.report(&mut queue);
            }
            let mut queue =
                self.changed.wait_while(queue, |queue| queue.lines.is_empty()).unwrap_or_else(PoisonError::into_inner);
            queue.fill(&mut batch, &self.layout);
            queue.writing = true;
            drop(queue);
            let outcome = match batch.stream {
                Stream::Stdout => write(io::stdout().as_fd(), &batch.text),
                Stream::Stderr => write(io::stderr().as_fd(), &batch.text),
            };
            let mut queue = self.lock();
            match outcome {
                Ok(()) => queue.written += 1,
                Err(errno) => queue.refuse(&batch, errno),
            }
            // After a failed write, the next successful one reports how many lines are missing.
            if outcome.is_ok() && !queue.full && !queue.dropped.is_empty() {
                self.report(&mut queue);
            }
        }
    }

    /// Queues a warning for each source that has dropped lines.
    fn report(&self, queue: &mut Queue) {
        queue.full = false;
        let (own, cause) = (self.layout.own(), take(&mut queue.cause));
        for ((source, in_file), count) in take(&mut queue.dropped) {
            let (name, lines) = (self.layout.name(source), if count == 1 { "line" } else { "lines" });
            let next = match in_file {
                InFile::Yes => "the log file has them",
                InFile::No => "they are lost, as no log file could be written",
            };
            let text = format!("warning: unable to show {count} {lines} of {name}: {cause}; {next}");
            let line = Line { text: text.as_bytes(), goes_on: false };
            queue.push((own, InFile::No), self.layout.format(own, now(), line));
        }
    }
}

/// Lines that are written at once, and the origin of each.
#[derive(Debug, Default)]
struct Batch {
    stream: Stream,
    text: Vec<u8>,
    origins: Vec<Origin>,
}

/// The memory that a queued line takes.
const fn cost(text: &[u8]) -> usize {
    text.len() + LINE_OVERHEAD_BYTES
}

impl Queue {
    /// Moves the first line into `batch`, and the lines after it that still fit and go to the same stream.
    fn fill(&mut self, batch: &mut Batch, layout: &Layout) {
        batch.text.clear();
        batch.origins.clear();
        while let Some(((source, _), next)) = self.lines.front()
            && let stream = layout.stream(*source)
            && (batch.text.is_empty() || stream == batch.stream && batch.text.len() + next.len() <= MAX_BATCH_BYTES)
            && let Some((origin, text)) = self.lines.pop_front()
        {
            self.bytes -= cost(&text);
            batch.stream = stream;
            batch.text.extend_from_slice(&text);
            batch.origins.push(origin);
        }
    }

    fn push(&mut self, origin: Origin, text: Vec<u8>) {
        self.bytes += cost(&text);
        self.lines.push_back((origin, text));
    }

    /// Counts a line for which the queue has no space. Further lines are dropped until the queue is half empty.
    fn drop_line(&mut self, origin: Origin) {
        self.full = true;
        "standard output was too slow".clone_into(&mut self.cause);
        *self.dropped.entry(origin).or_default() += 1;
    }

    /// Counts the lines of a batch that could not be written.
    fn refuse(&mut self, batch: &Batch, errno: Errno) {
        // A report would go to standard error, too, and fail again after each write to standard output.
        if batch.stream == Stream::Stderr {
            return;
        }
        self.cause = format!("standard output refused them: {}", errno.desc());
        batch.origins.iter().for_each(|origin| *self.dropped.entry(*origin).or_default() += 1);
    }

    /// Whether every line is written, and every dropped line is reported.
    fn is_flushed(&self) -> bool {
        self.lines.is_empty() && !self.writing && !self.full
    }
}

/// Writes all of `text`. One write is enough, unless the reader is slow and the descriptor is non-blocking, as another
/// process that shares it may have made it.
fn write(target: BorrowedFd<'_>, mut text: &[u8]) -> Result<(), Errno> {
    while !text.is_empty() {
        match nix::unistd::write(target, text) {
            Ok(count) => text = text.get(count..).unwrap_or_default(),
            Err(Errno::EINTR) => {}
            Err(Errno::EAGAIN) => {
                let mut writable = [PollFd::new(target, PollFlags::POLLOUT)];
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
        lengths.iter().enumerate().for_each(|(source, length)| queue.push((source, InFile::Yes), vec![b'x'; *length]));
        let (mut batch, mut pieces) = (Batch::default(), Vec::new());
        while !queue.lines.is_empty() {
            queue.fill(&mut batch, &Layout::new(Vec::new(), false, None));
            pieces.push((batch.origins.iter().map(|(source, _)| *source).collect::<Vec<_>>(), batch.text.len()));
        }
        assert_eq!(pieces, [(vec![0, 1, 2], 4096), (vec![3], 1), (vec![4], 5000), (vec![5], 4096), (vec![6], 4096)]);
        assert_eq!(queue.bytes, 0);
    }
}
