//! Reads and updates the status document of a machine, which several processes write.

// This runs on a machine before PID 1, where a panic would end the boot.
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::exit, clippy::expect_used, clippy::unwrap_used))]

use std::io;

use crate::files::json::JsonFile;
use crate::{Paths, lock};
use base::logging::reason;
use findings::{Finding, Kind};
use upkeep::machine_status::ApplianceStatus;

const FILE: JsonFile<ApplianceStatus> =
    JsonFile::volatile(Paths::appliance_json).written_by(serde_json::to_string_pretty);

/// The document; `None` if this node is not a disk appliance.
pub fn read(paths: &Paths) -> Option<ApplianceStatus> {
    FILE.intact(paths)
}

/// Changes the document under a lock, and creates it if it is missing. An unchanged document is not written.
pub fn update(paths: &Paths, change: impl FnOnce(&mut ApplianceStatus)) -> io::Result<()> {
    let _lock = lock::take(&FILE.path(paths).with_extension("lock"))?;

    let before = read(paths);
    let mut status = before.clone().unwrap_or_default();
    change(&mut status);
    if before.as_ref() == Some(&status) {
        return Ok(());
    }
    FILE.write(paths, &status)
}

/// Replaces the problems of a kind in the status, and logs the new ones.
pub fn publish(paths: &Paths, kind: &Kind, problems: Vec<Finding>) {
    let known = read(paths).unwrap_or_default().problems;
    if known.iter().filter(|problem| problem.kind == *kind).eq(&problems) {
        return;
    }

    for problem in problems.iter().filter(|problem| !known.contains(problem)) {
        log::warn!("{problem}");
    }
    if let Err(error) = update(paths, |status| status.set_problems(kind, problems)) {
        log::warn!("unable to write the status: {}; only this log has the problems", reason(&error));
    }
}
