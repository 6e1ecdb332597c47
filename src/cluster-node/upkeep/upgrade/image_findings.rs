//! The findings about a machine's image.

use crate::upgrade::{UpgradeStatus, Version};
use base::UnixTime;
use findings::{Finding, Kind, Severity};

/// The age of the image `running` at the time `now`, and its rollback. `trial` tells two trials of one version apart.
pub fn findings(running: &Version, status: Option<&UpgradeStatus>, trial: u64, now: UnixTime) -> Vec<Finding> {
    let old = running
        .age_warning(now)
        .map(|text| Finding::from_message(Severity::Warning, Kind::OldImage, running.to_string(), text).cluster_wide());
    let rollback = match status {
        Some(UpgradeStatus::RolledBack(other, why) | UpgradeStatus::Skipped(other, why)) => {
            let text = format!("rolled back from {other} to {running}: {why}");
            Some(Finding::event(Kind::Rollback, format!("{other} {trial}"), text, "install a corrected release"))
        }
        _ => None,
    };
    old.into_iter().chain(rollback).collect()
}
