//! Serf's five log levels, and a line of its log.

use std::fmt;
use std::sync::Arc;

/// A log level, the least severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// `[TRACE]`
    Trace,
    /// `[DEBUG]`
    Debug,
    /// `[INFO]`
    Info,
    /// `[WARN]`
    Warn,
    /// `[ERR]`
    Err,
}

impl Level {
    const ALL: [Level; 5] = [Level::Trace, Level::Debug, Level::Info, Level::Warn, Level::Err];

    /// The name of the level in a log line, without the brackets.
    pub const fn as_str(self) -> &'static str {
        match self {
            Level::Trace => "TRACE",
            Level::Debug => "DEBUG",
            Level::Info => "INFO",
            Level::Warn => "WARN",
            Level::Err => "ERR",
        }
    }

    /// Parses the name of a level, ignoring case.
    pub fn parse(word: &str) -> Option<Level> {
        Level::ALL.into_iter().find(|level| level.as_str().eq_ignore_ascii_case(word))
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A log line without its newline: `2026/11/22 21:19:13 [INFO] serf: EventMemberJoin: d1 127.0.0.1`.
#[derive(Clone, Debug)]
pub struct Line {
    pub level: Level,
    /// The whole line.
    pub text: Arc<str>,
}

#[cfg(test)]
mod tests {
    use super::Level;

    #[test]
    fn a_level_is_parsed_in_any_case() {
        assert_eq!(Level::parse("warn"), Some(Level::Warn));
        assert_eq!(Level::parse("ERR"), Some(Level::Err));
        assert_eq!(Level::parse("error"), None);
        assert!(Level::Trace < Level::Debug);
        assert!(Level::Warn < Level::Err);
    }
}
