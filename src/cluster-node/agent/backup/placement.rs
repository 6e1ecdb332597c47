//! Moves fetched files to their target, without ever deleting a file of the target. Each function may be interrupted
//! and called again.

use std::fs::{self, DirBuilder, File, Metadata};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, lchown};
use std::path::{Path, PathBuf};

use log::warn;

use super::mount_table;
use base::bail;
use base::logging::reason;
use base::text::printable;
use config::disks::LOCAL_PATH_DIRECTORY;
use node::state::backup::KEPT;
use node::{clock, files};
use sys::file::{rename, xattr};
use upkeep::backup::at::ID_DIGITS;
use upkeep::backup::copy::Snapshot;
use upkeep::backup::{date, volume};

/// The name of the directory that holds the stages. Each snapshot is fetched into a stage of its own. The directory is
/// on the file system of the target, so that a rename can move the files in.
const STAGE: &str = ".restoring";
/// The name of the directory, next to [`STAGE`], that holds replaced files and the files of a damaged backup.
const ASIDE: &str = ".set-aside";
/// The suffix of a directory with the files of a damaged backup.
const INCOMPLETE: &str = ".incomplete";
/// The suffix of the list of the files that such a directory lacks.
pub(super) const MISSING: &str = ".missing";
/// The length to which a name is cut, so that a date and a suffix fit.
const MAX_NAME_BYTES: usize = 200;
/// The name of the directory that holds the [copies](super::aside) of a running backup.
pub(super) const COPIES: &str = ".backing-up";
/// The working directories of restores, and [`COPIES`]. Backups exclude them.
pub(super) const OF_RESTORES: [&str; 3] = [STAGE, ASIDE, COPIES];

/// Whether `directory` cannot be renamed: it is a mount point, or it is [`KEPT`], whose subdirectories are mounted
/// elsewhere.
fn is_fixed(directory: &Path) -> bool {
    directory.ends_with(KEPT.trim_start_matches('/')) || mount_table::at(&mount_table::own(), directory).is_some()
}

/// The working directory `name` for `target`: next to `target`, or inside it if `target` cannot be renamed.
fn beside(target: &Path, name: &str) -> PathBuf {
    if is_fixed(target) { target.join(name) } else { target.with_file_name(name) }
}

/// Where `snapshot` is fetched to, on its way to `target`.
pub(super) fn fetched(target: &Path, snapshot: &Snapshot) -> PathBuf {
    fetched_part(target, snapshot, "")
}

/// Where the directory of `snapshot` is fetched to, with only the path `inner` in it. The stage is beside `anchor`.
pub(super) fn fetched_part(anchor: &Path, snapshot: &Snapshot, inner: &str) -> PathBuf {
    let mut name = format!("{:.ID_DIGITS$}", snapshot.id);
    if !inner.is_empty() {
        let mut hasher = DefaultHasher::new();
        inner.hash(&mut hasher);
        name += &format!("_{:08x}", hasher.finish() >> 32);
    }
    beside(anchor, STAGE).join(name).join(Path::new(&snapshot.path).file_name().unwrap_or_default())
}

/// The end of a stage's name that tells which path of the source it has; empty for the whole source.
fn part_mark(name: &str) -> &str {
    name.find('_').map_or("", |start| &name[start..])
}

fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

fn stage_of(fetched: &Path) -> &Path {
    fetched.parent().unwrap_or(fetched)
}

/// The working directory `name` on the disk of `fetched`.
fn working_directory(fetched: &Path, name: &str) -> PathBuf {
    stage_of(stage_of(fetched)).with_file_name(name)
}

/// Fails if another user could redirect the files, as in a directory that all users may write.
pub(super) fn require_own_directories(fetched: &Path) -> base::Result<()> {
    for directory in [STAGE, ASIDE].map(|name| working_directory(fetched, name)) {
        // A file system without owners shows that of its mount for all files.
        let is_trusted = |uid| uid == nix::unistd::geteuid().as_raw() || is_owner_of_parent(&directory, uid);
        if directory.symlink_metadata().is_ok_and(|found| !found.is_dir() || !is_trusted(found.uid())) {
            bail!("{} is not from a restore; move it away", directory.display());
        }
    }
    Ok(())
}

fn is_owner_of_parent(path: &Path, uid: u32) -> bool {
    path.parent().is_some_and(|parent| parent.metadata().is_ok_and(|found| found.uid() == uid))
}

