//! This node's view of the members of gossip, and the joins that it derives from their records.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use super::secret::Secret;
use super::statement::{Statement, is_name, takes_summaries};
use super::{Action, EPHEMERAL_TAG, Membership, TAG};
use crate::member::claimed_id;
use crate::{Member, Status};
use mesh::keyring::Fingerprint;
use mesh::record::{self, Tags};
use mesh::{NodeId, Record, WgKey};

/// An excluded member is pruned from gossip only after the target has been stable for this long. A node that was
/// offline may briefly apply an invalid expulsion, and gossip can lose a pruned live member permanently.
const PRUNE_DELAY: Duration = Duration::from_secs(5);

/// A member as gossip lists it. Any holder of the gossip key can forge these values, so they only decide which nodes to
/// wait for, never which nodes get a key.
#[derive(Debug)]
pub(super) struct Observation {
    /// The id that it claims.
    pub node: Option<NodeId>,
    pub address: SocketAddr,
    pub status: Status,
    /// Whether it announces that it accepts direct requests.
    pub direct: bool,
    /// Whether it announces that it drops the statements that a summary replaces.
    pub takes_summaries: bool,
    /// The keys that its record names, the primary first.
    pub keys: Vec<Fingerprint>,
    tags: Arc<Tags>,
    /// Its record, if the signature verifies. The outer `None` means that it was not verified yet.
    record: Option<Option<Record>>,
    /// Whether it was compared with the ledger since the last change of either.
    checked: bool,
    /// Whether it was pruned from gossip.
    pruned: bool,
}

/// Another member of the ledger that is alive in gossip.
pub(super) struct LivePeer<'a> {
    /// Its name in gossip.
    pub name: &'a String,
    pub node: &'a NodeId,
    pub seen: &'a Observation,
}

impl Observation {
    fn new(member: &Member) -> Observation {
        Observation {
            node: claimed_id(member),
            address: SocketAddr::new(member.addr.to_canonical(), member.port),
            status: Status::Unknown,
            direct: member.tags.contains_key(TAG),
            takes_summaries: takes_summaries(&member.tags),
            keys: member.tags.get("keys").and_then(|text| record::keys(text)).unwrap_or_default(),
            tags: Arc::clone(&member.tags),
            record: None,
            checked: false,
            pruned: false,
        }
    }

    pub fn recheck(&mut self) {
        self.checked = false;
    }

    pub fn is_alive(&self) -> bool {
        self.status == Status::Alive
    }

    pub fn has_ephemeral_tag(&self) -> bool {
        self.tags.contains_key(EPHEMERAL_TAG)
    }

    /// Whether its record names `key` as the primary key.
    pub fn uses(&self, key: &Secret) -> bool {
        self.keys.first() == Some(&key.fingerprint())
    }

    /// Whether its record names a key of `ring` as the primary key.
    pub fn uses_any(&self, ring: &[Secret]) -> bool {
        ring.iter().any(|key| self.uses(key))
    }

    /// Its record, if the signature verifies. `name` is its name in gossip.
    pub fn signed_record(&self, name: &str) -> Option<Record> {
        self.record.clone().unwrap_or_else(|| Record::decode_signed(name, &self.tags).ok())
    }

    /// Its record, and the key in `ring` with which that record was made; `None` if the record was made with none of
    /// them.
    fn proof<'a>(&mut self, name: &str, ring: &'a [Secret]) -> Option<(Record, &'a Secret)> {
        let record = self.record.get_or_insert_with(|| Record::decode_signed(name, &self.tags).ok()).as_ref()?;
        let key = ring.iter().find(|key| record.is_made_with(&self.tags, &key.keyring()))?;
        Some((record.clone(), key))
    }
}

