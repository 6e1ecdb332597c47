//! Limits the rate of the messages that a node initiates, however many paths are down. Each message brings at most one
//! answer. So the probes of the nodes behind one router cannot saturate its uplink, which would cause the very failures
//! that they look for. The next ping on a path that has answered is exempt: its interval already grows with the
//! cluster.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::Pathfinder;
use crate::span::times;
use base::Time;

/// In the long run a node sends one message in this time.
const MESSAGE_INTERVAL: Duration = Duration::from_millis(250);
/// A node may send `MIN_BURST` messages at once, plus `BURST_PER_PEER` for each peer. That is enough to give every path
/// another relay.
const MIN_BURST: u64 = 24;
const BURST_PER_PEER: u64 = 3;
/// Further messages for the pings on tunnels that have a session. All forwarded paths depend on these tunnels.
const RESERVE: u64 = 16;

/// A token bucket.
#[derive(Debug, Default)]
pub(super) struct Budget {
    /// The tokens that are spent, as the time from `counted_at` until the bucket is full again.
    debt: Duration,
    counted_at: Time,
    /// The first peer whose message has had to wait in the last tick. The next tick begins there.
    pub first_waiting: Option<Ipv4Addr>,
}

impl Budget {
    pub fn refill(&mut self, now: Time) {
        let passed = now.since(self.counted_at);
        self.debt = self.debt.saturating_sub(passed);
        self.counted_at = now;
    }

    pub fn count_message(&mut self) {
        self.debt = self.debt.saturating_add(MESSAGE_INTERVAL);
    }
}

impl Pathfinder {
    /// Whether messages for the path to `peer` may be sent now. If not, a tick is scheduled for them.
    pub(super) fn may_send(&mut self, now: Time, peer: Ipv4Addr) -> bool {
        self.poll_budget(now, peer, 0)
    }

    /// Whether a ping may be sent to `peer` now. A ping on a tunnel with a session may use the reserve, and a ping on a
    /// path that has just answered needs no budget.
    pub(super) fn may_ping(&mut self, now: Time, peer: Ipv4Addr) -> bool {
        let Some(link) = self.links.get(&peer) else { return true };
        if link.has_answered() {
            return true;
        }

        let has_tunnel = link.is_direct() && link.session.is_some();
        self.poll_budget(now, peer, if has_tunnel { RESERVE } else { 0 })
    }

    /// Whether the budget, with `reserve` more messages, allows one now. If not, a tick is scheduled for it.
    fn poll_budget(&mut self, now: Time, peer: Ipv4Addr, reserve: u64) -> bool {
        let burst = MIN_BURST + BURST_PER_PEER * self.links.len() as u64 + reserve;
        let excess = self.budget.debt.saturating_sub(times(MESSAGE_INTERVAL, burst));
        if !excess.is_zero() {
            self.budget.first_waiting.get_or_insert(peer);
        }
        // The message is due as soon as the bucket has refilled by the excess.
        self.poll_deadline(now, now + excess)
    }
}
