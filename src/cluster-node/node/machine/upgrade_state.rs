//! Reads and writes what a node stores about upgrades: the baseline of a trial, the ledger, and the schedule.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use log::warn;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Paths;
use crate::files::{self, Location};
use upgrade::ledger::Ledger;
use upgrade::scheduler::Scheduler;
use upgrade::{Baseline, Version};

/// The format of the ledger and of the schedule. A file of another format counts as missing.
const FORMAT: u32 = 1;

#[derive(Deserialize, Serialize)]
struct Stored<T> {
    format: u32,
    state: T,
}

/// The content of the ledger's file.
#[derive(Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct OwnLedger {
    /// The ledger.
    pub ledger: Ledger,
    /// Whether it has a rollback of this machine that no other node has stored yet.
    pub has_news: bool,
    /// Identifies the last trial that was rolled back: the mtime of its baseline.
    pub failed_trial: u64,
}

fn read<T: DeserializeOwned + Default>(path: &Path) -> T {
    let stored = files::read(path).ok().flatten().and_then(|text| serde_json::from_str::<Stored<T>>(&text).ok());
    stored.filter(|stored| stored.format == FORMAT).map(|stored| stored.state).unwrap_or_default()
}

fn write(path: &Path, state: &impl Serialize) -> io::Result<()> {
    files::replace(path, &serde_json::to_string(&Stored { format: FORMAT, state })?, false, Location::State)
}

/// The stored ledger.
pub fn ledger(paths: &Paths) -> OwnLedger {
    read(&paths.upgrade_ledger())
}

/// Changes the ledger under a lock, and returns the result. An unchanged ledger is not written.
pub fn update_ledger(paths: &Paths, change: impl FnOnce(&mut OwnLedger)) -> io::Result<Ledger> {
    let lock = paths.rollout_lock().with_file_name("upgrade-ledger.lock");
    files::create_parent(&lock, Location::Run)?;
    let lock = File::create(lock)?;
    lock.lock()?;
    let before = ledger(paths);
    let mut own = before.clone();
    change(&mut own);
    if own != before {
        write(&paths.upgrade_ledger(), &own)?;
    }
    Ok(own.ledger)
}

/// Records that this machine rolls back from `version`. The agent tells the other nodes.
pub fn record_rollback(paths: &Paths, version: &Version) {
    let baseline = stored_baseline(paths).filter(|baseline| baseline.version == version.to_string());
    let trial = baseline.and_then(|_| paths.trial().metadata().ok()).map(|file| file.mtime().unsigned_abs());
    let recorded = update_ledger(paths, |own| {
        own.failed_trial = trial.unwrap_or(own.failed_trial);
        own.has_news |= !own.ledger.bars(version);
        own.ledger.bar(version.clone());
    });
    if let Err(error) = recorded {
        warn!("unable to write {}: {error}; a channel may install {version} again", paths.upgrade_ledger().display());
    }
}

/// The stored schedule.
pub fn scheduler(paths: &Paths) -> Scheduler {
    read(&paths.upgrade_schedule())
}

/// Stores the schedule.
pub fn store_scheduler(paths: &Paths, scheduler: &Scheduler) -> io::Result<()> {
    write(&paths.upgrade_schedule(), scheduler)
}

/// The baseline that an earlier boot has stored.
pub fn stored_baseline(paths: &Paths) -> Option<Baseline> {
    serde_json::from_str(&files::read(&paths.trial()).ok()??).ok()
}

/// Stores the baseline for the next boot.
pub fn store_baseline(paths: &Paths, baseline: &Baseline) {
    let text = serde_json::to_string(baseline).unwrap_or_default();
    if let Err(error) = files::replace(&paths.trial(), &text, false, Location::State) {
        warn!("unable to write {}: {error}; if the trial boot fails, the reason is lost", paths.trial().display());
    }
}
