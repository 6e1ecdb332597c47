//! Creates the `folders` of a unit in its new process, between clone and exec. Async-signal-safe.
//!
//! A service that replaces a directory by a link could get the directory behind the link. So PID 1's privileges apply
//! only as long as no other user can replace a directory in the path. After that no link is followed, no owner is
//! changed, and the process acts as the user of the unit, which can do no more than the unit itself.

use std::ffi::{CStr, CString};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use super::child_io::map_zeroed;
use crate::Errno;
use crate::errno::{check, owned_fd};
use units::unit::table::attributes::Directory;

/// The maximum number of symlinks in a path, as in the kernel.
const MAX_SYMLINKS: u32 = 40;
/// The maximum length of a path with its zero byte, as in the kernel.
const MAX_PATH_BYTES: usize = 4096;

/// The state of the walk along a path.
struct PathWalk {
    user: u32,
    group: u32,
    /// The supplementary groups in the kernel's format; `None` for the present ones.
    groups: Option<&'static [u8]>,
    /// Whether another user can replace a directory in the part of the path walked so far.
    untrusted: bool,
    /// The last directory was created.
    created: bool,
    /// The number of links that may still follow.
    links: u32,
}

/// Creates `directory` and its missing parents, and changes its owner to `user` and `group`. An existing one keeps its
/// contents. `groups`: the supplementary groups of the unit, if they are not those of PID 1.
///
/// Returns the kernel's error if the directory exists, but keeps another owner or mode. A volume is often like that,
/// and is usable if [`is_writable`] holds for it.
///
/// # Errors
/// Where another user can replace a directory: `ELOOP` for a link, `EPERM` if the directory belongs to another user.
pub(crate) fn create(
    directory: &Directory<CString>,
    user: u32,
    group: u32,
    groups: Option<&'static [u8]>,
) -> Result<Option<Errno>, Errno> {
    let own_groups = groups.map(|_| current_groups()).transpose()?;
    let mut walk = PathWalk { user, group, groups, untrusted: false, created: false, links: MAX_SYMLINKS };
    let root = open(libc::AT_FDCWD, c"/", libc::O_PATH);
    let result = root
        .and_then(|root| walk.enter(root, directory.path.as_bytes()))
        .and_then(|at| walk.set_owner_and_mode(&at, directory.mode));
    if walk.untrusted {
        // SAFETY: both always succeed.
        let (user, group) = unsafe { (libc::geteuid(), libc::getegid()) };
        set_fs_identity(user, group, own_groups);
    }
    result
}

/// Whether this process can create files in `directory`. It must have the unit's user and groups by now.
pub(crate) fn is_writable(directory: &Directory<CString>) -> bool {
    let path = directory.path.as_ptr();
    let wanted = libc::W_OK | libc::X_OK;
    // SAFETY: the path is a C string.
    check(unsafe { libc::syscall(libc::SYS_faccessat, libc::AT_FDCWD, path, wanted) }).is_ok()
}

impl PathWalk {
    /// Opens the directory `path` below `at`, and creates what is missing.
    fn enter(&mut self, mut at: OwnedFd, path: &[u8]) -> Result<OwnedFd, Errno> {
        let text = map_zeroed(MAX_PATH_BYTES)?;
        for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
            text.fill(0);
            text.iter_mut().zip(name).for_each(|(to, from)| *to = *from);
            let name = CStr::from_bytes_until_nul(text).map_err(|_| Errno::ENAMETOOLONG)?;

            let parent = stat(&at)?;
            let is_protected = has_trusted_owner(&parent) && parent.st_mode & (libc::S_IWGRP | libc::S_IWOTH) == 0;
            // With this bit only the owner of a directory can replace it.
            let is_sticky = has_trusted_owner(&parent) && parent.st_mode & libc::S_ISVTX != 0;
            if !is_protected && !is_sticky {
                self.drop_privileges();
            }

            let next = match open(at.as_raw_fd(), name, libc::O_PATH) {
                Err(Errno::ENOENT) => {
                    // SAFETY: the name is a C string.
                    let mkdir_result =
                        unsafe { libc::syscall(libc::SYS_mkdirat, at.as_raw_fd(), name.as_ptr(), 0o755) };
                    self.created = check(mkdir_result).is_ok();
                    check(mkdir_result).or_else(|errno| if errno == Errno::EEXIST { Ok(0) } else { Err(errno) })?;
                    open(at.as_raw_fd(), name, libc::O_PATH)?
                }
                next => {
                    self.created = false;
                    next?
                }
            };

            let status = stat(&next)?;
            if !is_protected && !has_trusted_owner(&status) {
                self.drop_privileges();
            }

            at = match status.st_mode & libc::S_IFMT {
                libc::S_IFDIR => next,
                libc::S_IFLNK => self.follow(at, &next)?,
                _ => return Err(Errno::ENOTDIR),
            };
        }

