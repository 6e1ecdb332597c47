//! Where `restore --volume` puts its files, and whether it may put them there.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::mount_table::{self, Place};
use super::placement;
use super::selection::Selection;
use base::bail;
use base::logging::reason;
use base::mounts::Mount;
use config::Config;
use node::Paths;
use node::state::backup::{self, KEPT};
use upkeep::backup::{part, volume};

pub(super) struct Target {
    /// The file or directory that is replaced or created.
    pub path: PathBuf,
    /// What it is within the source. That is a directory above the wanted path, if this node lacks that directory too.
    pub inner: PathBuf,
    /// The directory of the source on this node, or the owner's choice. It is `path`, or above it.
    base: PathBuf,
}

impl Target {
    /// The place that the selected files had.
    pub(super) fn in_place(paths: &Paths, config: &Config, selection: &Selection) -> base::Result<Target> {
        let source = Path::new(&selection.snapshot.source);
        let inner = PathBuf::from(&selection.inner);
        let is_claim = volume::claim(&selection.snapshot.source).is_some();

        let (base, path) = match &selection.present {
            Some(present) => (present.clone(), joined(present, &inner)),
            None if is_claim && !selection.inner.is_empty() => {
                bail!("the claim has no directory on this node; name one for its files with --to");
            }
            None if is_claim => {
                let volumes = paths.resolve(Path::new(backup::volume_directory(config)));
                let directory = volumes.join(source.file_name().unwrap_or_default());
                (directory.clone(), directory)
            }
            None => outside_volumes(paths, source, &inner),
        };

        // A missing directory comes from the backup too, so that it has its owner and its mode.
        let mut target = Target { path, inner, base };
        while target.path != target.base
            && target.path.parent().is_some_and(|parent| parent.symlink_metadata().is_err())
            && target.inner.pop()
        {
            target.path.pop();
        }
        Ok(target)
    }

    /// A new entry of `directory`, with the name that the selected file or directory had.
    pub(super) fn within(directory: &Path, selection: &Selection) -> base::Result<Target> {
        let directory = std::path::absolute(directory).map_err(|error| format!("--to: {}", reason(&error)))?;
        let inner = PathBuf::from(&selection.inner);
        let saved = joined(Path::new(&selection.snapshot.path), &inner);

        let path = directory.join(saved.file_name().unwrap_or_default());
        if path.symlink_metadata().is_ok() {
            bail!("{} exists; name another directory with --to", path.display());
        }
        Ok(Target { base: path.clone(), path, inner })
    }

    /// The directory beside which the download waits: the base, or the last mount point on the way to the target.
    pub(super) fn anchor(&self) -> &Path {
        let table = mount_table::own();
        let mut below_base = self.path.ancestors().take_while(|it| *it != self.base);
        below_base.find(|it| !it.is_symlink() && mount_table::at(&table, it).is_some()).unwrap_or(&self.base)
    }

    /// Whether a restore would displace anything but empty directories.
    pub(super) fn has_files(&self) -> bool {
        match self.path.symlink_metadata() {
            Ok(found) if found.is_dir() => placement::has_any_file(&self.path).unwrap_or(true),
            found => found.is_ok(),
        }
    }

    /// Fails if the target must not be replaced now.
    pub(super) fn require_free(&self) -> base::Result<()> {
        // A pod can point a link in its volume at any directory of the node.
        let mut between = self.path.ancestors().take_while(|it| *it != self.base).skip(1);
        if let Some(other) = between.find(|it| !it.symlink_metadata().is_ok_and(|found| found.is_dir())) {
            bail!("{} is no directory now; move it away, or restore elsewhere with --to", other.display());
        }

        if self.is_used() {
            bail!(
                "a pod uses it; scale its workload to 0, wait until the pod is gone, and try again, or restore \
                 elsewhere with --to"
            );
        }
        Ok(())
    }

    /// Whether a container would keep using the former files. A file that is gone may return while its pod runs.
    fn is_used(&self) -> bool {
        let table = mount_table::own();
        let Some(base) = Place::of(&table, &self.base) else { return false };
        let is_link = self.path.is_symlink() && self.path != self.base;
        let own = if is_link { None } else { Place::of(&table, &self.path) };

        let mut above = Vec::new();
        if self.has_files() {
            let directories = self.path.ancestors().skip(1).take_while(|it| it.starts_with(&self.base));
            above.extend(directories.filter_map(|it| Place::of(&table, it)));
        }
        let shows_it = |mount: &Mount| {
            let is_mount_of = |place: &Place| place.has(mount) && place.inner == Path::new(&mount.root);
            own.as_ref().is_some_and(|place| place.has(mount)) || above.iter().any(is_mount_of)
        };

        // kubelet bind-mounts a volume before the container starts, so such a mount shows a use. A bind mount of any
        // other directory need not belong to a pod.
        let is_volume = volume::claim(&self.base.to_string_lossy()).is_some();
        let is_bind = |mount: &&Mount| mount.point != base.mount.point && base.has(mount);
        let is_bound = is_volume && table.iter().filter(is_bind).any(shows_it);

        is_bound || mount_table::of_containers().any(|mount| shows_it(&mount))
    }
}

/// The base and the path for `inner` of a source that is no claim. A machine has `/data` and the like in [`KEPT`], unless
/// a disk is mounted there, and other nodes do not. The backup may be of either kind.
fn outside_volumes(paths: &Paths, source: &Path, inner: &Path) -> (PathBuf, PathBuf) {
    let is_of_kept = source == Path::new(KEPT);
    let usual = joined(if is_of_kept { Path::new("/") } else { source }, inner);
    let kept = paths.resolve(Path::new(KEPT));
    let in_kept = |path: &Path| kept.join(path.trim_prefix("/"));

    if let Some(top) = part::kept_directory(&usual).map(Path::new) {
        let inode = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
        let is_bound = inode(&in_kept(top)).is_some_and(|it| Some(it) == inode(&paths.resolve(top)));
        let is_on_its_disk = kept.is_dir() && mount_table::device(&paths.resolve(&usual)) == mount_table::device(&kept);

        if is_on_its_disk && (is_of_kept || is_bound) {
            return (kept.clone(), in_kept(&usual));
        }
        if is_of_kept {
            return (paths.resolve(top), paths.resolve(&usual));
        }
    }

    let base = paths.resolve(source);
    (base.clone(), joined(&base, inner))
}

/// Like [`Path::join`], without a final slash if `inner` is empty.
fn joined(directory: &Path, inner: &Path) -> PathBuf {
    directory.components().chain(inner.components()).collect()
}
