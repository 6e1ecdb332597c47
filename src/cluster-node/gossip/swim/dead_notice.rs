//! Repairs wrong member states. A member that is marked dead gets repeated dead notices, so that it can refute them. A
//! node that sends a stale accusation gets the current alive message.
//!
//! memberlist leaves this to random gossip, which sends each message only a few times. If one datagram is lost, a node
//! can keep a wrong state until the next push/pull, half a minute or more later.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use super::machine::{Context, Swim};
use super::member::{Member, State};
use super::member_table::{MemberTable, Slot};
use crate::Name;
use crate::wire::message::{Dead, Message};
use base::{Rng, Time};

/// Number of dead notices that all nodes together send to a failed member in one probe interval.
const NOTICES_PER_INTERVAL: f64 = 3.0;
/// Maximum number of dead notices that are piggybacked on a ping.
const MAX_NOTICES_PER_PING: usize = 2;
/// Maximum number of remembered failures; the newest are kept.
const MAX_TRACKED_FAILURES: usize = 1024;
/// Maximum number of corrections in one probe interval.
const MAX_CORRECTIONS_PER_INTERVAL: u32 = 8;

/// Members that failed recently.
#[derive(Clone, Debug)]
pub(super) struct DeadNotices {
    /// The failures, the oldest first. Members that have returned are still listed.
    failed: VecDeque<(Time, Slot)>,
    /// When the next dead notices are sent to failed members.
    at: Time,
    /// The start of the interval in which `corrections` are counted.
    interval_start: Time,
    corrections: u32,
}

impl DeadNotices {
    pub fn new(now: Time) -> DeadNotices {
        DeadNotices { failed: VecDeque::new(), at: now, interval_start: now, corrections: 0 }
    }

    /// When to call [`Swim::send_dead_notices`]; `None` if no member failed recently.
    pub fn deadline(&self) -> Option<Time> {
        (!self.failed.is_empty()).then_some(self.at)
    }

    /// Adds a member that has just failed.
    pub fn add(&mut self, now: Time, slot: Slot) {
        if self.failed.is_empty() {
            self.at = now;
        }
        if self.failed.len() >= MAX_TRACKED_FAILURES {
            self.failed.pop_front();
        }
        self.failed.push_back((now, slot));
    }

    /// Removes the members that failed longer than `keep` ago.
    fn forget(&mut self, now: Time, keep: Duration) {
        while self.failed.front().is_some_and(|(since, _)| now.since(*since) > keep) {
            self.failed.pop_front();
        }
    }

    /// Takes up to `count` consecutive failures from a random position, and returns the members among them that are
    /// still dead.
    fn sample<'a>(&self, count: usize, table: &'a MemberTable, rng: &mut dyn Rng) -> Vec<&'a Member> {
        let first = if self.failed.len() > count { rng.below(self.failed.len()) } else { 0 };
        let wrapping_around = self.failed.iter().cycle().skip(first);

        let mut still_dead = Vec::new();
        for (since, slot) in wrapping_around.take(count.min(self.failed.len())) {
            if let Some(member) = table.get(*slot)
                && member.state == State::Dead
                && member.since == *since
            {
                still_dead.push(member);
            }
        }
        still_dead
    }

    /// Counts a correction. Returns false if there were too many in this interval.
    fn try_count_correction(&mut self, now: Time, every: Duration) -> bool {
        if now.since(self.interval_start) >= every {
            self.interval_start = now;
            self.corrections = 0;
        }
        self.corrections = self.corrections.saturating_add(1);
        self.corrections <= MAX_CORRECTIONS_PER_INTERVAL
    }
}

