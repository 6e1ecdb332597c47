//! The findings about a machine's image.

use crate::upgrade::{UpgradeStatus, Version};
use base::UnixTime;
use findings::{Finding, Kind, Severity};

/// The age of the image `running` at the time `now`, and its rollback. `trial` tells two trials of one version apart.
pub fn findings(running: &Version, status: Option<&UpgradeStatus>, trial: u64, now: UnixTime) -> Vec<Finding> {
    let mut all = Vec::new();
    if let Some(text) = running.age_warning(now) {
        all.push(Finding::from_message(Severity::Warning, Kind::OldImage, running.to_string(), text).cluster_wide());
    }
    if let Some(UpgradeStatus::RolledBack(other, why) | UpgradeStatus::Skipped(other, why)) = status {
        let text = format!("rolled back from {other} to {running}: {why}");
        all.push(Finding::event(Kind::Rollback, format!("{other} {trial}"), text, "install a corrected release"));
    }
    all
}
