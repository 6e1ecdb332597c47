//! Moves fetched files into their place, and never replaces a file. Each function may be interrupted and called again.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use appliance::backup::volume;
use node::files;

/// The name of the directory into which files are fetched. It is on the file system of their place.
pub(super) const STAGE: &str = ".restoring";

/// A volume is restored as a whole or not at all: files of two different times would corrupt a database.
fn is_volume(path: &Path) -> bool {
    volume::claim(&path.to_string_lossy()).is_some()
}

/// Whether there is a file below `directory`, apart from the stage and from the volumes below it.
pub(super) fn has_files(directory: &Path) -> io::Result<bool> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let is_apart = entry.file_name() == STAGE || is_volume(&entry.path());
        if !entry.file_type()?.is_dir() || !is_apart && has_files(&entry.path())? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Moves into `target` what it lacks of `fetched`, and removes the stage of that.
pub(super) fn move_in(fetched: &Path, target: &Path) -> io::Result<()> {
    if fetched.symlink_metadata().is_ok() {
        merge(fetched, target)?;
        sync(target)?;
    }
    fetched.parent().map_or(Ok(()), |stage| files::ignore_missing(fs::remove_dir_all(stage)))
}

fn merge(from: &Path, to: &Path) -> io::Result<()> {
    let (source, present) = match to.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return fs::rename(from, to),
        present => (from.symlink_metadata()?, present?),
    };
    if !source.is_dir() || !present.is_dir() {
        return Ok(());
    }

    lchown(to, Some(source.uid()), Some(source.gid()))?;
    fs::set_permissions(to, source.permissions())?;
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        let to = to.join(entry.file_name());
        if !is_volume(&to) || !to.exists() {
            merge(&entry.path(), &to)?;
        }
    }
    Ok(())
}

/// Makes the file system of `path` durable.
pub(super) fn sync(path: &Path) -> io::Result<()> {
    Ok(nix::unistd::syncfs(File::open(path)?)?)
}
