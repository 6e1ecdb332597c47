//! Collects what this node knows of the cluster's k3s, so that `expel` can say what an expelled node still holds.

use crate::installation::{is_here, is_in_cluster};
use config::Config;
use k3s_policy::exposure::Exposure;
use k3s_policy::{Role, TAG};
use mesh::record::Tags;
use network::report::Document;
use node::Paths;

/// The access to Kubernetes that the expelled node `name` still has; `None` if the cluster does not run k3s.
///
/// `tags` are those of its member in gossip, or `None` if gossip has forgotten it. `is_closed` is whether this
/// node closes port 6443 on the outer interfaces.
pub fn exposure(paths: &Paths, config: &Config, name: &str, tags: Option<&Tags>, is_closed: bool) -> Option<Exposure> {
    let report = Document::read(paths).ok().flatten();
    // The expelled node may have been the only one with k3s, and the report no longer has its tag.
    let had_k3s = tags.is_some_and(|tags| tags.contains_key(TAG));
    if !is_in_cluster(paths, config, report.as_ref()) && !had_k3s {
        return None;
    }

    let servers: Vec<&str> = report
        .iter()
        .flat_map(|report| &report.peers)
        .filter(|peer| peer.verified && peer.k3s.as_deref() == Some(Role::Server.word()))
        .map(|peer| peer.name.as_str())
        .collect();
    let own = match config.k3s_role() {
        Ok(Some(role)) if is_here(paths, config) => Some(role),
        _ => None,
    };

    Some(Exposure::new(name, tags, own, is_closed, &servers))
}
