//! The files of a node's own copy, of the copies that it holds, and of the data that it adopts.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::expelled;
use crate::files::json::JsonFile;
use crate::files::{self, Location};
use crate::{Paths, clock, lock};
use cluster::summary::CopyAge;
use config::Config;
use findings::{Finding, Kind};
use mesh::NodeId;
use upkeep::backup::date::DAY;
use upkeep::backup::state;
use upkeep::copies::adoption::Adoption;
use upkeep::copies::held::{Fate, Held};
use upkeep::copies::source::State;

/// The copies of other nodes, each in a directory with the id of its source. It is beside the data of k3s, because a
/// container keeps that on a volume. A boot without a writable disk would load the node's state into memory.
pub const STORE: &str = "/var/lib/rancher/copies";
const RECORD: &str = "copy.json";

/// The holder, and the times of the runs.
pub const SCHEDULE: JsonFile<State> =
    JsonFile::new(|paths| paths.state("copy-schedule.json"), "another node may get a new copy");
/// The results of the runs, as [`super::backup::FILE`] has them for `backup.to`.
pub const RUNS: JsonFile<state::State> =
    JsonFile::new(|paths| paths.state("copy-runs.json"), "the copy is checked again").secret();
pub const ADOPTIONS: JsonFile<Vec<Adoption>> =
    JsonFile::new(|paths| paths.state("adoptions.json"), "a move of volumes has stopped; repeat 'node-agent remove'");
/// The number of the request for a last copy.
pub const LAST_COPY: JsonFile<u64> = JsonFile::volatile(|paths| paths.runtime("last-copy.json"));
/// The last such number that a run has served, and the failure of that run. A node that leaves may have a broken disk.
pub const SERVED: JsonFile<(u64, Option<String>)> = JsonFile::volatile(|paths| paths.runtime("last-copy-served.json"));

/// Changes [`ADOPTIONS`], which the agent and its child both write.
pub fn change_adoptions(paths: &Paths, change: impl FnOnce(&mut Vec<Adoption>)) -> io::Result<()> {
    let _lock = lock::take(&paths.runtime("adoptions.lock"))?;
    ADOPTIONS.update(paths, change).map(drop)
}

/// The file that a copy or a move locks. A backup or a restore locks it too, except during a long upload.
pub fn sources_lock_path(paths: &Paths) -> PathBuf {
    paths.runtime("backup-sources.lock")
}

/// Whether a copy would have to wait.
pub fn are_sources_locked(paths: &Paths) -> bool {
    lock::is_held(&sources_lock_path(paths))
}

/// For how long the present holder has had the lock of the sources.
fn sources_locked_for(paths: &Paths) -> Option<Duration> {
    if !are_sources_locked(paths) {
        return None;
    }
    let taken = sources_lock_path(paths).metadata().and_then(|found| found.modified()).ok()?;
    taken.elapsed().ok()
}

/// Why this node makes and takes no copies; `None` if it does.
pub fn exemption(paths: &Paths, config: &Config) -> Option<&'static str> {
    if config.has_copies_off() {
        Some("it has 'copies: false'")
    } else if !paths.is_machine() && !config.is_k3s_enabled() {
        Some("it is no machine, and runs no k3s")
    } else if !has_restic() {
        Some("restic is not installed")
    } else {
        None
    }
}

pub fn has_restic() -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join("restic").is_file())
}

/// The state of this node's own copy; `None` if it makes none.
pub fn own(paths: &Paths, config: &Config) -> Option<State> {
    exemption(paths, config).is_none().then(|| SCHEDULE.intact(paths).unwrap_or_default())
}

/// Where this node's copy is, and how old; `None` unless it has a holder.
pub fn line(paths: &Paths, config: &Config) -> Option<String> {
    own(paths, config).filter(|state| state.holder.is_some()).map(|state| state.described(clock::unix_time()))
}

/// A copy that this node holds. It has no `Debug`, because of the password.
#[derive(Deserialize, Serialize)]
pub struct Record {
    pub password: String,
    #[serde(flatten)]
    pub held: Held,
}

pub fn directory(paths: &Paths, source: &NodeId) -> PathBuf {
    paths.resolve(Path::new(STORE)).join(source.as_str())
}

pub fn record_path(paths: &Paths, source: &NodeId) -> PathBuf {
    directory(paths, source).join(RECORD)
}

impl Record {
    pub fn read(paths: &Paths, source: &NodeId) -> io::Result<Option<Record>> {
        let Some(bytes) = files::read_shared(&record_path(paths, source))? else { return Ok(None) };
        Ok(Some(serde_json::from_slice(&bytes)?))
    }

    pub fn write(&self, paths: &Paths) -> io::Result<()> {
        let path = record_path(paths, &self.held.id);
        files::replace_bytes(&path, &serde_json::to_vec(self)?, true, Location::State)
    }
}

fn sources(paths: &Paths) -> impl Iterator<Item = NodeId> {
    files::entries(paths.resolve(Path::new(STORE))).filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The copies that this node holds. [`findings`] names those with a damaged record.
pub fn held(paths: &Paths) -> Vec<Held> {
    sources(paths).filter_map(|id| Some(Record::read(paths, &id).ok()??.held)).collect()
}

/// The age of each current copy that this node holds.
pub fn held_ages(paths: &Paths) -> Vec<CopyAge> {
    let age = |held: Held| {
        Some(CopyAge { age_seconds: clock::unix_time().since(held.contents?.time).as_secs(), node: held.name })
    };
    held(paths).into_iter().filter(|held| held.fate == Fate::Current).filter_map(age).collect()
}

/// The names of the nodes, other than the `living`, of which this node holds a copy that nothing has replaced.
pub fn last_copies(paths: &Paths, is_living: impl Fn(&NodeId) -> bool) -> Vec<String> {
    held(paths)
        .into_iter()
        .filter(|held| held.has_unclaimed_data() && !is_living(&held.id))
        .map(|held| held.name)
        .collect()
}

pub fn findings(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    let now = clock::unix_time();
    let mut all = Vec::from_iter(ADOPTIONS.intact(paths).iter().flatten().map(Adoption::finding));

    if let Some(own) = config.and_then(|config| own(paths, config)) {
        all.extend(own.findings(now, sources_locked_for(paths).unwrap_or_default()));
        all.extend(RUNS.intact(paths).iter().flat_map(state::State::findings_of_copy));
    }

    for id in sources(paths) {
        let removal = format!("rm -r {STORE}/{id}");
        match Record::read(paths, &id) {
            Err(error) if error.kind() != io::ErrorKind::PermissionDenied => {
                let text = format!("{STORE}/{id}/{RECORD} is damaged, so that copy cannot be opened");
                let remedy = format!("check the disk, and then type: {removal}");
                all.push(Finding::warning(Kind::StoredFile, format!("copy {id}"), text, remedy));
            }
            Ok(Some(Record { held, .. })) if is_orphan(paths, &held) => {
                let text = format!("this node holds the last copy of {}, which has left the cluster", held.name);
                let remedy = format!("'node-agent remove {id}' brings its data back; to delete it, type: {removal}");
                all.push(Finding::event(Kind::Backup, format!("orphan {id}"), text, remedy));
            }
            _ => {}
        }
    }
    all
}

/// Whether the source was expelled, and no move has taken its data within a day.
fn is_orphan(paths: &Paths, held: &Held) -> bool {
    held.has_unclaimed_data()
        && held.contents.as_ref().is_some_and(|contents| clock::unix_time() > contents.time + DAY)
        && expelled::Reader::new(paths).read().is_some_and(|all| all.of(&held.id).is_some())
}
