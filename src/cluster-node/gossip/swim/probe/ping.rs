//! Acks pings, and relays indirect pings for other members.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;

use crate::Name;
use crate::swim::event::Warning;
use crate::swim::machine::{Context, Swim};
use crate::wire::message::{Ack, IndirectPing, Message, Nack, Ping, PingSource};
use base::{Rng, Time};

/// Maximum number of pending indirect pings that this node relays.
const MAX_PENDING_RELAYS: usize = 1024;

/// The requester of an indirect ping, which waits for the target's ack.
#[derive(Clone, Debug)]
struct Relay {
    to: SocketAddr,
    node: Option<Name>,
    seq: u32,
    nack: bool,
}

/// The pending indirect pings that this node relays.
#[derive(Clone, Debug, Default)]
pub(in crate::swim) struct Relays {
    waiting: HashMap<u32, Relay>,
    /// The deadline of each ping. All have the same timeout, so the queue is sorted. Acked pings may still be listed.
    deadlines: VecDeque<(Time, u32)>,
}

impl Relays {
    pub fn deadline(&self) -> Option<Time> {
        self.deadlines.front().map(|(at, _)| *at)
    }

    /// Removes the ping to which this ack belongs, and returns it.
    fn take_acked(&mut self, seq: u32) -> Option<Relay> {
        let relay = self.waiting.remove(&seq)?;
        while self.deadlines.front().is_some_and(|(_, seq)| !self.waiting.contains_key(seq)) {
            self.deadlines.pop_front();
        }
        Some(relay)
    }

    /// Removes a ping that has timed out, and returns it.
    fn take_expired(&mut self, now: Time) -> Option<Relay> {
        while let Some((at, seq)) = self.deadlines.front().copied() {
            if at > now {
                return None;
            }
            self.deadlines.pop_front();
            if let Some(relay) = self.waiting.remove(&seq) {
                return Some(relay);
            }
        }
        None
    }
}

impl Swim {
    /// Acks a ping to this node. If the sender is marked dead or left, it also gets a dead notice, which it can refute.
    pub(in crate::swim) fn handle_ping(&mut self, cx: &mut Context, from: SocketAddr, ping: Ping) {
        let Ping { seq, node, source } = ping;
        if !self.is_me(&node) {
            return self.warn(Warning::Misdirected { from, node });
        }
        self.record_origin(cx, from, source.as_ref());
        self.evidence.pinged(cx.now, self.config.profile.probe_interval);
        let (to, name) = ack_destination(from, source);
        let payload = cx.delegate.ack_payload();
        self.send_message(cx, to, name.as_ref(), &Message::Ack(Ack { seq, payload }));
        if let Some(name) = name {
            self.answer_gone_member(cx, to, &name);
        }
    }

    /// Pings a node on behalf of another member.
    pub(in crate::swim) fn handle_indirect_ping(&mut self, cx: &mut Context, from: SocketAddr, ping: IndirectPing) {
        let IndirectPing { seq, target, port, node, nack, source } = ping;
        let Some((my_port, my_source)) = self.me().map(|me| (me.port, source_of(me))) else { return };
        let Some(target_address) = target.socket(if port == 0 { my_port } else { port }) else { return };
        if self.relays.deadlines.len() >= MAX_PENDING_RELAYS {
            return self.warn(Warning::TooManyRelays);
        }
        self.record_origin(cx, from, source.as_ref());
        let (to, name) = ack_destination(from, source);

        let own_seq = self.unused_seq(cx.rng);
        self.relays.waiting.insert(own_seq, Relay { to, node: name, seq, nack });
        self.relays.deadlines.push_back((cx.now + self.config.profile.probe_timeout, own_seq));

        let ping = Ping { seq: own_seq, node: node.clone(), source: Some(my_source) };
        self.send_message(cx, target_address, Some(&node), &Message::Ping(ping));
        self.ping_origin(&node, own_seq);
    }

