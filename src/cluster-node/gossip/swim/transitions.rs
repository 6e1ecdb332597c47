//! The state transitions of members for alive, suspect and dead messages. The higher incarnation wins.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::broadcast::Ticket;
use super::event::{Notice, Warning};
use super::machine::{Context, Swim};
use super::member::{Member, Record, State};
use super::member_table::{ME, Retention, Slot};
use super::suspicion::Suspicion;
use super::version::versions;
use crate::Name;
use crate::problem::Problem;
use crate::wire::message::{Alive, Dead, Message, Suspect};
use base::Time;

/// Size limit of a name. A longer one would not fit into every datagram.
const MAX_NAME_BYTES: usize = 512;
const MAX_META_BYTES: usize = 512;
/// Above this, an incarnation is accepted only if it is close to the known one. A refutation needs a higher
/// incarnation, so an accusation with `u32::MAX` could not be refuted.
const HIGH_INCARNATION: u32 = u32::MAX / 2;
/// The largest plausible increase of an incarnation between two received messages.
const MAX_INCARNATION_STEP: u32 = 1 << 16;
/// The highest incarnation of an accusation that this node refutes. It is above [`HIGH_INCARNATION`], because other
/// members may remember a high incarnation from before this node's restart. They accept a refutation that is only
/// slightly higher than what they remember.
const MAX_REFUTED_INCARNATION: u32 = HIGH_INCARNATION + MAX_INCARNATION_STEP / 2;
/// On slow paths a suspicion lasts this many round trips: the suspect message and its refutation each take several
/// hops.
const REFUTATION_ROUND_TRIPS: u32 = 10;

/// The suspected members, and when each suspicion ends.
#[derive(Clone, Debug, Default)]
pub(super) struct Suspicions {
    /// The suspicion of each suspected member.
    of: BTreeMap<Slot, Suspicion>,
    ends: BTreeSet<(Time, Slot)>,
}

impl Suspicions {
    pub fn deadline(&self) -> Option<Time> {
        self.ends.first().map(|(at, _)| *at)
    }

    /// Starts a suspicion, or replaces the one of this member.
    fn start(&mut self, slot: Slot, suspicion: Suspicion) {
        self.cancel(slot);
        self.ends.insert((suspicion.until(), slot));
        self.of.insert(slot, suspicion);
    }

    /// Ends the suspicion of this member, if there is one.
    fn cancel(&mut self, slot: Slot) {
        if let Some(suspicion) = self.of.remove(&slot) {
            self.ends.remove(&(suspicion.until(), slot));
        }
    }

    /// Counts a confirmation by another member. `None` if there is no suspicion; otherwise whether the confirmation is
    /// new.
    fn confirm(&mut self, slot: Slot, from: &Name) -> Option<bool> {
        let suspicion = self.of.get_mut(&slot)?;
        let before = suspicion.until();
        let is_new = suspicion.confirm(from);
        if is_new {
            self.ends.remove(&(before, slot));
            self.ends.insert((suspicion.until(), slot));
        }
        Some(is_new)
    }

    /// Removes a suspicion whose time has passed, and returns its member.
    fn pop_expired(&mut self, now: Time) -> Option<Slot> {
        let (at, slot) = *self.ends.first()?;
        if at > now {
            return None;
        }
        self.cancel(slot);
        Some(slot)
    }
}

impl Swim {
    /// Handles an alive message: adds a new member, or updates a known one.
    pub(super) fn alive(&mut self, cx: &mut Context, alive: Alive) {
        let slot = self.table.find(&alive.node);
        if slot == Some(ME) && self.is_leaving() {
            return;
        }

        let known = slot.and_then(|slot| Some((slot, self.table.get(slot)?.clone())));
        let before = known.as_ref().map(|(_, member)| member.incarnation);
        if let Some(why) = unusable(&alive, before) {
            return self.warn(Warning::Unusable { node: truncated(&alive.node), why });
        }
        if self.config.validate_names && !alive.node.is_host_name() {
            return self.warn(Warning::Unusable { node: alive.node, why: "its name is not a host name" });
        }
        match known {
            Some((slot, member)) => self.alive_again(cx, slot, &member, alive),
            None => self.alive_first(cx, alive),
        }
    }

