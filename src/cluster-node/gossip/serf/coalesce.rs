//! Coalesces events: a burst is delayed until it has been quiet for a while, and then reported together.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::{Event, Member, MemberEventKind};
use crate::Name;
use crate::swim::Record;
use base::Time;

/// The coalesce period and the quiescent period for user events, as in Serf.
const USER_EVENT_WINDOW: Window = Window { max_delay: Duration::from_secs(3), quiet_period: Duration::from_secs(1) };
/// The periods for member events. Serf uses the same periods as for user events. These are shorter, because a WireGuard
/// tunnel is set up only after the event is reported, and because a burst of member updates is over sooner.
const MEMBER_EVENT_WINDOW: Window =
    Window { max_delay: Duration::from_secs(1), quiet_period: Duration::from_millis(100) };
/// Maximum number of delayed user events. If there are more, all are reported at once.
const MAX_DELAYED_EVENTS: usize = 1024;

struct Window {
    max_delay: Duration,
    quiet_period: Duration,
}

/// The two deadlines of the current delay: the end of the maximum delay, and the end of the quiet period.
#[derive(Clone, Copy, Debug, Default)]
struct Timer(Option<(Time, Time)>);

impl Timer {
    /// Prolongs the delay after an event, or starts it.
    fn extend(&mut self, now: Time, window: Window) {
        let latest = self.0.map_or(now + window.max_delay, |(latest, _)| latest);
        self.0 = Some((latest, now + window.quiet_period));
    }

    fn end(self) -> Option<Time> {
        self.0.map(|(latest, quiet_end)| latest.min(quiet_end))
    }

    /// Whether the timer has expired. An expired timer is reset.
    fn take_expired(&mut self, now: Time) -> bool {
        let has_expired = self.end().is_some_and(|end| end <= now);
        if has_expired {
            self.0 = None;
        }
        has_expired
    }
}

/// Delayed member events and user events.
#[derive(Debug, Default)]
pub struct Coalescer {
    member_timer: Timer,
    /// The newest delayed event of each member.
    member_events: BTreeMap<Name, (MemberEventKind, Member)>,
    /// The last reported event of each member, and the member's record at that time.
    reported: BTreeMap<Name, (MemberEventKind, Arc<Record>)>,
    user_timer: Timer,
    /// For each name, the newest Lamport time and its events. Several events can have the same time.
    user_events: BTreeMap<Name, (u64, Vec<Event>)>,
    /// Number of delayed user events.
    delayed: usize,
}

impl Coalescer {
    /// Delays an event. Returns it if it must be reported at once.
    pub fn delay(&mut self, now: Time, event: Event) -> Option<Event> {
        match event {
            Event::Members { kind, members } => {
                self.member_timer.extend(now, MEMBER_EVENT_WINDOW);
                self.member_events.extend(members.into_iter().map(|member| (member.name.clone(), (kind, member))));
                None
            }
            Event::User { ltime, ref name, coalesce: true, .. } => {
                self.user_timer.extend(now, USER_EVENT_WINDOW);
                let (time, events) = self.user_events.entry(name.clone()).or_default();

                if ltime > *time {
                    self.delayed -= events.len();
                    *time = ltime;
                    *events = Vec::new();
                }
                if ltime == *time {
                    events.push(event);
                    self.delayed += 1;
                }

                if self.delayed > MAX_DELAYED_EVENTS {
                    self.user_timer = Timer(Some((now, now)));
                }
                None
            }
            event @ (Event::User { coalesce: false, .. } | Event::Query { .. }) => Some(event),
        }
    }

    /// The events whose delay has ended.
    pub fn due(&mut self, now: Time) -> Vec<Event> {
        let mut due = Vec::new();
        if self.member_timer.take_expired(now) {
            self.flush_members(&mut due);
        }
        if self.user_timer.take_expired(now) {
            self.delayed = 0;
            due.extend(std::mem::take(&mut self.user_events).into_values().flat_map(|(_, events)| events));
        }
        due
    }

    /// Returns all delayed events. Called when the node has left.
    pub fn flush(&mut self) -> Vec<Event> {
        self.due(Time::from_nanos(u64::MAX))
    }

    /// The time from which [`Coalescer::due`] returns something.
    pub fn deadline(&self) -> Option<Time> {
        [self.member_timer.end(), self.user_timer.end()].into_iter().flatten().min()
    }

