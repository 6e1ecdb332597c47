//! Drains a node of an earlier version, which cannot drain itself before a rollout reboots it. Only a server can do
//! this. An annotation records the cordon, so that any server, or the node with its new image, can undo it.

use std::time::Duration;

use super::client::Client;
use crate::kubernetes::{Api, deadline};
use config::Config;
use k3s_policy::drain::Purpose;
use k3s_policy::drain::objects::Node;
use k3s_policy::drain::requests::{self, Cordoner};
use k3s_policy::stop_budget::DRAIN_STOP_TIMEOUT;
use node::{Failure, Paths};

/// Whether this node is a server, and so can drain others.
pub fn is_server(paths: &Paths, config: &Config) -> Result<bool, Failure> {
    Ok(Api::of_admin(paths, config)?.is_some())
}

fn admin(paths: &Paths, config: &Config) -> base::Result<Api> {
    let found = Api::of_admin(paths, config)?;
    found.ok_or_else(|| "this node is not a k3s server".into())
}

/// Drains `node`, and returns the outcome. If the node must not reboot, it is uncordoned again, and the error says why.
pub fn drain_remote(paths: &Paths, config: &Config, node: &str, within: Duration) -> base::Result<String> {
    let api = admin(paths, config)?.about(node.to_owned());
    let client = Client::new(paths, &api, Cordoner::Coordinator);
    let (outcome, _) = client.drain(Purpose::Upgrade, within, within + DRAIN_STOP_TIMEOUT, |_| ());
    if outcome.allows_reboot() {
        return Ok(outcome.text(node));
    }
    // If this fails, the next rollout repeats it.
    drop(uncordon_drained(paths, config));
    Err(outcome.text(node).into())
}

/// Uncordons all nodes that [`drain_remote`] has cordoned.
pub fn uncordon_drained(paths: &Paths, config: &Config) -> base::Result<()> {
    let api = admin(paths, config)?;
    let nodes = api.list::<Node>(&requests::nodes(), deadline())?;
    let drained = nodes.iter().filter(|node| Cordoner::Coordinator.has_marked(node));
    for request in drained.filter_map(|node| requests::release(node, true)) {
        api.send(&request, deadline())?;
    }
    Ok(())
}
