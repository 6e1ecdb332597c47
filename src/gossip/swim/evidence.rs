//! Collects the [`Problem`]s that the failure detection sees. They do not change its decisions.

use std::collections::{BTreeSet, VecDeque};

use crate::Name;
use crate::problem::Problem;

/// The limit of pending problems, and of the members that are known to answer only over TCP.
const MAX_ENTRIES: usize = 64;

/// The problems that the node has not fetched yet.
#[derive(Debug, Default)]
pub struct Evidence {
    pending: VecDeque<Problem>,
    /// The members whose last answer to a probe came over TCP.
    without_udp: BTreeSet<Name>,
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

    /// Records a probe that was answered only over TCP. A single one proves nothing: a datagram may be lost, and a
    /// network may return in the middle of a probe.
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
