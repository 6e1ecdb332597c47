//! The units `dhcp` and `time`, and udhcpc's hook `lease`. [`upkeep::network`] makes the decisions, and
//! [`network::netconf`] changes the kernel.

mod chronyd;
mod clients;
mod dhcp;
mod kernel_events;
mod last_address;
mod lease;
mod time;

use std::io;
use std::path::Path;

use log::warn;

pub use dhcp::dhcp;
pub use lease::lease;
pub use time::time;

use base::logging::reason;
use findings::{Finding, Kind};
use network::netconf::{Store, log_problem};
use node::machine::appliance_status;
use node::{Failure, Paths, files, supervisor};

/// Stores the state, and passes its name servers and problems on. The unit `time` watches the stored state.
/// `has_new_address`: an interface has gained an address.
fn publish(paths: &Paths, store: &mut Store, has_new_address: bool) {
    store.save();
    let path = paths.resolv_conf();
    if let Err(error) = write_if_changed(&path, &store.state.resolv_conf()) {
        warn!("unable to write {}: {}; names may not resolve", path.display(), reason(&error));
    }

    for problem in report(paths, &Kind::Network, store.state.problems()) {
        log_problem(&problem);
    }

    // Without an address the unit `identity` fails, and retries with a growing delay.
    if has_new_address {
        supervisor::start_unless_up("identity");
    }
}

fn write_if_changed(path: &Path, text: &str) -> io::Result<()> {
    let old = files::read_shared(path)?;
    if old.as_deref() == Some(text.as_bytes()) {
        return Ok(());
    }
    files::replace_shared(path, old.as_deref(), text.as_bytes())
}

/// Replaces the problems of a kind in the status document. Returns those that are new.
fn report(paths: &Paths, kind: &Kind, problems: Vec<Finding>) -> Vec<Finding> {
    let mut new = Vec::new();
    let updated = appliance_status::update(paths, |status| {
        let old: Vec<_> = status.problems.iter().filter(|problem| problem.kind == *kind).cloned().collect();
        if old != problems {
            new.extend(problems.iter().filter(|problem| !old.contains(problem)).cloned());
            status.set_problems(kind, problems);
        }
    });
    if let Err(error) = updated {
        warn!("unable to write {}: {}; the status is out of date", paths.appliance_json().display(), reason(&error));
    }
    new
}

/// The failure for an error of netlink or of a signal handler, after which PID 1 restarts the unit.
fn failed(what: &str) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::internal(format!("unable to {what}: {}; trying again", reason(&error)))
}
