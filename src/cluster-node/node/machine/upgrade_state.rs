//! Reads and writes what a node stores about upgrades: the baseline of a trial, the harm (what a failed release may
//! have broken), the ledger (the cluster's record of releases), and the schedule.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;

use log::warn;
use serde::{Deserialize, Serialize};

use crate::files::json::JsonFile;
use crate::{Paths, lock};
use findings::Finding;
use upkeep::upgrade::harm::Harm;
use upkeep::upgrade::ledger::Ledger;
use upkeep::upgrade::scheduler::Scheduler;
use upkeep::upgrade::{Baseline, Version};

/// The format of the ledger and of the schedule.
const FORMAT: u32 = 1;

pub(crate) const LEDGER: JsonFile<Stored<OwnLedger>> = JsonFile::new(
    Paths::upgrade_ledger,
    "it listed the releases that were rolled back, so this node begins no upgrade from a channel",
)
.valid_if(Stored::is_known);
pub(crate) const SCHEDULE: JsonFile<Stored<Scheduler>> =
    JsonFile::new(Paths::upgrade_schedule, "the wait for a release begins again").valid_if(Stored::is_known);
pub(crate) const BASELINE: JsonFile<Baseline> =
    JsonFile::new(Paths::trial, "a trial boot cannot compare with the previous image");
/// The harm has a file of its own, because older images overwrite the baseline.
pub(crate) const HARM: JsonFile<Harm> =
    JsonFile::new(|paths| paths.state("upgrade-harm.json"), "no trial expects what a failed release has broken");

#[derive(Deserialize, Serialize)]
pub(crate) struct Stored<T> {
    format: u32,
    state: T,
}

impl<T> Stored<T> {
    fn is_known(&self) -> bool {
        self.format == FORMAT
    }
}

/// The content of the ledger's file.
#[derive(Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct OwnLedger {
    pub ledger: Ledger,
    /// Whether the ledger has a rollback of this machine that no other node has stored yet.
    pub has_news: bool,
    /// Identifies the last trial that was rolled back: the mtime of its baseline.
    pub failed_trial: u64,
}

/// The stored ledger. A caller that installs releases unattended must also check [`lost_ledger`].
pub fn ledger(paths: &Paths) -> OwnLedger {
    LEDGER.intact(paths).map(|stored| stored.state).unwrap_or_default()
}

/// The finding if the ledger's file is or was damaged, so that it may lack a blocked release. The finding lasts until
/// the owner removes the damaged file.
pub fn lost_ledger(paths: &Paths) -> Option<Finding> {
    LEDGER.finding(paths)
}

/// Changes the ledger under a lock, and returns the result. An unchanged ledger is not written.
pub fn update_ledger(paths: &Paths, change: impl FnOnce(&mut OwnLedger)) -> io::Result<Ledger> {
    let _lock = lock::take(&paths.rollout_lock().with_file_name("upgrade-ledger.lock"))?;

    let before = LEDGER.read_for_update(paths)?.map(|stored| stored.state).unwrap_or_default();
    let mut own = before.clone();
    change(&mut own);
    if own != before {
        LEDGER.write(paths, &Stored { format: FORMAT, state: own.clone() })?;
    }
    Ok(own.ledger)
}

/// Records that this machine rolls back from `version`. The agent tells the other nodes.
pub fn record_rollback(paths: &Paths, version: &Version) {
    // The mtime of the baseline identifies the trial, if the baseline belongs to this version.
    let has_baseline = stored_baseline(paths).is_some_and(|baseline| baseline.version == version.to_string());
    let trial_file = if has_baseline { paths.trial().metadata().ok() } else { None };
    let trial = trial_file.map(|file| file.mtime().unsigned_abs());

    let recorded = update_ledger(paths, |own| {
        if let Some(trial) = trial {
            own.failed_trial = trial;
        }
        if !own.ledger.bars(version) {
            own.has_news = true;
        }
        own.ledger.bar(version.clone());
    });
    if let Err(error) = recorded {
        warn!("unable to write {}: {error}; a channel may install {version} again", paths.upgrade_ledger().display());
    }
}

/// The stored schedule, without the former members that `removed` names.
pub fn scheduler(paths: &Paths, removed: fn(&Paths) -> BTreeSet<String>) -> Scheduler {
    let mut scheduler = SCHEDULE.intact(paths).map(|stored| stored.state).unwrap_or_default();
    scheduler.forget(&removed(paths));
    scheduler
}

pub fn store_scheduler(paths: &Paths, scheduler: &Scheduler) -> io::Result<()> {
    SCHEDULE.write(paths, &Stored { format: FORMAT, state: scheduler.clone() })
}

/// The baseline that an earlier boot has stored.
pub fn stored_baseline(paths: &Paths) -> Option<Baseline> {
    BASELINE.intact(paths)
}

/// Whether there is a baseline that cannot be read.
pub fn is_baseline_damaged(paths: &Paths) -> bool {
    BASELINE.read(paths).is_err()
}

/// Stores the baseline for the next boot.
pub fn store_baseline(paths: &Paths, baseline: &Baseline) {
    if let Err(error) = BASELINE.write(paths, baseline) {
        warn!("unable to write {}: {error}; if the trial boot fails, the reason is lost", paths.trial().display());
    }
}

/// What a failed release may have broken.
pub fn harm(paths: &Paths) -> Option<Harm> {
    HARM.intact(paths)
}

pub fn store_harm(paths: &Paths, harm: &Harm) {
    if let Err(error) = HARM.write(paths, harm) {
        let path = HARM.path(paths);
        warn!("unable to write {}: {error}; a later trial may miss what a release has broken", path.display());
    }
}

pub fn forget_harm(paths: &Paths) {
    crate::files::remove_or_warn(&HARM.path(paths), "a later trial may expect what has been given up");
}