/// What earlier restores of the same files as `fetched` have left: the stages of other snapshots, and the files of
/// damaged ones.
pub(super) fn leftovers(fetched: &Path) -> Vec<PathBuf> {
    let name = name_of(fetched);
    let mark = part_mark(name_of(stage_of(fetched)));

    let stages = files::entries(working_directory(fetched, STAGE)).map(|entry| entry.path());
    let staged = stages.filter(|stage| part_mark(name_of(stage)) == mark).map(|stage| stage.join(name));

    let is_incomplete = |path: &PathBuf| {
        let parts = name_of(path).strip_suffix(INCOMPLETE).and_then(|rest| rest.rsplit_once('.'));
        parts.is_some_and(|(source, date)| source == name && part_mark(date) == mark)
    };
    let incomplete = files::entries(working_directory(fetched, ASIDE)).map(|entry| entry.path()).filter(is_incomplete);

    let is_directory = |path: &PathBuf| path.symlink_metadata().is_ok_and(|found| found.is_dir());
    staged.chain(incomplete).filter(|path| path != fetched).filter(is_directory).collect()
}

/// Removes one of the [`leftovers`], or what belonged to it if it has moved.
pub(super) fn remove_leftover(leftover: &Path) {
    if stage_of(leftover).ends_with(ASIDE) {
        remove_or_warn(leftover);
        // Most have no such list.
        drop(fs::remove_file(format!("{}{MISSING}", leftover.display())));
    } else {
        clear_stage_or_warn(leftover);
    }
}

/// Takes over a download of version 0.4.0, which did not give each snapshot a stage of its own.
pub(super) fn adopt_former_stage(fetched: &Path) -> io::Result<()> {
    let (Some(stage), Some(name)) = (fetched.parent(), fetched.file_name()) else { return Ok(()) };
    let former = stage.with_file_name(name);
    if stage.exists() || !former.is_dir() {
        return Ok(());
    }

    create_stage(stage)?;
    fs::rename(former, fetched)
}

/// Removes the stage of `fetched`.
pub(super) fn clear_stage(fetched: &Path) -> io::Result<()> {
    let Some(stage) = fetched.parent() else { return Ok(()) };
    files::ignore_missing(fs::remove_dir_all(stage))?;

    // The directory of the stages stays if it has other stages.
    if let Some(stages) = stage.parent().filter(|it| it.ends_with(STAGE)) {
        drop(fs::remove_dir(stages));
    }
    Ok(())
}

/// Like [`clear_stage`], for a caller that goes on after a failure.
pub(super) fn clear_stage_or_warn(fetched: &Path) {
    if let Err(error) = clear_stage(fetched) {
        warn!("unable to remove the download {}: {}; remove it to free its space", fetched.display(), reason(&error));
    }
}

/// Removes a working directory, if it exists. A failure is only logged.
pub(super) fn remove_or_warn(directory: &Path) {
    if let Err(error) = files::ignore_missing(fs::remove_dir_all(directory)) {
        warn!("unable to remove {}: {}; its files stay on the disk", directory.display(), reason(&error));
    }
}

/// The stages with files that restores of `target` and of its neighbours have left.
pub(super) fn stages(target: &Path) -> Vec<PathBuf> {
    let all = files::entries(beside(target, STAGE)).map(|entry| entry.path());
    all.filter(|stage| has_any_file(stage).unwrap_or(false)).collect()
}

/// The files that restores of `target` and of its neighbours have set aside.
pub(super) fn asides(target: &Path) -> Vec<PathBuf> {
    let all = files::entries(beside(target, ASIDE)).map(|entry| entry.path());
    all.filter(|path| !name_of(path).ends_with(MISSING) && has_any_file(path).unwrap_or(true)).collect()
}

/// What other restores have left on the disk of `fetched`: their stages, and the files of damaged backups.
pub(super) fn remains_around(fetched: &Path) -> Vec<PathBuf> {
    let Some(stages) = fetched.ancestors().find(|path| path.ends_with(STAGE)) else { return Vec::new() };
    let others = files::entries(stages).map(|entry| entry.path()).filter(|stage| !fetched.starts_with(stage));

    let aside = files::entries(stages.with_file_name(ASIDE)).map(|entry| entry.path());
    others.chain(aside.filter(|path| path.to_string_lossy().ends_with(INCOMPLETE))).collect()
}

