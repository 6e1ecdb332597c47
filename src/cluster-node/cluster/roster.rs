//! Compares all members: which become peers, which are refused and why, and what has changed.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::Hash;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use crate::address_conflict::{self, Rival};
use crate::delta::{Delta, GRACE, push_deltas};
use crate::membership::EPHEMERAL_TAG;
use crate::{LocalNode, Member, Original, Refusal, Status, Verified, duplicate_identity, verify};
use base::Time;
use mesh::endpoints::Announced;
use mesh::peers::{Observed, PeerSpec, WgKey};
use mesh::record::RecordError;
use mesh::{Keyring, NodeId, Record};

/// Maximum number of node ids whose newest generation is remembered. Beyond it, the nodes that are gone are forgotten.
const MAX_GENERATIONS: usize = 4096;

/// A node is settled after this time with other members if none of them disputes its address. By then it has
/// learned of every node with a better claim.
pub const SETTLE_TIME: Duration = Duration::from_secs(10);

/// The peers and the refused members, and the history that decides conflicts between members.
#[derive(Clone, Debug)]
pub struct Roster {
    local: LocalNode,
    verified: BTreeMap<String, Verified>,
    refused: BTreeMap<String, Refusal>,
    /// The generation of each node's last accepted record.
    newest: HashMap<NodeId, u64>,
    /// For each node whose record in gossip is older than one that was seen: since when.
    stale_since: BTreeMap<NodeId, Time>,
    /// The members that were valid at their last check, as gossip showed them then. This cache saves the check of their
    /// signatures, which costs more than all other work.
    cached: HashMap<String, (Member, Verified)>,
    /// The addresses of peers that were on the device before this roster was created, by key. An entry is removed when
    /// gossip shows the peer, and all are removed after [`GRACE`].
    inherited: BTreeMap<WgKey, Ipv4Addr>,
    /// The time of the first update with another member.
    began: Option<Time>,
    /// The node whose identity this node has copied, while that node is up.
    original: Option<Original>,
    /// Other members that claim this node's address.
    rivals: Vec<Rival>,
    /// Since when other members are alive and none disputes this node's address.
    undisputed_since: Option<Time>,
    /// For each peer that gossip no longer shows, or shows with an invalid record: since when.
    missing: BTreeMap<String, Time>,
    /// The keys of peers that have changed since the last call of [`Roster::touched`].
    touched: BTreeSet<WgKey>,
}

/// The claim of a member to a node id that other members have too, the strongest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum IdClaim {
    /// It is alive and settled.
    Settled,
    /// It is alive, and is already a peer with this id.
    Peer,
    Alive,
    NotAlive,
}

/// The claim of a member to an address that other members have too, the strongest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AddressClaim {
    /// It is already a peer with this address.
    Peer,
    /// The device had it with this address before this roster was created.
    Inherited,
    Settled,
    Unsettled,
}

impl Roster {
    pub fn new(local: LocalNode) -> Roster {
        Roster {
            local,
            verified: BTreeMap::new(),
            refused: BTreeMap::new(),
            newest: HashMap::new(),
            stale_since: BTreeMap::new(),
            cached: HashMap::new(),
            inherited: BTreeMap::new(),
            began: None,
            original: None,
            rivals: Vec::new(),
            undisputed_since: None,
            missing: BTreeMap::new(),
            touched: BTreeSet::new(),
        }
    }

    /// Remembers the peers of a device that an earlier run of the agent has set up: they keep their addresses if new
    /// nodes claim the same.
    pub fn inherit(&mut self, observed: &Observed) {
        self.inherited = observed
            .peers
            .iter()
            .flat_map(|peer| peer.allowed.iter().map(|allowed| (peer.key, *allowed)))
            .filter_map(|(key, allowed)| match allowed {
                (IpAddr::V4(address), 32) => Some((key, address)),
                _ => None,
            })
            .collect();
    }

    /// Whether this node is to become settled now: no member has disputed its address for [`SETTLE_TIME`].
    pub fn settles(&self, now: Time) -> bool {
        !self.local.record.settled && self.undisputed_since.is_some_and(|since| now.since(since) >= SETTLE_TIME)
    }

    /// Replaces this node's record and keys. If verification depends on the change, the next [`Roster::update`] checks
    /// all members again. Verification does not depend on this node's endpoints, nor on whether this node is settled.
    pub fn renew(&mut self, local: LocalNode) {
        if !self.local.verifies_like(&local) {
            self.cached.clear();
        }
        self.local = local;
    }

    /// Compares all members that gossip shows, and returns the changes.
    ///
    /// If two members claim the same value, one of them is refused:
    ///
    /// - A node id (a copied disk): of the members that are alive, the settled one keeps it, otherwise the one that is
    ///   a peer, otherwise the one that had it first. If at most one of them is alive, the newest record wins.
    /// - A WireGuard key: the peer that had it before keeps it, otherwise the smaller node id. The id alone must not
    ///   decide: a key is easy to copy, and an attacker can search for a small id.
    /// - An address: the peer that had it before keeps it, otherwise the settled one, otherwise the smaller node id.
    ///
    /// A record that is older than one that was seen is accepted after [`GRACE`]: the disk may have been
    /// restored, and a node of an earlier version cannot be told to renew its record.
    pub fn update(&mut self, members: &[Member], now: Time) -> Vec<Delta> {
        // The grace period begins with the first other member: before that, gossip has not found the cluster.
        let has_others = members.iter().any(|member| member.name != self.local.record.name);
        if has_others {
            let began = *self.began.get_or_insert(now);
            if now.since(began) >= GRACE {
                self.inherited.clear();
            }
        }

        self.forget_reaped_ephemerals(members);
        let (mut candidates, mut refused) = self.verify_each(members, now);
        let claims_own_address = |name: &str| matches!(refused.get(name), Some(Refusal::OwnAddress { .. }));
        let rivals = members.iter().filter(|member| claims_own_address(&member.name));
        self.rivals = rivals
            .filter_map(|member| Record::decode(&member.name, &member.tags, &self.local.keyring).ok())
            .map(|record| Rival { node_id: record.node_id, settled: record.settled })
            .collect();

        for kept in self.kept(members, &candidates, &refused, now) {
            // An excluded peer has no grace period.
            match self.local.shuts_out(kept.record()) {
                Some(refusal) => {
                    refused.insert(kept.record().name.clone(), refusal);
                }
                None => candidates.push(kept),
            }
        }

        self.original = duplicate_identity::original(members, &refused, &self.local);
        if let Some(original) = &self.original {
            // Two machines with one key receive each other's packets. This node has no tunnels until it has its own
            // identity, not even those that an earlier run of the agent has set up.
            self.inherited.clear();
            let copy = |peer: Verified| (peer.record().name.clone(), Refusal::Copy(original.clone()));
            refused.extend(std::mem::take(&mut candidates).into_iter().map(copy));
        }

        let claimants = self.claimants(candidates, &mut refused, now);
        let shared_addresses = duplicates(claimants.iter().map(|peer| peer.record().address));
        let contested: Vec<&Verified> =
            claimants.iter().filter(|peer| shared_addresses.contains(&peer.record().address)).collect();
        let holders = self.holders(&contested);

        let mut verified = BTreeMap::new();
        for claimant in &claimants {
            let record = claimant.record();
            if let Some((_, by)) = holders.get(&record.address).filter(|(_, by)| *by != record.name) {
                let refusal = Refusal::AddressHeld(record.address, String::from(*by));
                refused.entry(record.name.clone()).or_insert(refusal);
            } else {
                verified.insert(record.name.clone(), claimant.clone());
            }
            self.inherited.remove(&record.key);
        }

        let deltas = self.deltas(&verified, &refused);
        self.verified = verified;
        self.refused = refused;
        self.update_undisputed(now);
        deltas
    }

