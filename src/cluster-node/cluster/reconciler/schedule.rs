//! Decides when the device is read.

use std::time::Duration;

use base::Time;
use mesh::endpoints::ATTEMPT;

/// The interval between checks starts at this value after a change, and doubles up to [`MAX_INTERVAL`].
const MIN_INTERVAL: Duration = Duration::from_secs(1);
pub(super) const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// The limits of the interval while there is no device. Events of the interface usually arrive earlier.
const MIN_RETRY_INTERVAL: Duration = Duration::from_millis(200);
pub(super) const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The longest interval while another endpoint of a peer is to be tried.
pub(super) const MAX_ATTEMPT_INTERVAL: Duration = ATTEMPT;

/// After a check the device is not read for this many times the duration of the check, even if its interface changes.
const COOLDOWN_FACTOR: u32 = 2;
/// If nothing changes, the pause after a check is at least this many times the duration of the check, up to the longest
/// interval.
const IDLE_COOLDOWN_FACTOR: u32 = 10;

#[derive(Debug)]
pub(super) struct Schedule {
    pub(super) due: Time,
    /// The interval after the next check.
    interval: Duration,
    /// No check begins before this time.
    cooldown_end: Time,
}

impl Schedule {
    /// A schedule whose first check is due at once.
    pub(super) fn new(now: Time) -> Schedule {
        Schedule { due: now, interval: MIN_INTERVAL, cooldown_end: now }
    }

    /// Returns to the shortest interval, which depends on whether the device `is_open`.
    pub(super) fn shorten(&mut self, is_open: bool) {
        self.interval = if is_open { MIN_INTERVAL } else { MIN_RETRY_INTERVAL };
    }

    /// Schedules the next check as early as allowed.
    pub(super) fn check_soon(&mut self, now: Time, is_open: bool) {
        self.due = self.cooldown_end.max(now);
        self.shorten(is_open);
    }

    /// Schedules the next check after one that has lasted from `started` to `now`.
    pub(super) fn after_check(&mut self, started: Time, now: Time, max_interval: Duration) {
        let cost = now.since(started);
        self.cooldown_end = now + cost.saturating_mul(COOLDOWN_FACTOR).min(max_interval);
        let idle_cooldown = cost.saturating_mul(IDLE_COOLDOWN_FACTOR).min(max_interval);
        self.due = now + idle_cooldown.max(self.interval);
        self.interval = self.interval.saturating_mul(2).min(max_interval);
    }

    /// Makes the next check due within the interval, which the turn may have shortened. The cooldown still applies.
    pub(super) fn after_turn_without_check(&mut self, now: Time) {
        let latest = self.cooldown_end.max(now + self.interval);
        self.due = self.due.min(latest);
    }
}
