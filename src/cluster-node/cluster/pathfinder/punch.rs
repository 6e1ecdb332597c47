//! Tries for a direct tunnel while a path is forwarded (UDP hole punching). The tunnel has no addresses meanwhile, so
//! the attempts never disturb the traffic.

use std::net::{Ipv4Addr, SocketAddr};

use super::watch::Pace;
use super::{Note, Output, Pathfinder, backoff_ms, is_private};
use mesh::WgKey;

/// The duration of a round. It covers three handshakes: WireGuard sends one every five seconds.
const ROUND_MS: u64 = 12_000;
/// The interval between the reads of the device in a round, and between its notes while there is no session.
const POLL_INTERVAL_MS: u64 = 500;
const NOTE_INTERVAL_MS: u64 = 4_000;
/// The limits of the pause between rounds. It soon exceeds the 30 s for which a router remembers an unanswered packet,
/// which may keep it from using the port that the peer expects.
const MIN_PAUSE_MS: u64 = 10_000;
const MAX_PAUSE_MS: u64 = 900_000;
/// A longer pause than this is shortened by up to a third, so that the pairs of two homes do not all punch at once.
const MAX_COMMON_PAUSE_MS: u64 = 60_000;
/// A round of the peer is not joined this soon after the last one: it is probably the same round.
const MIN_REST_MS: u64 = 5_000;
/// The handshake is repeated if this many notes say that the peer lacks the session that this node has.
const MAX_DENIALS: u32 = 4;
/// If a direct tunnel breaks sooner than this, the pauses keep growing, so that the path does not flap.
const STABLE_MS: u64 = 60_000;

impl Pathfinder {
    /// Handles the answer to a probe. Returns false if the peer's path is direct, so that the answer is not for a round.
    pub fn probe_answered(&mut self, now_ms: u64, key: WgKey, endpoint: SocketAddr) -> bool {
        let found = self.links.iter_mut().find(|(_, link)| link.key() == key && !link.is_direct());
        let Some((&address, link)) = found else { return false };
        link.punch.until_ms = Some(now_ms + ROUND_MS);
        self.due_ms = Some(now_ms);
        self.reset(address, Some(endpoint));
        true
    }

    /// Takes over the tunnel to a peer whose path was direct for `lasted_ms`.
    pub(super) fn begin_punching(&mut self, now_ms: u64, address: Ipv4Addr, lasted_ms: u64) {
        let Some(link) = self.links.get_mut(&address) else { return };
        if lasted_ms >= STABLE_MS {
            link.punch.rounds = 0;
        }
        if link.punch.rounds == 0 { self.begin_round(now_ms, address) } else { self.end_round(now_ms, address) }
    }

    /// Begins and ends the rounds of a forwarded path, and tells the peer of them.
    pub(super) fn punch(&mut self, now_ms: u64, address: Ipv4Addr, pace: Pace) {
        let Some(link) = self.links.get(&address).filter(|link| !link.is_direct()) else { return };
        let until_ms = link.punch.until_ms;
        let due_ms = link.punch.due_ms;
        let has_session = link.session.is_some();
        let is_alive = link.is_alive();
        // A peer without NAT may be the only relay to a node that has no path, and a relay needs a direct tunnel.
        let is_public =
            link.punch.seen_at.is_some_and(|at| !is_private(at.ip()) && link.announced().any(|one| one == at));
        let urgent = link.punch.ended_ms.filter(|_| until_ms.is_none() && pace.is_searching && is_public);
        let due_ms = urgent.map_or(due_ms, |ended_ms| due_ms.min(ended_ms + MIN_PAUSE_MS));
        if has_session && link.is_broken() {
            // Nothing is lost by a tunnel on which the peer has not agreed. It may run an older version now.
            self.propose(now_ms, address, None);
            self.due_ms = Some(now_ms);
            return self.tell(address, false);
        }
        match until_ms {
            Some(until_ms) if self.reached(now_ms, until_ms) => return self.end_round(now_ms, address),
            None if !is_alive || !self.reached(now_ms, due_ms) => return,
            None if !has_session => self.begin_round(now_ms, address),
            None | Some(_) => {}
        }
        self.poll_device(now_ms, POLL_INTERVAL_MS);
        if self.reached(now_ms, due_ms) && self.may_send(now_ms, address) {
            self.tell(address, true);
            let due_ms = now_ms + if has_session { POLL_INTERVAL_MS } else { NOTE_INTERVAL_MS };
            if let Some(link) = self.links.get_mut(&address) {
                link.punch.due_ms = due_ms;
                link.punch.until_ms.get_or_insert(now_ms + ROUND_MS);
            }
            self.reached(now_ms, due_ms);
        }
    }