    /// Drops the generations of the ephemeral nodes that gossip no longer lists.
    fn forget_reaped_ephemerals(&mut self, members: &[Member]) {
        let is_ephemeral = |member: &Member| member.tags.contains_key(EPHEMERAL_TAG);
        let listed: HashSet<&String> = members.iter().filter(|it| is_ephemeral(it)).map(|it| &it.name).collect();
        let reaped = self.cached.values().filter(|(member, _)| is_ephemeral(member) && !listed.contains(&member.name));
        for (_, peer) in reaped {
            self.newest.remove(&peer.record().node_id);
        }
    }

    /// Updates the time since which no member disputes this node's address. It restarts after a dispute, and when no
    /// peer is alive.
    fn update_undisputed(&mut self, now: Time) {
        let alone = !self.verified.values().any(|peer| peer.status() == Status::Alive);
        let disputed = self
            .refused
            .values()
            .any(|refusal| matches!(refusal, Refusal::OwnAddress { .. } | Refusal::Own { settled: true }));
        if alone || disputed {
            self.undisputed_since = None;
        } else {
            self.undisputed_since.get_or_insert(now);
        }
    }

    /// Returns the candidates that may keep their ids and keys, and refuses the others. Those that share an id, a key
    /// or an address come first, sorted by id.
    fn claimants(
        &mut self,
        candidates: Vec<Verified>,
        refused: &mut BTreeMap<String, Refusal>,
        now: Time,
    ) -> Vec<Verified> {
        let records = || candidates.iter().map(Verified::record);
        let shared_ids = duplicates(records().map(|record| &record.node_id));
        let shared_keys = duplicates(records().map(|record| record.key));
        let shared_addresses = duplicates(records().map(|record| record.address));
        let (mut contested, others): (Vec<&Verified>, Vec<&Verified>) = candidates.iter().partition(|peer| {
            let Record { node_id, key, address, .. } = peer.record();
            shared_ids.contains(node_id) || shared_keys.contains(key) || shared_addresses.contains(address)
        });

        let without_first: HashSet<&NodeId> = contested
            .iter()
            .map(|peer| peer.record())
            .filter(|record| record.first.is_none())
            .map(|record| &record.node_id)
            .collect();
        // Sorted by id. Of several members with one id, the one that may keep it comes first.
        contested.sort_by_cached_key(|peer| {
            let all_announce_first = !without_first.contains(&peer.record().node_id);
            let record = peer.record();
            let (rank, age) = self.precedence(peer, all_announce_first);
            (record.node_id.clone(), rank, age, record.name.clone())
        });

        // A shared key stays with the member that is already a peer with this id and key.
        let known_peers = if shared_keys.is_empty() { HashMap::new() } else { self.addresses_by_identity() };
        let key_holders: HashMap<WgKey, &Record> = contested
            .iter()
            .filter(|peer| known_peers.contains_key(&identity(peer)))
            .map(|peer| (peer.record().key, peer.record()))
            .collect();

        // Carries over the start of the grace period for each peer that still shows an old record.
        let mut stale_since: BTreeMap<NodeId, Time> = BTreeMap::new();
        for (name, refusal) in &*refused {
            if let (Refusal::Older { .. }, Some(peer)) = (refusal, self.verified.get(name)) {
                let id = &peer.record().node_id;
                stale_since.insert(id.clone(), self.stale_since.get(id).copied().unwrap_or(now));
            }
        }

        // The contested ids and keys that are taken so far, each with the name of its member.
        let mut taken_ids: HashMap<&NodeId, &str> = HashMap::new();
        let mut taken_keys: HashMap<WgKey, &str> = HashMap::new();
        let mut claimants = Vec::with_capacity(candidates.len());
        let contested_count = contested.len();
        for (at, candidate) in contested.into_iter().chain(others).enumerate() {
            let record = candidate.record();
            let id = &record.node_id;
            let name = record.name.as_str();
            let seen = self.newest.get(id).copied().unwrap_or(0);
            let since = self.stale_since.get(id).copied().unwrap_or(now);

            let conflict = if let Some(by) = taken_ids.get(id) {
                Some(Refusal::IdHeld(String::from(*by)))
            } else if record.generation < seen && now.since(since) < GRACE {
                stale_since.insert(id.clone(), since);
                Some(Refusal::Older { carries: record.generation, seen })
            } else if let Some(holder) = key_holders.get(&record.key).filter(|holder| holder.node_id != *id) {
                Some(Refusal::KeyHeld(holder.name.clone()))
            } else {
                taken_keys.get(&record.key).map(|by| Refusal::KeyHeld(String::from(*by)))
            };

            if let Some(refusal) = conflict {
                refused.entry(name.to_owned()).or_insert(refusal);
                continue;
            }

            if seen != record.generation {
                self.newest.insert(id.clone(), record.generation);
            }
            if at < contested_count {
                taken_ids.insert(id, name);
                taken_keys.insert(record.key, name);
            }
            claimants.push(candidate.clone());
        }

        if self.newest.len() > MAX_GENERATIONS.max(claimants.len()) {
            let ids: HashSet<&NodeId> = claimants.iter().map(|peer| &peer.record().node_id).collect();
            self.newest.retain(|id, _| ids.contains(id));
        }
        self.stale_since = stale_since;
        claimants
    }

    /// The newest known generation of each node whose record is refused as an old one.
    pub(crate) fn seen_generations(&self) -> BTreeMap<NodeId, u64> {
        self.stale_since.keys().filter_map(|id| Some((id.clone(), *self.newest.get(id)?))).collect()
    }

    /// The peers, by name.
    pub fn verified(&self) -> impl Iterator<Item = &Verified> {
        self.verified.values()
    }

    /// Whether the device had a peer with this key before this roster was created, and gossip has yet to show it.
    pub fn awaits(&self, key: &WgKey) -> bool {
        self.inherited.contains_key(key)
    }

    /// Whether `key` is that of an excluded identity. Its tunnel is closed in any case.
    pub fn shuts_out(&self, key: &WgKey) -> bool {
        self.local.expelled.iter().any(|one| one.key == *key) || self.local.barred.values().any(|barred| barred == key)
    }

