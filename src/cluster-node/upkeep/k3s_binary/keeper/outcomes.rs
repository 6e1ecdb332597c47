//! What the result of an action changes in the [`Keeper`], and when a failed action is tried again.

use std::time::Duration;

use super::timers::Timer;
use super::{Failure, IDLE_INTERVAL, Keeper, START_TIMEOUT, Stage};
use crate::checks::Results;
use crate::k3s_binary::trial::Phase;
use crate::k3s_binary::{ARCHITECTURE, Action, Fault, Origin, Switch};
use config::k3s_binary::KEY;
use findings::{Finding, Kind, Severity, key_of};

/// The delay after a failed drain, which may have evicted some pods.
const DRAIN_RETRY_DELAY: Duration = Duration::from_secs(600);
/// The delay after [`Action::Judge`] has objected, or the lease was refused.
const OBSTACLE_RETRY_DELAY: Duration = Duration::from_secs(20);
/// The interval between two runs of the checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl Keeper {
    /// Takes the results of [`Action::NoteChecks`].
    pub fn noted(&mut self, results: &Results) {
        self.preparation.baseline = Some(results.passed());
    }

    /// Takes the results of [`Action::RepeatChecks`].
    pub fn checked(&mut self, results: &Results, elapsed: Duration) {
        let Some(trial) = &self.trial else { return };
        let Some(observation) = &mut self.observation else { return };

        let interval = if trial.phase == Phase::Running { CHECK_INTERVAL } else { IDLE_INTERVAL };
        self.timers.set(Timer::Check, elapsed + interval);

        let regression = results.regressions(&trial.before).next().map(|(_, finding)| finding.text.clone());
        let has_passed = observation.judge_checks(elapsed, regression);
        if has_passed {
            self.trial = None;
        }
    }

    /// Takes the result of an action, which has ended `elapsed` after the start of the unit.
    pub fn record(&mut self, action: Action, result: Result<(), Fault>, elapsed: Duration) {
        if let Action::Fetch(origin) = action {
            self.fetcher.mark_asked(origin);
        }

        match (action, result) {
            (_, Ok(())) => self.succeeded(action, elapsed),
            // Most peers lack the binary, and the source is asked in the same round.
            (Action::Fetch(Origin::Peer(_)), Err(Fault::Unavailable(_) | Fault::WrongContent(_))) => {}
            (Action::GoBack(_), Err(Fault::Refused(obstacle))) => self.stay(&obstacle.message, elapsed),
            (Action::GoBack(_), Err(Fault::Unusable(_))) => {
                self.stay(&format!("the previous k3s is lost; name it in {KEY}"), elapsed);
            }
            (_, Err(fault)) => {
                self.schedule_retry(action, &fault, elapsed);
                self.failure = Some(self.failure_of(action, fault));
                self.preparation.stage = Stage::Idle;
            }
        }
    }

    fn succeeded(&mut self, action: Action, elapsed: Duration) {
        let clears_any_failure = matches!(action, Action::Fetch(_) | Action::Select(_));
        self.failure.take_if(|failure| clears_any_failure || failure.action == action);

        let stage = &mut self.preparation.stage;
        match action {
            Action::Judge(_) => *stage = Stage::Judged,
            Action::TakeLease if *stage == Stage::Drained => *stage = Stage::Cleared,
            Action::TakeLease => {
                *stage = Stage::Leased;
                self.holds_lease = true;
            }
            Action::ReleaseLease => {
                *stage = Stage::Idle;
                self.holds_lease = false;
            }
            Action::NoteChecks => *stage = Stage::Baselined,
            Action::Drain => *stage = Stage::Drained,
            Action::StoreTrial => self.stored_trial.clone_from(&self.trial),
            Action::Select(_) => {
                *stage = Stage::Idle;
                self.timers.set(Timer::Remove, elapsed);
            }
            Action::Restart => self.timers.set(Timer::Release, elapsed + START_TIMEOUT),
            _ => {}
        }
    }

    /// Records that a failed k3s stays, because the machine cannot go back to the previous one.
    fn stay(&mut self, obstacle: &str, elapsed: Duration) {
        self.timers.set(Timer::Check, elapsed + CHECK_INTERVAL);
        if let Some(trial) = &mut self.trial
            && let Phase::Failed(cause) = &trial.phase
        {
            trial.phase = Phase::Stuck(format!("{cause}. It stays, because {obstacle}"));
        }
    }

    fn schedule_retry(&mut self, action: Action, fault: &Fault, elapsed: Duration) {
        match action {
            Action::Fetch(_) | Action::Uncordon => {}
            Action::Drain => self.timers.set(Timer::Switch, elapsed + DRAIN_RETRY_DELAY),
            _ => self.timers.set(Timer::Switch, elapsed + OBSTACLE_RETRY_DELAY),
        }

        match (action, fault) {
            (_, Fault::Refused(_)) => {}
            (_, Fault::Unusable(_)) => self.fetcher.give_up(),
            (_, Fault::WrongContent(_)) => self.fetcher.avoid_source(elapsed),
            (Action::Fetch(_) | Action::Judge(_) | Action::TakeLease | Action::Drain, Fault::Unavailable(_)) => {}
            (_, Fault::Unwritable(_) | Fault::Unavailable(_)) => self.pause_after_own_fault(action, elapsed),
        }
    }

    /// Waits after a fault of this machine, such as a full disk.
    fn pause_after_own_fault(&mut self, action: Action, elapsed: Duration) {
        // A failed `StoreTrial` or `Uncordon` must not hold up a trial or its rollback.
        match action {
            Action::StoreTrial => {
                self.timers.set(Timer::Store, elapsed + IDLE_INTERVAL);
                self.timers.set(Timer::Switch, elapsed + DRAIN_RETRY_DELAY);
            }
            Action::Uncordon => self.timers.set(Timer::Pause, elapsed + CHECK_INTERVAL),
            _ => self.timers.set(Timer::Pause, elapsed + IDLE_INTERVAL),
        }
        self.fetcher.forget_asked();
    }

    /// What the fault of an action means for the switch and the status.
    fn failure_of(&self, action: Action, fault: Fault) -> Failure {
        let source = self.wanted().map(|binary| binary.source.to_string()).unwrap_or_default();
        let unusable_key = key_of(format!("unable-to-use-k3s-from {source}"));

        match (action, fault) {
            (_, Fault::Refused(refusal)) => failure(action, Switch::Failed, refusal.key, refusal.message),
            (_, Fault::Unusable(cause)) => {
                let message =
                    format!("unable to use k3s from {source}: {cause}; name a k3s for {ARCHITECTURE} in {KEY}");
                failure(action, Switch::Failed, &unusable_key, message)
            }
            (_, Fault::WrongContent(found)) => {
                let message = format!(
                    "unable to use k3s from {source}: its SHA-256 is {found}, not the expected one; correct {KEY}, or \
                     replace the file and run 'initctl restart k3s-binary'"
                );
                failure(action, Switch::Postponed, &unusable_key, message)
            }
            (Action::Fetch(_), Fault::Unavailable(cause)) => {
                let key = key_of(format!("unable-to-fetch-k3s-from {source}"));
                failure(action, Switch::Postponed, &key, format!("unable to fetch k3s from {source}: {cause}"))
            }
            (Action::Judge(_) | Action::TakeLease, Fault::Unavailable(cause)) => {
                failure(action, Switch::Postponed, "the-new-k3s-waits", format!("the new k3s waits: {cause}"))
            }
            (Action::Drain, Fault::Unavailable(cause)) => {
                let message = format!(
                    "unable to drain this node for the new k3s: {cause}; the old one keeps running. Correct that, or \
                     stop k3s, and run 'initctl restart k3s-binary'"
                );
                failure(action, Switch::Postponed, "unable-to-drain-this-node-for-the-new-k3s", message)
            }
            (_, Fault::Unwritable(cause) | Fault::Unavailable(cause)) => {
                failure(action, Switch::Postponed, "unable-to-install-k3s", format!("unable to install k3s: {cause}"))
            }
        }
    }
}

/// The failure of `action`. Its verdict and its finding have the same message.
fn failure(action: Action, verdict: fn(String) -> Switch, key: &str, message: String) -> Failure {
    let finding = Finding::from_message(Severity::Error, Kind::K3sBinary, key, &message);
    Failure { action, verdict: verdict(message), finding }
}