    /// Adds an unknown node as a member.
    fn alive_first(&mut self, cx: &mut Context, alive: Alive) {
        let Some(vsn) = versions(&alive.vsn) else {
            return self
                .warn(Warning::Unusable { node: alive.node, why: "it does not say which versions it understands" });
        };

        // An unknown node counts as having incarnation 0, and only a higher one is accepted.
        if alive.incarnation == 0 {
            return;
        }

        if !self.table.has_capacity() {
            // Make room: members that have left are kept no longer than dead ones.
            let keep = self.config.profile.gossip_to_the_dead;
            self.table.forget(cx.now, Retention { dead: keep, left: keep, is_listed: &|_| true });
        }

        let Alive { incarnation, node: name, addr, port, meta, .. } = alive;
        let record = Arc::new(Record { name, addr, port, meta, vsn });
        let member = Member { record, incarnation, state: State::Alive, since: cx.now };
        if self.table.insert(member.clone(), cx.rng).is_none() {
            return self.warn(Warning::Full(member.name.clone()));
        }
        self.arrived(cx, member);
    }

    /// Updates a known member, possibly this node, that is reported alive.
    fn alive_again(&mut self, cx: &mut Context, slot: Slot, member: &Member, alive: Alive) {
        // `serf agent` also accepts an alive message without versions for a known member. The known versions stay.
        let vsn = versions(&alive.vsn).unwrap_or(member.vsn);
        let moved = member.addr != alive.addr || member.port != alive.port;

        // The message is a stale one about a former address of this node.
        if moved && slot == ME && self.relocation.was_at(&alive.addr, alive.port) {
            if alive.incarnation >= member.incarnation {
                self.refute(alive.incarnation);
            }
            return self.repeat_relocation(alive.incarnation);
        }

        // Another node claims the member's name.
        if moved && !self.may_move(cx.now, member) {
            let Alive { incarnation, node: name, addr, port, meta, .. } = alive;
            let record = Arc::new(Record { name, addr, port, meta, vsn });
            let other = Member { record, incarnation, state: State::Alive, since: cx.now };
            return cx.delegate.notice(cx.now, &Notice::Conflict { known: member.clone(), other });
        }

        if slot == ME {
            let is_own_announcement =
                alive.incarnation == member.incarnation && alive.meta == member.meta && alive.vsn == member.vsn;
            if alive.incarnation < member.incarnation || is_own_announcement {
                return;
            }
            if alive.meta != member.meta {
                self.evidence.add(Problem::OtherTags(crate::wire::tags::decode(&alive.meta)));
            }
            return self.refute(alive.incarnation);
        }

        // A node that takes over a name at another address counts its own incarnations, which may be lower.
        if alive.incarnation <= member.incarnation && !moved {
            return;
        }

        self.suspicions.cancel(slot);
        let Alive { incarnation, addr, port, meta, .. } = alive;
        let updated = Record { name: member.name.clone(), addr, port, meta, vsn };
        let record = if updated == *member.record { member.record.clone() } else { Arc::new(updated) };
        let since = if member.state == State::Alive { member.since } else { cx.now };
        let current = Member { record, incarnation, state: State::Alive, since };
        self.table.change(slot, |entry| *entry = current.clone());

        if member.state.is_gone() {
            return self.arrived(cx, current);
        }
        self.broadcast(&current.name, &Message::Alive(current.alive(incarnation)));
        if current.meta != member.meta {
            cx.delegate.notice(cx.now, &Notice::Updated(current));
        }
    }

    /// Broadcasts and reports a member that has joined or is alive again.
    fn arrived(&mut self, cx: &mut Context, member: Member) {
        let was_alone = self.table.present_others() == 1;
        if was_alone {
            self.resume(cx.now);
        }
        if let Some(slot) = self.table.find(&member.name) {
            self.refusals.forget(slot);
        }
        self.broadcast(&member.name, &Message::Alive(member.alive(member.incarnation)));
        cx.delegate.notice(cx.now, &Notice::Joined(member));
    }

    /// Whether another address may take the name of this member.
    fn may_move(&self, now: Time, member: &Member) -> bool {
        match member.state {
            State::Left => true,
            State::Dead => self.config.profile.reclaim.is_some_and(|reclaim| now.since(member.since) > reclaim),
            State::Alive | State::Suspect => false,
        }
    }

    /// Handles a suspect message of another node.
    pub(super) fn handle_suspect(&mut self, cx: &mut Context, suspect: Suspect) {
        if self.validate_accusation(suspect.incarnation, &suspect.node, &suspect.from) {
            self.suspect(cx, suspect);
        }
    }

