//! Queries a terminal, and detaches from the controlling terminal.

use std::os::fd::RawFd;

use crate::signal::{self, SignalSet};

/// Whether `fd` is our controlling terminal, and our process group is in its foreground. In a pid namespace in which
/// neither group is visible, both group ids are 0.
pub fn is_foreground(fd: RawFd) -> bool {
    // SAFETY: these calls only ask about a descriptor and a process.
    unsafe { libc::isatty(fd) == 1 && libc::tcgetpgrp(fd) == libc::getpgrp() }
}

/// Makes our process group the foreground group of the terminal `fd`, if `group` is that now. SIGTTOU must be blocked.
pub fn take_foreground_from(fd: RawFd, group: i32) {
    // SAFETY: these calls take only a descriptor and a process group.
    unsafe {
        if libc::tcgetpgrp(fd) == group {
            libc::tcsetpgrp(fd, libc::getpgrp());
        }
    }
}

/// Detaches from the controlling terminal `fd`. The kernel then sends us SIGHUP and SIGCONT. These are consumed, and
/// returned.
pub fn detach(fd: RawFd) -> SignalSet {
    const SENT: SignalSet = SignalSet::of(&[libc::SIGHUP, libc::SIGCONT]);
    let before = signal::pending();
    // SAFETY: no memory is passed.
    if unsafe { libc::ioctl(fd, libc::TIOCNOTTY) } != 0 {
        return SignalSet::EMPTY;
    }
    // A signal that was pending before is meant for the command.
    signal::consume_pending(SignalSet(SENT.0 & !before.0))
}

/// The number of columns and rows of the terminal `fd`; `None` if it is not a terminal, or does not report them.
pub fn size(fd: impl std::os::fd::AsFd) -> Option<(usize, usize)> {
    use std::os::fd::AsRawFd;

    let mut size = libc::winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the kernel writes a `winsize` to `size`.
    crate::errno::check(unsafe { libc::ioctl(fd.as_fd().as_raw_fd(), libc::TIOCGWINSZ, &raw mut size) }.into()).ok()?;
    if size.ws_col == 0 || size.ws_row == 0 {
        return None;
    }
    Some((size.ws_col.into(), size.ws_row.into()))
}
