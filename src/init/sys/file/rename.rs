//! renameat2(2), for which musl has no function.

use std::path::Path;

use nix::NixPath;

use crate::Errno;
use crate::errno::check;

/// Renames `from`, or returns `EEXIST` if `to` exists.
pub fn without_replacing(from: &Path, to: &Path) -> Result<(), Errno> {
    rename(from, to, libc::RENAME_NOREPLACE)
}

/// Swaps two files atomically.
pub fn exchange(one: &Path, other: &Path) -> Result<(), Errno> {
    rename(one, other, libc::RENAME_EXCHANGE)
}

fn rename(from: &Path, to: &Path, flags: libc::c_uint) -> Result<(), Errno> {
    let here = libc::AT_FDCWD;
    // The three `?` are for the conversion of each path, and for the system call.
    from.with_nix_path(|from| {
        to.with_nix_path(|to| {
            // SAFETY: both paths are C strings.
            check(unsafe { libc::syscall(libc::SYS_renameat2, here, from.as_ptr(), here, to.as_ptr(), flags) })
        })
    })???;
    Ok(())
}
