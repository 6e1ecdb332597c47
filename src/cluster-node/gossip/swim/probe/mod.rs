//! Probes one member after another: first directly, then through other members and over TCP.

pub(super) mod awareness;
pub(super) mod ping;
pub(super) mod refused_connections;

use super::event::{Action, Outcome, ProbeId, Warning};
use super::machine::{Context, Swim};
use super::member::State;
use super::member_table::Retention;
use crate::Name;
use crate::wire::message::{Ack, IndirectPing, Message, Nack, Ping, Suspect};
use base::Time;
use ping::source_of;
use refused_connections::ack_grace_period;

/// The first protocol version that answers pings over TCP.
const MIN_TCP_PING_VERSION: u8 = 3;
/// The first protocol version that sends nacks.
const MIN_NACK_VERSION: u8 = 4;

/// The probe in progress. There is at most one.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    seq: u32,
    /// The probed member, and its incarnation at the start of the probe.
    node: Name,
    incarnation: u32,
    sent: Time,
    stage: Stage,
    /// The deadline of the whole probe, including the indirect stage.
    until: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Only the target was pinged. Indirect pings follow at `until`.
    Direct { until: Time },
    /// Indirect pings were requested, and a TCP ping may be in progress. `stream` is the result of that ping, and
    /// `Silent` until there is one.
    Indirect { nacks_wanted: u32, nacks: u32, stream: Outcome },
}

impl Probe {
    /// Whether the probe has this sequence number.
    pub fn is(&self, seq: u32) -> bool {
        self.seq == seq
    }

    /// Whether only the direct ping was sent so far.
    pub fn is_direct(&self) -> bool {
        matches!(self.stage, Stage::Direct { .. })
    }

    /// The name of the probed member.
    pub fn node(&self) -> &Name {
        &self.node
    }

    pub fn deadline(&self) -> Time {
        match self.stage {
            Stage::Direct { until } => until.min(self.until),
            Stage::Indirect { .. } => self.until,
        }
    }
}

impl Swim {
    /// Pings the next member.
    pub(super) fn start_probe(&mut self, cx: &mut Context) {
        let profile = self.config.profile;
        let dead = profile.gossip_to_the_dead;
        let keep =
            Retention { dead, left: self.config.tombstone.max(dead), is_listed: &|name| cx.delegate.lists(name) };
        let Some(slot) = self.table.next_to_probe(cx.now, keep, cx.rng) else { return };
        let Some(target) = self.table.get(slot).cloned() else { return };
        let Some(to) = self.route(&target) else { return };
        let Some(source) = self.me().map(|me| source_of(me)) else { return };

        let seq = self.unused_seq(cx.rng);
        self.congestion.request_sent(cx.now, seq);

        // Under congestion the probe waits longer for the direct ack: 1.5 times the measured round trip. Indirect pings
        // and the TCP ping would only wait in the same full queue, and make it longer. The whole probe gets 1.5 times
        // that again, but no more than the longest probe of an unhealthy node.
        let max_probe_time = profile.probe_interval * profile.awareness_limit;
        let max_ack_time = max_probe_time * 2 / 3;
        let congested_ack_time = (self.congestion.round_trip(cx.now) * 3 / 2).min(max_ack_time);
        let congested_probe_time = congested_ack_time * 3 / 2;
        self.probe = Some(Probe {
            seq,
            node: target.name.clone(),
            incarnation: target.incarnation,
            sent: cx.now,
            stage: Stage::Direct { until: cx.now + profile.probe_timeout.max(congested_ack_time) },
            until: cx.now + self.awareness.scale_timeout(profile.probe_interval).max(congested_probe_time),
        });

        let from = source.node.clone();
        let ping = Message::Ping(Ping { seq, node: target.name.clone(), source: Some(source) });
        if target.state == State::Alive {
            let mut first = vec![ping.encode()];
            first.extend(self.dead_notices_for_ping(cx));
            let parts = self.fill(cx, first);
            return self.send(to, None, parts);
        }

        // The target is suspected. The suspect message goes with the ping, so that the target can refute it.
        let suspect = Suspect { incarnation: target.incarnation, node: target.name.clone(), from };
        let parts = vec![ping.encode(), Message::Suspect(suspect).encode()];
        self.send(to, Some(target.protocol_max()), parts);
    }

