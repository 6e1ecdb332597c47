//! Copies one entry of a directory, with all that restic saves of it.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::time::Instant;

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, openat2, readlinkat};
use nix::sys::stat::{Mode, SFlag, UtimensatFlags, mknod, utimensat};
use nix::sys::time::TimeSpec;

use crate::backup::{pause, sparse};
use base::UnixTime;
use sys::file::xattr;

pub(super) fn changed_at(entry: &Metadata) -> UnixTime {
    UnixTime::from_secs(entry.ctime().try_into().unwrap_or(0))
}

/// A handle of the entry itself, whatever its type. No link is followed: a pod can replace any of its directories by a
/// link to those of the node.
pub(super) fn locate(top: impl AsFd, path: &Path) -> io::Result<File> {
    let path = if path.is_empty() { Path::new(".") } else { path };
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    Ok(openat2(top, path, OpenHow::new().flags(flags).resolve(ResolveFlag::RESOLVE_NO_SYMLINKS))?.into())
}

/// The path by which system calls reach the entry of a handle.
pub(super) fn path_of(handle: &File) -> PathBuf {
    format!("/proc/self/fd/{}", handle.as_raw_fd()).into()
}

/// Whether the error means that an entry was removed or replaced since it was listed.
pub(super) fn has_moved(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP))
}

/// Creates `to` as a copy of the entry that was `listed`. The copy of a directory is empty.
pub(super) fn copy(handle: &File, listed: &Metadata, to: &Path, deadline: Instant) -> io::Result<()> {
    let present = handle.metadata()?;
    if present.ino() != listed.ino() || present.file_type() != listed.file_type() {
        return Err(Errno::ENOENT.into());
    }

    if listed.is_dir() {
        fs::create_dir(to)?;
    } else if listed.is_file() {
        let is_in_time = || if Instant::now() < deadline { Ok(()) } else { Err(pause::too_long()) };
        sparse::copy(&File::open(path_of(handle))?, &File::create_new(to)?, listed.size(), &is_in_time)?;
    } else if listed.is_symlink() {
        symlink(readlinkat(handle, "")?, to)?;
    } else {
        mknod(to, SFlag::from_bits_truncate(listed.mode() & libc::S_IFMT), Mode::empty(), listed.rdev())?;
    }

    // chown clears the set-user-ID bit and the capabilities, so it comes first.
    lchown(to, Some(listed.uid()), Some(listed.gid()))?;
    if !listed.is_symlink() {
        fs::set_permissions(to, Permissions::from_mode(listed.mode()))?;
    }
    if listed.is_dir() || listed.is_file() {
        copy_attributes(&File::open(path_of(handle))?, &File::open(to)?)?;
    }
    set_times(to, listed)
}

pub(super) fn set_times(path: &Path, listed: &Metadata) -> io::Result<()> {
    let modified = TimeSpec::new(listed.mtime(), listed.mtime_nsec());
    Ok(utimensat(AT_FDCWD, path, &modified, &modified, UtimensatFlags::NoFollowSymlink)?)
}

fn copy_attributes(from: &File, to: &File) -> io::Result<()> {
    // Not every file system has extended attributes.
    for name in xattr::names(from).unwrap_or_default() {
        xattr::copy(from, to, &name)?;
    }
    Ok(())
}
