//! Replaces a relay within a second after it has stopped, without pinging it all the time.
//!
//! A *standby* is another peer that could forward. While there is one, the counters of the relay's tunnel are read
//! several times a second. If the tunnel sends packets but receives none, the relay is pinged. If no pong arrives
//! either, the relay is *stalled*, and its paths go to the first standby that brings an answer from the other end. A
//! stall has no other effect, so a false alarm is cheap.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::Pathfinder;
use super::link::Link;
use super::message::Reply;
use super::notes::CARRIERS_PER_ATTEMPT;
use crate::span::times;
use base::Time;

/// The interval between the reads of the device. A read costs more with more peers.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(200);
const POLL_INTERVAL_PER_PEER: Duration = Duration::from_millis(5);
/// The limits of the wait for the relay's pong, which is twice the last round-trip time.
const MIN_PONG_TIMEOUT: Duration = Duration::from_millis(150);
const MAX_PONG_TIMEOUT: Duration = Duration::from_millis(750);
/// The standbys are asked this often, at this interval. After that the relay's path is broken, and searches take over.
const MAX_ATTEMPTS: u32 = 3;
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(300);

impl Pathfinder {
    /// Follows the tunnel to a relay, and asks the standbys if it has stalled.
    pub(super) fn watch_relay(&mut self, now: Time, relay: Ipv4Addr) {
        let standbys = self.standbys(now, relay);
        if standbys.is_empty() {
            // No path can move without a standby, so any stall is forgotten.
            if let Some(link) = self.links.get_mut(&relay) {
                link.flow.answered();
            }
            return;
        }

        let poll_interval = times(POLL_INTERVAL_PER_PEER, self.links.len() as u64);
        self.poll_device(now, poll_interval.max(MIN_POLL_INTERVAL));
        let Some(link) = self.links.get_mut(&relay) else { return };
        if !link.flow.is_unanswered {
            return;
        }

        // The wait for a pong begins with a ping, unless an earlier one is still unanswered. That one serves as well,
        // and a second would count towards breaking the path.
        let needs_ping = link.flow.pong_awaited_since.is_none() && link.pings == 0;
        let awaited_since = *link.flow.pong_awaited_since.get_or_insert(now);
        let attempts = link.flow.attempts;
        let timeout = link.round_trip.saturating_mul(2).clamp(MIN_PONG_TIMEOUT, MAX_PONG_TIMEOUT);
        if needs_ping {
            self.send_counted_ping(now, relay);
        }

        let due = awaited_since + timeout + ATTEMPT_INTERVAL.saturating_mul(attempts);
        // The last two tests schedule a tick if they fail, so each runs only if nothing before it forbids the attempt.
        if attempts >= MAX_ATTEMPTS || !self.poll_deadline(now, due) || !self.may_send(now, relay) {
            return;
        }

        self.links.entry(relay).and_modify(|link| link.flow.attempts += 1);
        // If only the first ping was lost, this pong ends the stall before any note is answered.
        self.send_ping(now, relay);
        let forwarded = self.links.iter().filter(|(_, link)| link.route.via == Some(relay) && link.is_alive());
        // Each attempt asks the next group of standbys, and the first group again after the last.
        let carriers = standbys.chunks(CARRIERS_PER_ATTEMPT).cycle().nth(attempts as usize).unwrap_or_default();
        for peer in forwarded.map(|(peer, _)| *peer).collect::<Vec<_>>() {
            for carrier in carriers {
                self.send_note(*carrier, peer, Reply::Wanted);
            }
        }

        self.wake_at(now, now + ATTEMPT_INTERVAL);
    }

    /// The peers that might replace `relay`, those without NAT first; empty if `relay` forwards for no path. A peer
    /// behind the same NAT as this node cannot replace a relay outside of that NAT.
    fn standbys(&self, now: Time, relay: Ipv4Addr) -> Vec<Ipv4Addr> {
        let Some(present) = self.links.get(&relay).filter(|link| link.is_relay) else { return Vec::new() };
        let is_able = |link: &Link| link.can_carry(now) && (link.is_outside() || !present.is_outside());
        let mut able: Vec<_> = self.links.iter().filter(|(at, link)| **at != relay && is_able(link)).collect();
        able.sort_by_key(|(_, link)| link.translated().is_some());
        able.into_iter().map(|(address, _)| *address).collect()
    }
}
