//! What this node knows of its path to one peer.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::message::{Heartbeat, Route};
use crate::{Status, Verified};
use base::Time;
use mesh::sealed::PairKey;
use mesh::{Identity, WgKey};

/// A path is broken when this many pings in a row are unanswered.
const MAX_MISSED_PINGS: u32 = 4;
/// A heartbeat counts as proof of a direct tunnel for this long, even if the last read of the device showed no session.
const HEARTBEAT_LIFETIME: Duration = Duration::from_secs(10);

/// The state of the path to one peer.
#[derive(Debug)]
pub(super) struct Link {
    pub peer: Verified,
    /// The port of its gossip.
    pub gossip_port: u16,
    /// Its endpoints at the addresses that it announces outside of its record.
    pub other_endpoints: Vec<SocketAddr>,
    /// Whether it runs a version with a pathfinder, which answers pings.
    pub answers_pings: bool,
    /// The key for the notes. It is derived at its first use, because a cluster without NAT never needs it.
    pair_key: Option<PairKey>,
    pub route: Route,
    /// The common peer that has carried the last note.
    pub carrier: Option<Ipv4Addr>,
    /// The endpoint of the direct tunnel, if the last read of the device showed a live session.
    pub session: Option<SocketAddr>,
    /// The endpoint of the last session.
    pub last_endpoint: Option<SocketAddr>,
    /// The peer's last heartbeat; `None` if there was none since the path is pinged, as with an older version.
    pub heartbeat: Option<Heartbeat>,
    /// When the last heartbeat arrived on the present route.
    pub heard_at: Option<Time>,
    /// When the last ping that counts in `pings` was sent.
    pub pinged_at: Time,
    /// The pings since the last heartbeat. Too many of them break the path.
    pub pings: u32,
    pub round_trip: Duration,
    /// When any ping was last sent, also one that does not count in `pings`.
    pub asked_at: Time,
    /// The time from the latest ping to the last pong. A lost ping does not add to it, but a queue on the path does.
    pub delay: Duration,
    /// The `delay` of the tunnel to its relay.
    pub relay_delay: Duration,
    pub flow: Flow,
    /// The test of the direct tunnel that a note of the peer has caused; `None` after a pong.
    pub recheck: Option<Recheck>,
    /// When the route was last changed.
    pub routed_at: Time,
    /// Whether this node sends through this peer to others.
    pub is_relay: bool,
    /// Whether the path to this peer's relay is broken.
    pub relay_is_broken: bool,
    /// The search for another path; `None` while the present one works.
    pub search: Option<Search>,
    /// The probes of all its endpoints; `None` while the direct tunnel works.
    pub scan: Option<Scan>,
    /// When the peer gave up the endpoint of its tunnel; `None` once it is heard again, or the wait for that is over.
    pub moved_at: Option<Time>,
    /// Common peers that did not forward, and until when they are avoided.
    pub avoided: Vec<(Ipv4Addr, Time)>,
    pub punch: Punch,
    /// When gossip is next asked to join the peer, if it needs that.
    pub rejoin_at: Time,
}

/// The test of a direct tunnel that seems to work, although the peer says that it does not.
#[derive(Clone, Copy, Debug)]
pub(super) struct Recheck {
    /// When the next ping is due, and how many were due so far.
    pub due: Time,
    pub pings: u32,
}

/// The search for a path to a living peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Search {
    pub since: Time,
    /// When the next common peers are asked, and how often some were.
    pub due: Time,
    pub attempts: u32,
    /// The attempts that set the pause. Unlike `attempts`, this count is not reset when a late answer changes the
    /// route.
    pub failures: u32,
    /// Whether it has lasted long enough to be reported.
    pub is_overdue: bool,
}

impl Search {
    /// A search that begins now, and makes its first attempt at `due`.
    pub fn new(now: Time, due: Time) -> Search {
        Search { since: now, due, attempts: 0, failures: 0, is_overdue: false }
    }
}

/// The probes of a peer with several addresses.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scan {
    /// When the next attempt is due, and how many there were.
    pub due: Time,
    pub attempts: u32,
    /// The bytes that the tunnel had received at the last attempt.
    pub received: u64,
}

