//! Finds the largest packet that reaches a peer, without relying on ICMP errors (as in RFC 8899), and decides which
//! peers are measured when.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use base::Time;

/// Every IPv4 host accepts packets of this size (RFC 791).
const MIN_MTU: u32 = 576;
/// WireGuard pads a packet to a multiple of this, so only such multiples need to be probed.
const PADDING_BYTES: u32 = 16;
/// A size is too large once this many probes were lost while a small packet passed.
const MAX_LOSSES: u32 = 4;
/// A search is abandoned once this many small packets in a row were lost, too.
const MAX_SILENCES: u32 = 3;
/// The shortest interval between repeated measurements, of all peers together.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);
/// A measurement of this age is repeated before those of busier peers.
const MAX_AGE: Duration = Duration::from_secs(1800);

/// What has become of a probe, and of the small packet that followed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The probe was answered.
    Passed,
    /// Only the small packet was answered.
    Lost,
    /// Neither was answered, which says nothing about sizes.
    Silent,
}

/// The next step of a [`Search`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send a probe of this many bytes, and record its outcome.
    Probe(u32),
    /// The path carries packets of this many bytes.
    Found(u32),
    /// The peer does not answer.
    Unknown,
}

/// A binary search for the MTU of one path. A path that carries the interface's MTU takes one probe.
#[derive(Clone, Copy, Debug)]
pub struct Search {
    link_mtu: u32,
    /// The largest size that has passed, or else [`MIN_MTU`].
    passed: u32,
    /// The smallest size that is too large.
    too_large: Option<u32>,
    /// Whether the binary search has ended. The full size is then tried again, since a burst of loss looks like a small
    /// MTU.
    is_confirming: bool,
    /// Whether the full size was lost that second time too, so that the result is final.
    is_confirmed: bool,
    /// The lost probes of the present size.
    losses: u32,
    /// The probes in a row after which the small packet was not answered either.
    silences: u32,
}

impl Search {
    /// A search on an interface with this MTU.
    pub fn new(link_mtu: u32) -> Search {
        let passed = MIN_MTU.min(link_mtu);
        Search { link_mtu, passed, too_large: None, is_confirming: false, is_confirmed: false, losses: 0, silences: 0 }
    }

    pub fn step(&self) -> Step {
        if self.passed == self.link_mtu || self.is_confirmed {
            Step::Found(self.passed)
        } else if self.silences >= MAX_SILENCES {
            Step::Unknown
        } else {
            Step::Probe(self.between().unwrap_or(self.link_mtu))
        }
    }

    /// Records the outcome of the probe that [`Search::step`] has asked for.
    pub fn record(&mut self, outcome: Outcome) {
        let Step::Probe(size) = self.step() else { return };
        self.silences = if outcome == Outcome::Silent { self.silences + 1 } else { 0 };
        match outcome {
            Outcome::Passed => {
                self.passed = size;
                self.losses = 0;
            }
            Outcome::Lost if self.losses + 1 < MAX_LOSSES => self.losses += 1,
            Outcome::Lost if self.is_confirming => self.is_confirmed = true,
            Outcome::Lost => {
                self.too_large = Some(size);
                self.losses = 0;
            }
            Outcome::Silent => {}
        }
        self.is_confirming = self.too_large.is_some() && self.between().is_none();
    }

    /// The padded size halfway between `passed` and `too_large`; `None` if there is no such size.
    fn between(&self) -> Option<u32> {
        let low = self.passed / PADDING_BYTES;
        let high = self.too_large?.div_ceil(PADDING_BYTES);
        (high > low + 1).then(|| low.midpoint(high) * PADDING_BYTES)
    }
}

/// The path to a peer. If any field changes, the MTU is measured again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Path {
    pub endpoint: Option<SocketAddr>,
    /// The node that forwards the packets; `None` for a direct path.
    pub via: Option<String>,
    pub link_mtu: u32,
}

/// Chooses the peers to measure: each one whose path is new, and one other at a time. So the traffic at rest does not
/// grow with the cluster.
#[derive(Debug, Default)]
pub struct Schedule {
    measured: BTreeMap<Ipv4Addr, Measured>,
    /// When the next measurement may be repeated.
    repeat_at: Time,
}

/// The state of a peer at its last measurement.
#[derive(Debug)]
struct Measured {
    path: Path,
    tx: u64,
    at: Time,
}