    /// Starts the next stage of the probe, or ends it, if its deadline has passed.
    pub(super) fn advance_probe(&mut self, cx: &mut Context) {
        if let Some(Probe { stage: Stage::Direct { until }, .. }) = self.probe
            && until <= cx.now
        {
            self.probe_indirectly(cx);
        }
        if self.probe.as_ref().is_some_and(|probe| probe.until <= cx.now)
            && let Some(probe) = self.probe.take()
        {
            self.finish_probe(cx, probe);
        }
    }

    /// Requests indirect pings of the target from other members, and pings it over TCP.
    pub(super) fn probe_indirectly(&mut self, cx: &mut Context) {
        let Some(Probe { seq, node: name, until, .. }) = self.probe.clone() else { return };
        self.congestion.request_sent(cx.now, seq);
        self.ping_origin(&name, seq);

        let target_slot = self.table.find(&name);
        let target = target_slot.and_then(|slot| self.table.get(slot)).map(|member| member.record.clone());
        let mut nacks_wanted = 0;
        if let Some(target) = target
            && let Some(source) = self.me().map(|me| source_of(me))
        {
            for slot in self.table.pick_alive(self.config.profile.indirect_checks, cx.rng, target_slot) {
                let Some(peer) = self.table.get(slot).map(|peer| peer.record.clone()) else { continue };
                let Some(to) = peer.socket() else { continue };
                let nack = peer.protocol_max() >= MIN_NACK_VERSION;
                if nack {
                    nacks_wanted += 1;
                }
                let addr = target.addr.clone();
                let port = target.port;
                let source = Some(source.clone());
                let ping = IndirectPing { seq, target: addr, port, node: name.clone(), nack, source };
                self.send_message(cx, to, Some(&peer.name), &Message::IndirectPing(ping));
            }

            if target.protocol_max() >= MIN_TCP_PING_VERSION
                && let Some(to) = self.route(&target)
            {
                let ping = Ping { seq, node: name, source: Some(source) };
                self.act(Action::StreamPing { probe: ProbeId(seq), to, ping, deadline: until });
            }
        }

        if let Some(probe) = &mut self.probe {
            probe.stage = Stage::Indirect { nacks_wanted, nacks: 0, stream: Outcome::Silent };
        }
    }

    /// Finishes a probe without an ack over UDP: the target is suspected, unless it acked over TCP.
    fn finish_probe(&mut self, cx: &mut Context, probe: Probe) {
        let missing_nacks = match probe.stage {
            Stage::Indirect { stream: Outcome::Answered, .. } => {
                self.awareness.improve();
                self.evidence.answered_over_tcp(&probe.node);
                return self.warn(Warning::OnlyStreams(probe.node));
            }
            Stage::Indirect { stream: Outcome::Refused, .. } => {
                if let Some(slot) = self.table.find(&probe.node) {
                    self.refusals.ended(probe.seq, slot);
                }
                0
            }
            Stage::Indirect { nacks_wanted, nacks, stream: Outcome::Silent } if nacks_wanted > 0 => {
                nacks_wanted.saturating_sub(nacks)
            }
            // No nack was requested: the failed probe counts as one missing nack.
            Stage::Indirect { stream: Outcome::Silent, .. } | Stage::Direct { .. } => 1,
        };

        // Missing nacks mean that this node's own connectivity is bad. A refused connection proves that it is good.
        self.awareness.worsen(missing_nacks);
        let from = self.my_name();
        self.suspect(cx, Suspect { incarnation: probe.incarnation, node: probe.node, from });
    }

