//! The settings, the state and the lock of this node's backups, and the directories of its volumes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{config_file, copies, expelled, local_node, node_restore, thefts, time_zone};
use crate::files::{self, json::JsonFile};
use crate::machine::shared_config;
use crate::{Paths, clock, lock};
use base::{bail, mounts};
use config::backup::Backup;
use config::disks::{KEPT_DIRECTORIES, KEPT_HOMES, LOCAL_PATH_DIRECTORY};
use config::url::redacted;
use config::{Config, Mistake, NodeYaml, joined, placeholders};
use findings::{Finding, Kind, Severity};
use upkeep::backup::state::{self, State, Timetable};
use upkeep::backup::{host_path, volume};

/// Where a machine's data partition, or the volume of a container with k3s, has `/data` and the like.
pub const KEPT: &str = "/var/kept";
/// The remedy for a repository that has the password of the template.
pub const CHANGE_OF_PASSWORD: &str = "change that from YOUR PASSWORD with 'restic --repo PLACE/NAME key passwd', where \
                                      PLACE is backup.to, or the directory on a server that only appends";

/// How the names of network file systems begin.
const SHARE_TYPES: [&str; 6] = ["nfs", "cifs", "smb", "ceph", "fuse.", "autofs"];

/// The results of the runs.
pub const FILE: JsonFile<State> =
    JsonFile::new(|paths| paths.state("backup.json"), "the age of the last backup is unknown").secret();
/// The name of [`HOST_PATHS`], also among the saved settings.
pub const HOST_PATHS_NAME: &str = "host-paths.json";
/// The paths of this host that pods have mounted writable.
pub const HOST_PATHS: JsonFile<BTreeSet<String>> =
    JsonFile::new(|paths| paths.state(HOST_PATHS_NAME), "a hostPath is not saved until its pod runs again");
/// What the present run does. It is valid only while [`is_running`].
pub const PROGRESS: JsonFile<Progress> = JsonFile::volatile(|paths| paths.runtime("backup-progress.json"));

/// A step of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Progress {
    /// What it does.
    pub step: String,
    /// The bytes that it has read.
    pub done_bytes: u64,
    /// The bytes that it has to read; 0 if that is unknown.
    pub total_bytes: u64,
}

/// The settings, with the repository of this node. It has no `Debug`, because of their secrets.
pub struct Settings {
    /// `backup:`
    pub backup: Backup,
    /// The name of this node.
    pub node: String,
    pub place: Place,
}

/// Which of a node's two destinations a repository is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// `backup.to`
    Backups,
    /// The store of the node with this name.
    Holder(String),
}

impl Settings {
    /// The settings; `None` if backups are off. The error is the cause for which they cannot be used.
    pub fn of(paths: &Paths, config: &Config) -> base::Result<Option<Settings>> {
        let Some(backup) = config.backup().map_err(|mistakes| joined(&mistakes))? else { return Ok(None) };
        if is_of_former_cluster(paths, &backup) {
            let remedy = "set this cluster's with 'node-agent config edit --all'";
            bail!("backup.to is that of this machine's former cluster; {remedy}");
        }
        Ok(Some(Settings { backup, node: local_node::name(config)?, place: Place::Backups }))
    }

    /// Like [`Settings::of`], with the further conditions for making a backup.
    pub fn for_writing(paths: &Paths, config: &Config) -> base::Result<Option<Settings>> {
        let Some(settings) = Settings::of(paths, config)? else { return Ok(None) };
        if placeholders::is_in("backup.password", &settings.backup.password) {
            let remedy = format!("write your own, and if a repository was made with it, {CHANGE_OF_PASSWORD}");
            bail!("backup.password has the placeholder of the example; {remedy}");
        }
        if is_expelled(paths, config) {
            bail!("this node was expelled, and its successor may use its backups");
        }
        Ok(Some(settings))
    }

    /// The repository as it may be shown.
    pub fn shown_repository(&self) -> String {
        if let Place::Holder(holder) = &self.place {
            return format!("{holder}:{}/{}", copies::STORE, self.node);
        }
        let repository = self.backup.to.repository(&self.node);
        if repository.contains("://") && !repository.starts_with("sftp:") { redacted(&repository) } else { repository }
    }

    /// When backups are made.
    pub fn timetable(&self, paths: &Paths) -> Timetable {
        Timetable { schedule: self.backup.schedule.clone(), zone: time_zone::local(paths) }
    }

    /// The stored state of this repository.
    pub fn state(&self, paths: &Paths) -> State {
        self.file().intact(paths).unwrap_or_default().of(&self.shown_repository())
    }

    /// The file with the state of this destination.
    pub fn file(&self) -> JsonFile<State> {
        if self.is_copy() { copies::RUNS } else { FILE }
    }

