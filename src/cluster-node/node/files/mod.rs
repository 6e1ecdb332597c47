//! Reads and writes the agent's files: atomically, without following symbolic links, and secrets with mode 0600.

// This runs on a machine before PID 1, where a panic would end the boot.
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::exit, clippy::expect_used, clippy::unwrap_used))]

pub mod json;
pub mod watch;
pub mod writer;

use log::warn;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use zeroize::Zeroizing;

use base::logging::reason;
use config::encoding;
use sys::file::rename;

/// Size limit for the agent's own files.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Size limit for files shared with other programs, and for the agent's report of thousands of members.
const MAX_SHARED_FILE_BYTES: u64 = 16 << 20;

/// A temporary file older than this was left behind by a crash.
const STALE_TEMP_AGE: Duration = Duration::from_secs(60);

/// The directory of a file. It decides whether the file is synced to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location {
    /// `/var/lib/cluster-os`, readable only by root. Synced before the rename.
    State,
    /// `/etc`. Synced before the rename.
    Configuration,
    /// `/run`. Not synced: it is empty at each boot.
    Run,
}

/// Reads a file as text; `None` if it does not exist. Does not follow a symbolic link in the last path component.
pub fn read(path: &Path) -> io::Result<Option<Zeroizing<String>>> {
    let Some(bytes) = read_bytes(path)? else { return Ok(None) };
    encoding::decode(&bytes).map(Some).map_err(|foreign| io::Error::new(ErrorKind::InvalidData, foreign))
}

/// Like [`read`], for a file in any encoding.
pub fn read_bytes(path: &Path) -> io::Result<Option<Zeroizing<Vec<u8>>>> {
    open(path)?.map(read_limited).transpose()
}

/// Reads a stream to its end. Fails with `FileTooLarge` at 1 MiB.
pub fn read_limited(stream: impl Read) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut bytes = Zeroizing::new(Vec::new());
    let length = stream.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
    if length as u64 == MAX_FILE_BYTES {
        return Err(io::Error::new(ErrorKind::FileTooLarge, "the file is larger than 1 MiB"));
    }
    Ok(bytes)
}

/// Opens a file for reading; `None` if it does not exist. Fails unless it is a regular file.
fn open(path: &Path) -> io::Result<Option<File>> {
    let file = match OpenOptions::new().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    if !file.metadata()?.is_file() {
        return Err(io::Error::new(ErrorKind::InvalidInput, "not a regular file"));
    }
    Ok(Some(file))
}

/// Reads a large file, or one shared with other programs; `None` if it does not exist. Like [`read`], does not follow a
/// symbolic link. Fails with `FileTooLarge` above 16 MiB.
pub fn read_shared(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let Some(file) = open(path)? else { return Ok(None) };
    let mut bytes = Vec::new();
    let length = file.take(MAX_SHARED_FILE_BYTES).read_to_end(&mut bytes)?;
    if length as u64 == MAX_SHARED_FILE_BYTES {
        return Err(io::Error::new(ErrorKind::FileTooLarge, "the file is larger than 16 MiB"));
    }
    Ok(Some(bytes))
}

/// Replaces the content `old` of a file shared with other programs by `new`; `old` is `None` if the file did not exist.
/// Mode and owner stay.
///
/// Writes a temporary file and renames it. The rename fails if the file is a mount point, as in containers, or if its
/// directory is read-only. Then writes in place, starting at the first byte that differs, and restores the old content
/// if that fails.
pub fn replace_shared(path: &Path, old: Option<&[u8]>, new: &[u8]) -> io::Result<()> {
    let temp_path = temp_path(path);
    let Err(error) = replace_by_rename(path, &temp_path, old.is_some(), new) else { return Ok(()) };

    // Reports the first error, not one of the removal.
    drop(fs::remove_file(&temp_path));
    match (error.raw_os_error(), old) {
        (Some(libc::EBUSY | libc::EROFS | libc::EXDEV | libc::EACCES | libc::EPERM), Some(old)) => {
            in_place(path, old, new)
        }
        _ => Err(error),
    }
}

