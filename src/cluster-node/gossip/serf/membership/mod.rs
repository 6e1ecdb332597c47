//! Changes the status of members, by memberlist's notices and by intents: messages that a node joins or leaves.

pub(super) mod intent;
pub(super) mod leave;
pub(super) mod maintenance;

use super::config::LEAVE_PROPAGATE_DELAY;
use super::member::{Member, MemberEntry, Status};
use super::queues::push;
use super::warning::WarningKind;
use super::{MemberEventKind, Serf};
use crate::wire::serf::{JoinIntent, LeaveIntent, SerfMessage};
use crate::{Level, Name, swim};
use base::{Rng, Time};
use intent::IntentKind;
use leave::Leave;

/// A member from memberlist, with this status.
fn member(node: &swim::Member, status: Status) -> Member {
    Member { record: node.record.clone(), status }
}

impl Serf {
    /// Handles memberlist's notice of a new member, or of one that is alive again.
    pub(super) fn joined(&mut self, now: Time, node: &swim::Member) {
        let entry = match self.members.get(&node.name) {
            Some(known) => MemberEntry { member: member(node, Status::Alive), gone: None, ..known.clone() },
            None => {
                let (status, status_ltime) = match self.intents.get(&node.name) {
                    Some((IntentKind::Join, ltime)) => (Status::Alive, ltime),
                    Some((IntentKind::Leave, ltime)) => (Status::Leaving, ltime),
                    None => (Status::Alive, 0),
                };
                MemberEntry { member: member(node, status), status_ltime, ..MemberEntry::default() }
            }
        };

        if !self.evict_if_full(now, &node.name) {
            let name = node.name.clone();
            let limit = self.config.members;
            return self.warn(now, WarningKind::TooManyMembers, || {
                format!("serf: unable to take the member {name}: there are {limit} already; see whether all of them belong here")
            });
        }

        self.prunes.remove(&node.name);
        self.members.insert(entry.clone());
        self.emit_member_event(now, MemberEventKind::Join, false, &entry);
    }

    /// Ensures capacity for a new member: a full table evicts the member that failed or left first. False if there is
    /// none to evict.
    fn evict_if_full(&mut self, now: Time, name: &Name) -> bool {
        if self.members.get(name).is_some() || self.members.len() < self.config.members {
            return true;
        }
        let Some(gone) = self.members.longest_gone() else { return false };
        self.erase(now, &gone, false);
        true
    }

    /// Handles memberlist's notice that a member failed or left.
    pub(super) fn gone(&mut self, now: Time, name: &Name) {
        let change = self.members.change(name, |entry| {
            let (status, kind) = match entry.member.status {
                Status::Leaving => (Status::Left, MemberEventKind::Leave),
                Status::Alive => (Status::Failed, MemberEventKind::Failed),
                Status::None | Status::Left | Status::Failed => return Err(entry.member.status),
            };
            entry.member.status = status;
            entry.gone = Some(now);
            Ok((kind, entry.clone()))
        });

        match change {
            Some(Ok((kind, entry))) => {
                let failed = self.members.of(Status::Failed);
                let share = self.rng.fraction();
                self.maintenance.schedule_reconnect(now, failed, self.config.reconnect_interval, share);
                self.emit_member_event(now, kind, false, &entry);
                self.continue_leave_if_intent_sent();
            }
            Some(Err(status)) => {
                self.warn(now, WarningKind::BadState, || format!("serf: Bad state when leaving: {}", status as u8));
            }
            None => {}
        }
    }

    /// Handles memberlist's notice of new tags or a new address of a member.
    pub(super) fn updated(&mut self, now: Time, node: &swim::Member) {
        let entry = self.members.change(&node.name, |entry| {
            entry.member = member(node, entry.member.status);
            entry.clone()
        });
        if let Some(entry) = entry {
            self.emit_member_event(now, MemberEventKind::Update, false, &entry);
        }
    }