    /// Handles an ack: it finishes this node's probe, or is forwarded to the requester of an indirect ping.
    pub(super) fn handle_ack(&mut self, cx: &mut Context, ack: &Ack) {
        self.congestion.answered(cx.now, ack.seq, self.config.profile.latest_answer());
        let Some(probe) = self.probe.take_if(|probe| probe.is(ack.seq)) else {
            if self.refusals.late_ack(ack.seq) {
                return;
            }
            return self.relay(cx, ack.seq);
        };

        self.evidence.answered_over_udp(&probe.node);
        self.awareness.improve();
        match probe.stage {
            Stage::Direct { .. } => {
                cx.delegate.ping_complete(cx.now, &probe.node, cx.now.since(probe.sent), &ack.payload);
            }
            Stage::Indirect { stream: Outcome::Refused, .. } => {
                if let Some(slot) = self.table.find(&probe.node) {
                    self.refusals.distrust(slot);
                }
            }
            Stage::Indirect { .. } => {}
        }
    }

    /// Counts a nack: another member has pinged the probed one and got no ack.
    pub(super) fn handle_nack(&mut self, now: Time, nack: Nack) {
        self.congestion.answered(now, nack.seq, self.config.profile.latest_answer());
        if let Some(Probe { seq, stage: Stage::Indirect { nacks, .. }, .. }) = &mut self.probe
            && *seq == nack.seq
        {
            *nacks = nacks.saturating_add(1);
        }
    }

