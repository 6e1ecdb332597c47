//! A directory of our user, held by a descriptor.
//!
//! An entrypoint may give `/run` or `/tmp` to another user at any time, who can then rename our directory, and put
//! another one in its place. So the owner and the mode are checked on the descriptor, and files are reached through it.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::ops::Deref;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use nix::fcntl::{OFlag, open, openat};
use nix::sys::stat::Mode;

use super::safe_directory::{PROC_SELF_FD, descriptor_path};
use crate::errno::retry;
use crate::process;
use units::control::status::PRIVATE_DIR_PARENTS;

/// Only its owner can enter the private directory of `initctl run`, because the table may have secrets.
pub const PRIVATE_MODE: u32 = 0o700;

/// An open directory of our user. It dereferences to `/proc/self/fd/N`, a path that other processes cannot use. Without
/// `/proc` it dereferences to its ordinary path.
pub struct OwnDirectory {
    file: File,
    metadata: Metadata,
    path: PathBuf,
}

impl OwnDirectory {
    /// Opens the directory `path`.
    ///
    /// # Errors
    /// It cannot be opened, is a link, or another user may change it.
    pub fn open(path: &Path) -> io::Result<OwnDirectory> {
        let directory = OwnDirectory::of_any_user(path)?;
        refuse_foreign(&directory.metadata).map(|()| directory)
    }

    /// Opens the directory `path`, and gives it to our user, with `mode`. Its files stay as they are.
    ///
    /// # Errors
    /// It cannot be opened, is a link, or still belongs to another user.
    pub fn take_back(path: &Path, mode: u32) -> io::Result<OwnDirectory> {
        let mut directory = OwnDirectory::of_any_user(path)?;
        if is_own_with_mode(&directory.metadata, mode) {
            return Ok(directory);
        }

        // A file system without owners or modes refuses these calls, or ignores them.
        let user = process::own_user();
        if directory.metadata.uid() != user {
            let _ = fchown(&directory.file, Some(user), None);
        }
        let _ = directory.file.set_permissions(Permissions::from_mode(mode));

        directory.metadata = directory.file.metadata()?;
        if directory.metadata.uid() != user {
            return Err(io::Error::new(ErrorKind::PermissionDenied, "it belongs to another user"));
        }
        Ok(directory)
    }

    fn of_any_user(name: &Path) -> io::Result<OwnDirectory> {
        let mut flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        // No link is followed, except one in `/proc/self/fd`, which is the path of a descriptor of ours.
        flags.set(OFlag::O_NOFOLLOW, name.parent() != Some(Path::new(PROC_SELF_FD)));

        let file = File::from(retry(|| open(name, flags, Mode::empty()))?);
        let metadata = file.metadata()?;
        let path = descriptor_path(file.as_raw_fd(), &metadata).unwrap_or_else(|| name.to_owned());
        Ok(OwnDirectory { file, metadata, path })
    }

    /// Whether it had exactly this mode when it was opened.
    pub fn has_mode(&self, mode: u32) -> bool {
        is_own_with_mode(&self.metadata, mode)
    }

    /// Opens its file `name` for reading.
    ///
    /// # Errors
    /// The file cannot be opened, is a link, or another user may change it.
    pub fn open_file(&self, name: impl AsRef<Path>) -> io::Result<File> {
        let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
        let file = File::from(openat(&self.file, name.as_ref(), flags, Mode::empty())?);
        let metadata = file.metadata()?;
        // In a directory with mode 0700 no other user can reach the file, so the file's mode does not matter. Earlier
        // versions have left that mode to the umask.
        if self.has_mode(0o700) && metadata.uid() == process::own_user() {
            return Ok(file);
        }
        refuse_foreign(&metadata).map(|()| file)
    }

    pub fn into_file(self) -> File {
        self.file
    }
}

impl Deref for OwnDirectory {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.path
    }
}

/// Whether `path` belongs to our user, and has exactly this mode.
pub fn is_intact(path: &Path, mode: u32) -> bool {
    fs::metadata(path).is_ok_and(|metadata| is_own_with_mode(&metadata, mode))
}

/// Whether `path` exists, and belongs to another user.
pub fn is_foreign(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| metadata.uid() != process::own_user())
}

