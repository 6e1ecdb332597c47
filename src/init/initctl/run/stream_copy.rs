//! Writes to a stream of the container without blocking. The container's stderr may never be read: supervisord writes
//! nothing there, and an image may rely on that.

use std::os::fd::RawFd;
use std::time::{Duration, Instant};

use nix::errno::Errno;

use base::text::printable;
use sys::Wait;
use sys::descriptor::SharedFileKind;
use units::logs::reader_pause::MAX_READER_PAUSE;

/// With this much unwritten, programs wait or lines are left out.
const MAX_PENDING_BYTES: usize = 64 << 10;

/// Logs `text`, unless stderr is full.
pub(super) fn warn_without_waiting(text: &str) {
    let _ = SharedFileKind::of(libc::STDERR_FILENO).write(libc::STDERR_FILENO, warning(text).as_bytes());
}

fn warning(text: &str) -> String {
    format!("initctl: warning: {}\n", printable(text))
}

/// The copy of a log on stdout or stderr. A reader that is slow or pauses gets all of it.
pub(super) struct StreamCopy {
    fd: RawFd,
    /// The command that shows what was left out.
    remedy: &'static str,
    kind: SharedFileKind,
    pending: Vec<u8>,
    /// When the reader has last taken bytes, or had none to take.
    last_progress: Instant,
    /// The lines after `pending` that were left out.
    omitted: usize,
}

impl StreamCopy {
    pub fn new(fd: RawFd, remedy: &'static str) -> StreamCopy {
        let kind = SharedFileKind::of(fd);
        StreamCopy { fd, remedy, kind, pending: Vec::new(), last_progress: Instant::now(), omitted: 0 }
    }

    /// How much longer the caller should hold back further bytes, if at all.
    pub fn pause(&self) -> Option<Duration> {
        if self.pending.len() < MAX_PENDING_BYTES {
            return None;
        }

        MAX_READER_PAUSE.checked_sub(self.last_progress.elapsed())
    }

    /// Queues `bytes`, unless the reader has stalled.
    pub fn push(&mut self, bytes: &[u8]) {
        if self.pending.is_empty() {
            self.last_progress = Instant::now();
        }

        if self.pending.len() < MAX_PENDING_BYTES || self.pause().is_some() {
            self.pending.extend_from_slice(bytes);
        } else {
            self.omitted = self.omitted.saturating_add(bytes.iter().filter(|byte| **byte == b'\n').count());
        }
    }

    pub fn is_flushed(&self) -> bool {
        self.pending.is_empty()
    }

    /// Makes `wait` end when [`StreamCopy::flush`] can go on.
    pub fn watch(&self, wait: &mut Wait) {
        if !self.pending.is_empty() {
            wait.watch(self.fd, false, true);
        }
    }

    /// Writes as much as the stream takes now.
    pub fn flush(&mut self) {
        while !self.pending.is_empty() {
            // Programs write to the same pipe, so a piece ends with a line.
            let piece = &self.pending[..self.pending.len().min(libc::PIPE_BUF)];
            let end = piece.iter().rposition(|byte| *byte == b'\n').map_or(piece.len(), |at| at + 1);
            match self.kind.write(self.fd, &piece[..end]) {
                Err(Errno::EAGAIN | Errno::EINTR) => return,
                Ok(0) | Err(_) => return self.pending.clear(),
                Ok(length) => drop(self.pending.drain(..length)),
            }
            self.last_progress = Instant::now();

            if self.omitted > 0 {
                let stream = if self.fd == libc::STDERR_FILENO { "stderr" } else { "stdout" };
                let text = format!("{stream} was not read, and lacks {} lines here; see {}", self.omitted, self.remedy);
                self.pending.extend_from_slice(format!("\n{}", warning(&text)).as_bytes());
                self.omitted = 0;
            }
        }
    }

    /// Writes the rest, for a limited time.
    pub fn finish(&mut self) -> Result<(), Errno> {
        let deadline = self.last_progress + MAX_READER_PAUSE;
        while !self.pending.is_empty()
            && let Some(left) = deadline.checked_duration_since(Instant::now())
        {
            let mut wait = Wait::default();
            self.watch(&mut wait);
            wait.sleep(Some(left))?;
            self.flush();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, pipe};
    use std::os::fd::AsRawFd;

    use super::*;

    #[test]
    fn lines_are_left_out_and_counted_only_after_more_than_a_minute() {
        let (mut reader, writer) = pipe().unwrap();
        let mut copy = StreamCopy::new(writer.as_raw_fd(), "tail");
        while copy.pause().is_none() {
            copy.push(&b"line\n".repeat(1000));
            copy.flush();
        }
        assert!(copy.pause().unwrap().as_secs() >= 60, "{:?}", copy.pause());

        copy.last_progress -= MAX_READER_PAUSE;
        assert_eq!(copy.pause(), None);
        copy.push(b"one\ntwo\n");

        let reading = std::thread::spawn(move || {
            let mut text = String::new();
            reader.read_to_string(&mut text).map(|_| text)
        });
        while !copy.is_flushed() {
            copy.flush();
        }
        drop(writer);
        let text = reading.join().unwrap().unwrap();
        assert!(text.ends_with("line\n\ninitctl: warning: stdout was not read, and lacks 2 lines here; see tail\n"));
    }
}
