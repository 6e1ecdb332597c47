//! Tests the paths with pings, and has gossip rejoin peers that it cannot find by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::link::{Link, Recheck};
use super::message::{Heartbeat, Message, Reply};
use super::{Output, Pathfinder, backoff};
use crate::span::{divided, times};
use base::Time;

/// The interval between the pings to one peer grows by this much with each further peer, so that a node's traffic does
/// not grow with the cluster.
const INTERVAL_PER_PEER: Duration = Duration::from_millis(700);
/// The limits of that interval. Routers may forget a mapping after 30 s.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(20);
/// A forwarded path is tested this many times less often: its two tunnels are tested by themselves.
const FORWARDED_FACTOR: u64 = 6;
/// The shortest interval on a plain tunnel. There is no upper limit, because no NAT mapping has to be kept alive.
const MIN_PLAIN_INTERVAL: Duration = Duration::from_secs(10);
/// A recheck confirms the failure of a tunnel after this many unanswered pings.
const RECHECK_PINGS: u32 = 3;
/// The result of a recheck stays valid for this long, which covers the pauses of a search.
const RECHECK_LIFETIME: Duration = Duration::from_secs(40);
/// An unanswered ping is repeated after the delay of its path, within these limits.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(4);
/// The interval between pings to a peer that gossip has lost, or that has never answered.
const ABSENT_INTERVAL: Duration = Duration::from_secs(20);
/// The first ping on a new route waits until both devices have that route.
const SETTLE_DELAY: Duration = Duration::from_millis(100);
/// The minimum interval between two requests to gossip to join the same peer, and between two such requests for any
/// peers. A join makes every node read the membership, which further slows a cluster that is merely overloaded. A join
/// also carries the records of all members, so the second interval grows with the cluster, like that of the pings.
const REJOIN_INTERVAL: Duration = Duration::from_secs(10);
const ANY_REJOIN_INTERVAL: Duration = Duration::from_secs(3);

/// The timing that follows from the cluster as a whole.
#[derive(Clone, Copy)]
pub(super) struct Pace {
    interval: Duration,
    plain_interval: Duration,
    /// The longest delay on a tunnel that can carry notes.
    pub delay: Duration,
    /// Whether any path is watched, which means that there is NAT or a relay.
    pub is_watching: bool,
    /// Whether a living peer has no path.
    pub is_searching: bool,
}

impl Pathfinder {
    pub(super) fn pace(&self) -> Pace {
        let interval = times(INTERVAL_PER_PEER, self.links.len().saturating_sub(1) as u64);
        let tunnels = self.links.values().filter(|link| link.is_direct() && !link.is_broken());
        Pace {
            interval: interval.clamp(MIN_INTERVAL, MAX_INTERVAL),
            plain_interval: interval.max(MIN_PLAIN_INTERVAL),
            delay: tunnels.map(|link| link.delay).max().unwrap_or_default(),
            is_watching: self.links.values().any(Link::is_watched),
            is_searching: self.links.values().any(|link| link.search.is_some()),
        }
    }

    /// Records for each link whether it is a relay, and the state of the path to its own relay.
    pub(super) fn mark_relays(&mut self) {
        let relays: BTreeSet<Ipv4Addr> = self.links.values().filter_map(|link| link.route.via).collect();
        let is_broken = |relay: &&Ipv4Addr| self.links.get(relay).is_none_or(Link::is_broken);
        let broken: BTreeSet<Ipv4Addr> = relays.iter().filter(is_broken).copied().collect();
        let delays = BTreeMap::from_iter(relays.iter().filter_map(|at| Some((*at, self.links.get(at)?.delay))));
        for (address, link) in &mut self.links {
            link.relay_delay = link.route.via.and_then(|via| delays.get(&via).copied()).unwrap_or_default();
            link.is_relay = relays.contains(address);
            link.relay_is_broken = link.route.via.is_some_and(|via| broken.contains(&via));
        }
    }