    /// Whether the member called `name` is a peer.
    pub fn is_verified(&self, name: &str) -> bool {
        self.verified.contains_key(name)
    }

    /// The members that are not peers, with the reasons, by name.
    pub fn refused(&self) -> impl Iterator<Item = (&str, &Refusal)> {
        let out = self.refused.iter().filter(|(name, _)| !self.verified.contains_key(*name));
        out.map(|(name, refusal)| (name.as_str(), refusal))
    }

    /// The addresses that this node must avoid if it has lost its own: see [`address_conflict::taken`]. `None` if it
    /// keeps its address.
    pub fn lost(&self) -> Option<BTreeSet<Ipv4Addr>> {
        let lost = |refusal: &Refusal| matches!(refusal, Refusal::OwnAddress { kept: false, .. });
        if !self.refused.values().any(lost) {
            return None;
        }

        let own = &self.local.record;
        let held = self.verified.values().map(|peer| peer.record().address);
        Some(address_conflict::taken(&own.node_id, own.address, &self.rivals, held, self.local.subnet))
    }

    /// The configuration of all peers for the WireGuard device. The keepalive is in seconds.
    pub fn desired(&self, keepalive: u16) -> Vec<PeerSpec> {
        self.verified.values().map(|peer| peer.peer(keepalive)).collect()
    }

    /// The configuration of the peers with these keys, as in [`Roster::desired`].
    pub fn desired_of(&self, keys: &BTreeSet<WgKey>, keepalive: u16) -> Vec<PeerSpec> {
        self.with(keys).map(|peer| peer.peer(keepalive)).collect()
    }

    /// The peers with these keys, by name.
    pub fn with(&self, keys: &BTreeSet<WgKey>) -> impl Iterator<Item = &Verified> {
        self.verified.values().filter(|peer| keys.contains(&peer.record().key))
    }

    /// The keys of peers that were added, removed or changed since the last call. A changed key is there with its old
    /// and its new value.
    pub fn touched(&mut self) -> BTreeSet<WgKey> {
        std::mem::take(&mut self.touched)
    }

    /// The endpoints of each peer.
    pub fn announced(&self) -> impl Iterator<Item = (WgKey, Announced)> {
        self.verified.values().map(|peer| (peer.record().key, peer.announced().clone()))
    }

    /// The sort key of a member among those with the same node id: the smallest one keeps the id.
    /// `all_announce_first`: see [`Record::origin`].
    fn precedence(&self, peer: &Verified, all_announce_first: bool) -> (IdClaim, u64) {
        let record = peer.record();
        let is_peer = self.verified.get(&record.name).is_some_and(|old| old.record().node_id == record.node_id);
        if peer.status() != Status::Alive {
            // The newest record gets the smallest key.
            (IdClaim::NotAlive, u64::MAX - record.generation)
        } else if record.settled {
            (IdClaim::Settled, record.origin(all_announce_first))
        } else if is_peer {
            (IdClaim::Peer, record.origin(all_announce_first))
        } else {
            (IdClaim::Alive, record.origin(all_announce_first))
        }
    }

    /// The node whose identity this node has copied, while that node is up. Until it is gone, this node has no peers.
    pub fn original(&self) -> Option<&Original> {
        self.original.as_ref()
    }

    /// The peers to keep although gossip no longer shows them, or shows them with an invalid record: for [`GRACE`].
    /// A peer that shows an outdated record is kept until that record is accepted.
    fn kept(
        &mut self,
        members: &[Member],
        candidates: &[Verified],
        refused: &BTreeMap<String, Refusal>,
        now: Time,
    ) -> Vec<Verified> {
        let valid_names: HashSet<&str> = candidates.iter().map(|peer| peer.record().name.as_str()).collect();
        if self.missing.is_empty() && self.verified.keys().all(|name| valid_names.contains(name.as_str())) {
            return Vec::new();
        }

        let shown: HashMap<&str, Status> = members.iter().map(|member| (member.name.as_str(), member.status)).collect();
        let is_invalid = |name: &str| refused.get(name).is_some_and(has_grace_period) && !valid_names.contains(name);
        let lost_status = |name: &str| status_if_lost(shown.get(name).copied(), is_invalid(name));

        let is_stale = |name: &str| matches!(refused.get(name), Some(Refusal::Older { .. }));
        self.missing
            .retain(|name, _| lost_status(name).is_some() && !is_stale(name) && self.verified.contains_key(name));
        let mut kept = Vec::new();
        for (name, peer) in &self.verified {
            let Some(status) = lost_status(name) else { continue };
            if !is_stale(name) {
                let missing_since = *self.missing.entry(name.clone()).or_insert(now);
                if now.since(missing_since) >= GRACE {
                    continue;
                }
            }
            kept.push(peer.with_status(status));
        }
        kept
    }

    /// The address of each peer, by its id and key.
    fn addresses_by_identity(&self) -> HashMap<(&NodeId, WgKey), Ipv4Addr> {
        self.verified.values().map(|peer| (identity(peer), peer.record().address)).collect()
    }

