//! A slow reader of the container's output blocks the units that print, and those that wait for them. No unit fails
//! for that: a timeout in which the output was held back begins anew.

use std::time::Duration;

use super::state::{Probing, State, Stop, StopStep, UnitRuntime};
use crate::logs::reader_pause::MAX_READER_PAUSE;
use crate::unit::{Machine, Pid, Unit, UnitId};
use base::Time;

/// A deadline is extended this long before it ends, because it could pass during the caller's next turn.
const EXTENSION_LEAD: Duration = Duration::from_millis(50);

impl Machine {
    /// Extends the deadlines that are about to pass. `held_at` returns the last time at which the output of a unit was
    /// held back.
    pub fn extend_held_deadlines(&mut self, now: Time, held_at: impl Fn(UnitId) -> Option<Time>) {
        let soon = now + EXTENSION_LEAD;
        if self.phase.is_hurried() || self.agenda.first_alarm().is_none_or(|due| due > soon) {
            return;
        }

        for id in (0..=u16::MAX).map(UnitId).take(self.runtimes.len()) {
            let (Some(unit), Some(runtime)) = (self.unit(id), self.runtime(id)) else { continue };
            if !unit.last
                && runtime.times_out(soon)
                && let Some(held) = held_at(id)
            {
                let end_of_share = self.end_of_budget_share(now, id);
                let Some((unit, runtime)) = self.unit_mut(id) else { continue };
                runtime.restart_timeouts(unit, held + EXTENSION_LEAD, end_of_share);
            }
        }
    }

    /// Discards the result of a health probe that has failed, if the output was held back while it ran. A probe may
    /// have a timeout of its own. To be called before the event of its exit.
    pub fn excuse_probe(&mut self, id: UnitId, held_at: impl FnOnce() -> Option<Time>) {
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        if let (State::Up { .. }, Probing::Runs { pid, until }) = (&runtime.state, runtime.probing)
            && let Some(probe) = runtime.probe(unit)
            && held_at().is_some_and(|held| held + EXTENSION_LEAD + probe.timeout >= until)
        {
            runtime.probing = Probing::Killed { pid, again: true };
        }
    }

    /// The process of a `logd` that was asked to stop, and the time of that request.
    pub fn stopping_logd(&self) -> Option<(Pid, Time)> {
        let runtime = self.runtimes.get(self.table.units.iter().rposition(|unit| unit.last)?)?;
        let State::Stopping(Stop { main: Some(pid), .. }) = runtime.state else { return None };
        Some((pid, runtime.since))
    }
}

impl UnitRuntime {
    /// Whether a timeout that would end a process has passed by `time`.
    fn times_out(&self, time: Time) -> bool {
        let of_state = match &self.state {
            State::Starting { deadline, .. } => *deadline,
            State::Up { .. } => self.stopping_deadline,
            State::Stopping(stop) => return stop.deadline <= time,
            _ => return false,
        };
        let of_probe = if let Probing::Runs { until, .. } = self.probing { Some(until) } else { None };
        [of_state, of_probe, self.watchdog.until].into_iter().flatten().any(|deadline| deadline <= time)
    }

    /// Lets the running timeouts begin at `from`, unless they began later. A stop lasts at most until `end_of_share`.
    fn restart_timeouts(&mut self, unit: &Unit, from: Time, end_of_share: Time) {
        let restart = |deadline: &mut Time, timeout: Duration| *deadline = (*deadline).max(from + timeout);

        if let Some(probe) = self.probe(unit)
            && let Probing::Runs { until, .. } = &mut self.probing
        {
            restart(until, probe.timeout);
        }
        if let (Some(until), Some(span), false) =
            (&mut self.watchdog.until, self.watchdog.span, self.watchdog.triggered)
        {
            restart(until, span);
        }

        match (&mut self.state, &mut self.stopping_deadline) {
            (State::Starting { deadline: Some(deadline), .. }, _) => {
                restart(deadline, unit.start_timeout.unwrap_or_default());
            }
            (State::Up { .. }, Some(deadline)) => restart(deadline, unit.stop_timeout),
            (State::Stopping(Stop { step: StopStep::Killed(_) | StopStep::FinishKilled(_), .. }), _) => {}
            // A process that ignores its stop signal and keeps printing would be held back for ever.
            (State::Stopping(stop), _)
                if (self.since..self.since + unit.stop_timeout + MAX_READER_PAUSE).contains(&from) =>
            {
                stop.deadline = stop.deadline.max(end_of_share.min(from + unit.stop_timeout));
            }
            _ => {}
        }
    }
}
