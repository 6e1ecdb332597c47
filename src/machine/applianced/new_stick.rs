//! The unit `new-stick`, which keeps a stick with `install:` out of the cluster: gossip and k3s wait for it. Such a
//! stick may be taken out and written anew at any time. If it had joined, the cluster would miss that member for good,
//! and a server would take its member of etcd with it.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use log::warn;

use crate::{self_install, storage};
use appliance::install_target::Attachment;
use base::logging::reason;
use findings::{Finding, Kind};
use node::machine::appliance_status;
use node::state::{boots, config_file};
use node::{Failure, Paths};
use units::control::UnitStatus;
use units::unit::UnitState;
use upkeep::machine_status::{ApplianceStatus, NEW_STICK_KEY};

pub const UNIT: &str = "new-stick";
/// The unit runs only if the boot has created this file.
const MARKER: &str = "/run/appliance/new-stick";
/// How often the unit checks node.yaml.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Lets the unit run if the node is on a USB disk, was not installed there, and has never run. Returns whether the unit
/// will keep the node out of the cluster.
pub fn prepare(paths: &Paths, status: &ApplianceStatus) -> io::Result<bool> {
    let disk = status.disks.as_ref().and_then(|disks| disks.node.file_name()?.to_str());
    let is_stick = disk.is_some_and(|name| self_install::attachment(name) == Attachment::Usb);
    let is_installed = Path::new("/var").join(storage::INSTALLED).exists();
    let has_run = [boots::FILE.path(paths), paths.last_seen(), paths.k3s_address()].iter().any(|path| path.exists());

    if !is_stick || is_installed || has_run {
        return Ok(false);
    }
    fs::write(MARKER, "")?;
    Ok(wants_install(paths))
}

/// Whether the agent still waits for this unit. Until then no trial can pass or fail, because the node has no peers.
pub fn holds_node(units: &[UnitStatus]) -> bool {
    units.iter().any(|unit| unit.name == UNIT && matches!(unit.state, UnitState::Waiting | UnitState::Starting))
}

/// Returns when node.yaml no longer asks for an install. An install ends this unit by its reboot.
pub fn run(paths: &Paths) -> Result<(), Failure> {
    if wants_install(paths) {
        let text = "this stick joins no cluster and starts no k3s until it is installed";
        let remedy = "to run from the stick instead, remove install from node.yaml";
        publish(paths, Some(Finding::warning(Kind::Install, NEW_STICK_KEY, text, remedy)));
    }

    while wants_install(paths) {
        std::thread::sleep(POLL_INTERVAL);
    }
    publish(paths, None);
    Ok(())
}

/// Whether node.yaml has the key `install`. An invalid value counts, too, since the owner means to install.
fn wants_install(paths: &Paths) -> bool {
    let file = config_file::read_or_warn(paths).unwrap_or_default();
    file.config.install.is_some()
        || file.mistakes.iter().any(|mistake| mistake.key.split('.').next() == Some("install"))
}

fn publish(paths: &Paths, finding: Option<Finding>) {
    let updated = appliance_status::update(paths, |status| {
        status.problems.retain(|problem| problem.kind != Kind::Install || problem.key != NEW_STICK_KEY);
        status.problems.extend(finding);
    });
    if let Err(error) = updated {
        warn!("unable to write the status: {}; it does not say what gossip waits for", reason(&error));
    }
}
