//! Collects the [`Problem`]s that the failure detection sees. They do not change its decisions.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::Name;
use crate::problem::Problem;
use base::Time;

/// The limit of pending problems, and of the members that are known to answer only over TCP.
const MAX_ENTRIES: usize = 64;
/// A node gets a ping in each probe interval on average. After this many intervals without a ping, the node assumes
/// that no member can reach it.
const SILENT_INTERVALS: u32 = 5;

/// The problems that the node has not fetched yet.
#[derive(Debug, Default)]
pub struct Evidence {
    pending: VecDeque<Problem>,
    /// The members whose last answer to a probe came over TCP.
    without_udp: BTreeSet<Name>,
    /// When the last ping arrived.
    last_ping: Option<Time>,
    /// When a ping last arrived after [`SILENT_INTERVALS`] without any.
    silence_ended: Option<Time>,
}

impl Evidence {
    /// The next problem.
    pub fn pop(&mut self) -> Option<Problem> {
        self.pending.pop_front()
    }

    pub(super) fn add(&mut self, problem: Problem) {
        if self.pending.len() < MAX_ENTRIES {
            self.pending.push_back(problem);
        }
    }

    pub(super) fn pinged(&mut self, now: Time, probe_interval: Duration) {
        let previous_ping = self.last_ping.replace(now);
        if !is_recent(previous_ping, now, probe_interval) {
            self.silence_ended = Some(now);
        }
    }

    /// Records that another member has declared this node failed. This is a problem only if no pings arrive, or if they
    /// have only just resumed. If pings have kept arriving, the fault is the accuser's: a member that loses its own
    /// network declares all others failed.
    pub(super) fn declared_failed(&mut self, now: Time, probe_interval: Duration) {
        let is_silent = !is_recent(self.last_ping, now, probe_interval);
        let was_just_silent = is_recent(self.silence_ended, now, probe_interval);
        if is_silent || was_just_silent {
            self.add(Problem::DeclaredFailed);
        }
    }

    /// Records a probe that was answered only over TCP. Only the second such probe in a row is a problem, since a
    /// single one proves nothing: a datagram may be lost, and a network may return in the middle of a probe.
    pub(super) fn answered_over_tcp(&mut self, member: &Name) {
        if self.without_udp.contains(member) {
            return self.add(Problem::NoUdp(member.clone()));
        }
        if self.without_udp.len() >= MAX_ENTRIES {
            self.without_udp.pop_last();
        }
        self.without_udp.insert(member.clone());
    }

    pub(super) fn answered_over_udp(&mut self, member: &Name) {
        if let Some(member) = self.without_udp.take(member) {
            self.add(Problem::UdpRestored(member));
        }
    }
}

fn is_recent(time: Option<Time>, now: Time, probe_interval: Duration) -> bool {
    time.is_some_and(|time| now.since(time) < probe_interval * SILENT_INTERVALS)
}

#[cfg(test)]
mod tests {
    use super::{Duration, Problem};
    use crate::swim::test_support::{Fixture, dead};
    use crate::wire::message::{Message, Ping};

    #[test]
    fn being_declared_failed_is_a_problem_only_if_pings_are_missing_or_have_just_resumed() {
        let mut fixture = Fixture::among(&["b", "c"]);
        // The columns: seconds without a ping, the pings that follow, and whether being declared dead is then a
        // problem.
        for (silent_secs, pings, counts) in [(0, 0, true), (0, 9, false), (2, 1, false), (9, 0, true), (9, 1, true)] {
            fixture.now += Duration::from_secs(silent_secs);
            for seq in 0..pings {
                fixture.receive(Message::Ping(Ping { seq, node: "me".into(), source: None }));
                fixture.now += Duration::from_secs(1);
            }

            let incarnation = fixture.swim.me().expect("this node").incarnation;
            fixture.receive(dead("me", incarnation, "c"));
            assert_eq!(
                fixture.swim.evidence.pop(),
                counts.then_some(Problem::DeclaredFailed),
                "{silent_secs}, {pings}"
            );
        }
    }
}
