//! Serf's part of the state that two nodes exchange in a push/pull of memberlist.

use super::member::MemberEntry;
use super::ring::SLOT_COUNT;
use super::warning::WarningKind;
use super::{Serf, Status};
use crate::wire::serf::{JoinIntent, LeaveIntent, PastEvent, Ring, SerfMessage, Slot, UserEvent, UserState};
use crate::{Name, wire};
use base::Time;

/// The Lamport time that a push/pull sends for a member. The other node treats it as that of a join intent. For a
/// leaving member it would then ignore the leave intent, which has the same time and may still be on its way. So a
/// leaving member's time is lowered by one.
fn join_time(entry: &MemberEntry) -> u64 {
    match entry.member.status {
        Status::Leaving => entry.status_ltime.saturating_sub(1),
        _ => entry.status_ltime,
    }
}

impl Serf {
    /// Encodes this node's state.
    pub(super) fn state(&self) -> Vec<u8> {
        // Older events are omitted: the other node would refuse them with a warning at each push/pull.
        let oldest = self.event_clock.time().saturating_sub(SLOT_COUNT as u64);
        let mut slots = Vec::new();
        for (ltime, events) in self.events.slots().flatten() {
            if ltime >= oldest {
                let events = events.iter().cloned().map(|(name, payload)| PastEvent { name, payload }).collect();
                slots.push(Slot { ltime, events });
            }
        }

        let left = self.members.iter().filter(|(_, entry)| entry.member.status == Status::Left);

        let state = UserState {
            ltime: self.clock.time(),
            status_ltimes: self.members.iter().map(|(name, entry)| (name.clone(), join_time(entry))).collect(),
            left: left.map(|(name, _)| name.clone()).collect(),
            event_ltime: self.event_clock.time(),
            events: Ring(slots),
            query_ltime: self.query_clock.time(),
        };
        SerfMessage::State(state).encode()
    }

    /// Merges the state of another node. `join` is set if the push/pull is part of a join.
    pub(super) fn merge(&mut self, now: Time, bytes: &[u8], join: bool) {
        let state = match SerfMessage::decode(bytes) {
            Ok(SerfMessage::State(state)) => state,
            Ok(_) => return self.warn_of_invalid_state(now, wire::Malformed("another message")),
            Err(malformed) => return self.warn_of_invalid_state(now, malformed),
        };

        // A clock holds the time of the next event, so the last event was one earlier.
        let clocks = [&mut self.clock, &mut self.event_clock, &mut self.query_clock];
        for (clock, time) in clocks.into_iter().zip([state.ltime, state.event_ltime, state.query_ltime]) {
            let Some(last_event) = time.checked_sub(1) else { continue };
            if self.has_merged_state {
                clock.witness(last_event);
            } else {
                clock.follow(last_event);
            }
        }

        // A seed can be this node itself. Its own state does not count as that of another node.
        self.has_merged_state |= state.status_ltimes.keys().any(|name| *name != self.config.name);

        // Apply the other node's list of members that have left, but only to members that are failed here. memberlist's
        // part of the push/pull was merged first, so a member that is alive now has returned, even if its join intent
        // is not newer than the leave. If the list names this node, the leave is handled too, so that this node refutes
        // it.
        for node in &state.left {
            let failed = self.members.get(node).is_some_and(|entry| entry.member.status == Status::Failed);
            if !failed && *node != self.config.name {
                continue;
            }
            // The leave gets the Lamport time after the member's last known intent.
            let ltime = state.status_ltimes.get(node).copied().unwrap_or_default().saturating_add(1);
            self.handle_leave_intent(now, &LeaveIntent { ltime, node: node.clone(), prune: false });
        }

        let left: std::collections::BTreeSet<&Name> = state.left.iter().collect();
        for (node, ltime) in &state.status_ltimes {
            if !left.contains(node) {
                self.handle_join_intent(now, &JoinIntent { ltime: *ltime, node: node.clone() });
            }
        }

        if join && self.ignore_old {
            self.events.ignore_before(state.event_ltime.min(self.event_clock.time()));
        }

        // `serf agent` also sends events that are too old to be accepted. They are skipped without a warning.
        let oldest = self.event_clock.time().saturating_sub(SLOT_COUNT as u64);
        for Slot { ltime, events } in state.events.0.into_iter().filter(|slot| slot.ltime >= oldest) {
            for PastEvent { name, payload } in events {
                self.handle_user_event(now, UserEvent { ltime, name, payload, coalesce: false });
            }
        }
    }

