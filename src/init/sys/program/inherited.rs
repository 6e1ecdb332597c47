//! Takes over descriptors that this process has inherited.

use std::io;
use std::os::fd::{BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};

use crate::errno::retry;

/// Takes over the descriptor `number`, which this process has inherited, and makes it close-on-exec.
///
/// # Errors
/// `EBADF` if `number` is not open, was taken before, or was opened by this process itself. Inherited descriptors are
/// not close-on-exec, and those that Rust opens always are.
pub fn take(number: RawFd) -> io::Result<OwnedFd> {
    if number < 0 {
        return Err(Errno::EBADF.into());
    }
    // SAFETY: the number is not -1, and the borrow ends within this function, which only asks the kernel about the
    // number. If it is not open, the kernel returns EBADF.
    let borrowed = unsafe { BorrowedFd::borrow_raw(number) };
    let flags = retry(|| fcntl(borrowed, FcntlArg::F_GETFD))?;
    if FdFlag::from_bits_retain(flags).contains(FdFlag::FD_CLOEXEC) {
        return Err(Errno::EBADF.into());
    }
    retry(|| fcntl(borrowed, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC)))?;
    // SAFETY: the descriptor is open, was inherited, and was not taken before (it was not close-on-exec), so nothing
    // else in this process owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(number) })
}