    /// Suspects a member, or confirms the suspicion.
    pub(super) fn suspect(&mut self, cx: &mut Context, suspect: Suspect) {
        let Some(slot) = self.table.find(&suspect.node) else { return };
        let Some(member) = self.table.get(slot) else { return };
        if suspect.incarnation < member.incarnation {
            return;
        }

        let name = member.name.clone();
        if let Some(is_new) = self.suspicions.confirm(slot, &suspect.from) {
            if is_new {
                self.broadcast(&name, &Message::Suspect(suspect));
            }
            return;
        }

        if member.state != State::Alive {
            return;
        }
        if slot == ME {
            return self.refute(suspect.incarnation);
        }

        let profile = self.config.profile;
        let nodes = self.table.len_without_left();
        let min = profile.suspicion_min(nodes);
        let max = profile.suspicion_max(nodes);
        // The name from the table is equal to the received one, but needs no memory of its own.
        let accuser = self.member(&suspect.from).map_or_else(|| suspect.from.clone(), |member| member.name.clone());
        let suspicion = Suspicion::new(accuser, profile.confirmations(nodes), min, max, cx.now);
        self.suspicions.start(slot, suspicion);

        self.table.change(slot, |member| {
            member.incarnation = suspect.incarnation;
            member.state = State::Suspect;
            member.since = cx.now;
        });
        self.broadcast(&name, &Message::Suspect(suspect));
    }

    /// Declares suspects dead that have not refuted in time.
    pub(super) fn end_suspicions(&mut self, cx: &mut Context) {
        while let Some(slot) = self.suspicions.pop_expired(cx.now) {
            let Some(member) = self.table.get(slot).filter(|member| member.state == State::Suspect) else { continue };
            let incarnation = member.incarnation;
            let node = member.name.clone();
            let from = self.my_name();

            // Under congestion the refutation may still be on its way, so the suspicion is extended.
            let max = self.config.profile.suspicion_max(self.table.len_without_left());
            let slow_refutation = (self.congestion.round_trip(cx.now) * REFUTATION_ROUND_TRIPS).min(max);
            let rest = slow_refutation.saturating_sub(cx.now.since(member.since));
            if rest.is_zero() {
                self.dead(cx, Dead { incarnation, node, from });
            } else {
                self.suspicions.start(slot, Suspicion::new(from, 0, rest, rest, cx.now));
            }
        }
    }

    /// Handles a dead message of another node.
    pub(super) fn handle_dead(&mut self, cx: &mut Context, dead: Dead) {
        if self.validate_accusation(dead.incarnation, &dead.node, &dead.from) {
            self.dead(cx, dead);
        }
    }

    /// Marks a member as dead or left. Returns the ticket of the broadcast; `None` if the member's state has not
    /// changed.
    pub(super) fn dead(&mut self, cx: &mut Context, dead: Dead) -> Option<Ticket> {
        let slot = self.table.find(&dead.node)?;
        let member = self.table.get(slot)?;
        if dead.incarnation < member.incarnation {
            return None;
        }

        let gone = member.state.is_gone();
        let name = member.name.clone();
        self.suspicions.cancel(slot);
        if gone {
            return None;
        }

        if slot == ME && !self.is_leaving() {
            if dead.from != dead.node {
                self.evidence.declared_failed(cx.now, self.config.profile.probe_interval);
            }
            self.refute(dead.incarnation);
            return None;
        }

        self.table.change(slot, |member| {
            member.incarnation = dead.incarnation;
            member.state = if dead.node == dead.from { State::Left } else { State::Dead };
            member.since = cx.now;
        });

        let ticket = self.broadcast(&name, &Message::Dead(dead));
        if let Some(member) = self.table.get(slot) {
            if member.state == State::Dead {
                self.dead_notices.add(cx.now, slot);
            }
            cx.delegate.notice(cx.now, &Notice::Left(member.clone()));
        }
        Some(ticket)
    }

    /// Refutes an accusation against this node by a higher incarnation.
    fn refute(&mut self, accused: u32) {
        if self.relocation.is_pending() {
            return self.relocation.accused(accused);
        }
        self.table.change(ME, |me| me.incarnation = me.incarnation.max(accused).saturating_add(1));
        self.awareness.worsen(1);
        self.announce();
    }

