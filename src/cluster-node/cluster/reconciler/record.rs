//! The steps of a turn that update the roster and this node's own record.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::joins::is_alone;
use super::roaming::AddressChange;
use super::{Action, Notice, Reconciler, Step, endpoints};
use crate::{LocalNode, Member, membership};
use mesh::record::{self, Tags};
use mesh::{NodeId, WgKey};

impl Reconciler {
    /// Applies the keys and the excluded identities to the record, the tags and the roster.
    pub(super) fn apply_membership(&mut self) {
        self.pending.membership = false;
        // A turn that is still reading its inputs will update the roster and report anyway.
        let needs_turn = self.step != Step::Roster;
        let status = self.membership.status();
        self.pending.turn |= needs_turn && status != self.reported;
        self.reported = status;

        if self.membership.take_guest_check() {
            self.guests_changed();
        }
        if self.tags.contains_key(membership::TAG) != self.membership.is_direct() {
            self.announce();
        }

        if let Some(seen) = self.membership.take_seen_generation()
            && seen > self.own.generation
            && self.roster.original().is_none()
        {
            self.publish_above(seen, Notice::Restored);
            self.pending.turn |= needs_turn;
        }

        let keyring = self.membership.keyring();
        let has_new_keys = keyring != self.own.keyring;
        let expelled = self.membership.expelled();
        if !has_new_keys && expelled == self.own.expelled && self.barred() == self.local.barred {
            return;
        }

        self.own.expelled = expelled;
        // The device may have an excluded identity from an earlier agent, although the roster has never had it.
        self.device.peering.compare_all_next();
        if has_new_keys {
            let old = std::mem::replace(&mut self.own.keyring, keyring.clone());
            self.log(Notice::Keys { new: keyring, old });
            self.own.renew(self.now.unix_secs());
            self.joins.search.clear_refusals();
        }

        self.publish_record();
        self.pending.keys = true;
        self.pending.turn |= needs_turn;
    }

    /// The identities that get no tunnel although they were not expelled. Once the ledger has a rekeying barrier, that
    /// includes each peer without a join. Otherwise the roster would keep such a peer for its grace period after the
    /// key has changed.
    fn barred(&self) -> BTreeMap<NodeId, WgKey> {
        let ledger = self.membership.ledger();
        let mut barred = self.membership.barred().clone();
        if ledger.is_rekeyed() {
            let peers = self.roster.verified().map(|peer| peer.record());
            let unknown = peers.filter(|record| ledger.join_of(&record.node_id).is_none());
            barred.extend(unknown.map(|record| (record.node_id.clone(), record.key)));
        }
        barred
    }

    /// Updates the roster if the members or the keys have changed, and reacts to a new membership. Returns the next
    /// step.
    pub(super) fn apply_gossip_members(&mut self) -> Step {
        let new_keys = std::mem::take(&mut self.pending.keys);
        let new_members = self.turn.new_members;
        let Some(members) = self.members.take() else { return Step::Record };
        if self.history.last_reply.is_none()
            && self.device.is_open
            && let Some(known) = &self.device.known
        {
            self.roster.inherit(known);
        }

        if new_keys || new_members {
            self.update_roster(&members);
            let seeds = self.joins.new_seeds(&self.own.name, &self.roster, &self.membership, &members);
            self.actions.extend(seeds.map(Action::StoreSeeds));
        } else {
            let seeds = self.joins.seeds_without(&self.membership.abandoned_addresses());
            self.actions.extend(seeds.map(Action::StoreSeeds));
        }

        if new_members {
            self.supersede_copy(&members);
            self.history.record_members(&self.roster, is_alone(&self.own.name, &members), self.now);
        }
        self.members = Some(members);

        // If this node has to leave its mesh address, the reconciler ends with that action.
        let action = match self.roster.lost() {
            Some(taken) if new_members => Some(self.move_from(&taken).unwrap_or(Action::SubnetFull)),
            _ => self.yield_address(),
        };
        let Some(action) = action else { return Step::Record };
        self.actions.push_back(action);
        Step::Finished
    }

    fn move_from(&self, taken: &BTreeSet<Ipv4Addr>) -> Option<Action> {
        self.own.moved(taken, self.now.unix_secs()).map(|moved| Action::Move(Box::new(moved)))
    }

    /// Moves this node, if it is new, away from an address that belongs to an absent member. Only the ledger shows that
    /// conflict, because gossip does not list the member. In a full subnet the node stays.
    fn yield_address(&self) -> Option<Action> {
        if self.own.settled || self.host.has_etcd {
            return None;
        }

        let mut taken = self.membership.reserved_addresses();
        if !taken.contains(&self.local.record.address) {
            return None;
        }

        taken.extend(self.roster.verified().map(|peer| peer.record().address));
        self.move_from(&taken)
    }

