//! The shutdown of a command without a unit table: first the command ends, then its orphans.

use std::time::Duration;

use super::WrapOptions;
use base::Time;

/// The time between SIGTERM and SIGKILL for the orphans of a command that has ended by itself, or was killed.
const ORPHAN_GRACE: Duration = Duration::from_secs(5);
/// That time after a request of [`Requester::Other`]. Kubernetes waits as long by default.
pub(crate) const REQUESTED_GRACE: Duration = Duration::from_secs(30);
/// How long `docker stop` waits by default.
const USUAL_RUNTIME_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit of every grace after a Ctrl-C.
const HURRIED_GRACE: Duration = Duration::from_secs(1);
/// How long to wait after SIGKILL. A process that is still left by then is in uninterruptible sleep.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// The sender of a stop signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    /// The container's runtime, or a PID 1 above the init. It has its own timeout, and sends SIGKILL after it.
    Runtime,
    /// Any other process, such as a script that runs `kill 1`. No SIGKILL may follow.
    Other,
}

/// The times that the command line and the stop signals grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    kill_after: Option<Duration>,
    budget: Option<Duration>,
    orphan_grace: Duration,
}

impl Limits {
    /// The limits for `wrap`, and for `--budget` if that was given.
    pub fn new(wrap: &WrapOptions, budget: Option<Duration>) -> Limits {
        Limits { kill_after: wrap.grace(), budget, orphan_grace: ORPHAN_GRACE }
    }

    /// Gives the orphans the time that a stop by `requester` allows, unless `--kill-after` has set theirs. The server
    /// of a shell-form `CMD` is such an orphan.
    pub fn grant(&mut self, requester: Requester) {
        if self.kill_after.is_none() {
            let is_bounded = requester == Requester::Runtime || self.budget.is_some();
            self.orphan_grace = self.orphan_grace.max(if is_bounded { Duration::MAX } else { REQUESTED_GRACE });
        }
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
    /// How often the shutdown was hurried: 0, 1 or 2.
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

    /// Applies `limits` after a further request, which may have granted more time. It never shortens any.
    pub fn extend(&mut self, limits: Limits) {
        if self.step == Step::StopOrphans && self.repeats == 0 && limits.kill_after.is_none() {
            let granted = limits.orphan_grace.min(limits.budget.unwrap_or(Duration::MAX));
            self.deadline = self.deadline.max(self.began + granted);
        }
    }

    /// The time that the orphans can count on in this step. If no option has set it, the runtime may kill them before
    /// our deadline.
    pub fn time_left(&self, now: Time, limits: Limits) -> Duration {
        let left = self.deadline.since(now).min(self.longest_grace());
        if limits.kill_after.or(limits.budget).is_some() { left } else { left.min(USUAL_RUNTIME_TIMEOUT) }
    }

    /// Handles a Ctrl-C. The first one shortens every grace period, and the second one ends them at once.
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
        let latest = (self.began + limits.budget.unwrap_or(Duration::MAX)).min(now + self.longest_grace());

        self.step = step;
        self.deadline = match step {
            Step::StopCommand => kill_after_deadline.unwrap_or(latest).min(latest),
            // If the command has used up the time of `--kill-after`, the orphans still get the usual grace.
            Step::StopOrphans => match kill_after_deadline {
                Some(deadline) if deadline > now => deadline.min(latest),
                _ => (now + limits.orphan_grace).min(latest),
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
    fn a_stop_signal_grants_time_before_and_after_the_exit_of_the_command() {
        for (mut limits, requester, killed) in [
            (limits(None, None), Requester::Runtime, None),
            (limits(None, None), Requester::Other, Some(30)),
            (limits(None, Some(70)), Requester::Runtime, Some(70)),
            (limits(None, Some(70)), Requester::Other, Some(70)),
            (limits(Some("2s"), None), Requester::Runtime, Some(2)),
        ] {
            let mut asked_later = Shutdown::begin(at(0), limits, false);
            limits.grant(requester);
            limits.grant(Requester::Other);
            asked_later.extend(limits);

            assert_eq!(asked_later, Shutdown::begin(at(0), limits, false), "{limits:?}");
            assert_eq!(schedule(asked_later, limits).first().map(|(second, _)| *second), killed, "{limits:?}");
        }
    }

    #[test]
    fn a_request_does_not_undo_a_ctrl_c() {
        let mut limits = limits(None, None);
        let mut shutdown = Shutdown::begin(at(0), limits, false);
        shutdown.hurry(at(1));

        limits.grant(Requester::Runtime);
        shutdown.extend(limits);

        assert_eq!(shutdown.deadline, at(2));
    }

    #[test]
    fn a_shutdown_goes_on_if_the_command_survives_sigkill() {
        let limits = limits(Some("20s"), None);
        assert_eq!(
            schedule(Shutdown::begin(at(0), limits, true), limits),
            [(20, Step::KillCommand), (22, Step::StopOrphans), (27, Step::KillOrphans), (29, Step::GiveUp)]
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
    fn a_ctrl_c_hurries_and_a_second_one_kills() {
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
