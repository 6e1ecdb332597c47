//! The ioctls of disks, file systems and the watchdog that only a machine needs.

use std::os::fd::{AsRawFd, BorrowedFd};

use crate::Errno;
use crate::errno::check;

/// Has the kernel read the partition table of a whole disk again.
///
/// # Errors
/// `EBUSY`: a partition of it is open or mounted.
pub fn reread_partitions(disk: BorrowedFd<'_>) -> Result<(), Errno> {
    /// `BLKRRPART` (linux/fs.h).
    const REREAD: libc::Ioctl = libc::_IO(0x12, 95);
    // SAFETY: the descriptor is open, and the request takes no argument.
    check(unsafe { libc::ioctl(disk.as_raw_fd(), REREAD) }.into()).map(drop)
}

/// Sets the time after which a watchdog that is not fed resets the machine.
///
/// # Errors
/// `EINVAL`: the hardware cannot count that long; `EOPNOTSUPP`: its timeout is fixed.
pub fn set_watchdog_timeout(watchdog: BorrowedFd<'_>, mut seconds: libc::c_int) -> Result<(), Errno> {
    /// `WDIOC_SETTIMEOUT` (linux/watchdog.h).
    const SET_TIMEOUT: libc::Ioctl = libc::_IOWR::<libc::c_int>(b'W' as u32, 6);
    // SAFETY: the descriptor is open, and the kernel reads and writes one int.
    check(unsafe { libc::ioctl(watchdog.as_raw_fd(), SET_TIMEOUT, &raw mut seconds) }.into()).map(drop)
}

/// Flushes the file system of `file`, and has all its writers wait until [`thaw_file_system`].
///
/// # Errors
/// `EBUSY`: it is frozen already; `EOPNOTSUPP`: it cannot be frozen.
pub fn freeze_file_system(file: BorrowedFd<'_>) -> Result<(), Errno> {
    /// `FIFREEZE` (linux/fs.h).
    const FREEZE: libc::Ioctl = libc::_IOWR::<libc::c_int>(b'X' as u32, 119);
    // SAFETY: the descriptor is open, and the kernel ignores the argument.
    check(unsafe { libc::ioctl(file.as_raw_fd(), FREEZE, 0) }.into()).map(drop)
}

/// Ends the freeze of the file system of `file`.
///
/// # Errors
/// `EINVAL`: it is not frozen.
pub fn thaw_file_system(file: BorrowedFd<'_>) -> Result<(), Errno> {
    /// `FITHAW` (linux/fs.h).
    const THAW: libc::Ioctl = libc::_IOWR::<libc::c_int>(b'X' as u32, 120);
    // SAFETY: the descriptor is open, and the kernel ignores the argument.
    check(unsafe { libc::ioctl(file.as_raw_fd(), THAW, 0) }.into()).map(drop)
}
