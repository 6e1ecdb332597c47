//! Compares the clocks of the nodes: the datagram with which a node asks a peer for its time, and the choice of the
//! time to believe.
//!
//! Every node ranks the same clocks in the same order, its own included. So the best clock stays, the others move to
//! it, and no two nodes take each other's time.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use findings::{Finding, Kind, Severity};

/// The UDP port on which a node answers, on its mesh address. Nodes of older versions do not answer, and do not count.
pub const PORT: u16 = 7123;
/// The size of a request and of a reply. They are equal, so a reply amplifies nothing.
pub const DATAGRAM_BYTES: usize = 22;

/// Clocks that differ by at most this much agree. Setting a clock back recreates the node's tunnels, so a smaller error
/// is left alone.
const AGREEMENT_MS: u64 = 10_000;
/// A larger difference is reported.
const MAX_DIFFERENCE_MS: u64 = 60_000;
/// k3s dates a new certificate back by this much (`CalculateNotBefore` of its library dynamiclistener). A node whose
/// clock is further behind refuses the certificate.
const CERTIFICATE_SKEW_MS: u64 = 3_600_000;
/// A server's certificates may have only this long left, since they are renewed then. A node whose clock is further
/// ahead takes them for expired.
const CERTIFICATE_RESERVE_MS: u64 = 60 * 86_400_000;
/// A host that has been up for this long is established. Its clock counts more than that of a host which has just
/// booted, perhaps from a hardware clock in local time.
pub const ESTABLISHED_SECS: u64 = 600;
/// The number of peers that a message names.
const MAX_NAMES: usize = 3;

const REQUEST: [u8; 4] = *b"CLK?";
const REPLY: [u8; 4] = *b"CLK!";

/// Where a clock has its time from. The variants are ordered from the least to the most trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// The hardware clock was behind, and the clock was set to the last stored time or the date of the build.
    Guess,
    /// A hardware clock, of this host or of a peer.
    Hardware,
    /// A time server.
    Server,
}

/// The state of a clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    /// Milliseconds since 1970.
    pub unix_ms: u64,
    /// Where it has its time from.
    pub source: Source,
    /// Whether its host has been up for [`ESTABLISHED_SECS`].
    pub is_established: bool,
}

/// The random number that ties a reply to its request. It only travels inside the tunnel.
pub type Nonce = [u8; 8];

/// Encodes a request. Zeros pad it to [`DATAGRAM_BYTES`].
pub fn request(nonce: Nonce) -> Vec<u8> {
    [&REQUEST[..], &nonce, &[0; 10]].concat()
}

/// Encodes the reply to a datagram; `None` if that is no request.
pub fn reply(request: &[u8], own: Reading) -> Option<Vec<u8>> {
    if request.len() != DATAGRAM_BYTES {
        return None;
    }

    let nonce = request.strip_prefix(&REQUEST)?.first_chunk::<8>()?;
    Some([&REPLY[..], nonce, &own.unix_ms.to_be_bytes(), &[own.source as u8, own.is_established.into()]].concat())
}

pub fn parse_reply(datagram: &[u8]) -> Option<(Nonce, Reading)> {
    let (nonce, rest) = datagram.strip_prefix(&REPLY)?.split_first_chunk()?;
    let (time, &[source, is_established]) = rest.split_first_chunk()? else { return None };
    let source = [Source::Guess, Source::Hardware, Source::Server].into_iter().find(|known| *known as u8 == source)?;
    Some((*nonce, Reading { unix_ms: u64::from_be_bytes(*time), source, is_established: is_established != 0 }))
}

/// The clocks of this node and of its peers at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// This node's clock.
    pub own: Reading,
    /// The clocks of the peers that have answered, with their names.
    pub peers: Vec<(String, Reading)>,
}

/// A step of this node's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Correction {
    /// The peer whose time is taken.
    pub peer: String,
    pub source: Source,
    /// How far it is ahead of this node.
    pub offset_ms: i64,
}

impl Correction {
    /// Whether both lead to the same time.
    pub fn agrees_with(&self, other: &Correction) -> bool {
        self.offset_ms.abs_diff(other.offset_ms) <= AGREEMENT_MS
    }
}