    /// Sends a ping, if one is due.
    pub(super) fn watch(&mut self, now: Time, address: Ipv4Addr, pace: Pace) {
        let Some(link) = self.links.get_mut(&address) else { return };
        if !link.is_pinged() {
            link.pings = 0;
            link.heartbeat = None;
            return;
        }
        let due = ping_due(link, pace, self.own > address);
        if self.poll_deadline(now, due) && self.may_ping(now, address) {
            self.send_counted_ping(now, address);
        }
        self.rejoin(now, address, pace);
    }

    /// Sends a ping that counts as missed until the peer is heard.
    pub(super) fn send_counted_ping(&mut self, now: Time, address: Ipv4Addr) {
        self.send_ping(now, address);
        let Some(link) = self.links.get_mut(&address) else { return };
        link.pinged_at = now;
        link.pings = link.pings.saturating_add(1);
        if link.moved_at.is_some() && link.pings > 1 {
            self.outputs.push_back(Output::Probe(link.key(), link.endpoints()));
        }
        // The peer may not know of the new route, because the note with it was lost.
        if link.heard_at.is_none() && link.pings > 1 && !link.is_broken() {
            self.tell(address, Reply::Wanted);
        }
        self.wake_at(now, now + MIN_RETRY_DELAY);
    }

    /// Whether this node has seen for itself that the direct tunnel does not work. If not, it tests the tunnel.
    pub(super) fn confirms_failure(&mut self, now: Time, address: Ipv4Addr) -> bool {
        let Some(link) = self.links.get_mut(&address) else { return false };
        if link.moved_at.is_some() {
            return false;
        }

        link.recheck.take_if(|recheck| now >= recheck.due + RECHECK_LIFETIME);
        if link.is_down(now) {
            return true;
        }

        let recheck = link.recheck.get_or_insert(Recheck { due: now, pings: 0 });
        recheck.pings > RECHECK_PINGS
    }

    /// Continues a recheck. Only a pong ends it, because the peer's pings may pass a tunnel that works one way.
    pub(super) fn continue_recheck(&mut self, now: Time, address: Ipv4Addr) {
        let Some(link) = self.links.get(&address) else { return };
        let Some(Recheck { due, pings }) = link.recheck else { return };
        let retry_delay = retry_delay(link);
        if pings > RECHECK_PINGS || !self.poll_deadline(now, due) || !self.may_ping(now, address) {
            return;
        }
        let recheck = Recheck { due: now + retry_delay, pings: pings + 1 };
        self.links.entry(address).and_modify(|link| link.recheck = Some(recheck));
        self.send_ping(now, address);
        self.wake_at(now, recheck.due);
    }

    /// Handles a ping or a pong.
    pub(super) fn hear(&mut self, now: Time, from: Ipv4Addr, heartbeat: Heartbeat, is_ping: bool) {
        let Some(link) = self.links.get_mut(&from) else { return };
        if is_ping && heartbeat.misses {
            // The path may work in one direction only, so only a pong proves it.
            link.heartbeat = Some(heartbeat);
            self.send_heartbeat(from, Message::Pong);
            if self.may_ping(now, from) {
                self.send_counted_ping(now, from);
            }
            return;
        }

        let was_silent = link.is_broken() || (link.session.is_none() && link.is_direct());
        if is_ping {
            // While only the peer pings, nothing measures the delay, and a queue that is gone must not count for ever.
            // So each ping halves the delay.
            link.delay = divided(link.delay, 2);
        } else {
            link.delay = now.since(link.asked_at).min(MAX_RETRY_DELAY);
            link.recheck = None;
            // The pong may be that of the first of several pings.
            if let Some(repeats) = link.pings.checked_sub(1) {
                link.round_trip = now.since(link.pinged_at).saturating_add(MIN_RETRY_DELAY.saturating_mul(repeats));
            }
        }

        link.flow.answered();
        link.heartbeat = Some(heartbeat);
        link.heard_at = Some(now);
        link.pings = 0;
        link.moved_at = None;

        if was_silent {
            self.read_device();
        }
        if is_ping {
            self.send_heartbeat(from, Message::Pong);
        }
    }

