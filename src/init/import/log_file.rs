//! A log file that a `supervisord.conf` names.

use serde::{Deserialize, Serialize};

use base::text::hash;

/// A file to which the output of a program is copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogFile {
    /// Its absolute path.
    pub path: String,
    /// The size at which it is rotated; 0 for never.
    pub max_bytes: u64,
    /// The number of rotated files.
    pub backups: u32,
    /// Whether the lines also go to the container's output.
    #[serde(default)]
    pub is_shown: bool,
    /// If the lines also go to syslog, the text before each. It has no colon and no slash.
    pub syslog: Option<String>,
}

impl LogFile {
    pub(crate) fn new(path: String, max_bytes: u64, backups: u32) -> LogFile {
        LogFile { path, max_bytes, backups, is_shown: false, syslog: None }
    }

    /// Parses an argument of `initctl log-files`: `MAX_BYTES:BACKUPS:[show:][syslog=PREFIX:]PATH`.
    pub fn parse(text: &str) -> Option<LogFile> {
        let (settings, path) = text.split_at(text.find('/')?);
        let mut parts = settings.split(':');
        let max_bytes = parts.next()?.parse().ok()?;
        let backups = parts.next()?.parse().ok()?;
        let is_shown = parts.clone().any(|part| part == "show");
        let syslog = parts.find_map(|part| part.strip_prefix("syslog=")).map(str::to_owned);
        Some(LogFile { path: path.to_owned(), max_bytes, backups, is_shown, syslog })
    }

    /// The text that [`LogFile::parse`] reads.
    pub(crate) fn argument(&self) -> String {
        format!("{}:{}:{}", self.max_bytes, self.backups, self.destinations())
    }

    /// All places to which the lines go. Streams share a FIFO if this is the same.
    pub(crate) fn destinations(&self) -> String {
        let syslog = self.syslog.as_ref().map(|prefix| format!("syslog={prefix}:")).unwrap_or_default();
        format!("{}{syslog}{}", if self.is_shown { "show:" } else { "" }, self.path)
    }

    /// The FIFO in `directory` that leads to this file.
    pub fn fifo(&self, directory: &str) -> String {
        format!("{directory}/{:016x}", hash(self.destinations().bytes()))
    }
}
