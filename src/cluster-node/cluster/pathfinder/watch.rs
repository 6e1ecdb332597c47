//! Tests the paths with pings, and has gossip rejoin peers that it cannot find by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use super::link::{Doubt, Link};
use super::message::{Heartbeat, Message};
use super::{Output, Pathfinder, backoff_ms};

/// The interval between pings is this long for each further peer, so that a node's traffic does not grow with the
/// cluster.
const INTERVAL_PER_PEER_MS: u64 = 700;
/// The limits of that interval. Routers may forget a mapping after 30 s.
const MIN_INTERVAL_MS: u64 = 1_000;
const MAX_INTERVAL_MS: u64 = 20_000;
/// A forwarded path is tested this many times less often: its two tunnels are tested by themselves.
const FORWARDED_FACTOR: u64 = 6;
/// The shortest interval on a plain tunnel. It has no longest one, because no router has to be kept open.
const MIN_PLAIN_INTERVAL_MS: u64 = 10_000;
/// A doubt is confirmed after this many unanswered pings, and for this long, which covers the pauses of a search.
const DOUBT_PINGS: u32 = 3;
const DOUBT_MS: u64 = 40_000;
/// An unanswered ping is repeated after the delay of its path, within these limits.
const RETRY_MS: u64 = 250;
const MAX_RETRY_MS: u64 = 4_000;
/// The interval between pings to a peer that gossip has lost, or that has never answered.
const ABSENT_INTERVAL_MS: u64 = 20_000;
/// The first ping on a new route waits until both devices have that route.
const SETTLE_MS: u64 = 100;
/// The minimum interval between requests that gossip join one peer, and any peer. A join makes every node read the
/// membership, which would slow down a cluster further that is merely overloaded. It carries the records of all members,
/// so the second interval grows with the cluster, like that of the pings.
const REJOIN_MS: u64 = 10_000;
const ANY_REJOIN_MS: u64 = 3_000;

/// The timing that follows from the cluster as a whole.
#[derive(Clone, Copy)]
pub(super) struct Pace {
    interval_ms: u64,
    plain_interval_ms: u64,
    /// The longest delay on a tunnel that can carry notes.
    pub delay_ms: u64,
    /// Whether any path is watched, which means that there is NAT or a relay.
    pub is_watching: bool,
    /// Whether a living peer has no path.
    pub is_searching: bool,
}

impl Pathfinder {
    pub(super) fn pace(&self) -> Pace {
        let interval_ms = self.links.len().saturating_sub(1) as u64 * INTERVAL_PER_PEER_MS;
        let tunnels = self.links.values().filter(|link| link.is_direct() && !link.is_broken());
        Pace {
            interval_ms: interval_ms.clamp(MIN_INTERVAL_MS, MAX_INTERVAL_MS),
            plain_interval_ms: interval_ms.max(MIN_PLAIN_INTERVAL_MS),
            delay_ms: tunnels.map(|link| link.delay_ms).max().unwrap_or_default(),
            is_watching: self.links.values().any(Link::is_watched),
            is_searching: self.links.values().any(|link| link.search.is_some()),
        }
    }

    /// Notes for each link whether it is a relay, and how its own relay fares.
    pub(super) fn mark_relays(&mut self) {
        let relays: BTreeSet<Ipv4Addr> = self.links.values().filter_map(|link| link.route.via).collect();
        let is_broken = |relay: &&Ipv4Addr| self.links.get(relay).is_none_or(Link::is_broken);
        let broken: BTreeSet<Ipv4Addr> = relays.iter().filter(is_broken).copied().collect();
        let delays = BTreeMap::from_iter(relays.iter().filter_map(|at| Some((*at, self.links.get(at)?.delay_ms))));
        for (address, link) in &mut self.links {
            link.relay_delay_ms = link.route.via.and_then(|via| delays.get(&via).copied()).unwrap_or_default();
            link.is_relay = relays.contains(address);
            link.relay_is_broken = link.route.via.is_some_and(|via| broken.contains(&via));
        }
    }