    /// The name of the node that holds this repository, if it is a copy.
    pub fn holder(&self) -> Option<&str> {
        match &self.place {
            Place::Backups => None,
            Place::Holder(name) => Some(name),
        }
    }

    pub fn is_copy(&self) -> bool {
        self.place != Place::Backups
    }
}

/// Whether `backup.to` comes from the cluster.yaml of a former cluster. A machine that has moved keeps that file, and
/// must not send the new owner's files to the former owner's repository.
fn is_of_former_cluster(paths: &Paths, backup: &Backup) -> bool {
    let history = shared_config::history(paths);
    let Some(layer) = history.layer() else { return false };
    let Ok(Some(shared)) = NodeYaml::parse(layer.file.as_bytes()).config.backup() else { return false };
    shared.to == backup.to && shared_config::cluster(paths).is_ok_and(|cluster| history.has_moved(&cluster))
}

fn is_expelled(paths: &Paths, config: &Config) -> bool {
    let Ok(Some(identity)) = local_node::identity(&paths.resolve(&config.identity.path)) else { return false };
    expelled::Reader::new(paths).read().is_some_and(|all| all.of(identity.node_id()).is_some())
}

/// The home of restic, with its key for SSH.
pub fn directory(paths: &Paths) -> PathBuf {
    paths.state("backup")
}

/// Where restic's packs wait for their upload. It is in memory, since writes to the disk would fill the copy-on-write
/// store of the disk's snapshot.
pub fn temporary_directory(paths: &Paths, settings: &Settings) -> PathBuf {
    paths.runtime(if settings.is_copy() { "copy-tmp" } else { "backup-tmp" })
}

/// What `--root` puts before each path.
pub fn root(paths: &Paths) -> String {
    paths.resolve(Path::new("/")).to_string_lossy().trim_end_matches('/').to_owned()
}

/// The file that a run or a restore locks with flock(2).
pub fn lock_path(paths: &Paths) -> PathBuf {
    paths.runtime("backup.lock")
}

/// Whether a run or a restore is under way.
pub fn is_running(paths: &Paths) -> bool {
    lock::is_held(&lock_path(paths))
}

/// The directory in which k3s creates local volumes.
pub fn volume_directory(config: &Config) -> &str {
    let configured = config.k3s.server.get("default-local-storage-path").and_then(|value| value.as_str());
    configured.filter(|path| path.starts_with('/')).unwrap_or(LOCAL_PATH_DIRECTORY)
}

/// The directories of the volumes, in order. Hidden directories belong to restores, and are left out.
pub fn volumes(paths: &Paths, config: &Config) -> Vec<PathBuf> {
    let directories = [volume_directory(config), LOCAL_PATH_DIRECTORY].map(|it| paths.resolve(Path::new(it)));

    let mut all = Vec::from_iter(directories.iter().flat_map(files::entries).filter(is_volume).map(|it| it.path()));
    let is_claim = |path: &PathBuf| volume::claim(&path.to_string_lossy()).is_some() && path.is_dir();
    let is_known = |path: &PathBuf| all.iter().any(|known| known.file_name() == path.file_name());
    let elsewhere = Vec::from_iter(host_paths(paths).into_iter().filter(|path| is_claim(path) && !is_known(path)));
    all.extend(elsewhere);

    all.sort();
    all.dedup();
    all
}

/// The paths of [`HOST_PATHS`], and those of this node's predecessor, in order. They need not exist.
pub fn host_paths(paths: &Paths) -> Vec<PathBuf> {
    let mut all = HOST_PATHS.intact(paths).unwrap_or_default();
    if let Ok(Some(saved)) = files::read_bytes(&node_restore::saved(paths, HOST_PATHS_NAME)) {
        all.extend(serde_json::from_slice::<Vec<String>>(&saved).unwrap_or_default());
    }
    all.iter().map(|path| paths.resolve(Path::new(path))).collect()
}

/// `path` without the prefix of `--root`.
pub fn unrooted(paths: &Paths, path: &Path) -> PathBuf {
    Path::new("/").join(path.strip_prefix(paths.resolve(Path::new("/"))).unwrap_or(path))
}

/// Whether [`KEPT`] has files of the owner, and not only those that each machine has.
pub fn has_kept_data(paths: &Paths, config: &Config) -> bool {
    let is_kept = |name: &String| KEPT_DIRECTORIES.iter().chain(&KEPT_HOMES).any(|it| Path::new(name).starts_with(it));
    places_with_data(paths, config).iter().any(is_kept)
}

