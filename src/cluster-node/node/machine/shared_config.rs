//! Reads and writes the versions of cluster.yaml, and the agent's view of them. Only root can read either.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::config_state::{self, Lock};
use crate::files::json::JsonFile;
use crate::files::{self, Location};
use crate::state::membership_file;
use crate::{Failure, Paths};
use appliance::config::change::State;
use appliance::config::shared_config::authoring;
use appliance::config::shared_config::history::{Cluster, History};
use appliance::config::shared_config::view::View;
use base::logging::reason;

pub(crate) const HISTORY: JsonFile<History> =
    JsonFile::new(history_path, "cluster.yaml has to come from another machine, or be applied again")
        .secret()
        .valid_if(History::is_valid);

/// The file with the versions.
pub fn history_path(paths: &Paths) -> PathBuf {
    paths.resolve(Path::new("/var/lib/cluster-os/cluster-config.json"))
}

fn view_path(paths: &Paths) -> PathBuf {
    config_state::directory(paths).join("cluster-view.json")
}

/// The stored versions. A damaged file counts as none: node.yaml has the shared SSH keys, and the peers have the rest.
pub fn try_history(paths: &Paths) -> io::Result<History> {
    match HISTORY.read(paths) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(History::default()),
        read => read.map(Option::unwrap_or_default),
    }
}

/// Like [`try_history`], for a caller that goes on without them if the disk fails.
pub fn history(paths: &Paths) -> History {
    try_history(paths).unwrap_or_default()
}

/// Replaces the stored versions.
pub fn store(paths: &Paths, _lock: &Lock, history: &History) -> io::Result<()> {
    HISTORY.write(paths, history)
}

/// The error for versions that cannot be read or written.
pub fn failure(paths: &Paths, error: &io::Error) -> Failure {
    let path = history_path(paths);
    Failure::internal(format!("unable to use {}: {}; see 'node-agent status' as root", path.display(), reason(error)))
}

/// The cluster in which this machine is.
pub fn cluster(paths: &Paths) -> Result<Cluster, Failure> {
    let text = "unable to find this machine's cluster: it has not started in one yet; see 'node-agent status'";
    let stored = membership_file::read(&paths.membership())?.ok_or(Failure { code: 1, text: text.to_owned() })?;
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

/// Keeps the version that is on trial, which lets the other machines see it.
pub fn confirm(paths: &Paths, lock: &Lock, state: &mut State) -> Result<(), Failure> {
    let mut history = try_history(paths).map_err(|error| failure(paths, &error))?;
    authoring::confirm(&mut history, state, &cluster(paths)?)
        .map_err(|cause| Failure { code: 1, text: format!("unable to confirm a change: {cause}") })?;
    store(paths, lock, &history).map_err(|error| failure(paths, &error))?;
    lock.publish(paths, state).map_err(config_state::failure)
}

/// Lets the SSH keys of a repair file count.
pub fn repair(paths: &Paths, lock: &Lock, content: &[u8]) -> io::Result<()> {
    let before = history(paths);
    let mut history = before.clone();
    history.repair(content);
    // A full disk must not keep the owner out.
    if history == before {
        Ok(())
    } else {
        store(paths, lock, &history).or_else(|_| fs::remove_file(history_path(paths)))
    }
}
