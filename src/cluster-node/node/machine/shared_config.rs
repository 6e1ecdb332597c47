//! Reads and writes the versions of cluster.yaml, and the agent's view of their progress. Only root can read these
//! files.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::config_state::{self, Lock};
use crate::files::json::{self, JsonFile};
use crate::files::{self, Location};
use crate::state::membership_file;
use crate::{Failure, Paths};
use base::logging::reason;
use findings::{Finding, Kind};
use upkeep::settings::change::State;
use upkeep::settings::shared_config::authoring;
use upkeep::settings::shared_config::history::{Cluster, History};
use upkeep::settings::shared_config::view::View;

pub(crate) const HISTORY: JsonFile<History> =
    JsonFile::new(history_path, "the shared alerts, upgrades and password may be missing until cluster.yaml has come from another machine, or is applied again")
        .secret()
        .valid_if(History::is_valid);

/// The versions in `/run`, while the disk cannot be written. They take precedence over the stored ones until the
/// reboot.
const UNSTORED: JsonFile<History> =
    JsonFile::volatile(|paths| config_state::directory(paths).join("unstored-versions.json")).secret();

/// The file with the versions.
pub fn history_path(paths: &Paths) -> PathBuf {
    paths.resolve(Path::new("/var/lib/cluster-os/cluster-config.json"))
}

fn view_path(paths: &Paths) -> PathBuf {
    config_state::directory(paths).join("cluster-view.json")
}

/// The file that has the versions now.
pub fn current_path(paths: &Paths) -> PathBuf {
    let unstored = UNSTORED.path(paths);
    if unstored.exists() { unstored } else { history_path(paths) }
}

/// Whether the stored versions are damaged, or were set aside.
pub fn is_damaged(paths: &Paths) -> bool {
    HISTORY.finding(paths).is_some()
}

/// The versions of cluster.yaml. A damaged file counts as empty, because its content can be recovered: node.yaml has
/// the newest SSH keys and names their version, and the peers have the rest.
pub fn try_history(paths: &Paths) -> io::Result<History> {
    if let Some(history) = UNSTORED.read(paths)? {
        return Ok(history);
    }
    match HISTORY.read(paths) {
        Err(error) if json::is_damage(&error) => Ok(History::default()),
        read => read.map(Option::unwrap_or_default),
    }
}

/// Like [`try_history`], but returns an empty history if the file cannot be read.
pub fn history(paths: &Paths) -> History {
    try_history(paths).unwrap_or_default()
}

/// Replaces the stored versions.
pub fn store(paths: &Paths, _lock: &Lock, history: &History) -> io::Result<()> {
    HISTORY.write(paths, history)?;
    files::ignore_missing(fs::remove_file(UNSTORED.path(paths)))
}

/// Like [`store`], but keeps the versions in memory if the disk does not take them.
pub fn store_or_hold(paths: &Paths, lock: &Lock, history: &History) -> io::Result<()> {
    if store(paths, lock, history).is_ok() {
        return Ok(());
    }
    UNSTORED.write(paths, history)?;

    // Removes an outdated file, because an older image would read removed SSH keys from it. That may also free enough
    // space for the new file.
    let keys = |history: &History| history.keys().map(|keys| keys.lines);
    if HISTORY.intact(paths).is_some_and(|stored| keys(&stored) != keys(history)) {
        let path = history_path(paths);
        match fs::remove_file(&path) {
            // If this fails again, the versions are still in memory.
            Ok(()) => drop(store(paths, lock, history)),
            Err(error) => {
                log::warn!("unable to remove {}: {}; it has outdated SSH keys", path.display(), reason(&error))
            }
        }
    }
    Ok(())
}

/// Tries again to write the versions that are only in memory to the disk.
pub fn store_held(paths: &Paths, lock: &Lock) {
    if let Some(history) = UNSTORED.intact(paths) {
        // The versions stay in memory, and the next call tries again.
        drop(store(paths, lock, &history));
    }
}

/// The finding while the versions are only in memory.
pub(crate) fn unstored(paths: &Paths) -> Option<Finding> {
    let text = "cluster.yaml is only in memory, because /var is full or cannot be written";
    let remedy = "free space and inodes there, or check the disk";
    UNSTORED.path(paths).exists().then(|| Finding::warning(Kind::StoredFile, "unstored-versions", text, remedy))
}

/// The state of a machine that boots with the node.yaml `content`.
pub fn boot(paths: &Paths, lock: &Lock, content: &[u8]) -> State {
    let stored = history(paths);
    let mut history = stored.clone();
    history.forget_if_outdated(content);
    if history != stored
        && let Err(error) = store_or_hold(paths, lock, &history)
    {
        let path = history_path(paths);
        log::warn!("unable to write {}: {}; it keeps outdated versions", path.display(), reason(&error));
    }
    State::booted_from(content, &history)
}

/// The error for versions that cannot be read or written.
pub fn failure(paths: &Paths, error: &io::Error) -> Failure {
    let path = history_path(paths);
    Failure::internal(format!("unable to use {}: {}; see 'node-agent status' as root", path.display(), reason(error)))
}

/// The cluster in which this machine is.
pub fn cluster(paths: &Paths) -> Result<Cluster, Failure> {
    let text = "unable to find this machine's cluster: it has not started in one yet; see 'node-agent status'";
    let stored = membership_file::read(&paths.membership())?.ok_or(Failure::failed(text))?;
    let (id, lineage) = stored.lineage();
    Ok(Cluster { id, lineage })
}

/// The agent's last view; an empty one before its first.
pub fn view(paths: &Paths) -> View {
    let bytes = files::read_shared(&view_path(paths)).ok().flatten().unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// Replaces the view.
pub fn publish_view(paths: &Paths, view: &View) -> io::Result<()> {
    files::replace(&view_path(paths), &serde_json::to_string(view)?, true, Location::Run)
}

/// Confirms the version that is on trial. Only then do the other machines see it.
pub fn confirm(paths: &Paths, lock: &Lock, state: &mut State) -> Result<(), Failure> {
    let mut history = try_history(paths).map_err(|error| failure(paths, &error))?;
    authoring::confirm(&mut history, state, &cluster(paths)?)
        .map_err(|cause| Failure::failed(format!("unable to confirm a change: {cause}")))?;
    store_or_hold(paths, lock, &history).map_err(|error| failure(paths, &error))?;
    lock.publish(paths, state).map_err(config_state::failure)
}

/// The text that a command prints after it has published a version, with a warning if the version is only in memory.
pub fn outlook(paths: &Paths) -> String {
    let risk = "a reboot keeps its SSH keys, and needs another machine for the rest";
    let warning = unstored(paths).map(|finding| format!("warning: {}; {risk}\n", finding.text));
    format!("{}\n{}", authoring::outlook(&history(paths)), warning.unwrap_or_default())
}

/// Applies the SSH keys of a repair file to the versions.
pub fn repair(paths: &Paths, lock: &Lock, content: &[u8]) -> io::Result<()> {
    let before = history(paths);
    let mut history = before.clone();
    history.repair(content);
    // A full disk must not block the repair, which may be the owner's only way to log in.
    if history == before { Ok(()) } else { store_or_hold(paths, lock, &history) }
}
