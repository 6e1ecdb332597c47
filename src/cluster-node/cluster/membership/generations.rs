//! Tells a member that its record is older than one that was seen. After a restore from a backup or a snapshot, neither
//! its files nor its clock say which generation it has reached.

use std::collections::BTreeMap;

use super::Membership;
use super::message::Report;
use mesh::{NodeId, WgKey};

/// No clock yields a higher generation. A longer number from a hostile member would push other tags out of the record.
const MAX_GENERATION: u64 = 9_000_000_000;

/// The generations that records have to exceed.
#[derive(Debug, Default)]
pub(super) struct Generations {
    /// For each member whose record this node refuses as an old one.
    others: BTreeMap<NodeId, u64>,
    /// For this node, as its peers have reported it.
    own: Option<u64>,
}

impl Membership {
    /// Takes the newest known generations of the members with an old record, and tells those that are new among them.
    pub(crate) fn set_outdated(&mut self, outdated: BTreeMap<NodeId, u64>) {
        let new = outdated.keys().filter(|node| !self.generations.others.contains_key(node));
        for wireguard in Vec::from_iter(new.filter_map(|node| Some(self.ledger.join_of(node)?.wireguard))) {
            self.push_to(wireguard);
            self.changed = true;
        }
        self.generations.others = outdated;
    }

    /// Asks the members, because no tunnel works. They may refuse this node's record, and be unable to call it through NAT.
    pub(crate) fn ask_peers(&mut self) {
        self.contacts.resync(self.now.boot_ms);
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
        self.generations.own = self.generations.own.max(report.seen_generation.filter(|seen| *seen <= MAX_GENERATION));
    }
}
