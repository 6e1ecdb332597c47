//! Files and directories: locks, mounts, and the files that the kernel generates.

pub mod dnotify;
pub mod file_error;
pub mod kernel_files;
pub mod lock;
pub mod mount;
pub mod own_directory;
pub mod rename;
pub mod safe_directory;
pub mod xattr;

use std::fs::File;
use std::io;
use std::path::Path;

use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;

/// Gets a handle on `path` by `O_PATH`, without opening the file. `flags` are further `O_` flags.
///
/// std's `custom_flags` would drop `O_PATH` under musl, which counts it as an access mode.
pub fn open_handle(path: &Path, flags: i32) -> io::Result<File> {
    let flags = OFlag::O_PATH | OFlag::O_CLOEXEC | OFlag::from_bits_retain(flags);
    Ok(crate::errno::retry(|| open(path, flags, Mode::empty()))?.into())
}
