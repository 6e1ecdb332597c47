//! The state machine of the unit `k3s-binary`. This file decides the next action; [`outcomes`] takes its result.

mod fetcher;
mod observation;
mod outcomes;
mod report;
#[cfg(test)]
mod tests;
mod timers;

use std::collections::BTreeSet;
use std::time::Duration;

use super::trial::{Phase, Trial};
use super::{ARCHITECTURE, Action, Facts, Service, Switch};
use crate::checks::Check;
use config::k3s_binary::{Binary, Checksum, K3sBinary};
use fetcher::Fetcher;
use findings::Finding;
use observation::Observation;
use timers::{Timer, Timers};

/// How long a binary that is not wanted stays on the disk. A postponed version of cluster.yaml will want it again.
const SPARE_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// How long a switch waits for the old k3s to start. A k3s that never comes up cannot be drained, and may be the reason
/// for the switch.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval between two polls of the facts while work remains, and at rest.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// The last step that is done on the way to [`Action::Select`].
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Idle,
    Judged,
    Leased,
    /// The checks that pass with the old k3s are recorded.
    Baselined,
    Drained,
    /// All preparations are done. Only the write of the trial remains before the selection.
    Cleared,
}

/// The part of a switch before the new binary is selected.
#[derive(Default)]
struct Preparation {
    stage: Stage,
    /// The checks that have passed before this switch; `None` if k3s did not run. They are kept if a step fails.
    baseline: Option<BTreeSet<Check>>,
    /// Since when the switch has waited for the old k3s to start.
    waiting_since: Option<Duration>,
}

/// An action that has failed.
struct Failure {
    action: Action,
    /// What the failure means for the switch.
    verdict: Switch,
    /// The failure as an error for the status.
    finding: Finding,
}

/// The state machine for one node.yaml, or for one [`Choice`](super::choice::Choice).
pub struct Keeper {
    named: K3sBinary,
    fetcher: Fetcher,
    preparation: Preparation,
    timers: Timers,
    trial: Option<Trial>,
    /// The trial as the disk has it.
    stored_trial: Option<Trial>,
    observation: Option<Observation>,
    /// Whether the node may be holding the lease. It starts as true, because an earlier run of the unit may have left
    /// the lease.
    holds_lease: bool,
    /// The action that has last failed.
    failure: Option<Failure>,
}

impl Keeper {
    /// A state machine that converges on the binary that node.yaml names.
    pub fn new(named: K3sBinary) -> Keeper {
        Keeper::resume(named, None)
    }

    /// Like [`Keeper::new`], with the trial that is stored on the disk.
    pub fn resume(named: K3sBinary, trial: Option<Trial>) -> Keeper {
        let mut timers = Timers::default();
        timers.set(Timer::Remove, SPARE_LIFETIME);
        if trial.is_some() {
            timers.set(Timer::Release, START_TIMEOUT);
        }

        Keeper {
            named,
            fetcher: Fetcher::new(),
            preparation: Preparation::default(),
            timers,
            stored_trial: trial.clone(),
            trial,
            observation: None,
            holds_lease: true,
            failure: None,
        }
    }

    /// Whether no switch is under way, so that another state machine can take over.
    pub fn is_at_rest(&self, facts: &Facts) -> bool {
        self.preparation.stage == Stage::Idle && self.is_trial_stored() && !self.is_trying(facts) && !facts.must_restart
    }

    /// The binary for this machine.
    pub fn wanted(&self) -> Option<&Binary> {
        self.named.of(ARCHITECTURE)
    }

    /// The trial that runs or has failed.
    pub fn trial(&self) -> Option<&Trial> {
        self.trial.as_ref()
    }

    /// The wanted binary, if the machine has yet to select it.
    fn pending(&self, facts: &Facts) -> Option<Checksum> {
        let wanted = self.wanted()?.sha256;
        if facts.has_tools && facts.selected != Some(wanted) { Some(wanted) } else { None }
    }

    /// The trial, if it is that of the selected binary.
    fn selected_trial(&self, facts: &Facts) -> Option<&Trial> {
        self.trial().filter(|trial| facts.selected == Some(trial.binary))
    }