    /// Logs that the state of another node cannot be decoded.
    fn warn_of_invalid_state(&mut self, now: Time, malformed: wire::Malformed) {
        self.warn(now, WarningKind::Malformed, || {
            format!("serf: unable to merge the state of another node: {malformed}")
        });
    }
}

#[cfg(test)]
mod tests {
    use crate::serf::machine::tests::{at, drain, events, known, lines, queued, receive, serf};
    use crate::serf::{Serf, Status};
    use crate::swim::{Delegate, Notice};
    use crate::wire::serf::{JoinIntent, LeaveIntent, PastEvent, Ring, SerfMessage, Slot, UserState};

    fn slot(ltime: u64, names: &[&str]) -> Slot {
        let events = names.iter().map(|name| PastEvent { name: (*name).into(), payload: b"x".to_vec() }).collect();
        Slot { ltime, events }
    }

    #[test]
    fn the_state_for_another_node_has_members_clocks_and_events() {
        let mut serf = serf(&["a", "b"]);
        receive(&mut serf, at(0), SerfMessage::Join(JoinIntent { ltime: 4, node: "a".into() }));
        receive(&mut serf, at(0), SerfMessage::Leave(LeaveIntent { ltime: 6, node: "b".into(), prune: false }));
        serf.notice(at(0), &Notice::Left(known("b", 3)));
        serf.user_event(at(0), "deploy".into(), b"x".to_vec(), true).expect("an event");

        let expected = UserState {
            ltime: 7,
            status_ltimes: [("me", 0), ("a", 4), ("b", 6)].map(|(name, time)| (name.into(), time)).into(),
            left: vec!["b".into()],
            event_ltime: 2,
            events: Ring(vec![slot(1, &["deploy"])]),
            query_ltime: 1,
        };
        assert_eq!(SerfMessage::decode(&serf.local_state(false)), Ok(SerfMessage::State(expected)));
    }

    #[test]
    fn the_state_of_another_node_is_merged() {
        let mut serf = serf(&["a", "b", "c"]);
        serf.notice(at(0), &Notice::Left(known("c", 4)));
        drain(&mut serf);

        let state = UserState {
            ltime: 20,
            status_ltimes: [("a", 9), ("b", 7), ("stranger", 3)].map(|(name, time)| (name.into(), time)).into(),
            left: vec!["b".into(), "c".into()],
            event_ltime: 6,
            events: Ring(vec![slot(2, &["one"]), slot(5, &["two", "three"])]),
            query_ltime: 30,
        };
        serf.merge_state(at(0), &SerfMessage::State(state.clone()).encode(), true);

        let numbers = serf.stats();
        assert_eq!(numbers.member_time, 20);
        assert_eq!(numbers.event_time, 6);
        assert_eq!(numbers.query_time, 30);
        let of = |name: &str| serf.members.get(&name.into()).map(|entry| (entry.member.status, entry.status_ltime));
        // `b` is alive, so its leave is ignored. `c` has failed: its leave gets the time after its last known intent.
        assert_eq!(of("b"), Some((Status::Alive, 0)));
        assert_eq!(of("c"), Some((Status::Left, 1)));
        assert_eq!(of("a"), Some((Status::Alive, 9)));
        assert_eq!(of("stranger"), None);
        assert_eq!(serf.intents.len(), 1);
        assert_eq!(events(&mut serf), ["member-leave c", "user one 2", "user two 5", "user three 5"]);

        // State from a push/pull is not forwarded, and a second push/pull does not report it again.
        assert_eq!(queued(&mut serf), []);
        serf.merge_state(at(0), &SerfMessage::State(state).encode(), true);
        assert_eq!(events(&mut serf), [""; 0]);
    }

