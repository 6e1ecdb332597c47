//! Judges whether this node does its job, from its last report.

pub mod current;
pub mod start_failure;

use crate::report::Document;
use crate::state::config_file;
use crate::{Failure, Paths, clock, firewall};
use base::text::printable;
use cluster::Status;
use config::Config;

/// The state of the node in `document` as one line. Fails if the node is not healthy, which includes a configuration
/// that could not be loaded.
pub fn assess(paths: &Paths, config: Result<&Config, &Failure>, document: &Document) -> Result<String, Failure> {
    let config = config.map_err(Failure::clone)?;
    let text = document.mesh(config.discovery.bootstrap == Some(true), clock::since_boot()).map_err(|cause| {
        Failure { code: 1, text: format!("unable to reach the mesh: {}", config_file::platform(paths).advice(&cause)) }
    })?;
    if let Some(cause) = document.unreachable() {
        return Err(Failure { code: 1, text: format!("unable to reach the whole mesh: {}", printable(&cause)) });
    }
    let text = match &document.firewall {
        Some(firewall) if firewall.is_unhealthy() => {
            return Err(Failure { code: 1, text: format!("unable to apply firewall.allow: {}", firewall.text()) });
        }
        Some(firewall) if firewall.mesh == firewall::Mesh::Open => format!("{text}; {}", firewall.text()),
        Some(_) | None => text,
    };
    match &document.kubernetes {
        None => Ok(text),
        Some(condition) => match condition.problem() {
            None => Ok(format!("{text}; in Kubernetes it is {}", condition.text())),
            Some(cause) => Err(Failure {
                code: 1,
                text: format!("unable to run pods: in Kubernetes this node is {cause}; see 'initctl logs k3s'"),
            }),
        },
    }
}

/// The explanations in `document`, by their label.
pub fn notes(document: &Document, since_boot: u64) -> Vec<(&'static str, String)> {
    let mut notes: Vec<_> = document.membership.notes().into_iter().map(|note| ("note", note)).collect();
    notes.extend(document.reasons.iter().map(|reason| ("because", reason.clone())));
    notes.extend(document.peers.iter().filter_map(crate::probe::path_mtu::note).map(|note| ("mtu", note)));
    notes.extend(document.overlap.iter().map(|clash| ("overlap", clash.to_string())));
    if document.expelled_by.is_none() && document.gossip.get(Status::Alive.word()).is_none_or(|alive| *alive < 2) {
        notes.push(("alone", search(document, since_boot)));
    }
    notes
}

/// What this node does to find others while it is alone.
fn search(document: &Document, since_boot: u64) -> String {
    let asking = document.asking.join(", ");
    match document.searched(since_boot) {
        Some(duration) => {
            let asking = if asking.is_empty() { String::new() } else { format!("asking {asking}, and ") };
            format!(
                "{asking}searching the networks of this host for nodes with the same cluster key, for {duration}; a node of \
                 another network: 'node-agent join ADDRESS'"
            )
        }
        None if asking.is_empty() => {
            "no other node answers: waiting for one that joins, or 'node-agent join ADDRESS'".to_owned()
        }
        None => format!(
            "asking {asking}; if they have other addresses now: 'node-agent join ADDRESS', or NODE_JOIN=lan on one network"
        ),
    }
}