impl Swim {
    /// Sends dead notices to some failed members, so that they can refute them. Each node sends a notice only with a
    /// certain probability, so that a failed member gets equally many from a small and from a large cluster.
    pub(super) fn send_dead_notices(&mut self, cx: &mut Context) {
        if self.dead_notices.deadline().is_none_or(|at| at > cx.now) {
            return;
        }
        let profile = self.config.profile;
        self.dead_notices.forget(cx.now, profile.gossip_to_the_dead);
        self.dead_notices.at = cx.now + profile.probe_interval;

        let probability = (NOTICES_PER_INTERVAL / self.table.len_without_left() as f64).min(1.0);
        let wanted = self.dead_notices.failed.len() as f64 * probability;
        // Round up or down at random, so that the mean is `wanted`.
        let mut count = wanted as usize;
        if cx.rng.fraction() < wanted.fract() {
            count += 1;
        }

        let from = self.my_name();
        let mut sends = Vec::new();
        for member in self.dead_notices.sample(count, &self.table, cx.rng) {
            if let Some(to) = self.route(member) {
                sends.push((to, member.protocol_max(), dead_notice(member, &from)));
            }
        }
        for (to, node_pmax, part) in sends {
            self.send(to, Some(node_pmax), vec![part]);
        }
    }

    /// Returns dead notices to piggyback on a ping. A receiver that knows a newer incarnation of the member replies
    /// with the member's alive message.
    pub(super) fn dead_notices_for_ping(&self, cx: &mut Context) -> Vec<Vec<u8>> {
        let from = self.my_name();
        let sample = self.dead_notices.sample(MAX_NOTICES_PER_PING, &self.table, cx.rng);
        sample.into_iter().map(|member| dead_notice(member, &from)).collect()
    }

    /// Handles a ping from a member that is marked dead or left: sends a dead notice to the source of the ping. The
    /// member may not learn of its state in any other way. It may have moved, so that no other node reaches it. Or it
    /// may have restarted after a leave, with a lower incarnation than the leave had.
    pub(super) fn answer_gone_member(&mut self, cx: &mut Context, to: SocketAddr, name: &Name) {
        let Some(member) = self.member(name).filter(|member| member.state.is_gone()) else { return };
        let part = dead_notice(member, &self.my_name());
        let node_pmax = member.protocol_max();
        if self.dead_notices.try_count_correction(cx.now, self.config.profile.probe_interval) {
            self.send(self.route_to(Some(name), to), Some(node_pmax), vec![part]);
        }
    }

    /// Handles a stale accusation against a live member: sends the accuser the current alive message. A node that only
    /// forwards the accusation gets no reply, so there is no amplification.
    pub(super) fn correct_accuser(
        &mut self,
        cx: &mut Context,
        sender: SocketAddr,
        accuser_name: &Name,
        node: &Name,
        incarnation: u32,
    ) {
        let Some(member) = self.member(node) else { return };
        if member.state != State::Alive || incarnation >= member.incarnation || accuser_name == node {
            return;
        }

        let Some(accuser) = self.member(accuser_name) else { return };
        if self.route(accuser) != Some(sender) {
            return;
        }

        let alive = Message::Alive(member.alive(member.incarnation)).encode();
        let node_pmax = accuser.protocol_max();
        if self.dead_notices.try_count_correction(cx.now, self.config.profile.probe_interval) {
            self.send(sender, Some(node_pmax), vec![alive]);
        }
    }
}