/// The first of `PATH`, `PATH.2`, `PATH.3` and so on that no other user has. An entrypoint may have given away the
/// directory of a killed PID 1, which only root can remove then.
pub fn first_usable(path: &Path) -> PathBuf {
    const MAX_NAMES: u32 = 100_000;

    let mut name = path.to_owned();
    for number in 2..=MAX_NAMES {
        if !is_foreign(&name) {
            break;
        }
        name = format!("{}.{number}", path.display()).into();
    }
    name
}

/// Whether `path` is a directory of `user`, with [`PRIVATE_MODE`].
pub fn is_private(path: &Path, user: u32) -> bool {
    let is_right = |known: Metadata| known.is_dir() && known.uid() == user && known.mode() & 0o777 == PRIVATE_MODE;
    fs::symlink_metadata(path).is_ok_and(is_right)
}

/// The paths that the private `directory` can have: its own, and then its name in each later parent. It moves on if it
/// was given to another user, and the kernel does not let us replace it.
pub fn private_paths(directory: &Path) -> impl Iterator<Item = PathBuf> {
    let name = directory.file_name().unwrap_or_default();
    let own_parent = PRIVATE_DIR_PARENTS.iter().position(|parent| directory.parent() == Some(Path::new(parent)));
    let later_parents = PRIVATE_DIR_PARENTS.into_iter().skip(own_parent.map_or(0, |at| at.saturating_add(1)));
    std::iter::once(directory.to_owned()).chain(later_parents.map(move |parent| Path::new(parent).join(name)))
}

/// The present path of the private `directory` of `user`; `directory` itself while it awaits its repair.
///
/// The last path counts. An earlier one that was given back has an old table, which its other owner may have edited.
pub fn locate_private(directory: &Path, user: u32) -> PathBuf {
    private_paths(directory).filter(|path| is_private(path, user)).last().unwrap_or_else(|| directory.to_owned())
}

fn is_own_with_mode(metadata: &Metadata, mode: u32) -> bool {
    metadata.uid() == process::own_user() && metadata.mode() & 0o777 == mode
}

fn refuse_foreign(metadata: &Metadata) -> io::Result<()> {
    if metadata.uid() != process::own_user() || metadata.mode() & 0o022 != 0 {
        return Err(io::Error::new(ErrorKind::PermissionDenied, "another user may have changed it"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn a_directory_stays_reachable_after_it_is_renamed_and_replaced_by_a_link() {
        let scratch = tempfile::tempdir().unwrap();
        let [name, moved] = ["ours", "moved"].map(|name| scratch.path().join(name));
        fs::create_dir(&name).unwrap();
        let directory = OwnDirectory::take_back(&name, 0o700).unwrap();

        fs::rename(&name, &moved).unwrap();
        symlink(scratch.path(), &name).unwrap();
        fs::write(directory.join("file"), "").unwrap();

        assert!(moved.join("file").exists());
        assert!(OwnDirectory::open(&directory).is_ok());
        assert!(OwnDirectory::take_back(&name, 0o700).is_err());
    }

    #[test]
    fn a_link_below_a_descriptor_is_not_followed() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = OwnDirectory::take_back(scratch.path(), 0o700).unwrap();
        symlink(scratch.path(), directory.join("link")).unwrap();

        assert!(OwnDirectory::open(&directory.join("link")).is_err());
        assert!(directory.open_file("link").is_err());
    }

    #[test]
    fn what_others_may_write_is_refused() {
        let scratch = tempfile::tempdir().unwrap();
        set_mode(scratch.path(), 0o770);
        assert!(OwnDirectory::open(scratch.path()).is_err());

        let directory = OwnDirectory::take_back(scratch.path(), 0o755).unwrap();
        assert!(is_intact(scratch.path(), 0o755));

        let file = scratch.path().join("file");
        fs::write(&file, "").unwrap();
        for (mode, is_opened) in [(0o644, true), (0o664, false), (0o646, false)] {
            set_mode(&file, mode);
            assert_eq!(directory.open_file("file").is_ok(), is_opened, "{mode:o}");
        }

        let closed = OwnDirectory::take_back(scratch.path(), 0o700).unwrap();
        assert!(closed.open_file("file").is_ok());
    }
}
