//! Detects that the host has another address, or that its clock was set back. The WireGuard interface and the tunnels
//! adapt without this module; the record and gossip do not.

use std::net::IpAddr;
use std::time::Duration;

use super::{Discovery, Host, Now};
use base::{Time, UnixTime};
use mesh::address_change::AddressTracker;

/// If the clock is set back by at least this many seconds, peers reject new handshakes as replays. WireGuard starts a
/// handshake at most every five seconds, so after a smaller step the next timestamp is still later than the last.
pub const CLOCK_STEP_SECS: u64 = 5;

/// The address and the clock of the host at the last turn.
#[derive(Debug, Default)]
pub(super) struct Roaming {
    tracker: AddressTracker,
    /// Whether the host had the address that the configuration names.
    had_pinned: bool,
    /// The boot time according to the clock.
    booted: Option<UnixTime>,
}

/// A change of the host's address.
pub(super) enum AddressChange {
    /// This address replaces the one that gossip shows.
    To(IpAddr),
    /// The host has lost the address that gossip shows, but a configured address is never replaced.
    PinnedLost,
}

impl Roaming {
    /// Whether the clock was set back since the last call.
    pub(super) fn clock_went_back(&mut self, now: Now) -> bool {
        let booted = now.whole_seconds().booted();
        let previous = self.booted.replace(booted);
        // Setting the clock back moves the computed boot time back by the same amount.
        previous.is_some_and(|before| booted + Duration::from_secs(CLOCK_STEP_SECS) <= before)
    }

    /// Compares the host with the address `shown` in gossip. Returns each change once.
    pub(super) fn address_change(
        &mut self,
        shown: IpAddr,
        host: &Host,
        setup: &Discovery,
        now: Now,
    ) -> Option<AddressChange> {
        let now = now.whole_seconds().boot();
        if let Some(named) = host.named {
            return self.tracker.update(shown, &[named], Some(named), now).map(AddressChange::To);
        }

        // IPv4 is preferred: an IPv6 router advertisement may arrive before the DHCP lease, and other nodes may have
        // only IPv4.
        let prefers_ipv4 = !setup.has_ipv6 && !setup.is_pinned && host.routed.is_some_and(|routed| routed.is_ipv4());
        let usable = |address: &IpAddr| address.is_ipv4() || !prefers_ipv4;
        let own: Vec<IpAddr> = host.addresses.iter().copied().filter(usable).collect();
        if setup.is_pinned {
            let has_pinned = own.contains(&shown);
            let is_lost = self.had_pinned && !has_pinned;
            self.had_pinned = has_pinned;
            return is_lost.then_some(AddressChange::PinnedLost);
        }

        if let Some(better) = host.better {
            return self.tracker.update(shown, &[better], Some(better), now).map(AddressChange::To);
        }
        self.tracker.update(shown, &own, host.routed, now).map(AddressChange::To)
    }

    /// When a new address will have lasted long enough to be announced.
    pub(super) fn due(&self, now: Now) -> Option<Time> {
        self.tracker.until_due(now.whole_seconds().boot()).map(|left| now.boot() + left)
    }
}

#[cfg(test)]
mod tests {
    use super::{CLOCK_STEP_SECS, Now, Roaming};

    const NOW: u64 = 1_800_000_000;
    const DAY: u64 = 86_400;

    #[test]
    fn a_step_back_is_reported_once_and_a_slow_clock_never() {
        let mut roaming = Roaming::default();
        let mut went_back = |unix: u64, boot: u64| roaming.clock_went_back(Now::from_millis(boot * 1000, unix * 1000));
        // Each row has the time since boot, how far the clock is behind by then, and whether a step is reported.
        let rows = [(0, 0, false), (DAY, 0, false), (2 * DAY, DAY, true), (3 * DAY, DAY, false)];
        for (since_boot, behind, reported) in rows {
            assert_eq!(went_back(NOW + since_boot - behind, since_boot), reported, "{since_boot}");
        }
        // A step forward, and a step back that is shorter than the handshake interval, are not reported.
        assert!(!went_back(NOW + 9 * DAY, 4 * DAY));
        assert!(!went_back(NOW + 9 * DAY - CLOCK_STEP_SECS + 1, 4 * DAY));
        assert!(went_back(0, 5 * DAY));
    }
}