    /// Handles the result of a ping over TCP. A refused connection shortens the probe: only an ack could still prove
    /// that the member is alive, and it would arrive soon.
    pub(super) fn handle_stream_ping(&mut self, now: Time, id: ProbeId, outcome: Outcome) {
        let Some(Probe { seq, node, stage: Stage::Indirect { stream, .. }, until, .. }) = &mut self.probe else {
            return;
        };
        if *seq != id.0 {
            return;
        }
        let Some(slot) = self.table.find(node) else { return };

        match outcome {
            Outcome::Answered => self.refusals.forget(slot),
            Outcome::Refused if self.refusals.is_trusted(slot) => {
                *until = (*until).min(now + ack_grace_period(&self.config.profile));
            }
            Outcome::Refused | Outcome::Silent => return,
        }
        *stream = outcome;
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use crate::swim::test_support::{Fixture, address_of, alive, dead, suspect};
    use crate::swim::{Action, Event, Outcome, State, Warning};
    use crate::wire::message::{Ack, Alive, IndirectPing, Message, Nack, Ping};
    use base::Time;

    fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Ticks until a ping is sent, and returns its receiver and sequence number.
    fn until_ping(fixture: &mut Fixture) -> (SocketAddr, u32) {
        loop {
            fixture.now = fixture.now.max(fixture.deadline().expect("something is due"));
            fixture.handle(Event::Tick);
            for (to, messages) in fixture.sent() {
                if let Some(Message::Ping(ping)) = messages.first() {
                    return (to, ping.seq);
                }
            }
        }
    }

    fn ack(fixture: &mut Fixture, seq: u32) {
        fixture.receive(Message::Ack(Ack { seq, payload: b"there".to_vec() }));
    }

    type Asked = Vec<(SocketAddr, IndirectPing)>;
    type Stream = Option<(super::ProbeId, Ping, Time)>;

    /// The requests to other members after an unanswered ping.
    fn indirect(fixture: &mut Fixture) -> (Asked, Stream) {
        fixture.now += millis(500);
        fixture.handle(Event::Tick);
        let mut asked = Vec::new();
        let mut stream = None;
        for action in fixture.actions() {
            match action {
                Action::Send { to, parts, .. } => {
                    if let Ok(Message::IndirectPing(ping)) = Message::decode(&parts[0]) {
                        asked.push((to, ping));
                    }
                }
                Action::StreamPing { probe, ping, deadline, .. } => stream = Some((probe, ping, deadline)),
                _ => {}
            }
        }
        (asked, stream)
    }

    #[test]
    fn every_member_is_pinged_in_turn_one_an_interval() {
        let mut fixture = Fixture::among(&["b", "c", "d"]);
        let mut pinged = Vec::new();

        for _ in 0..3 {
            let (to, seq) = until_ping(&mut fixture);
            fixture.now += millis(3);
            ack(&mut fixture, seq);
            pinged.push((fixture.now, to));
        }

        assert_eq!(pinged[2].0.since(pinged[0].0), millis(2000));
        let mut targets: Vec<_> = pinged.iter().map(|(_, to)| *to).collect();
        targets.sort();
        assert_eq!(targets, [address_of("b"), address_of("c"), address_of("d")]);

        let (_, trip, payload) = &fixture.delegate.trips[0];
        assert_eq!(fixture.delegate.trips.len(), 3);
        assert_eq!(*trip, millis(3));
        assert_eq!(payload.as_slice(), &b"there"[..]);
    }

    #[test]
    fn a_ping_names_its_source() {
        let mut fixture = Fixture::among(&["b"]);
        let sent = fixture.pass(millis(1000));
        let Some((_, Action::Send { to, node_pmax, parts })) = sent.first() else { panic!("a ping: {sent:?}") };
        let Ok(Message::Ping(ping)) = Message::decode(&parts[0]) else { panic!("a ping") };
        let source = ping.source.expect("a source");
        assert_eq!(*to, address_of("b"));
        assert_eq!(*node_pmax, None);
        assert_eq!(ping.node, "b".into());
        assert_eq!(source.addr.0, vec![10, 0, 0, 1]);
        assert_eq!(source.port, 7946);
        assert_eq!(source.node, "me".into());
    }

    #[test]
    fn a_silent_member_is_pinged_indirectly_and_over_tcp() {
        let mut fixture = Fixture::among(&["b", "c", "d", "e", "f"]);
        let (to, seq) = until_ping(&mut fixture);
        let start = fixture.now;

        let (asked, stream) = indirect(&mut fixture);
        assert_eq!(asked.len(), 3);
        for (peer, ping) in &asked {
            assert_ne!(*peer, to);
            assert_eq!(ping.seq, seq);
            assert!(ping.nack);
            assert_eq!(ping.target.socket(ping.port), Some(to));
        }

        let (_, ping, deadline) = stream.expect("a TCP ping");
        assert_eq!(ping.seq, seq);
        assert_eq!(deadline, start + millis(1000));

        // An ack through another member counts as well.
        ack(&mut fixture, seq);
        fixture.now += millis(500);
        fixture.handle(Event::Tick);
        assert!(fixture.swim.members().all(|member| member.state == State::Alive));
        assert_eq!(fixture.delegate.trips, [], "an indirect ack gives no round-trip time");
    }

    #[test]
    fn a_member_that_answers_no_probe_is_suspected() {
        let mut fixture = Fixture::among(&["b", "c", "d"]);
        let (to, seq) = until_ping(&mut fixture);
        let (asked, _) = indirect(&mut fixture);
        assert_eq!(asked.len(), 2);

        fixture.receive(Message::Nack(Nack { seq }));
        fixture.receive(Message::Nack(Nack { seq: seq.wrapping_add(1) }));
        fixture.now += millis(500);
        fixture.handle(Event::Tick);

        let target = ["b", "c", "d"].into_iter().find(|name| address_of(name) == to).expect("one of them");
        assert_eq!(fixture.state(target), Some((State::Suspect, 1)));
        let sent = fixture.sent();
        assert!(sent.iter().any(|(_, messages)| messages.contains(&suspect(target, 1, "me"))), "{sent:?}");
        assert_eq!(fixture.swim.health_score(), 1, "one of two nacks did not come");

        // A later ack changes nothing.
        ack(&mut fixture, seq);
        assert_eq!(fixture.state(target), Some((State::Suspect, 1)));
    }

    #[test]
    fn a_failed_probe_without_helpers_counts_against_this_node() {
        let mut fixture = Fixture::among(&["b"]);
        until_ping(&mut fixture);
        let (asked, _) = indirect(&mut fixture);
        assert_eq!(asked, []);

        fixture.now += millis(500);
        fixture.handle(Event::Tick);
        assert_eq!(fixture.swim.health_score(), 1);

        // From now on, the timeouts of this node are longer.
        let (_, seq) = until_ping(&mut fixture);
        let start = fixture.now;
        let (_, stream) = indirect(&mut fixture);
        assert_eq!(stream.map(|(_, _, deadline)| deadline), Some(start + millis(2000)));

        ack(&mut fixture, seq);
        assert_eq!(fixture.swim.health_score(), 0);
    }

    #[test]
    fn old_nodes_send_no_nacks_and_know_no_stream_pings() {
        let mut fixture = Fixture::among(&[]);
        for name in ["b", "c"] {
            fixture.receive(Message::Alive(Alive { vsn: vec![1, 2, 2, 2, 5, 5], ..alive(name, 1) }));
        }

        until_ping(&mut fixture);
        let (asked, stream) = indirect(&mut fixture);
        assert!(matches!(&asked[..], [(_, ping)] if !ping.nack), "{asked:?}");
        assert_eq!(stream, None);

        fixture.now += millis(500);
        fixture.handle(Event::Tick);
        assert_eq!(fixture.swim.health_score(), 1);
    }

    #[test]
    fn a_member_that_acks_only_over_tcp_stays_alive() {
        let mut fixture = Fixture::among(&["b", "c"]);
        until_ping(&mut fixture);
        let (probe, ..) = indirect(&mut fixture).1.expect("a TCP ping");
        fixture.handle(Event::StreamPinged { probe, outcome: Outcome::Answered });
        fixture
            .handle(Event::StreamPinged { probe: super::ProbeId(probe.0.wrapping_add(1)), outcome: Outcome::Answered });
        fixture.now += millis(500);
        fixture.handle(Event::Tick);
        assert!(fixture.swim.members().all(|member| member.state == State::Alive));
        let warnings = fixture.warnings();
        assert!(matches!(warnings[..], [Warning::OnlyStreams(_)]), "{warnings:?}");
    }

    /// The name of the member at this address.
    fn member_at(at: SocketAddr) -> &'static str {
        ["b", "c", "d", "e"].into_iter().find(|name| address_of(name) == at).expect("one of them")
    }

