//! What the units of the appliance learn from PID 1: its status document, and the reason for a stop.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use units::control::Status;
use units::control::status::RUNTIME_DIR;

/// The inode and the ctime of a file, which change when it is replaced.
pub type FileStamp = (u64, i64, i64);

/// The path of PID 1's status document.
pub fn status_path() -> PathBuf {
    Path::new(RUNTIME_DIR).join("status.json")
}

/// The status that PID 1 has last written. It writes each change within 100 ms.
pub fn status() -> Option<Status> {
    serde_json::from_slice(&fs::read(status_path()).ok()?).ok()
}

/// The stamp of a file; `None` if it is missing.
pub fn stamp(path: &Path) -> Option<FileStamp> {
    fs::metadata(path).ok().map(|file| (file.ino(), file.ctime(), file.ctime_nsec()))
}

/// In the `stop` command of a unit: whether the whole machine shuts down.
pub fn is_shutdown() -> bool {
    std::env::var_os("CLUSTEROS_STOP").is_some_and(|cause| cause == "shutdown")
}
