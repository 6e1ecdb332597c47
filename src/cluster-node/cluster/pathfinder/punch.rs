//! Tries for a direct tunnel while a path is forwarded (UDP hole punching). The tunnel has no addresses meanwhile, so
//! the attempts never disturb the traffic.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::message::Reply;
use super::watch::Pace;
use super::{Note, Output, Pathfinder, backoff, is_private};
use crate::span::{divided, times};
use base::Time;
use mesh::WgKey;

/// The duration of a round. It covers three handshakes: WireGuard sends one every five seconds.
const ROUND_DURATION: Duration = Duration::from_secs(12);
/// The interval between the reads of the device in a round, and between its notes while there is no session.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const NOTE_INTERVAL: Duration = Duration::from_secs(4);
/// The limits of the pause between rounds. A router remembers an unanswered packet for 30 s, and may not use the port
/// that the peer expects during that time. So the pause soon grows beyond 30 s.
const MIN_PAUSE: Duration = Duration::from_secs(10);
const MAX_PAUSE: Duration = Duration::from_secs(900);
/// A longer pause than this is shortened by up to a third, so that the pairs of nodes behind two routers do not all
/// punch at once.
const MAX_COMMON_PAUSE: Duration = Duration::from_secs(60);
/// A round of the peer is not joined this soon after the last one: it is probably the same round.
const MIN_REST: Duration = Duration::from_secs(5);
/// The handshake is repeated if this many notes say that the peer lacks the session that this node has.
const MAX_DENIALS: u32 = 4;
/// If a direct tunnel breaks sooner than this, the pauses keep growing, so that the path does not flap.
const MIN_STABLE_DURATION: Duration = Duration::from_secs(60);

impl Pathfinder {
    /// Handles the answer to a probe. Returns false if the peer's path is direct, so that the answer is not for a round.
    pub fn probe_answered(&mut self, now: Time, key: WgKey, endpoint: SocketAddr) -> bool {
        let found = self.links.iter_mut().find(|(_, link)| link.key() == key && !link.is_direct());
        let Some((&address, link)) = found else { return false };
        link.punch.until = Some(now + ROUND_DURATION);
        self.due = Some(now);
        self.reset(address, Some(endpoint));
        true
    }

    /// Starts the hole punching for a path that has just become a forwarded one, after it was direct for `lasted`.
    pub(super) fn begin_punching(&mut self, now: Time, address: Ipv4Addr, lasted: Duration) {
        let Some(link) = self.links.get_mut(&address) else { return };
        if lasted >= MIN_STABLE_DURATION {
            link.punch.rounds = 0;
        }
        if link.punch.rounds == 0 { self.begin_round(now, address) } else { self.end_round(now, address) }
    }

    /// Begins and ends the rounds of a forwarded path, and tells the peer of them.
    pub(super) fn punch(&mut self, now: Time, address: Ipv4Addr, pace: Pace) {
        let Some(link) = self.links.get(&address).filter(|link| !link.is_direct()) else { return };
        let round_end = link.punch.until;
        let has_session = link.session.is_some();
        let is_alive = link.is_alive();

        // A peer without NAT may be the only relay to a node that has no path, and a relay needs a direct tunnel. So
        // during a search, the pause before a round with such a peer is the shortest one.
        let is_public =
            link.punch.seen_at.is_some_and(|at| !is_private(at.ip()) && link.announced().any(|one| one == at));
        let is_urgent = round_end.is_none() && pace.is_searching && is_public;
        let due = match link.punch.ended_at {
            Some(ended_at) if is_urgent => link.punch.due.min(ended_at + MIN_PAUSE),
            _ => link.punch.due,
        };

        if has_session && link.is_broken() {
            // The relayed path is broken, so the tunnel is used without the peer's agreement. The peer may run an older
            // version now.
            self.propose(now, address, None);
            self.due = Some(now);
            return self.tell(address, Reply::Unwanted);
        }

        match round_end {
            Some(end) if self.poll_deadline(now, end) => return self.end_round(now, address),
            None if !is_alive || !self.poll_deadline(now, due) => return,
            None if !has_session => self.begin_round(now, address),
            None | Some(_) => {}
        }

        self.poll_device(now, POLL_INTERVAL);
        if self.poll_deadline(now, due) && self.may_send(now, address) {
            self.tell(address, Reply::Wanted);
            let due = now + if has_session { POLL_INTERVAL } else { NOTE_INTERVAL };
            if let Some(link) = self.links.get_mut(&address) {
                link.punch.due = due;
                link.punch.until.get_or_insert(now + ROUND_DURATION);
            }
            self.wake_at(now, due);
        }
    }

