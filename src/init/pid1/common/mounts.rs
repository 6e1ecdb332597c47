//! Tells what is mounted, and whether a file is on a file system that cannot block PID 1.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::stat::{SFlag, fstat};

use sys::Errno;
use sys::file::mount;

/// The kernel's list of mounts. Reading and parsing it takes up to a sixth of the startup time of PID 1. It is the list
/// of this thread, because a thread of a test may have its own mounts.
pub const MOUNTINFO: &str = "/proc/thread-self/mountinfo";

/// Whether another file system is mounted at `path`. False for a mount of the file system that the parent directory is
/// on.
pub fn is_mounted(path: &str) -> bool {
    let device = |path: &Path| fs::symlink_metadata(path).map(|found| found.dev()).ok();
    let path = Path::new(path);
    device(path).is_some_and(|own| path.parent().and_then(device) != Some(own))
}

/// The type of the file `path`, found without blocking; no bits if it does not exist. `None` if it is neither on the
/// mount of the root directory nor on a file system in memory, or if the kernel cannot tell (before Linux 5.6).
pub fn nonblocking_file_type(path: &Path) -> Option<SFlag> {
    /// `RESOLVE_CACHED`: fails instead of asking a file system for a name.
    const CACHED: ResolveFlag = ResolveFlag::from_bits_retain(0x20);
    let how = |resolve| OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(resolve);
    let opened = match openat2(AT_FDCWD, path, how(ResolveFlag::RESOLVE_NO_XDEV)) {
        Err(Errno::EXDEV) => {
            let directory = openat2(AT_FDCWD, path.parent()?, how(CACHED)).ok().filter(mount::is_in_memory)?;
            openat2(&directory, path.file_name()?, how(ResolveFlag::RESOLVE_NO_XDEV))
        }
        opened => opened,
    };
    match opened {
        Ok(file) => fstat(&file).ok().map(|known| SFlag::from_bits_truncate(known.st_mode & SFlag::S_IFMT.bits())),
        Err(Errno::ENOENT) => Some(SFlag::empty()),
        Err(_) => None,
    }
}
