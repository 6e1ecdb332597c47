//! Loads kernel modules.

use std::ffi::CStr;
use std::os::fd::{AsRawFd, BorrowedFd};

use crate::Errno;
use crate::errno::check;

/// `MODULE_INIT_COMPRESSED_FILE` (linux/module.h, since Linux 5.17): the kernel decompresses the file itself.
const COMPRESSED: libc::c_int = 4;

/// Loads the module in `file`, and waits until it is initialized.
///
/// # Errors
/// `EEXIST`: the module is loaded already; `EPERM`: we lack `CAP_SYS_MODULE`, or the kernel accepts no more modules;
/// `ENOENT`: a module that it needs is not loaded; `ENOEXEC`: the module was built for another kernel; with
/// `compressed`, `EOPNOTSUPP` or `EINVAL`: the kernel cannot decompress it.
pub fn load(file: BorrowedFd<'_>, parameters: &CStr, compressed: bool) -> Result<(), Errno> {
    let flags = if compressed { COMPRESSED } else { 0 };
    // SAFETY: the descriptor is open and the string ends in NUL; the kernel copies both.
    let result = unsafe { libc::syscall(libc::SYS_finit_module, file.as_raw_fd(), parameters.as_ptr(), flags) };
    check(result).map(drop)
}
