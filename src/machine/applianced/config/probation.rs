//! A change of node.yaml that restarts k3s: takes the maintenance lease before it, and stores the former file again after
//! a failure. The agent judges the change, and releases the lease.

use std::io;

use log::warn;

use super::partition::{Partition, explain};
use super::state::{self, Lock};
use appliance::config::change::State;
use appliance::config::difference::{Difference, Effect};
use appliance::config::probation::Examination;
use appliance::config::store::Write;
use findings::{Finding, Kind};
use k3s::maintenance;
use node::Paths;
use node::machine::appliance_status;
use node::state::config_file;
use node::supervisor::{self, ActiveState};
use upgrade::lease::{Obstacle, Reason, Urgency};

/// The name under which the partition keeps a node.yaml that has failed.
const FAILED: &str = "failed.yaml";

/// Takes the lease if `content` restarts k3s, and returns what works before that. With `is_forced`, or if k3s is not up
/// anyway, the change goes on without a lease that cannot be had at once.
pub fn prepare(paths: &Paths, state: &State, content: &[u8], is_forced: bool) -> Result<Option<Examination>, Obstacle> {
    let restarts_k3s = appliance_status::read(paths).is_some_and(|status| status.runs_k3s)
        && Difference::between(state.effective(), &state.effective_with(content)).effects.contains(&Effect::K3s);
    let Some(config) = config_file::load(paths).ok().filter(|_| restarts_k3s) else { return Ok(None) };

    if is_forced || supervisor::state("k3s") != Some(ActiveState::Active) {
        drop(maintenance::take(paths, &config, Reason::K3sSettings, Urgency::Overdue));
    } else if maintenance::await_turn(paths, &config, Reason::K3sSettings)?.stops_api {
        warn!("{}", maintenance::API_OUTAGE);
    }
    Ok(Some(health::checks::examine(paths, None)))
}

/// Stores the confirmed file in place of one that has failed.
pub fn restore(paths: &Paths, lock: &Lock, state: &mut State) {
    if !std::mem::take(&mut state.must_restore) {
        return;
    }
    state::keep_as_last_good(paths, state.confirmed());

    if let Err(error) = replace_failed(paths, lock, state.confirmed()) {
        let text = format!("the next boot uses the node.yaml that has failed: {}", explain(&error));
        warn!("{text}");
        state.file_problems.push(Finding::warning(Kind::Config, text));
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
