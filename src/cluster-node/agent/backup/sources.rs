//! Lists the directories that a node saves, and checks that their disks are mounted.

use std::io;
use std::path::{Path, PathBuf};

use super::{manifest, mount_table, placement};
use base::bail;
use base::logging::reason;
use config::backup::{Backup, Destination};
use config::disks::KEPT_DIRECTORIES;
use config::{Config, Platform};
use node::Paths;
use node::machine::appliance_status;
use node::state::backup::{self, KEPT};
use upkeep::backup::copy::{ETCD, SETTINGS};

/// The disks below this directory are saved only if `backup.disks` names them.
const FURTHER_DISKS: &str = "/mnt";

/// One directory that becomes a snapshot.
pub(crate) struct Source {
    pub path: PathBuf,
    origin: Origin,
}

enum Origin {
    /// The owner's files.
    Files,
    /// The run writes node.yaml and the like there.
    Settings,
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
    Source { path: paths.resolve(Path::new(SETTINGS)), origin: Origin::Settings }
}

/// `None` unless this node is a server.
pub(super) fn etcd(paths: &Paths) -> Option<Source> {
    k3s::etcd::is_saved(paths).then(|| Source { path: paths.resolve(Path::new(ETCD)), origin: Origin::Etcd })
}

/// The sources with the owner's files.
pub(super) fn files(paths: &Paths, config: &Config, settings: &Backup) -> Vec<Source> {
    let kept = paths.resolve(Path::new(KEPT));
    let has_kept = kept.is_dir();

    let mut all = backup::volumes(paths, config);
    if has_kept {
        all.push(kept);
    }
    all.extend(settings.disks.iter().map(|point| paths.resolve(Path::new(point))));
    all.extend(kept_disks(paths, config, settings));

    let mut sources: Vec<Source> = Vec::new();
    for path in all {
        if sources.iter().all(|known| known.path != path) {
            sources.push(Source { path, origin: Origin::Files });
        }
    }
    sources
}

/// The directories that a machine keeps across upgrades, such as `/data`. Empty unless this node is a machine.
pub(super) fn kept_directories(paths: &Paths) -> Vec<PathBuf> {
    let is_machine = paths.resolve(Path::new(KEPT)).is_dir();
    if !is_machine {
        return Vec::new();
    }

    let all = KEPT_DIRECTORIES.into_iter().chain(["/root"]);
    all.map(|directory| paths.resolve(Path::new(directory))).collect()
}

/// The disks that are mounted on or below one of the [`kept_directories`], except for those below [`FURTHER_DISKS`].
fn kept_disks(paths: &Paths, config: &Config, settings: &Backup) -> Vec<PathBuf> {
    let resolved = |path: &str| paths.resolve(Path::new(path));
    let kept = kept_directories(paths);

    let table = mount_table::own();
    let further_disks = resolved(FURTHER_DISKS);

    let mut points = Vec::new();
    for point in config.disks.keys().map(|point| resolved(point)) {
        let is_below_kept = kept.iter().any(|directory| point.starts_with(directory) && *directory != further_disks);
        if is_below_kept || kept.contains(&point) {
            points.push(point);
        }
    }
    for directory in kept {
        let is_mount_point = mount_table::at(&table, &directory).is_some();
        if is_mount_point && mount_table::device(&directory) != mount_table::device(&resolved(KEPT)) {
            points.push(directory);
        }
    }

    // The directory of the volumes is left out, because each volume is a source of its own.
    let volumes = resolved(backup::volume_directory(config));
    points.retain(|point| *point != volumes);
    if let Destination::Directory(to) = &settings.to {
        let destination = resolved(to);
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
pub(super) fn require_data_partition(paths: &Paths) -> base::Result<()> {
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
                manifest::stage_settings(paths, config, &self.path, sources).map_err(failed)
            }
            Origin::Etcd => k3s::etcd::save_with_token(paths, &self.path),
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
