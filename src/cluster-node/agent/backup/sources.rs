//! Lists the directories that a node saves, and checks that their disks are mounted.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use super::{manifest, mount_table, placement, tree};
use base::bail;
use base::logging::reason;
use base::mounts::Mount;
use config::backup::{Backup, Destination, Exclusion};
use config::disks::{KEPT_DIRECTORIES, KEPT_HOMES, LOCAL_PATH_DIRECTORY};
use config::{Config, Platform};
use k3s_policy::Role;
use network::report::Document;
use node::Paths;
use node::machine::appliance_status;
use node::state::backup::{self, KEPT};
use node::state::copies;
use upkeep::backup::copy::{ETCD, SETTINGS};
use upkeep::backup::{host_path, volume};

/// One directory that becomes a snapshot.
pub(crate) struct Source {
    pub path: PathBuf,
    /// What is left out of it, relative to `path`.
    pub excluded: Vec<PathBuf>,
    origin: Origin,
}

enum Origin {
    /// The owner's files.
    Files,
    /// The run writes node.yaml and the like there.
    Settings,
    /// Like `Settings`, without what would give another node this one's rights.
    SettingsOfCopy,
    /// The run writes a snapshot of etcd there.
    Etcd,
}

pub(crate) fn all(paths: &Paths, config: &Config, backup: &Backup) -> Vec<Source> {
    let mut all = vec![settings(paths)];
    all.extend(etcd(paths));
    all.extend(files(paths, config, backup));
    all
}

pub(super) fn settings(paths: &Paths) -> Source {
    Source { path: paths.resolve(Path::new(SETTINGS)), excluded: Vec::new(), origin: Origin::Settings }
}

pub(super) fn settings_of_copy(paths: &Paths) -> Source {
    Source { origin: Origin::SettingsOfCopy, ..settings(paths) }
}

/// Whether no other server has etcd. Only then does a copy have it.
pub(crate) fn is_only_server(paths: &Paths) -> bool {
    let peers = Document::read(paths).ok().flatten().map(|report| report.peers).unwrap_or_default();
    k3s::etcd::is_saved(paths) && !peers.iter().any(|peer| peer.k3s.as_deref() == Some(Role::Server.word()))
}

/// `None` unless this node is a server.
pub(super) fn etcd(paths: &Paths) -> Option<Source> {
    k3s::etcd::is_saved(paths).then(|| Source {
        path: paths.resolve(Path::new(ETCD)),
        excluded: Vec::new(),
        origin: Origin::Etcd,
    })
}

/// The sources with the owner's files.
pub(super) fn files(paths: &Paths, config: &Config, settings: &Backup) -> Vec<Source> {
    let table = mount_table::own();
    let kept = paths.resolve(Path::new(KEPT));

    let mut all = backup::volumes(paths, config);
    if kept.is_dir() {
        all.push(kept);
    }
    // In a container, a kept directory may be a link into `KEPT`.
    let is_kept_link = |path: &PathBuf| path.is_symlink() && kept_directories(paths).contains(path);
    all.extend(settings.disks.iter().map(|path| paths.resolve(Path::new(path))).filter(|path| !is_kept_link(path)));
    all.extend(disks(paths, config, settings, &table));
    for directory in host_directories(paths, settings) {
        if !all.iter().any(|source| contains(&table, source, &directory)) {
            all.push(directory);
        }
    }

    let excluded = excluded(paths, config, settings, &table);
    let mut sources: Vec<Source> = Vec::new();
    for path in all {
        // restic leaves out even the directory that it is given, if the parent is a cache.
        let is_left_out = excluded.iter().any(|it| path.starts_with(it)) || path.parent().is_some_and(tree::is_cache);
        if !is_left_out && sources.iter().all(|known| known.path != path) {
            sources.push(Source { excluded: within(&path, &excluded), path, origin: Origin::Files });
        }
    }
    sources
}

