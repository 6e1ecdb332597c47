//! Protects our directories below directories to which other users may write, such as a volume of Kubernetes on `/run`.
//! A process that replaces our directory by its own, or by a link, could make us write, rename and delete files
//! anywhere.

use std::os::fd::{AsRawFd, IntoRawFd, RawFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use nix::sys::statvfs::statvfs;

use crate::process;

/// The directory in which the kernel shows the open descriptors of a process.
pub(super) const PROC_SELF_FD: &str = "/proc/self/fd";

/// Sets the sticky bit on `directory` if every user may write to it. Then only the owner of a file in it can rename or
/// delete the file.
///
/// # Errors
/// The bit cannot be set: the directory belongs to another user, or its file system has no such bits (CIFS, vfat).
pub fn set_sticky_if_world_writable(directory: &Path) -> io::Result<()> {
    let mode = fs::metadata(directory)?.permissions().mode();
    if mode & 0o002 == 0 || mode & 0o1000 != 0 {
        return Ok(());
    }
    fs::set_permissions(directory, fs::Permissions::from_mode(mode & 0o7777 | 0o1000))
}

/// Returns a path that always leads to our directory `path`, even if other processes rename or replace the directory.
/// Creates it if it does not exist.
///
/// If the sticky bit protects its name, the result is `path` itself. Otherwise it is the path of a descriptor, which
/// stays open as long as this program runs.
///
/// # Errors
/// The directory cannot be created or opened, or belongs to another user.
pub fn pin(path: &Path) -> io::Result<PathBuf> {
    // The bit comes first: without it, another user could replace the new directory at once. A missing parent is
    // created with a mode that needs no bit.
    let sticky = path.parent().map_or(Ok(()), set_sticky_if_world_writable);
    fs::DirBuilder::new().recursive(true).mode(0o755).create(path)?;

    match sticky {
        Err(error) if error.kind() != io::ErrorKind::NotFound => pin_by_descriptor(path),
        Ok(()) | Err(_) => Ok(path.to_owned()),
    }
}

/// The descriptors of [`pin_by_descriptor`], each with the device and the inode of its directory. There is one for each
/// directory, however often it is requested.
static PINNED: Mutex<Vec<(u64, u64, RawFd)>> = Mutex::new(Vec::new());

/// Opens the directory `path`, and returns the path of its descriptor.
fn pin_by_descriptor(path: &Path) -> io::Result<PathBuf> {
    let directory = super::open_handle(path, libc::O_DIRECTORY | libc::O_NOFOLLOW)?;
    let metadata = directory.metadata()?;
    if metadata.uid() != process::own_user() {
        return Err(io::Error::other("it belongs to another user"));
    }

    let mut pinned = PINNED.lock().unwrap_or_else(PoisonError::into_inner);
    let same = pinned.iter().find(|(device, inode, _)| (*device, *inode) == (metadata.dev(), metadata.ino()));
    if let Some((_, _, number)) = same {
        return Ok(path_of(*number));
    }

    if descriptor_path(directory.as_raw_fd(), &metadata).is_none() {
        return Err(io::Error::other("others may rename it, and there is no /proc of ours to hold it by"));
    }

    let number = directory.into_raw_fd();
    pinned.push((metadata.dev(), metadata.ino(), number));
    Ok(path_of(number))
}

fn path_of(number: RawFd) -> PathBuf {
    Path::new(PROC_SELF_FD).join(number.to_string())
}

/// The path of the descriptor `number`, whose file has `metadata`; `None` without a `/proc` of ours.
pub(super) fn descriptor_path(number: RawFd, metadata: &fs::Metadata) -> Option<PathBuf> {
    let path = path_of(number);
    let seen = fs::metadata(&path).ok()?;
    ((seen.dev(), seen.ino()) == (metadata.dev(), metadata.ino())).then_some(path)
}

/// Whether only root and our user can rename our files in `directory`.
pub fn protects_names(directory: &Path) -> bool {
    let Ok(metadata) = fs::metadata(directory) else { return false };
    let is_sticky = metadata.mode() & 0o1000 != 0;
    [0, process::own_user()].contains(&metadata.uid()) && (is_sticky || metadata.mode() & 0o022 == 0)
}

/// Whether `path`, as returned by [`pin`], is that of a descriptor. Other processes cannot use such a path.
pub fn is_descriptor_path(path: &Path) -> bool {
    path.starts_with(PROC_SELF_FD)
}

/// The name to show for `path`, which may begin with the path of such a descriptor.
pub fn display_path(path: &Path) -> PathBuf {
    let Ok(rest) = path.strip_prefix(PROC_SELF_FD) else { return path.to_owned() };
    let mut rest = rest.components();
    if let Some(number) = rest.next()
        && let Ok(directory) = fs::read_link(Path::new(PROC_SELF_FD).join(number))
    {
        return directory.components().chain(rest).collect();
    }
    path.to_owned()
}

/// Whether the file system of `directory` has too little space left for our files.
pub fn is_full(directory: &Path) -> bool {
    const MIN_FREE_BYTES: u64 = 256 << 10;
    // A tmpfs without a limit reports no blocks at all.
    statvfs(directory).is_ok_and(|usage| {
        usage.blocks() > 0 && usage.blocks_available().saturating_mul(usage.fragment_size()) < MIN_FREE_BYTES
    })
}

/// Whether other users may write to `directory`, because its file system does not keep the mode that we have set.
pub fn is_writable_by_others(directory: &Path) -> bool {
    fs::metadata(directory).is_ok_and(|metadata| metadata.permissions().mode() & 0o022 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_pinned_once_and_survives_a_rename() {
        let scratch = tempfile::tempdir().unwrap();
        let base = scratch.path().to_owned();
        let [here, there] = ["here", "there"].map(|name| base.join(name));
        fs::create_dir_all(&here).unwrap();

        let pinned = pin_by_descriptor(&here).unwrap();
        assert_eq!(pin_by_descriptor(&here).unwrap(), pinned);

        fs::rename(&here, &there).unwrap();
        std::os::unix::fs::symlink("/", &here).unwrap();
        fs::write(pinned.join("file"), "").unwrap();

        assert!(there.join("file").exists());
        assert!(pin_by_descriptor(&here).is_err());
        assert_eq!(pin_by_descriptor(&there).unwrap(), pinned);
    }

    #[test]
    fn the_parent_is_protected_before_the_directory_is_created() {
        let scratch = tempfile::tempdir().unwrap();
        let parent = scratch.path().to_owned();
        fs::set_permissions(&parent, fs::Permissions::from_mode(0o777)).unwrap();
        assert!(pin(&parent.join("too long ".repeat(40))).is_err());
        assert_eq!(fs::metadata(&parent).unwrap().mode() & 0o7777, 0o1777);
    }

    #[test]
    fn a_descriptor_path_is_displayed_as_its_target() {
        let directory = fs::canonicalize(std::env::temp_dir()).unwrap();
        let open = fs::File::open(&directory).unwrap();
        let pinned = Path::new(PROC_SELF_FD).join(open.as_raw_fd().to_string());
        assert_eq!(display_path(&pinned), directory);
        assert_eq!(display_path(&pinned.join("2/web.log")), directory.join("2/web.log"));
        for other in ["/run/cluster-os", "/proc/self/fd", "/proc/self/fd/x/y", "a"] {
            assert_eq!(display_path(Path::new(other)), Path::new(other));
        }
    }
}
