//! Keeps a member alive if its detour (see [`Detours`](crate::Detours)) is blocked, but its own pings still arrive.
//!
//! The source address of such a ping is the member's *origin*: behind NAT, the mapping that its router keeps open.
//! Messages are copied to the origin only after a missed ack, so there is no extra traffic while the detour works.
//!
//! A member's ping also shows when the member has restarted at another address. This node then *challenges* the member:
//! it suspects the member's old address.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::machine::Context;
use super::probe::ping::source_of;
use super::{State, Swim};
use crate::Name;
use crate::wire::message::{Message, Ping, PingSource, Suspect};
use base::Time;

/// All members together challenge one name about once in this many probe intervals.
const CHALLENGE_PROBES: u32 = 20;

/// When this node last challenged each member that has a detour.
pub(super) type Challenges = BTreeMap<Name, Time>;

/// The origins of the members that have a detour.
pub(super) type Origins = BTreeMap<Name, SocketAddr>;

impl Swim {
    /// Records that a ping with this `source` has come from the address `from`.
    pub(super) fn record_origin(&mut self, cx: &mut Context, from: SocketAddr, source: Option<&PingSource>) {
        let Some(source) = source else { return };
        if !self.detours.0.contains_key(&source.node) {
            return;
        }
        let Some(member) = self.member(&source.node) else { return };
        if member.socket() != source.addr.socket(source.port) {
            // The member has returned at another address, which is accepted only after the old one has failed.
            self.origins.remove(&source.node);
            self.challenge(cx, &source.node);
        } else if self.route(member) != Some(from) {
            self.origins.insert(source.node.clone(), from);
        }
    }

    /// Suspects a member whose name is in use at another address. Probes would not find out that the old address is
    /// dead: they take the detour, which also leads to the member at its new address. Only a node at the listed address
    /// can refute the suspicion.
    fn challenge(&mut self, cx: &mut Context, name: &Name) {
        let Some((state, incarnation)) = self.member(name).map(|one| (one.state, one.incarnation)) else { return };
        if state == State::Alive {
            let pause = self.config.profile.probe_interval * CHALLENGE_PROBES * self.table.present_others() as u32;
            if self.challenges.get(name).is_some_and(|last| cx.now.since(*last) < pause) {
                return;
            }
            self.challenges.insert(name.clone(), cx.now);
        }
        self.suspect(cx, Suspect { incarnation, node: name.clone(), from: self.my_name() });
    }

    /// Pings a member at its origin, if it has one. A suspected member also gets the suspect message, because only the
    /// member itself can refute the suspicion.
    pub(super) fn ping_origin(&mut self, name: &Name, seq: u32) {
        let Some(member) = self.member(name) else { return };
        let Some(me) = self.me() else { return };

        let mut messages = vec![Message::Ping(Ping { seq, node: name.clone(), source: Some(source_of(me)) })];
        if member.state == State::Suspect {
            let suspect = Suspect { incarnation: member.incarnation, node: name.clone(), from: me.name.clone() };
            messages.push(Message::Suspect(suspect));
        }
        self.send_to_origin(name, &messages);
    }

