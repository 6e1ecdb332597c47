//! The unit `self-install`, which performs `install:` of node.yaml. [`appliance::install_target`] chooses the disk.

use std::fs;
use std::path::Path;

use crate::install;
use crate::storage::block;
use appliance::install_target::{self, Attachment, Candidate};
use appliance::status::ApplianceStatus;
use findings::{Finding, Kind};
use node::files::{self, Location};
use node::state::config_file;
use node::{Failure, Paths};

/// The unit runs only if the boot has created this file.
const WANTED: &str = "/run/appliance/install";
/// The value of the key with which the install was refused. Without it, a PC with two disks would erase the second one
/// at the boot after the first has died.
const REFUSED: &str = "/var/install-refused";

/// Lets the unit run if node.yaml asks for it, and the node is on a USB stick. The same file must not make a machine on
/// an internal disk take its second one. Returns whether the unit will run, or the finding about an ignored key.
pub fn prepare(paths: &Paths, status: &ApplianceStatus, config_problems: &[Finding]) -> Result<bool, Box<Finding>> {
    let name = status.disks.as_ref().and_then(|disks| disks.node.file_name()?.to_str());
    let is_on_stick = name.is_some_and(|name| attachment(name) == Attachment::Usb) && status.in_memory.is_none();
    let wanted = is_on_stick.then(|| config_file::load(paths).ok()?.install).flatten();
    let Some(permission) = wanted.filter(|_| !status.is_trial_boot) else { return Ok(false) };

    let ignored = |cause: &str| Box::new(Finding::warning(Kind::Install, format!("install has no effect: {cause}")));
    // The mistake may be in `disks` or in the login, and the file in force may be one that the owner has replaced.
    if config_problems.iter().any(|problem| problem.kind == Kind::Config) {
        return Err(ignored("the configuration has a fault; correct it, and reboot"));
    }
    if fs::read_to_string(REFUSED).is_ok_and(|word| word == permission.word()) {
        return Err(ignored("it was refused at an earlier boot; use 'node-agent install', or remove the key"));
    }
    Ok(fs::write(WANTED, "").is_ok())
}

/// Runs the unit.
pub fn run(paths: &Paths) -> Result<(), Failure> {
    let config = config_file::load(paths)?;
    let Some(permission) = config.install else { return Ok(()) };
    let candidate = |name: String| Candidate {
        path: install::device(&name).to_string_lossy().into_owned(),
        attachment: attachment(&name),
        has_other_system: install::has_other_system(&name),
    };

    let disks = Vec::from_iter(block::names().into_iter().map(candidate));
    let chosen = install_target::choose(&disks, permission, !config.disks.is_empty());
    let result = chosen.and_then(|(disk, erase)| install::run(paths, Some(disk), erase));
    if result.is_err() {
        drop(files::replace(Path::new(REFUSED), permission.word(), false, Location::State));
    }
    install::report(paths, result)
}

fn attachment(name: &str) -> Attachment {
    let Ok(link) = fs::read_link(Path::new("/sys/block").join(name)) else { return Attachment::Other };
    let kind = block::attribute(name, "device/type");
    Attachment::of(&link.to_string_lossy(), block::number(name, "removable") != 0, kind.as_deref())
}
