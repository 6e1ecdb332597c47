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

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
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

/// Whether `path` leads to the open `file`.
pub fn is_same_file(file: &File, path: &Path) -> bool {
    let id = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
    match (file.metadata(), fs::symlink_metadata(path)) {
        (Ok(open), Ok(at_path)) => id(open) == id(at_path),
        _ => false,
    }
}
