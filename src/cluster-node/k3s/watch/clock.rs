//! Compares this node's clock with those of its peers, since k3s checks the dates of certificates.

use std::time::Duration;

use crate::installation::enabled_role;
use cluster::clocks::Comparison;
use config::Config;
use k3s_policy::Role;
use network::probe::peer_clocks;
use network::report::{Document, Peer};
use node::supervisor::ActiveState;
use node::{Paths, runtime, supervisor};

/// Timeout for the answers of the peers. Those of older versions never answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether the clocks of the peers confirm this node's.
pub(super) fn is_confirmed(paths: &Paths) -> bool {
    compare(paths, |_| true).is_some_and(|clocks| clocks.is_confirmed())
}

/// The error if k3s is still starting here, and this node's clock is too far from those of the servers.
pub fn clock_obstacle(paths: &Paths, config: &Config) -> Option<String> {
    if enabled_role(config).is_none() || supervisor::state("k3s") != Some(ActiveState::Activating) {
        return None;
    }
    compare(paths, |peer| peer.k3s.as_deref() == Some(Role::Server.word()))?.join_obstacle()
}

fn compare(paths: &Paths, is_asked: fn(&Peer) -> bool) -> Option<Comparison> {
    let mut document = Document::read(paths).ok()??;
    document.peers.retain(is_asked);
    Some(runtime().ok()?.block_on(peer_clocks::compare(paths, Some(&document), ANSWER_TIMEOUT)))
}
