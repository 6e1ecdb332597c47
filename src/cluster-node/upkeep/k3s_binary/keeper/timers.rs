//! The deadlines of the [`Keeper`](super::Keeper). They count from the start of the unit.

use std::collections::BTreeMap;
use std::time::Duration;

/// What is held back while a timer runs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// Every action.
    Pause,
    /// The next step of a switch.
    Switch,
    /// The next run of the trial's checks.
    Check,
    /// The next write of the trial.
    Store,
    /// The removal of a spare binary whose space is not needed.
    Remove,
    /// The release of the lease, for as long as k3s starts.
    Release,
}

/// When each timer expires. One that was never set has expired.
#[derive(Default)]
pub(super) struct Timers(BTreeMap<Timer, Duration>);

impl Timers {
    pub fn set(&mut self, timer: Timer, expiry: Duration) {
        self.0.insert(timer, expiry);
    }

    pub fn remaining(&self, timer: Timer, elapsed: Duration) -> Duration {
        self.0.get(&timer).map_or(Duration::ZERO, |expiry| expiry.saturating_sub(elapsed))
    }

    pub fn has_expired(&self, timer: Timer, elapsed: Duration) -> bool {
        self.remaining(timer, elapsed).is_zero()
    }
}
