//! Moves fetched files into their place, and never deletes a file there. Each function may be interrupted and called
//! again.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, lchown};
use std::path::{Path, PathBuf};

use super::mount_table;
use config::disks::LOCAL_PATH_DIRECTORY;
use node::state::backup::KEPT;
use node::{clock, files};
use sys::file::rename;
use upkeep::backup::{date, volume};

/// The name of the directory into which files are fetched. It is on the file system of their place.
const STAGE: &str = ".restoring";
/// The name of the directory beside it, for the files that were replaced.
const ASIDE: &str = ".set-aside";
/// No backup has these.
pub(super) const OF_RESTORES: [&str; 2] = [STAGE, ASIDE];

/// Whether `directory` cannot be renamed: it is a mount point, or the directories in it are mounted elsewhere.
fn is_fixed(directory: &Path) -> bool {
    directory.ends_with(KEPT.trim_start_matches('/')) || mount_table::at(&mount_table::own(), directory).is_some()
}

/// The directory `name` for the work on `target`.
fn beside(target: &Path, name: &str) -> PathBuf {
    if is_fixed(target) { target.join(name) } else { target.with_file_name(name) }
}

/// Where the directory that was saved as `saved` is fetched to, on its way to `target`.
pub(super) fn fetched(target: &Path, saved: &str) -> PathBuf {
    beside(target, STAGE).join(Path::new(saved).file_name().unwrap_or_default())
}

/// Removes what a restore of `target` has fetched.
pub(super) fn clear_stage(target: &Path) {
    drop(fs::remove_dir_all(beside(target, STAGE)));
}

/// Creates a stage, and the directories above it with the modes that k3s gives them.
pub(super) fn create_stage(stage: &Path) -> io::Result<()> {
    let is_private = |path: &Path| path == stage || path.ends_with(LOCAL_PATH_DIRECTORY.trim_start_matches('/'));
    let public = stage.ancestors().find(|path| !is_private(path));
    public.map_or(Ok(()), fs::create_dir_all)?;
    create_private(stage)
}

pub(super) fn create_private(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

/// A volume is restored as a whole or not at all: files of two different times would corrupt a database.
fn is_volume(path: &Path) -> bool {
    volume::claim(&path.to_string_lossy()).is_some()
}

fn is_of_restores(path: &Path) -> bool {
    OF_RESTORES.iter().any(|name| path.ends_with(name))
}

/// Whether there is a file below `directory`, apart from the volumes below it.
pub(super) fn has_files(directory: &Path) -> io::Result<bool> {
    has_file_outside(directory, &|path| is_of_restores(path) || is_volume(path))
}

/// Whether there is a file below `directory`.
pub(super) fn has_any_file(directory: &Path) -> io::Result<bool> {
    has_file_outside(directory, &is_of_restores)
}

fn has_file_outside(directory: &Path, is_apart: &dyn Fn(&Path) -> bool) -> io::Result<bool> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let path = entry.path();
        if !entry.file_type()?.is_dir() || !is_apart(&path) && has_file_outside(&path, is_apart)? {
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
    // Another file system that is mounted here is not the one that was saved.
    if !source.is_dir() || !present.is_dir() || source.dev() != present.dev() {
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

/// Puts `fetched` in the place of `target`, and returns where the former files are. Unless a mount is in the way, one
/// rename exchanges the two, so a power cut leaves either whole.
pub(super) fn replace(fetched: &Path, target: &Path) -> io::Result<Option<PathBuf>> {
    if !target.exists() || Obstacles::of(target)?.are_in(&fs::canonicalize(target)?) {
        let aside = set_aside(target)?;
        return move_in(fetched, target).map(|()| aside);
    }

    // The former files must never be in the stage, which the next restore overwrites.
    let aside = new_aside(target)?;
    rename::without_replacing(fetched, &aside)?;
    sync(target)?;
    rename::exchange(&aside, target)?;
    sync(target)?;

    clear_stage(target);
    Ok(Some(aside))
}

/// Moves the files of `target` away, and returns where they are; `None` if it had none.
pub(super) fn set_aside(target: &Path) -> io::Result<Option<PathBuf>> {
    if !has_any_file(target)? {
        return Ok(None);
    }

    let aside = new_aside(target)?;
    Obstacles::of(target)?.move_away(&fs::canonicalize(target)?, &aside)?;
    sync(&aside).map(|()| Some(aside))
}

/// The directories at and below a target that a rename must not take along.
struct Obstacles {
    /// Other file systems, whose files are in no backup of the target.
    mounts: Vec<PathBuf>,
    /// The directories that stay, while the files in them move.
    fixed: Vec<PathBuf>,
}

impl Obstacles {
    fn of(target: &Path) -> io::Result<Obstacles> {
        let target = fs::canonicalize(target)?;
        let points = Vec::from_iter(mount_table::own().into_iter().map(|mount| PathBuf::from(mount.point)));
        let mounts = Vec::from_iter(points.iter().filter(|it| it.starts_with(&target) && **it != target).cloned());

        // The kept directories are mounted at their own paths, and so are the disks in them.
        let root = target.to_str().and_then(|path| path.strip_suffix(KEPT)).map(|root| format!("{root}/"));
        let kept = points.iter().filter_map(|point| Some(target.join(point.strip_prefix(root.as_ref()?).ok()?)));
        let fixed = kept.chain(is_fixed(&target).then(|| target.clone())).collect();
        Ok(Obstacles { mounts, fixed })
    }

    fn are_in(&self, directory: &Path) -> bool {
        self.mounts.iter().chain(&self.fixed).any(|path| path.starts_with(directory))
    }

    /// Renames `from`, or else what is in it.
    fn move_away(&self, from: &Path, to: &Path) -> io::Result<()> {
        if is_of_restores(from) || from.ends_with("lost+found") || self.mounts.iter().any(|point| point == from) {
            return Ok(());
        }
        if !self.are_in(from) || !from.symlink_metadata()?.is_dir() {
            return fs::rename(from, to);
        }

        create_private(to)?;
        let entries = fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()?;
        entries.iter().try_for_each(|entry| self.move_away(&entry.path(), &to.join(entry.file_name())))
    }
}

/// An unused path for the files of `target`.
fn new_aside(target: &Path) -> io::Result<PathBuf> {
    let directory = beside(target, ASIDE);
    create_private(&directory)?;

    let name = format!("{}.{}", target.file_name().unwrap_or_default().display(), date::format(clock::unix_time()));
    let mut aside = directory.join(name);
    // Another restore may have ended in the same second.
    while aside.symlink_metadata().is_ok() {
        aside.as_mut_os_string().push("+");
    }
    Ok(aside)
}

/// Makes the file system of `path` durable.
pub(super) fn sync(path: &Path) -> io::Result<()> {
    Ok(nix::unistd::syncfs(File::open(path)?)?)
}