    /// Forwards an ack to the member that requested the ping.
    pub(in crate::swim) fn relay(&mut self, cx: &mut Context, seq: u32) {
        if let Some(relay) = self.relays.take_acked(seq) {
            let ack = Message::Ack(Ack { seq: relay.seq, payload: Vec::new() });
            self.send_message(cx, relay.to, relay.node.as_ref(), &ack);
            if let Some(name) = &relay.node {
                self.send_to_origin(name, &[ack]);
            }
        }
    }

    /// Expires the indirect pings that have timed out. A requester that asked for nacks gets one.
    pub(in crate::swim) fn end_relays(&mut self, cx: &mut Context) {
        while let Some(relay) = self.relays.take_expired(cx.now) {
            if relay.nack {
                self.send_message(cx, relay.to, relay.node.as_ref(), &Message::Nack(Nack { seq: relay.seq }));
            }
        }
    }

    /// Returns an unused sequence number. It is random, so that an attacker cannot forge the ack of a dead member.
    pub(in crate::swim) fn unused_seq(&self, rng: &mut dyn Rng) -> u32 {
        let taken =
            |seq| self.relays.waiting.contains_key(&seq) || self.probe.as_ref().is_some_and(|probe| probe.is(seq));
        let mut seq = rng.next() as u32;
        while taken(seq) {
            seq = seq.wrapping_add(1);
        }
        seq
    }

    /// Whether a ping is for this node: it names this node, or none.
    fn is_me(&self, name: &Name) -> bool {
        name.is_empty() || self.me().is_some_and(|me| me.name == *name)
    }
}

/// This node's address and name, as the source of a ping.
pub(in crate::swim) fn source_of(me: &crate::swim::Record) -> PingSource {
    PingSource { addr: me.addr.clone(), port: me.port, node: me.name.clone() }
}