    #[test]
    fn an_old_leave_in_a_merged_state_does_not_remove_a_returned_member() {
        let mut serf = serf(&["a"]);
        receive(&mut serf, at(0), SerfMessage::Join(JoinIntent { ltime: 5, node: "a".into() }));
        let status_ltimes = ["a", "b"].map(|name| (name.into(), 50)).into();
        let state = UserState { ltime: 51, status_ltimes, left: vec!["a".into(), "b".into()], ..UserState::default() };

        serf.merge_state(at(0), &SerfMessage::State(state).encode(), false);
        // A member that joins after the merge is alive, too.
        serf.notice(at(0), &Notice::Joined(known("b", 3)));
        let status = |serf: &Serf| ["a", "b"].map(|name| serf.member(&name.into()).map(|member| member.status));
        assert_eq!(status(&serf), [Some(Status::Alive); 2]);

        ["a", "b"].iter().for_each(|name| serf.notice(at(1), &Notice::Left(known(name, 3))));
        assert_eq!(status(&serf), [Some(Status::Failed); 2], "a crash is not a leave");
    }

    #[test]
    fn a_state_that_overtakes_a_leave_intent_does_not_cancel_it() {
        let intent = || SerfMessage::Leave(LeaveIntent { ltime: 6, node: "a".into(), prune: false });
        let mut early = serf(&["a"]);
        let mut late = serf(&["a"]);
        receive(&mut early, at(0), intent());
        late.merge_state(at(0), &early.local_state(false), false);
        receive(&mut late, at(0), intent());
        late.notice(at(0), &Notice::Left(known("a", 2)));
        assert_eq!(late.member(&"a".into()).map(|member| member.status), Some(Status::Left));
    }

    #[test]
    fn a_joining_node_may_ignore_old_events() {
        let state = UserState { event_ltime: 6, events: Ring(vec![slot(5, &["old"])]), ..UserState::default() };
        let state = SerfMessage::State(state).encode();
        let mut one = serf(&["a"]);

        one.ignore_old(true);
        one.merge_state(at(0), &state, true);
        assert_eq!(events(&mut one), [""; 0]);

        let late = UserState { event_ltime: 7, events: Ring(vec![slot(6, &["new"])]), ..UserState::default() };
        one.ignore_old(false);
        one.merge_state(at(0), &SerfMessage::State(late).encode(), true);
        assert_eq!(events(&mut one), ["user new 6"]);

        // A push/pull without a join reports old events.
        let mut other = serf(&["a"]);
        other.ignore_old(true);
        other.merge_state(at(0), &state, false);
        assert_eq!(events(&mut other), ["user old 5"]);
    }

    #[test]
    fn a_new_node_adopts_the_clock_of_the_first_other_node() {
        let state = |name: &str, ltime| {
            let status_ltimes = [(name.into(), 0)].into();
            SerfMessage::State(UserState { ltime, status_ltimes, ..UserState::default() }).encode()
        };
        let mut serf = serf(&[]);
        // A seed can lead to this node itself. The node still adopts the clock of the first other node afterwards.
        for (name, ltime, expected) in [("me", 1, 1), ("a", 1 << 40, 1 << 40), ("b", 1 << 50, 1 << 40)] {
            serf.merge_state(at(0), &state(name, ltime), true);
            assert_eq!(serf.stats().member_time, expected, "{name}");
        }
    }

    #[test]
    fn this_node_refutes_its_leave_in_a_received_state() {
        let mut serf = serf(&["a"]);
        let state = UserState { ltime: 9, left: vec!["me".into()], ..UserState::default() };
        serf.merge_state(at(0), &SerfMessage::State(state).encode(), true);
        assert_eq!(queued(&mut serf), [SerfMessage::Join(JoinIntent { ltime: 9, node: "me".into() })]);
    }

    #[test]
    fn an_invalid_state_changes_nothing() {
        let mut serf = serf(&["a"]);
        let before = serf.stats();
        for bytes in [&[][..], &[2], &[2, 0xc1], &[3, 0x80], &[99]] {
            serf.merge_state(at(0), bytes, true);
        }
        assert_eq!(serf.stats(), before);
        assert_eq!(lines(&mut serf).len(), 1);
    }
}
