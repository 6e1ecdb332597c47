//! The facts about keys and members that are in no statement. Members store them, and pass them on in their reports.
//! They are not signed, because they only make a node more careful.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use mesh::NodeId;
use mesh::keyring::Fingerprint;

/// Maximum number of superseded keys that are remembered. Each was once in the configuration of a node.
const MAX_KEYS: usize = 32;

/// The superseded keys that no statement names, and the nodes that have run `serf agent`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct UnsignedFacts {
    keys: BTreeSet<Fingerprint>,
    nodes: BTreeMap<NodeId, Sighting>,
}

/// Whether a node ran `serf agent` when a member last saw it alive. Of two sightings, the later one compares as
/// greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
struct Sighting {
    /// When the node was first seen in this state, in seconds since 1970.
    since: u64,
    #[serde(rename = "legacy")]
    runs_serf: bool,
}

impl UnsignedFacts {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.nodes.is_empty()
    }

    pub fn has_key(&self, key: Fingerprint) -> bool {
        self.keys.contains(&key)
    }

    pub fn add_key(&mut self, key: Fingerprint) {
        if self.keys.len() < MAX_KEYS {
            self.keys.insert(key);
        }
    }

    /// Whether `node` ran `serf agent` when it was last seen.
    pub fn runs_serf(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(|sighting| sighting.runs_serf)
    }

    /// Records whether the live `node` runs `serf agent`. Returns whether that is a change.
    pub fn see(&mut self, node: &NodeId, runs_serf: bool, unix_secs: u64) -> bool {
        let is_change = self.runs_serf(node) != runs_serf;
        if is_change {
            // The new sighting must be later than the last one, even if the clock is behind.
            let earliest = self.nodes.get(node).map_or(0, |last| last.since.saturating_add(1));
            let since = unix_secs.max(earliest);
            self.nodes.insert(node.clone(), Sighting { since, runs_serf });
        }
        is_change
    }

    /// Adds the facts of another member, and drops those on nodes that are not members. Returns whether any changed.
    pub fn merge(&mut self, other: UnsignedFacts, is_member: impl Fn(&NodeId) -> bool) -> bool {
        let before = self.clone();
        for key in other.keys {
            self.add_key(key);
        }
        for (node, theirs) in other.nodes {
            let ours = self.nodes.entry(node).or_insert(theirs);
            *ours = theirs.max(*ours);
        }
        self.nodes.retain(|node, _| is_member(node));
        *self != before
    }
}