    /// Joins the round that the peer reports in `note`. With `is_moved` the peer has a new endpoint, and the round
    /// starts over.
    pub(super) fn join_round(&mut self, now: Time, note: &Note, is_moved: bool) {
        let Some(link) = self.links.get_mut(&note.peer).filter(|link| !link.is_direct()) else { return };
        let has_rested = link.punch.ended_at.is_none_or(|ended_at| now >= ended_at + MIN_REST);
        let joins_round = note.punches && link.punch.until.is_none() && has_rested;
        if let Some(endpoint) = link.session {
            // The peer drops the session when it joins the round, and its own handshakes may not get through. So this
            // node repeats its handshake if the peer keeps reporting no session.
            if !note.has_session {
                link.punch.denials += 1;
            }
            if link.punch.denials >= MAX_DENIALS {
                self.reset(note.peer, Some(endpoint));
            }
        } else if is_moved || joins_round {
            self.begin_round(now, note.peer);
        }
    }

    /// Sends handshakes to the peer's public endpoint. The announced ones are probed, for a peer on the same network.
    fn begin_round(&mut self, now: Time, address: Ipv4Addr) {
        let Some(link) = self.links.get_mut(&address) else { return };
        // A round that starts over is not counted twice.
        if link.punch.until.is_none() {
            link.punch.rounds = link.punch.rounds.saturating_add(1);
        }
        link.punch.until = Some(now + ROUND_DURATION);
        link.punch.due = now + NOTE_INTERVAL;
        let endpoint = link.punch.seen_at.or(link.peer.endpoint());
        let mut others = link.endpoints();
        others.retain(|other| Some(*other) != endpoint);
        let key = link.key();

        self.reset(address, endpoint);
        if !others.is_empty() {
            self.outputs.push_back(Output::Probe(key, others));
        }
    }

    fn end_round(&mut self, now: Time, address: Ipv4Addr) {
        let Some(link) = self.links.get_mut(&address) else { return };
        let due = now + pause(link.punch.rounds, [self.own, address]);
        link.punch.until = None;
        link.punch.ended_at = Some(now);
        link.punch.due = due;
        self.reset(address, None);
        self.wake_at(now, due);
    }

    /// Drops the tunnel's session, so that a later one proves that the direct path works now.
    fn reset(&mut self, address: Ipv4Addr, endpoint: Option<SocketAddr>) {
        let Some(link) = self.links.get_mut(&address) else { return };
        link.session = None;
        link.punch.is_resetting = true;
        link.punch.denials = 0;
        self.outputs.push_back(Output::Reset(link.key(), endpoint));
    }
}

/// The pause after this many rounds. `ends` are the mesh addresses of both nodes. The jitter derives from them, so both
/// nodes compute the same pause, and other pairs a different one.
fn pause(rounds: u32, ends: [Ipv4Addr; 2]) -> Duration {
    // The pause quadruples with each round.
    let doublings = 2 * rounds.saturating_sub(1).min(8);
    let full = backoff(MIN_PAUSE, doublings, MAX_PAUSE);
    if full <= MAX_COMMON_PAUSE {
        return full;
    }

    // The shortening is `jitter` 256ths of a third of the pause.
    let jitter = u64::from(ends[0].to_bits() ^ ends[1].to_bits()) % 256;
    let third = divided(full, 3);
    let shortening = divided(times(third, jitter), 256);
    full.saturating_sub(shortening)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_pauses_differ_between_pairs_but_not_between_the_ends_of_one() {
        let [a, b, c] = [7, 90, 201].map(|host| Ipv4Addr::new(10, 42, 1, host));
        assert_eq!([1, 2].map(|rounds| pause(rounds, [a, b])), [10, 40].map(Duration::from_secs));
        for rounds in [3, 4, 100] {
            assert_eq!(pause(rounds, [a, b]), pause(rounds, [b, a]));
            let difference = pause(rounds, [a, b]).abs_diff(pause(rounds, [a, c]));
            assert!(difference > ROUND_DURATION, "{difference:?}");
        }
        let longest = pause(100, [a, c]);
        assert!((Duration::from_secs(600)..=MAX_PAUSE).contains(&longest), "{longest:?}");
    }
}
