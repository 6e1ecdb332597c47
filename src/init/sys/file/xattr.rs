//! Extended attributes, which include the ACLs. Neither std nor nix has calls for them.

use std::ffi::{CStr, CString};
use std::fs::File;
use std::os::fd::AsRawFd;

use crate::Errno;
use crate::errno::check;

/// The kernel's limit for a value, and for the list of names.
const MAX_BYTES: usize = 64 * 1024;

/// The names of the attributes of `file` that the caller may see.
pub fn names(file: &File) -> Result<Vec<CString>, Errno> {
    let mut list = vec![0_u8; MAX_BYTES];
    // SAFETY: the kernel writes at most `list.len()` bytes.
    let length = unsafe { libc::flistxattr(file.as_raw_fd(), list.as_mut_ptr().cast(), list.len()) };
    list.truncate(usize::try_from(length).map_err(|_| Errno::last())?);

    let names = list.split_inclusive(|byte| *byte == 0).filter_map(|name| CStr::from_bytes_with_nul(name).ok());
    Ok(names.map(CStr::to_owned).collect())
}

/// Gives `to` the value that the attribute `name` of `from` has.
pub fn copy(from: &File, to: &File, name: &CStr) -> Result<(), Errno> {
    let mut value = vec![0_u8; MAX_BYTES];
    // SAFETY: `name` is a C string, and the kernel writes at most `value.len()` bytes.
    let length = unsafe { libc::fgetxattr(from.as_raw_fd(), name.as_ptr(), value.as_mut_ptr().cast(), value.len()) };
    value.truncate(usize::try_from(length).map_err(|_| Errno::last())?);

    // SAFETY: `name` is a C string, and the kernel reads `value.len()` bytes.
    let result = unsafe { libc::fsetxattr(to.as_raw_fd(), name.as_ptr(), value.as_ptr().cast(), value.len(), 0) };
    check(result.into()).map(drop)
}
