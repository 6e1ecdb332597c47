//! Finds the data that the backups do not protect.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::mount_table::{self, Place};
use super::placement;
use super::sources::{self, Source};
use base::mounts::Mount;
use config::Config;
use config::backup::{Backup, Destination};
use node::state::backup;
use node::{Paths, files};
use upkeep::backup::line::Line;
use upkeep::backup::state::Omissions;
use upkeep::backup::volume;

/// Part of the path at which kubelet mounts each volume of a pod. The name of the volume plugin follows it.
const POD_VOLUMES: &str = "/volumes/kubernetes.io~";
/// Mounts of these types hold no data that a backup would need.
const DATALESS_TYPES: [&str; 7] = ["overlay", "nsfs", "squashfs", "iso9660", "proc", "sysfs", "devtmpfs"];

/// The number of caches that the status lists.
const MAX_CACHES: usize = 1000;

/// The directories that a node saves, together with its mount table.
pub(crate) struct Coverage<'a> {
    paths: &'a Paths,
    config: &'a Config,
    settings: &'a Backup,
    sources: Vec<Source>,
    /// What is left out on purpose.
    excluded: Vec<PathBuf>,
    table: Vec<Mount>,
}

impl<'a> Coverage<'a> {
    pub(crate) fn new(paths: &'a Paths, config: &'a Config, settings: &'a Backup) -> Coverage<'a> {
        let table = mount_table::own();
        Coverage {
            paths,
            config,
            settings,
            sources: sources::files(paths, config, settings),
            excluded: sources::excluded(paths, config, settings, &table),
            table,
        }
    }

    /// What a backup run has missed. `line` has the earlier runs of this node. `borders` are the directories that
    /// restic has skipped because they belong to other file systems, and `caches` those that it has emptied.
    pub(super) fn omissions(&self, line: &Line, borders: &[PathBuf], caches: &[PathBuf]) -> Omissions {
        let mut left_out = BTreeSet::new();
        for border in borders {
            let mount = mount_table::at(&self.table, border);
            if mount.is_none_or(|mount| self.is_unsaved(mount)) {
                left_out.insert(self.shown(border));
            }
        }
        left_out.extend(self.disks());
        let of_pods = self.volumes_left_out().into_iter().chain(self.files_left_out());
        left_out.extend(of_pods.filter(|path| !self.is_excluded(path)).map(|path| self.shown(&path)));

        let caches = BTreeSet::from_iter(caches.iter().map(|path| self.shown(path)));

        Omissions {
            left_out: left_out.into_iter().collect(),
            vanished: self.vanished(line),
            beside_the_backups: self.beside_the_backups(),
            downloads: self.left_by_restores(placement::stages),
            set_aside: self.left_by_restores(placement::asides),
            caches: caches.into_iter().take(MAX_CACHES).collect(),
        }
    }

    /// The mount points of the disks that are not saved.
    pub(crate) fn disks(&self) -> BTreeSet<String> {
        self.disks_left_out().map(|path| self.shown(&path)).collect()
    }

    /// `path` without the prefix of `--root`.
    fn shown(&self, path: &Path) -> String {
        backup::unrooted(self.paths, path).to_string_lossy().into_owned()
    }

    fn is_excluded(&self, path: &Path) -> bool {
        self.excluded.iter().any(|excluded| path.starts_with(excluded))
    }

    /// The single files that pods write, and whose directories are not saved.
    fn files_left_out(&self) -> impl Iterator<Item = PathBuf> {
        let is_saved = |file: &Path| self.sources.iter().any(|it| sources::contains(&self.table, &it.path, file));
        backup::host_paths(self.paths).into_iter().filter(move |path| path.is_file() && !is_saved(path))
    }

    /// The mount points of the disks that have unsaved files. The candidates are the disks of `disks:` and, on a
    /// machine, the mounts below the persistent directories such as `/data`.
    fn disks_left_out(&self) -> impl Iterator<Item = PathBuf> {
        let named = self.config.disks.keys().map(|point| self.paths.resolve(Path::new(point)));

        let kept = sources::kept_directories(self.paths);
        let mounted =
            self.table.iter().filter(move |mount| kept.iter().any(|it| Path::new(&mount.point).starts_with(it)));
        let mounted = mounted.filter(|mount| self.is_unsaved(mount)).map(|mount| PathBuf::from(&mount.point));

        named.chain(mounted).filter(|point| !self.is_excluded(point) && self.has_other_files(point))
    }

    /// Whether the disk at `point` may have files outside the sources and the destination.
    fn has_other_files(&self, point: &Path) -> bool {
        let mut known = Vec::from_iter(self.sources.iter().map(|source| source.path.clone()));
        known.extend(self.excluded.iter().cloned());
        known.push(self.volume_directory());
        if known.iter().any(|path| path.as_path() == point) {
            return false;
        }

        let leads_to_known = |entry: &Path| known.iter().any(|path| path.starts_with(entry));
        if !leads_to_known(point) {
            return true;
        }

        // A source, the destination or the volumes are on the disk, so look for an entry that leads to none of them.
        let mut entries = files::entries(point).map(|entry| entry.path());
        entries.any(|entry| !leads_to_known(&entry) && !entry.ends_with("lost+found"))
    }

    /// Whether `mount` holds data that belongs to no source.
    fn is_unsaved(&self, mount: &Mount) -> bool {
        let mut places = self.sources.iter().filter_map(|source| Place::of(&self.table, &source.path));
        !DATALESS_TYPES.contains(&mount.fstype.as_str())
            && !mount_table::is_guard(mount)
            && !places.any(|place| place.has(mount))
    }

    /// The volumes that pods use and that no source includes. kubelet does not mount volumes of the type `hostPath`,
    /// which local-path may create, so the mounts of the containers are searched too.
    fn volumes_left_out(&self) -> Vec<PathBuf> {
        let mut volumes = Vec::from_iter(self.table.iter().filter(|mount| is_pod_volume(mount)).cloned());
        volumes.extend(mount_table::of_containers().filter(|mount| volume::claim(&mount.root).is_some()));

        volumes.retain(|mount| self.is_unsaved(mount));
        volumes.iter().map(|mount| self.origin(mount)).collect()
    }

    /// The path on this node of the directory that `mount` shows. For a network volume, that is the mount point.
    fn origin(&self, mount: &Mount) -> PathBuf {
        let root = self.paths.resolve(Path::new("/"));
        let mut paths = self.table.iter().filter_map(|other| path_through(other, mount));
        paths.find(|path| path.starts_with(&root)).unwrap_or_else(|| PathBuf::from(&mount.point))
    }

    /// The names of the sources that recent runs have saved, and that have no files now.
    fn vanished(&self, line: &Line) -> Vec<String> {
        let sources = line.recent_sources().into_iter().filter(|source| self.has_vanished(source));
        BTreeSet::from_iter(sources.map(volume::name)).into_iter().collect()
    }

    fn has_vanished(&self, source: &str) -> bool {
        let volumes = self.volume_directory();
        let has_files = |path: &Path| placement::has_any_file(path).unwrap_or(true);

        // A claim that was restored may have another directory.
        let name = volume::name(source);
        let mut namesakes = self.sources.iter().filter(|it| volume::name(&it.path.to_string_lossy()) == name);
        let path = self.paths.resolve(Path::new(source));

        // A source that the owner has taken out of the settings does not count as vanished.
        let is_wanted = path.parent() == Some(&volumes)
            || volume::claim(source).is_some()
            || self.sources.iter().any(|it| it.path == path)
            || backup::host_paths(self.paths).contains(&path);
        is_wanted && !self.is_excluded(&path) && !has_files(&path) && !namesakes.any(|it| has_files(&it.path))
    }

    /// What `find` reports beside any source.
    fn left_by_restores(&self, find: fn(&Path) -> Vec<PathBuf>) -> Vec<String> {
        // A volume has no directory before its restore has ended, so a made-up name stands for all volumes.
        let any_volume = self.volume_directory().join("pvc");
        let targets = self.sources.iter().map(|source| &source.path).chain([&any_volume]);

        let found = BTreeSet::from_iter(targets.flat_map(|target| find(target)));
        found.iter().map(|path| self.shown(path)).collect()
    }

    fn volume_directory(&self) -> PathBuf {
        self.paths.resolve(Path::new(backup::volume_directory(self.config)))
    }

    /// The names of the sources that are on the same file system as the backup directory.
    fn beside_the_backups(&self) -> Vec<String> {
        let Destination::Directory(to) = &self.settings.to else { return Vec::new() };
        let device = mount_table::device(Path::new(to));

        let beside = self.sources.iter().filter(|source| mount_table::device(&source.path) == device);
        beside.map(|source| volume::name(&self.shown(&source.path))).collect()
    }
}

/// Whether kubelet has mounted this as a volume that may hold lasting data.
fn is_pod_volume(mount: &Mount) -> bool {
    let plugin = mount.point.split_once(POD_VOLUMES).and_then(|(_, rest)| rest.split('/').next());
    plugin.is_some_and(|name| name == "local-volume" || (name != "empty-dir" && mount.fstype != "tmpfs"))
}

/// The path at which the mount `other` shows the directory of `mount`, unless `other` belongs to a pod.
fn path_through(other: &Mount, mount: &Mount) -> Option<PathBuf> {
    let inner = Path::new(&mount.root).strip_prefix(&other.root).ok()?;
    let is_origin = other.device == mount.device && !other.point.contains(POD_VOLUMES);
    is_origin.then(|| Path::new(&other.point).join(inner).components().collect::<PathBuf>())
}
