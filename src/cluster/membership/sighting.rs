//! What gossip shows of each member, and the joins that follow from it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use super::secret::Secret;
use super::statement::{Statement, is_name};
use super::{Action, Membership, TAG};
use crate::member::claimed_id;
use crate::{Member, Status};
use mesh::keyring::Fingerprint;
use mesh::record::{self, Tags};
use mesh::{NodeId, Record};

/// Gossip forgets an outsider only when the statements have not changed for this long. A node that has just returned
/// may follow a void expulsion for a moment, and gossip can lose a living member for good when it is told to forget it.
const FORGET_DELAY_MS: u64 = 5_000;

/// A member of gossip. Any holder of gossip's key can forge these values, so they only decide which nodes to wait for,
/// never which ones get a key.
#[derive(Debug)]
pub(super) struct Sighting {
    /// The id that it claims.
    pub node: Option<NodeId>,
    pub address: SocketAddr,
    pub status: Status,
    /// Whether it has the tag of a node that takes direct requests.
    pub direct: bool,
    /// The keys that its record names, the primary first.
    pub keys: Vec<Fingerprint>,
    tags: Arc<Tags>,
    /// Its record, if the signature is right. The outer `None` means that it was not verified yet.
    record: Option<Option<Record>>,
    /// Whether it was compared with the ledger since the last change of either.
    checked: bool,
    /// Whether gossip was told to forget it.
    forgotten: bool,
}

impl Sighting {
    fn new(member: &Member) -> Sighting {
        Sighting {
            node: claimed_id(member),
            address: SocketAddr::new(member.addr.to_canonical(), member.port),
            status: Status::Unknown,
            direct: member.tags.contains_key(TAG),
            keys: member.tags.get("keys").and_then(|text| record::keys(text)).unwrap_or_default(),
            tags: Arc::clone(&member.tags),
            record: None,
            checked: false,
            forgotten: false,
        }
    }

    pub fn recheck(&mut self) {
        self.checked = false;
    }

    pub fn is_alive(&self) -> bool {
        self.status == Status::Alive
    }

    /// Whether its record names `key` as the one in use.
    pub fn uses(&self, key: &Secret) -> bool {
        self.keys.first() == Some(&key.fingerprint())
    }

    /// Whether its record names a key of `ring` as the one in use.
    pub fn uses_any(&self, ring: &[Secret]) -> bool {
        ring.iter().any(|key| self.uses(key))
    }

    /// Its record, if the signature is right. `name` is its name in gossip.
    pub fn signed_record(&self, name: &str) -> Option<Record> {
        self.record.clone().unwrap_or_else(|| Record::decode_signed(name, &self.tags).ok())
    }

    /// Its record, if that was made with one of `ring`, and that key.
    fn proof<'a>(&mut self, name: &str, ring: &'a [Secret]) -> Option<(Record, &'a Secret)> {
        let record = self.record.get_or_insert_with(|| Record::decode_signed(name, &self.tags).ok()).as_ref()?;
        let key = ring.iter().find(|key| record.is_made_with(&self.tags, &key.keyring()))?;
        Some((record.clone(), key))
    }
}

impl Membership {
    /// Replaces the sightings. A member with unchanged tags keeps what is known of it.
    pub(super) fn sight(&mut self, members: &[Member]) {
        let mut before = std::mem::take(&mut self.sightings);
        for member in members {
            let old = before.remove(&member.name);
            let was_alive = old.as_ref().is_some_and(Sighting::is_alive);
            let same = old.filter(|old| Arc::ptr_eq(&old.tags, &member.tags) || old.tags == member.tags);
            let mut sighting = same.unwrap_or_else(|| Sighting::new(member));
            (sighting.address, sighting.status) =
                (SocketAddr::new(member.addr.to_canonical(), member.port), member.status);
            if sighting.is_alive() && !was_alive && member.name != self.name {
                self.contacts.met(self.now.boot_ms);
                sighting.forgotten = false;
            }
            self.sightings.insert(member.name.clone(), sighting);
        }
    }