/// The rank of a clock. The fields are compared in their order. Each clock that agrees with the ranked one is a vote
/// for it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    source: Source,
    server_votes: usize,
    hardware_votes: usize,
    established_votes: usize,
    all_votes: usize,
    /// In a tie the later clock wins, because a step forward harms neither certificates nor tunnels.
    unix_ms: u64,
}

impl Comparison {
    fn all(&self) -> impl Iterator<Item = Reading> {
        self.peers.iter().map(|(_, reading)| *reading).chain([self.own])
    }

    /// The clock to believe: of those with the best source, the one with which most others agree.
    fn best(&self) -> Reading {
        self.all().max_by_key(|candidate| self.rank(candidate)).unwrap_or(self.own)
    }

    fn rank(&self, candidate: &Reading) -> Rank {
        let agreeing = || self.all().filter(|other| other.unix_ms.abs_diff(candidate.unix_ms) <= AGREEMENT_MS);
        Rank {
            source: candidate.source,
            server_votes: agreeing().filter(|other| other.source == Source::Server).count(),
            hardware_votes: agreeing().filter(|other| other.source == Source::Hardware).count(),
            established_votes: agreeing().filter(|other| other.is_established).count(),
            all_votes: agreeing().count(),
            unix_ms: candidate.unix_ms,
        }
    }

    /// Whether this node has a time server, or can follow a peer that has one.
    pub fn has_server(&self) -> bool {
        self.best().source == Source::Server
    }

    /// The step that this node's clock needs. A clock with a time server is left to that server.
    pub fn correction(&self) -> Option<Correction> {
        let best = self.best();
        if self.own.source == Source::Server || best.unix_ms.abs_diff(self.own.unix_ms) <= AGREEMENT_MS {
            return None;
        }
        let (peer, _) = self.peers.iter().find(|(_, reading)| *reading == best)?;
        let offset_ms = best.unix_ms.checked_signed_diff(self.own.unix_ms)?;
        Some(Correction { peer: peer.clone(), source: best.source, offset_ms })
    }

    /// Whether this node's clock is good enough to validate and issue certificates. That needs more than half of all
    /// clocks within an hour of it. Exactly half is enough if this node has a time server.
    pub fn is_confirmed(&self) -> bool {
        let near = self.all().filter(|other| other.unix_ms.abs_diff(self.own.unix_ms) <= CERTIFICATE_SKEW_MS).count();
        let far = self.all().count() - near;
        if self.own.source == Source::Server { near >= far } else { near > far }
    }

    /// The error with its remedy, if this node's clock is so far off that it would refuse the certificates of every
    /// peer. The caller passes the servers of k3s as the peers.
    pub fn join_obstacle(&self) -> Option<String> {
        if !self.peers.iter().all(|(_, server)| self.rejects_certificates_of(server)) {
            return None;
        }

        let (name, server) = self.peers.first()?;
        Some(format!(
            "unable to join the k3s cluster: the clock of this node is {} that of the server {name}, too far off to \
             accept its certificates; give both hosts a time server",
            describe_difference(self.own, *server)
        ))
    }

    /// Whether this node's clock is too far off to accept the certificates of a server with this clock.
    fn rejects_certificates_of(&self, server: &Reading) -> bool {
        server.unix_ms.saturating_sub(self.own.unix_ms) > CERTIFICATE_SKEW_MS
            || self.own.unix_ms.saturating_sub(server.unix_ms) > CERTIFICATE_RESERVE_MS
    }

    /// The finding if a peer's clock differs from this node's by more than a minute. It is a warning only on the node
    /// whose clock is wrong, so only that node causes an alert.
    pub fn finding(&self) -> Option<Finding> {
        let differs = |reading: &Reading| reading.unix_ms.abs_diff(self.own.unix_ms) > MAX_DIFFERENCE_MS;
        let best = self.best();
        if differs(&best)
            && let Some((name, _)) = self.peers.iter().find(|(_, reading)| *reading == best)
        {
            let difference = describe_difference(self.own, best);
            let message =
                format!("the clock of this node is {difference} that of {name}; check this host's time server");
            return Some(Finding::from_message(Severity::Warning, Kind::Clock, "offset", message));
        }

        let others: Vec<_> = self.peers.iter().filter(|(_, reading)| differs(reading)).collect();
        let ((name, reading), rest) = others.split_first()?;
        let mut more: Vec<&str> = rest.iter().map(|(name, _)| name.as_str()).take(MAX_NAMES - 1).collect();
        if others.len() > MAX_NAMES {
            more.push("others");
        }
        let more = if more.is_empty() { String::new() } else { format!(", and on {}", more.join(", ")) };

        let difference = describe_difference(*reading, self.own);
        let message =
            format!("the clock of {name} is {difference} that of this node; check the time server there{more}");
        Some(Finding::from_message(Severity::Note, Kind::Clock, "peers", message))
    }