    /// Whether the selected binary is on trial, or has failed and is about to be replaced by the previous one.
    fn is_trying(&self, facts: &Facts) -> bool {
        self.selected_trial(facts).is_some_and(|trial| matches!(trial.phase, Phase::Running | Phase::Failed(_)))
    }

    fn is_trial_stored(&self) -> bool {
        self.trial == self.stored_trial
    }

    pub fn next(&mut self, facts: &Facts) -> Action {
        let pause = self.timers.remaining(Timer::Pause, facts.elapsed);
        if !pause.is_zero() {
            return Action::Wait(pause);
        }
        if facts.must_restart {
            return Action::Restart;
        }

        if self.preparation.stage != Stage::Cleared
            && let Some(trial) = self.trial.take()
        {
            self.trial = self.advance_trial(trial, facts);
        }
        if !self.is_trial_stored() && self.timers.has_expired(Timer::Store, facts.elapsed) {
            return Action::StoreTrial;
        }
        if let Some(action) = self.trial_step(facts).or_else(|| self.switch_step(facts)) {
            return action;
        }
        if facts.must_uncordon && facts.service == Service::Up {
            return Action::Uncordon;
        }

        // A trial runs to its end even if node.yaml names another binary by now, as it may after a power cut.
        if self.is_trying(facts) {
            return Action::Wait(POLL_INTERVAL);
        }

        let is_restarting =
            facts.service == Service::Starting && !self.timers.has_expired(Timer::Release, facts.elapsed);
        if self.holds_lease && !is_restarting {
            return Action::ReleaseLease;
        }
        self.supply_step(facts)
    }

    /// The trial after these facts; `None` if it is obsolete.
    fn advance_trial(&mut self, trial: Trial, facts: &Facts) -> Option<Trial> {
        let is_wanted = self.wanted().is_some_and(|wanted| wanted.sha256 == trial.binary);
        if facts.selected != Some(trial.binary) {
            return if is_wanted && matches!(trial.phase, Phase::Failed(_)) { Some(trial) } else { None };
        }

        let observation = self.observation.get_or_insert_with(|| Observation::new(facts));
        let failure = observation.judge_unit(facts);
        let phase = match trial.phase {
            // No check has passed with the previous k3s, so nothing can have got worse, and the trial ends without a
            // failure. A server may stay unready until the other servers have switched, too.
            Phase::Running if trial.before.is_empty() && observation.is_over(facts.elapsed) => return None,
            Phase::Running => failure.map_or(Phase::Running, Phase::Failed),
            Phase::Stuck(cause) if !is_wanted => Phase::Withdrawn(cause),
            Phase::Withdrawn(_) if is_wanted => Phase::Running,
            phase => phase,
        };
        Some(Trial { phase, ..trial })
    }

    fn trial_step(&self, facts: &Facts) -> Option<Action> {
        let trial = self.selected_trial(facts)?;
        let is_due = self.timers.has_expired(Timer::Check, facts.elapsed);
        match trial.phase {
            Phase::Failed(_) => Some(Action::GoBack(trial.previous)),
            // A stuck trial can still pass, once the owner has removed the cause of its failure.
            Phase::Running | Phase::Stuck(_) => {
                let runs = facts.service == Service::Up && !facts.keeps_restarting;
                (is_due && runs && !facts.must_uncordon).then_some(Action::RepeatChecks)
            }
            // The owner has stopped k3s for a restore. node.yaml names no binary, so no switch would bring back the
            // previous one.
            Phase::Withdrawn(_) if is_due && facts.service == Service::Down && self.wanted().is_none() => {
                Some(Action::GoBack(trial.previous))
            }
            Phase::Withdrawn(_) => None,
        }
    }