    /// Broadcasts an alive message for this node.
    pub(super) fn announce(&mut self) {
        if self.relocation.is_pending() {
            return;
        }
        if let Some((name, alive)) = self.me().map(|me| (me.name.clone(), me.alive(me.incarnation))) {
            self.broadcast(&name, &Message::Alive(alive));
        }
    }

    /// Replaces this node's metadata.
    pub(super) fn update(&mut self, cx: &mut Context, meta: Vec<u8>) {
        if self.is_leaving() {
            return;
        }
        if meta.len() > MAX_META_BYTES {
            let node = self.my_name();
            return self.warn(Warning::Unusable { node, why: "it says more of itself than 512 bytes" });
        }
        let changed = self.me().is_some_and(|me| me.meta != meta);
        self.table.change(ME, |me| {
            me.incarnation = me.incarnation.saturating_add(1);
            me.record = Arc::new(Record { meta, ..(*me.record).clone() });
        });
        self.announce();
        if changed && let Some(me) = self.me() {
            cx.delegate.notice(cx.now, &Notice::Updated(me.clone()));
        }
    }

    /// Whether an accusation can be refuted: its names are not too long, and its incarnation is not too high.
    fn validate_accusation(&mut self, incarnation: u32, node: &Name, from: &Name) -> bool {
        if node.bytes().len() > MAX_NAME_BYTES || from.bytes().len() > MAX_NAME_BYTES {
            self.warn(Warning::Unusable {
                node: truncated(node),
                why: "its name, or that of its accuser, is too long",
            });
            return false;
        }
        // The limit keeps a forged accusation from locking a node out: the node's refutation would need an incarnation
        // so high that the other members reject it.
        let max_incarnation =
            if self.table.find(node) == Some(ME) { MAX_REFUTED_INCARNATION } else { HIGH_INCARNATION };
        let known_incarnation = self.member(node).map_or(0, |member| member.incarnation);
        if incarnation > known_incarnation.max(max_incarnation) {
            self.warn(Warning::Irrefutable(node.clone()));
            return false;
        }
        true
    }
}

/// Whether the incarnation is too high for a node whose last known one was `before`.
fn is_implausible(incarnation: u32, before: Option<u32>) -> bool {
    let baseline = before.unwrap_or(0).max(HIGH_INCARNATION);
    incarnation >= baseline.saturating_add(MAX_INCARNATION_STEP)
}

/// The name, truncated to [`MAX_NAME_BYTES`].
fn truncated(name: &Name) -> Name {
    Name::from(name.bytes().get(..MAX_NAME_BYTES).unwrap_or(name.bytes()))
}

fn is_not_unicast(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_unspecified() || ip.is_multicast() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unspecified() || ip.is_multicast(),
    }
}

