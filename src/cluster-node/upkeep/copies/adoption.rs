//! The intent by which one node, the *heir*, takes over the data of a node that is removed, and which state it takes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::held::{Held, Volume};
use super::source::Holder;
use crate::backup::copy::{Kind, Snapshot};
use crate::backup::date::DAY;
use crate::backup::line::Line;
use base::UnixTime;
use findings::Finding;
use k3s_policy::removal::rebinding::StrandedVolume;
use mesh::NodeId;

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Adoption {
    /// The node that is removed.
    pub id: NodeId,
    pub name: String,
    /// The nodes on which the command has seen a current copy.
    pub holders: Vec<Holder>,
    /// Whether the node ran when it was removed, so that its copy has the last write.
    pub has_last_copy: bool,
    pub has_kubernetes: bool,
    /// Whether the heir has yet to fetch the data before the removal is recorded. An heir with the node's name registers
    /// as soon as the Node is deleted, and its pods then start.
    pub fetches_first: bool,
    /// When the heir has accepted this.
    #[serde(with = "base::time::seconds")]
    pub accepted: UnixTime,
    /// Its PersistentVolumes, as they were before the move.
    pub volumes: Vec<StrandedVolume>,
    /// The directories that have come, each with its path on the heir. They are never fetched again.
    pub arrived: BTreeMap<String, String>,
    /// What the heir does, or waits for.
    pub step: String,
}

impl Adoption {
    /// The directory for what is no volume. Another node may have had the same name.
    pub fn directory_name(&self) -> String {
        format!("from-{}-{:.8}", self.name, self.id.as_str())
    }

    /// What other nodes get to see.
    #[must_use]
    pub fn progress(&self) -> Adoption {
        Adoption { volumes: Vec::new(), ..self.clone() }
    }

    pub fn finding(&self) -> Finding {
        let text = format!("the data of {} moves to this node: {}", self.name, self.step);
        let remedy = format!("it goes on by itself; to give it up: node-agent remove --cancel {}", self.id);
        Finding::warning(findings::Kind::Removal, format!("move {}", self.name), text, remedy)
    }
}

/// When the source of a snapshot last had that state.
pub fn last_true(snapshot: &Snapshot) -> UnixTime {
    snapshot.unchanged_until.unwrap_or(snapshot.time)
}

/// The state of the directory `path` that a move takes.
///
/// After a last copy that is the last state, even if it is empty. Otherwise an empty one may come from a lost disk, and
/// a database in a live one may be corrupt, so a complete state of the day before goes first.
pub fn state_of<'a>(line: &Line<'a>, path: &str, has_last_copy: bool) -> Option<&'a Snapshot> {
    let whole = || line.snapshots.iter().copied().filter(|it| it.source == path && it.kind != Kind::Partial);
    let Some(with_data) = whole().rfind(|it| it.kind.has_data()).filter(|_| !has_last_copy) else {
        return whole().next_back();
    };

    let complete = whole().rfind(|it| it.kind == Kind::Complete);
    Some(complete.filter(|it| last_true(it) + DAY >= with_data.time).unwrap_or(with_data))
}

/// The newest state of each directory, with the index of its copy.
pub fn newest<'a>(copies: &[&'a Held]) -> Vec<(usize, &'a Volume)> {
    let rank = |volume: &Volume| (volume.kind.has_data(), volume.time);
    let mut best = BTreeMap::<&str, (usize, &Volume)>::new();
    for (index, held) in copies.iter().enumerate() {
        for volume in held.contents.iter().flat_map(|contents| &contents.volumes) {
            if best.get(volume.path.as_str()).is_none_or(|(_, other)| rank(volume) > rank(other)) {
                best.insert(&volume.path, (index, volume));
            }
        }
    }
    best.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The index of the state that a move takes, among states with these kinds and hours.
    fn taken(states: &[(Kind, u64)], has_last_copy: bool) -> Option<usize> {
        let snapshot = |&(kind, hour): &(Kind, u64)| Snapshot {
            kind,
            time: UnixTime::from_secs(hour * 3600),
            source: "/data".to_owned(),
            ..Snapshot::default()
        };
        let all = Vec::from_iter(states.iter().map(snapshot));
        let line = Line { snapshots: all.iter().collect(), ..Line::default() };
        let chosen = state_of(&line, "/data", has_last_copy)?;
        all.iter().position(|it| it == chosen)
    }

    #[test]
    fn an_emptied_volume_counts_only_after_a_last_copy() {
        let states = [(Kind::Complete, 1), (Kind::Empty, 2), (Kind::Partial, 3)];
        assert_eq!(taken(&states, false), Some(0));
        assert_eq!(taken(&states, true), Some(1));
        assert_eq!(taken(&[(Kind::Empty, 1)], false), Some(0));
        assert_eq!(taken(&[(Kind::Partial, 1)], false), None);
    }

    #[test]
    fn a_live_state_counts_only_without_a_recent_complete_one() {
        assert_eq!(taken(&[(Kind::Complete, 1), (Kind::Live, 2)], false), Some(0));
        assert_eq!(taken(&[(Kind::Complete, 1), (Kind::Live, 30)], false), Some(1));
    }
}