impl Schedule {
    /// The peers to measure now. `connected` has the path of each connected peer, and the bytes sent to it.
    pub fn due(&mut self, connected: &BTreeMap<Ipv4Addr, (Path, u64)>, now: Time) -> Vec<Ipv4Addr> {
        self.measured.retain(|address, last| connected.get(address).is_some_and(|(path, _)| *path == last.path));
        let mut due: Vec<_> = connected.keys().copied().filter(|peer| !self.measured.contains_key(peer)).collect();
        if due.is_empty() && now >= self.repeat_at {
            // Overdue measurements come first, the oldest of them before the others. Then comes the peer to which most
            // was sent, because it loses most if its path has changed unnoticed.
            let most_urgent = self.measured.iter().max_by_key(|(address, last)| {
                let age = now.since(last.at);
                let overdue_age = if age >= MAX_AGE { age } else { Duration::ZERO };
                let sent = connected.get(address).map_or(0, |(_, tx)| tx.saturating_sub(last.tx));
                (overdue_age, sent, age)
            });
            due.extend(most_urgent.map(|(address, _)| *address));
        }

        for (address, (path, tx)) in due.iter().filter_map(|address| connected.get_key_value(address)) {
            self.measured.insert(*address, Measured { path: path.clone(), tx: *tx, at: now });
            self.repeat_at = now + REPEAT_INTERVAL;
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::Ipv4Addr;

    use super::{MAX_AGE, MAX_LOSSES, Outcome, Path, Schedule, Search, Step, Time};

    /// Runs a search on a path that answers probe number `n` of `size` bytes as `path(n, size)`.
    fn search(link_mtu: u32, path: impl Fn(u32, u32) -> Outcome) -> (Step, u32) {
        let mut search = Search::new(link_mtu);
        let mut probes = 0;
        while let Step::Probe(size) = search.step() {
            search.record(path(probes, size));
            probes += 1;
            assert!(probes < 100, "{search:?}");
            assert!(size <= link_mtu, "{size} exceeds {link_mtu}");
        }
        (search.step(), probes)
    }

    fn carries(limit: u32, size: u32) -> Outcome {
        if size <= limit { Outcome::Passed } else { Outcome::Lost }
    }

    #[test]
    fn every_limit_is_found() {
        for link_mtu in [576, 580, 1200, 1420, 8920] {
            for limit in 500..1500 {
                let expected = if limit >= link_mtu { link_mtu } else { (limit / 16 * 16).max(576) };
                assert_eq!(search(link_mtu, |_, size| carries(limit, size)).0, Step::Found(expected), "{limit}");
            }
        }
        assert_eq!(search(1420, |_, _| Outcome::Passed), (Step::Found(1420), 1));
    }

    #[test]
    fn loss_is_not_taken_for_a_small_mtu() {
        let burst = |n, _| if n < 2 * MAX_LOSSES { Outcome::Lost } else { Outcome::Passed };
        assert_eq!(search(1420, burst).0, Step::Found(1420));

        let lossy = |n, size| [Outcome::Lost, Outcome::Silent, carries(1392, size)][n as usize % 3];
        assert_eq!(search(1420, lossy).0, Step::Found(1392));

        let falls_silent = |n, _| if n < 6 { Outcome::Lost } else { Outcome::Silent };
        assert_eq!(search(1420, falls_silent).0, Step::Unknown);
    }

    #[test]
    fn new_paths_are_measured_at_once_and_others_one_at_a_time() {
        let [a, b, c] = [1, 2, 3].map(|last| Ipv4Addr::new(10, 42, 0, last));
        let path = Path { endpoint: None, via: None, link_mtu: 1420 };
        let mut peers = BTreeMap::from([a, b, c].map(|peer| (peer, (path.clone(), 0))));
        let mut schedule = Schedule::default();

        assert_eq!(schedule.due(&peers, Time::from_secs(100)), [a, b, c]);
        let addresses = schedule.due(&peers, Time::from_secs(101));
        assert!(addresses.is_empty(), "{addresses:?}");

        peers.insert(c, (Path { via: Some("server".to_owned()), ..path.clone() }, 0));
        assert_eq!(schedule.due(&peers, Time::from_secs(102)), [c]);

        // b gets all the traffic, so it is measured again, until the measurement of a is overdue.
        for (now, expected) in [(160, b), (220, b), (100 + MAX_AGE.as_secs(), a)] {
            peers.insert(b, (path.clone(), now * 1000));
            assert_eq!(schedule.due(&peers, Time::from_secs(now)), [expected]);
            let addresses = schedule.due(&peers, Time::from_secs(now + 1));
            assert!(addresses.is_empty(), "{addresses:?}");
        }
    }
}