/// Writes `new` to `temp_path`, and renames that to `path`. If `path` `exists`, the new file gets its mode and owner.
fn replace_by_rename(path: &Path, temp_path: &Path, exists: bool, new: &[u8]) -> io::Result<()> {
    ignore_missing(fs::remove_file(temp_path))?;

    let former = if exists { Some(fs::symlink_metadata(path)?) } else { None };
    let mode = former.as_ref().map_or(0o644, |former| former.permissions().mode() & 0o777);
    let mut file = create_temp(temp_path, mode)?;

    file.write_all(new)?;
    if let Some(former) = former {
        std::os::unix::fs::fchown(&file, Some(former.uid()), Some(former.gid()))?;
    }
    file.set_permissions(fs::Permissions::from_mode(mode))?;
    file.sync_all()?;
    fs::rename(temp_path, path)
}

/// Overwrites the file from the first byte that differs; restores `old` on an error.
fn in_place(path: &Path, old: &[u8], new: &[u8]) -> io::Result<()> {
    let file = OpenOptions::new().write(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)?;
    let common_prefix = old.iter().zip(new).take_while(|(old, new)| old == new).count();

    if let Err(error) = write_from(&file, new, common_prefix) {
        // Reports the first error, not one of the restoration.
        drop(write_from(&file, old, common_prefix));
        return Err(error);
    }
    file.sync_all()
}

/// Makes `content` the content of a file whose first `offset` bytes are right already.
fn write_from(file: &File, content: &[u8], offset: usize) -> io::Result<()> {
    file.write_all_at(content.get(offset..).unwrap_or_default(), offset as u64)?;
    file.set_len(content.len() as u64)
}

/// Replaces a file atomically, with mode 0600 (`secret`) or 0644. Creates its directory if needed.
pub fn replace(path: &Path, text: &str, secret: bool, location: Location) -> io::Result<()> {
    replace_bytes(path, text.as_bytes(), secret, location)
}

/// Like [`replace`], for a file in any encoding.
pub fn replace_bytes(path: &Path, bytes: &[u8], secret: bool, location: Location) -> io::Result<()> {
    write(path, bytes, secret, location, |temp_path| fs::rename(temp_path, path))
}

/// Creates a file with a secret. Fails with `AlreadyExists`, without a change, if the file exists.
pub fn create(path: &Path, text: &str) -> io::Result<()> {
    write(path, text.as_bytes(), true, Location::State, |temp_path| {
        match rename::without_replacing(temp_path, path) {
            // The file system does not support this flag. Not atomic: another process may create the file in between.
            Err(nix::Error::EINVAL | nix::Error::ENOSYS) if !path.exists() => fs::rename(temp_path, path),
            other => other.map_err(io::Error::from),
        }
    })
}

/// Creates the parent directory of `path` if it does not exist.
pub fn create_parent(path: &Path, location: Location) -> io::Result<()> {
    let mode = if location == Location::State { 0o700 } else { 0o755 };
    DirBuilder::new().recursive(true).mode(mode).create(parent(path))
}

/// Gives a file a new ctime, and changes nothing else. A trial of node.yaml checks the ctime of the file that a unit
/// writes, to see that the restarted unit has applied the configuration.
pub fn touch(path: &Path) {
    // If this fails, the trial says that the unit has not applied the file.
    drop(fs::metadata(path).and_then(|file| fs::set_permissions(path, file.permissions())));
}

/// Removes the permissions of group and others. Returns true if they had any.
pub fn restrict_permissions(path: &Path) -> io::Result<bool> {
    let mode = fs::symlink_metadata(path)?.permissions().mode();
    if mode & 0o077 == 0 {
        return Ok(false);
    }
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    Ok(true)
}

/// Writes a temporary file next to `path`, then calls `move_into_place` with the temporary path.
fn write(
    path: &Path,
    bytes: &[u8],
    secret: bool,
    location: Location,
    move_into_place: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    create_parent(path, location)?;
    let is_persistent = location != Location::Run;
    if is_persistent {
        remove_stale_temps(path);
    }

    let temp_path = temp_path(path);
    ignore_missing(fs::remove_file(&temp_path))?;

    let mode = if secret { 0o600 } else { 0o644 };
    let mut written = write_temp(&temp_path, bytes, mode, is_persistent).and_then(|()| move_into_place(&temp_path));
    if written.is_ok() && is_persistent {
        written = sync_directory(parent(path));
    }

    if written.is_err() {
        // Reports the first error, not one of the removal.
        drop(fs::remove_file(&temp_path));
    }
    written
}

