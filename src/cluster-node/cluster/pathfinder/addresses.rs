//! Finds a working address of a peer that has several. This needs no common peer. It continues when gossip has lost the
//! peer, because gossip knows only one of the addresses.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::link::Scan;
use super::{Output, Pathfinder, backoff};
use base::Time;
use mesh::WgKey;

/// The limits of the interval between two attempts. It doubles after every second one.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(20);
/// A peer that has moved is sought at its new address for this long, before a relay ends the session of its tunnel.
const MOVE_GRACE: Duration = Duration::from_secs(4);

impl Pathfinder {
    /// Ends the wait for a peer that has moved, if the time is up.
    pub(super) fn await_move(&mut self, now: Time, address: Ipv4Addr) {
        let moved_at = self.links.get(&address).and_then(|link| link.moved_at);
        if let Some(moved_at) = moved_at
            && self.poll_deadline(now, moved_at + MOVE_GRACE)
        {
            self.links.entry(address).and_modify(|link| link.moved_at = None);
        }
    }

    /// Probes all addresses of a peer while its direct tunnel is down.
    pub(super) fn scan(&mut self, now: Time, address: Ipv4Addr) {
        let Some(link) = self.links.get_mut(&address) else { return };
        if link.other_endpoints.is_empty() || !link.is_direct() || !link.is_down(now) {
            link.scan = None;
            return;
        }

        let received = link.flow.received();
        let scan = *link.scan.get_or_insert(Scan { due: now + MIN_INTERVAL, attempts: 0, received });
        if !self.poll_deadline(now, scan.due) {
            return;
        }
        if self.read_at.is_none_or(|read_at| read_at < scan.due) {
            return self.read_device();
        }

        let Some(link) = self.links.get_mut(&address) else { return };
        // A probe diverts the peer's packets for a moment, so none is sent while packets still arrive. In that case
        // only the peer's agent is silent.
        if link.session.is_none() || received == scan.received {
            self.outputs.push_back(Output::Probe(link.key(), link.endpoints()));
        }

        let due = now + backoff(MIN_INTERVAL, scan.attempts / 2, MAX_INTERVAL);
        link.scan = Some(Scan { due, attempts: scan.attempts.saturating_add(1), received });
        self.wake_at(now, due);
    }

    /// Whether the peer with this key is being probed at all its addresses.
    pub fn is_scanning(&self, key: WgKey) -> bool {
        self.links.values().any(|link| link.key() == key && (link.scan.is_some() || link.moved_at.is_some()))
    }

    /// Records that this host has gained an address, which may be on the LAN of a peer.
    pub fn host_moved(&mut self, now: Time) {
        self.links.values_mut().for_each(|link| link.retry_direct(now));
        self.due = Some(now);
    }
}
