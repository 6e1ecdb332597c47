//! Reads and writes files, and maps memory, in a new process between its clone and its exec. Async-signal-safe. These
//! calls may block on a disk, so PID 1 itself must not make them.

use std::ffi::CStr;

use crate::Errno;
use crate::errno::check;

/// Maps zeroed memory in the new process. It is freed when the process execs or exits.
pub(crate) fn map_zeroed(size: usize) -> Result<&'static mut [u8], Errno> {
    let protection = libc::PROT_READ | libc::PROT_WRITE;
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
    // SAFETY: this is a new private mapping of `size` bytes, which has no other user and is never unmapped.
    unsafe {
        let at = check(libc::syscall(libc::SYS_mmap, 0_usize, size, protection, flags, -1_i64, 0_i64))?;
        Ok(std::slice::from_raw_parts_mut(std::ptr::with_exposed_provenance_mut(at.cast_unsigned() as usize), size))
    }
}

/// Reads the file into `into`, and leaves at least one byte zero. Returns the length of the text, or `EFBIG` if it does
/// not fit.
pub(crate) fn read(path: &CStr, into: &mut [u8]) -> Result<usize, Errno> {
    // O_NONBLOCK: opening a FIFO without a writer must not block.
    let flags = libc::O_RDONLY | libc::O_CLOEXEC | libc::O_NONBLOCK | libc::O_NOCTTY;
    // SAFETY: the path is a C string.
    let fd = check(unsafe { libc::syscall(libc::SYS_openat, libc::AT_FDCWD, path.as_ptr(), flags) })?;

    let mut length = 0;
    let result = loop {
        let Some(unfilled) = into.get_mut(length..).filter(|unfilled| !unfilled.is_empty()) else {
            break Err(Errno::EFBIG);
        };
        // SAFETY: `unfilled` is writable for its length.
        let got = check(unsafe { libc::syscall(libc::SYS_read, fd, unfilled.as_mut_ptr(), unfilled.len()) });
        match got.map(|got| usize::try_from(got).unwrap_or(0)) {
            Ok(0) => break Ok(length),
            Ok(got) => length += got,
            Err(Errno::EINTR) => {}
            Err(errno) => break Err(errno),
        }
    };

    // SAFETY: the descriptor was opened above, and is used nowhere else.
    unsafe { libc::syscall(libc::SYS_close, fd) };
    result
}

/// Writes `text` to the file in one call.
pub(crate) fn write(path: &CStr, text: &[u8]) -> Result<(), Errno> {
    // SAFETY: the path is a C string, `text` is readable for its length; the descriptor is opened and closed here.
    unsafe {
        let fd =
            check(libc::syscall(libc::SYS_openat, libc::AT_FDCWD, path.as_ptr(), libc::O_WRONLY | libc::O_CLOEXEC))?;
        let written = check(libc::syscall(libc::SYS_write, fd, text.as_ptr(), text.len()));
        libc::syscall(libc::SYS_close, fd);
        written.map(drop)
    }
}