/// Creates, fills and closes a temporary file. It is synced if it `is_persistent`.
fn write_temp(temp_path: &Path, bytes: &[u8], mode: u32, is_persistent: bool) -> io::Result<()> {
    let mut file = create_temp(temp_path, mode)?;
    file.write_all(bytes)?;
    // The umask may have removed permissions.
    file.set_permissions(fs::Permissions::from_mode(mode))?;
    if is_persistent {
        file.sync_all()?;
    }
    Ok(())
}

fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

fn create_temp(temp_path: &Path, mode: u32) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(mode).custom_flags(libc::O_NOFOLLOW).open(temp_path)
}

/// Removes temporary files of `path` that a crash left behind: they may hold a key. Leaves those of the last minute,
/// which another process may still be writing.
fn remove_stale_temps(path: &Path) {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    for entry in entries(parent(path)).filter(|entry| is_temp(entry, &name) && is_stale(entry)) {
        // The next write tries again.
        drop(fs::remove_file(entry.path()));
    }
}

/// Whether the entry is a temporary file for the file `name`, of any process.
fn is_temp(entry: &fs::DirEntry, name: &str) -> bool {
    let other = entry.file_name().to_string_lossy().into_owned();
    other
        .strip_prefix(&format!(".{name}."))
        .and_then(|rest| rest.strip_suffix(".new"))
        .is_some_and(|pid| !pid.is_empty() && pid.bytes().all(|byte| byte.is_ascii_digit()))
}

fn is_stale(entry: &fs::DirEntry) -> bool {
    let Ok(written) = entry.metadata().and_then(|metadata| metadata.modified()) else { return false };
    written.elapsed().is_ok_and(|age| age > STALE_TEMP_AGE)
}

fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.is_empty() => parent,
        _ => Path::new("."),
    }
}

/// The name of this process's temporary file for `path`.
fn temp_path(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.{}.new", std::process::id()))
}

/// Removes the permissions of group and others from a file, and logs a warning if they had any. `secret` says what the
/// file holds, for that warning; it is not the secret itself.
pub fn restrict_secret_file(path: &Path, secret: &str) {
    let path_text = path.display();
    match restrict_permissions(path) {
        Ok(true) => {
            warn!("{path_text} holds {secret}, and other users could read it; its mode is 0600 now");
        }
        Ok(false) => {}
        Err(error) => warn!("unable to restrict {path_text} to root: {error}; it holds {secret}: run chmod 600 on it"),
    }
}

/// The inode and the ctime of a file, which change when it is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileStamp {
    inode: u64,
    ctime_secs: i64,
    ctime_nanos: i64,
}

/// The stamp of a file; `None` if it is missing.
pub fn stamp(path: &Path) -> Option<FileStamp> {
    let file = fs::metadata(path).ok()?;
    Some(FileStamp { inode: file.ino(), ctime_secs: file.ctime(), ctime_nanos: file.ctime_nsec() })
}

/// The entries of a directory; none if it is missing or unreadable.
pub fn entries(directory: impl AsRef<Path>) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

/// The paths of all files below a directory, sorted. It follows no link to a directory.
pub fn below(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in entries(directory) {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            found.extend(below(&entry.path()));
        } else {
            found.push(entry.path());
        }
    }
    found.sort();
    found
}

/// Turns the error for a missing file into success.
pub fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Removes a file that may be missing. If the file stays, logs a warning that ends with `consequence`.
pub fn remove_or_warn(path: &Path, consequence: &str) {
    // A read-only file system also refuses to remove a file that does not exist.
    if let Err(error) = ignore_missing(fs::remove_file(path))
        && fs::symlink_metadata(path).is_ok()
    {
        warn!("unable to remove {}: {}; {consequence}", path.display(), reason(&error));
    }
}

