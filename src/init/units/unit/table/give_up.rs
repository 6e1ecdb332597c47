//! `backoff` and `give-up`: how long a failed unit waits, after how many failures it is not restarted any more, and
//! what the node does then.

use std::time::Duration;

use crate::unit::named_enum::named;
use base::Time;

/// `backoff`: delays between starts, doubling from `first` to `cap`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The first delay.
    pub first: Duration,
    /// The longest delay.
    pub cap: Duration,
}

impl Default for Backoff {
    /// From 250 ms to 30 s. The upper limit is that of OpenRC.
    fn default() -> Backoff {
        Backoff { first: Duration::from_millis(250), cap: Duration::from_secs(30) }
    }
}

/// `give-up`: the unit is not restarted after this many failures within this time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GiveUp {
    /// The number of failures, from 1 to 100.
    pub after: u32,
    /// The time in which they occur.
    pub within: Duration,
    /// What the node does then.
    pub then: GiveUpAction,
}

named! {
    /// What the node does when a unit gives up.
    pub enum GiveUpAction {
        /// Nothing: the unit is failed, the other units continue.
        Stay = "stay",
        /// It shuts down: a container exits, a machine powers off.
        Shutdown = "shutdown",
        /// It reboots; a container exits.
        Reboot = "reboot",
    }
}

impl Default for GiveUp {
    /// Ten failures within five minutes; the other units continue.
    fn default() -> GiveUp {
        GiveUp { after: 10, within: Duration::from_secs(300), then: GiveUpAction::Stay }
    }
}

/// The `within` of a job that counts its failed runs in a row, however far apart they are: a century.
pub const IN_A_ROW: Duration = Duration::from_secs(100 * 365 * 86_400);

impl GiveUp {
    /// Replaces the defaults of `after` and `within` for a job that is not retried; the argument tells which of the two
    /// the table sets. A job that runs once a day would never reach the limit with the defaults of a service.
    pub(crate) fn for_runs(self, (has_after, has_within): (bool, bool)) -> GiveUp {
        let shuts_node_down = self.then != GiveUpAction::Stay;
        let after = if shuts_node_down && !has_after { 1 } else { self.after };
        let within = if has_within { self.within } else { IN_A_ROW };
        GiveUp { after, within, ..self }
    }

    /// The shortest time in which a unit with this backoff can fail `after` times. The first restart of a unit that was
    /// up has no delay. Each later delay may be up to an eighth shorter because of the jitter.
    pub(crate) fn min_duration(&self, backoff: Backoff) -> Duration {
        let uncapped_delay = |failures: u32| backoff.first.saturating_mul(1 << failures.saturating_sub(1).min(31));
        let delays = (2..self.after).map(|failures| uncapped_delay(failures).min(backoff.cap));
        delays.fold(Duration::ZERO, Duration::saturating_add) * 7 / 8
    }
}

/// The times of the last failures of a unit, at most as many as its `give-up` counts.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Failures(pub Vec<Time>);

impl Failures {
    /// Records a failure at `now`. Returns whether the unit must give up.
    pub fn count(&mut self, now: Time, rule: &GiveUp) -> bool {
        let limit = usize::try_from(rule.after).unwrap_or(usize::MAX);
        while self.0.len() >= limit.max(1) || self.0.first().is_some_and(|first| now.since(*first) > rule.within) {
            self.0.remove(0);
        }
        self.0.push(now);
        self.0.len() >= limit
    }

    /// Deletes all recorded failures.
    pub fn forget(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::table::Backoff;
    use base::Time;

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn failures_count_within_the_window_and_use_bounded_memory() {
        let rule = GiveUp { after: 3, within: Duration::from_secs(10), then: GiveUpAction::Stay };
        let mut failures = Failures::default();

        let gave_up: Vec<bool> = [0, 5, 11, 12, 15].into_iter().map(|time| failures.count(at(time), &rule)).collect();
        assert_eq!(gave_up, [false, false, false, true, true]);

        for time in 0..10_000 {
            failures.count(at(time), &rule);
            assert!(failures.0.len() <= 3, "{}", failures.0.len());
        }

        failures.forget();
        assert!(!failures.count(at(20_000), &rule));
        assert!(failures.count(at(0), &GiveUp { after: 1, ..rule }));
    }

    #[test]
    fn min_duration_sums_the_backoff_delays_less_the_jitter() {
        let rule = GiveUp::default();
        // 0.5 + 1 + 2 + 4 + 8 + 16 + 30 + 30 s, less an eighth.
        assert_eq!(rule.min_duration(Backoff::default()), Duration::from_millis(91_500) * 7 / 8);
        assert_eq!(GiveUp { after: 1, ..rule }.min_duration(Backoff::default()), Duration::ZERO);
    }
}