/// The paths that `backup.exclude` names, and the destination, each with its aliases.
pub(super) fn excluded(paths: &Paths, config: &Config, settings: &Backup, table: &[Mount]) -> Vec<PathBuf> {
    let mut named = Vec::from_iter(destination(paths, settings));
    named.push(paths.resolve(Path::new(copies::STORE)));
    for exclusion in &settings.exclude {
        match exclusion {
            Exclusion::Path(path) => named.push(paths.resolve(path)),
            Exclusion::Claim { name, inner } => {
                let mut volumes = backup::volumes(paths, config);
                volumes.retain(|path| volume::claim(&path.to_string_lossy()).as_ref() == Some(name));
                named.extend(volumes.iter().map(|path| path.join(inner)));
            }
        }
    }
    named.iter().flat_map(|path| mount_table::aliases(table, path)).collect()
}

/// The `excluded` paths below `directory`, relative to it.
pub(super) fn within(directory: &Path, excluded: &[PathBuf]) -> Vec<PathBuf> {
    let inner = excluded.iter().filter_map(|path| path.strip_prefix(directory).ok());
    let inner = BTreeSet::from_iter(inner.filter(|path| !path.is_empty()));
    inner.into_iter().map(Path::to_owned).collect()
}

pub(super) fn destination(paths: &Paths, settings: &Backup) -> Option<PathBuf> {
    match &settings.to {
        Destination::Directory(to) => Some(paths.resolve(Path::new(to))),
        _ => None,
    }
}

/// Whether a backup of `source` has `path`. restic stays within one file system.
pub(super) fn contains(table: &[Mount], source: &Path, path: &Path) -> bool {
    mount_table::device(source) == mount_table::device(path)
        && mount_table::aliases(table, path).iter().any(|alias| alias.starts_with(source))
}

/// The directories that pods write, each before those within it. A single file is saved with its directory, unless
/// that belongs to the system.
fn host_directories(paths: &Paths, settings: &Backup) -> BTreeSet<PathBuf> {
    let mut all = BTreeSet::new();
    for mut path in backup::host_paths(paths).into_iter().filter(|path| path.exists() && !path.is_symlink()) {
        let is_excluded = |it: &Exclusion| matches!(it, Exclusion::Path(named) if paths.resolve(named) == path);
        if path.is_file() && !settings.exclude.iter().any(is_excluded) {
            path.pop();
        }
        if path.is_dir() && !host_path::is_of_system(&backup::unrooted(paths, &path)) {
            all.insert(path);
        }
    }
    all
}

/// The directories that are stored in [`KEPT`], such as `/data`. Empty on a node without it.
pub(super) fn kept_directories(paths: &Paths) -> Vec<PathBuf> {
    if !paths.resolve(Path::new(KEPT)).is_dir() {
        return Vec::new();
    }

    let all = KEPT_DIRECTORIES.into_iter().chain(KEPT_HOMES);
    all.map(|directory| paths.resolve(Path::new(directory))).collect()
}

/// The disks of `disks:`, and what the owner has mounted on one of the [`kept_directories`]. The disk of the destination
/// is left out, and so is that of the volumes, because each volume is a source of its own.
fn disks(paths: &Paths, config: &Config, settings: &Backup, table: &[Mount]) -> Vec<PathBuf> {
    let resolved = |path: &str| paths.resolve(Path::new(path));

    let mut points = Vec::from_iter(config.disks.keys().map(|point| resolved(point)));
    for directory in kept_directories(paths) {
        if mount_table::at(table, &directory).is_some() && !contains(table, &resolved(KEPT), &directory) {
            points.push(directory);
        }
    }

    let of_volumes = [backup::volume_directory(config), LOCAL_PATH_DIRECTORY].map(resolved);
    points.retain(|point| !of_volumes.contains(point));
    if let Some(destination) = destination(paths, settings) {
        points.retain(|point| !destination.starts_with(point));
    }
    points
}

/// The paths of the sources with the owner's files; `None` while the disk of the volumes is missing.
fn source_paths(paths: &Paths, config: &Config, settings: &Backup) -> Option<Vec<String>> {
    let volumes = paths.resolve(Path::new(backup::volume_directory(config)));
    require_disk(paths, config, &volumes).ok()?;
    Some(files(paths, config, settings).iter().map(|source| source.path.to_string_lossy().into_owned()).collect())
}

