//! Tracks the members that are gone. Ephemeral ones are forgotten, and the owner can expel those that have left.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::command::Refused;
use super::statement::{Join, Reason};
use super::{CLOCK_SLACK, Membership};
use crate::Status;
use base::{Time, UnixTime};
use mesh::{Expulsion, NodeId};

/// After gossip has started, it gets this long to find the members that have returned while this node was off.
pub(super) const REJOIN_GRACE: Duration = Duration::from_secs(10);

/// An ephemeral member that has not announced its leave is forgotten after this time.
const EPHEMERAL_TIMEOUT: Duration = Duration::from_hours(1);
/// After its own start or the end of a partition, a node gives the overdue ephemeral members this long to appear.
const REAPPEAR_GRACE: Duration = Duration::from_secs(30);
/// Members that fail within this time of each other may be behind the same partition.
const SAME_FAILURE_WINDOW: Duration = Duration::from_secs(120);

/// The members that are not alive in gossip.
#[derive(Debug, Default)]
pub(super) struct Absences {
    /// For how long each had been absent at `counted_at`.
    lengths: BTreeMap<NodeId, Duration>,
    /// The time of the last pass.
    counted_at: Time,
    /// The ephemeral members that may have been alive behind a partition at the last pass.
    cut_off: BTreeSet<NodeId>,
    /// When a partition last ended.
    healed_at: Time,
}

impl Membership {
    /// Forgets the ephemeral members that have left, or have been absent for too long.
    pub(super) fn forget_absent(&mut self) {
        self.count_absences();
        let cut_off = self.cut_off_members();
        let has_partition_ended = self.absences.cut_off.iter().any(|node| !cut_off.contains(node));
        if has_partition_ended {
            self.absences.healed_at = self.now.boot();
        }

        // While this node was off, another permanent member may have seen the absent ones. If there is such a member,
        // this node forgets none of them until it has itself watched for the whole timeout. That member may time them
        // out earlier.
        let has_witness =
            self.ledger.members().any(|join| join.node != *self.own_id() && !self.is_ephemeral(&join.node));
        let watch_time = if has_witness { EPHEMERAL_TIMEOUT } else { REAPPEAR_GRACE };
        let watched_until = self.connected_since.unwrap_or(Time::ZERO) + watch_time;
        let earliest = watched_until.max(self.absences.healed_at + REAPPEAR_GRACE);

        let mut absent = self.absences.lengths.clone();
        absent.retain(|node, _| self.is_ephemeral(node));
        for (node, length) in absent {
            let due = earliest.max(self.now.boot() + EPHEMERAL_TIMEOUT.saturating_sub(length));
            let has_left = self.by_node().get(&node).is_some_and(|seen| seen.status == Status::Left);
            if has_left || (!cut_off.contains(&node) && self.poll_deadline(due)) {
                self.forget(&node);
            }
        }

        self.absences.cut_off = cut_off;
    }

    /// Updates the absences, and stores them. The wall clock only measures the time before this run of the agent.
    fn count_absences(&mut self) {
        let listed = self.by_node();
        let now = self.now;

        let others = || self.ledger.members().map(|join| &join.node).filter(|node| *node != self.own_id());
        let is_alive = |node: &NodeId| listed.get(node).is_some_and(|seen| seen.is_alive());
        let absent = others().filter(|node| !is_alive(node));
        let lengths: BTreeMap<NodeId, Duration> =
            absent.map(|node| (node.clone(), self.absence_length(node))).collect();

        let mut times: BTreeMap<NodeId, UnixTime> = BTreeMap::new();
        if others().any(|node| self.is_ephemeral(node)) {
            for (node, length) in &lengths {
                let since = now.unix() - *length;
                // A stored time that is close enough is kept, so that it is not written again.
                let time = match self.stored.absent_since.get(node) {
                    Some(stored) if stored.abs_diff(since) <= CLOCK_SLACK => *stored,
                    _ => since,
                };
                times.insert(node.clone(), time);
            }
        }

        self.storage.outdated |= times != self.stored.absent_since;
        self.stored.absent_since = times;
        self.absences.lengths = lengths;
        self.absences.counted_at = now.boot();
    }

    /// For how long the absent member `node` has been absent by now.
    fn absence_length(&self, node: &NodeId) -> Duration {
        match self.absences.lengths.get(node) {
            Some(length) => length.saturating_add(self.now.boot().since(self.absences.counted_at)),
            None => self.stored.absent_since.get(node).map_or(Duration::ZERO, |since| self.now.unix().since(*since)),
        }
    }

    /// The permanent members that have not announced their leave.
    fn expected_members(&self) -> impl Iterator<Item = &NodeId> {
        let members = self.ledger.members().map(|join| &join.node);
        members.filter(|node| !self.is_ephemeral(node) && !self.stored.left.contains(node))
    }

    /// The ephemeral members that failed together with a permanent one, if this node has lost at least half of the
    /// permanent members. The rest of the cluster may still see them, and a barrier of this node must not omit them.
    fn cut_off_members(&self) -> BTreeSet<NodeId> {
        let failed: Vec<&Duration> =
            self.expected_members().filter_map(|node| self.absences.lengths.get(node)).collect();
        if 2 * failed.len() < self.expected_members().count() {
            return BTreeSet::new();
        }
        let mut cut_off = BTreeSet::new();
        for (node, length) in &self.absences.lengths {
            if self.is_ephemeral(node) && failed.iter().any(|other| other.abs_diff(*length) <= SAME_FAILURE_WINDOW) {
                cut_off.insert(node.clone());
            }
        }
        cut_off
    }

    /// Stores which members have left. Gossip forgets that when it restarts, and after a day.
    pub(super) fn track_departures(&mut self) {
        let listed = self.by_node();
        let mut left = BTreeSet::new();
        for node in self.ledger.members().map(|join| &join.node).filter(|node| *node != self.own_id()) {
            let has_left = match listed.get(node) {
                Some(seen) => seen.status == Status::Left,
                None => self.stored.left.contains(node),
            };
            if has_left {
                left.insert(node.clone());
            }
        }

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
        let is_early = self.connected_since.is_none_or(|since| self.now.boot() < since + REJOIN_GRACE);
        if is_early && joins.iter().any(|join| !self.observed.contains_key(&join.name)) {
            return Err(Refused::NotYet);
        }
        joins.sort_by(|a, b| a.name.cmp(&b.name));
        let expels: Vec<Expulsion> = joins.iter().map(|join| self.expulsion(join, &joins)).collect();
        if dry_run {
            return Ok(expels);
        }

        let Some(name) = joins.first().map(|join| join.name.clone()) else { return Ok(expels) };
        self.check_attendance(&expels, force)?;
        let signed = self.sign_barrier(Reason::Expulsion { name }, expels.clone()) && self.sign_new_key();
        if signed { Ok(expels) } else { Err(Refused::Full) }
    }
}