    /// Whether this node's clock is the wrong one. A peer's wrong clock only causes a finding of the severity `Note`.
    pub fn is_own_wrong(&self) -> bool {
        self.finding().is_some_and(|finding| finding.severity > Severity::Note)
    }
}

/// How `one` differs from `other`, rounded so that the text stays the same from one comparison to the next.
fn describe_difference(one: Reading, other: Reading) -> String {
    let secs = Duration::from_millis(one.unix_ms.abs_diff(other.unix_ms)).as_secs();
    // Minutes up to 90 minutes, and hours up to two days.
    let (unit_secs, unit) = match secs {
        ..5400 => (60, "min"),
        5400..172_800 => (3600, "h"),
        _ => (86_400, "days"),
    };
    let direction = if one.unix_ms > other.unix_ms { "ahead of" } else { "behind" };
    format!("{} {unit} {direction}", (secs + unit_secs / 2) / unit_secs)
}

#[cfg(test)]
mod tests {
    use super::Source::{self, Guess, Hardware, Server};
    use super::{Comparison, DATAGRAM_BYTES, Reading, parse_reply, reply, request};
    use base::rng::{Rng, SplitMix64};

    const NOW: i64 = 1_800_000_000;
    const HOUR: i64 = 3600;

    fn clock(ahead_secs: i64, source: Source) -> Reading {
        Reading { unix_ms: (NOW + ahead_secs).cast_unsigned() * 1000, source, is_established: false }
    }

    fn established(ahead_secs: i64) -> Reading {
        Reading { is_established: true, ..clock(ahead_secs, Hardware) }
    }

    /// The comparison as the node with the index `own` makes it.
    fn view(clocks: &[Reading], own: usize) -> Comparison {
        let peers = clocks.iter().enumerate().filter(|(at, _)| *at != own);
        Comparison { own: clocks[own], peers: peers.map(|(at, clock)| (format!("node{at}"), *clock)).collect() }
    }

    /// Lets all nodes correct their clocks at the same moment. Returns whether one has.
    fn round(clocks: &mut [Reading]) -> bool {
        let corrections: Vec<_> = (0..clocks.len()).map(|own| view(clocks, own).correction()).collect();
        for (clock, correction) in clocks.iter_mut().zip(&corrections) {
            if let Some(correction) = correction {
                clock.unix_ms = clock.unix_ms.saturating_add_signed(correction.offset_ms);
                clock.source = correction.source.min(Hardware);
            }
        }
        corrections.iter().any(Option::is_some)
    }

    /// How many seconds each clock is ahead after one round of corrections. A second round must change nothing.
    fn settled(clocks: &[Reading]) -> Vec<i64> {
        let mut clocks = clocks.to_vec();
        round(&mut clocks);
        assert!(!round(&mut clocks), "{clocks:?}");
        clocks.iter().map(|clock| clock.unix_ms.cast_signed() / 1000 - NOW).collect()
    }

    #[test]
    fn one_wrong_clock_follows_the_others() {
        for wrong in [-9 * HOUR, 2 * HOUR] {
            assert_eq!(settled(&[established(wrong), clock(0, Hardware), clock(0, Hardware)]), [0, 0, 0]);
            assert_eq!(settled(&[clock(wrong, Hardware), established(0)]), [0, 0], "it has just booted");
        }
    }

    #[test]
    fn a_better_source_outweighs_a_majority() {
        assert_eq!(settled(&[established(HOUR), established(HOUR), clock(0, Server)]), [0, 0, 0]);
        assert_eq!(settled(&[clock(HOUR, Guess), clock(HOUR, Guess), clock(0, Hardware)]), [0, 0, 0]);
    }

    #[test]
    fn a_wrong_time_server_is_outvoted_and_only_its_own_node_keeps_it() {
        let clocks = [clock(HOUR, Server), clock(0, Server), clock(0, Server), established(HOUR)];
        assert_eq!(settled(&clocks), [HOUR, 0, 0, 0]);
    }

