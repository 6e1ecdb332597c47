//! Interprets refused TCP pings: either the member's process has exited, or a firewall rejects only TCP.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use crate::swim::machine::{Context, Swim};
use crate::swim::member_table::Slot;
use crate::swim::profile::Profile;

/// After a refused connection, the probe waits for an ack for the probe timeout divided by this.
const ACK_GRACE_DIVISOR: u32 = 5;

/// Tracks the members that refuse connections although they are alive.
#[derive(Clone, Debug, Default)]
pub(in crate::swim) struct RefusedConnections {
    /// The sequence number and target of the last probe that ended with a refused connection.
    last: Option<(u32, Slot)>,
    /// Members that refused a connection and still answered a probe.
    alive: BTreeSet<Slot>,
}

impl RefusedConnections {
    /// Whether a refused connection means that this member's process has exited.
    pub fn is_trusted(&self, slot: Slot) -> bool {
        !self.alive.contains(&slot)
    }

    /// Stores the last probe that ended with a refusal, so that a late ack for it can be recognized.
    pub fn ended(&mut self, seq: u32, slot: Slot) {
        self.last = Some((seq, slot));
    }

    /// Ignores refusals of this member from now on: it has refused a connection, and yet answered the probe.
    pub fn distrust(&mut self, slot: Slot) {
        self.alive.insert(slot);
    }

    /// Handles a late ack. Returns whether it belongs to the last probe that ended with a refusal.
    pub fn late_ack(&mut self, seq: u32) -> bool {
        let Some((_, slot)) = self.last.take_if(|(last, _)| *last == seq) else { return false };
        self.distrust(slot);
        true
    }

    /// Trusts refusals of this member again: it accepts TCP connections, or has returned.
    pub fn forget(&mut self, slot: Slot) {
        self.alive.remove(&slot);
    }
}

/// How long to wait for an ack after a refusal: enough for other members to ping the member and forward its ack.
pub(in crate::swim) fn ack_grace_period(profile: &Profile) -> Duration {
    profile.probe_timeout / ACK_GRACE_DIVISOR
}

impl Swim {
    /// Handles ICMP port unreachable for `to`. If that is the address of the probe's target, the indirect pings start
    /// at once.
    pub(in crate::swim) fn port_unreachable(&mut self, cx: &mut Context, to: SocketAddr) {
        if let Some(probe) = &self.probe
            && probe.is_direct()
            && let Some(target) = self.member(probe.node())
            && self.route(target) == Some(to)
        {
            self.probe_indirectly(cx);
        }
    }
}
