//! What a node saves, and whether it is there.

use std::fs::{self, DirBuilder, Metadata};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use super::manifest;
use appliance::backup::copy::Contents;
use base::logging::reason;
use base::mounts;
use config::backup::{Backup, Destination};
use config::{Config, Platform};
use node::machine::appliance_status;
use node::state::{backup, config_file};
use node::{Paths, clock};

/// Where a machine's data partition has `/mnt`, `/opt`, `/srv`, `/data` and `/root`.
pub(super) const KEPT: &str = "/var/kept";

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

/// The sources, the small ones first: a first upload of the volumes may take days.
pub(crate) fn all(paths: &Paths, config: &Config, settings: &Backup) -> Vec<Source> {
    let staged = |name: &str, origin| Source { path: backup::directory(paths).join(name), origin };
    let etcd = k3s::etcd::is_saved(paths).then(|| staged("etcd", Origin::Etcd));

    let kept = Some(paths.resolve(Path::new(KEPT))).filter(|path| path.is_dir());
    let disks = settings.disks.iter().map(|point| paths.resolve(Path::new(point)));
    let files = backup::volumes(paths, config).into_iter().chain(kept).chain(disks);

    let files = files.map(|path| Source { path, origin: Origin::Files });
    [staged("settings", Origin::Settings)].into_iter().chain(etcd).chain(files).collect()
}

/// The mount points of `disks:` that are neither saved nor the destination.
pub(crate) fn left_out<'a>(config: &'a Config, settings: &Backup) -> Vec<&'a str> {
    let volumes = Path::new(backup::volume_directory(config));
    let is_destination =
        |point: &Path| matches!(&settings.to, Destination::Directory(to) if Path::new(to).starts_with(point));
    let is_saved = |point: &Path| {
        point == volumes || point.parent() == Some(volumes) || settings.disks.iter().any(|it| point == Path::new(it))
    };
    config
        .disks
        .keys()
        .map(String::as_str)
        .filter(|it| !is_saved(Path::new(it)) && !is_destination(Path::new(it)))
        .collect()
}

/// Fails if `path` belongs on a disk of `disks:` that is not mounted. Its mount point then looks like an empty disk.
pub(super) fn require_disk(paths: &Paths, config: &Config, path: &Path) -> Result<(), String> {
    let Some(point) = config.disks.keys().find(|point| path.starts_with(paths.resolve(Path::new(point)))) else {
        return Ok(());
    };

    let table = mounts::read(&String::from_utf8_lossy(&fs::read("/proc/self/mountinfo").unwrap_or_default()));
    let top = table.iter().rfind(|mount| Path::new(&mount.point) == paths.resolve(Path::new(point)));
    match top {
        Some(mount) if mount.fstype != "tmpfs" || !mount.read_only() => Ok(()),
        _ => Err(format!("the disk of {point} is missing")),
    }
}

/// Fails if the destination is a directory that would not outlast the disk of this node, or that is saved itself.
pub(super) fn require_destination(paths: &Paths, config: &Config, settings: &Backup) -> Result<(), String> {
    let Destination::Directory(to) = &settings.to else { return Ok(()) };
    let to = Path::new(to);

    let mut saved = settings.disks.iter().map(String::as_str).chain([backup::volume_directory(config)]);
    if let Some(source) = saved.find(|source| to.starts_with(source)) {
        return Err(format!("backup.to is within {source}, which is saved itself"));
    }
    match config_file::platform(paths) {
        Platform::Machine if !config.disks.keys().any(|point| to.starts_with(point)) => {
            Err("backup.to is on no disk of 'disks:', so it would be lost with the volumes".to_owned())
        }
        Platform::Machine => require_disk(paths, config, &paths.resolve(to)),
        Platform::Container if to.is_dir() => Ok(()),
        Platform::Container => {
            Err(format!("the directory {} of backup.to does not exist; mount or create it", to.display()))
        }
    }
}

/// Fails on a machine that has booted without its data partition.
pub(super) fn require_data_partition(paths: &Paths) -> Result<(), String> {
    match appliance_status::read(paths).and_then(|status| status.in_memory) {
        Some(_) => Err("this machine runs from memory, without its data".to_owned()),
        None => Ok(()),
    }
}

impl Source {
    /// Whether the run writes its files.
    pub(super) fn is_staged(&self) -> bool {
        !matches!(self.origin, Origin::Files)
    }

    /// Writes the files of a staged source, and checks that another one is there.
    pub(super) fn prepare(&self, paths: &Paths, config: &Config, settings: &Backup) -> Result<(), String> {
        let owned = || {
            require_disk(paths, config, &paths.resolve(Path::new(backup::volume_directory(config)))).ok()?;
            let files = all(paths, config, settings).into_iter().filter(|source| !source.is_staged());
            Some(files.map(|source| source.path.to_string_lossy().into_owned()).collect())
        };
        let failed = |error: io::Error| reason(&error);
        self.clear();
        if self.is_staged() {
            DirBuilder::new().mode(0o700).create(&self.path).map_err(failed)?;
        }

        match self.origin {
            Origin::Settings => manifest::stage_settings(paths, config, &self.path, owned()).map_err(failed),
            Origin::Etcd => k3s::etcd::save_with_token(paths, &self.path),
            Origin::Files => {
                require_disk(paths, config, &self.path)?;
                let is_directory = self.path.symlink_metadata().map_err(failed)?.is_dir();
                is_directory.then_some(()).ok_or_else(|| "it is a link or a file, and no directory".to_owned())
            }
        }
    }

    /// Removes the files of a staged source.
    pub(super) fn clear(&self) {
        if self.is_staged() {
            drop(fs::remove_dir_all(&self.path));
        }
    }

    /// Walks the tree without leaving its file system, as restic does.
    pub(super) fn contents(&self) -> Contents {
        let mut contents = Contents::default();
        let Ok(root) = self.path.symlink_metadata() else { return contents };
        add(&mut contents, &root);

        let mut pending = vec![self.path.clone()];
        while let Some(directory) = pending.pop() {
            let mut walk = || {
                for entry in fs::read_dir(&directory)? {
                    let entry = entry?;
                    let Some(found) = Some(entry.metadata()?).filter(|found| found.dev() == root.dev()) else {
                        continue;
                    };
                    add(&mut contents, &found);
                    pending.extend(found.is_dir().then(|| entry.path()));
                }
                io::Result::Ok(())
            };
            // A part that cannot be walked counts as a file that has changed.
            if walk().is_err() {
                (contents.files, contents.digest) = (contents.files + 1, contents.digest ^ clock::clocks().boot_ms);
            }
        }
        contents
    }
}

fn add(contents: &mut Contents, entry: &Metadata) {
    let mut hasher = DefaultHasher::new();
    (entry.ino(), entry.ctime(), entry.ctime_nsec(), entry.size()).hash(&mut hasher);
    contents.digest = contents.digest.wrapping_add(hasher.finish());

    contents.changed = contents.changed.max(entry.ctime().try_into().unwrap_or(0));
    if !entry.is_dir() {
        (contents.files, contents.bytes) = (contents.files + 1, contents.bytes.saturating_add(entry.size()));
    }
}
