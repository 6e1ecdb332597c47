//! The signals for a stop that takes long, before SIGKILL.
//!
//! A process that has had no SIGTERM gets one at its timeout, and [`TERM_GRACE`] more. A JVM, for example, catches the
//! SIGQUIT that stops nginx, and continues. SIGTERM comes no earlier, because for nginx it is the harder stop.

use std::time::Duration;

use super::Machine;
use super::shutdown::NodePhase;
use super::state::{State, Stop, StopStep, UnitRuntime};
use crate::unit::{Action, Kill, Level, Target, UnitId, messages};
use base::{Signal, Time};

/// The time from this SIGTERM to SIGKILL, unless `stop-timeout` is shorter.
const TERM_GRACE: Duration = Duration::from_secs(5);

impl Machine {
    /// When the processes of the current step get SIGTERM; `None` if they have had it, or are killed without it.
    pub(super) fn term_time(&self, id: UnitId, stop: &Stop) -> Option<Time> {
        let (unit, runtime) = self.unit(id).zip(self.runtime(id))?;
        // supervisord sends only `stopsignal` and SIGKILL.
        if stop.terminated || self.phase.is_hurried() || unit.supervisor.is_some() {
            return None;
        }

        let has_other_signal = ![Signal::TERM, Signal::KILL].contains(&runtime.stop_signal(unit));
        match stop.step {
            StopStep::Command(Some(_)) | StopStep::Finish(Some(_)) => Some(stop.deadline),
            StopStep::Signalled(_) if has_other_signal && stop.main.is_some() => Some(stop.deadline),
            StopStep::GroupLeftovers { killed: false, next_poll, .. }
                if has_other_signal && unit.kill != Kill::Main =>
            {
                // While a scan awaits its answer, `next_poll` equals the deadline, and no process may be left.
                let last = self.last_signal_time(unit).filter(|_| next_poll != stop.deadline);
                Some(last.map_or(stop.deadline, |last| last.min(stop.deadline)))
            }
            _ => None,
        }
    }

    /// Sends SIGTERM to the processes of the current step.
    pub(super) fn terminate(&mut self, now: Time, id: UnitId) {
        let in_shutdown = self.phase != NodePhase::Running;
        let grace = self.unit(id).map_or(TERM_GRACE, |unit| unit.stop_timeout.min(TERM_GRACE));
        let deadline = now + self.time_limit(now, id, grace);
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        let State::Stopping(stop) = &mut runtime.state else { return };

        stop.terminated = true;
        stop.deadline = stop.deadline.max(deadline);
        let (step, main) = (stop.step, stop.main);
        runtime.deadline_extended = false;

        match (step, main) {
            (StopStep::Command(Some(command)), _) => {
                runtime.command_error_logged = true;
                let text = messages::stop_command_failed(unit, messages::TOO_LONG);
                self.killed |= in_shutdown && main.is_none();
                self.stop_failed(id, messages::TOO_LONG.to_owned());
                self.log(Level::Warning, text);
                self.signal_and_continue(Target::Group(command), Signal::TERM);
            }
            (StopStep::Finish(Some(command)), _) => {
                runtime.command_error_logged = true;
                let text = messages::finish_failed(unit, messages::TOO_LONG);
                self.killed |= in_shutdown;
                self.log(Level::Warning, text);
                self.signal_and_continue(Target::Group(command), Signal::TERM);
            }
            (StopStep::GroupLeftovers { group, .. }, _) => {
                let text = messages::terminating(unit, runtime.stop_signal(unit), now.since(runtime.since));
                self.log(Level::Warning, text);
                self.queue.push_back(Action::TerminateLeftovers { unit: id, group });
            }
            (_, Some(pid)) => {
                let text = messages::terminating(unit, runtime.stop_signal(unit), now.since(runtime.since));
                let was_signalled = runtime.group_was_signalled(unit);
                let target = if was_signalled { runtime.target(unit, pid) } else { Target::Process(pid) };
                self.log(Level::Warning, text);
                self.signal_and_continue(target, Signal::TERM);
            }
            (_, None) => {}
        }
    }

    /// When the main process gets its stop signal although the `stop` command still runs: at the end of the unit's
    /// turn, if the runtime may kill it soon after.
    pub(super) fn early_signal_time(&self, id: UnitId, stop: &Stop) -> Option<Time> {
        let waits_for_command = matches!(stop.step, StopStep::Command(Some(_))) && stop.main.is_some();
        if !waits_for_command || stop.signalled_early {
            return None;
        }
        self.last_signal_time(self.unit(id)?).and(self.end_of_turn(id))
    }

    /// Sends the stop signal to the main process. The `stop` command keeps its own timeout.
    pub(super) fn signal_early(&mut self, id: UnitId) {
        let Some(pid) = self.main_process(id) else { return };
        self.send_stop_signal(id, pid);
        if let Some((_, UnitRuntime { state: State::Stopping(stop), .. })) = self.unit_mut(id) {
            stop.signalled_early = true;
        }
    }
}
