//! Tracks the members that are gone. Ephemeral ones are forgotten, and the owner can expel those that have left.

use std::collections::BTreeSet;

use super::Membership;
use super::command::Refused;
use super::statement::{Join, Reason};
use crate::Status;
use mesh::{Expulsion, NodeId};

/// After gossip has started, it gets this long to find the members that have returned while this node was off.
const REJOIN_MS: u64 = 10_000;

/// An ephemeral member that has not left in order is forgotten after this time.
const EPHEMERAL_TIMEOUT_MS: u64 = 3_600_000;

impl Membership {
    /// Forgets the ephemeral members that have left, or have been absent for too long. Only the time in which this
    /// agent runs counts: a node that was off cannot know when the others last saw a member.
    pub(super) fn forget_absent(&mut self) {
        let listed = self.by_node();
        let ephemeral = self.ledger.members().map(|join| &join.node).filter(|node| self.is_ephemeral(node));
        let statuses = ephemeral.map(|node| (node.clone(), listed.get(node).map(|seen| seen.status)));
        let absent: Vec<_> = statuses.filter(|(_, status)| *status != Some(Status::Alive)).collect();
        let before = std::mem::take(&mut self.absent_since);
        for (node, status) in absent {
            let since_ms = before.get(&node).copied().unwrap_or(self.now.boot_ms);
            let is_due = status == Some(Status::Left) || self.reached(since_ms + EPHEMERAL_TIMEOUT_MS);
            if !(is_due && self.forget(&node)) {
                self.absent_since.insert(node, since_ms);
            }
        }
    }

    /// Stores which members have left. Gossip forgets that when it restarts, and after a day.
    pub(super) fn track_departures(&mut self) {
        let listed = self.by_node();
        let has_left = |node: &&NodeId| match listed.get(node) {
            Some(seen) => seen.status == Status::Left,
            None => self.stored.left.contains(node),
        };
        let others = self.ledger.members().map(|join| &join.node).filter(|node| *node != self.own_id());
        let left: BTreeSet<NodeId> = others.filter(has_left).cloned().collect();
        if left != self.stored.left {
            (self.stored.left, self.storage.outdated) = (left, true);
        }
    }

    /// Expels all members that have left, with one change of the key. With `dry_run` it only returns them.
    pub(super) fn expel_left(&mut self, dry_run: bool) -> Result<Vec<Expulsion>, Refused> {
        self.check_authority()?;
        self.track_departures();
        let mut joins: Vec<Join> =
            self.stored.left.iter().filter_map(|node| self.ledger.join_of(node)).cloned().collect();
        let is_early = self.connected_ms.is_none_or(|since_ms| self.now.boot_ms < since_ms + REJOIN_MS);
        if is_early && joins.iter().any(|join| !self.observed.contains_key(&join.name)) {
            return Err(Refused::NotYet);
        }
        joins.sort_by(|a, b| a.name.cmp(&b.name));
        let expels: Vec<Expulsion> = joins.iter().map(|join| self.expulsion(join, &joins)).collect();
        let Some(name) = joins.first().map(|join| join.name.clone()).filter(|_| !dry_run) else { return Ok(expels) };
        let signed = self.sign_barrier(Reason::Expulsion { name }, expels.clone(), None) && self.sign_new_key();
        if signed { Ok(expels) } else { Err(Refused::Full) }
    }
}
