//! Compares the shim on the disk with the one of the running image.

use std::fs;
use std::path::Path;

use log::warn;
use sha2::{Digest, Sha256};

use super::esp::Esp;
use base::logging::reason;
use node::Paths;
use node::machine::appliance_status;
use upkeep::upgrade::boot_loader::BootLoader;
use upkeep::upgrade::image_findings::outdated_shim;

/// The SHA-256 of the shim that a new disk of this image has, in hex. `images/appliance/disk/build` writes it.
const CHECKSUM: &str = "/usr/share/cluster-os/shim.sha256";

/// Puts a note into the status if the disk has another shim.
pub(super) fn check(paths: &Paths, esp: &Esp, loader: BootLoader) {
    // A disk with systemd-boot has no shim.
    if loader == BootLoader::SystemdBoot {
        return;
    }
    let Ok(expected) = fs::read_to_string(paths.resolve(Path::new(CHECKSUM))) else { return };
    let Ok(shim) = esp.uefi_loader() else { return };
    if base::text::to_hex(&Sha256::digest(shim)) == expected.trim() {
        return;
    }

    let updated = appliance_status::update(paths, |status| {
        if let Some(note) = outdated_shim(status.firmware)
            && !status.problems.contains(&note)
        {
            status.problems.push(note);
        }
    });
    if let Err(error) = updated {
        warn!("unable to write the status: {}; it does not say that the boot loader is outdated", reason(&error));
    }
}