impl Membership {
    /// Replaces the observations. A member with unchanged tags keeps its cached results.
    pub(super) fn observe(&mut self, members: &[Member]) {
        if self.is_alone() {
            self.contacts.synced = false;
            self.contacts.met_at = None;
        }

        let mut before = std::mem::take(&mut self.observed);
        for member in members {
            let old = before.remove(&member.name);
            let was_alive = old.as_ref().is_some_and(Observation::is_alive);
            let mut seen = match old {
                Some(old) if Arc::ptr_eq(&old.tags, &member.tags) || old.tags == member.tags => old,
                _ => Observation::new(member),
            };
            seen.address = SocketAddr::new(member.addr.to_canonical(), member.port);
            seen.status = member.status;

            if seen.is_alive() && !was_alive && member.name != self.name {
                self.contacts.met(self.now.boot());
                seen.pruned = false;
                // A forgotten node that has returned is checked again, so that it gets a new join.
                if seen.node.as_ref().is_some_and(|node| self.stored.is_forgotten(node)) {
                    seen.recheck();
                }
            }
            self.observed.insert(member.name.clone(), seen);
        }
    }

    /// Signs a join for each new, renamed or expelled identity that proves possession of a key of this cluster. Updates
    /// `barred` with the identities whose key is superseded.
    pub(super) fn record_joins(&mut self) {
        if self.observed.values().any(|seen| !seen.checked) {
            self.check_observations();
        }
        self.store_live_members();
    }

    /// Compares the members of gossip with the ledger: signs the missing joins, and updates `barred`.
    fn check_observations(&mut self) {
        let own_keys = self.own_keys();
        // The roster accepts every key of the keyring, so holders of a foreign key in it must be barred, too. The
        // cluster's own keys are tried first.
        let mut ring = self.ring().to_vec();
        ring.sort_by_key(|key| !own_keys.contains(key.id()));

        let mut joins = Vec::new();
        let mut holders = BTreeMap::new();
        let live_originals = self.live_originals();

        for (name, seen) in &mut self.observed {
            let may_join = |node: &&NodeId| is_name(name) && (seen.is_alive() || !self.stored.is_forgotten(node));
            let Some(node) = seen.node.as_ref().filter(may_join) else {
                seen.checked = true;
                continue;
            };
            let has_join =
                self.ledger.is_member(node) && self.ledger.join_of(node).is_some_and(|join| join.name == *name);
            if has_join && !seen.checked {
                self.storage.outdated |= self.ledger.follow_address(node, &seen.tags);
            }

            // A clone of a live member gets no join, which would replace the member's name and address.
            if !has_join && live_originals.contains(node) {
                continue;
            }
            if !has_join && let Some((record, key)) = seen.proof(name, &ring) {
                let is_new = !seen.checked && own_keys.contains(key.id());
                if is_new {
                    joins.push(Statement::join(key, &record, &seen.tags));
                }
                holders.insert(record.node_id, record.key);
            }
            seen.checked = true;
        }

        let mut is_renewed = false;
        for join in &joins {
            is_renewed |= self.ledger.renew_join(join);
        }
        if self.ledger.merge(joins, None, self.now.unix()).changed || is_renewed {
            self.ledger_changed();
        }

        holders.extend(self.ledger.omitted().map(|join| (join.node.clone(), join.wireguard)));
        // Without a barrier no key is superseded, and a join is missing only because the ledger is full.
        holders.retain(|node, _| self.ledger.is_rekeyed() && self.ledger.join_of(node).is_none());
        self.barred = holders;
    }

    /// Stores the gossip address of each live identity, and whether each live member runs `serf agent`.
    fn store_live_members(&mut self) {
        for (name, seen) in self.observed.iter().filter(|(_, seen)| seen.is_alive()) {
            let Some(node) = &seen.node else { continue };
            let Some(join) = self.ledger.join_of(node) else { continue };
            // Of several members with one identity, only the one with the name in the latest join counts.
            if join.name != *name {
                continue;
            }

            if self.ledger.is_member(&join.node) {
                self.storage.outdated |= self.stored.facts.see(&join.node, !seen.direct, self.now.unix_secs());
            }
            if self.stored.addresses.get(node) != Some(&seen.address) {
                self.stored.addresses.insert(node.clone(), seen.address);
                self.storage.outdated = true;
            }
        }
    }