/// The names of the volumes, and of the other places that have files of the owner.
fn places_with_data(paths: &Paths, config: &Config) -> Vec<String> {
    let volumes = volumes(paths, config);
    let mut names = Vec::from_iter(volumes.iter().map(|it| volume::name(&it.to_string_lossy())));

    let mut places = Vec::from_iter(config.disks.keys().map(|point| paths.resolve(Path::new(point))));
    if paths.resolve(Path::new(KEPT)).is_dir() {
        places.extend(KEPT_DIRECTORIES.into_iter().chain(KEPT_HOMES).map(|it| paths.resolve(Path::new(it))));
    }
    places.extend(host_paths(paths).iter().map(|path| {
        // A machine has each kept directory at two paths.
        let shown = unrooted(paths, path);
        paths.resolve(&Path::new("/").join(shown.trim_prefix(KEPT)))
    }));

    // The files of a share are another computer's, and a look at them blocks while that is down.
    let table = mounts::read(&std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default());
    let shares = table.into_iter().filter(|mount| SHARE_TYPES.iter().any(|start| mount.fstype.starts_with(start)));

    let mut covered = volumes;
    covered.extend(shares.map(|mount| PathBuf::from(mount.point)));
    for place in places {
        if has_data(paths, &place, &covered) {
            names.push(unrooted(paths, &place).to_string_lossy().into_owned());
            covered.push(place);
        }
    }
    names
}

/// Whether `path` is or has a file of the owner outside the `covered` directories. The hidden files of root's home are
/// the shell's and SSH's.
fn has_data(paths: &Paths, path: &Path, covered: &[PathBuf]) -> bool {
    let shown = unrooted(paths, path);
    let is_other = covered.iter().any(|directory| path.starts_with(directory)) || host_path::is_of_system(&shown);
    if is_other || shown.as_os_str().as_encoded_bytes().starts_with(b"/root/.") {
        return false;
    }

    let is_no_link = |entry: &std::fs::DirEntry| entry.file_type().is_ok_and(|it| !it.is_symlink());
    path.is_file() || files::entries(path).filter(is_no_link).any(|entry| has_data(paths, &entry.path(), covered))
}

fn is_volume(entry: &std::fs::DirEntry) -> bool {
    let name = entry.file_name();
    !name.as_encoded_bytes().starts_with(b".") && name != "lost+found" && entry.path().is_dir()
}

/// The ignored settings of the section `backup`. While there are any, no backup is removed: a misspelt `keep_daily`
/// must not delete backups.
pub fn ignored_settings(paths: &Paths) -> Vec<Mistake> {
    let file = config_file::read_or_warn(paths).unwrap_or_default();
    let is_ours = |it: &Mistake| it.key.trim_start_matches("roles.capabilities.").starts_with("backup.");
    file.warnings.into_iter().chain(file.mistakes).filter(is_ours).map(|it| Mistake { line: None, ..it }).collect()
}

fn stolen_password(paths: &Paths, backup: &Backup) -> Option<Finding> {
    let name = thefts::with_password(paths, &backup.password).first()?.name();
    let text = format!("backups lack the cluster key, because the expelled node {name} may know their password");
    let remedy = "restore its volumes, and then give backup.to and backup.password new values";
    Some(Finding::warning(Kind::LeakedSecret, "backup-password", text, remedy).cluster_wide())
}

/// The findings about backups.
pub fn findings(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    // Without a configuration, or during a restore, only the restore is reported.
    let (Some(config), None) = (config, node_restore::unfinished(paths)) else {
        let is_downloading = is_running(paths) && PROGRESS.intact(paths).is_some_and(|it| it.total_bytes > 0);
        return Vec::from_iter(node_restore::finding(paths, is_downloading));
    };

    match Settings::for_writing(paths, config) {
        Ok(Some(settings)) => {
            // The lock is tested before and after the state is read, since a run may begin or end meanwhile.
            let was_running = is_running(paths);
            let mut state = settings.state(paths);
            for left in [&mut state.omissions.downloads, &mut state.omissions.set_aside] {
                left.retain(|path| paths.resolve(Path::new(path)).symlink_metadata().is_ok());
            }
            let mut all =
                state.findings(&settings.timetable(paths), clock::unix_time(), was_running || is_running(paths));

            all.extend(stolen_password(paths, &settings.backup));

            let ignored = ignored_settings(paths);
            if !ignored.is_empty() {
                let text = format!("no old backup is removed until this is corrected: {}", joined(&ignored));
                all.push(Finding::from_message(Severity::Warning, Kind::Backup, "settings", text));
            }
            all
        }
        Ok(None) => Vec::from_iter(state::unsaved(&places_with_data(paths, config), paths.platform())),
        Err(cause) => vec![Finding::from_message(
            Severity::Warning,
            Kind::Backup,
            "settings",
            format!("no backup is made: {cause}"),
        )],
    }
}
