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
}

impl LogFile {
    /// Parses an argument of `initctl log-files`: `MAX_BYTES:BACKUPS:PATH`.
    pub fn parse(text: &str) -> Option<LogFile> {
        let mut parts = text.splitn(3, ':');
        let (max_bytes, backups) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        Some(LogFile { path: parts.next()?.to_owned(), max_bytes, backups })
    }

    /// The FIFO in `directory` that leads to this file.
    pub fn fifo(&self, directory: &str) -> String {
        format!("{directory}/{:016x}", hash(self.path.bytes()))
    }
}
