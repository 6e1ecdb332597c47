//! Tracks the members that are gone. Ephemeral ones are forgotten, and the owner can expel those that have left.

use std::collections::{BTreeMap, BTreeSet};

use super::command::Refused;
use super::statement::{Join, Reason};
use super::{CLOCK_SLACK_MS, Membership};
use crate::Status;
use mesh::{Expulsion, NodeId};

/// After gossip has started, it gets this long to find the members that have returned while this node was off.
pub(super) const REJOIN_MS: u64 = 10_000;

/// An ephemeral member that has not left in order is forgotten after this time.
const EPHEMERAL_TIMEOUT_MS: u64 = 3_600_000;
/// After its own start or the end of a partition, a node gives the overdue ephemeral members this long to appear.
const REAPPEAR_MS: u64 = 30_000;
/// Members that fail within this time of each other may be behind the same partition.
const SAME_FAILURE_MS: u64 = 120_000;

/// The members that are not alive in gossip.
#[derive(Debug, Default)]
pub(super) struct Absences {
    /// For how long each had been absent at `counted_ms`.
    lengths_ms: BTreeMap<NodeId, u64>,
    /// The time of the last pass, in milliseconds since boot.
    counted_ms: u64,
    /// The ephemeral members that may have been alive behind a partition at the last pass.
    cut_off: BTreeSet<NodeId>,
    /// When a partition last ended, in milliseconds since boot.
    healed_ms: u64,
}

impl Membership {
    /// Forgets the ephemeral members that have left, or have been absent for too long.
    pub(super) fn forget_absent(&mut self) {
        self.count_absences();
        let cut_off = self.cut_off_members();
        if !self.absences.cut_off.is_subset(&cut_off) {
            self.absences.healed_ms = self.now.boot_ms;
        }
        // While this node was off, another permanent member may have seen the absent ones. That member counts their hour.
        let has_witness =
            self.ledger.members().any(|join| join.node != *self.own_id() && !self.is_ephemeral(&join.node));
        let watched_ms = self.connected_ms.unwrap_or(0) + if has_witness { EPHEMERAL_TIMEOUT_MS } else { REAPPEAR_MS };
        let earliest_ms = watched_ms.max(self.absences.healed_ms + REAPPEAR_MS);
        let mut absent = self.absences.lengths_ms.clone();
        absent.retain(|node, _| self.is_ephemeral(node));
        for (node, length_ms) in absent {
            let due_ms = earliest_ms.max(self.now.boot_ms + EPHEMERAL_TIMEOUT_MS.saturating_sub(length_ms));
            let has_left = self.by_node().get(&node).is_some_and(|seen| seen.status == Status::Left);
            if has_left || !cut_off.contains(&node) && self.reached(due_ms) {
                self.forget(&node);
            }
        }
        self.absences.cut_off = cut_off;
    }

    /// Updates the absences, and stores them. The wall clock only measures the time before this run of the agent.
    fn count_absences(&mut self) {
        let listed = self.by_node();
        let now = self.now;
        let passed_ms = now.boot_ms.saturating_sub(self.absences.counted_ms);
        let length_ms = |node: &NodeId| {
            let stored = || self.stored.absent_ms.get(node).map_or(0, |since_ms| now.unix_ms.saturating_sub(*since_ms));
            self.absences.lengths_ms.get(node).map_or_else(stored, |length_ms| length_ms + passed_ms)
        };
        let others = || self.ledger.members().map(|join| &join.node).filter(|node| *node != self.own_id());
        let absent = others().filter(|node| !listed.get(node).is_some_and(|seen| seen.is_alive()));
        let lengths_ms: BTreeMap<NodeId, u64> = absent.map(|node| (node.clone(), length_ms(node))).collect();
        let has_ephemeral = others().any(|node| self.is_ephemeral(node));
        let times = lengths_ms.iter().filter(|_| has_ephemeral).map(|(node, length_ms)| {
            let since_ms = now.unix_ms.saturating_sub(*length_ms);
            let stored = self.stored.absent_ms.get(node).filter(|at_ms| at_ms.abs_diff(since_ms) <= CLOCK_SLACK_MS);
            (node.clone(), stored.copied().unwrap_or(since_ms))
        });
        let times: BTreeMap<NodeId, u64> = times.collect();
        self.storage.outdated |= times != self.stored.absent_ms;
        self.stored.absent_ms = times;
        self.absences.lengths_ms = lengths_ms;
        self.absences.counted_ms = now.boot_ms;
    }

    /// The permanent members that have not left.
    fn expected_members(&self) -> impl Iterator<Item = &NodeId> {
        let members = self.ledger.members().map(|join| &join.node);
        members.filter(|node| !self.is_ephemeral(node) && !self.stored.left.contains(node))
    }

    /// The ephemeral members that failed together with a permanent one, if this node has lost at least half of the
    /// permanent members. The rest of the cluster may still see them, and a barrier of this node must not omit them.
    fn cut_off_members(&self) -> BTreeSet<NodeId> {
        let failed: Vec<&u64> = self.expected_members().filter_map(|node| self.absences.lengths_ms.get(node)).collect();
        if 2 * failed.len() < self.expected_members().count() {
            return BTreeSet::new();
        }
        let is_cut_off = |(node, length_ms): &(&NodeId, &u64)| {
            self.is_ephemeral(node) && failed.iter().any(|other_ms| other_ms.abs_diff(**length_ms) <= SAME_FAILURE_MS)
        };
        self.absences.lengths_ms.iter().filter(is_cut_off).map(|(node, _)| node.clone()).collect()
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
            self.stored.left = left;
            self.storage.outdated = true;
        }
    }

    /// Expels all members that have left, with one change of the key. With `dry_run` it only returns them.
    pub(super) fn expel_left(&mut self, dry_run: bool, force: bool) -> Result<Vec<Expulsion>, Refused> {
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
        self.check_attendance(&expels, force)?;
        let signed = self.sign_barrier(Reason::Expulsion { name }, expels.clone(), None) && self.sign_new_key();
        if signed { Ok(expels) } else { Err(Refused::Full) }
    }
}