/// The attempts at a direct tunnel while the path is forwarded. In a *round* both nodes send handshakes to each other's
/// public endpoint, which opens both routers. Between rounds the tunnel sends nothing.
#[derive(Debug, Default)]
pub(super) struct Punch {
    /// The peer's endpoint as a common peer last saw it.
    pub seen_at: Option<SocketAddr>,
    /// When the running round ends; `None` between rounds.
    pub until: Option<Time>,
    /// When the last round ended.
    pub ended_at: Option<Time>,
    /// When the next round begins or, within a round, when the next note is sent.
    pub due: Time,
    /// The number of rounds since a direct tunnel has lasted.
    pub rounds: u32,
    /// The number of notes in which the peer reports no session, since this node has had one.
    pub denials: u32,
    /// Whether the device has yet to drop the tunnel's session, so that what it shows is outdated.
    pub is_resetting: bool,
}

impl Link {
    pub fn new(peer: Verified, now: Time) -> Link {
        Link {
            peer,
            gossip_port: 0,
            other_endpoints: Vec::new(),
            answers_pings: false,
            pair_key: None,
            route: Route::default(),
            carrier: None,
            session: None,
            last_endpoint: None,
            heartbeat: None,
            heard_at: None,
            pinged_at: Time::ZERO,
            pings: 0,
            round_trip: Duration::ZERO,
            asked_at: Time::ZERO,
            delay: Duration::ZERO,
            relay_delay: Duration::ZERO,
            flow: Flow::default(),
            recheck: None,
            routed_at: now,
            is_relay: false,
            relay_is_broken: false,
            search: None,
            scan: None,
            moved_at: None,
            avoided: Vec::new(),
            punch: Punch::default(),
            rejoin_at: Time::ZERO,
        }
    }

    pub fn key(&self) -> WgKey {
        self.peer.record().key
    }

    pub fn pair_key(&mut self, own: &Identity) -> &PairKey {
        self.pair_key.get_or_insert_with(|| PairKey::new(own, self.peer.record().key))
    }

    pub fn name(&self) -> &str {
        &self.peer.record().name
    }

    pub fn is_alive(&self) -> bool {
        self.peer.status() == Status::Alive
    }

    pub fn is_direct(&self) -> bool {
        self.route.via.is_none()
    }

    /// The endpoints that the peer announces.
    pub fn announced(&self) -> impl Iterator<Item = SocketAddr> {
        self.peer.announced().signed.iter().copied().chain(self.peer.announced().gossip)
    }

    /// The announced endpoints and the other endpoints of the peer, each once.
    pub fn endpoints(&self) -> Vec<SocketAddr> {
        let mut seen = BTreeSet::new();
        self.announced().chain(self.other_endpoints.iter().copied()).filter(|at| seen.insert(*at)).collect()
    }

    /// How often the peer announces the endpoint of its session. The address in gossip and the signed record change at
    /// different times, so any drop of this count shows a move.
    pub fn session_announcements(&self) -> usize {
        self.announced().filter(|endpoint| Some(*endpoint) == self.session).count()
    }

    /// Ends the pauses between the attempts at a direct tunnel, because one of the two nodes has a new address.
    pub fn retry_direct(&mut self, now: Time) {
        self.scan = None;
        self.punch.rounds = 0;
        if self.session.is_none() {
            self.punch.until = None;
            self.punch.due = now;
        }
    }

    /// The peer's endpoint, if gossip shows the peer at another address, which this node may not reach.
    pub fn diverted(&self) -> Option<SocketAddr> {
        if let Some(endpoint) = self.last_endpoint
            && let Some(gossip) = self.peer.announced().gossip
            && gossip.ip() != endpoint.ip()
        {
            return Some(endpoint);
        }
        self.translated()
    }

    /// The peer's last endpoint, if the peer is behind NAT. That is so if it does not announce the endpoint's address,
    /// or if that address is public while the peer announces a private one for gossip.
    pub fn translated(&self) -> Option<SocketAddr> {
        let endpoint = self.last_endpoint?;
        if self.other_endpoints.contains(&endpoint) {
            return None;
        }

        let is_announced = self.announced().any(|announced| announced.ip() == endpoint.ip());
        if !is_announced || self.hides_gossip(endpoint) { Some(endpoint) } else { None }
    }

    /// Whether `endpoint` is a public one, while the peer announces a private address for gossip.
    fn hides_gossip(&self, endpoint: SocketAddr) -> bool {
        let is_inside = self.peer.announced().gossip.is_some_and(|gossip| is_private(gossip.ip()));
        is_inside && endpoint.is_ipv4() && !is_private(endpoint.ip())
    }