    /// Reports the members' events, grouped by kind. If the last reported event of a member had the same kind, it is
    /// not repeated, unless it is an update or the member's record has changed. Serf compares only the kind, and does
    /// not report a member that restarts at once with other tags.
    fn flush_members(&mut self, due: &mut Vec<Event>) {
        let mut by_kind: BTreeMap<MemberEventKind, Vec<Member>> = BTreeMap::new();
        for (name, (mut kind, member)) in std::mem::take(&mut self.member_events) {
            let was_reported_alive = self
                .reported
                .get(&name)
                .is_some_and(|(last, _)| matches!(last, MemberEventKind::Join | MemberEventKind::Update));
            // An update of a member that was not reported as alive means that it joined and changed its tags within the
            // delay. That is reported as a join; Serf reports only the update.
            if kind == MemberEventKind::Update && !was_reported_alive {
                kind = MemberEventKind::Join;
            }

            let previous = match kind {
                MemberEventKind::Reap => self.reported.remove(&name),
                _ => self.reported.insert(name, (kind, member.record.clone())),
            };
            if let Some((previous_kind, previous_record)) = previous
                && previous_kind == kind
                && kind != MemberEventKind::Update
            {
                if previous_record == member.record {
                    continue;
                }
                if kind == MemberEventKind::Join {
                    // The member restarted with a new record, and its failure or leave was not reported.
                    kind = MemberEventKind::Update;
                }
            }

            by_kind.entry(kind).or_default().push(member);
        }

        due.extend(by_kind.into_iter().map(|(kind, members)| Event::Members { kind, members }));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Coalescer, Event, MAX_DELAYED_EVENTS, MemberEventKind};
    use crate::serf::Member;
    use crate::swim::Record;
    use base::Time;

    fn at(millis: u64) -> Time {
        Time::ZERO + Duration::from_millis(millis)
    }

    fn member(name: &str, kind: MemberEventKind) -> Event {
        let record = Record { name: name.into(), ..Record::default() };
        Event::Members { kind, members: vec![Member { record: record.into(), ..Member::default() }] }
    }

    fn user(name: &str, ltime: u64, payload: u8, coalesce: bool) -> Event {
        Event::User { ltime, name: name.into(), payload: vec![payload], coalesce }
    }

    /// Events with their kinds and names.
    fn reported(events: &[Event]) -> Vec<String> {
        let word = |event: &Event| match event {
            Event::Members { kind, members } => {
                let names: Vec<_> = members.iter().map(|member| member.name.to_string()).collect();
                format!("{} {}", kind.as_str(), names.join(","))
            }
            Event::User { ltime, name, payload, .. } => format!("{name} {ltime} {payload:?}"),
            Event::Query { name, .. } => format!("query {name}"),
        };
        events.iter().map(word).collect()
    }

    #[test]
    fn member_events_are_reported_after_the_quiet_period() {
        let mut coalescer = Coalescer::default();
        assert_eq!(coalescer.delay(at(0), member("a", MemberEventKind::Join)), None);
        assert_eq!(coalescer.delay(at(90), member("b", MemberEventKind::Join)), None);
        assert_eq!(coalescer.deadline(), Some(at(190)));
        assert_eq!(coalescer.due(at(189)), []);
        assert_eq!(reported(&coalescer.due(at(190))), ["member-join a,b"]);
        assert_eq!(coalescer.deadline(), None);
    }

    #[test]
    fn frequent_changes_delay_member_events_by_a_second_at_most() {
        let mut coalescer = Coalescer::default();
        (0..=19).for_each(|n| assert_eq!(coalescer.delay(at(n * 50), member("a", MemberEventKind::Update)), None));
        assert_eq!(coalescer.deadline(), Some(at(1000)));
        assert_eq!(reported(&coalescer.due(at(1000))), ["member-join a"]);
    }

    #[test]
    fn only_an_update_is_reported_twice_in_a_row() {
        let mut coalescer = Coalescer::default();
        let mut run = |kinds: &[MemberEventKind]| {
            kinds.iter().for_each(|kind| assert_eq!(coalescer.delay(at(0), member("a", *kind)), None));
            reported(&coalescer.due(at(5000)))
        };

        assert_eq!(run(&[MemberEventKind::Join]), ["member-join a"]);
        assert_eq!(run(&[MemberEventKind::Failed, MemberEventKind::Join]), [""; 0]);
        assert_eq!(run(&[MemberEventKind::Update]), ["member-update a"]);
        assert_eq!(run(&[MemberEventKind::Update]), ["member-update a"]);

        for gone in [MemberEventKind::Failed, MemberEventKind::Leave] {
            assert_eq!(run(&[gone]), [format!("{} a", gone.as_str())]);
            // The member has returned, and then changed its tags.
            assert_eq!(run(&[MemberEventKind::Join, MemberEventKind::Update]), ["member-join a"]);
            assert_eq!(run(&[MemberEventKind::Update]), ["member-update a"]);
        }

        assert_eq!(run(&[MemberEventKind::Reap]), ["member-reap a"]);
        assert_eq!(run(&[MemberEventKind::Join]), ["member-join a"]);
    }