/// The receiver of an ack: its address and, if the ping has one, its name.
fn ack_destination(from: SocketAddr, source: Option<PingSource>) -> (SocketAddr, Option<Name>) {
    let Some(source) = source else { return (from, None) };
    let to = if source.port == 0 { None } else { source.addr.socket(source.port) };
    (to.unwrap_or(from), Some(source.node))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use super::MAX_PENDING_RELAYS;
    use crate::swim::test_support::{Fixture, PORT, address_of, alive};
    use crate::swim::{Event, Warning};
    use crate::wire::message::{Ack, Addr, IndirectPing, Message, Nack, Ping, PingSource};

    fn source(name: &str) -> Option<PingSource> {
        Some(PingSource { addr: alive(name, 1).addr, port: PORT, node: name.into() })
    }

    fn indirect(seq: u32) -> Message {
        let target = alive("c", 1).addr;
        let node = "c".into();
        Message::IndirectPing(IndirectPing { seq, target, port: PORT, node, nack: true, source: source("b") })
    }

    #[test]
    fn a_ping_is_answered_to_its_source() {
        let mut fixture = Fixture::among(&["b"]);
        let there: SocketAddr = "192.0.2.7:77".parse().expect("an address");

        for (node, source, to) in [
            ("me", None, there),
            ("", None, there),
            ("me", source("b"), address_of("b")),
            ("me", Some(PingSource { port: 0, ..source("b").expect("some") }), there),
            ("me", Some(PingSource { addr: Addr(vec![1]), ..source("b").expect("some") }), there),
        ] {
            fixture.receive_from(there, Message::Ping(Ping { seq: 7, node: node.into(), source }));
            assert_eq!(fixture.sent(), [(to, vec![Message::Ack(Ack { seq: 7, payload: b"coordinate".to_vec() })])]);
        }

        fixture.receive_from(there, Message::Ping(Ping { seq: 7, node: "you".into(), source: None }));
        assert_eq!(fixture.warnings(), [Warning::Misdirected { from: there, node: "you".into() }]);
    }

    #[test]
    fn broadcasts_are_piggybacked_only_on_acks_to_members() {
        let mut fixture = Fixture::among(&["b"]);
        fixture.receive(Message::Alive(alive("d", 1)));
        fixture.receive(Message::Ping(Ping { seq: 1, node: "me".into(), source: source("b") }));
        let sent = fixture.sent();
        assert!(matches!(&sent[0].1[..], [Message::Ack(_), Message::Alive(_)]), "{sent:?}");

        // An unknown sender, and one that claims to be b.
        let elsewhere = PingSource { port: 1, ..source("b").expect("some") };
        for source in [None, source("x"), Some(elsewhere)] {
            fixture.receive(Message::Ping(Ping { seq: 1, node: "me".into(), source }));
            let sent = fixture.sent();
            assert!(matches!(&sent[0].1[..], [Message::Ack(_)]), "{sent:?}");
        }

        assert_eq!(fixture.swim.queue.len(), 1);
    }

    #[test]
    fn the_ack_of_an_indirect_ping_is_forwarded() {
        let mut fixture = Fixture::among(&["b", "c"]);
        fixture.receive(indirect(7));
        let sent = fixture.sent();

        let [(to, messages)] = &sent[..] else { panic!("{sent:?}") };
        let [Message::Ping(ping)] = &messages[..] else { panic!("{messages:?}") };
        assert_eq!(*to, address_of("c"));
        assert_eq!(&ping.node, &"c".into());
        assert_eq!(ping.source.as_ref().map(|source| source.node.clone()), Some("me".into()));

        for _ in 0..2 {
            fixture.receive_from(address_of("c"), Message::Ack(Ack { seq: ping.seq, payload: b"coordinate".to_vec() }));
        }
        // Forwarded once, with the sequence number of the member that requested the ping.
        assert_eq!(fixture.sent(), [(address_of("b"), vec![Message::Ack(Ack { seq: 7, payload: Vec::new() })])]);
        assert_eq!(fixture.swim.relays.deadline(), None);
    }

    #[test]
    fn a_nack_is_sent_if_requested() {
        for nack in [true, false] {
            let mut fixture = Fixture::among(&["b", "c"]);
            let Message::IndirectPing(ping) = indirect(7) else { unreachable!() };
            fixture.receive(Message::IndirectPing(IndirectPing { nack, ..ping }));
            fixture.sent();

            fixture.now += Duration::from_millis(500);
            fixture.swim.probe_at = fixture.now + Duration::from_secs(1);
            fixture.handle(Event::Tick);

            let nacks = if nack { vec![(address_of("b"), vec![Message::Nack(Nack { seq: 7 })])] } else { Vec::new() };
            assert_eq!(fixture.sent(), nacks);
        }
    }

    #[test]
    fn port_0_stands_for_the_own_port() {
        let mut fixture = Fixture::among(&["b", "c"]);
        let Message::IndirectPing(ping) = indirect(7) else { unreachable!() };
        fixture.receive(Message::IndirectPing(IndirectPing { port: 0, ..ping.clone() }));
        assert_eq!(fixture.sent()[0].0, address_of("c"));
        fixture.receive(Message::IndirectPing(IndirectPing { target: Addr(Vec::new()), ..ping }));
        assert_eq!(fixture.sent(), []);
    }

    #[test]
    fn a_flood_of_indirect_pings_is_bounded() {
        let mut fixture = Fixture::among(&["b", "c"]);
        (0..100_000).for_each(|seq| fixture.receive(indirect(seq)));
        assert_eq!(fixture.swim.relays.waiting.len(), MAX_PENDING_RELAYS);
        assert_eq!(fixture.sent().len(), MAX_PENDING_RELAYS);
        fixture.now += Duration::from_millis(500);
        fixture.handle(Event::Tick);
        assert_eq!(fixture.swim.relays.waiting.len(), 0);
        assert_eq!(fixture.swim.relays.deadlines.len(), 0);
    }
}