    /// Handles a join intent. Returns whether to rebroadcast it.
    pub(super) fn handle_join_intent(&mut self, now: Time, intent: &JoinIntent) -> bool {
        self.clock.witness(intent.ltime);
        // The clock has not followed the intent's time, so that time is implausibly far ahead.
        if intent.ltime > self.clock.time() {
            return false;
        }

        let Some(known) = self.members.get(&intent.node) else {
            return self.intents.store(now, &intent.node, IntentKind::Join, intent.ltime);
        };
        if intent.ltime <= known.status_ltime {
            return false;
        }

        self.members.change(&intent.node, |entry| {
            entry.status_ltime = intent.ltime;
            if entry.member.status == Status::Leaving {
                entry.member.status = Status::Alive;
            }
        });
        self.prunes.remove(&intent.node);
        true
    }

    /// Handles a leave intent, which comes from the leaving node or from a force-leave. Returns whether to rebroadcast
    /// it.
    pub(super) fn handle_leave_intent(&mut self, now: Time, intent: &LeaveIntent) -> bool {
        self.clock.witness(intent.ltime);
        if intent.ltime > self.clock.time() {
            return false;
        }

        let Some(known) = self.members.get(&intent.node) else {
            return self.intents.store(now, &intent.node, IntentKind::Leave, intent.ltime);
        };
        if intent.ltime <= known.status_ltime {
            return false;
        }

        if intent.node == self.config.name && self.leave == Leave::No {
            self.log(Level::Debug, "serf: Refuting an older leave intent".to_owned());
            self.broadcast_join(now);
            return false;
        }

        let change = self.members.change(&intent.node, |entry| {
            entry.status_ltime = intent.ltime;
            let before = entry.member.status;
            match before {
                Status::Alive => entry.member.status = Status::Leaving,
                Status::Failed => entry.member.status = Status::Left,
                Status::Leaving | Status::Left | Status::None => {}
            }
            (before, entry.clone())
        });
        let Some((before, entry)) = change else { return false };

        if before == Status::Failed {
            self.emit_member_event(now, MemberEventKind::Leave, true, &entry);
        }
        if intent.prune {
            self.prune(now, &entry);
        }
        before != Status::None
    }

    /// Erases a member that has left. One that is still leaving is erased after the longest time that a leave takes.
    fn prune(&mut self, now: Time, entry: &MemberEntry) {
        let name = &entry.member.name;
        if *name == self.config.name {
            return;
        }
        match entry.member.status {
            Status::Left => self.erase(now, name, true),
            Status::Leaving => {
                let until = now + self.config.broadcast_timeout + LEAVE_PROPAGATE_DELAY;
                self.prunes.entry(name.clone()).or_insert(until);
            }
            Status::None | Status::Alive | Status::Failed => {}
        }
    }

    /// Forgets a member, and reports that.
    pub(super) fn erase(&mut self, now: Time, name: &Name, forced: bool) {
        self.prunes.remove(name);
        self.vivaldi.forget(name);
        if let Some(entry) = self.members.remove(name) {
            self.emit_member_event(now, MemberEventKind::Reap, forced, &entry);
        }
    }

    /// Announces this node to all members by a join intent. Called after each join. A join that ends while this node is
    /// leaving is not announced, because the join intent would cancel the leave intent.
    pub fn join_intent(&mut self, now: Time) {
        if !self.is_staying() {
            return;
        }
        self.broadcast_join(now);
        self.record_clock(now);
    }

    /// Broadcasts a join intent of this node: after a join, or to refute a leave intent in this node's name.
    fn broadcast_join(&mut self, now: Time) {
        let intent = JoinIntent { ltime: self.clock.time(), node: self.config.name.clone() };
        self.handle_join_intent(now, &intent);
        push(&mut self.queues.intents, SerfMessage::Join(intent).encode());
    }

    /// Announces that a failed member has left, and with `prune` that it is to be forgotten. An unknown name is no
    /// error.
    pub fn force_leave(&mut self, now: Time, node: Name, prune: bool) {
        let intent = LeaveIntent { ltime: self.clock.stamp(), node, prune };
        self.handle_leave_intent(now, &intent);
        if self.others_alive() {
            push(&mut self.queues.intents, SerfMessage::Leave(intent).encode());
        }
        self.record_clock(now);
    }

