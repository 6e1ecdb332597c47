//! The shutdown of a command without a unit table: first the command ends, then its orphans.

use std::time::Duration;

use super::WrapOptions;
use base::Time;

/// The time for a shutdown: a second less than `docker stop` allows.
const DEFAULT_BUDGET: Duration = Duration::from_secs(9);
/// The usual time between SIGTERM and SIGKILL for orphans.
const ORPHAN_GRACE: Duration = Duration::from_secs(5);
/// The limit of every grace after a second request.
const HURRIED_GRACE: Duration = Duration::from_secs(1);
/// How long to wait after SIGKILL. A process that is still left by then is in uninterruptible sleep.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// The times that the command line grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    kill_after: Option<Duration>,
    budget: Duration,
}

impl Limits {
    /// The limits for `wrap`, and for `--budget` if that was given.
    pub fn new(wrap: &WrapOptions, budget: Option<Duration>) -> Limits {
        let kill_after = wrap.grace();
        let needed = kill_after.unwrap_or_default().saturating_add(ORPHAN_GRACE);
        Limits { kill_after, budget: budget.unwrap_or(needed.max(DEFAULT_BUDGET)) }
    }
}

/// What a shutdown waits for. The steps are in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The command has got its stop signal.
    StopCommand,
    /// The command has got SIGKILL.
    KillCommand,
    /// Each child gets SIGTERM, unless it has got the stop signal.
    StopOrphans,
    /// Each child gets SIGKILL.
    KillOrphans,
    /// The children that are left cannot be killed.
    GiveUp,
}

impl Step {
    /// All steps, by their numbers.
    pub const ALL: [Step; 5] =
        [Step::StopCommand, Step::KillCommand, Step::StopOrphans, Step::KillOrphans, Step::GiveUp];
}

/// A shutdown in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shutdown {
    pub began: Time,
    /// How often the shutdown was requested again: 0, 1 or 2.
    pub repeats: u8,
    /// The present step.
    pub step: Step,
    /// When the next step begins at the latest.
    pub deadline: Time,
}

impl Shutdown {
    /// Begins with the command if it `is_running`, otherwise with the orphans.
    pub fn begin(now: Time, limits: Limits, is_running: bool) -> Shutdown {
        let mut shutdown = Shutdown { began: now, repeats: 0, step: Step::StopCommand, deadline: now };
        shutdown.enter(if is_running { Step::StopCommand } else { Step::StopOrphans }, now, limits);
        shutdown
    }

    /// Handles a further request. The second request shortens every grace period, and the third one ends the grace
    /// periods at once.
    pub fn hurry(&mut self, now: Time) {
        self.repeats = (self.repeats + 1).min(2);
        if matches!(self.step, Step::StopCommand | Step::StopOrphans) {
            self.deadline = self.deadline.min(now + self.longest_grace());
        }
    }

    pub fn command_exited(&mut self, now: Time, limits: Limits) {
        if matches!(self.step, Step::StopCommand | Step::KillCommand) {
            self.enter(Step::StopOrphans, now, limits);
        }
    }

    /// Enters the next step if the deadline has passed, and returns it.
    pub fn advance(&mut self, now: Time, limits: Limits) -> Option<Step> {
        if now < self.deadline {
            return None;
        }
        let next = *Step::ALL.get(self.step as usize + 1)?;
        self.enter(next, now, limits);
        Some(next)
    }

    fn enter(&mut self, step: Step, now: Time, limits: Limits) {
        let kill_after_deadline = limits.kill_after.map(|grace| self.began + grace);
        let latest = (self.began + limits.budget).min(now + self.longest_grace());

        self.step = step;
        self.deadline = match step {
            Step::StopCommand => kill_after_deadline.unwrap_or(latest).min(latest),
            // If the command has used up the time of `--kill-after`, the orphans still get the usual grace.
            Step::StopOrphans => match kill_after_deadline {
                Some(deadline) if deadline > now => deadline.min(latest),
                _ => (now + ORPHAN_GRACE).min(latest),
            },
            Step::KillCommand | Step::KillOrphans => now + KILL_TIMEOUT,
            Step::GiveUp => now,
        };
    }

    fn longest_grace(&self) -> Duration {
        match self.repeats {
            0 => Duration::MAX,
            1 => HURRIED_GRACE,
            _ => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::from_nanos(seconds * 1_000_000_000)
    }

    fn limits(kill_after: Option<&str>, budget: Option<u64>) -> Limits {
        let mut wrap = WrapOptions::default();
        if let Some(text) = kill_after {
            wrap.kill_after(text).unwrap();
        }
        Limits::new(&wrap, budget.map(Duration::from_secs))
    }

    /// The seconds at which the further steps begin if no process exits.
    fn schedule(mut shutdown: Shutdown, limits: Limits) -> Vec<(u64, Step)> {
        let mut steps = Vec::new();
        for second in 0..100 {
            steps.extend(std::iter::from_fn(|| shutdown.advance(at(second), limits)).map(|step| (second, step)));
        }
        steps
    }

    #[test]
    fn orphans_get_five_seconds_or_the_chosen_time() {
        for (limits, killed) in [(limits(None, None), 5), (limits(Some("30s"), None), 30), (limits(None, Some(3)), 3)] {
            let steps = schedule(Shutdown::begin(at(0), limits, false), limits);
            assert_eq!(steps, [(killed, Step::KillOrphans), (killed + 2, Step::GiveUp)], "{limits:?}");
        }
    }

    #[test]
    fn a_shutdown_goes_on_if_the_command_survives_sigkill() {
        let limits = limits(Some("20s"), None);
        assert_eq!(
            schedule(Shutdown::begin(at(0), limits, true), limits),
            [(20, Step::KillCommand), (22, Step::StopOrphans), (25, Step::KillOrphans), (27, Step::GiveUp)]
        );
    }

    #[test]
    fn the_orphans_get_the_rest_of_the_commands_time() {
        let limits = limits(Some("20s"), None);
        for (exit, killed) in [(3, 20), (20, 25)] {
            let mut shutdown = Shutdown::begin(at(0), limits, true);
            shutdown.command_exited(at(exit), limits);
            assert_eq!(shutdown.step, Step::StopOrphans);
            assert_eq!(shutdown.deadline, at(killed));
        }
    }

    #[test]
    fn a_second_request_hurries_and_a_third_one_kills() {
        let limits = limits(Some("20s"), None);
        let mut shutdown = Shutdown::begin(at(0), limits, true);
        shutdown.hurry(at(2));
        assert_eq!(shutdown.deadline, at(3));

        shutdown.hurry(at(2));
        assert_eq!(shutdown.advance(at(2), limits), Some(Step::KillCommand));
        shutdown.hurry(at(2));
        assert_eq!(shutdown.deadline, at(4));

        shutdown.command_exited(at(3), limits);
        assert_eq!(shutdown.advance(at(3), limits), Some(Step::KillOrphans));
    }
}
