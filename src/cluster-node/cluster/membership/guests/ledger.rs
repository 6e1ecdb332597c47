//! The signed additions and removals of guests, and the rules for their validity.
//!
//! Like a barrier, a statement is valid if its author has joined, and every barrier that expels the author accepts the
//! statement. So an expelled node can neither add nor remove a guest through a node that has missed the expulsion.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::member::contributes;
use crate::membership::statement::{Bytes, Digest};
use crate::membership::{KeyId, Ledger};
use base::UnixTime;
use mesh::{Identity, NodeId, Subnet, WgKey};

/// The prefix of the signed bytes, for domain separation.
const LABEL: &[u8] = b"clusteros-init guest statement 1\0";

/// The commands add no guest beyond this many, or beyond this many statements.
pub(super) const MAX_GUESTS: usize = 100;
const MAX_STATEMENTS: usize = 1000;
/// Concurrent commands can exceed those limits, so a merge accepts this multiple of them. The guest ledger then still
/// fits into one message with a full membership ledger.
const MERGE_FACTOR: usize = 2;
/// Maximum number of nodes in the file of a guest. With more, its QR code would not fit a terminal.
pub(super) const MAX_ENTRIES: usize = 3;
const MAX_NAME_BYTES: usize = 63;
/// The longest DNS name, with a port.
const MAX_ENDPOINT_BYTES: usize = 260;

/// A member admits a computer to the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Guest {
    pub author: NodeId,
    /// The key in the author's join. It binds the statement to this cluster, since an identity can move to another.
    pub joined_with: KeyId,
    /// When it was signed, in milliseconds since 1970.
    pub at_ms: u64,
    pub name: String,
    pub key: WgKey,
    /// The node that made its private key; `None` if that never left the guest.
    pub key_made_by: Option<NodeId>,
    /// Its address in the mesh.
    pub address: Ipv4Addr,
    /// The network of Kubernetes's Services, if it may reach them.
    pub services: Option<Subnet>,
    /// The nodes that are peers in its file, the gateway first.
    pub entries: Vec<NodeId>,
    /// Where it reaches the gateway, if the owner has given that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
}

/// The signed content of a statement.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Change {
    Add(Guest),
    /// Deletes an addition. It keeps the guest's key, so that a node which was offline can remove the peer from its
    /// device.
    Remove {
        author: NodeId,
        addition: Digest,
        key: WgKey,
    },
}

/// A statement as it is stored and sent.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(in crate::membership) struct Signed {
    pub(super) change: Change,
    signature: Bytes<64>,
}

/// The stored state of the guests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct GuestLedger {
    /// The removals, and the additions without a valid removal. An invalidated addition stays until the owner removes
    /// it.
    statements: BTreeMap<Digest, Signed>,
    /// The last handshake of each guest with any node.
    #[serde(with = "base::time::seconds")]
    pub(super) handshakes: BTreeMap<WgKey, UnixTime>,
}

impl Change {
    pub fn author(&self) -> &NodeId {
        let (Change::Add(Guest { author, .. }) | Change::Remove { author, .. }) = self;
        author
    }

    /// Whether this statement, whose id is `digest`, is valid.
    fn is_valid(&self, digest: &Digest, ledger: &Ledger) -> bool {
        let author = self.author();
        let has_joined = match self {
            Change::Add(guest) => ledger.joins().any(|join| join.node == *author && join.key == guest.joined_with),
            Change::Remove { .. } => ledger.join_of(author).is_some(),
        };
        if !has_joined {
            return false;
        }
        if !ledger.is_expelled(author) {
            return true;
        }

        let mut expelling = ledger.barriers().filter(|(_, barrier)| barrier.expels(author));
        expelling.all(|(_, barrier)| barrier.accepts.contains(digest))
    }

    fn removes(&self) -> Option<&Digest> {
        if let Change::Remove { addition, .. } = self { Some(addition) } else { None }
    }

    fn signed_bytes(&self) -> Vec<u8> {
        [LABEL, &serde_json::to_vec(self).unwrap_or_default()].concat()
    }