    /// Marks this node as settled when it has had its address for long enough. A settled node keeps its address in a
    /// conflict.
    pub(super) fn settle(&mut self) {
        if self.host.has_left {
            return;
        }

        let settled = if self.roster.original().is_some() {
            // This node is a copy of another one, and the other one keeps the address.
            false
        } else {
            self.own.settled || self.host.has_etcd || self.roster.settles(self.now.whole_seconds().boot())
        };
        if settled == self.own.settled {
            return;
        }

        if settled {
            self.log(Notice::Settled(self.local.record.address));
        }
        self.own.settled = settled;
        self.own.renew(self.now.unix_secs());
        self.publish_record();
    }

    /// Renews the record if the clock was set back, or if the host has another address than gossip shows.
    pub(super) fn roam(&mut self) {
        let Some(members) = &self.members else { return };
        let shown = members.iter().find(|member| member.name == self.own.name).map(|own| own.addr.to_canonical());
        let generation = self.own.generation;
        if self.roaming.clock_went_back(self.now) {
            self.log(Notice::ClockSetBack);
            self.own.count_set_back(self.now.unix_secs());
        }

        if let Some(from) = shown {
            match self.roaming.address_change(from, &self.host, &self.discovery, self.now) {
                Some(AddressChange::To(to)) => {
                    self.log(Notice::HostMoved { from, to });
                    self.actions.push_back(Action::Advertise(to));
                    self.own.endpoints = endpoints(&self.discovery.endpoints, Some(to), self.own.port, self.own.subnet);
                    self.own.renew(self.now.unix_secs());
                }
                Some(AddressChange::PinnedLost) => self.log(Notice::ConfiguredAddressLost(from)),
                None => {}
            }
        }

        if self.own.generation != generation {
            self.publish_record();
            self.actions.push_back(Action::WakePeers);
            self.device.schedule.check_soon(self.now.boot(), self.device.is_open);
        }
    }

    /// Signs the record, and adds the unsigned tags.
    pub(super) fn signed_tags(&self) -> Tags {
        let mut tags = self.own.tags(&self.k3s_tag);
        if !self.membership.is_direct() {
            tags.remove(membership::TAG);
        }
        mesh::other_addresses::add(&mut tags, &self.other_addresses());
        if self.membership.is_own_ephemeral() && record::fits(&tags, membership::EPHEMERAL_TAG, "") {
            tags.insert(membership::EPHEMERAL_TAG.to_owned(), String::new());
        }
        tags
    }

    /// Queues the announcement of the tags, if they have changed.
    pub(super) fn announce(&mut self) {
        let tags = self.signed_tags();
        if tags != self.tags {
            self.tags = tags.clone();
            self.actions.push_back(Action::Announce(tags));
        }
    }

    /// Publishes a changed record. It is stored before it is announced, so that a restart never announces an older one.
    fn publish_record(&mut self) {
        self.actions.push_back(Action::StoreRecord(Box::new(self.own.clone())));
        self.local = LocalNode { barred: self.barred(), ..self.own.local() };
        self.roster.renew(self.local.clone());
        self.announce();
    }

    fn update_roster(&mut self, members: &[Member]) {
        for delta in self.roster.update(members, self.now.whole_seconds().boot()) {
            self.device.schedule.shorten(self.device.is_open);
            self.log(Notice::Roster(delta));
        }
        let outdated = self.roster.seen_generations();
        self.pending.membership |= !outdated.is_empty();
        self.membership.set_outdated(outdated);
        self.device.peering.update(&mut self.roster, self.now.whole_seconds().unix());
        self.pathfinder.set_peers(self.now, &self.roster, self.own.subnet, members, self.device.known.as_ref());
    }

    /// Makes the record newer than that of a copy of this node, which the other nodes would otherwise prefer.
    fn supersede_copy(&mut self, members: &[Member]) {
        if let Some(generation) = self.copies.follow(members, &self.roster, &self.local) {
            self.publish_above(generation, Notice::CopySuperseded);
        }
    }

    /// Publishes the record with a generation above `generation`, and logs `reason`.
    fn publish_above(&mut self, generation: u64, reason: Notice) {
        self.log(reason);
        self.own.generation = self.own.generation.max(generation);
        self.own.renew(self.now.unix_secs());
        self.publish_record();
    }
}
