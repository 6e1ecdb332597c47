//! The error that ends a command, and the exit codes.

use std::fmt;
use std::io::ErrorKind;
use std::path::Path;

/// Exit code for an unusable configuration: trying again does not help.
pub const EXIT_CONFIG: u8 = 78;

/// Exit code for an internal error or a missing resource of the system: trying again may help.
pub const EXIT_INTERNAL: u8 = 70;

pub const EXIT_USAGE: u8 = 64;

/// The error that ended a command.
#[derive(Clone, Debug)]
pub struct Failure {
    pub code: u8,
    /// The message, as `unable to VERB OBJECT: CAUSE; NEXT STEP`.
    pub text: String,
}

impl Failure {
    /// An unusable configuration.
    pub fn configuration(text: impl Into<String>) -> Failure {
        Failure { code: EXIT_CONFIG, text: text.into() }
    }

    /// A request that is refused, or that has failed: exit code 1.
    pub fn failed(text: impl Into<String>) -> Failure {
        Failure { code: 1, text: text.into() }
    }

    pub fn usage(text: impl Into<String>) -> Failure {
        Failure { code: EXIT_USAGE, text: text.into() }
    }

    /// An internal error or a missing resource of the system.
    pub fn internal(text: impl Into<String>) -> Failure {
        Failure { code: EXIT_INTERNAL, text: text.into() }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text)
    }
}

/// Drops the exit code, which only a command needs.
impl From<Failure> for base::Error {
    fn from(failure: Failure) -> base::Error {
        failure.text.into()
    }
}

/// The error for an unreadable file. If the file itself is wrong, this is a configuration error that ends with
/// `advice`. Otherwise the cause is the present state of the system, and the supervisor tries again.
pub fn unreadable(path: &Path, error: &std::io::Error, advice: &str) -> Failure {
    let is_bad_file =
        matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::InvalidData | ErrorKind::FileTooLarge);
    if is_bad_file || error.raw_os_error() == Some(libc::ELOOP) {
        return Failure::configuration(format!("unable to read {}: {error}; {advice}", path.display()));
    }
    let next = if error.kind() == ErrorKind::PermissionDenied { "run as root" } else { "trying again" };
    Failure::internal(format!("unable to read {}: {error}; {next}", path.display()))
}

/// The error for a file that cannot be written, with advice that fits the cause.
pub fn unwritable(path: &Path, error: &std::io::Error) -> Failure {
    let advice = match error.kind() {
        ErrorKind::ReadOnlyFilesystem | ErrorKind::StorageFull => "mount a writable volume there",
        ErrorKind::PermissionDenied => "run as root",
        _ => "trying again",
    };
    Failure::internal(format!("unable to write {}: {error}; {advice}", path.display()))
}

/// Whether the error is a shortage of disk space, descriptors or memory, or an I/O error. These may disappear without
/// intervention.
pub fn is_temporary(error: &std::io::Error) -> bool {
    let temporary_errors = [libc::ENOSPC, libc::EDQUOT, libc::EIO, libc::EMFILE, libc::ENFILE, libc::ENOMEM];
    error.raw_os_error().is_some_and(|number| temporary_errors.contains(&number))
}