    /// Signs it, and returns the statement with its digest.
    pub fn sign(self, author: &Identity) -> (Digest, Signed) {
        let bytes = self.signed_bytes();
        (Digest::of([bytes.as_slice()]), Signed { change: self, signature: Bytes(author.sign(&bytes)) })
    }
}

impl Signed {
    /// Whether it has this digest, its signature verifies, and its values are well-formed.
    fn is_authentic(&self, digest: &Digest) -> bool {
        let is_usable = match &self.change {
            Change::Add(Guest { name, key, entries, endpoint, .. }) => {
                is_guest_name(name)
                    && contributes(key)
                    && entries.len() <= MAX_ENTRIES
                    && endpoint.as_deref().is_none_or(is_endpoint)
            }
            Change::Remove { .. } => true,
        };
        let bytes = self.change.signed_bytes();
        is_usable
            && Digest::of([bytes.as_slice()]) == *digest
            && self.change.author().has_signed(&bytes, &self.signature.0)
    }
}

impl GuestLedger {
    /// The ledger with the authentic ones among the statements that were found in a damaged file.
    pub(in crate::membership) fn salvage(found: impl Iterator<Item = Signed>) -> GuestLedger {
        let found = found.map(|one| (Digest::of([one.change.signed_bytes().as_slice()]), one));
        let statements = found.filter(|(digest, one)| one.is_authentic(digest)).collect();
        GuestLedger { statements, ..GuestLedger::default() }
    }

    /// Whether every statement matches its digest and its signature.
    pub(in crate::membership) fn is_authentic(&self) -> bool {
        self.statements.iter().all(|(digest, one)| one.is_authentic(digest))
    }

    /// Whether the cluster has never had a guest.
    pub fn is_empty(&self) -> bool {
        self.statements.is_empty()
    }

    /// Whether a limit prevents adding another guest.
    pub(super) fn is_full(&self) -> bool {
        self.additions().count() >= MAX_GUESTS || self.statements.len() >= MAX_STATEMENTS
    }

    /// The additions, invalid ones included.
    pub(super) fn additions(&self) -> impl Iterator<Item = (&Digest, &Guest)> {
        let all = self.statements.iter();
        all.filter_map(|(digest, one)| if let Change::Add(guest) = &one.change { Some((digest, guest)) } else { None })
    }

    /// The cluster keys in the joins that the additions depend on.
    pub(in crate::membership) fn joined_keys(&self) -> impl Iterator<Item = &KeyId> {
        self.additions().map(|(_, guest)| &guest.joined_with)
    }

    /// The key in each statement.
    pub(super) fn keys(&self) -> impl Iterator<Item = WgKey> {
        self.statements.values().map(|one| match &one.change {
            Change::Add(Guest { key, .. }) | Change::Remove { key, .. } => *key,
        })
    }

    /// The statements that are sent to other nodes: those in `valid`.
    pub(super) fn valid_statements(&self, valid: &BTreeSet<Digest>) -> impl Iterator<Item = (&Digest, &Signed)> {
        self.statements.iter().filter(move |(digest, _)| valid.contains(digest))
    }

    pub(super) fn authors(&self) -> impl Iterator<Item = (&Digest, &NodeId)> {
        self.statements.iter().map(|(digest, one)| (digest, one.change.author()))
    }

    /// The author of a removal of this addition. If the addition is still stored, that removal is invalid.
    pub(super) fn remover(&self, addition: &Digest) -> Option<&NodeId> {
        self.statements.values().find(|one| one.change.removes() == Some(addition)).map(|one| one.change.author())
    }

    /// Drops the statements that `ledger` has made obsolete, and returns the digests of the valid ones.
    pub(super) fn settle(&mut self, ledger: &Ledger) -> BTreeSet<Digest> {
        let removed = self.removed(ledger);
        // Invalid removals are normally kept: one becomes valid again if the expulsion of its author is invalidated.
        // They are dropped only when space is short: an expelled node can have signed any number.
        let has_room = self.statements.len() < MAX_STATEMENTS;
        self.statements.retain(|digest, one| match one.change {
            Change::Add(_) => !removed.contains(digest),
            Change::Remove { .. } => has_room || one.change.is_valid(digest, ledger),
        });
        self.statements
            .iter()
            .filter(|(digest, one)| one.change.is_valid(digest, ledger))
            .map(|(digest, _)| *digest)
            .collect()
    }

