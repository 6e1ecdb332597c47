//! Sends and receives user events, which every member reports once.

use super::config::MAX_EVENT_BYTES;
use super::queues::push;
use super::ring::Admission;
use super::warning::WarningKind;
use super::{Event, Refusal, Serf};
use crate::wire::serf::{SerfMessage, UserEvent};
use crate::{Level, Name};
use base::Time;

/// Estimated memory of a remembered event, without its name and payload.
const EVENT_OVERHEAD_BYTES: usize = 96;

impl Serf {
    /// Sends a user event to all members. With `coalesce`, a member may skip this event if a newer event with the same
    /// name arrives.
    pub fn user_event(&mut self, now: Time, name: Name, payload: Vec<u8>, coalesce: bool) -> Result<(), Refusal> {
        let limit = self.config.event_size;
        let size = name.bytes().len() + payload.len();
        if size > limit {
            return Err(Refusal::EventBefore(limit));
        }
        if size > MAX_EVENT_BYTES {
            return Err(Refusal::EventSane(MAX_EVENT_BYTES));
        }
        let event = UserEvent { ltime: self.event_clock.time(), name, payload, coalesce };
        let bytes = SerfMessage::Event(event.clone()).encode();
        if bytes.len() > limit.min(MAX_EVENT_BYTES) {
            return Err(Refusal::EventAfter(limit));
        }
        self.handle_user_event(now, event);
        push(&mut self.queues.events, bytes);
        self.record_clock(now);
        Ok(())
    }

    /// Handles a user event, of this node or of another. Returns whether to rebroadcast it.
    pub(super) fn handle_user_event(&mut self, now: Time, event: UserEvent) -> bool {
        let UserEvent { ltime, name, payload, coalesce } = event;
        self.event_clock.witness(ltime);

        let clock = self.event_clock.time();
        let weight = name.bytes().len() + payload.len() + EVENT_OVERHEAD_BYTES;
        let item = (name, payload);
        let admission = self.events.admit(ltime, clock, &item, weight);
        let (name, payload) = item;

        match admission {
            Admission::New => {}
            Admission::Seen | Admission::BeforeMinimum => return false,
            Admission::Old => {
                self.warn(now, WarningKind::OldEvent, || {
                    format!("serf: received old event {name} from time {ltime} (current: {clock})")
                });
                return false;
            }
            Admission::Full => {
                self.warn(now, WarningKind::Crowded, || {
                    format!("serf: unable to remember the event {name}: too much happened at time {ltime}")
                });
                return false;
            }
        }

        if let Some(snapshot) = &mut self.snapshot {
            snapshot.event(ltime);
        }
        self.log(Level::Debug, format!("serf: messageUserEventType: {name}"));
        self.emit(now, Event::User { ltime, name, payload, coalesce });
        true
    }
}

#[cfg(test)]
mod tests {
    use crate::serf::config::Config;
    use crate::serf::machine::tests::{at, config, drain, events, lines, queued, receive, serf, serf_with};
    use crate::serf::{Event, Output, Refusal, Serf, SnapshotState};
    use crate::swim::Delegate;
    use crate::wire::serf::{SerfMessage, UserEvent, UserState};

    fn event(ltime: u64, name: &str) -> UserEvent {
        UserEvent { ltime, name: name.into(), payload: b"v1".to_vec(), coalesce: true }
    }

    #[test]
    fn an_event_is_reported_here_and_broadcast() {
        let mut serf = serf(&["a"]);
        assert_eq!(serf.user_event(at(0), "deploy".into(), b"v1".to_vec(), true), Ok(()));
        assert_eq!(serf.user_event(at(0), "deploy".into(), b"v1".to_vec(), true), Ok(()));

        let own = |ltime| {
            Output::Event(Event::User { ltime, name: "deploy".into(), payload: b"v1".to_vec(), coalesce: true })
        };
        assert_eq!(drain(&mut serf), [own(1), own(2)]);

        let sent = queued(&mut serf);
        assert_eq!(sent, [SerfMessage::Event(event(2, "deploy")), SerfMessage::Event(event(1, "deploy"))]);
        assert_eq!(serf.stats().event_time, 3);

        // Copies of the event from other members are ignored.
        sent.into_iter().for_each(|message| receive(&mut serf, at(0), message));
        assert_eq!(events(&mut serf).len(), 0);
        assert_eq!(queued(&mut serf).len(), 0);
    }

