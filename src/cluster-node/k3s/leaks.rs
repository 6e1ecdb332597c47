//! Finds the credentials of this node's k3s that an expelled node still holds.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use crate::installation::enabled_role;
use config::Config;
use findings::Finding;
use k3s_policy::exposure;
use mesh::NodeId;
use mesh::thefts::{Credentials, Digest};
use node::Paths;
use node::state::stored::K3S_LEAKS;
use node::state::{expelled, thefts};

/// The expelled nodes whose credentials this node's k3s accepts.
pub fn theft_findings(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    let all = thefts::read(paths);
    if all.is_empty() || config.and_then(enabled_role).is_none() {
        return Vec::new();
    }

    let own = thefts::credentials(paths);
    let is_shut = all.shut_kubernetes(&own);
    // A name may have several thefts.
    let by_name = all.iter().filter_map(|theft| Some((theft.name(), exposure::finding(theft, &own, is_shut)?)));
    BTreeMap::from_iter(by_name).into_values().collect()
}

/// The nodes that this server has seen expelled before 0.5.0, each with its credentials that still work. None
/// until k3s has a token here: its absence does not show that it has changed.
pub fn earlier_thefts(paths: &Paths) -> Vec<(NodeId, Credentials)> {
    let tokens = thefts::tokens(paths);
    if tokens.is_empty() {
        return Vec::new();
    }
    let leaks = K3S_LEAKS.intact(paths).unwrap_or_default();
    let expelled = expelled::Reader::new(paths).read().unwrap_or_default();
    let recorded = thefts::read(paths);

    let mut all = Vec::new();
    for (node, leak) in leaks.iter().filter(|(node, _)| !recorded.has(node)) {
        let Some(expulsion) = expelled.of(node) else { continue };
        if tokens.iter().any(|token| leak.has(token)) {
            all.push((node.clone(), thefts::credentials(paths)));
            continue;
        }

        // The token has changed. Those releases have recorded no CA, so the time of its file decides.
        let expelled_at = UNIX_EPOCH + Duration::from_secs(expulsion.at.min(u32::MAX.into()));
        let is_older = |path: &Path| path.metadata().and_then(|it| it.modified()).is_ok_and(|at| at <= expelled_at);
        let authorities = thefts::authorities(paths, is_older);
        if !authorities.is_empty() {
            // An empty set would stand for any token, so the node's id takes the place of the former one.
            all.push((node.clone(), Credentials { tokens: [Digest::of(node.as_str())].into(), authorities }));
        }
    }
    all
}
