//! Finds out what is mounted without asking the file system, whose server may not answer.

use std::fs;
use std::os::fd::AsRawFd;
use std::path::{Component, Path, PathBuf};

use super::kernel_files;
use base::mounts;

/// The number of names that are looked up for one path. A unit could otherwise stall PID 1 with deep symbolic links.
const MAX_LOOKUPS: u32 = 64;

/// Whether the absolute `path` leads to a regular file, and only through the root mount and file systems in memory. No
/// other file system is accessed. This works on every kernel, but has to read the list of all mounts.
pub fn is_local_file(path: &Path) -> bool {
    let Some((_, mountinfo)) = kernel_files::open_and_read("/proc/self/mountinfo") else { return false };
    let mut lookups_left = MAX_LOOKUPS;
    let resolved = resolve(path, &String::from_utf8_lossy(&mountinfo), &mut lookups_left);
    resolved.is_some_and(|path| path.is_file())
}

/// Resolves the symbolic links in `path`; `None` if it leads into a mount that may block.
fn resolve(path: &Path, mountinfo: &str, lookups_left: &mut u32) -> Option<PathBuf> {
    let mut resolved = PathBuf::from("/");
    for component in path.components() {
        if component == Component::ParentDir {
            resolved.pop();
        }

        let Component::Normal(name) = component else { continue };
        *lookups_left = lookups_left.checked_sub(1)?;

        let next = resolved.join(name);
        let point = next.to_str()?;
        let mount = mounts::lines(mountinfo).rfind(|mount| mounts::unescape(mount.point) == point);
        if mount.is_some_and(|mount| !matches!(mount.fstype(), Some("tmpfs" | "ramfs" | "devtmpfs"))) {
            return None;
        }

        resolved = match fs::read_link(&next) {
            Ok(target) => resolve(&resolved.join(target), mountinfo, lookups_left)?,
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => next,
            Err(_) => return None,
        };
    }

    Some(resolved)
}

/// Whether `file`, which may be open with `O_PATH`, is on a file system in memory. Such a file system always answers.
/// False if the kernel cannot tell (before Linux 6.8), or may not (seccomp).
pub fn is_in_memory(file: &impl AsRawFd) -> bool {
    /// `__NR_statmount`, which is the same on all processors.
    const STATMOUNT: libc::c_long = 457;
    /// `STATMOUNT_SB_BASIC`: asks for the device and the type of the file system.
    const STATMOUNT_SB_BASIC: u64 = 1;
    /// `RAMFS_MAGIC`. The type of tmpfs is in libc.
    const RAMFS_MAGIC: u64 = 0x8584_58f6;

    // SAFETY: all-zero is a valid statx. The kernel writes to it and to `reply`, a `struct statmount` of 512 bytes,
    // whose second word says what was answered, and whose fourth is the type. `request` is a `struct mnt_id_req`.
    unsafe {
        let mut found: libc::statx = std::mem::zeroed();
        let flags = libc::AT_EMPTY_PATH | libc::AT_STATX_DONT_SYNC;
        // musl has a function for it only since 1.2.5.
        let has_statx = libc::syscall(
            libc::SYS_statx,
            file.as_raw_fd(),
            c"".as_ptr(),
            flags,
            libc::STATX_MNT_ID_UNIQUE,
            &raw mut found,
        ) == 0;

        // The fields are the size of the request in bytes, the id of the mount, and what is asked for.
        let request = [24, found.stx_mnt_id, STATMOUNT_SB_BASIC];
        let mut reply = [0_u64; 64];
        has_statx
            && found.stx_mask & libc::STATX_MNT_ID_UNIQUE != 0
            && libc::syscall(STATMOUNT, request.as_ptr(), reply.as_mut_ptr(), size_of_val(&reply), 0) == 0
            && reply.get(1).is_some_and(|mask| mask & STATMOUNT_SB_BASIC != 0)
            && reply.get(3).is_some_and(|magic| [libc::TMPFS_MAGIC as u64, RAMFS_MAGIC].contains(magic))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_resolved_only_through_mounts_that_always_answer() {
        let scratch = tempfile::tempdir().unwrap();
        let base = fs::canonicalize(scratch.path()).unwrap();
        for directory in ["run/a", "var", "n s/a"] {
            fs::create_dir_all(base.join(directory)).unwrap();
        }
        for (link, target) in [("var/run", "../run".into()), ("run/far", base.join("n s")), ("loop", "loop".into())] {
            std::os::unix::fs::symlink::<PathBuf, _>(target, base.join(link)).unwrap();
        }

        let mounts = [("run", "nfs"), ("run", "tmpfs"), (r"n\040s", "nfs")];
        let mountinfo = mounts.map(|(point, kind)| format!("2 1 0:1 / {}/{point} rw - {kind} x rw\n", base.display()));
        let resolved = |path| resolve(&base.join(path), &mountinfo.concat(), &mut { MAX_LOOKUPS });

        for path in ["run/a", "var/run/a", "var/run/../run/./a"] {
            assert_eq!(resolved(path), Some(base.join("run/a")), "{path}");
        }
        for path in ["n s/a", "var/run/far/a", "n s/../run", "loop", "run/missing"] {
            assert_eq!(resolved(path), None, "{path}");
        }

        assert!(!is_local_file(Path::new("/proc/version")));
        assert!(!is_local_file(Path::new("/dev/null")));
    }

    /// `/proc` and `/sys` do not count as in memory. A tmpfs does, if the kernel can tell.
    #[test]
    fn memory_and_no_memory() {
        let open = |path| std::fs::File::open(path).expect("there");
        assert!(!is_in_memory(&open("/proc/self/stat")));
        assert!(!is_in_memory(&open("/sys")));

        let shm = nix::sys::statfs::statfs("/dev/shm").expect("known").filesystem_type();
        let release = nix::sys::utsname::uname().expect("known").release().to_string_lossy().into_owned();
        let mut numbers = release.split('.').map(|number| number.parse::<u32>().unwrap_or(0));
        let has_statmount = (numbers.next(), numbers.next()) >= (Some(6), Some(8));
        let is_filtered = !std::fs::read_to_string("/proc/self/status").expect("there").contains("Seccomp:\t0");
        if is_filtered {
            return crate::skip::skip("memory_and_no_memory", "seccomp may refuse statmount");
        }

        assert_eq!(is_in_memory(&open("/dev/shm")), has_statmount && shm == nix::sys::statfs::TMPFS_MAGIC);
    }
}