    /// For each address, the node that keeps it: the rank of its claim, and its name. `claimants` are sorted by id, so
    /// that the smaller id wins if the ranks are equal.
    fn holders<'a>(&self, claimants: &[&'a Verified]) -> BTreeMap<Ipv4Addr, (AddressClaim, &'a str)> {
        let known_peers = if claimants.is_empty() { HashMap::new() } else { self.addresses_by_identity() };
        let mut holders: BTreeMap<Ipv4Addr, (AddressClaim, &str)> = BTreeMap::new();
        for claimant in claimants {
            let record = claimant.record();
            let rank = if known_peers.get(&identity(claimant)) == Some(&record.address) {
                AddressClaim::Peer
            } else if self.inherited.get(&record.key) == Some(&record.address) {
                AddressClaim::Inherited
            } else if record.settled {
                AddressClaim::Settled
            } else {
                AddressClaim::Unsettled
            };

            let claim = (rank, record.name.as_str());
            let holder = holders.entry(record.address).or_insert(claim);
            if rank < holder.0 {
                *holder = claim;
            }
        }

        holders
    }

    /// Checks each member on its own. Returns the valid ones, and the reasons against the others by name.
    fn verify_each(&mut self, members: &[Member], now: Time) -> (Vec<Verified>, BTreeMap<String, Refusal>) {
        let mut candidates = Vec::new();
        let mut refused = BTreeMap::new();
        let present = |member: &&Member| member.name != self.local.record.name && member.is_present();
        for member in members.iter().filter(present) {
            if let Some((_, cached)) = self.cached.get(&member.name).filter(|(old, _)| old.has_same_data(member)) {
                candidates.push(cached.with_status(member.status));
                continue;
            }

            match verify(member, &self.local) {
                Ok(verified) => {
                    self.cached.insert(member.name.clone(), (member.clone(), verified.clone()));
                    candidates.push(verified);
                }
                Err(Refusal::Record(RecordError::Forged(id))) => {
                    let refusal = match signed_for(member, members, &self.local.keyring) {
                        Some(signed_for) => Refusal::Copied { signed_for },
                        None => Refusal::Record(RecordError::Forged(id)),
                    };
                    refused.insert(member.name.clone(), refusal);
                }
                Err(refusal) => {
                    refused.insert(member.name.clone(), refusal);
                }
            }
        }

        if self.cached.len() > candidates.len() {
            let held: BTreeSet<&str> = candidates.iter().map(|peer| peer.record().name.as_str()).collect();
            self.cached.retain(|name, _| held.contains(name.as_str()));
        }

        candidates.retain(|shown| {
            let Some(refusal) = self.outdated(shown, now) else { return true };
            refused.insert(shown.record().name.clone(), refusal);
            false
        });
        (candidates, refused)
    }

    /// The refusal of a record that is older than the one by which the node became a peer. `None` if it is not older,
    /// or has been shown for [`GRACE`].
    fn outdated(&self, shown: &Verified, now: Time) -> Option<Refusal> {
        let shown = shown.record();
        let held = self.verified.get(&shown.name)?.record();
        let carries = shown.generation;
        let seen = held.generation;
        let is_within_grace = self.stale_since.get(&shown.node_id).is_none_or(|since| now.since(*since) < GRACE);
        (shown.node_id == held.node_id && carries < seen && is_within_grace).then_some(Refusal::Older { carries, seen })
    }

    /// Compares the new peers and refusals with the last ones. Returns the changes, and adds the changed keys to
    /// `touched`.
    fn deltas(&mut self, verified: &BTreeMap<String, Verified>, refused: &BTreeMap<String, Refusal>) -> Vec<Delta> {
        let mut deltas = Vec::new();
        let same = |name: &String, new: &Verified| self.verified.get(name).is_some_and(|old| old.is(new));
        let changed = verified.iter().filter(|(name, new)| !same(name, new)).map(|(name, _)| name);
        let gone = self.verified.keys().filter(|name| !verified.contains_key(*name));
        for name in changed.chain(gone).collect::<BTreeSet<_>>() {
            let old = self.verified.get(name);
            let new = verified.get(name);
            self.touched.extend(old.into_iter().chain(new).map(|peer| peer.record().key));
            push_deltas(name, old, new, refused.contains_key(name), &mut deltas);
        }

        let original_in = |refused: &BTreeMap<String, Refusal>| refused.values().find_map(Refusal::original).cloned();
        if let Some(original) = original_in(refused)
            && original_in(&self.refused).as_ref() != Some(&original)
        {
            deltas.push(Delta::Copy(original));
        }

        for (name, refusal) in refused.iter().filter(|(_, refusal)| refusal.original().is_none()) {
            let was_kept = self.verified.contains_key(name);
            let is_kept = verified.contains_key(name);
            if self.refused.get(name) == Some(refusal) && was_kept == is_kept {
                continue;
            }
            let variant = if is_kept { Delta::InvalidRecord } else { Delta::Refused };
            deltas.push(variant(name.clone(), refusal.clone()));
        }

        deltas
    }
}

/// The status of a peer that gossip no longer shows, or shows with an invalid record; `None` for any other.
fn status_if_lost(shown: Option<Status>, is_invalid: bool) -> Option<Status> {
    match shown {
        None => Some(Status::Unknown),
        Some(status) if is_invalid => Some(status),
        Some(_) => None,
    }
}

/// Whether a peer keeps its tunnel for a while after this refusal of its new record.
fn has_grace_period(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::Record(_) | Refusal::NoCommonKey(_) | Refusal::Older { .. })
}

/// The values that occur more than once.
fn duplicates<T: Copy + Eq + Hash>(values: impl Iterator<Item = T>) -> HashSet<T> {
    let mut seen = HashSet::with_capacity(values.size_hint().0);
    values.filter(|value| !seen.insert(*value)).collect()
}

/// The id and key that identify a peer when several members claim one value.
fn identity(peer: &Verified) -> (&NodeId, WgKey) {
    (&peer.record().node_id, peer.record().key)
}

