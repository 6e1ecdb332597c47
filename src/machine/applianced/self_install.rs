//! The unit `self-install`, which performs `install:` of node.yaml. [`appliance::install_target`] decides.

use std::fs;
use std::path::Path;

use crate::install::{self, Refusal};
use crate::storage::block;
use appliance::install_target::{self, Attachment, Boot, Candidate};
use appliance::status::ApplianceStatus;
use findings::{Finding, Kind};
use node::files::{self, Location};
use node::state::config_file;
use node::{Failure, Paths};

/// The unit runs only if the boot has created this file.
const WANTED: &str = "/run/appliance/install";
/// The value of the key with which the install was refused.
const REFUSED: &str = "/var/install-refused";

/// Lets the unit run if it is due. Returns whether it will, or the finding about an ignored key.
pub fn prepare(paths: &Paths, status: &ApplianceStatus, config_problems: &[Finding]) -> Result<bool, Box<Finding>> {
    let Some(permission) = config_file::load(paths).ok().and_then(|config| config.install) else { return Ok(false) };
    let disks = status.disks.as_ref().filter(|_| status.in_memory.is_none());
    let refused = fs::read_to_string(REFUSED).ok();
    let boot = Boot {
        own_disk: disks.and_then(|disks| disks.node.file_name()?.to_str()).map(attachment),
        has_config_fault: config_problems.iter().any(|problem| problem.kind == Kind::Config),
        refused: refused.as_deref(),
        is_trial: status.is_trial_boot,
    };

    let ignored = |cause| Box::new(Finding::warning(Kind::Install, format!("install has no effect: {cause}")));
    Ok(boot.installs(permission).map_err(ignored)? && fs::write(WANTED, "").is_ok())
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
    let result = chosen.map_err(Refusal::Lasting).and_then(|(disk, erase)| install::run(paths, Some(disk), erase));
    if matches!(result, Err(Refusal::Lasting(_))) {
        drop(files::replace(Path::new(REFUSED), permission.word(), false, Location::State));
    }
    install::report(paths, result)
}

fn attachment(name: &str) -> Attachment {
    let Ok(link) = fs::read_link(Path::new("/sys/block").join(name)) else { return Attachment::Other };
    let kind = block::attribute(name, "device/type");
    Attachment::of(&link.to_string_lossy(), block::number(name, "removable") != 0, kind.as_deref())
}