/// Creates a file on the file system of `path`, which the kernel deletes when it is closed, also after a crash.
pub fn create_unnamed(path: &Path) -> io::Result<File> {
    create_parent(path, Location::State)?;
    // An earlier version may have left its download at `path`. If the removal fails, that file only takes space.
    drop(fs::remove_file(path));
    let path = path.with_extension(format!("{}.part", std::process::id()));
    let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).mode(0o600).open(&path)?;
    fs::remove_file(path).map(|()| file)
}

#[cfg(test)]
mod tests {
    use super::{
        Location, create, create_parent, in_place, read, read_shared, replace, replace_shared, restrict_permissions,
    };
    use std::fs;
    use std::io::ErrorKind;
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

    #[test]
    fn temporary_files_left_by_a_crash_are_removed() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("inner/file.json");
        create_parent(&path, Location::State).unwrap();
        let beside = |name: &str| path.with_file_name(name);
        let [old, new, other] = [".file.json.7.new", ".file.json.8.new", ".file.json.bak.new"].map(beside);
        for file in [&old, &new, &other] {
            fs::write(file, "secret").unwrap();
        }

        let long_ago = std::time::SystemTime::now() - 2 * super::STALE_TEMP_AGE;
        for file in [&old, &other] {
            fs::File::options().write(true).open(file).unwrap().set_modified(long_ago).unwrap();
        }

        replace(&path, "one", true, Location::State).unwrap();

        assert!(!old.exists());
        assert!(new.exists());
        assert!(other.exists());
    }

    #[test]
    fn files_are_written_atomically_and_secret_ones_with_mode_0600() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("inner/file.json");
        assert!(read(&path).unwrap().is_none());

        create_parent(&path, Location::State).unwrap();
        assert_eq!(fs::metadata(path.parent().unwrap()).unwrap().permissions().mode() & 0o777, 0o700);

        create(&path, "one").unwrap();
        assert_eq!(create(&path, "two").unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(read(&path).unwrap().unwrap().as_str(), "one");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);

        replace(&path, "three", false, Location::Run).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o644);

        assert!(restrict_permissions(&path).unwrap());
        assert!(!restrict_permissions(&path).unwrap());
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 1);
    }

    #[test]
    fn links_and_directories_are_not_read() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("inner/file.json");
        create_parent(&path, Location::Run).unwrap();
        symlink("/etc/passwd", &path).unwrap();
        assert!(read(&path).is_err());
        assert!(read(path.parent().unwrap()).is_err());
        replace(&path, "mine", true, Location::State).unwrap();
        assert!(!fs::symlink_metadata(&path).unwrap().is_symlink());
    }

    #[test]
    fn a_shared_file_keeps_its_mode_and_is_replaced_by_rename_or_in_place() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("inner/file.json");
        create_parent(&path, Location::Run).unwrap();
        replace_shared(&path, None, b"one\n").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o644);

        fs::set_permissions(&path, fs::Permissions::from_mode(0o664)).unwrap();
        let before = fs::metadata(&path).unwrap().ino();
        replace_shared(&path, Some(b"one\n"), b"one\n\xfftwo\n").unwrap();
        assert_eq!(read_shared(&path).unwrap().unwrap(), b"one\n\xfftwo\n");
        let after = fs::metadata(&path).unwrap();
        assert_eq!(after.permissions().mode() & 0o777, 0o664);
        assert_ne!(after.ino(), before);

        for (old, new) in
            [("one\n\u{0}two\n", "one\nthree and more\n"), ("one\nthree and more\n", "o"), ("o", ""), ("", "new")]
        {
            fs::write(&path, old).unwrap();
            in_place(&path, old.as_bytes(), new.as_bytes()).unwrap();
            assert_eq!(read_shared(&path).unwrap().unwrap(), new.as_bytes());
            assert_eq!(fs::metadata(&path).unwrap().ino(), after.ino());
        }

        let names: Vec<_> =
            fs::read_dir(path.parent().unwrap()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names, ["file.json"]);
    }
}
