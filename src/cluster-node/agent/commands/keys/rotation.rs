//! `node-agent keys rotate`: rotates the key of the whole cluster.

use log::info;
use serde::Serialize;

use super::key_change::{self, INVITE_HINT};
use super::{Step, VERSION};
use cluster::membership::Command;
use mesh::keyring::Fingerprint;
use node::{Failure, Paths, print_json, print_text};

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
pub(crate) fn rotate(paths: &Paths, serf_agents: &[String], force: bool, json: bool) -> Result<(), Failure> {
    let failed = |cause: base::Error| Failure::failed(format!("unable to change the cluster's key: {cause}"));
    let command = Command::Rotate { serf_agents: serf_agents.to_vec(), force };
    let (recorded, progress) = key_change::record(paths, &command).map_err(failed)?;
    info!("{}", key_change::recipients_line(&progress));
    let changed = key_change::await_completion(paths, progress).map_err(failed)?;

    let agents = changed.strangers.iter().filter(|name| serf_agents.contains(name));
    let key = changed.key;
    let nodes = (changed.nodes.len() + agents.count()) as u64;
    if json {
        return print_json(&Rotated { version: VERSION, key, removed: recorded.replaced, nodes, away: changed.away });
    }

    let mut steps = vec![(Step::Install, key), (Step::Use, key)];
    steps.extend(recorded.replaced.into_iter().map(|old| (Step::Remove, old)));
    let lines: String = steps.into_iter().map(|(step, key)| super::success_message(step, key, nodes) + "\n").collect();
    print_text(&(lines + &changed.away_lines() + INVITE_HINT))
}