/// Fails if `path` belongs on a disk of `disks:` that is not mounted. Its mount point then looks like an empty disk.
pub(super) fn require_disk(paths: &Paths, config: &Config, path: &Path) -> base::Result<()> {
    let Some(point) = config.disks.keys().find(|point| path.starts_with(paths.resolve(Path::new(point)))) else {
        return Ok(());
    };

    match mount_table::at(&mount_table::own(), &paths.resolve(Path::new(point))) {
        Some(mount) if !mount_table::is_guard(mount) => Ok(()),
        _ => Err(format!("the disk of {point} is missing").into()),
    }
}

/// Fails if the destination is a directory that would not outlast the disk of this node, or that is saved itself.
pub(super) fn require_destination(paths: &Paths, config: &Config, settings: &Backup) -> base::Result<()> {
    let Destination::Directory(to) = &settings.to else { return Ok(()) };
    let to = Path::new(to);

    let mut saved = settings.disks.iter().map(String::as_str).chain([backup::volume_directory(config)]);
    if let Some(source) = saved.find(|source| to.starts_with(source)) {
        bail!("backup.to is within {source}, which is saved itself");
    }
    match paths.platform() {
        Platform::Machine if !config.disks.keys().any(|point| to.starts_with(point)) => {
            Err("backup.to is on no disk of 'disks:', so it would be lost with the volumes".into())
        }
        Platform::Machine => require_disk(paths, config, &paths.resolve(to)),
        Platform::Container if to.is_dir() => Ok(()),
        Platform::Container => {
            Err(format!("the directory {} of backup.to does not exist; mount or create it", to.display()).into())
        }
    }
}

/// Fails on a machine that has booted without its data partition.
pub(crate) fn require_data_partition(paths: &Paths) -> base::Result<()> {
    match appliance_status::read(paths).and_then(|status| status.in_memory) {
        Some(_) => Err("this machine runs from memory, without its data".into()),
        None => Ok(()),
    }
}

impl Source {
    /// Whether the run itself writes the files of this source, as it does for the settings and etcd.
    pub(super) fn is_staged(&self) -> bool {
        !matches!(self.origin, Origin::Files)
    }

    /// Writes the files of a staged source. For any other source, checks that its directory exists.
    pub(super) fn prepare(&self, paths: &Paths, config: &Config, settings: &Backup) -> base::Result<()> {
        let failed = |error: io::Error| base::Error::from(reason(&error));
        self.clear();
        if self.is_staged() {
            placement::create_private(&self.path).map_err(failed)?;
        }

        match self.origin {
            Origin::Settings => {
                let sources = source_paths(paths, config, settings);
                manifest::stage_settings(paths, config, settings, &self.path, sources).map_err(failed)
            }
            Origin::Etcd => {
                manifest::require_no_new_credentials(paths, config, settings)?;
                k3s::etcd::save_with_token(paths, &self.path)
            }
            Origin::SettingsOfCopy => {
                let sources = source_paths(paths, config, settings);
                manifest::stage_for_copy(paths, config, &self.path, sources, is_only_server(paths)).map_err(failed)
            }
            Origin::Files => {
                if self.path.to_str().is_none() {
                    return Err("its path is not UTF-8".into());
                }
                require_disk(paths, config, &self.path)?;
                let absent = |error| format!("{}; check backup.disks", reason(&error));
                if !self.path.symlink_metadata().map_err(absent)?.is_dir() {
                    return Err("it is a link or a file, and no directory".into());
                }
                Ok(())
            }
        }
    }

    /// Removes the files of a staged source. Its directory stays, so that the record can still be saved once the disk
    /// takes no writes.
    pub(super) fn clear(&self) {
        if self.is_staged() {
            placement::remove_or_warn(&self.path);
            // `prepare` creates the directory again, and reports a failure.
            drop(placement::create_private(&self.path));
        }
    }
}
