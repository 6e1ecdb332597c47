//! Converts the results of system calls to errors.

use std::os::fd::{FromRawFd, OwnedFd, RawFd};

use nix::errno::Errno;

/// Converts the result -1 of a libc call to the error in errno.
pub(crate) fn check(result: libc::c_long) -> Result<libc::c_long, Errno> {
    if result == -1 { Err(Errno::last()) } else { Ok(result) }
}

/// Returns the descriptor that a system call has opened, or its error.
///
/// # Safety
/// Nothing else owns the descriptor.
pub(crate) unsafe fn owned_fd(result: libc::c_long) -> Result<OwnedFd, Errno> {
    let number = RawFd::try_from(check(result)?).map_err(|_| Errno::EBADF)?;
    // SAFETY: the caller guarantees this.
    Ok(unsafe { OwnedFd::from_raw_fd(number) })
}

/// Makes a call that does not block, and repeats it once if it fails, because no other code tries it again. ESRCH,
/// ECHILD, EPERM and EINVAL are returned at once: they would only occur again.
pub(crate) fn retry<T>(mut call: impl FnMut() -> Result<T, Errno>) -> Result<T, Errno> {
    match call() {
        Err(errno) if ![Errno::ESRCH, Errno::ECHILD, Errno::EPERM, Errno::EINVAL].contains(&errno) => call(),
        result => result,
    }
}
