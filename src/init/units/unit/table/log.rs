//! `log`: the destination of a unit's output.

/// `log`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Log {
    /// Through `logd`, to standard output and to files.
    File {
        /// The size in bytes at which a file is rotated.
        size: u64,
        /// The number of rotated files that are kept.
        keep: u16,
        /// Lines go to standard output without the unit's name as a prefix (`prefix = false`).
        bare: bool,
    },
    /// To the standard output and error of PID 1.
    Inherit,
    /// To `/dev/null`.
    Null,
}

impl Default for Log {
    /// 4 MiB and three rotated files: a day of a chatty service, and at most 16 MiB a unit on a small disk.
    fn default() -> Log {
        Log::File { size: 4 << 20, keep: 3, bare: false }
    }
}