    /// The members that are alive in gossip under the name in their latest join.
    fn live_originals(&self) -> BTreeSet<NodeId> {
        let mut originals = BTreeSet::new();
        for (name, seen) in self.observed.iter().filter(|(_, seen)| seen.is_alive()) {
            if let Some(node) = &seen.node
                && let Some(join) = self.ledger.join_of(node)
                && join.name == *name
                && self.ledger.is_member(&join.node)
            {
                originals.insert(join.node.clone());
            }
        }
        originals
    }

    /// Prunes from gossip each failed member that is excluded. Gossip would otherwise list it for a day.
    pub(super) fn prune_excluded(&mut self) {
        if !self.is_member() || !self.poll_deadline(self.rollout.since + PRUNE_DELAY) {
            return;
        }
        for (name, seen) in &mut self.observed {
            if seen.status != Status::Failed || seen.pruned {
                continue;
            }

            let is_excluded = match &seen.node {
                Some(node) => self.ledger.is_expelled(node) || self.barred.contains_key(node),
                // A member without an identity is recognised by its name.
                None => self.ledger.rekeying().any(|(_, barrier)| barrier.expelled_name() == Some(name)),
            };
            if is_excluded {
                seen.pruned = true;
                self.actions.push_back(Action::Forget(name.clone()));
            }
        }
    }

    /// The other members of the ledger that are alive in gossip.
    pub(super) fn live_peers(&self) -> impl Iterator<Item = LivePeer<'_>> {
        let alive = self.observed.iter().filter(|(_, seen)| seen.is_alive());
        let claimed = alive.filter_map(|(name, seen)| Some(LivePeer { name, node: seen.node.as_ref()?, seen }));
        claimed.filter(|peer| peer.node != self.own_id() && self.ledger.is_member(peer.node))
    }

    /// The WireGuard key and the address in gossip of each live peer that accepts direct requests.
    pub(super) fn direct_peers(&self) -> Vec<(WgKey, SocketAddr)> {
        let direct = self.live_peers().filter(|peer| peer.seen.direct);
        direct.filter_map(|peer| Some((self.ledger.join_of(peer.node)?.wireguard, peer.seen.address))).collect()
    }

    /// The mesh addresses of the absent members that this node has never met. Those members had their addresses before
    /// this node came.
    pub(crate) fn reserved_addresses(&self) -> BTreeSet<Ipv4Addr> {
        let listed = self.by_node();
        let is_alive = |node: &NodeId| listed.get(node).is_some_and(|seen| seen.is_alive());
        self.ledger
            .members()
            .map(|join| &join.node)
            .filter(|node| *node != self.own_id() && !self.stored.addresses.contains_key(node))
            .filter(|node| !is_alive(node))
            .filter_map(|node| self.ledger.statement_of(node)?.address())
            .collect()
    }

    /// The observation of each identity. A live member takes precedence over a failed one with the same identity.
    pub(super) fn by_node(&self) -> BTreeMap<&NodeId, &Observation> {
        let (alive, others): (Vec<_>, Vec<_>) = self.observed.values().partition(|seen| seen.is_alive());
        others.into_iter().chain(alive).filter_map(|seen| Some((seen.node.as_ref()?, seen))).collect()
    }

    /// Whether no other node is alive in gossip.
    pub(super) fn is_alone(&self) -> bool {
        !self.observed.iter().any(|(name, seen)| *name != self.name && seen.is_alive())
    }

    /// Whether another live node proves possession of the primary key.
    pub(super) fn shares_primary(&mut self) -> bool {
        let primary = [self.primary().clone()];
        let mut others = self.observed.iter_mut().filter(|(name, seen)| **name != self.name && seen.is_alive());
        others.any(|(name, seen)| seen.proof(name, &primary).is_some())
    }

    /// The names of the live members of gossip whose identity is unknown.
    pub(super) fn strangers(&self) -> impl Iterator<Item = &String> {
        let others = self.observed.iter().filter(|(name, seen)| **name != self.name && seen.is_alive());
        others.filter(|(_, seen)| !self.knows_identity_of(seen)).map(|(name, _)| name)
    }

    fn knows_identity_of(&self, seen: &Observation) -> bool {
        let Some(node) = &seen.node else { return false };
        self.ledger.join_of(node).is_some() || self.barred.contains_key(node)
    }
}
