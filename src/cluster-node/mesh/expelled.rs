//! The list of identities that were expelled from the cluster. None of them becomes a peer again.
//!
//! This file owns the format of `/var/lib/cluster-os/expelled`. Each line has the id of a node, its WireGuard key, the
//! time in seconds since 1970, the name of the node that expelled it, and the name of the expelled node. Further fields
//! are from a later version, and are ignored.

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::identity::NodeId;
use crate::wg_key::WgKey;

/// Maximum number of identities in the list: each member is compared with all of them.
pub const MAX_ENTRIES: usize = 1000;

/// The identity of an expelled node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Expulsion {
    pub node_id: NodeId,
    pub key: WgKey,
    /// When it was expelled, in seconds since 1970.
    pub at: u64,
    /// The name of the node that expelled it.
    pub by: String,
    /// The name of the expelled node.
    pub name: String,
}

impl Display for Expulsion {
    /// Writes the line of the file.
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Expulsion { node_id, key, at, by, name } = self;
        write!(f, "{node_id} {key} {at} {by} {name}")
    }
}

impl FromStr for Expulsion {
    type Err = &'static str;

    fn from_str(line: &str) -> Result<Expulsion, &'static str> {
        let mut fields = line.split_ascii_whitespace();
        let mut word = |missing| fields.next().ok_or(missing);
        Ok(Expulsion {
            node_id: word("no node id")?.parse().map_err(|_| "not a node id")?,
            key: word("no WireGuard key")?.parse().map_err(|_| "not a WireGuard key")?,
            at: word("no time")?.parse().map_err(|_| "not a time in seconds")?,
            by: word("no name of the node that did it")?.to_owned(),
            name: word("no name")?.to_owned(),
        })
    }
}

/// All expelled identities, in the order in which this node learned of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expelled(Vec<Expulsion>);

impl Expelled {
    /// Parses the file: the valid lines, and the error of the first invalid one.
    pub fn parse(text: &str) -> (Expelled, Option<String>) {
        let mut all = Expelled::default();
        let mut wrong = None;
        for (line, number) in text.lines().zip(1..).filter(|(line, _)| !line.trim().is_empty()) {
            match line.parse() {
                Ok(expulsion) => {
                    all.add(expulsion);
                }
                Err(cause) if wrong.is_none() => wrong = Some(format!("line {number}: {cause}")),
                Err(_) => {}
            }
        }
        (all, wrong)
    }

    /// Adds an identity. Returns `false` if it is known already, or if there are [`MAX_ENTRIES`].
    pub fn add(&mut self, one: Expulsion) -> bool {
        let new = self.0.len() < MAX_ENTRIES && self.of(&one.node_id).is_none();
        if new {
            self.0.push(one);
        }
        new
    }

    /// Creates the list from `all`, in that order and without duplicates. Entries beyond [`MAX_ENTRIES`] are dropped,
    /// the earliest first. Those for which `is_needed` is false are dropped before all others.
    pub fn latest(mut all: Vec<Expulsion>, is_needed: impl Fn(&Expulsion) -> bool) -> Expelled {
        let mut seen = BTreeSet::new();
        all.retain(|one| seen.insert(one.node_id.clone()));
        let excess = all.len().saturating_sub(MAX_ENTRIES);
        // `extract_if` removes only the entries that are taken from it.
        all.extract_if(.., |one| !is_needed(one)).take(excess).for_each(drop);

        let remaining_excess = all.len().saturating_sub(MAX_ENTRIES);
        Expelled(all.split_off(remaining_excess))
    }

    /// The entry of the node with this id.
    pub fn of(&self, node_id: &NodeId) -> Option<&Expulsion> {
        self.0.iter().find(|one| one.node_id == *node_id)
    }

    /// The name of the node that expelled the node called `name`.
    pub fn by(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|one| one.name == name).map(|one| one.by.as_str())
    }

    /// The identities, in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = &Expulsion> {
        self.0.iter()
    }

    /// The identities as a list.
    pub fn into_vec(self) -> Vec<Expulsion> {
        self.0
    }

    /// Whether a node with this id or this key was expelled. The key is compared too, because the thief of a node can
    /// announce its WireGuard key under a new id.
    pub fn has(&self, node_id: &NodeId, key: WgKey) -> bool {
        self.0.iter().any(|one| one.node_id == *node_id || one.key == key)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn ids(&self) -> BTreeSet<&NodeId> {
        self.0.iter().map(|one| &one.node_id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{Expelled, Expulsion, MAX_ENTRIES};
    use crate::Identity;

    /// The expulsion of the node with the identity that follows from `seed`.
    fn expulsion(seed: u16) -> Expulsion {
        let [high, low] = seed.to_be_bytes();
        let mut bytes = [high; 32];
        bytes[0] = low;
        let identity = Identity::from_seed(&bytes);
        let node_id = identity.node_id().clone();
        let key = identity.wireguard_key();
        Expulsion { node_id, key, at: 1_798_000_000, by: "node1".to_owned(), name: format!("node{seed}") }
    }

    #[test]
    fn the_file_is_read_as_it_is_written_and_a_bad_line_hides_no_other() {
        let lines: String = [3, 4].map(|seed| format!("{}\n", expulsion(seed))).concat();
        let (all, wrong) = Expelled::parse(&lines);
        assert_eq!(all.of(&expulsion(3).node_id), Some(&expulsion(3)));
        assert_eq!(all.of(&expulsion(4).node_id), Some(&expulsion(4)));
        assert_eq!(wrong, None);
        // Line ends of Windows, and a field of a later version.
        let (same, wrong) = Expelled::parse(&format!("\n{} more of it\r\nnode9\n{}", expulsion(3), expulsion(4)));
        assert_eq!(same, all);
        assert_eq!(wrong.as_deref(), Some("line 3: not a node id"));
    }

    #[test]
    fn an_identity_is_known_by_its_id_and_by_its_key() {
        let mut all = Expelled::default();
        assert!(all.add(expulsion(3)));
        assert!(!all.add(expulsion(3)));
        assert!(all.has(&expulsion(3).node_id, expulsion(4).key));
        assert!(all.has(&expulsion(4).node_id, expulsion(3).key));
        assert!(!all.has(&expulsion(4).node_id, expulsion(4).key));
    }

    #[test]
    fn the_list_is_limited_and_drops_unneeded_entries_first() {
        let mut all = Expelled::default();
        let other = expulsion(0);
        for at in 0..MAX_ENTRIES {
            // A distinct id for each entry: the two low bytes of `at`, repeated.
            let id = crate::NodeId::of(&std::array::from_fn(|byte| (at >> (8 * (byte % 2))) as u8));
            assert!(all.add(Expulsion { node_id: id, ..other.clone() }));
        }
        assert!(!all.add(other.clone()));

        // One entry is too many. Only the first one is needed, so the second one is dropped.
        let latest = Expelled::latest([all.0.clone(), vec![other.clone(); 2]].concat(), |one| *one == all.0[0]);
        assert_eq!(latest.0, [&all.0[..1], &all.0[2..], &[other]].concat());
    }
}