    /// Whether this node itself needs the path to be tested often. The peer may ask for that, too.
    pub fn needs_watching(&self) -> bool {
        !self.is_direct() || self.is_relay || self.diverted().is_some()
    }

    /// Whether the path is tested often. A plain direct tunnel is not.
    pub fn is_watched(&self) -> bool {
        self.needs_watching() || self.heartbeat.is_some_and(|heartbeat| heartbeat.watches)
    }

    /// Whether the path is tested at all. A plain tunnel without a session is known to be down. A peer that
    /// gossip has lost may still answer at another address.
    pub fn is_pinged(&self) -> bool {
        let may_answer = self.is_alive() || !self.other_endpoints.is_empty();
        self.is_watched() || (self.answers_pings && may_answer && self.session.is_some())
    }

    /// Whether the peer sees this node behind NAT, and so is outside of this node's LAN.
    pub fn is_outside(&self) -> bool {
        self.heartbeat.is_some_and(|heartbeat| heartbeat.seen_at.is_some())
    }

    /// Whether the last ping on the present route was answered.
    pub fn has_answered(&self) -> bool {
        self.pings == 0 && self.heard_at.is_some()
    }

    /// Whether the last pings were not answered. The latest one may still be under way.
    pub fn is_broken(&self) -> bool {
        let max_missed = if self.relay_is_broken { 1 } else { MAX_MISSED_PINGS };
        self.pings > max_missed
    }

    /// Whether the present relay has passed notes but no pings.
    pub fn is_relay_avoided(&self) -> bool {
        self.avoided.iter().any(|(relay, _)| Some(*relay) == self.route.via)
    }

    /// Whether another path is wanted.
    pub fn is_down(&self, now: Time) -> bool {
        let was_heard = self.heard_at.is_some_and(|heard_at| now < heard_at + HEARTBEAT_LIFETIME);
        let lacks_tunnel = self.is_direct() && self.session.is_none() && !was_heard;
        self.is_broken() || lacks_tunnel
    }

    /// Whether the peer can be asked to carry a note.
    pub fn can_carry(&self, now: Time) -> bool {
        self.is_direct() && !self.is_down(now)
    }

    /// Whether gossip has to reach the peer at its mesh address. While the pings do not get through, gossip falls back
    /// to the announced address. If NAT hides the announced address, gossip falls back only once it has lost the peer,
    /// because the tunnel may still work while only the peer's agent is down.
    pub fn needs_detour(&self) -> bool {
        let is_hidden = self.last_endpoint.into_iter().chain(self.punch.seen_at).any(|at| self.hides_gossip(at));
        let takes_gossip = self.heartbeat.is_some_and(|heartbeat| heartbeat.takes_gossip);
        let is_indirect = !self.is_direct() || self.diverted().is_some();
        let may_work = !self.is_broken() || (is_hidden && self.is_alive());
        takes_gossip && is_indirect && may_work
    }
}

/// Whether the address is of a private network (RFC 1918) or of carrier-grade NAT (RFC 6598).
pub fn is_private(address: IpAddr) -> bool {
    let IpAddr::V4(v4) = address else { return false };
    let is_carrier_nat = matches!(v4.octets(), [100, 64..=127, ..]);
    v4.is_private() || is_carrier_nat
}

/// What the counters of a tunnel have shown.
#[derive(Debug, Default)]
pub(super) struct Flow {
    /// The bytes received and sent at the last read of the device.
    pub counters: (u64, u64),
    /// Whether the tunnel has sent packets since the last read that showed received ones.
    pub is_unanswered: bool,
    /// Since when a pong of the relay is awaited because of `is_unanswered`.
    pub pong_awaited_since: Option<Time>,
    /// How often the standbys were asked since.
    pub attempts: u32,
}

impl Flow {
    /// Takes the counters of a read of the device.
    pub fn count(&mut self, rx: u64, tx: u64) {
        let (old_rx, old_tx) = std::mem::replace(&mut self.counters, (rx, tx));
        if rx != old_rx {
            self.answered();
        } else if tx > old_tx {
            self.is_unanswered = true;
        }
    }

    /// The bytes received at the last read of the device.
    pub fn received(&self) -> u64 {
        self.counters.0
    }

    /// Records that the peer has sent something.
    pub fn answered(&mut self) {
        *self = Flow { counters: self.counters, ..Flow::default() };
    }

    /// Whether the relay's paths are to move.
    pub fn is_stalled(&self) -> bool {
        self.attempts > 0
    }
}