/// The name of the member whose record `member` has copied: both have the same signature, and it is valid for that
/// name.
fn signed_for(member: &Member, members: &[Member], keyring: &Keyring) -> Option<String> {
    let signature = member.tags.get("sig")?;
    members
        .iter()
        .filter(|other| other.name != member.name && other.tags.get("sig") == Some(signature))
        .find(|other| Record::decode(&other.name, &member.tags, keyring).is_ok())
        .map(|other| other.name.clone())
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;

    use super::{Delta, Roster};
    use crate::sample_members::{identity, local, member, record};
    use crate::{LocalNode, Member, Refusal, Status, Verified};
    use base::Time;
    use base::rng::{Rng, SplitMix64};
    use mesh::endpoints::Announced;
    use mesh::peers::{Observed, ObservedPeer};
    use mesh::{Identity, Keyring, Psk, Record};

    fn joined(seed: u8, name: &str) -> Member {
        let identity = identity(seed);
        member(&record(&identity, name), &identity)
    }

    fn names(roster: &Roster) -> Vec<&str> {
        roster.verified().map(|peer| peer.record().name.as_str()).collect()
    }

    /// Two identities, the one with the smaller id first.
    fn two() -> (Identity, Identity) {
        let a = identity(2);
        let b = identity(3);
        if a.node_id() < b.node_id() { (a, b) } else { (b, a) }
    }

    #[test]
    fn a_member_comes_in_once_and_is_reported_once() {
        let mut roster = Roster::new(local());
        let members = [joined(1, "node1"), joined(2, "node2")];

        let deltas = roster.update(&members, Time::ZERO);
        assert_eq!(
            deltas.iter().map(ToString::to_string).collect::<Vec<_>>(),
            [format!(
                "node node2 authenticated successfully: node id {}, {}, endpoint 172.30.0.9:51820",
                identity(2).node_id(),
                record(&identity(2), "").address
            )]
        );

        assert_eq!(roster.update(&members, Time::ZERO), []);
        assert_eq!(roster.desired(25).len(), 1);
    }

    #[test]
    fn a_peer_stays_while_failed_and_goes_when_it_left() {
        let mut roster = Roster::new(local());
        let mut members = [joined(2, "node2")];
        roster.update(&members, Time::ZERO);

        members[0].status = Status::Failed;
        assert_eq!(roster.update(&members, Time::ZERO), [Delta::Failed("node2".to_owned())]);
        assert_eq!(roster.desired(25).len(), 1);

        members[0].status = Status::Alive;
        assert_eq!(roster.update(&members, Time::ZERO), [Delta::Returned("node2".to_owned())]);

        members[0].status = Status::Leaving;
        assert_eq!(roster.update(&members, Time::ZERO), []);

        members[0].status = Status::Left;
        assert_eq!(roster.update(&members, Time::ZERO), [Delta::Left("node2".to_owned())]);
        assert_eq!(roster.desired(25), []);

        members[0].status = Status::Alive;
        let deltas = roster.update(&members, Time::ZERO);
        assert!(matches!(deltas[..], [Delta::Added(_)]), "{deltas:?}");
    }

    #[test]
    fn the_boot_id_comes_from_the_newest_valid_record_of_a_live_peer() {
        let mut roster = Roster::new(local());
        let other = identity(2);
        let made = |generation: u64, boot_id: Option<u32>| {
            member(&Record { generation, boot_id, ..record(&other, "node2") }, &other)
        };
        let mut boot_ids_after = |member: Member| {
            roster.update(&[joined(1, "node1"), member], Time::ZERO);
            roster.verified().filter_map(Verified::boot_id).collect::<Vec<_>>()
        };
        let only = |boot_id: u32| vec![(other.wireguard_key(), boot_id)];

        assert_eq!(boot_ids_after(made(10, Some(7))), only(7));
        assert_eq!(boot_ids_after(Member { status: Status::Failed, ..made(10, Some(7)) }), []);
        assert_eq!(boot_ids_after(made(11, Some(8))), only(8));

        // A replayed record, and then a forged one.
        assert_eq!(boot_ids_after(made(10, Some(7))), only(8));
        let mut forged = made(11, Some(8));
        Arc::make_mut(&mut forged.tags).insert("up".to_owned(), "00000007".to_owned());
        assert_eq!(boot_ids_after(made(11, Some(8))), only(8));
        assert_eq!(boot_ids_after(forged), only(8));
        assert_eq!(boot_ids_after(made(12, None)), []);
    }

    #[test]
    fn a_peer_that_gossip_forgot_keeps_its_tunnel_for_the_grace_period() {
        let mut roster = Roster::new(local());
        let members = [joined(1, "node1"), joined(2, "node2")];
        roster.update(&members, Time::ZERO);
        assert_eq!(roster.update(&members[..1], Time::from_secs(100)), []);
        assert_eq!(roster.desired(25).len(), 1);
        assert_eq!(roster.verified().next().unwrap().status(), Status::Unknown);
        assert_eq!(roster.update(&members, Time::from_secs(200)), []);

        assert_eq!(roster.update(&members[..1], Time::from_secs(300)), []);
        assert_eq!(roster.update(&members[..1], Time::from_secs(300 + super::GRACE.as_secs() - 1)), []);
        assert_eq!(
            roster.update(&members[..1], Time::from_secs(300 + super::GRACE.as_secs())),
            [Delta::Forgotten("node2".to_owned())]
        );
        assert_eq!(roster.desired(25), []);

        // A peer that failed before gossip forgot it.
        let failed = [joined(1, "node1"), Member { status: Status::Failed, ..joined(2, "node2") }];
        roster.update(&failed, Time::from_secs(2000));
        assert_eq!(roster.update(&failed[..1], Time::from_secs(2001)), []);
        assert_eq!(
            roster.update(&failed[..1], Time::from_secs(2001 + super::GRACE.as_secs())),
            [Delta::Forgotten("node2".to_owned())]
        );
    }

    #[test]
    fn an_older_record_closes_no_tunnel_and_is_accepted_after_the_grace_period() {
        let mut roster = Roster::new(local());
        let other = identity(2);
        let made = |generation: u64| {
            let endpoints = vec![format!("192.0.2.1:{generation}").parse().unwrap()];
            [joined(1, "node1"), member(&Record { generation, endpoints, ..record(&other, "node2") }, &other)]
        };
        let port = |roster: &Roster| roster.desired(25)[0].endpoint.unwrap().port();

        // The generation goes back if the clock was ahead, after a restore from a backup, or if an old record is
        // replayed.
        roster.update(&made(50_000), Time::ZERO);
        let older = Refusal::Older { carries: 10, seen: 50_000 };
        assert_eq!(roster.update(&made(10), Time::from_secs(100)), [Delta::InvalidRecord("node2".to_owned(), older)]);

        // A gap in gossip closes no tunnel either.
        assert_eq!(roster.update(&made(10)[..1], Time::from_secs(200)), []);
        let deltas = roster.update(&made(10), Time::from_secs(300));
        assert!(matches!(deltas[..], [Delta::InvalidRecord(..)]), "{deltas:?}");
        assert_eq!(roster.update(&made(10), Time::from_secs(300 + super::GRACE.as_secs() - 1)), []);
        assert_eq!(port(&roster), 50_000);

        let deltas = roster.update(&made(10), Time::from_secs(300 + super::GRACE.as_secs()));
        assert!(matches!(deltas[..], [Delta::Changed(_)]), "{deltas:?}");
        assert_eq!(port(&roster), 10);
        assert_eq!(roster.refused().count(), 0);

        assert_eq!(roster.update(&made(10), Time::from_secs(301 + super::GRACE.as_secs())), []);
        let deltas = roster.update(&made(9), Time::from_secs(400 + super::GRACE.as_secs()));
        assert!(matches!(deltas[..], [Delta::InvalidRecord(..)]), "{deltas:?}");
        let deltas = roster.update(&made(11), Time::from_secs(401 + super::GRACE.as_secs()));
        assert!(matches!(deltas[..], [Delta::Changed(_)]), "{deltas:?}");
        assert_eq!(port(&roster), 11);
    }

    #[test]
    fn a_former_peer_with_an_older_record_is_refused_for_the_grace_period() {
        let mut roster = Roster::new(local());
        let other = identity(2);
        let made = |generation: u64| [member(&Record { generation, ..record(&other, "node2") }, &other)];
        roster.update(&made(50_000), Time::ZERO);
        roster.update(&[Member { status: Status::Left, ..made(50_000)[0].clone() }], Time::from_secs(50));

        let deltas = roster.update(&made(10), Time::from_secs(100));
        assert!(matches!(deltas[..], [Delta::Refused(..)]), "{deltas:?}");
        assert_eq!(roster.update(&made(10), Time::from_secs(99 + super::GRACE.as_secs())), []);
        let deltas = roster.update(&made(10), Time::from_secs(100 + super::GRACE.as_secs()));
        assert!(matches!(deltas[..], [Delta::Added(_)]), "{deltas:?}");
    }

    #[test]
    fn a_member_is_verified_again_when_its_tags_name_or_address_change() {
        let mut roster = Roster::new(local());
        let mut members = [joined(2, "node2")];
        roster.update(&members, Time::ZERO);
        let good = members[0].clone();

        Arc::make_mut(&mut members[0].tags).insert("ip".to_owned(), "10.42.9.9".to_owned());
        let deltas = roster.update(&members, Time::ZERO);
        assert!(matches!(deltas[..], [Delta::InvalidRecord(..)]), "{deltas:?}");

        members[0] = good.clone();
        roster.update(&members, Time::ZERO);
        members[0].name = "node3".to_owned();
        roster.update(&members, Time::ZERO);
        assert!(roster.refused().any(|(name, _)| name == "node3"));

        members[0] = good;
        members[0].addr = "10.42.0.7".parse().unwrap();
        let deltas = roster.update(&members, Time::ZERO);
        assert!(matches!(deltas[..], [.., Delta::Refused(..)]), "{deltas:?}");
    }

    #[test]
    fn a_verification_is_cached_until_the_local_address_or_keyring_changes() {
        let mut roster = Roster::new(local());
        let members = [joined(2, "node2")];
        // Whether an update with this state of the node verifies the member again, and does not use the cached result.
        let mut verifies_again = |local: LocalNode| {
            let before = roster.verified.get("node2").cloned();
            roster.renew(local);
            roster.update(&members, Time::ZERO);
            let Some(before) = before else { return true };
            !std::ptr::eq(before.record(), roster.verified["node2"].record())
        };

        let base = local().record;
        assert!(verifies_again(local()));
        assert!(!verifies_again(local()));

        let endpoints = vec!["192.0.2.1:51820".parse().unwrap()];
        let settled = Record { settled: true, generation: 11, endpoints, mtu: Some(1420), ..base.clone() };
        assert!(!verifies_again(LocalNode { record: settled.clone(), ..local() }));
        assert!(verifies_again(LocalNode {
            record: Record { address: "10.42.9.9".parse().unwrap(), ..settled.clone() },
            ..local()
        }));
        assert!(verifies_again(LocalNode { record: settled, ..local() }));

        let keyring = Keyring::new([&[7; 32][..], &[8; 32][..]]);
        assert!(verifies_again(LocalNode { keyring, ..local() }));
    }

    #[test]
    fn an_impostor_is_distinguished_from_the_original() {
        let mut roster = Roster::new(local());
        let mut impostor = joined(2, "node2");
        impostor.name = "node9".to_owned();
        let members = [impostor, joined(2, "node2")];

        let deltas = roster.update(&members, Time::ZERO);

        assert_eq!(
            deltas[1].to_string(),
            "unable to let member node9 in: it carries the record of node2: the name differs from the signed name (an \
             impostor, or a copied disk); node9 stays out until this changes"
        );
        assert!(deltas[1].is_warning());
        assert_eq!(names(&roster), ["node2"]);
        assert_eq!(roster.update(&members, Time::ZERO), []);
    }

    #[test]
    fn this_nodes_own_record_under_another_name_is_a_copy() {
        let mut roster = Roster::new(local());
        let own = joined(1, "node1");
        let mut impostor = own.clone();
        impostor.name = "node9".to_owned();
        let deltas = roster.update(&[own, impostor], Time::ZERO);
        let copied = Refusal::Copied { signed_for: "node1".to_owned() };
        assert_eq!(deltas, [Delta::Refused("node9".to_owned(), copied)]);
    }

    #[test]
    fn the_smaller_id_keeps_a_key_and_an_address() {
        let (small, large) = two();
        let kept = member(&record(&small, "zeta"), &small);
        let mut same_address = record(&large, "alpha");
        same_address.address = record(&small, "").address;
        let mut roster = Roster::new(local());
        roster.update(&[member(&same_address, &large), kept.clone()], Time::ZERO);
        assert_eq!(names(&roster), ["zeta"]);
        let refused: Vec<_> = roster.refused().map(|(name, refusal)| (name.to_owned(), refusal.clone())).collect();
        assert_eq!(refused, [("alpha".to_owned(), Refusal::AddressHeld(same_address.address, "zeta".to_owned()))]);

        let mut same_key = record(&large, "alpha");
        same_key.key = small.wireguard_key();
        let mut roster = Roster::new(local());
        roster.update(&[member(&same_key, &large), kept], Time::ZERO);
        assert_eq!(roster.refused().next(), Some(("alpha", &Refusal::KeyHeld("zeta".to_owned()))));
    }

    #[test]
    fn a_copied_key_does_not_drive_its_holder_out_whatever_the_id() {
        let (small, large) = two();
        let holder = member(&record(&large, "holder"), &large);
        let mut copied = record(&small, "impostor");
        copied.key = large.wireguard_key();
        let impostor = member(&copied, &small);

        let mut roster = Roster::new(local());
        roster.update(std::slice::from_ref(&holder), Time::ZERO);
        for _ in 0..2 {
            roster.update(&[impostor.clone(), holder.clone()], Time::from_secs(1));
            assert_eq!(names(&roster), ["holder"]);
            assert_eq!(roster.refused().next(), Some(("impostor", &Refusal::KeyHeld("holder".to_owned()))));
        }

        let mut left = holder;
        left.status = Status::Left;
        roster.update(&[impostor, left], Time::from_secs(2));
        assert_eq!(names(&roster), ["impostor"]);
    }

    /// A device with this peer.
    fn device(peer: &Record) -> Observed {
        let peer = ObservedPeer {
            key: peer.key,
            endpoint: None,
            allowed: vec![(peer.address.into(), 32)],
            keepalive: 0,
            psk: Psk::none(),
            handshake: None,
            rx: 0,
            tx: 0,
        };
        Observed { peers: vec![peer], ..Observed::default() }
    }

    #[test]
    fn a_former_holder_does_not_take_an_address_back() {
        let (small, large) = two();
        let before = record(&small, "before");
        let now = Record { address: before.address, ..record(&large, "now") };
        let mut roster = Roster::new(local());
        roster.inherit(&device(&before));
        roster.update(&[member(&now, &large)], Time::ZERO);
        roster.update(&[member(&before, &small), member(&now, &large)], Time::ZERO);
        assert_eq!(names(&roster), ["now"]);
    }

    #[test]
    fn a_claimed_address_does_not_drive_its_holder_out_whatever_the_id() {
        let (small, large) = two();
        let mut other = record(&large, "alpha");
        other.address = record(&small, "").address;
        let holder = member(&other, &large);
        let mut thief = record(&small, "zeta");
        thief.settled = true;
        let thief = member(&thief, &small);
        let held = Refusal::AddressHeld(other.address, "alpha".to_owned());

        let mut roster = Roster::new(local());
        roster.update(std::slice::from_ref(&holder), Time::ZERO);
        for _ in 0..2 {
            roster.update(&[holder.clone(), thief.clone()], Time::ZERO);
            assert_eq!(names(&roster), vec!["alpha"]);
            assert_eq!(roster.refused().next(), Some(("zeta", &held)));
        }

        // After a restart of the agent, the device shows which node had the address.
        let mut again = Roster::new(local());
        again.inherit(&device(&other));
        again.update(&[holder, thief.clone()], Time::ZERO);
        assert_eq!(names(&again), ["alpha"]);

        // A peer that moves to another address gives up the old one.
        let mut moved = other;
        moved.address = "10.42.9.9".parse().unwrap();
        roster.update(&[member(&moved, &large), thief], Time::ZERO);
        assert_eq!(names(&roster), ["alpha", "zeta"]);
    }

    #[test]
    fn of_two_newcomers_the_settled_one_has_the_address() {
        let (small, large) = two();
        let mut settled = record(&large, "alpha");
        settled.address = record(&small, "").address;
        settled.settled = true;
        let alpha = member(&settled, &large);
        let zeta = member(&record(&small, "zeta"), &small);

        for members in [[alpha.clone(), zeta.clone()], [zeta, alpha]] {
            let mut roster = Roster::new(local());
            roster.update(&members, Time::ZERO);
            assert_eq!(names(&roster), ["alpha"]);
        }
    }

    #[test]
    fn settled_nodes_keep_a_shared_address_and_newcomers_move() {
        let (small, large) = two();
        let shared = record(&small, "").address;
        for own in [false, true] {
            for other in [false, true] {
                for (mine, theirs, smaller) in [(&small, &large, true), (&large, &small, false)] {
                    let claims = |identity: &Identity, name: &str, settled: bool| Record {
                        address: shared,
                        settled,
                        ..record(identity, name)
                    };
                    let mut roster = Roster::new(LocalNode { record: claims(mine, "own", own), ..local() });
                    roster.update(&[member(&claims(theirs, "other", other), theirs)], Time::ZERO);

                    let stays = match (own, other) {
                        (true, _) => true,
                        (false, true) => false,
                        (false, false) => smaller,
                    };
                    assert_eq!(roster.lost().is_none(), stays, "{own} {other} {smaller}");
                    assert_eq!(roster.refused().count(), 1);
                }
            }
        }
    }

    #[test]
    fn a_node_settles_after_the_settle_time_with_a_live_peer_and_no_address_conflict() {
        let mut roster = Roster::new(local());
        let mut failed = joined(2, "node2");
        failed.status = Status::Failed;
        roster.update(&[failed], Time::ZERO);
        assert!(!roster.settles(Time::from_secs(1000)));

        roster.update(&[joined(2, "node2")], Time::from_secs(1000));
        assert!(!roster.settles(Time::from_secs(1000 + super::SETTLE_TIME.as_secs() - 1)));
        assert!(roster.settles(Time::from_secs(1000 + super::SETTLE_TIME.as_secs())));

        let mut disputing = record(&identity(3), "node3");
        disputing.address = local().record.address;
        roster.update(&[joined(2, "node2"), member(&disputing, &identity(3))], Time::from_secs(1003));
        roster.update(&[joined(2, "node2")], Time::from_secs(1005));
        assert!(!roster.settles(Time::from_secs(1000 + super::SETTLE_TIME.as_secs())));
        assert!(roster.settles(Time::from_secs(1005 + super::SETTLE_TIME.as_secs())));

        roster.renew(LocalNode { record: Record { settled: true, ..local().record }, ..local() });
        assert!(!roster.settles(Time::from_secs(5000)));
    }

    #[test]
    fn the_larger_id_moves_when_two_have_one_address() {
        let (small, large) = two();
        let shared = record(&small, "zeta").address;
        let claims = |identity: &Identity, name: &str| {
            let mut record = record(identity, name);
            record.address = shared;
            record
        };
        let at = |identity: &Identity, name: &str| Roster::new(LocalNode { record: claims(identity, name), ..local() });

        let mut winner = at(&small, "zeta");
        let mut loser = at(&large, "alpha");
        assert_eq!(loser.lost(), None);
        winner.update(&[member(&claims(&large, "alpha"), &large)], Time::ZERO);
        let deltas = loser.update(&[member(&claims(&small, "zeta"), &small)], Time::ZERO);
        assert_eq!(winner.lost(), None);
        assert_eq!(loser.lost(), Some([shared].into()));

        assert_eq!(
            deltas[0].to_string(),
            format!(
                "unable to let member zeta in: its mesh address {shared} is this node's own, and this node moves: the \
                 member had the address first or has the smaller node id; zeta stays out until this changes"
            )
        );
    }

    #[test]
    fn a_duplicate_id_stays_with_the_live_peer_or_else_with_the_newest_record() {
        let other = identity(2);
        let made = |name: &str, generation: u64, settled: bool, status: Status| Member {
            status,
            ..member(&Record { generation, settled, ..record(&other, name) }, &other)
        };
        let held = Refusal::IdHeld("node2".to_owned());

        for settled in [false, true] {
            let old = |status: Status| made("node2", 10, settled, status);
            let copy = made("copy", 11, false, Status::Alive);
            let mut roster = Roster::new(local());
            roster.update(&[old(Status::Alive)], Time::ZERO);
            for _ in 0..2 {
                roster.update(&[copy.clone(), old(Status::Alive)], Time::from_secs(1));
                assert_eq!(names(&roster), vec!["node2"]);
                assert_eq!(roster.refused().next(), Some(("copy", &held)));
            }

            // A new roster comes to the same result.
            let mut anew = Roster::new(local());
            anew.update(&[copy.clone(), old(Status::Alive)], Time::from_secs(1));
            assert_eq!(names(&anew), ["node2"]);

            // The host was renamed: its old name has failed, and later has left.
            for gone in [Status::Failed, Status::Left] {
                let mut roster = roster.clone();
                roster.update(&[copy.clone(), old(gone)], Time::from_secs(2));
                assert_eq!(names(&roster), ["copy"], "{gone:?}");
            }
        }

        // A node that was down gets its id back as soon as its record is the newest.
        let mut roster = Roster::new(local());
        let copy = made("copy", 11, false, Status::Alive);
        roster.update(&[copy.clone(), made("node2", 10, true, Status::Failed)], Time::ZERO);
        assert_eq!(names(&roster), ["copy"]);
        roster.update(&[copy, made("node2", 12, true, Status::Alive)], Time::from_secs(1));
        assert_eq!(names(&roster), ["node2"]);
    }

    #[test]
    fn an_announced_change_is_reported_and_followed() {
        let mut roster = Roster::new(local());
        let mut members = [joined(2, "node2")];
        roster.update(&members, Time::ZERO);
        members[0].addr = "172.30.0.77".parse().unwrap();
        let deltas = roster.update(&members, Time::ZERO);
        assert!(matches!(deltas[..], [Delta::Changed(_)]), "{deltas:?}");
        let (_, announced) = roster.announced().next().unwrap();
        assert_eq!(announced, Announced { signed: Vec::new(), gossip: "172.30.0.77:51820".parse().ok() });
    }

    #[test]
    fn a_signed_endpoint_outweighs_an_address_of_gossip_inside_the_mesh() {
        let mut roster = Roster::new(local());
        let other = identity(2);
        let mut announced = record(&other, "node2");
        announced.endpoints = vec!["192.0.2.1:51820".parse().unwrap()];
        let mut members = [member(&announced, &other)];
        roster.update(&members, Time::ZERO);

        members[0].addr = "10.42.0.9".parse().unwrap();
        let deltas = roster.update(&members, Time::ZERO);
        assert!(deltas[0].is_warning());
        assert_eq!(
            deltas[0].to_string(),
            format!(
                "node node2 announces a change: node id {}, {}, endpoint 192.0.2.1:51820; its address in \
                 gossip is not used: its endpoint 10.42.0.9 is inside the mesh, which cannot carry itself",
                other.node_id(),
                announced.address
            )
        );
        assert_eq!(roster.update(&members, Time::ZERO), []);
    }

    #[test]
    fn another_node_under_a_known_name_is_reported_with_both_ids() {
        let mut roster = Roster::new(local());
        roster.update(&[joined(2, "node2")], Time::ZERO);

        let deltas = roster.update(&[joined(3, "node2")], Time::ZERO);

        let [delta] = &deltas[..] else { panic!("{deltas:?}") };
        assert!(delta.is_warning());
        assert_eq!(
            delta.to_string(),
            format!(
                "unable to tell whether node node2 is still the same node: it had node id {}, and has node id {}, {}, \
                 endpoint 172.30.0.9:51820 now; if you did not set it up again, another node has taken its name",
                identity(2).node_id(),
                identity(3).node_id(),
                record(&identity(3), "").address
            )
        );
    }

    #[test]
    fn a_peer_with_an_invalid_record_keeps_its_tunnel_for_the_grace_period() {
        let mut roster = Roster::new(local());
        let good = joined(2, "node2");
        let mut bad = good.clone();
        Arc::make_mut(&mut bad.tags).remove("sig");

        roster.update(std::slice::from_ref(&good), Time::ZERO);
        let deltas = roster.update(std::slice::from_ref(&bad), Time::from_secs(100));
        assert_eq!(
            deltas.iter().map(ToString::to_string).collect::<Vec<_>>(),
            [
                "unable to read the new record of node node2: its record has no tag \"sig\"; its tunnel stays for 600 s as it was"
            ]
        );
        assert_eq!(names(&roster), vec!["node2"]);
        assert_eq!(roster.refused().count(), 0);
        assert_eq!(roster.update(std::slice::from_ref(&bad), Time::from_secs(100)), []);

        assert_eq!(roster.update(std::slice::from_ref(&good), Time::from_secs(200)), []);
        let seen = roster.update(std::slice::from_ref(&bad), Time::from_secs(300));
        assert!(matches!(seen[..], [Delta::InvalidRecord(..)]), "{seen:?}");
        assert_eq!(roster.update(std::slice::from_ref(&bad), Time::from_secs(300 + super::GRACE.as_secs() - 1)), []);

        let deltas = roster.update(std::slice::from_ref(&bad), Time::from_secs(300 + super::GRACE.as_secs()));
        assert!(matches!(deltas[..], [Delta::Refused(..)]), "{deltas:?}");
        assert_eq!(roster.desired(25), []);
        assert_eq!(roster.update(&[bad], Time::from_secs(300 + super::GRACE.as_secs())), []);

        // A member that leaves is removed at once, even if its last record is invalid.
        roster.update(std::slice::from_ref(&good), Time::from_secs(1000));
        let mut left = good;
        Arc::make_mut(&mut left.tags).remove("sig");
        left.status = Status::Left;
        assert_eq!(roster.update(&[left], Time::from_secs(1001)), [Delta::Left("node2".to_owned())]);
    }

    /// Changes one thing in a membership, usually something that happens in practice.
    fn mutate(members: &mut BTreeMap<String, Member>, identities: &[Identity], rng: &mut SplitMix64) {
        const STATUSES: [Status; 5] = [Status::Alive, Status::Failed, Status::Leaving, Status::Left, Status::Unknown];
        let at = rng.below(10);
        let name = format!("node{at}");
        let identity = &identities[at];
        let generation = 10 + rng.below(3) as u64;
        let made = Record { generation, settled: rng.below(2) == 0, ..record(identity, &name) };

        match rng.below(40) {
            0..18 => drop(members.insert(name, member(&made, identity))),
            18..30 => {
                let status = STATUSES[rng.below(5)];
                members.entry(name).and_modify(|member| member.status = status);
            }
            30 => drop(members.remove(&name)),
            31 => {
                // Another node's address, key or id, or its record under another name.
                let other = rng.below(10);
                let theirs = record(&identities[other], &name);
                let signer = &identities[if rng.below(2) == 0 { other } else { at }];
                let claims = match rng.below(3) {
                    0 => Record { address: theirs.address, ..made },
                    1 => Record { key: theirs.key, ..made },
                    _ => theirs,
                };
                drop(members.insert(name, member(&claims, signer)));
            }
            32..34 => {
                let elsewhere = format!("172.30.0.{}", 1 + rng.below(9)).parse().expect("an address");
                members.entry(name).and_modify(|member| member.addr = elsewhere);
            }
            _ => {
                // Repairs all records, so that the membership is valid again.
                for (name, shown) in members.iter_mut() {
                    let at: usize = name[4..].parse().expect("a number");
                    let good = Record { generation: 12, ..record(&identities[at], name) };
                    *shown = Member { status: shown.status, ..member(&good, &identities[at]) };
                }
            }
        }
    }

    #[test]
    fn random_memberships_give_peers_unique_ids_keys_and_addresses_in_any_order() {
        let identities: Vec<Identity> = (0..10).map(identity).collect();
        let mut peers = 0;
        let mut refused = 0;

        for round in 0..3 {
            let mut rng = SplitMix64(round);
            let mut members = BTreeMap::new();
            let mut roster = Roster::new(local());
            let mut other = Roster::new(local());
            for now in (0..80).map(|turn| 20 * turn) {
                (0..=rng.below(3)).for_each(|_| mutate(&mut members, &identities, &mut rng));
                let mut shown: Vec<Member> = members.values().cloned().collect();
                let before: Vec<Verified> = roster.verified().cloned().collect();
                let deltas = roster.update(&shown, Time::from_secs(now));

                shown.reverse();
                assert_eq!(other.update(&shown, Time::from_secs(now)), deltas, "round {round}, {now}");
                assert_eq!(roster.update(&shown, Time::from_secs(now)), [], "round {round}, {now}");

                let all: Vec<Verified> = roster.verified().cloned().collect();
                let count_distinct = |field: fn(&Record) -> String| {
                    all.iter().map(|peer| field(peer.record())).collect::<BTreeSet<_>>().len()
                };
                assert_eq!(count_distinct(|it| it.node_id.to_string()), all.len(), "round {round}, {now}");
                assert_eq!(count_distinct(|it| it.key.to_string()), all.len(), "round {round}, {now}");
                assert_eq!(count_distinct(|it| it.address.to_string()), all.len(), "round {round}, {now}");

                // The keys of all peers that were added, changed or removed.
                let differ = |one: &[Verified], other: &[Verified]| {
                    one.iter().filter(|peer| !other.contains(peer)).map(|peer| peer.record().key).collect::<Vec<_>>()
                };
                let touched = roster.touched();
                let changed = [differ(&before, &all), differ(&all, &before)].concat();
                assert!(changed.iter().all(|key| touched.contains(key)), "round {round}, {now}");

                peers += all.len();
                refused += roster.refused().count();
            }
        }

        assert!(peers > 500, "{peers} peers");
        assert!(refused > 50, "{refused} refused");
    }
}