    /// Records a join for each identity that shows a key of this cluster, and is new or was expelled. Bars those whose
    /// key is superseded.
    pub(super) fn record_joins(&mut self) {
        if self.sightings.values().any(|sighting| !sighting.checked) {
            let own_keys = self.own_keys();
            // The roster accepts every key of the ring, so the holder of any other one has to be barred, too.
            let mut ring = self.ring().to_vec();
            ring.sort_by_key(|key| !own_keys.contains(key.id()));
            let (mut joins, mut shown) = (Vec::new(), BTreeMap::new());
            let is_original = |(name, sighting): (&String, &Sighting)| {
                let join = self.ledger.join_of(sighting.node.as_ref().filter(|_| sighting.is_alive())?)?;
                (join.name == *name && self.ledger.is_member(&join.node)).then(|| join.node.clone())
            };
            let present: BTreeSet<NodeId> = self.sightings.iter().filter_map(is_original).collect();
            for (name, sighting) in &mut self.sightings {
                let Some(node) = sighting.node.as_ref().filter(|_| is_name(name)) else {
                    sighting.checked = true;
                    continue;
                };
                let known =
                    self.ledger.is_member(node) && self.ledger.join_of(node).is_some_and(|join| join.name == *name);
                // A copy of a living member's disk gets no join: the member would lose its name and its address.
                if !known && present.contains(node) {
                    continue;
                }
                if !known && let Some((record, key)) = sighting.proof(name, &ring) {
                    let is_new = !sighting.checked && own_keys.contains(key.id());
                    joins.extend(is_new.then(|| Statement::join(key, &record, &sighting.tags)));
                    shown.insert(record.node_id, record.key);
                }
                sighting.checked = true;
            }
            if self.ledger.merge(joins, None, self.now.unix_ms).changed {
                self.ledger_changed();
            }
            shown.extend(self.ledger.left_out().map(|join| (join.node.clone(), join.wireguard)));
            // Without a barrier no key is superseded: the join has then not fitted into the ledger.
            shown.retain(|node, _| self.ledger.is_closed() && self.ledger.join_of(node).is_none());
            self.barred = shown;
        }
        for sighting in self.sightings.values().filter(|sighting| sighting.is_alive()) {
            if let Some(node) = sighting.node.as_ref().filter(|node| self.ledger.join_of(node).is_some())
                && self.stored.addresses.get(node) != Some(&sighting.address)
                && self
                    .ledger
                    .join_of(node)
                    .and_then(|join| self.sightings.get(&join.name))
                    .is_some_and(|named| std::ptr::eq(named, sighting))
            {
                self.stored.addresses.insert(node.clone(), sighting.address);
                self.storage.outdated = true;
            }
        }
    }

    /// Has gossip forget each failed member that is shut out. Gossip would list it for a day.
    pub(super) fn forget_outsiders(&mut self) {
        if !self.is_member() || !self.reached(self.rollout.since_ms + FORGET_DELAY_MS) {
            return;
        }
        for (name, sighting) in &mut self.sightings {
            let is_out = |node: &NodeId| self.ledger.is_expelled(node) || self.barred.contains_key(node);
            let is_named = || self.ledger.closing().any(|(_, barrier)| barrier.expelled_name() == Some(name));
            if sighting.status == Status::Failed
                && !sighting.forgotten
                && sighting.node.as_ref().map_or_else(is_named, is_out)
            {
                sighting.forgotten = true;
                self.actions.push_back(Action::Forget(name.clone()));
            }
        }
    }

    /// The other members of the ledger that gossip shows as alive, with their names in gossip.
    pub(super) fn living(&self) -> impl Iterator<Item = (&String, &NodeId, &Sighting)> {
        let alive = self.sightings.iter().filter(|(_, sighting)| sighting.is_alive());
        let claimed = alive.filter_map(|(name, sighting)| Some((name, sighting.node.as_ref()?, sighting)));
        claimed.filter(|(_, node, _)| *node != self.own_id() && self.ledger.is_member(node))
    }

    /// The sighting of each identity. A living member counts before a failed one with the same identity.
    pub(super) fn by_node(&self) -> BTreeMap<&NodeId, &Sighting> {
        let (alive, others): (Vec<_>, Vec<_>) = self.sightings.values().partition(|sighting| sighting.is_alive());
        others.into_iter().chain(alive).filter_map(|sighting| Some((sighting.node.as_ref()?, sighting))).collect()
    }

    /// Whether gossip shows no other node as alive.
    pub(super) fn is_alone(&self) -> bool {
        !self.sightings.iter().any(|(name, sighting)| *name != self.name && sighting.is_alive())
    }

    /// Whether another living node proves that it uses the primary key.
    pub(super) fn shares_primary(&mut self) -> bool {
        let primary = [self.primary().clone()];
        let mut others =
            self.sightings.iter_mut().filter(|(name, sighting)| **name != self.name && sighting.is_alive());
        others.any(|(name, sighting)| sighting.proof(name, &primary).is_some())
    }

    /// The names of the living members of gossip that are no known identity.
    pub(super) fn strangers(&self) -> impl Iterator<Item = &String> {
        let is_known = |node: &NodeId| self.ledger.join_of(node).is_some() || self.barred.contains_key(node);
        let unknown = move |sighting: &Sighting| sighting.is_alive() && !sighting.node.as_ref().is_some_and(is_known);
        self.sightings
            .iter()
            .filter(move |(name, sighting)| **name != self.name && unknown(sighting))
            .map(|(name, _)| name)
    }
}
