//! When and where this node last saw each member, and which members are missing. Gossip forgets an absent member after
//! a day, and at each restart.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::membership::{Membership, Secret, Stored};
use crate::{Member, Roster, Status};
use base::UnixTime;
use mesh::keyring::Fingerprint;
use mesh::{NodeId, Subnet, other_addresses};

/// While no member comes or goes, the times are stored at this interval. A power failure loses the later ones.
const STORE_INTERVAL: Duration = Duration::from_secs(3600);

/// The content of `last-seen.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Sightings {
    members: BTreeMap<NodeId, Sighting>,
    /// The key that this node shared with these members. While it is set, a missing `membership.json` counts as
    /// damaged. It is `None` while that file is damaged, so that the owner can end that state by removing the file.
    #[serde(default)]
    key: Option<Fingerprint>,
    /// This node's gossip address. The former one stays while a member was last seen at the present one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    own_address: Option<SocketAddr>,
    /// The missing members, the most recently seen first.
    #[serde(skip)]
    missing: Vec<Missing>,
    /// The other members with this node's name.
    #[serde(skip)]
    predecessors: Vec<NodeId>,
    /// When [`Sightings::update`] last told its caller to store the result.
    #[serde(skip)]
    stored_at: UnixTime,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
struct Sighting {
    #[serde(default, with = "base::time::seconds")]
    last_seen: Option<UnixTime>,
    left: bool,
    /// Where its gossip may listen.
    addresses: Vec<SocketAddr>,
    /// Whether it was alive at the last update.
    #[serde(skip)]
    is_present: bool,
}

/// A member that was not removed from the cluster, and that gossip does not show as alive.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Missing {
    pub name: String,
    pub node_id: NodeId,
    /// When this node last saw it alive; `None` if this node has no record of that.
    #[serde(default, with = "base::time::seconds")]
    pub last_seen: Option<UnixTime>,
    /// Whether it announced its leave, as a node does that shuts down.
    pub left: bool,
    /// Whether a change of the key has shut it out, because the node that made the change did not know it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_left_out: bool,
    /// The gossip addresses at which it is sought.
    pub addresses: Vec<SocketAddr>,
}