    /// Sends a ping, if one is due.
    pub(super) fn watch(&mut self, now_ms: u64, address: Ipv4Addr, pace: Pace) {
        let Some(link) = self.links.get_mut(&address) else { return };
        if !link.is_pinged() {
            link.pings = 0;
            link.heartbeat = None;
            return;
        }
        let due_ms = ping_due_ms(link, pace, self.own > address);
        if self.reached(now_ms, due_ms) && self.may_ping(now_ms, address) {
            self.ping(now_ms, address);
        }
        self.rejoin(now_ms, address, pace);
    }

    /// Sends a ping that counts as missed until the peer is heard.
    pub(super) fn ping(&mut self, now_ms: u64, address: Ipv4Addr) {
        self.send_ping(now_ms, address);
        let Some(link) = self.links.get_mut(&address) else { return };
        link.pinged_ms = now_ms;
        link.pings = link.pings.saturating_add(1);
        if link.moved_ms.is_some() && link.pings > 1 {
            self.outputs.push_back(Output::Probe(link.key(), link.endpoints()));
        }
        // The peer may not know of the new route, because the note with it was lost.
        if link.heard_ms.is_none() && link.pings > 1 && !link.is_broken() {
            self.tell(address, true);
        }
        self.reached(now_ms, now_ms + RETRY_MS);
    }

    /// Whether this node has seen for itself that the direct tunnel does not work. If not, it tests the tunnel.
    pub(super) fn confirms_failure(&mut self, now_ms: u64, address: Ipv4Addr) -> bool {
        let Some(link) = self.links.get_mut(&address).filter(|link| link.moved_ms.is_none()) else { return false };
        link.doubt.take_if(|doubt| now_ms >= doubt.due_ms + DOUBT_MS);
        link.is_down(now_ms) || link.doubt.get_or_insert(Doubt { due_ms: now_ms, pings: 0 }).pings > DOUBT_PINGS
    }

    /// Continues that test. Only a pong ends it, because the peer's pings may pass a tunnel that works one way.
    pub(super) fn verify(&mut self, now_ms: u64, address: Ipv4Addr) {
        let Some(link) = self.links.get(&address) else { return };
        let (Some(Doubt { due_ms, pings }), retry_ms) = (link.doubt, retry_ms(link)) else { return };
        if pings > DOUBT_PINGS || !self.reached(now_ms, due_ms) || !self.may_ping(now_ms, address) {
            return;
        }
        let doubt = Doubt { due_ms: now_ms + retry_ms, pings: pings + 1 };
        self.links.entry(address).and_modify(|link| link.doubt = Some(doubt));
        self.send_ping(now_ms, address);
        self.reached(now_ms, doubt.due_ms);
    }

    /// Handles a ping or a pong.
    pub(super) fn hear(&mut self, now_ms: u64, from: Ipv4Addr, heartbeat: Heartbeat, is_ping: bool) {
        let Some(link) = self.links.get_mut(&from) else { return };
        if is_ping && heartbeat.misses {
            // The path may work in one direction only, so only a pong proves it.
            link.heartbeat = Some(heartbeat);
            self.send_heartbeat(from, Message::Pong);
            if self.may_ping(now_ms, from) {
                self.ping(now_ms, from);
            }
            return;
        }
        let was_silent = link.is_broken() || link.session.is_none() && link.is_direct();
        // While only the peer pings, nothing measures the delay, and a queue that is gone must not count for ever.
        link.delay_ms =
            if is_ping { link.delay_ms / 2 } else { now_ms.saturating_sub(link.asked_ms).min(MAX_RETRY_MS) };
        if !is_ping {
            link.doubt = None;
            // The pong may be that of the first of several pings.
            if let Some(repeats) = link.pings.checked_sub(1) {
                link.round_trip_ms = now_ms.saturating_sub(link.pinged_ms) + u64::from(repeats) * RETRY_MS;
            }
        }
        link.flow.answered();
        link.heartbeat = Some(heartbeat);
        link.heard_ms = Some(now_ms);
        link.pings = 0;
        link.moved_ms = None;
        if was_silent {
            self.read_device();
        }
        if is_ping {
            self.send_heartbeat(from, Message::Pong);
        }
    }

