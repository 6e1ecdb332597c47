//! Makes the kernel report that a file of a directory was removed, or has got another owner or mode.

use std::fs::File;
use std::os::fd::AsRawFd;

use crate::Errno;
use crate::errno::check;

/// Makes the kernel send SIGIO to this process whenever a file is removed from `directory` or renamed, and whenever the
/// owner or mode of `directory` or of a file in it changes. This ends when `directory` is closed. It uses dnotify, because
/// inotify has only 128 instances for each user of a machine, which all its containers share.
///
/// # Errors
/// `EINVAL` if the kernel does not support dnotify.
pub fn watch_damage(directory: &File) -> Result<(), Errno> {
    const DN_DELETE: libc::c_ulong = 0x8;
    const DN_ATTRIB: libc::c_ulong = 0x20;
    const DN_MULTISHOT: libc::c_ulong = 0x8000_0000;
    // SAFETY: a plain number; no memory is passed.
    check(unsafe { libc::fcntl(directory.as_raw_fd(), libc::F_NOTIFY, DN_DELETE | DN_ATTRIB | DN_MULTISHOT) }.into())
        .map(drop)
}
