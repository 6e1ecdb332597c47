//! The set-up: the oneshots of the boot that are no jobs. The main command waits for them, and a container does not exit
//! with 0 if they were cut short.

use super::state::{AfterStop, DownReason, Policy, State, Stop, UnitRuntime};
use super::transitions::WANTS_TIMEOUT;
use crate::unit::table::dependency_index::numbered;
use crate::unit::{Goal, Kind, Level, Machine, Unit, UnitId, messages};
use base::Time;

impl Unit {
    fn is_set_up(&self) -> bool {
        self.kind == Kind::Oneshot && self.enabled && self.schedule.is_none()
    }
}

impl UnitRuntime {
    /// Whether the unit is in a run that the command waits for: the first, or one that began within [`WANTS_TIMEOUT`] of
    /// the first. Later runs do not count, so a unit that fails for ever does not block the command for ever.
    fn is_in_early_run(&self) -> bool {
        matches!(self.state, State::Starting { .. } | State::Stopping(_))
            && self.history.milestones.starting.is_some_and(|first| self.last_start < first + WANTS_TIMEOUT)
    }

    /// Whether a oneshot that has never been done has lost a run, or its next one. A final failure is a result: the run
    /// was complete. `may_get_turn`: a oneshot that waits could still start.
    fn is_cut_short(&self, may_get_turn: bool) -> bool {
        match &self.state {
            State::Skipped(_)
            | State::Stopping(Stop { after_stop: Some(AfterStop { policy: Policy::Done, .. }), .. }) => false,
            State::Failed(why)
            | State::Stopping(Stop { after_stop: Some(AfterStop { policy: Policy::Fail, why }), .. }) => {
                is_timeout(why)
            }
            State::Waiting if self.starts == 0 => may_get_turn,
            _ => self.starts > 0,
        }
    }
}

fn is_timeout(why: &DownReason) -> bool {
    match why {
        DownReason::GaveUp { last, .. } => is_timeout(last),
        _ => matches!(why, DownReason::StartTimeout(_)),
    }
}

impl Machine {
    /// The oneshots of the set-up, and the units that keep them waiting.
    fn set_up_units(&self) -> Vec<(&Unit, &UnitRuntime)> {
        let mut next: Vec<UnitId> =
            numbered(&self.table).filter(|(_, unit)| unit.is_set_up()).map(|(id, _)| id).collect();
        let mut seen = vec![false; self.runtimes.len()];
        let mut found = Vec::new();
        while let Some(id) = next.pop() {
            let (Some(unit), Some(runtime), Some(seen)) = (self.unit(id), self.runtime(id), seen.get_mut(id.index()))
            else {
                continue;
            };
            // The command is evaluated again only at a change of the units that it wants, which are those of the boot.
            if *seen || runtime.removed || !unit.starts_automatically() {
                continue;
            }

            *seen = true;
            found.push((unit, runtime));
            if runtime.state == State::Waiting {
                next.extend(self.missing_dependencies(unit));
            }
        }
        found
    }

    /// When the command, whose state is `main`, stops waiting for the other units: [`WANTS_TIMEOUT`] after the last
    /// progress of the set-up. `None` while the set-up runs.
    pub(super) fn command_deadline(&self, main: &UnitRuntime) -> Option<Time> {
        let mut progress = main.wanted_since;
        for (unit, runtime) in self.set_up_units() {
            if runtime.is_in_early_run() {
                return None;
            }
            let milestones = runtime.history.milestones;
            let done = if unit.is_set_up() { milestones.ready } else { None };
            progress = progress.max(done.or(milestones.starting).or(milestones.waiting).unwrap_or(progress));
        }
        Some(progress + WANTS_TIMEOUT)
    }

    /// At the beginning of a container's shutdown: records and logs whether its set-up is incomplete, or its command has
    /// not started. A status that is chosen already needs no such reason.
    pub(super) fn judge_set_up(&mut self) {
        if self.options.goal != Goal::Exit || self.cause_status.is_some() {
            return;
        }

        let set_up = self.set_up_units();
        let may_get_turn = set_up.iter().any(|(_, runtime)| !runtime.settled() && runtime.state != State::Waiting);
        let units = self.table.units.iter().zip(&*self.runtimes);
        let is_unfinished = |(unit, runtime): &(&Unit, &UnitRuntime)| {
            if unit.main {
                return runtime.main_pid().is_none() && runtime.last_exit.is_none() && !runtime.settled();
            }
            let was_done = runtime.history.milestones.ready.is_some();
            unit.is_set_up() && !runtime.removed && !was_done && runtime.is_cut_short(may_get_turn)
        };
        let unfinished: Vec<String> = units.filter(is_unfinished).map(messages::with_state).collect();

        if !unfinished.is_empty() {
            self.set_up_cut_short = true;
            self.log(Level::Warning, messages::set_up_cut_short(unfinished));
        }
    }
}
