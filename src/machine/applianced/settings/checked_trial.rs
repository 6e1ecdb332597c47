//! The trial of a change of node.yaml that restarts k3s. This module takes the cluster's maintenance lease before the
//! change, and stores the former file again after a failure. The agent checks the change, and releases the lease. A
//! server also takes the lease before a change of its network.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use log::warn;
use zeroize::Zeroizing;

use super::partition::{Partition, explain};
use super::rollback;
use crate::new_stick;
use base::logging::reason;
use findings::{Finding, Kind, Severity};
use k3s::etcd::quorum;
use k3s::lease;
use node::files::{self, Location};
use node::machine::appliance_status;
use node::machine::config_state::Lock;
use node::state::config_file;
use node::supervisor;
use node::{Paths, clock};
use upkeep::checks::Check;
use upkeep::lease::{Obstacle, Reason, Urgency};
use upkeep::settings::change::State;
use upkeep::settings::checked_trial::Examination;
use upkeep::settings::difference::{Difference, Effect};
use upkeep::settings::store::Write;

/// The name under which the partition keeps a node.yaml that has failed.
const FAILED: &str = "failed.yaml";
/// Carries the trial of a node.yaml over a reboot.
const UNPROVEN: &str = "/var/lib/cluster-os/config-unproven.json";

/// A guard that releases the lease when dropped, unless it holds `None`. The agent releases the lease only for a
/// change that has begun.
pub struct UnusedLease<'a>(pub Option<&'a Paths>);

impl Drop for UnusedLease<'_> {
    fn drop(&mut self) {
        if let Some(paths) = self.0 {
            lease::release(paths, Reason::K3sSettings);
        }
    }
}

/// Takes the lease if a change of the network can cut a running server off from etcd. No lease is needed to repair a
/// machine that has lost its peers, or to correct a file that is on trial.
pub fn spare_quorum(paths: &Paths, state: &State, working: &BTreeSet<Check>) -> Result<(), Obstacle> {
    let is_correction = !working.contains(&Check::Peer) || state.tries_node_yaml();
    // A node.yaml that does not load is no error here: the change may be its repair.
    let Ok(config) = config_file::load(paths) else { return Ok(()) };
    if is_correction || quorum::without_own(paths, &config, &[]).servers == 0 {
        return Ok(());
    }

    let grant = match lease::take(paths, &config, Reason::K3sSettings, Urgency::Owner) {
        Err(Obstacle::Held(_) | Obstacle::Busy(_)) => {
            warn!("another change is under way; with --force this one does not wait for it");
            lease::await_turn(paths, &config, Reason::K3sSettings)?
        }
        taken => taken?,
    };
    if grant.stops_api {
        warn!("with fewer than three servers, the API of Kubernetes stops if this change cuts the server off");
    }
    Ok(())
}

/// Takes the lease if `content` restarts k3s, and returns the results of the health checks before the restart. With
/// `is_forced`, or if k3s is not up anyway, the change does not wait for the lease.
pub fn prepare(paths: &Paths, state: &State, content: &[u8], is_forced: bool) -> Result<Option<Examination>, Obstacle> {
    let restarts_k3s = appliance_status::read(paths).is_some_and(|status| status.runs_k3s)
        && Difference::between(state.effective(), &state.effective_with(content)).effects.contains(&Effect::K3s);
    // A node.yaml that does not load is no error here: the change may be its repair.
    let Ok(config) = config_file::load(paths) else { return Ok(None) };
    if !restarts_k3s || new_stick::holds_node(&supervisor::units()) {
        return Ok(None);
    }

    if is_forced || !supervisor::is_active("k3s") {
        drop(lease::take(paths, &config, Reason::K3sSettings, Urgency::Overdue));
    } else if lease::await_turn(paths, &config, Reason::K3sSettings)?.stops_api {
        warn!("{}", lease::API_OUTAGE);
    }
    Ok(Some(health::checks::examine(paths, None)))
}

/// Keeps a record on the disk until a node.yaml has passed or failed its checks.
pub fn remember(paths: &Paths, state: &State) {
    let path = paths.resolve(Path::new(UNPROVEN));
    let Some(unproven) = state.unproven() else {
        files::remove_or_warn(&path, "a reboot may undo the change of node.yaml");
        return;
    };

    let record = Zeroizing::new(serde_json::to_vec(&unproven).unwrap_or_default());
    if files::read_bytes(&path).ok().flatten().as_ref() != Some(&record)
        && let Err(error) = files::replace_bytes(&path, &record, true, Location::State)
    {
        warn!("unable to write {UNPROVEN}: {}; a reboot would keep the change of node.yaml", reason(&error));
    }
}

/// Resumes a trial that a reboot has interrupted. In the trial boot of an image the trial of node.yaml ends instead,
/// because the checks could not tell whether the image or the file has failed.
pub fn resume(paths: &Paths) -> io::Result<()> {
    let record = fs::read(paths.resolve(Path::new(UNPROVEN))).map(Zeroizing::new);
    match record.and_then(|record| Ok(serde_json::from_slice(&record)?)) {
        Ok(unproven) if !rollback::may_roll_back(paths) => {
            let lock = Lock::take(paths)?;
            let mut state = lock.load()?;
            state.resume(clock::uptime(), unproven);
            lock.publish(paths, &state)?;
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            warn!("unable to read {UNPROVEN}: {}; the last change of node.yaml stays", reason(&error));
        }
        _ => {}
    }
    Ok(())
}

/// Stores the confirmed file in place of one that has failed.
pub fn restore(paths: &Paths, lock: &Lock, state: &mut State) {
    if !state.must_restore {
        return;
    }
    state.must_restore = false;
    rollback::keep_as_last_good(paths, state.confirmed());

    if let Err(error) = replace_failed(paths, lock, state.confirmed()) {
        let text = format!("the next boot uses the node.yaml that has failed: {}", explain(&error));
        warn!("{text}");
        state.file_problems.push(Finding::from_message(
            Severity::Warning,
            Kind::Config,
            "the-next-boot-uses-the-node.yaml-that-has-failed",
            text,
        ));
    }
}

fn replace_failed(paths: &Paths, lock: &Lock, content: &[u8]) -> io::Result<()> {
    let disks = appliance_status::read(paths).and_then(|status| status.disks).ok_or(io::ErrorKind::NotFound)?;
    let partition = Partition::open_writable(lock, &disks.config)?;
    if let Ok(failed) = partition.node_yaml().content {
        partition.perform(&[Write::Remove(FAILED), Write::Create(FAILED, failed.to_vec())])?;
    }
    partition.store(content)
}
