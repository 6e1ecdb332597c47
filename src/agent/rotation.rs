//! `node-agent keys rotate`: has the whole cluster change to a new key.

use log::info;
use serde::Serialize;

use super::change::{self, INVITE};
use super::keys::{Step, VERSION};
use super::paths::Paths;
use super::{Failure, say, say_json};
use crate::cluster::membership::Command;
use crate::mesh::keyring::Fingerprint;

/// The result of `rotate`, as printed by `--json`.
#[derive(Serialize)]
struct Rotated {
    version: u32,
    key: Fingerprint,
    removed: Vec<Fingerprint>,
    nodes: u64,
    away: Vec<String>,
}

/// Records a rotation, and waits until the nodes that are up have the new key. Members of gossip without a record get
/// it only if they are listed in `serf_agents`.
pub(super) fn rotate(paths: &Paths, serf_agents: &[String], json: bool) -> Result<(), Failure> {
    let failed = |cause: String| Failure { code: 1, text: format!("unable to change the cluster's key: {cause}") };
    let command = Command::Rotate { serf_agents: serf_agents.to_vec() };
    let (recorded, progress) = change::record(paths, &command).map_err(failed)?;
    info!("{}", change::receivers(&progress));
    let changed = change::follow(paths, progress).map_err(failed)?;
    let agents = changed.strangers.iter().filter(|name| serf_agents.contains(name));
    let (key, nodes) = (changed.key, (changed.nodes.len() + agents.count()) as u64);
    if json {
        return say_json(&Rotated { version: VERSION, key, removed: recorded.replaced, nodes, away: changed.away });
    }
    let removals = recorded.replaced.into_iter().map(|old| (Step::Remove, old));
    let steps = [(Step::Install, key), (Step::Use, key)].into_iter().chain(removals);
    let lines: String = steps.map(|(step, key)| step.done(key, nodes) + "\n").collect();
    say(&(lines + &changed.absentees() + INVITE))
}
