//! Tells a member that its record has a lower generation than one that it published before.
//!
//! A node that is restored from a backup or a snapshot has lost its last generation, and its clock may be behind. Its
//! peers refuse its record as outdated. They report the highest generation that they have seen, so that the node can
//! sign a record with a higher one.

use std::collections::BTreeMap;

use super::Membership;
use super::message::Report;
use mesh::{NodeId, WgKey};

/// A reported generation above this limit is ignored. Generations derive from the clock, and stay below it. The size of
/// the gossip tags is limited, so a number with more digits would displace other tags.
const MAX_GENERATION: u64 = 9_000_000_000;

/// The highest generations seen. The next record of each node needs a higher one to be accepted.
#[derive(Debug, Default)]
pub(super) struct Generations {
    /// By member, for the members whose current record this node refuses as outdated.
    others: BTreeMap<NodeId, u64>,
    /// The highest generation of this node that a peer has reported.
    own: Option<u64>,
}

impl Membership {
    /// Sets the members with an outdated record, each with its highest generation seen. Schedules a report to each
    /// member that was not outdated before.
    pub(crate) fn set_outdated(&mut self, outdated: BTreeMap<NodeId, u64>) {
        let new = outdated.keys().filter(|node| !self.generations.others.contains_key(node));
        let receivers: Vec<WgKey> =
            new.filter_map(|node| self.ledger.join_of(node)).map(|join| join.wireguard).collect();
        for wireguard in receivers {
            self.push_to(wireguard);
            self.changed = true;
        }
        self.generations.others = outdated;
    }

    /// Starts an exchange with the members. Call it when no tunnel works: the members may be refusing this node's
    /// record as outdated, and NAT may keep them from connecting to this node to report that.
    pub(crate) fn ask_peers(&mut self) {
        self.contacts.resync(self.now.boot());
        self.changed = true;
    }

    /// The generation that a peer has reported for this node since the last call.
    pub(crate) fn take_seen_generation(&mut self) -> Option<u64> {
        self.generations.own.take()
    }

    pub(super) fn seen_generation_of(&self, member: WgKey) -> Option<u64> {
        self.generations.others.get(&self.ledger.member_with(member)?.node).copied()
    }

    pub(super) fn merge_seen_generation(&mut self, report: &Report) {
        if let Some(seen) = report.seen_generation
            && seen <= MAX_GENERATION
        {
            self.generations.own = self.generations.own.max(Some(seen));
        }
    }
}