    /// Joins the round of which a note tells, and begins anew if the peer `is_moved` to another endpoint.
    pub(super) fn follow_punch(&mut self, now_ms: u64, note: &Note, is_moved: bool) {
        let Some(link) = self.links.get_mut(&note.peer).filter(|link| !link.is_direct()) else { return };
        let has_rested = link.punch.ended_ms.is_none_or(|ended_ms| now_ms >= ended_ms + MIN_REST_MS);
        if let Some(endpoint) = link.session {
            // The peer drops the session when it joins the round, and its own handshakes may not get through.
            link.punch.denials += u32::from(!note.has_session);
            if link.punch.denials >= MAX_DENIALS {
                self.reset(note.peer, Some(endpoint));
            }
        } else if is_moved || note.punches && link.punch.until_ms.is_none() && has_rested {
            self.begin_round(now_ms, note.peer);
        }
    }

    /// Sends handshakes to the peer's public endpoint. The announced ones are probed, for a peer on the same network.
    fn begin_round(&mut self, now_ms: u64, address: Ipv4Addr) {
        let Some(link) = self.links.get_mut(&address) else { return };
        link.punch.rounds = link.punch.rounds.saturating_add(u32::from(link.punch.until_ms.is_none()));
        link.punch.until_ms = Some(now_ms + ROUND_MS);
        link.punch.due_ms = now_ms + NOTE_INTERVAL_MS;
        let endpoint = link.punch.seen_at.or(link.peer.endpoint());
        let mut others = link.endpoints();
        others.retain(|other| Some(*other) != endpoint);
        let probe = (!others.is_empty()).then(|| Output::Probe(link.key(), others));
        self.reset(address, endpoint);
        self.outputs.extend(probe);
    }

    fn end_round(&mut self, now_ms: u64, address: Ipv4Addr) {
        let Some(link) = self.links.get_mut(&address) else { return };
        let due_ms = now_ms + pause_ms(link.punch.rounds, [self.own, address]);
        link.punch.until_ms = None;
        link.punch.ended_ms = Some(now_ms);
        link.punch.due_ms = due_ms;
        self.reset(address, None);
        self.reached(now_ms, due_ms);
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

/// The pause after this many rounds. Both `ends` compute the same one, and their mesh addresses are hashes.
fn pause_ms(rounds: u32, ends: [Ipv4Addr; 2]) -> u64 {
    let pause_ms = backoff_ms(MIN_PAUSE_MS, 2 * rounds.saturating_sub(1).min(8), MAX_PAUSE_MS);
    let jitter = u64::from(ends[0].to_bits() ^ ends[1].to_bits()) % 256;
    pause_ms - if pause_ms > MAX_COMMON_PAUSE_MS { pause_ms / 3 * jitter / 256 } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_pauses_differ_between_pairs_but_not_between_the_ends_of_one() {
        let [a, b, c] = [7, 90, 201].map(|host| Ipv4Addr::new(10, 42, 1, host));
        assert_eq!([1, 2].map(|rounds| pause_ms(rounds, [a, b])), [10_000, 40_000]);
        for rounds in [3, 4, 100] {
            assert_eq!(pause_ms(rounds, [a, b]), pause_ms(rounds, [b, a]));
            assert!(pause_ms(rounds, [a, b]).abs_diff(pause_ms(rounds, [a, c])) > ROUND_MS);
        }
        assert!((600_000..=MAX_PAUSE_MS).contains(&pause_ms(100, [a, c])));
    }
}
