//! Dissemination: picks the members to gossip to, and fills datagrams with queued broadcasts.

use std::net::SocketAddr;

use super::broadcast::{Ticket, memberlist_retransmit_limit, retransmit_limit};
use super::event::Action;
use super::machine::{Context, Swim};
use super::member::{Member, State};
use crate::Name;
use crate::wire::crypt::ENCRYPTION_OVERHEAD_BYTES;
use crate::wire::message::{Message, kind};
use crate::wire::packet::{COMPOUND_OVERHEAD_BYTES, MAX_PACKET_BYTES, PART_OVERHEAD_BYTES};
use base::Time;

/// Above this queue length, messages that were sent at least once are dropped, as in Serf. With 4096 members, sending
/// 4096 messages once takes 10 s and a suspicion lasts 14 s, so a longer queue would hold stale messages.
const MAX_QUEUE_DEPTH: usize = 4096;
/// Under congestion a broadcast is sent 5 times instead of 12. With more transmissions, a slow uplink stays full for
/// over a minute. With fewer, many nodes miss a refutation, and their later joins cause more traffic than was saved.
const CONGESTED_RETRANSMIT_PERCENT: u32 = 40;
/// A leaving node keeps this much of each datagram free for Serf's intent, which memberlist's messages would crowd out.
const LEAVE_INTENT_BYTES: usize = 300;

impl Swim {
    /// Sends the queued broadcasts to some random members.
    pub(super) fn gossip(&mut self, cx: &mut Context) {
        if self.queue.is_empty() && !cx.delegate.pending() {
            return;
        }

        let now = cx.now;
        let gossip_nodes = self.config.profile.gossip_nodes;
        let receivers = self.table.pick(gossip_nodes, cx.rng, |_, member| self.receives_gossip(now, member));
        for slot in receivers {
            let Some(member) = self.table.get(slot) else { continue };
            let to = self.route(member);
            let node_pmax = member.protocol_max();

            let parts = self.fill(cx, Vec::new());
            if parts.is_empty() {
                return;
            }
            if let Some(to) = to {
                self.send(to, Some(node_pmax), parts);
            }
        }
    }

    fn receives_gossip(&self, now: Time, member: &Member) -> bool {
        match member.state {
            State::Alive | State::Suspect => true,
            State::Dead => now.since(member.since) <= self.config.profile.gossip_to_the_dead,
            State::Left => false,
        }
    }

    /// Sends a message. If the receiver is a known member at this address, queued broadcasts are piggybacked. Other
    /// receivers get none: each broadcast is sent only a few times, and a transmission to a wrong address would be
    /// wasted.
    pub(super) fn send_message(&mut self, cx: &mut Context, to: SocketAddr, name: Option<&Name>, message: &Message) {
        let first = vec![message.encode()];
        let member = name.and_then(|name| self.member(name));
        let known = member.is_some_and(|member| member.socket() == Some(to));
        let parts = if known { self.fill(cx, first) } else { first };
        self.send(self.route_to(name, to), None, parts);
    }

    /// Queues a datagram with these messages, if there are any.
    pub(super) fn send(&mut self, to: SocketAddr, node_pmax: Option<u8>, parts: Vec<Vec<u8>>) {
        if !parts.is_empty() {
            self.act(Action::Send { to, node_pmax, parts });
        }
    }

    /// Fills a datagram: after `parts` come memberlist's queued broadcasts, then those of the delegate. Under
    /// congestion, broadcasts are rate-limited and are sent fewer times. A leaving node ignores congestion, because its
    /// process is about to exit.
    pub(super) fn fill(&mut self, cx: &mut Context, mut parts: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        let is_congested = self.congestion.is_detected(cx.now) && !self.is_leaving() && !cx.delegate.is_leaving();
        if is_congested && self.congestion.is_over_budget(cx.now) {
            return parts;
        }

        let mut limit = retransmit_limit(self.config.profile.retransmit_multiplier, self.table.len_without_left());
        if is_congested {
            limit = (limit * CONGESTED_RETRANSMIT_PERCENT).div_ceil(100);
        }
        let bytes_without_broadcasts = self.datagram_bytes(&parts);

        let reserved = if cx.delegate.is_leaving() { LEAVE_INTENT_BYTES } else { 0 };
        let max_bytes = MAX_PACKET_BYTES.saturating_sub(self.datagram_bytes(&parts) + reserved);
        parts.extend(self.queue.take(PART_OVERHEAD_BYTES, max_bytes, limit));

        let max_bytes = MAX_PACKET_BYTES.saturating_sub(self.datagram_bytes(&parts));
        // Each message of the delegate needs one more byte, for the type `USER`.
        if max_bytes > PART_OVERHEAD_BYTES + 1 {
            let queued = cx.delegate.broadcasts(PART_OVERHEAD_BYTES + 1, max_bytes);
            let messages = queued.into_iter().filter(|message| !message.is_empty());
            parts.extend(messages.map(|message| [&[kind::USER], message.as_slice()].concat()));
        }

        let broadcast_bytes = self.datagram_bytes(&parts) - bytes_without_broadcasts;
        self.congestion.count_sent(cx.now, broadcast_bytes);
        parts
    }