    /// Sends a ping that does not count as missed.
    pub(super) fn send_ping(&mut self, now_ms: u64, to: Ipv4Addr) {
        let Some(link) = self.links.get_mut(&to) else { return };
        link.asked_ms = now_ms;
        if !link.has_answered() {
            self.budget.count_message();
        }
        self.send_heartbeat(to, Message::Ping);
    }

    fn send_heartbeat(&mut self, to: Ipv4Addr, kind: fn(Heartbeat) -> Message) {
        let Some(link) = self.links.get(&to) else { return };
        let seen_at = link.translated().filter(|_| link.is_direct());
        let watches = link.needs_watching();
        let misses = link.is_broken();
        let heartbeat = Heartbeat { watches, takes_gossip: self.takes_gossip, misses, seen_at };
        self.outputs.push_back(Output::Send(to, kind(heartbeat)));
    }

    /// Has gossip join a peer that answers pings although gossip has lost it. Also one whose tunnel has fallen silent:
    /// after a reboot it knows no member, and cannot call a node behind NAT.
    fn rejoin(&mut self, now_ms: u64, address: Ipv4Addr, pace: Pace) {
        let Some(link) = self.links.get_mut(&address).filter(|link| link.heartbeat.is_some()) else { return };
        let is_hidden = link.is_outside();
        let host = match link.is_broken() {
            true => link.last_endpoint.filter(|_| link.is_direct() && is_hidden).map(|endpoint| endpoint.ip()),
            false => (link.needs_detour() && !link.is_alive() && link.pings == 0).then_some(address.into()),
        };
        if let Some(host) = host.filter(|_| now_ms >= link.rejoin_ms.max(self.rejoin_ms)) {
            // Peers behind NAT rarely accept the connection, and must not take the turns of the others.
            let is_futile = link.is_broken() && link.translated().is_some();
            self.rejoin_ms = now_ms + if is_futile { 0 } else { pace.interval_ms.max(ANY_REJOIN_MS) };
            link.rejoin_ms = now_ms + REJOIN_MS;
            self.outputs.push_back(Output::Rejoin(SocketAddr::new(host, link.gossip_port)));
        }
    }
}

/// How long a ping waits for its pong.
fn retry_ms(link: &Link) -> u64 {
    link.delay_ms.max(link.relay_delay_ms).max(RETRY_MS)
}

/// When the next ping is due. A node that `yields` waits a little longer, so that only one of the two nodes pings.
fn ping_due_ms(link: &Link, pace: Pace, yields: bool) -> u64 {
    if link.moved_ms.is_some() {
        return link.pinged_ms + RETRY_MS;
    }
    if link.is_broken() {
        let is_present = link.is_alive() && link.heartbeat.is_some();
        let max_ms = if is_present { pace.interval_ms } else { ABSENT_INTERVAL_MS };
        return link.pinged_ms + backoff_ms(RETRY_MS, link.pings / 4, max_ms).max(retry_ms(link));
    }
    if link.pings > 0 {
        return link.pinged_ms + retry_ms(link);
    }
    let factor = if link.is_direct() || link.relay_is_broken { 1 } else { FORWARDED_FACTOR };
    let interval_ms = if link.is_watched() { pace.interval_ms * factor } else { pace.plain_interval_ms };
    match link.heard_ms.filter(|_| link.heartbeat.is_some()) {
        Some(heard_ms) => heard_ms + interval_ms + if yields { RETRY_MS } else { 0 },
        None => link.routed_ms + SETTLE_MS,
    }
}