/// Moves the incomplete files out of their stage, and returns where they are.
pub(super) fn keep_incomplete(fetched: &Path) -> io::Result<PathBuf> {
    let suffix = format!("{}{INCOMPLETE}", part_mark(name_of(stage_of(fetched))));
    let aside = new_aside(&working_directory(fetched, ASIDE), fetched, &suffix)?;
    rename::without_replacing(fetched, &aside)?;

    // The files have moved, so the caller must get their new path even if the sync fails.
    drop(sync(&aside));
    clear_stage_or_warn(fetched);
    Ok(aside)
}

/// Creates a stage, and the directories above it with the modes that k3s gives them.
pub(super) fn create_stage(stage: &Path) -> io::Result<()> {
    let is_private = |path: &Path| {
        path == stage || path.ends_with(STAGE) || path.ends_with(LOCAL_PATH_DIRECTORY.trim_start_matches('/'))
    };
    if let Some(public) = stage.ancestors().find(|path| !is_private(path)) {
        fs::create_dir_all(public)?;
    }
    create_private(stage)
}

pub(super) fn create_private(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

/// Whether `path` is the directory of a Kubernetes volume. A volume is restored as a whole or not at all, because files
/// of two different times would corrupt a database.
fn is_volume(path: &Path) -> bool {
    volume::claim(&path.to_string_lossy()).is_some()
}

fn is_of_restores(path: &Path) -> bool {
    OF_RESTORES.iter().any(|name| path.ends_with(name))
}

/// Whether there is a file below `directory`, not counting those in Kubernetes volumes.
pub(super) fn has_files(directory: &Path) -> io::Result<bool> {
    has_file_outside(directory, &|path| is_of_restores(path) || is_volume(path))
}

/// Whether there is a file below `directory`.
pub(super) fn has_any_file(directory: &Path) -> io::Result<bool> {
    has_file_outside(directory, &is_of_restores)
}

fn has_file_outside(directory: &Path, is_skipped: &dyn Fn(&Path) -> bool) -> io::Result<bool> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let path = entry.path();
        if !entry.file_type()?.is_dir() {
            return Ok(true);
        }
        if !is_skipped(&path) && has_file_outside(&path, is_skipped)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Moves the files that `target` lacks from `fetched` into `target`, and removes the stage.
pub(super) fn move_in(fetched: &Path, target: &Path) -> io::Result<()> {
    if fetched.symlink_metadata().is_ok() {
        merge(fetched, target)?;
        sync(target)?;
    }
    clear_stage(fetched)
}

/// Moves the files that `to` lacks from `from` into `to`. An existing file or volume is left as it is.
fn merge(from: &Path, to: &Path) -> io::Result<()> {
    let present = to.symlink_metadata();
    if present.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
        return fs::rename(from, to);
    }
    let source = from.symlink_metadata()?;
    let present = present?;

    // Only two directories on one file system are merged. Another file system that is mounted at `to` is not the one
    // that was saved.
    if !source.is_dir() || !present.is_dir() || source.dev() != present.dev() {
        return Ok(());
    }

    if let Err(error) = copy_attributes(from, to, &source) {
        warn!("unable to restore an attribute of {}: {}", printable(&to.to_string_lossy()), reason(&error));
    }
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        let to = to.join(entry.file_name());
        if !is_volume(&to) || !to.exists() {
            merge(&entry.path(), &to)?;
        }
    }
    Ok(())
}

/// Copies the owner, the extended attributes and the mode of `from` to the directory `to`. If one attribute is refused,
/// the others are still copied.
fn copy_attributes(from: &Path, to: &Path, source: &Metadata) -> io::Result<()> {
    let mut result = lchown(to, Some(source.uid()), Some(source.gid()));

    let from = File::open(from)?;
    let to = File::open(to)?;
    for name in xattr::names(&from).unwrap_or_default() {
        result = result.and(xattr::copy(&from, &to, &name).map_err(io::Error::from));
    }

    result.and(to.set_permissions(source.permissions()))
}

/// Replaces `target` with the path `inner` of `fetched`, and returns where the former files are. Unless a mount is in the
/// way, a single rename exchanges the two, so after a power cut `target` has either all old or all new files.
pub(super) fn replace(fetched: &Path, inner: &Path, target: &Path) -> io::Result<Option<PathBuf>> {
    let new = PathBuf::from_iter(fetched.components().chain(inner.components()));
    let is_new_directory = new.symlink_metadata()?.is_dir();
    let asides = working_directory(fetched, ASIDE);

    let aside = match target.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            rename::without_replacing(&new, target)?;
            None
        }
        Ok(found) if (found.is_dir() || fetched.starts_with(target)) && Obstacles::block(target)? => {
            if !is_new_directory {
                return Err(io::ErrorKind::IsADirectory.into());
            }
            let aside = move_aside(target, &asides)?;
            merge(&new, target)?;
            aside
        }
        _ => {
            // The former files must never be in the stage, which the next restore overwrites.
            let aside = new_aside(&asides, target, "")?;
            rename::without_replacing(&new, &aside)?;
            sync(&asides)?;
            rename::exchange(&aside, target)?;
            Some(aside)
        }
    };

    sync(stage_of(fetched))?;
    clear_stage_or_warn(fetched);
    Ok(aside)
}

