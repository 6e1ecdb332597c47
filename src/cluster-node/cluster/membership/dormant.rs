//! Handles the forgotten ephemeral members that have signed a statement.
//!
//! A statement is valid only with its author's join, so that join stays in the ledger. The member is *dormant*: no node
//! lists it, seeks it or waits for it. Only an expulsion ends the authority of a join. The next change of the key
//! therefore expels the dormant members, just as it leaves out the other forgotten ones.

use super::Membership;
use super::mark::Marks;
use super::statement::{Body, Join, Reason};
use mesh::{Expulsion, NodeId};

impl Membership {
    /// Whether a key change may expel the dormant members, in addition to the expulsions `others`. Three things
    /// prevent that:
    /// - A member of version 0.1.0, which would rotate the key without expelling them.
    /// - A stranger, which may be a `serf agent` that an expulsion would cut off.
    /// - The absence of most members: a dormant member may have returned to them, even as a permanent one.
    pub(super) fn allows_dormant(&self, others: &[Expulsion]) -> bool {
        !self.has_older_member() && self.strangers().next().is_none() && self.absent_majority(others).is_empty()
    }

    /// Ends the dormancy of the members that are back in gossip, no longer ephemeral, or expelled.
    pub(super) fn wake_dormant(&mut self) {
        let awake: Vec<NodeId> = self.stored.dormant.iter().filter(|node| self.is_awake(node)).cloned().collect();
        if !awake.is_empty() {
            self.stored.dormant.retain(|node| !awake.contains(node));
            self.dormant_changed();
        }
    }

    fn is_awake(&self, node: &NodeId) -> bool {
        let is_alive = self.observed.values().any(|seen| seen.is_alive() && seen.node.as_ref() == Some(node));
        is_alive || !self.is_ephemeral(node) || !self.ledger.is_member(node) || self.has_older_member()
    }

    /// Passes the stored set on to the ledger.
    pub(super) fn dormant_changed(&mut self) {
        self.ledger.dormant.clone_from(&self.stored.dormant);
        self.ledger_changed();
    }

    /// The marks of the dormant members. A new node learns from them that these members are not missing.
    pub(super) fn dormant_marks(&self) -> Marks {
        self.stored.dormant.iter().filter_map(|node| Some((node.clone(), *self.stored.marks.get(node)?))).collect()
    }

    /// Expels the dormant members, except for those in `others`. False if the ledger is full.
    pub(super) fn expel_dormant(&mut self, others: &[Expulsion]) -> bool {
        self.wake_dormant();
        if !self.stored.dormant.is_empty() && !self.allows_dormant(others) {
            // The dormant members are not expelled now, so they can fetch the new key. They are listed again, so that
            // the owner sees them.
            self.stored.dormant.clear();
            self.dormant_changed();
        }
        let dormant = self.stored.dormant.iter().filter(|node| !others.iter().any(|one| one.node_id == **node));
        let joins: Vec<Join> = dormant.filter_map(|node| self.ledger.join_of(node)).cloned().collect();
        let Some(name) = joins.first().map(|join| join.name.clone()) else { return true };
        let expels = joins.iter().map(|join| self.expulsion(join, &joins)).collect();
        self.sign(Body::Barrier(self.next_barrier(Reason::Expulsion { name }, expels)))
    }
}
