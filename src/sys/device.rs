//! The ioctls of disks and of the watchdog that a machine needs before PID 1.

use std::os::fd::{AsRawFd, BorrowedFd};

use super::{Errno, check};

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