/// Returns the path `inner`, which backups leave out, from the former files in `aside` to `target`. If the backup
/// is older than the exclusion, its files of that path are set aside instead.
pub(super) fn take_back(aside: &Path, target: &Path, inner: &Path) -> io::Result<()> {
    let (mut from, mut to) = (aside.to_owned(), target.to_owned());
    if aside.join(inner).symlink_metadata().is_err() {
        return Ok(());
    }

    for parent in inner.parent().into_iter().flatten() {
        from.push(parent);
        to.push(parent);
        let source = from.symlink_metadata()?;
        if !source.is_dir() {
            return Ok(());
        }
        if to.symlink_metadata().is_err() {
            fs::create_dir(&to)?;
            copy_attributes(&from, &to, &source)?;
        } else if to.is_symlink() {
            return Err(io::ErrorKind::NotADirectory.into());
        }
    }

    let (from, to) = (aside.join(inner), target.join(inner));
    // A file has no entries to read.
    let has_files = |path: &Path| has_any_file(path).unwrap_or(true);
    if !has_files(&to) {
        merge(&from, &to)?;
    } else if has_files(&from) && to.symlink_metadata()?.is_dir() && Obstacles::block(&to)? {
        move_aside(&to, aside)?;
        merge(&from, &to)?;
    } else if has_files(&from) {
        rename::exchange(&from, &to)?;
    }
    sync(target)
}

/// Moves the files of `target` away, and returns where they are; `None` if it had none.
pub(super) fn set_aside(target: &Path) -> io::Result<Option<PathBuf>> {
    move_aside(target, &beside(target, ASIDE))
}

fn move_aside(target: &Path, asides: &Path) -> io::Result<Option<PathBuf>> {
    if !has_any_file(target)? {
        return Ok(None);
    }

    let aside = new_aside(asides, target, "")?;
    Obstacles::of(target)?.move_away(&fs::canonicalize(target)?, &aside)?;
    sync(&aside)?;
    Ok(Some(aside))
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

        // The subdirectories of `KEPT` are also mounted at their own paths, such as `/data`, and disks may be mounted
        // in them. Each such mount point is translated to its path below `KEPT`.
        let mut fixed = Vec::new();
        if let Some(root) = target.ancestors().find_map(|path| path.to_str()?.strip_suffix(KEPT)) {
            let kept = PathBuf::from(format!("{root}{KEPT}"));
            let root = format!("{root}/");
            let relative = points.iter().filter_map(|point| point.strip_prefix(&root).ok());
            fixed.extend(relative.map(|path| kept.join(path)));
        }
        if is_fixed(&target) {
            fixed.push(target);
        }

        Ok(Obstacles { mounts, fixed })
    }

    /// Whether the directory `target` cannot be renamed as a whole.
    fn block(target: &Path) -> io::Result<bool> {
        Ok(Obstacles::of(target)?.are_in(&fs::canonicalize(target)?))
    }

    fn are_in(&self, directory: &Path) -> bool {
        self.mounts.iter().chain(&self.fixed).any(|path| path.starts_with(directory))
    }

    /// Renames `from` to `to`. If `from` contains an obstacle, moves its entries one by one instead.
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

/// An unused path in `directory` for files of `target`, which ends with `suffix`.
fn new_aside(directory: &Path, target: &Path, suffix: &str) -> io::Result<PathBuf> {
    create_private(directory)?;

    let mut name = target.file_name().unwrap_or_default().to_string_lossy().into_owned();
    while name.len() > MAX_NAME_BYTES {
        name.pop();
    }
    name += &format!(".{}", date::format(clock::unix_time()));
    loop {
        let aside = directory.join(format!("{name}{suffix}"));
        if aside.symlink_metadata().is_err() {
            return Ok(aside);
        }
        // Another restore has taken this name in the same second.
        name.push('+');
    }
}

/// Makes the file system of `path` durable.
pub(super) fn sync(path: &Path) -> io::Result<()> {
    Ok(nix::unistd::syncfs(File::open(path)?)?)
}