/// The reason to ignore an alive message, if there is one; `before` is the node's known incarnation.
fn unusable(alive: &Alive, before: Option<u32>) -> Option<&'static str> {
    if alive.node.is_empty() {
        Some("it has no name")
    } else if alive.node.bytes().len() > MAX_NAME_BYTES {
        Some("its name is longer than 512 bytes")
    } else if alive.meta.len() > MAX_META_BYTES {
        Some("it says more of itself than 512 bytes")
    } else if alive.port == 0 || alive.addr.ip().is_none_or(is_not_unicast) {
        Some("it has no address")
    } else if !alive.vsn.is_empty() && versions(&alive.vsn).is_none() {
        Some("what it says of its versions cannot be")
    } else if is_implausible(alive.incarnation, before) {
        Some("no node comes to its incarnation")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{HIGH_INCARNATION, MAX_INCARNATION_STEP, MAX_META_BYTES, MAX_NAME_BYTES, Retention};
    use crate::Name;
    use crate::swim::test_support::{Fixture, address_of, alive, dead, suspect};
    use crate::swim::{Config, Event, LAN, Profile, State, Warning};
    use crate::wire::message::{Addr, Alive, Message, VSN};

    fn secs(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn mine(incarnation: u32, meta: &[u8]) -> Alive {
        let addr = Addr(vec![10, 0, 0, 1]);
        Alive { incarnation, node: "me".into(), addr, port: 7946, meta: meta.to_vec(), vsn: VSN.to_vec() }
    }

    #[test]
    fn a_new_node_is_its_only_member() {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.state("me"), Some((State::Alive, 1)));
        assert_eq!(fixture.queued(), [Message::Alive(mine(1, b"mine"))]);
        assert_eq!(fixture.notices(), [("joined", "me".into())]);
        assert_eq!(fixture.deadline(), None, "alone it waits for nothing");
    }

    #[test]
    fn an_unknown_member_joins_and_is_broadcast() {
        let mut fixture = Fixture::among(&[]);
        fixture.receive(Message::Alive(alive("b", 3)));
        assert_eq!(fixture.state("b"), Some((State::Alive, 3)));
        assert_eq!(fixture.queued(), [Message::Alive(alive("b", 3))]);
        assert_eq!(fixture.notices(), [("joined", "b".into())]);
        fixture.receive(Message::Alive(alive("c", 0)));
        assert_eq!(fixture.state("c"), None);
    }

    #[test]
    fn an_address_is_forwarded_unchanged() {
        let mut fixture = Fixture::among(&[]);
        let mapped = Addr([&[0; 10][..], &[0xff, 0xff, 10, 9, 8, 7]].concat());
        fixture.receive(Message::Alive(Alive { addr: mapped.clone(), ..alive("b", 1) }));
        let Some(Message::Alive(forwarded)) = fixture.queued().pop() else { panic!("no alive message is queued") };
        assert_eq!(forwarded.addr, mapped);
        // The same address in its IPv4 form counts as a different one.
        fixture.receive(Message::Alive(Alive { addr: Addr(vec![10, 9, 8, 7]), ..alive("b", 2) }));
        assert_eq!(fixture.notices(), [("joined", "b".into()), ("conflict", "b".into())]);
        assert_eq!(fixture.state("b"), Some((State::Alive, 1)));
    }

    #[test]
    fn only_a_higher_incarnation_updates_a_member() {
        let mut fixture = Fixture::among(&["b"]);
        for (incarnation, meta, notices) in [(1, "new", 0), (2, "tags", 0), (3, "new", 1), (2, "tags", 0)] {
            let meta = meta.as_bytes().to_vec();
            fixture.receive(Message::Alive(Alive { meta, ..alive("b", incarnation) }));
            assert_eq!(fixture.notices().len(), notices, "{incarnation}");
        }
        assert_eq!(fixture.state("b"), Some((State::Alive, 3)));
        let Some(Message::Alive(forwarded)) = fixture.queued().pop() else { panic!("no alive message is queued") };
        assert_eq!(forwarded.incarnation, 3);
        assert_eq!(forwarded.meta, b"new".to_vec());
    }

    #[test]
    fn a_name_with_another_address_is_a_conflict() {
        let mut fixture = Fixture::among(&["b", "c"]);
        let elsewhere = |incarnation| Message::Alive(Alive { port: 1, ..alive("b", incarnation) });
        fixture.receive(elsewhere(9));
        assert_eq!(fixture.notices(), [("conflict", "b".into())]);

        // A dead member keeps its name until it is forgotten.
        fixture.receive(dead("b", 1, "c"));
        fixture.receive(elsewhere(9));
        assert_eq!(fixture.notices(), [("failed", "b".into()), ("conflict", "b".into())]);

        // A member that has left loses its name, even to a lower incarnation.
        fixture.receive(dead("c", 5, "c"));
        fixture.receive(Message::Alive(Alive { port: 1, ..alive("c", 1) }));
        assert_eq!(fixture.notices(), [("left", "c".into()), ("joined", "c".into())]);
        assert_eq!(fixture.swim.member(&"c".into()).map(|member| member.port), Some(1));

        // No other node can take this node's name.
        fixture.receive(Message::Alive(Alive { port: 1, ..mine(9, b"mine") }));
        assert_eq!(fixture.notices(), [("conflict", "me".into())]);
        assert_eq!(fixture.state("me"), Some((State::Alive, 1)));
    }

    #[test]
    fn the_name_of_the_dead_can_be_reclaimed_after_a_time() {
        let profile = Profile { reclaim: Some(secs(5)), ..LAN };
        let mut fixture = Fixture::with(Config { profile, ..Config::default() });
        fixture.receive(Message::Alive(alive("b", 4)));
        fixture.receive(dead("b", 4, "c"));
        fixture.reset();
        let elsewhere = Message::Alive(Alive { port: 1, ..alive("b", 1) });

        fixture.now += secs(5);
        fixture.receive(elsewhere.clone());
        fixture.now += secs(1);
        fixture.receive(elsewhere);

        assert_eq!(fixture.notices(), [("conflict", "b".into()), ("joined", "b".into())]);
        assert_eq!(fixture.state("b"), Some((State::Alive, 1)));
    }

    #[test]
    fn a_member_without_versions_is_refused() {
        let mut fixture = Fixture::among(&["b"]);
        fixture.receive(Message::Alive(Alive { vsn: Vec::new(), ..alive("c", 1) }));
        assert_eq!(fixture.state("c"), None);
        let warnings = fixture.warnings();
        assert!(matches!(warnings[..], [Warning::Unusable { .. }]), "{warnings:?}");

        // The versions of a known member stay.
        fixture.receive(Message::Alive(Alive { vsn: Vec::new(), ..alive("b", 2) }));
        let Some(Message::Alive(forwarded)) = fixture.queued().pop() else { panic!("no alive message is queued") };
        assert_eq!(forwarded.incarnation, 2);
        assert_eq!(forwarded.vsn, VSN.to_vec());

        for vsn in [vec![1], vec![0, 5, 2, 2, 5, 5], vec![3, 2, 2, 2, 5, 5]] {
            fixture.receive(Message::Alive(Alive { vsn, ..alive("b", 3) }));
        }
        assert_eq!(fixture.state("b"), Some((State::Alive, 2)));
    }

    #[test]
    fn an_invalid_alive_message_is_ignored() {
        let mut fixture = Fixture::among(&[]);
        let long = Name::from(&[b'x'; MAX_NAME_BYTES + 1][..]);
        let zero = Addr(vec![0; 4]);

        for bad in [
            Alive { node: Name::default(), ..alive("b", 1) },
            Alive { node: long.clone(), ..alive("b", 1) },
            Alive { meta: vec![0; MAX_META_BYTES + 1], ..alive("b", 1) },
            Alive { port: 0, ..alive("b", 1) },
            Alive { addr: zero, ..alive("b", 1) },
            Alive { addr: Addr(vec![1; 5]), ..alive("b", 1) },
            Alive { addr: Addr(vec![224, 0, 0, 1]), ..alive("b", 1) },
        ] {
            fixture.receive(Message::Alive(bad.clone()));
            assert_eq!(fixture.warnings().len(), 1, "{bad:?}");
        }

        assert_eq!(fixture.swim.table.len(), 1);
        assert_eq!(fixture.swim.queue.len(), 0);
    }

    #[test]
    fn members_are_bounded() {
        let mut fixture = Fixture::with(Config { members: 3, ..Config::default() });
        ["b", "c", "d"].iter().for_each(|name| fixture.receive(Message::Alive(alive(name, 1))));
        assert_eq!(fixture.swim.table.len(), 3);
        assert_eq!(fixture.warnings(), vec![Warning::Full("d".into())]);
        fixture.receive(dead("b", 1, "b"));
        fixture.now = fixture.now + LAN.gossip_to_the_dead + secs(1);
        fixture.receive(Message::Alive(alive("d", 1)));
        assert_eq!(fixture.state("d"), Some((State::Alive, 1)));
        assert_eq!(fixture.state("b"), None);
    }

    #[test]
    fn warnings_are_bounded() {
        let mut fixture = Fixture::new();
        (0..1000).for_each(|_| fixture.receive(Message::Alive(Alive { port: 0, ..alive("b", 1) })));
        assert_eq!(fixture.warnings().len(), crate::swim::machine::MAX_PENDING_WARNINGS);
        fixture.receive(Message::Alive(Alive { port: 0, ..alive("b", 1) }));
        assert_eq!(fixture.warnings().len(), 1);
    }

    #[test]
    fn wrong_messages_about_this_node_are_refuted() {
        for (message, incarnation) in [
            (Message::Alive(mine(1, b"mine")), None),
            (Message::Alive(mine(0, b"other")), None),
            (Message::Alive(mine(1, b"other")), Some(2)),
            (Message::Alive(Alive { vsn: vec![1, 5, 2, 2, 5, 4], ..mine(1, b"mine") }), Some(2)),
            (Message::Alive(mine(7, b"mine")), Some(8)),
            (suspect("me", 1, "b"), Some(2)),
            (suspect("me", 5, "b"), Some(6)),
            (suspect("me", 0, "b"), None),
            (dead("me", 1, "b"), Some(2)),
            (dead("me", 9, "me"), Some(10)),
            (dead("me", 0, "b"), None),
        ] {
            let mut fixture = Fixture::among(&["b"]);
            fixture.receive(message.clone());
            assert_eq!(fixture.state("me"), Some((State::Alive, incarnation.unwrap_or(1))), "{message:?}");

            if let Some(incarnation) = incarnation {
                assert_eq!(fixture.queued(), [Message::Alive(mine(incarnation, b"mine"))]);
                assert_eq!(fixture.swim.health_score(), 1);
            } else {
                assert_eq!(fixture.queued(), []);
                assert_eq!(fixture.swim.health_score(), 0);
            }
            assert_eq!(fixture.notices(), []);
        }
    }

    #[test]
    fn an_accusation_with_the_highest_incarnation_is_ignored() {
        let mut fixture = Fixture::among(&["b"]);
        fixture.receive(suspect("b", u32::MAX, "c"));
        fixture.receive(dead("me", u32::MAX, "c"));
        assert_eq!(fixture.warnings(), [Warning::Irrefutable("b".into()), Warning::Irrefutable("me".into())]);
        assert_eq!(fixture.state("b"), Some((State::Alive, 1)));
    }

    #[test]
    fn an_unreachable_incarnation_locks_no_member_out() {
        for forged in [HIGH_INCARNATION + MAX_INCARNATION_STEP, u32::MAX - 1, u32::MAX] {
            let mut fixture = Fixture::among(&["b"]);
            fixture.receive(Message::Alive(alive("b", forged)));
            fixture.receive(Message::Alive(alive("new", forged)));
            fixture.receive(Message::Alive(mine(forged, b"forged")));
            fixture.receive(suspect("b", forged, "c"));
            fixture.receive(dead("me", forged, "c"));
            assert_eq!(fixture.state("me"), Some((State::Alive, 1)), "{forged}");
            fixture.receive(Message::Alive(alive("b", 2)));
            fixture.receive(Message::Alive(alive("new", 1)));
            assert_eq!(fixture.state("b"), Some((State::Alive, 2)), "{forged}");
            assert_eq!(fixture.state("new"), Some((State::Alive, 1)), "{forged}");
        }

        // This node cannot refute the accusation: others would not accept the higher incarnation.
        let mut fixture = Fixture::among(&["b"]);
        fixture.receive(suspect("me", HIGH_INCARNATION + MAX_INCARNATION_STEP, "b"));
        assert_eq!(fixture.state("me"), Some((State::Alive, 1)));
        // It refutes one just above `HIGH_INCARNATION`, which others may remember from before its restart.
        fixture.receive(dead("me", HIGH_INCARNATION + 1, "b"));
        assert_eq!(fixture.state("me"), Some((State::Alive, HIGH_INCARNATION + 2)));

        let mut fixture = Fixture::among(&["b"]);
        fixture.receive(suspect("b", HIGH_INCARNATION + 1, "c"));
        assert_eq!(fixture.state("b"), Some((State::Alive, 1)));
        fixture.receive(Message::Alive(alive("b", HIGH_INCARNATION + MAX_INCARNATION_STEP - 1)));
        fixture.receive(Message::Alive(alive("b", HIGH_INCARNATION + MAX_INCARNATION_STEP)));
        assert_eq!(fixture.state("b"), Some((State::Alive, HIGH_INCARNATION + MAX_INCARNATION_STEP)));
    }

    #[test]
    fn a_suspect_that_does_not_refute_is_dead() {
        let mut fixture = Fixture::among(&["b", "c", "d"]);
        fixture.receive(suspect("b", 0, "c"));
        fixture.receive(suspect("x", 1, "c"));
        assert_eq!(fixture.queued(), []);

        fixture.receive(suspect("b", 2, "c"));
        assert_eq!(fixture.state("b"), Some((State::Suspect, 2)));
        assert_eq!(fixture.queued(), [suspect("b", 2, "c")]);

        // Four nodes: two can confirm, so the suspicion lasts 24 s.
        let before = fixture.now + (secs(24) - Duration::from_millis(1));
        fixture.now = before;
        fixture.handle(Event::Tick);
        assert_eq!(fixture.state("b"), Some((State::Suspect, 2)));

        fixture.now = before + Duration::from_millis(1);
        fixture.handle(Event::Tick);
        assert_eq!(fixture.state("b"), Some((State::Dead, 2)));
        let messages = fixture.queued();
        assert!(messages.contains(&dead("b", 2, "me")), "{messages:?}");
        assert_eq!(fixture.notices(), [("failed", "b".into())]);
    }

    #[test]
    fn a_confirmation_shortens_a_suspicion_and_is_forwarded_once() {
        let mut fixture = Fixture::among(&["b", "c", "d", "e"]);
        for (from, forwarded) in [("c", true), ("c", false), ("d", true), ("d", false), ("e", true), ("f", false)] {
            fixture.swim.queue = Default::default();
            fixture.receive(suspect("b", 1, from));
            assert_eq!(fixture.queued().len(), usize::from(forwarded), "{from}");
        }
        fixture.now += secs(4);
        fixture.handle(Event::Tick);
        assert_eq!(fixture.state("b"), Some((State::Dead, 1)));
    }

    #[test]
    fn a_refutation_ends_a_suspicion() {
        let mut fixture = Fixture::among(&["b", "c", "d"]);
        fixture.receive(suspect("b", 1, "c"));
        fixture.receive(Message::Alive(alive("b", 1)));
        assert_eq!(fixture.state("b"), Some((State::Suspect, 1)));
        fixture.receive(Message::Alive(alive("b", 2)));
        assert_eq!(fixture.state("b"), Some((State::Alive, 2)));
        assert_eq!(fixture.queued(), [Message::Alive(alive("b", 2))], "it takes the place of the accusation");
        assert_eq!(fixture.swim.suspicions.deadline(), None);
        assert_eq!(fixture.notices(), [], "a suspicion is not reported to Serf's layer");
    }

    #[test]
    fn a_dead_or_left_member_changes_only_by_a_newer_alive_message() {
        let mut fixture = Fixture::among(&["b", "c"]);
        fixture.receive(dead("b", 0, "c"));
        fixture.receive(dead("x", 1, "c"));
        assert_eq!(fixture.queued(), vec![]);
        assert_eq!(fixture.notices(), vec![]);

        fixture.receive(suspect("b", 1, "c"));
        fixture.receive(dead("b", 1, "c"));
        assert_eq!(fixture.state("b"), Some((State::Dead, 1)));
        assert_eq!(fixture.swim.suspicions.deadline(), None);
        fixture.receive(dead("c", 3, "c"));
        assert_eq!(fixture.state("c"), Some((State::Left, 3)));
        assert_eq!(fixture.notices(), [("failed", "b".into()), ("left", "c".into())]);

        // A dead member does not become a suspect.
        fixture.reset();
        fixture.receive(dead("b", 9, "b"));
        fixture.receive(suspect("c", 9, "b"));
        assert_eq!(fixture.state("b"), Some((State::Dead, 1)));
        assert_eq!(fixture.state("c"), Some((State::Left, 3)));
        assert_eq!(fixture.queued(), vec![]);
        assert_eq!(fixture.notices(), vec![]);

        // Both can come back.
        fixture.receive(Message::Alive(alive("b", 2)));
        fixture.receive(Message::Alive(alive("c", 3)));
        fixture.receive(Message::Alive(alive("c", 4)));
        assert_eq!(fixture.notices(), [("joined", "b".into()), ("joined", "c".into())]);
    }

    #[test]
    fn an_update_of_the_tags_raises_the_incarnation() {
        let mut fixture = Fixture::among(&["b"]);
        fixture.handle(Event::UpdateMeta(b"new".to_vec()));
        assert_eq!(fixture.queued(), [Message::Alive(mine(2, b"new"))]);
        assert_eq!(fixture.notices(), [("updated", "me".into())]);
        fixture.handle(Event::UpdateMeta(vec![0; MAX_META_BYTES + 1]));
        assert_eq!(fixture.state("me"), Some((State::Alive, 2)));
        assert_eq!(fixture.warnings().len(), 1);
    }

    #[test]
    fn a_present_member_is_not_forgotten() {
        let mut fixture = Fixture::among(&["b"]);
        fixture.receive(Message::Alive(alive("b", 2)));
        fixture.now += secs(3600);
        fixture.swim.table.forget(fixture.now, Retention { dead: secs(1), left: secs(1), is_listed: &|_| true });
        assert_eq!(fixture.state("b"), Some((State::Alive, 2)));
        assert_eq!(fixture.swim.member(&"b".into()).and_then(|member| member.socket()), Some(address_of("b")));
    }
}