    fn end_stream_ping(fixture: &mut Fixture, probe: super::ProbeId, outcome: Outcome) {
        fixture.handle(Event::StreamPinged { probe, outcome });
    }

    #[test]
    fn a_refused_stream_leads_to_an_early_suspicion() {
        let mut fixture = Fixture::among(&["b", "c", "d"]);
        let (to, _) = until_ping(&mut fixture);
        let (probe, ..) = indirect(&mut fixture).1.expect("a TCP ping");

        end_stream_ping(&mut fixture, probe, Outcome::Refused);
        // The other members get a fifth of the probe timeout.
        assert_eq!(fixture.deadline(), Some(fixture.now + millis(100)));

        fixture.now += millis(100);
        fixture.handle(Event::Tick);
        assert_eq!(fixture.state(member_at(to)), Some((State::Suspect, 1)));
        assert_eq!(fixture.swim.health_score(), 0, "a refusal is a sign of health, whatever nacks are missing");

        // The next probe starts at its usual time.
        until_ping(&mut fixture);
        let before = fixture.now;
        assert_eq!(before.nanos() % 1_000_000_000, fixture.swim.probe_at.nanos() % 1_000_000_000);
    }

    #[test]
    fn an_ack_outweighs_a_refused_stream_also_in_later_probes() {
        let mut fixture = Fixture::among(&["b"]);
        let refuse = |fixture: &mut Fixture| {
            let (_, seq) = until_ping(fixture);
            let (probe, ..) = indirect(fixture).1.expect("a TCP ping");
            end_stream_ping(fixture, probe, Outcome::Refused);
            (seq, probe)
        };

        let (seq, _) = refuse(&mut fixture);
        fixture.now += millis(99);
        ack(&mut fixture, seq);
        fixture.now += millis(1);
        fixture.handle(Event::Tick);
        assert_eq!(fixture.state("b"), Some((State::Alive, 1)));

        // From now on the member's refusals are ignored: it is suspected only at the end of the interval.
        let (_, probe) = refuse(&mut fixture);
        assert_eq!(fixture.deadline(), Some(fixture.now + millis(500)));
        assert_eq!(fixture.pass(millis(499)).len(), 0);
        assert_eq!(fixture.state("b"), Some((State::Alive, 1)));

        // Its refusals count again once it accepts a TCP connection, or returns after a failure.
        end_stream_ping(&mut fixture, probe, Outcome::Answered);
        fixture.pass(millis(1));
        refuse(&mut fixture);
        assert_eq!(fixture.deadline(), Some(fixture.now + millis(100)));
    }

