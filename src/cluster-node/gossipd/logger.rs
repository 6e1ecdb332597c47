//! The log on standard output, in Serf's format: `2026/11/22 21:19:13 [INFO] serf: EventMemberJoin: d1 127.0.0.1`.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::time::{SystemTime, UNIX_EPOCH};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use base::text::printable;
use gossip::rpc::{Level, Line};
use sys::clock;

/// Size limit of a line: `PIPE_BUF`, which a writable pipe takes without blocking.
const MAX_LINE_BYTES: usize = 4096;

#[derive(Debug)]
pub struct Logger {
    /// The lowest level that is written to standard output. Monitors have their own levels.
    pub level: Level,
    /// Number of lines dropped because the pipe was full: the node never waits for the reader of its log.
    lost: u64,
}

impl Logger {
    /// Creates a log that writes lines of this level and higher ones.
    pub const fn new(level: Level) -> Logger {
        Logger { level, lost: 0 }
    }

    /// Adds the time and the level to a text, and writes it if the level is high enough. Returns the line for monitors.
    pub fn write(&mut self, level: Level, text: &str) -> Line {
        // The text may come from another node, and contain control characters.
        let line = format!("{} [{level}] {}", timestamp(), printable(text));
        if level >= self.level {
            self.put(&line);
        }
        Line { level, text: line.into() }
    }

    /// Writes a line to standard output, or drops it if the pipe is full.
    fn put(&mut self, line: &str) {
        let output = io::stdout();
        let mut slots = [PollFd::new(output.as_fd(), PollFlags::POLLOUT)];
        let is_writable = poll(&mut slots, PollTimeout::ZERO).is_ok_and(|ready| ready > 0);
        if !is_writable {
            self.lost += 1;
            return;
        }

        let mut bytes = Vec::with_capacity(line.len() + 1);
        if self.lost > 0 {
            let lost = std::mem::take(&mut self.lost);
            bytes.extend_from_slice(format!("{} [WARN] agent: {lost} lines were lost\n", timestamp()).as_bytes());
        }
        bytes.extend_from_slice(line.as_bytes());
        bytes.truncate(MAX_LINE_BYTES - 1);
        bytes.push(b'\n');
        // A failure of the log cannot be logged.
        drop(output.lock().write_all(&bytes));
    }
}

/// Formats the current local time for a log line.
pub fn timestamp() -> String {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let [year, month, day, hour, minute, second] = clock::local(i64::try_from(since.as_secs()).unwrap_or_default());
    format!("{year:04}/{month:02}/{day:02} {hour:02}:{minute:02}:{second:02}")
}

#[cfg(test)]
mod tests {
    use super::Logger;
    use gossip::rpc::Level;

    #[test]
    fn a_line_has_the_format_of_serf_and_no_control_characters() {
        let line = Logger::new(Level::Err).write(Level::Info, "serf: a \x1b[31m\nb");
        let text = line.text.to_string();

        assert!(text.ends_with(" [INFO] serf: a ?[31m?b"), "{text}");
        assert!(text.starts_with("20"), "{text}");
        assert_eq!(text.as_bytes()[4], b'/', "{text}");
        assert_eq!(text.as_bytes()[19], b' ', "{text}");
    }
}
