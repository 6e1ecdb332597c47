//! When a unit begins to stop: after the units that depend on it, and a running job after its time to finish.
//!
//! A container cannot see how long its runtime waits. Without a budget, PID 1 therefore begins every stop within
//! [`SIGNAL_WINDOW`], and kills by `stop-timeout` only. A unit that stops has half of the rest of the window as its
//! *turn*. After that, the units that it depends on stop beside it.

use std::time::Duration;

use super::Machine;
use super::shutdown::NodePhase;
use super::state::{State, UnitRuntime};
use crate::unit::table::DEFAULT_STOP_TIMEOUT;
use crate::unit::{Goal, Unit, UnitId};
use base::Time;

/// By default, Docker sends SIGKILL 10 s after its stop signal.
pub(crate) const SIGNAL_WINDOW: Duration = Duration::from_secs(9);

impl Machine {
    /// Whether the unit may begin to stop now.
    pub(super) fn may_stop(&self, now: Time, id: UnitId) -> bool {
        let stop_first = match self.phase {
            // The units that refer to a removed one were removed, too.
            NodePhase::Running if self.runtime(id).is_some_and(|runtime| runtime.removed) => {
                self.dependency_index.dependents(id)
            }
            NodePhase::Running => self.dependency_index.bound(id),
            _ => return self.phase.forced() || self.shutdown_stop_time(id).is_some_and(|at| now >= at),
        };
        stop_first.iter().all(|other| self.runtime(*other).is_none_or(UnitRuntime::down))
    }

    /// When the unit begins to stop in a shutdown, unless another unit changes before. `None` if it waits for such a
    /// change.
    pub(super) fn shutdown_stop_time(&self, id: UnitId) -> Option<Time> {
        let own = self.end_of_job_time(id).unwrap_or(Time::ZERO);
        self.stopping_before(id).try_fold(own, |latest, other| Some(latest.max(self.end_of_turn(other)?)))
    }

    /// The units that a shutdown stops before this one, and that are not down yet.
    pub(super) fn stopping_before(&self, id: UnitId) -> impl Iterator<Item = UnitId> {
        let dependents = self.dependency_index.dependents(id).iter().copied();
        let is_up = |other: &UnitId| self.runtime(*other).is_some_and(|runtime| !runtime.down());
        dependents.chain(self.later_groups(id)).filter(is_up)
    }

    /// The end of the unit's turn. `None` if the turn has not begun, or if the shutdown has no window.
    pub(super) fn end_of_turn(&self, id: UnitId) -> Option<Time> {
        let (opened, closes) = self.signal_window()?;
        let runtime = self.runtime(id)?;
        let began = match runtime.state {
            State::Stopping(_) => runtime.since.max(opened),
            _ if self.end_of_job_time(id).is_some() => opened,
            _ => return None,
        };
        Some(began + closes.since(began) / 2)
    }

    /// The time by which a unit has to get its signals, because the runtime may then kill it. A unit that has raised
    /// its `stop-timeout` relies on a runtime that waits, and has no such time.
    pub(super) fn last_signal_time(&self, unit: &Unit) -> Option<Time> {
        let (_, closes) = self.signal_window()?;
        (unit.stop_timeout <= DEFAULT_STOP_TIMEOUT).then_some(closes)
    }

    /// Until when a shutdown lets a running job go on; `None` for any other unit.
    pub(super) fn end_of_job_time(&self, id: UnitId) -> Option<Time> {
        let NodePhase::Stopping(progress) = self.phase else { return None };
        let unit = self.unit(id)?;
        let is_running = matches!(self.runtime(id)?.state, State::Starting { .. });
        if unit.schedule.is_none() || !is_running || progress.hurried {
            return None;
        }

        // The other half of a budget is for the stop of the job, and of the units that it depends on.
        let end = progress.started + unit.stop_timeout.min(progress.until.since(progress.started) / 2);
        Some(self.last_signal_time(unit).map_or(end, |last| last.min(end)))
    }

    /// The start and the end of the window, in the shutdown of a container without a budget.
    fn signal_window(&self) -> Option<(Time, Time)> {
        let NodePhase::Stopping(progress) = self.phase else { return None };
        let has_window = self.options.goal == Goal::Exit && self.options.budget.is_none() && !progress.hurried;
        has_window.then(|| (progress.started, progress.started + SIGNAL_WINDOW))
    }
}