    /// Adds the valid statements among `offered`, and returns their changes.
    pub(super) fn merge(&mut self, mut offered: BTreeMap<Digest, Signed>, ledger: &Ledger) -> Vec<Change> {
        offered.retain(|digest, one| {
            !self.statements.contains_key(digest) && one.change.is_valid(digest, ledger) && one.is_authentic(digest)
        });

        let mut new = Vec::new();
        let is_removal = |_: &Digest, one: &mut Signed| matches!(one.change, Change::Remove { .. });
        for (digest, one) in offered.extract_if(.., is_removal) {
            let Change::Remove { addition, .. } = &one.change else { continue };
            // A removal replaces its addition, so it fits into a full ledger. It never deletes a removal.
            let is_stored = self.additions().any(|(stored, _)| stored == addition);
            if is_stored {
                self.statements.remove(addition);
            }
            if is_stored || self.statements.len() < MERGE_FACTOR * MAX_STATEMENTS {
                new.push(one.change.clone());
                self.statements.insert(digest, one);
            }
        }

        let removed = self.removed(ledger);
        for (digest, one) in offered {
            let fits = self.additions().count() < MERGE_FACTOR * MAX_GUESTS
                && self.statements.len() < MERGE_FACTOR * MAX_STATEMENTS;
            if fits && !removed.contains(&digest) {
                new.push(one.change.clone());
                self.statements.insert(digest, one);
            }
        }

        let keys: BTreeSet<WgKey> = self.additions().map(|(_, guest)| guest.key).collect();
        self.handshakes.retain(|key, _| keys.contains(key));
        new
    }

    /// The digests of the additions that have a valid removal.
    fn removed(&self, ledger: &Ledger) -> BTreeSet<Digest> {
        let mut removed = BTreeSet::new();
        for (digest, one) in &self.statements {
            if let Some(addition) = one.change.removes()
                && one.change.is_valid(digest, ledger)
            {
                removed.insert(*addition);
            }
        }
        removed
    }
}

/// The digest of a sorted set of statements; `None` if it is empty.
pub(super) fn state_of<'a>(digests: impl Iterator<Item = &'a Digest>) -> Option<Digest> {
    let mut parts = digests.map(|digest| &digest.0[..]).peekable();
    if parts.peek().is_some() { Some(Digest::of(parts)) } else { None }
}

/// Whether `text` has only the characters of `HOST[:PORT]`. The advice for a renewal puts it into a command.
pub(super) fn is_endpoint(text: &str) -> bool {
    text.len() <= MAX_ENDPOINT_BYTES
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:[]".contains(&byte))
}

/// Whether `text` can name a guest. Such a name needs no quoting in a command or a file.
pub fn is_guest_name(text: &str) -> bool {
    text.len() <= MAX_NAME_BYTES
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::{Change, Digest, GuestLedger, Ledger, MAX_STATEMENTS, Signed};
    use crate::sample_members::identity;

    #[test]
    fn invalid_removals_are_not_merged_and_do_not_fill_the_ledger() {
        let thief = identity(3);
        let ledger = Ledger::default();
        let author = thief.node_id().clone();
        let key = thief.wireguard_key();
        let (digest, removal) = Change::Remove { author, addition: Digest::of([]), key }.sign(&thief);
        let mut guests = GuestLedger::default();
        assert_eq!(guests.merge([(digest, removal.clone())].into(), &ledger), []);
        let copy = |number: usize| -> (Digest, Signed) { (Digest::of([&number.to_be_bytes()[..]]), removal.clone()) };
        guests.statements = (0..MAX_STATEMENTS).map(copy).collect();
        assert!(guests.is_full());

        let valid = guests.settle(&ledger);

        assert!(valid.is_empty(), "{valid:?}");
        assert!(!guests.is_full());
    }
}