/// Encodes the message that a member is dead.
fn dead_notice(member: &Member, from: &Name) -> Vec<u8> {
    Message::Dead(Dead { incarnation: member.incarnation, node: member.name.clone(), from: from.clone() }).encode()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{MAX_CORRECTIONS_PER_INTERVAL, MAX_TRACKED_FAILURES};
    use crate::swim::test_support::{Fixture, address_of, alive, dead, suspect};
    use crate::swim::{Action, Event, LAN, State};
    use crate::wire::message::{Alive, Message, Ping, PingSource};

    /// Counts the datagrams to `b` that contain only the dead notice about `b`.
    fn count_notices(actions: &[(base::Time, Action)]) -> usize {
        let to_b = |action: &Action| {
            matches!(action, Action::Send { to, parts, .. }
                if *to == address_of("b") && parts.len() == 1 && Message::decode(&parts[0]) == Ok(dead("b", 1, "me")))
        };
        actions.iter().filter(|(_, action)| to_b(action)).count()
    }

    #[test]
    fn each_node_of_a_small_cluster_tells_a_failed_member() {
        let mut fixture = Fixture::among(&["b", "c"]);
        fixture.receive(dead("b", 1, "x"));
        fixture.reset();
        assert_eq!(fixture.deadline(), Some(fixture.now), "at once");
        // Three nodes together send three datagrams in each interval, so this node sends one.
        assert_eq!(count_notices(&fixture.pass(LAN.gossip_to_the_dead)), 31);
        assert_eq!(count_notices(&fixture.pass(LAN.gossip_to_the_dead)), 0);
        assert_eq!(fixture.swim.dead_notices.deadline(), None);
    }

    #[test]
    fn a_large_cluster_sends_as_many_notices_as_a_small_one() {
        let mut fixture = Fixture::new();
        for number in 0..300 {
            fixture.receive(Message::Alive(Alive { node: format!("n{number}").as_str().into(), ..alive("z", 1) }));
        }
        fixture.receive(Message::Alive(alive("b", 1)));
        fixture.receive(dead("b", 1, "x"));
        fixture.reset();

        let slot = fixture.swim.table.find(&"b".into()).expect("it is known");
        let mut times = 0;
        for _ in 0..2000 {
            // The member has just failed, and no other event interferes.
            fixture.swim.dead_notices = super::DeadNotices::new(fixture.now);
            fixture.swim.dead_notices.add(fixture.now, slot);
            let now = fixture.now;
            fixture.swim.table.change(slot, |member| member.since = now);
            fixture.swim.probe_at = fixture.now + Duration::from_secs(1);
            fixture.handle(Event::Tick);
            times += fixture.sent().iter().filter(|(to, _)| *to == address_of("b")).count();
        }

        // About 20 are expected: 2000 rounds x 3 notices / 302 nodes.
        assert!((10..=30).contains(&times), "{times}");
    }

    #[test]
    fn returned_and_departed_members_get_no_dead_notice() {
        let mut fixture = Fixture::among(&["b", "c"]);
        fixture.receive(dead("c", 1, "c"));
        fixture.receive(dead("b", 1, "x"));
        fixture.receive(Message::Alive(alive("b", 2)));
        fixture.reset();
        assert_eq!(count_notices(&fixture.pass(Duration::from_secs(5))), 0);
    }

    #[test]
    fn tracked_failures_are_bounded() {
        let mut fixture = Fixture::among(&["b"]);
        for incarnation in 1..3000 {
            fixture.receive(dead("b", incarnation, "x"));
            fixture.receive(Message::Alive(alive("b", incarnation + 1)));
        }
        assert_eq!(fixture.swim.dead_notices.failed.len(), MAX_TRACKED_FAILURES);
    }

    #[test]
    fn a_ping_carries_the_failed_members() {
        let mut fixture = Fixture::among(&["b", "c"]);
        fixture.receive(dead("b", 1, "x"));
        fixture.reset();

        let actions = fixture.pass(Duration::from_secs(1));
        let ping = actions.iter().find_map(|(_, action)| match action {
            Action::Send { to, parts, .. } if *to == address_of("c") => Some(parts.clone()),
            _ => None,
        });

        let [ping, dead_notice] = &ping.expect("a ping")[..] else { panic!("two parts") };
        let decoded = Message::decode(ping);
        assert!(matches!(decoded, Ok(Message::Ping(Ping { .. }))), "{decoded:?}");
        assert_eq!(Message::decode(dead_notice), Ok(dead("b", 1, "me")));
    }

    #[test]
    fn a_stale_accuser_gets_the_current_alive_message() {
        let mut fixture = Fixture::among(&["c"]);
        fixture.receive(Message::Alive(alive("b", 3)));
        fixture.reset();

        let answer = [(address_of("c"), vec![Message::Alive(alive("b", 3))])];
        for old in [suspect("b", 2, "c"), dead("b", 2, "c")] {
            fixture.receive_from(address_of("c"), old.clone());
            assert_eq!(fixture.sent(), answer);
            // An accusation that another node forwards is not answered.
            fixture.receive_from(address_of("d"), old.clone());
            fixture.receive_from(address_of("b"), old);
            assert_eq!(fixture.sent(), []);
        }
        assert_eq!(fixture.state("b"), Some((State::Alive, 3)));

        // An outdated accusation against this node is answered, too.
        let mine = Message::Alive(fixture.swim.me().expect("it knows").alive(1));
        fixture.receive_from(address_of("c"), dead("me", 0, "c"));
        assert_eq!(fixture.sent(), [(address_of("c"), vec![mine])]);

        // An accusation with the current incarnation is accepted. After that the member is dead, and outdated
        // accusations are not answered.
        fixture.receive_from(address_of("c"), dead("b", 3, "c"));
        fixture.reset();
        fixture.receive_from(address_of("c"), dead("b", 2, "c"));
        assert_eq!(fixture.sent(), []);
    }

    #[test]
    fn a_failed_member_gets_a_dead_notice_at_its_new_address() {
        let mut fixture = Fixture::among(&["b", "c"]);
        fixture.receive(dead("b", 1, "x"));
        fixture.reset();
        let elsewhere = "192.0.2.99:7".parse().expect("an address");
        let addr = alive("b", 1).addr;
        let ping = |node: &str| {
            let source = Some(PingSource { addr: addr.clone(), port: 0, node: node.into() });
            Message::Ping(Ping { seq: 1, node: "me".into(), source })
        };

        fixture.receive_from(elsewhere, ping("b"));
        let answer = fixture.sent();
        let [(ack_to, ack), (notice_to, notice)] = &answer[..] else { panic!("{answer:?}") };
        assert_eq!(*ack_to, elsewhere);
        assert!(matches!(ack[..], [Message::Ack(_)]), "{ack:?}");
        assert_eq!(*notice_to, elsewhere);
        assert_eq!(*notice, [dead("b", 1, "me")]);

        for other in ["c", "x"] {
            fixture.receive_from(elsewhere, ping(other));
            assert_eq!(fixture.sent().len(), 1, "only the ack is sent");
        }
    }

    #[test]
    fn a_restarted_member_is_notified_of_its_former_leave() {
        let mut fixture = Fixture::among(&["b", "c"]);
        fixture.receive(dead("b", 3, "b"));
        fixture.pass(Duration::from_secs(600));
        fixture.receive(Message::Alive(alive("b", 1)));
        assert_eq!(
            fixture.state("b"),
            Some((State::Left, 3)),
            "an alive message with an older incarnation changes nothing"
        );

        fixture.reset();
        let source = Some(PingSource { addr: alive("b", 1).addr, port: 0, node: "b".into() });
        fixture.receive_from(address_of("b"), Message::Ping(Ping { seq: 1, node: "me".into(), source }));
        let messages = fixture.sent();
        assert!(messages.contains(&(address_of("b"), vec![dead("b", 3, "me")])), "{messages:?}");

        fixture.receive(Message::Alive(alive("b", 4)));
        assert_eq!(fixture.state("b"), Some((State::Alive, 4)));
    }

    #[test]
    fn corrections_are_rate_limited() {
        let mut fixture = Fixture::among(&["c"]);
        fixture.receive(Message::Alive(alive("b", 3)));
        fixture.reset();
        let flood = |fixture: &mut Fixture| {
            (0..1000).for_each(|_| fixture.receive_from(address_of("c"), suspect("b", 1, "c")));
            fixture.sent().len()
        };

        assert_eq!(flood(&mut fixture), MAX_CORRECTIONS_PER_INTERVAL as usize);
        fixture.now += LAN.probe_interval;
        assert_eq!(flood(&mut fixture), MAX_CORRECTIONS_PER_INTERVAL as usize);
        fixture.handle(Event::Tick);
    }
}