    /// Sends a ping that does not count as missed.
    pub(super) fn send_ping(&mut self, now: Time, to: Ipv4Addr) {
        let Some(link) = self.links.get_mut(&to) else { return };
        link.asked_at = now;
        if !link.has_answered() {
            self.budget.count_message();
        }
        self.send_heartbeat(to, Message::Ping);
    }

    fn send_heartbeat(&mut self, to: Ipv4Addr, kind: fn(Heartbeat) -> Message) {
        let Some(link) = self.links.get(&to) else { return };
        let seen_at = if link.is_direct() { link.translated() } else { None };
        let watches = link.needs_watching();
        let misses = link.is_broken();
        let heartbeat = Heartbeat { watches, takes_gossip: self.takes_gossip, misses, seen_at };
        self.outputs.push_back(Output::Send(to, kind(heartbeat)));
    }

    /// Has gossip join a peer in two cases. Either the peer answers pings although gossip has lost it. Or its tunnel
    /// has fallen silent: after a reboot the peer knows no member, and cannot connect to a node behind NAT.
    fn rejoin(&mut self, now: Time, address: Ipv4Addr, pace: Pace) {
        let Some(link) = self.links.get_mut(&address).filter(|link| link.heartbeat.is_some()) else { return };
        if let Some(host) = rejoin_host(link, address)
            && now >= link.rejoin_at.max(self.rejoin_at)
        {
            // Peers behind NAT rarely accept the connection, and must not take the turns of the others.
            let is_futile = link.is_broken() && link.translated().is_some();
            self.rejoin_at = now + if is_futile { Duration::ZERO } else { pace.interval.max(ANY_REJOIN_INTERVAL) };
            link.rejoin_at = now + REJOIN_INTERVAL;
            self.outputs.push_back(Output::Rejoin(SocketAddr::new(host, link.gossip_port)));
        }
    }
}

/// The host at which gossip is to join the peer with the mesh address `address`; `None` if no join is needed.
fn rejoin_host(link: &Link, address: Ipv4Addr) -> Option<IpAddr> {
    if link.is_broken() && link.is_direct() && link.is_outside() {
        link.last_endpoint.map(|endpoint| endpoint.ip())
    } else if link.needs_detour() && !link.is_alive() && link.pings == 0 {
        Some(address.into())
    } else {
        None
    }
}

/// How long a ping waits for its pong.
fn retry_delay(link: &Link) -> Duration {
    let path_delay = link.delay.max(link.relay_delay);
    path_delay.max(MIN_RETRY_DELAY)
}

/// When the next ping is due. A node that `yields` waits a little longer, so that only one of the two nodes pings.
fn ping_due(link: &Link, pace: Pace, yields: bool) -> Time {
    if link.moved_at.is_some() {
        return link.pinged_at + MIN_RETRY_DELAY;
    }
    if link.is_broken() {
        let is_present = link.is_alive() && link.heartbeat.is_some();
        let max = if is_present { pace.interval } else { ABSENT_INTERVAL };
        // The interval doubles after every fourth missed ping.
        return link.pinged_at + backoff(MIN_RETRY_DELAY, link.pings / 4, max).max(retry_delay(link));
    }
    if link.pings > 0 {
        return link.pinged_at + retry_delay(link);
    }

    let factor = if link.is_direct() || link.relay_is_broken { 1 } else { FORWARDED_FACTOR };
    let interval = if link.is_watched() { times(pace.interval, factor) } else { pace.plain_interval };
    match link.heard_at {
        Some(heard_at) if link.heartbeat.is_some() => {
            heard_at + interval + if yields { MIN_RETRY_DELAY } else { Duration::ZERO }
        }
        _ => link.routed_at + SETTLE_DELAY,
    }
}
