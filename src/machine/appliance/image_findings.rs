//! What the alerts report about a machine's image.

use cluster::alerts::finding::{Finding, Kind};
use upgrade::{UpgradeStatus, Version};

/// The age of the image `running` at the time `now`, and its rollback. `trial` tells two trials of one version apart.
pub fn findings(running: &Version, status: Option<&UpgradeStatus>, trial: u64, now: u64) -> Vec<Finding> {
    let old = running.age_warning(now);
    let old = old.map(|text| Finding::fault(Kind::OldImage, running.to_string(), text).cluster_wide());
    let rollback = match status {
        Some(UpgradeStatus::RolledBack(other, why) | UpgradeStatus::Skipped(other, why)) => {
            let text =
                format!("rolled back from {other} to {running}; run 'node-agent status' there; the cause: {why}");
            Some(Finding::event(Kind::Rollback, format!("{other} {trial}"), text))
        }
        _ => None,
    };
    old.into_iter().chain(rollback).collect()
}