    /// Sends messages to the origin of a member, if it has one.
    pub(super) fn send_to_origin(&mut self, name: &Name, messages: &[Message]) {
        if let Some(&origin) = self.origins.get(name) {
            self.send(origin, None, messages.iter().map(Message::encode).collect());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use crate::Detours;
    use crate::swim::test_support::{Fixture, PORT, alive, suspect};
    use crate::swim::{Event, State};
    use crate::wire::message::{Ack, Alive, IndirectPing, Message, Ping, PingSource};

    fn origin(name: &str) -> SocketAddr {
        SocketAddr::from(([203, 0, 113, name.as_bytes()[0]], 40_000))
    }

    /// The source of a ping by `name`, which has the address of `place`.
    fn source(name: &str, place: &str) -> Option<PingSource> {
        Some(PingSource { addr: alive(place, 1).addr, port: PORT, node: name.into() })
    }

    fn ping(fixture: &mut Fixture, name: &str, place: &str) {
        fixture
            .receive_from(origin(name), Message::Ping(Ping { seq: 1, node: "me".into(), source: source(name, place) }));
    }

    /// A node that has detours to these members, and a ping from each.
    fn behind_nat(names: &[&str]) -> Fixture {
        let mut fixture = Fixture::among(names);
        let detour = |name: &&str| ((*name).into(), [10, 42, 0, name.as_bytes()[0]].into());
        fixture.swim.set_detours(Detours(names.iter().map(detour).collect()));
        names.iter().for_each(|name| ping(&mut fixture, name, name));
        fixture.reset();
        fixture
    }

    /// Takes the pending actions, and returns the messages to the origin of `name`.
    fn sent_to(fixture: &mut Fixture, name: &str) -> Vec<Message> {
        fixture.sent().into_iter().filter(|(to, _)| *to == origin(name)).flat_map(|(_, messages)| messages).collect()
    }

    /// Lets `b` answer only at its origin for some seconds. Returns its state then.
    fn state_after(mut fixture: Fixture, seconds: u64) -> Option<(State, u32)> {
        for _ in 0..10 * seconds {
            fixture.now += Duration::from_millis(100);
            fixture.handle(Event::Tick);
            for message in sent_to(&mut fixture, "b") {
                match message {
                    Message::Ping(Ping { seq, .. }) => fixture.receive(Message::Ack(Ack { seq, payload: Vec::new() })),
                    Message::Suspect(suspect) => fixture.receive(Message::Alive(alive("b", suspect.incarnation + 1))),
                    other => panic!("{other:?}"),
                }
            }
        }
        fixture.state("b")
    }

    #[test]
    fn a_member_with_a_blocked_detour_stays_alive_and_can_refute_a_suspicion() {
        assert_eq!(state_after(behind_nat(&["b"]), 60), Some((State::Alive, 1)));
        let mut suspected = behind_nat(&["b"]);
        suspected.receive(suspect("b", 1, "x"));
        assert_eq!(state_after(suspected, 60), Some((State::Alive, 2)));
    }

    #[test]
    fn an_origin_is_forgotten_when_the_detour_is_removed_or_the_member_moves() {
        let mut plain = behind_nat(&["b"]);
        let mut moved = behind_nat(&["b"]);
        plain.swim.set_detours(Detours::default());
        ping(&mut plain, "b", "b");
        ping(&mut moved, "b", "z");
        assert_eq!([plain, moved].map(|fixture| state_after(fixture, 10)), [Some((State::Dead, 1)); 2]);
    }

    #[test]
    fn a_ping_from_another_address_starts_a_suspicion_that_only_the_listed_address_refutes() {
        let mut fixture = behind_nat(&["b"]);
        ping(&mut fixture, "b", "z");
        fixture.receive(Message::Alive(Alive { node: "b".into(), ..alive("z", 2) }));
        assert_eq!(fixture.state("b"), Some((State::Suspect, 1)));
        fixture.receive(Message::Alive(alive("b", 2)));
        for (seconds, state) in [(19, State::Alive), (1, State::Suspect)] {
            fixture.now += Duration::from_secs(seconds);
            ping(&mut fixture, "b", "z");
            assert_eq!(fixture.state("b"), Some((state, 2)));
        }
    }

    #[test]
    fn an_indirect_ping_passes_between_two_origins() {
        let mut fixture = behind_nat(&["b", "c"]);
        let target = alive("c", 1).addr;
        let node = "c".into();
        let source = source("b", "b");
        let request = IndirectPing { seq: 7, target, port: PORT, node, nack: true, source };
        fixture.receive_from(origin("b"), Message::IndirectPing(request));
        let [Message::Ping(Ping { seq, .. })] = sent_to(&mut fixture, "c")[..] else { panic!("not one ping") };
        fixture.receive(Message::Ack(Ack { seq, payload: Vec::new() }));
        assert_eq!(sent_to(&mut fixture, "b"), [Message::Ack(Ack { seq: 7, payload: Vec::new() })]);
    }
}
