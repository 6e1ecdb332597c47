//! Writes to standard output.

use std::io::{self, Write};
use std::os::fd::{AsRawFd, RawFd};

use nix::sys::stat::{SFlag, fstat};

use crate::exit_code::{Error, FAILURE, OK};
use base::logging::reason;

/// Writes `text` to standard output. If the reader has closed the pipe, ends the command with exit code 0.
pub(crate) fn print(text: impl AsRef<[u8]>) -> Result<(), Error> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_ref()).and_then(|()| out.flush()).map_err(|cause| match cause.kind() {
        io::ErrorKind::BrokenPipe => Error::new(OK, String::new()),
        _ => Error::new(
            FAILURE,
            format!("unable to write to standard output: {}; the rest is not shown", reason(&cause)),
        ),
    })
}

/// Prints `text`, and returns the exit code for success.
pub(crate) fn print_ok(text: &str) -> Result<u8, Error> {
    print(text).map(|()| OK)
}

/// The descriptor of standard output, if it is a pipe. A command that waits for events also polls it, and exits when
/// the pipe has no reader.
pub(crate) fn stdout_pipe() -> Option<RawFd> {
    let out = io::stdout();
    let pipe = fstat(&out).is_ok_and(|stat| stat.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFIFO.bits());
    pipe.then(|| out.as_raw_fd())
}
