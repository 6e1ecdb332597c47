//! The findings about a machine's image.

use crate::upgrade::firmware::Firmware;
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

/// The note about a disk whose shim is not that of the running image. No upgrade replaces the shim, so it may lack the
/// key of a later kernel, or be revoked. A BIOS does not run it.
pub fn outdated_shim(firmware: Firmware) -> Option<Finding> {
    let replacement = "replace EFI/BOOT on the EFI system partition by that of this release's disk image";
    let remedy = match firmware {
        Firmware::Bios => return None,
        Firmware::Uefi => format!("leave Secure Boot off, or {replacement}"),
        Firmware::SecureBoot => format!("turn Secure Boot off, or {replacement}"),
    };
    let text = "the boot loader is outdated: the disk has another shim than this image, so Secure Boot may refuse a \
                later release";
    Some(Finding::note(Kind::Disk, "boot-loader", text, remedy))
}