    /// Whether any other member is alive.
    pub(super) fn others_alive(&self) -> bool {
        let is_self_alive =
            self.members.get(&self.config.name).is_some_and(|entry| entry.member.status == Status::Alive);
        let alive = self.members.of(Status::Alive);
        if is_self_alive { alive > 1 } else { alive > 0 }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::Status;
    use crate::Name;
    use crate::serf::Serf;
    use crate::serf::config::Config;
    use crate::serf::machine::tests::{
        at, config, drain, events, known, lines, queued, receive, serf, serf_with, tags,
    };
    use crate::swim::{Delegate, Notice};
    use crate::wire::message::Addr;
    use crate::wire::serf::{JoinIntent, LeaveIntent, SerfMessage};

    fn join(node: &str, ltime: u64) -> SerfMessage {
        SerfMessage::Join(JoinIntent { ltime, node: node.into() })
    }

    fn leave(node: &str, ltime: u64, prune: bool) -> SerfMessage {
        SerfMessage::Leave(LeaveIntent { ltime, node: node.into(), prune })
    }

    fn status(serf: &Serf, name: &str) -> Option<Status> {
        serf.member(&name.into()).map(|member| member.status)
    }

    fn status_ltime(serf: &Serf, name: &str) -> Option<u64> {
        serf.members.get(&name.into()).map(|entry| entry.status_ltime)
    }

    fn lost(serf: &mut Serf, now: u64, name: &str) {
        serf.notice(at(now), &Notice::Left(known(name, 9)));
    }

    #[test]
    fn an_intent_from_the_far_future_is_ignored() {
        let mut serf = serf(&["a"]);
        receive(&mut serf, at(0), leave("a", u64::MAX, false));
        receive(&mut serf, at(0), join("a", u64::MAX));
        receive(&mut serf, at(0), leave("me", u64::MAX, false));
        assert_eq!(status(&serf, "a"), Some(Status::Alive));
        assert_eq!(status_ltime(&serf, "a"), Some(0));
        assert_eq!(queued(&mut serf), vec![]);
        receive(&mut serf, at(0), leave("a", 1, false));
        assert_eq!(status(&serf, "a"), Some(Status::Leaving));
    }

    #[test]
    fn the_record_is_shared_with_memberlist() {
        let mut serf = serf(&[]);
        let node = known("a", 7);
        serf.notice(at(0), &Notice::Joined(node.clone()));
        assert!(serf.member(&"a".into()).is_some_and(|member| Arc::ptr_eq(&member.record, &node.record)));
    }

    #[test]
    fn a_member_that_joins_is_alive() {
        let mut serf = serf(&[]);
        serf.notice(at(0), &Notice::Joined(known("a", 7)));
        let member = serf.member(&"a".into()).expect("a member").clone();
        assert_eq!(member.status, Status::Alive);
        assert_eq!(member.port, 7946);
        assert_eq!(member.vsn, [1, 5, 2, 2, 5, 5]);
        assert_eq!(member.addr.clone(), Addr(vec![10, 0, 0, 7]));
        assert_eq!(member.tags(), tags(&[("role", "web")]));
        assert_eq!(lines(&mut serf), ["serf: EventMemberJoin: a 10.0.0.7"]);
        serf.notice(at(0), &Notice::Joined(known("b", 8)));
        assert_eq!(events(&mut serf), ["member-join b"]);
    }

    #[test]
    fn an_intent_applies_to_a_member_that_joins_later() {
        let mut serf = serf(&[]);
        receive(&mut serf, at(0), join("a", 7));
        receive(&mut serf, at(0), leave("b", 8, false));
        serf.notice(at(0), &Notice::Joined(known("a", 2)));
        serf.notice(at(0), &Notice::Joined(known("b", 3)));
        assert_eq!(status(&serf, "a"), Some(Status::Alive));
        assert_eq!(status_ltime(&serf, "a"), Some(7));
        assert_eq!(status(&serf, "b"), Some(Status::Leaving));
        assert_eq!(status_ltime(&serf, "b"), Some(8));
        assert_eq!(queued(&mut serf).len(), 2);
        assert_eq!(serf.stats().member_time, 9);
    }

    #[test]
    fn a_lost_member_has_left_after_a_leave_intent_and_failed_without_one() {
        let mut serf = serf(&["a", "b"]);
        receive(&mut serf, at(0), leave("a", 1, false));
        assert_eq!(status(&serf, "a"), Some(Status::Leaving));

        lost(&mut serf, 0, "a");
        lost(&mut serf, 0, "b");
        lost(&mut serf, 0, "stranger");
        assert_eq!(status(&serf, "a"), Some(Status::Left));
        assert_eq!(status(&serf, "b"), Some(Status::Failed));
        assert_eq!(events(&mut serf), ["member-leave a", "member-failed b"]);

        lost(&mut serf, 0, "a");
        assert_eq!(lines(&mut serf), ["serf: Bad state when leaving: 3"]);
        let numbers = serf.stats();
        assert_eq!(numbers.members, 3);
        assert_eq!(numbers.failed, 1);
        assert_eq!(numbers.left, 1);
    }

    #[test]
    fn a_returning_member_is_alive_with_its_new_record() {
        let mut serf = serf(&["a"]);
        receive(&mut serf, at(0), join("a", 5));
        lost(&mut serf, 0, "a");
        serf.notice(at(9), &Notice::Joined(known("a", 77)));
        assert_eq!(status(&serf, "a"), Some(Status::Alive));
        assert_eq!(status_ltime(&serf, "a"), Some(5));
        assert_eq!(serf.member(&"a".into()).map(|member| member.addr.clone()), Some(Addr(vec![10, 0, 0, 77])));
        assert_eq!(events(&mut serf), ["member-failed a", "member-join a"]);
        assert_eq!(serf.stats().failed, 0);
    }

    #[test]
    fn an_update_keeps_the_status() {
        let mut serf = serf(&["a"]);
        receive(&mut serf, at(0), leave("a", 1, false));
        serf.notice(at(0), &Notice::Updated(known("a", 8)));
        serf.notice(at(0), &Notice::Updated(known("stranger", 8)));
        assert_eq!(status(&serf, "a"), Some(Status::Leaving));
        assert_eq!(lines(&mut serf), ["serf: EventMemberUpdate: a"]);
    }

    #[test]
    fn only_a_newer_join_intent_counts() {
        let mut serf = serf(&["a"]);
        receive(&mut serf, at(0), leave("a", 5, false));
        receive(&mut serf, at(0), join("a", 5));
        assert_eq!(status(&serf, "a"), Some(Status::Leaving));
        assert_eq!(queued(&mut serf), vec![leave("a", 5, false)]);
        receive(&mut serf, at(0), join("a", 6));
        assert_eq!(status(&serf, "a"), Some(Status::Alive));
        assert_eq!(status_ltime(&serf, "a"), Some(6));
        assert_eq!(queued(&mut serf), vec![join("a", 6)]);
        assert_eq!(serf.stats().member_time, 7);
        receive(&mut serf, at(0), join("a", 6));
        assert_eq!(queued(&mut serf), []);
    }

    #[test]
    fn an_intent_for_an_unknown_member_is_forwarded_once() {
        let mut serf = serf(&[]);
        receive(&mut serf, at(0), join("a", 0));
        receive(&mut serf, at(0), join("a", 0));
        assert_eq!(queued(&mut serf), [join("a", 0)]);
    }

    #[test]
    fn this_node_refutes_a_foreign_leave_intent() {
        let mut serf = serf(&["a"]);
        receive(&mut serf, at(0), leave("me", 5, false));
        assert_eq!(status(&serf, "me"), Some(Status::Alive));
        assert_eq!(status_ltime(&serf, "me"), Some(6));
        assert_eq!(queued(&mut serf), vec![join("me", 6)]);
        assert_eq!(serf.stats().member_time, 7);
        assert!(serf.is_staying());
    }

    #[test]
    fn a_leave_intent_changes_a_failed_member_to_left() {
        let mut serf = serf(&["a"]);
        lost(&mut serf, 0, "a");
        drain(&mut serf);
        receive(&mut serf, at(0), leave("a", 1, false));
        assert_eq!(status(&serf, "a"), Some(Status::Left));
        assert_eq!(lines(&mut serf), ["serf: EventMemberLeave (forced): a 10.0.0.2"]);
        assert_eq!(queued(&mut serf), [leave("a", 1, false)]);
        // A newer intent is forwarded, though it changes nothing.
        receive(&mut serf, at(0), leave("a", 2, false));
        assert_eq!(queued(&mut serf), vec![leave("a", 2, false)]);
        assert_eq!(events(&mut serf).len(), 0);
    }

    #[test]
    fn a_pruned_member_is_forgotten() {
        let mut serf = serf(&["a", "b", "c"]);
        ["a", "b"].iter().for_each(|name| lost(&mut serf, 0, name));

        receive(&mut serf, at(0), leave("a", 1, true));
        receive(&mut serf, at(0), leave("b", 1, false));
        receive(&mut serf, at(0), leave("b", 2, true));
        let expected = ["member-failed a", "member-failed b", "member-leave a", "member-reap a", "member-leave b"];
        assert_eq!(events(&mut serf), [&expected[..], &["member-reap b"]].concat());
        assert_eq!(status(&serf, "a"), None);
        assert_eq!(status(&serf, "b"), None);
        assert_eq!(serf.stats().members, 2);

        // A member that is alive has the broadcast timeout and the propagation delay to leave: 6 s.
        receive(&mut serf, at(0), leave("c", 1, true));
        assert_eq!(status(&serf, "c"), Some(Status::Leaving));
        assert_eq!(serf.deadline(), Some(at(6000)));

        serf.tick(at(5999));
        assert_eq!(serf.stats().members, 2);
        serf.tick(at(6000));
        assert_eq!(events(&mut serf), vec!["member-reap c".to_owned()]);
        assert_eq!(serf.stats().members, 1);
    }

    #[test]
    fn a_returning_member_is_not_pruned() {
        let mut serf = serf(&["a"]);
        receive(&mut serf, at(0), leave("a", 1, true));
        serf.notice(at(1), &Notice::Joined(known("a", 2)));
        serf.tick(at(7000));
        assert_eq!(status(&serf, "a"), Some(Status::Alive));

        receive(&mut serf, at(7000), leave("me", 9, true));
        assert!(status(&serf, "me").is_some());

        // A member that announces a new join is not pruned either.
        receive(&mut serf, at(7000), leave("a", 11, true));
        receive(&mut serf, at(7000), join("a", 12));
        serf.tick(at(14_000));
        assert_eq!(status(&serf, "a"), Some(Status::Alive));
    }

    #[test]
    fn a_join_is_broadcast() {
        let mut serf = serf(&["a"]);
        serf.join_intent(at(0));
        assert_eq!(queued(&mut serf), vec![join("me", 1)]);
        assert_eq!(status_ltime(&serf, "me"), Some(1));
        assert_eq!(serf.stats().member_time, 2);
    }

    #[test]
    fn a_forced_leave_is_broadcast() {
        let mut serf = serf(&["a", "b"]);
        lost(&mut serf, 0, "a");
        drain(&mut serf);
        serf.force_leave(at(0), "a".into(), false);
        assert_eq!(events(&mut serf), vec!["member-leave a".to_owned()]);
        assert_eq!(queued(&mut serf), vec![leave("a", 1, false)]);

        serf.force_leave(at(0), "a".into(), true);
        assert_eq!(events(&mut serf), vec!["member-reap a".to_owned()]);
        assert_eq!(queued(&mut serf), vec![leave("a", 2, true)]);

        serf.force_leave(at(0), "stranger".into(), false);
        assert_eq!(drain(&mut serf), vec![]);
        assert_eq!(queued(&mut serf).len(), 1);
        assert_eq!(serf.stats().member_time, 4);

        // No other member is alive to receive it.
        lost(&mut serf, 0, "b");
        serf.force_leave(at(0), "b".into(), false);
        assert_eq!(status(&serf, "b"), Some(Status::Left));
        assert_eq!(queued(&mut serf), vec![]);
    }

    #[test]
    fn a_full_cluster_forgets_the_member_gone_for_longest() {
        let mut serf = serf_with(Config { members: 3, ..config() }, &["a", "b"]);
        serf.notice(at(0), &Notice::Joined(known("c", 4)));
        assert_eq!(drain(&mut serf), vec![]);
        assert_eq!(status(&serf, "c"), None);
        lost(&mut serf, 2, "b");
        lost(&mut serf, 1, "a");
        drain(&mut serf);
        serf.notice(at(3), &Notice::Joined(known("c", 4)));
        assert_eq!(events(&mut serf), ["member-reap a", "member-join c"]);
        let names: Vec<&Name> = serf.members().map(|member| &member.name).collect();
        assert_eq!(names, [&"b".into(), &"c".into(), &"me".into()]);
    }
}
