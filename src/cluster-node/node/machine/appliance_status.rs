//! Reads and updates the status document of a machine, which several processes write.

use std::fs::File;
use std::io;

use crate::Paths;
use crate::files::{self, Location};
use base::logging::reason;
use findings::{Finding, Kind};
use upkeep::machine_status::ApplianceStatus;

/// The document; `None` if this node is not a disk appliance.
pub fn read(paths: &Paths) -> Option<ApplianceStatus> {
    serde_json::from_str(&files::read(&paths.appliance_json()).ok()??).ok()
}

/// Changes the document under a lock, and creates it if it is missing. An unchanged document is not written.
pub fn update(paths: &Paths, change: impl FnOnce(&mut ApplianceStatus)) -> io::Result<()> {
    let path = paths.appliance_json();
    files::create_parent(&path, Location::Run)?;
    let lock = File::create(path.with_extension("lock"))?;
    lock.lock()?;
    let before = read(paths);
    let mut status = before.clone().unwrap_or_default();
    change(&mut status);
    if before.as_ref() == Some(&status) {
        return Ok(());
    }
    files::replace(&path, &serde_json::to_string_pretty(&status)?, false, Location::Run)
}

/// Replaces the problems of a kind in the status, and logs the new ones.
pub fn publish(paths: &Paths, kind: &Kind, problems: Vec<Finding>) {
    let known = read(paths).unwrap_or_default().problems;
    if known.iter().filter(|problem| problem.kind == *kind).eq(&problems) {
        return;
    }
    problems.iter().filter(|problem| !known.contains(problem)).for_each(|problem| log::warn!("{problem}"));
    if let Err(error) = update(paths, |status| status.set_problems(kind, problems)) {
        log::warn!("unable to write the status: {}; only this log has the problems", reason(&error));
    }
}