    #[test]
    fn a_new_event_is_reported_and_forwarded_once() {
        let mut serf = serf(&["a"]);
        receive(&mut serf, at(0), SerfMessage::Event(event(7, "deploy")));
        receive(&mut serf, at(0), SerfMessage::Event(event(7, "deploy")));
        receive(&mut serf, at(0), SerfMessage::Event(event(7, "other")));
        assert_eq!(events(&mut serf), ["user deploy 7", "user other 7"]);
        assert_eq!(queued(&mut serf).len(), 2);
        assert_eq!(serf.stats().event_time, 8);
    }

    #[test]
    fn an_event_that_is_too_old_is_dropped_and_logged() {
        let mut serf = serf(&["a"]);
        receive(&mut serf, at(0), SerfMessage::Event(event(600, "new")));
        receive(&mut serf, at(0), SerfMessage::Event(event(88, "old")));
        receive(&mut serf, at(0), SerfMessage::Event(event(89, "late")));
        let output = lines(&mut serf);
        assert!(output.contains(&"serf: received old event old from time 88 (current: 601)".to_owned()), "{output:?}");
        assert_eq!(queued(&mut serf).len(), 2);
    }

    #[test]
    fn an_event_from_the_far_future_is_ignored() {
        let mut serf = serf(&["a"]);
        for _ in 0..3 {
            [u64::MAX, u64::MAX - 512, 1 << 40].into_iter().for_each(|ltime| {
                receive(&mut serf, at(0), SerfMessage::Event(event(ltime, "storm")));
            });
        }

        let state = UserState { event_ltime: u64::MAX, query_ltime: u64::MAX, ltime: u64::MAX, ..UserState::default() };
        serf.ignore_old(true);
        serf.merge_state(at(0), &SerfMessage::State(state).encode(), true);
        assert_eq!(events(&mut serf).len(), 0);
        assert_eq!(queued(&mut serf).len(), 0);

        let numbers = serf.stats();
        assert_eq!(numbers.member_time, 1);
        assert_eq!(numbers.event_time, 1);
        assert_eq!(numbers.query_time, 1);
        receive(&mut serf, at(0), SerfMessage::Event(event(7, "deploy")));
        assert_eq!(events(&mut serf), ["user deploy 7"]);
    }

    #[test]
    fn a_user_event_has_a_size_limit() {
        let mut serf = serf(&[]);
        let mut send_event = |size: usize| serf.user_event(at(0), "n".into(), vec![b'x'; size], true);
        assert_eq!(send_event(512), Err(Refusal::EventBefore(512)));
        assert_eq!(send_event(511), Err(Refusal::EventAfter(512)));
        // The encoded bytes besides the payload: the type, the map's head, four field names, a bool, the Lamport time,
        // the event's name, and the payload's length.
        let frame = 1 + 1 + 3 + 1 + 6 + 1 + 5 + 2 + 8 + 3;
        assert_eq!(send_event(512 - frame + 1), Err(Refusal::EventAfter(512)));
        assert_eq!(send_event(512 - frame), Ok(()));
        assert_eq!(serf.stats().event_time, 2);

        let mut serf = serf_with(Config { event_size: 100_000, ..config() }, &[]);
        let mut send_event = |size: usize| serf.user_event(at(0), "n".into(), vec![b'x'; size], true);
        assert_eq!(send_event(9 * 1024), Err(Refusal::EventSane(9 * 1024)));
        assert_eq!(send_event(9 * 1024 - 100), Ok(()));
    }

    #[test]
    fn events_from_before_the_snapshot_are_not_reported_again() {
        let past = SnapshotState { event_clock: 5, query_clock: 3, clock: 9, ..SnapshotState::default() };
        let rng = &mut base::rng::SplitMix64(1);
        let mut serf = Serf::new(config(), past, at(0), rng).expect("a configuration");
        let numbers = serf.stats();
        assert_eq!(numbers.member_time, 10);
        assert_eq!(numbers.event_time, 6);
        assert_eq!(numbers.query_time, 4);
        receive(&mut serf, at(0), SerfMessage::Event(event(5, "old")));
        receive(&mut serf, at(0), SerfMessage::Event(event(6, "new")));
        assert_eq!(events(&mut serf), ["user new 6"]);
    }
}
