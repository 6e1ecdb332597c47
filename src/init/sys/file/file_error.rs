//! Explains why a file could not be read, where the errno alone misleads.

use std::io;
use std::path::Path;

use base::logging::reason;

/// Why the file at `path` was not found, if it is a dangling link.
pub fn dangling(path: &Path, error: &io::Error) -> Option<String> {
    let target = std::fs::read_link(path).ok()?;
    if error.kind() != io::ErrorKind::NotFound {
        return None;
    }
    Some(format!("it is a link to {}, and nothing is there", target.display()))
}

/// Why the file at `path` could not be read, as a clause.
pub fn unreadable(path: &Path, error: &io::Error) -> String {
    dangling(path, error).unwrap_or_else(|| reason(error))
}