    /// The next step of the switch to a stored binary; `None` if there is none, or it has to wait.
    fn switch_step(&mut self, facts: &Facts) -> Option<Action> {
        let binary = self.pending(facts)?;
        if !facts.stored.contains(&binary) || !facts.is_confirmed {
            return None;
        }

        let has_failed = self.trial().is_some_and(|trial| trial.binary == binary && trial.phase != Phase::Running);
        if has_failed || self.is_trying(facts) || !self.timers.has_expired(Timer::Switch, facts.elapsed) {
            return None;
        }

        let is_starting = facts.has_program && facts.service == Service::Starting;
        let waiting_since = if is_starting { self.preparation.waiting_since.or(Some(facts.elapsed)) } else { None };
        self.preparation.waiting_since = waiting_since;
        let is_waiting = waiting_since.is_some_and(|since| facts.elapsed < since + START_TIMEOUT);

        match self.preparation.stage {
            Stage::Idle => Some(Action::Judge(binary)),
            Stage::Cleared => Some(self.select(binary, facts)),
            _ if is_waiting => None,
            // A k3s that is down needs no lease, since it is no part of the quorum, and cannot be drained.
            _ if !facts.has_program || facts.service != Service::Up => Some(self.select(binary, facts)),
            // Another server may have failed during the drain, so the lease checks the quorum again.
            Stage::Judged | Stage::Drained => Some(Action::TakeLease),
            Stage::Leased => Some(Action::NoteChecks),
            Stage::Baselined => Some(Action::Drain),
        }
    }

    /// Begins the trial of `binary`, and selects the binary once the trial is stored. After [`Action::StoreTrial`] this
    /// function is called again, in [`Stage::Cleared`]. That call finds no baseline, so it leaves the trial as it is.
    fn select(&mut self, binary: Checksum, facts: &Facts) -> Action {
        let preparation = &mut self.preparation;
        let was_starting = preparation.stage != Stage::Cleared && facts.has_run && preparation.waiting_since.is_some();
        let mut baseline = preparation.baseline.take();
        // No check has passed with an old k3s that was still starting, so its baseline is empty.
        if baseline.is_none() && was_starting {
            baseline = Some(BTreeSet::new());
        }

        // No switch begins while `is_trying`, so a trial of the old k3s is stuck or withdrawn. The new k3s must then
        // pass the checks that passed before the old one was installed.
        if let Some(old_trial) = self.selected_trial(facts)
            && facts.service != Service::Down
        {
            baseline = Some(old_trial.before.clone());
        }

        // Without a baseline, no trial begins.
        if let Some(baseline) = baseline {
            self.trial = Some(Trial { binary, previous: facts.selected, before: baseline, phase: Phase::Running });
        }

        self.preparation.stage = Stage::Cleared;
        self.observation = None;
        if self.is_trial_stored() { Action::Select(binary) } else { Action::StoreTrial }
    }

    /// Fetches the wanted binary, and removes spare ones.
    fn supply_step(&mut self, facts: &Facts) -> Action {
        let pending = self.pending(facts);
        let must_fetch = pending.is_some_and(|binary| !facts.stored.contains(&binary));

        // A spare binary is removed at once if a third one must be fetched, which needs the space.
        let needed = [pending, facts.selected, self.selected_trial(facts).and_then(|trial| trial.previous)];
        let spare = facts.stored.iter().find(|binary| !needed.contains(&Some(**binary)));
        let is_removal_due = facts.service == Service::Up && self.timers.has_expired(Timer::Remove, facts.elapsed);
        if let Some(spare) = spare
            && (must_fetch || is_removal_due)
        {
            return Action::Remove(*spare);
        }

        if must_fetch && !self.fetcher.has_given_up() {
            let wanted = self.named.of(ARCHITECTURE);
            let origin = wanted.and_then(|wanted| self.fetcher.next_origin(&wanted.source, facts));
            return origin.map_or(Action::Wait(POLL_INTERVAL), Action::Fetch);
        }

        let awaits_switch = pending.is_some() && !must_fetch;
        if awaits_switch || facts.must_uncordon || self.holds_lease || self.trial.is_some() {
            Action::Wait(POLL_INTERVAL)
        } else if facts.stored.is_empty() {
            Action::Exit
        } else {
            Action::Wait(IDLE_INTERVAL)
        }
    }
}