    #[test]
    fn a_member_that_returns_changed_is_reported() {
        let mut coalescer = Coalescer::default();
        let mut run = |events: &[(MemberEventKind, u8, u16)]| {
            for (kind, tag, port) in events {
                let record = Record { name: "a".into(), meta: vec![*tag], port: *port, ..Record::default() };
                let members = vec![Member { record: record.into(), ..Member::default() }];
                assert_eq!(coalescer.delay(at(0), Event::Members { kind: *kind, members }), None);
            }

            let due = coalescer.due(at(5000));
            let describe = |event: &Event| match event {
                Event::Members { kind, members } => {
                    let tags_and_ports: Vec<_> =
                        members.iter().map(|member| (member.meta.clone(), member.port)).collect();
                    format!("{} {tags_and_ports:?}", kind.as_str())
                }
                event => panic!("{event:?}"),
            };
            due.iter().map(describe).collect::<Vec<_>>()
        };

        assert_eq!(run(&[(MemberEventKind::Join, 1, 1)]), ["member-join [([1], 1)]"]);
        for gone in [MemberEventKind::Failed, MemberEventKind::Leave] {
            assert_eq!(run(&[(gone, 1, 1), (MemberEventKind::Join, 2, 1)]), ["member-update [([2], 1)]"]);
            assert_eq!(run(&[(gone, 2, 1), (MemberEventKind::Join, 2, 2)]), ["member-update [([2], 2)]"]);
            // An event is reported once.
            assert_eq!(run(&[(gone, 2, 2), (MemberEventKind::Join, 2, 2)]), [""; 0]);
            assert_eq!(run(&[(gone, 2, 2)]), [format!("{} [([2], 2)]", gone.as_str())]);
            // The member was alive between the two events.
            assert_eq!(run(&[(MemberEventKind::Join, 3, 2), (gone, 3, 2)]), [format!("{} [([3], 2)]", gone.as_str())]);
            assert_eq!(run(&[(MemberEventKind::Join, 3, 2), (gone, 3, 2)]), [""; 0]);
            assert_eq!(run(&[(MemberEventKind::Join, 1, 1)]), ["member-join [([1], 1)]"]);
        }
    }

    #[test]
    fn only_the_newest_user_events_of_each_name_are_reported() {
        let mut coalescer = Coalescer::default();
        for event in [user("a", 2, 1, true), user("a", 1, 2, true), user("b", 1, 3, true), user("a", 2, 4, true)] {
            assert_eq!(coalescer.delay(at(0), event), None);
        }
        assert_eq!(reported(&coalescer.due(at(1000))), ["a 2 [1]", "a 2 [4]", "b 1 [3]"]);
        assert_eq!(coalescer.delay(at(1000), user("a", 3, 5, true)), None);
        assert_eq!(reported(&coalescer.due(at(2000))), ["a 3 [5]"]);
    }

    #[test]
    fn events_that_are_not_coalesced_are_reported_at_once() {
        let mut coalescer = Coalescer::default();
        assert_eq!(coalescer.delay(at(0), user("a", 1, 1, false)), Some(user("a", 1, 1, false)));
        let query =
            Event::Query { key: 1, until: at(1), ltime: 1, name: "q".into(), payload: vec![], from: "a".into() };
        assert_eq!(coalescer.delay(at(0), query.clone()), Some(query));
        assert_eq!(coalescer.deadline(), None);
    }

    #[test]
    fn delayed_events_are_bounded() {
        let mut coalescer = Coalescer::default();
        (0..=MAX_DELAYED_EVENTS).for_each(|n| assert_eq!(coalescer.delay(at(1), user("a", 1, n as u8, true)), None));
        assert_eq!(coalescer.deadline(), Some(at(1)));
        assert_eq!(coalescer.due(at(1)).len(), MAX_DELAYED_EVENTS + 1);
    }

    #[test]
    fn flush_returns_all_delayed_events() {
        let mut coalescer = Coalescer::default();
        assert_eq!(coalescer.delay(at(0), member("a", MemberEventKind::Join)), None);
        assert_eq!(coalescer.delay(at(0), user("a", 1, 1, true)), None);
        assert_eq!(reported(&coalescer.flush()), ["member-join a", "a 1 [1]"]);
        assert_eq!(coalescer.deadline(), None);
        assert_eq!(coalescer.flush().len(), 0);
    }
}