        Ok(at)
    }

    /// Follows `link`, which is in the directory `at`. The directories in its target are checked, too.
    fn follow(&mut self, at: OwnedFd, link: &OwnedFd) -> Result<OwnedFd, Errno> {
        if self.untrusted || self.links == 0 {
            return Err(Errno::ELOOP);
        }
        self.links -= 1;

        let target = map_zeroed(MAX_PATH_BYTES)?;
        let to = target.as_mut_ptr();
        let capacity = target.len();
        // SAFETY: `to` is writable for this length.
        let length = unsafe { libc::syscall(libc::SYS_readlinkat, link.as_raw_fd(), c"".as_ptr(), to, capacity) };
        let target = target.get(..usize::try_from(check(length)?).unwrap_or(0)).unwrap_or_default();
        let from = if target.starts_with(b"/") { open(libc::AT_FDCWD, c"/", libc::O_PATH)? } else { at };
        self.enter(from, target)
    }

    /// Uses the permissions of the unit's user from now on.
    fn drop_privileges(&mut self) {
        if !self.untrusted {
            self.untrusted = true;
            set_fs_identity(self.user, self.group, self.groups);
        }
    }

    /// Sets the owner and the mode of the directory `at`, if they differ.
    fn set_owner_and_mode(&self, at: &OwnedFd, mode: Option<u32>) -> Result<Option<Errno>, Errno> {
        let status = stat(at)?;
        if self.untrusted && status.st_uid != self.user {
            // Another user may have put the directory there, in order to read or replace the unit's files. Without a
            // common group, that user has to make it writable for all, or the unit could not use it. Any other
            // directory is taken for a volume.
            let is_volume = has_trusted_owner(&status) || status.st_mode & libc::S_IWOTH == 0;
            return if is_volume { Ok(Some(Errno::EPERM)) } else { Err(Errno::EPERM) };
        }
        match self.change_owner_and_mode(at, &status, mode) {
            // EINVAL: the id has no mapping in this user namespace. The last two come from volumes without owners.
            Err(errno @ (Errno::EPERM | Errno::EACCES | Errno::EINVAL | Errno::ENOSYS | Errno::EOPNOTSUPP)) => {
                Ok(Some(errno))
            }
            changed => changed.map(|()| None),
        }
    }

    fn change_owner_and_mode(&self, at: &OwnedFd, status: &libc::stat, mode: Option<u32>) -> Result<(), Errno> {
        let directory = open(at.as_raw_fd(), c".", libc::O_DIRECTORY)?;
        if !self.untrusted && (status.st_uid, status.st_gid) != (self.user, self.group) {
            // SAFETY: touches no memory.
            check(unsafe { libc::syscall(libc::SYS_fchown, directory.as_raw_fd(), self.user, self.group) })?;
        }
        match mode.or(self.created.then_some(0o755)) {
            Some(mode) if mode != status.st_mode & 0o7777 => {
                // SAFETY: touches no memory.
                check(unsafe { libc::syscall(libc::SYS_fchmod, directory.as_raw_fd(), mode) }).map(drop)
            }
            _ => Ok(()),
        }
    }
}

/// Opens `name` in `at`, also if it is a link.
fn open(at: RawFd, name: &CStr, how: i32) -> Result<OwnedFd, Errno> {
    let flags = how | libc::O_NOFOLLOW | libc::O_CLOEXEC;
    // SAFETY: the name is a C string, and nothing else owns the new descriptor.
    unsafe { owned_fd(libc::syscall(libc::SYS_openat, at, name.as_ptr(), flags)) }
}

fn stat(file: &OwnedFd) -> Result<libc::stat, Errno> {
    let mut status = MaybeUninit::uninit();
    // SAFETY: the kernel fills `status` if the call succeeds.
    unsafe {
        check(libc::fstat(file.as_raw_fd(), status.as_mut_ptr()).into())?;
        Ok(status.assume_init())
    }
}

/// Whether the file belongs to root or to PID 1's user.
fn has_trusted_owner(file: &libc::stat) -> bool {
    // SAFETY: geteuid always succeeds.
    file.st_uid == 0 || file.st_uid == unsafe { libc::geteuid() }
}

/// The supplementary groups of this process, in the kernel's format.
fn current_groups() -> Result<&'static [u8], Errno> {
    let list = map_zeroed(MAX_GROUPS * 4)?;
    // SAFETY: `list` has space for this many, and begins at the start of a page.
    let count = check(unsafe { libc::syscall(libc::SYS_getgroups, MAX_GROUPS, list.as_mut_ptr()) })?;
    Ok(list.get(..usize::try_from(count).unwrap_or(0) * 4).unwrap_or_default())
}

/// Accesses files with the permissions of this user and these groups from now on.
fn set_fs_identity(user: u32, group: u32, groups: Option<&[u8]>) {
    // SAFETY: `groups` contains this many ids, and begins at the start of a page. Without the privilege to change these
    // ids the process keeps those of PID 1, and so cannot chown a directory either.
    unsafe {
        if let Some(groups) = groups {
            libc::syscall(libc::SYS_setgroups, groups.len() / 4, groups.as_ptr());
        }
        libc::syscall(libc::SYS_setfsgid, group);
        libc::syscall(libc::SYS_setfsuid, user);
    }
}

/// The maximum number of supplementary groups in the kernel (`NGROUPS_MAX`).
pub(crate) const MAX_GROUPS: usize = 65_536;
