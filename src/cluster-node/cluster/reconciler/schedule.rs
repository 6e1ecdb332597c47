//! Decides when the device is read. All times are milliseconds since boot.

use mesh::endpoints::ATTEMPT_SECS;

/// The interval between checks starts at this value after a change, and doubles up to [`MAX_INTERVAL_MS`].
const MIN_INTERVAL_MS: u64 = 1000;
pub(super) const MAX_INTERVAL_MS: u64 = 60_000;
/// The same limits while there is no device. Events of the interface usually arrive earlier.
const MIN_RETRY_MS: u64 = 200;
pub(super) const MAX_RETRY_MS: u64 = 5000;
/// The longest interval while another endpoint of a peer is to be tried.
pub(super) const MAX_ATTEMPT_INTERVAL_MS: u64 = ATTEMPT_SECS * 1000;

/// After a check the device is not read for this many times the duration of the check, even if its interface changes.
const COOLDOWN_FACTOR: u64 = 2;
/// The same factor if nothing changes.
const IDLE_COOLDOWN_FACTOR: u64 = 10;

/// The times of the next checks.
#[derive(Debug)]
pub(super) struct Schedule {
    /// The next check.
    pub(super) due_ms: u64,
    /// The interval after the next check.
    interval_ms: u64,
    /// No check begins before this time.
    cooldown_end_ms: u64,
}

impl Schedule {
    /// A schedule whose first check is due at once.
    pub(super) fn new(now_ms: u64) -> Schedule {
        Schedule { due_ms: now_ms, interval_ms: MIN_INTERVAL_MS, cooldown_end_ms: now_ms }
    }

    /// Returns to the shortest interval, which depends on whether the device `is_open`.
    pub(super) fn shorten(&mut self, is_open: bool) {
        self.interval_ms = if is_open { MIN_INTERVAL_MS } else { MIN_RETRY_MS };
    }

    /// Schedules the next check as early as allowed.
    pub(super) fn check_soon(&mut self, now_ms: u64, is_open: bool) {
        self.due_ms = self.cooldown_end_ms.max(now_ms);
        self.shorten(is_open);
    }

    /// Schedules the next check after one that has lasted from `started_ms` to `now_ms`.
    pub(super) fn after_check(&mut self, started_ms: u64, now_ms: u64, max_interval_ms: u64) {
        let cost_ms = now_ms.saturating_sub(started_ms);
        self.cooldown_end_ms = now_ms + (cost_ms * COOLDOWN_FACTOR).min(max_interval_ms);
        self.due_ms = now_ms + (cost_ms * IDLE_COOLDOWN_FACTOR).min(max_interval_ms).max(self.interval_ms);
        self.interval_ms = (self.interval_ms * 2).min(max_interval_ms);
    }

    /// Brings the next check forward after a turn without one, if that turn has shortened the interval.
    pub(super) fn after_update(&mut self, now_ms: u64) {
        self.due_ms = self.due_ms.min(self.cooldown_end_ms.max(now_ms + self.interval_ms));
    }
}