    /// The size of a datagram with these messages, before compression.
    fn datagram_bytes(&self, parts: &[Vec<u8>]) -> usize {
        let encryption_bytes = if self.config.encrypted { ENCRYPTION_OVERHEAD_BYTES } else { 0 };
        let part_bytes: usize = parts.iter().map(|part| PART_OVERHEAD_BYTES + part.len()).sum();
        COMPOUND_OVERHEAD_BYTES + encryption_bytes + part_bytes
    }

    /// Whether a broadcast was sent often enough to have reached most members.
    pub(super) fn was_disseminated(&self, ticket: Ticket) -> bool {
        let times =
            memberlist_retransmit_limit(self.config.profile.retransmit_multiplier, self.table.len_without_left());
        self.queue.was_sent(ticket, times)
    }

    /// Queues a broadcast about a member. It replaces an older one about the same member.
    pub(super) fn broadcast(&mut self, about: &Name, message: &Message) -> Ticket {
        self.quiet_rounds = 0;
        let ticket = self.queue.push(Some(about.clone()), message.encode());
        // The limit allows one message for each member, and as many for members that were forgotten meanwhile.
        self.queue.prune(self.config.members.saturating_mul(2));
        self.queue.prune_sent(MAX_QUEUE_DEPTH);
        ticket
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use super::MAX_QUEUE_DEPTH;
    use crate::Name;
    use crate::swim::dead_notice::DeadNotices;
    use crate::swim::test_support::{Fixture, address_of, alive, dead};
    use crate::swim::{Action, Config, Event, LAN};
    use crate::wire::message::{Alive, Message};

    fn sizes(actions: &[Action]) -> Vec<usize> {
        let size = |action: &Action| match action {
            Action::Send { parts, .. } => Some(2 + parts.iter().map(|part| 2 + part.len()).sum::<usize>()),
            _ => None,
        };
        actions.iter().filter_map(size).collect()
    }

    fn gossip(fixture: &mut Fixture) -> Vec<Action> {
        let super::Swim { gossip_at, probe_at, push_pull_at, .. } = &mut fixture.swim;
        *gossip_at = fixture.now;
        *probe_at = fixture.now + Duration::from_secs(100);
        *push_pull_at = *probe_at;
        fixture.swim.dead_notices = DeadNotices::new(fixture.now);
        fixture.handle(Event::Tick);
        fixture.actions()
    }

    #[test]
    fn a_broadcast_is_gossiped_up_to_the_retransmit_limit() {
        let mut fixture = Fixture::among(&["b", "c", "d", "e"]);
        fixture.receive(Message::Alive(alive("f", 1)));
        let mut times = 0;

        loop {
            let sent = gossip(&mut fixture);
            if sent.is_empty() {
                break;
            }
            assert!(sent.len() <= LAN.gossip_nodes, "{}", sent.len());
            times += sent.len();
        }

        assert_eq!(times, 12, "three times the retransmit multiplier of 4");
        // Afterwards only probes are due.
        let deadline = fixture.deadline();
        assert!(deadline.is_some_and(|at| at >= fixture.swim.probe_at), "{deadline:?}");
    }

    #[test]
    fn a_full_queue_drops_only_sent_broadcasts() {
        let mut fixture = Fixture::among(&["b"]);
        let enqueue = |fixture: &mut Fixture, number: usize| {
            fixture.swim.broadcast(&Name::from(number.to_string().as_str()), &dead("x", 1, "y"));
        };
        (0..MAX_QUEUE_DEPTH + 50).for_each(|number| enqueue(&mut fixture, number));
        assert_eq!(fixture.swim.queue.len(), MAX_QUEUE_DEPTH + 50, "unsent broadcasts are kept");
        let sent: usize = (0..2).flat_map(|_| sizes(&gossip(&mut fixture))).sum();
        assert!(sent > 2000, "only {sent} bytes were sent; a broadcast has 31");
        enqueue(&mut fixture, MAX_QUEUE_DEPTH + 50);
        assert_eq!(fixture.swim.queue.len(), MAX_QUEUE_DEPTH);
    }

    #[test]
    fn gossip_knows_the_protocol_of_its_receiver() {
        let mut fixture = Fixture::among(&["b"]);
        fixture.receive(Message::Alive(alive("b", 2)));
        let sent = gossip(&mut fixture);
        assert!(
            matches!(&sent[..], [Action::Send { to, node_pmax: Some(5), .. }] if *to == address_of("b")),
            "{sent:?}"
        );
    }

    #[test]
    fn a_detour_applies_only_if_both_name_and_address_match_the_member() {
        let mut fixture = Fixture::among(&["b"]);
        let detour = SocketAddr::new([10, 42, 0, 2].into(), address_of("b").port());
        fixture.swim.set_detours(crate::Detours([("b".into(), detour.ip())].into()));
        fixture.receive(Message::Alive(alive("b", 2)));
        let actions = gossip(&mut fixture);
        assert!(matches!(&actions[..], [Action::Send { to, .. }] if *to == detour), "{actions:?}");
        assert_eq!(fixture.swim.route_to(Some(&"b".into()), address_of("b")), detour);
        // Another node has the same address, or the same name.
        assert_eq!(fixture.swim.route_to(Some(&"c".into()), address_of("b")), address_of("b"));
        assert_eq!(fixture.swim.route_to(Some(&"b".into()), address_of("c")), address_of("c"));
    }

    #[test]
    fn dead_members_get_gossip_for_a_while_and_left_ones_none() {
        let mut fixture = Fixture::among(&["b", "c"]);
        fixture.receive(dead("b", 1, "x"));
        fixture.receive(dead("c", 1, "c"));
        fixture.now += LAN.gossip_to_the_dead;
        let sent = gossip(&mut fixture);
        assert!(matches!(&sent[..], [Action::Send { to, .. }] if *to == address_of("b")), "{sent:?}");
        fixture.now += Duration::from_nanos(1);
        assert_eq!(gossip(&mut fixture), []);
        assert_eq!(fixture.swim.queue.len(), 2);
    }

    #[test]
    fn a_datagram_holds_1400_bytes_and_29_less_if_encrypted() {
        for (encrypted, max_bytes) in [(false, 1400), (true, 1371)] {
            let mut fixture = Fixture::with(Config { encrypted, ..Config::default() });
            for name in 'a'..='y' {
                let meta = vec![0; 300];
                fixture.receive(Message::Alive(Alive { meta, ..alive(&name.to_string(), 1) }));
            }

            // The delegate gets the remaining bytes.
            fixture.delegate.broadcasts = vec![vec![7; 30]; 1000];
            let sizes = sizes(&gossip(&mut fixture));
            assert_eq!(sizes.len(), 3, "{sizes:?}");
            assert!(sizes.iter().all(|size| (max_bytes - 33..=max_bytes).contains(size)), "{sizes:?}");
        }
    }

    #[test]
    fn no_part_of_a_compound_message_is_empty() {
        let mut fixture = Fixture::among(&["b"]);
        fixture.delegate.broadcasts = vec![vec![], vec![1]];
        let sent = gossip(&mut fixture);
        assert!(matches!(&sent[..], [Action::Send { parts, .. }] if *parts == [[8, 1]]), "{sent:?}");
        fixture.delegate.broadcasts = vec![vec![]];
        assert_eq!(gossip(&mut fixture), []);
        fixture.receive(Message::User(Vec::new()));
        assert!(fixture.delegate.users.is_empty());
    }

    #[test]
    fn user_messages_go_to_the_delegate() {
        let mut fixture = Fixture::among(&[]);
        fixture.receive(Message::User(vec![1, 2]));
        assert_eq!(fixture.delegate.users, [[1, 2]]);
    }

    #[test]
    fn the_largest_member_fits_in_a_datagram() {
        let mut fixture = Fixture::with(Config { encrypted: true, ..Config::default() });
        let node = crate::Name::from(&[b'x'; 512][..]);
        let addr = crate::wire::message::Addr(vec![1; 16]);
        fixture.receive(Message::Alive(Alive { meta: vec![0; 512], node, addr, ..alive("b", u32::MAX / 2) }));
        fixture.receive(Message::Alive(alive("c", 1)));
        for _ in 0..20 {
            let sent_sizes = sizes(&gossip(&mut fixture));
            assert!(sent_sizes.iter().all(|size| *size <= 1371), "{sent_sizes:?}");
        }
        assert_eq!(fixture.swim.queue.len(), 0);
    }
}