impl Sightings {
    /// Compares the members of the ledger with those of gossip, for the node `own`.
    /// Returns whether the result has to be stored.
    pub(crate) fn update(
        &mut self,
        own: &NodeId,
        subnet: Subnet,
        membership: &Membership,
        roster: &Roster,
        members: &[Member],
        now: UnixTime,
    ) -> bool {
        let is_up = |status| matches!(status, Status::Alive | Status::Leaving);
        let listed: BTreeMap<&str, &Member> = members.iter().map(|member| (member.name.as_str(), member)).collect();
        let living: BTreeMap<&NodeId, _> = roster
            .verified()
            .filter(|peer| is_up(peer.status()))
            .map(|peer| (&peer.record().node_id, peer.record()))
            .collect();

        let ledger = membership.ledger();
        let count = self.members.len();
        // Former members that a change of the key has left out are still tracked, if this node has tracked them before.
        let left_out = Vec::from_iter(membership.left_out().filter(|join| self.members.contains_key(&join.node)));
        self.members.retain(|node, _| ledger.is_member(node) || left_out.iter().any(|join| join.node == *node));
        let mut has_changed = self.members.len() != count;

        let own_name = ledger.join_of(own).map(|join| &join.name);
        let namesakes = ledger.members().filter(|join| Some(&join.name) == own_name && join.node != *own);
        self.predecessors = namesakes.map(|join| join.node.clone()).filter(|id| !living.contains_key(id)).collect();

        self.missing.clear();
        for join in ledger.members().filter(|join| join.node != *own).chain(left_out) {
            let unseen = || Sighting { addresses: membership.addresses_of(&join.node), ..Sighting::default() };
            let present = match living.get(&join.node) {
                Some(record) => listed.get(record.name.as_str()).map(|member| (record, member)),
                None => None,
            };
            let entry = self.members.entry(join.node.clone());
            let sighting = if present.is_some() { entry.or_default() } else { entry.or_insert_with(unseen) };

            let was_present = sighting.is_present;
            sighting.is_present = present.is_some();
            has_changed |= was_present != sighting.is_present;
            if was_present || sighting.is_present {
                sighting.last_seen = Some(now);
            }

            if let Some((record, member)) = present {
                let mut hosts = other_addresses::read(&member.tags, subnet);
                hosts.push(member.addr.to_canonical());
                hosts.extend(record.endpoints.iter().map(SocketAddr::ip));
                let addresses: BTreeSet<SocketAddr> =
                    hosts.into_iter().map(|host| SocketAddr::new(host, member.port)).collect();
                has_changed |= sighting.addresses.iter().ne(&addresses);
                sighting.addresses = addresses.into_iter().collect();
                sighting.left = false;
                continue;
            }

            let status = listed.get(join.name.as_str()).map(|member| member.status);
            if status == Some(Status::Left) && !sighting.left {
                sighting.left = true;
                has_changed = true;
            }

            // A member is not missing if gossip shows its name as up: it is then refused, or was installed anew.
            let is_name_up = status.is_some_and(is_up);
            if !is_name_up && ledger.is_member(own) {
                let Sighting { last_seen, left, addresses, .. } = sighting.clone();
                // A node that is left out has another key, so a join would fail.
                let is_left_out = !ledger.is_member(&join.node);
                let (left, addresses) = if is_left_out { (false, Vec::new()) } else { (left, addresses) };
                self.missing.push(Missing {
                    name: join.name.clone(),
                    node_id: join.node.clone(),
                    last_seen,
                    left,
                    is_left_out,
                    addresses,
                });
            }
        }

        if let Some(own) = listed.get(membership.name()) {
            has_changed |= self.follow_own_address(SocketAddr::new(own.addr.to_canonical(), own.port));
        }

        let key = if self.members.is_empty() { None } else { membership.intact_key() };
        has_changed |= self.key != key;
        self.key = key;

        // The most recently seen first, then by name. Of several entries with one name, the first stays.
        self.missing.sort_by(|one, other| other.last_seen.cmp(&one.last_seen).then_with(|| one.name.cmp(&other.name)));
        let mut names = BTreeSet::new();
        self.missing.retain(|member| names.insert(member.name.clone()));

        let is_due = has_changed || (!living.is_empty() && now.abs_diff(self.stored_at) >= STORE_INTERVAL);
        if is_due {
            self.stored_at = now;
        }
        is_due
    }

    /// Has a missing member whose address this node has taken sought at this node's former one: DHCP and Docker swap
    /// addresses. Returns whether the stored address has changed.
    fn follow_own_address(&mut self, present: SocketAddr) -> bool {
        let is_taken_over = self.members.values().any(|member| member.addresses.contains(&present));
        if !is_taken_over {
            return self.own_address.replace(present) != Some(present);
        }

        for member in self.missing.iter_mut().filter(|member| member.addresses.contains(&present)) {
            member.addresses.extend(self.own_address.filter(|former| *former != present));
        }
        false
    }

    /// The missing members, the most recently seen first. Of several identities with one name, only the most recently
    /// seen is listed.
    pub fn missing(&self) -> &[Missing] {
        &self.missing
    }

    /// The damaged state that replaces a missing `membership.json`; `None` unless this node had peers with `key`.
    pub fn lost_state(&self, key: &Secret) -> Option<Stored> {
        if self.key != Some(key.fingerprint()) {
            return None;
        }

        let addresses = self.members.iter().filter_map(|(node, seen)| Some((node.clone(), *seen.addresses.first()?)));
        Some(Stored::lost(key.clone(), addresses.collect()))
    }

    /// The absent members with this node's name. Usually they are earlier installations on this machine.
    pub fn predecessors(&self) -> &[NodeId] {
        &self.predecessors
    }

    /// Whether this node knows no other member.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }
}