    #[test]
    fn after_a_late_ack_refused_connections_are_ignored_until_the_member_rejoins() {
        let mut fixture = Fixture::among(&["b"]);
        let (_, seq) = until_ping(&mut fixture);
        let (probe, ..) = indirect(&mut fixture).1.expect("a TCP ping");
        end_stream_ping(&mut fixture, probe, Outcome::Refused);
        fixture.pass(millis(100));
        assert_eq!(fixture.state("b"), Some((State::Suspect, 1)));

        ack(&mut fixture, seq);
        assert_eq!(fixture.state("b"), Some((State::Suspect, 1)), "only a refutation ends the suspicion");
        fixture.receive(Message::Alive(alive("b", 2)));

        fixture.reset();
        until_ping(&mut fixture);
        let (probe, ..) = indirect(&mut fixture).1.expect("a TCP ping");
        end_stream_ping(&mut fixture, probe, Outcome::Refused);
        assert_eq!(fixture.deadline(), Some(fixture.now + millis(500)));

        // A member that was gone and has returned starts afresh.
        fixture.receive(dead("b", 2, "x"));
        fixture.receive(Message::Alive(alive("b", 3)));
        fixture.pass(millis(500));
        fixture.reset();
        until_ping(&mut fixture);
        let (probe, ..) = indirect(&mut fixture).1.expect("a TCP ping");
        end_stream_ping(&mut fixture, probe, Outcome::Refused);
        assert_eq!(fixture.deadline(), Some(fixture.now + millis(100)));
    }

    #[test]
    fn port_unreachable_starts_the_indirect_pings_at_once() {
        let mut fixture = Fixture::among(&["b", "c", "d"]);
        let (to, seq) = until_ping(&mut fixture);
        fixture.handle(Event::PortUnreachable { to: address_of("e") });
        assert_eq!(fixture.actions(), [], "no probe went to that address");

        fixture.handle(Event::PortUnreachable { to });
        let actions = fixture.actions();
        let [Action::Send { .. }, Action::Send { .. }, Action::StreamPing { probe, ping, .. }] = &actions[..] else {
            panic!("{actions:?}")
        };
        assert_eq!(ping.seq, seq);
        end_stream_ping(&mut fixture, *probe, Outcome::Refused);

        // A second report changes nothing.
        fixture.handle(Event::PortUnreachable { to });
        assert_eq!(fixture.actions(), []);
        fixture.pass(millis(100));
        assert_eq!(fixture.state(member_at(to)), Some((State::Suspect, 1)));

        // The report can be forged, so it proves nothing.
        let mut fixture = Fixture::among(&["b"]);
        let (to, _) = until_ping(&mut fixture);
        fixture.handle(Event::PortUnreachable { to });
        fixture.pass(millis(999));
        assert_eq!(fixture.state("b"), Some((State::Alive, 1)));
        fixture.pass(millis(1));
        assert_eq!(fixture.state("b"), Some((State::Suspect, 1)));
    }

    #[test]
    fn a_ping_to_a_suspect_carries_the_suspicion() {
        let mut fixture = Fixture::among(&["b"]);
        fixture.receive(suspect("b", 4, "c"));
        fixture.reset();
        fixture.now = fixture.now.max(fixture.deadline().expect("a probe is due"));
        fixture.handle(Event::Tick);
        let actions = fixture.actions();
        let [Action::Send { to, node_pmax: Some(5), parts }] = &actions[..] else { panic!("{actions:?}") };
        assert_eq!(*to, address_of("b"));
        let decoded = Message::decode(&parts[0]);
        assert!(matches!(decoded, Ok(Message::Ping(_))), "{decoded:?}");
        assert_eq!(Message::decode(&parts[1]), Ok(suspect("b", 4, "me")));
    }

    #[test]
    fn missed_ticks_are_skipped() {
        let mut fixture = Fixture::among(&["b", "c"]);
        let (_, seq) = until_ping(&mut fixture);
        let first = fixture.now;
        ack(&mut fixture, seq);
        fixture.now += millis(10_300);
        let (_, seq) = until_ping(&mut fixture);
        ack(&mut fixture, seq);
        until_ping(&mut fixture);
        assert_eq!(fixture.now.since(first), millis(11_000));
    }
}