    #[test]
    fn of_two_equal_clocks_the_later_wins_and_a_small_difference_stays() {
        assert_eq!(settled(&[clock(-HOUR, Guess), clock(-2 * HOUR, Guess)]), [-HOUR, -HOUR]);
        assert_eq!(settled(&[clock(9, Hardware), clock(0, Server)]), [9, 0]);
    }

    #[test]
    fn random_clocks_stop_correcting_within_four_rounds() {
        let mut rng = SplitMix64(1);
        for _ in 0..3000 {
            let mut below = |limit: u64| rng.next() % limit;
            let count = 2 + below(6);
            let random = |_| Reading {
                is_established: below(2) == 0,
                ..clock(below(60).cast_signed(), [Guess, Hardware, Hardware, Hardware, Server][below(5) as usize])
            };
            let start: Vec<Reading> = (0..count).map(random).collect();

            let mut clocks = start.clone();
            assert!((0..4).any(|_| !round(&mut clocks)), "{start:?}");
        }
    }

    #[test]
    fn a_clock_that_refuses_the_certificates_of_all_servers_is_an_obstacle() {
        let obstacle = |ahead: &[i64]| {
            view(&ahead.iter().map(|secs| clock(*secs, Hardware)).collect::<Vec<_>>(), 0).join_obstacle()
        };
        let text = "unable to join the k3s cluster: the clock of this node is 3 h behind that of the server node1, too \
                    far off to accept its certificates; give both hosts a time server";
        assert_eq!(obstacle(&[-3 * HOUR, 0]).as_deref(), Some(text));
        let far_ahead = obstacle(&[2400 * HOUR, 0]);
        assert!(far_ahead.as_ref().is_some_and(|text| text.contains(" 100 days ahead of ")), "{far_ahead:?}");
        for harmless in [&[-HOUR, 0][..], &[26 * HOUR, 0], &[0, 3 * HOUR, 0], &[0]] {
            assert_eq!(obstacle(harmless), None, "{harmless:?}");
        }
    }

    #[test]
    fn a_clock_is_confirmed_by_a_majority_or_in_a_tie_by_a_time_server() {
        let three = [clock(2 * HOUR, Server), clock(0, Hardware), clock(HOUR / 2, Guess)];
        assert_eq!([0, 1, 2].map(|own| view(&three, own).is_confirmed()), [false, true, true]);
        assert_eq!([0, 1].map(|own| view(&three[..2], own).is_confirmed()), [true, false]);
        assert!(view(&three[1..2], 0).is_confirmed());
    }

    #[test]
    fn the_warning_names_the_clock_that_is_wrong() {
        let text_on = |clocks: &[Reading], own: usize| view(clocks, own).finding().map(|finding| finding.to_string());

        let clocks = [clock(-3 * HOUR + 1, Hardware), clock(0, Hardware), clock(0, Hardware)];
        let own = "the clock of this node is 3 h behind that of node1; check this host's time server";
        assert_eq!(text_on(&clocks, 0).as_deref(), Some(own));
        let other = "the clock of node0 is 3 h behind that of this node; check the time server there";
        assert_eq!(text_on(&clocks, 1).as_deref(), Some(other));

        assert_eq!(text_on(&[clock(0, Server), clock(60, Server)], 0), None);
        let warning = text_on(&[clock(0, Server), clock(61, Guess)], 0);
        assert!(warning.as_ref().is_some_and(|text| text.contains("1 min ahead")), "{warning:?}");
        assert_eq!(text_on(&clocks[..1], 0), None, "peers of older versions do not answer");
    }

    #[test]
    fn only_a_whole_request_gets_a_reply() {
        let asked = request([7; 8]);
        let own = established(0);
        let answer = reply(&asked, own).expect("a reply");
        assert_eq!(asked.len(), DATAGRAM_BYTES);
        assert_eq!(answer.len(), DATAGRAM_BYTES);
        assert_eq!(parse_reply(&answer), Some(([7; 8], own)));
        assert_eq!(reply(&answer, own), None);
        assert_eq!(parse_reply(&asked), None);
        for length in 0..DATAGRAM_BYTES {
            assert_eq!(reply(&asked[..length], own), None);
            assert_eq!(parse_reply(&answer[..length]), None);
        }
    }
}
