//! Waits of the commands of s6's units.

use std::thread;
use std::time::{Duration, Instant};

/// The time without an event after which a process returns its unused memory.
pub(super) const IDLE_TIME: Duration = Duration::from_millis(100);

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns once `is_over`, or after `limit`.
pub(super) fn poll(limit: Option<Duration>, mut is_over: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_over() && limit.is_none_or(|limit| began.elapsed() < limit) {
        thread::sleep((began.elapsed() / 10).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL));
    }
}
