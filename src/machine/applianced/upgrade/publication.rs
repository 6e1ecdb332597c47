//! Writes the state of the upgrade to the status document.

use std::io;

use log::warn;

use super::esp::Esp;
use super::health;
use node::Paths;
use node::machine::appliance_status;
use upkeep::upgrade::{UpgradeStatus, Version};

/// Writes the status of the running image to the status document.
pub(crate) fn publish(paths: &Paths, upgrade: UpgradeStatus) {
    if let Err(error) = appliance_status::update(paths, |status| status.upgrade = Some(upgrade.under(status.firmware)))
    {
        warn!("unable to write {}: {error}; the status does not show the upgrade", paths.appliance_json().display());
    }
}

/// Publishes the status that follows from the boot entries.
pub(crate) fn publish_current(paths: &Paths, esp: &Esp, running: &Version) -> io::Result<()> {
    publish(paths, UpgradeStatus::of(&esp.facts()?.entries(), running, health::stored_baseline(paths).as_ref()));
    Ok(())
}
