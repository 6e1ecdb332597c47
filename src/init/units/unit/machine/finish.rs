//! `finish`: the command that runs after each exit of a unit's main process, and the variables that describe this exit.

use super::shutdown::NodePhase;
use super::state::{AfterStop, DownReason, ServiceResult, State, Stop, StopStep, UnitRuntime};
use crate::unit::{Action, Errno, ExitReason, Level, Machine, Pid, Role, SignalScope, Unit, UnitId, messages};
use base::{Signal, Time, signal};

/// The variables for the `finish` command: the unit, its result, and `EXIT_CODE` (`exited`, `killed`, `dumped`) with
/// `EXIT_STATUS` (a number, or the name of a signal without SIG).
pub fn variables(unit: &Unit, service_result: ServiceResult, how: ExitReason) -> [(&'static str, String); 4] {
    let (code, status) = match how {
        ExitReason::Code(code) => ("exited", code.to_string()),
        ExitReason::Signal { signal, core } => (if core { "dumped" } else { "killed" }, signal::name(signal)),
        ExitReason::OutOfMemory => ("killed", "KILL".to_owned()),
        ExitReason::Lost => ("killed", String::new()),
    };
    [
        ("UNIT", unit.name.clone()),
        ("SERVICE_RESULT", service_result.word().to_owned()),
        ("EXIT_CODE", code.to_owned()),
        ("EXIT_STATUS", status),
    ]
}

/// Determines the result of a main process from its exit. `stop`: the stop in progress, if there is one, and whether
/// the stop signal ended the process.
fn service_result(unit: &Unit, how: ExitReason, stop: Option<(&Stop, bool)>) -> ServiceResult {
    let why = stop.and_then(|(stop, _)| stop.after_stop.as_ref()).map(|after_stop| &after_stop.why);
    let by_stop_signal = stop.is_some_and(|(_, by_stop_signal)| by_stop_signal);
    match (how, stop.map(|(stop, _)| stop.step)) {
        (ExitReason::OutOfMemory, _) => ServiceResult::OutOfMemory,
        (_, Some(StopStep::Killed(_) | StopStep::GroupLeftovers { killed: true, .. })) => ServiceResult::Timeout,
        (ExitReason::Signal { signal: Signal::KILL | Signal::TERM, .. }, Some(_)) if !by_stop_signal => {
            ServiceResult::Timeout
        }
        (_, Some(_)) if matches!(why, Some(DownReason::StartTimeout(_))) => ServiceResult::Timeout,
        (_, Some(_)) if matches!(why, Some(DownReason::Watchdog(_) | DownReason::Unhealthy(_))) => {
            ServiceResult::Watchdog
        }
        (_, Some(_)) if by_stop_signal => ServiceResult::Success,
        _ if unit.succeeded(how) => ServiceResult::Success,
        (ExitReason::Code(_), _) => ServiceResult::ExitCode,
        (ExitReason::Signal { core: true, .. }, _) => ServiceResult::CoreDump,
        (ExitReason::Signal { core: false, .. } | ExitReason::Lost, _) => ServiceResult::Signal,
    }
}

impl Machine {
    /// The result and the exit of the unit's last main process, for the `finish` command; `None` if none has exited.
    pub fn service_result(&self, id: UnitId) -> Option<(ServiceResult, ExitReason)> {
        let runtime = self.runtime(id)?;
        Some((runtime.service_result?, runtime.last_exit?))
    }

    /// Starts the `finish` command for the main process that has just exited. `after_stop` says what follows the
    /// command; a stop in progress keeps its own `after_stop`. Returns false if there is no command, or no time for it:
    /// a forced shutdown does not wait.
    pub(crate) fn begin_finish(
        &mut self,
        now: Time,
        id: UnitId,
        how: ExitReason,
        after_stop: Option<AfterStop>,
    ) -> bool {
        let Some(unit) = self.table.units.get(id.index()) else { return false };
        let deadline = now + self.time_limit(now, id, unit.stop_timeout);

        let has_time = match self.phase {
            NodePhase::Running => true,
            NodePhase::Stopping(progress) => !progress.forced && progress.until > now,
            NodePhase::Sweeping { .. } | NodePhase::Logs { .. } | NodePhase::Halted(_) => false,
        };
        let has_command = self.runtime(id).is_some_and(|runtime| runtime.finish_command(unit).is_some());
        if !has_time || !has_command {
            return false;
        }

        let Some(runtime) = self.runtimes.touch(id) else { return false };
        let by_stop_signal = how == ExitReason::Signal { signal: runtime.stop_signal(unit), core: false };
        let step = StopStep::Finish(None);
        match &mut runtime.state {
            State::Stopping(stop) => {
                let requested_stop = if stop.is_unrequested() { None } else { Some((&*stop, by_stop_signal)) };
                runtime.service_result = Some(service_result(unit, how, requested_stop));
                *stop = Stop { step, deadline, after_stop: stop.after_stop.take(), ..Stop::default() };
                runtime.deadline_extended = false;
            }
            state => {
                let stuck = matches!(state, State::Stuck { .. });
                runtime.service_result =
                    Some(if stuck { ServiceResult::Timeout } else { service_result(unit, how, None) });
                let stop = Stop { step, deadline, after_stop, ..Stop::default() };
                let because = stop
                    .after_stop
                    .as_ref()
                    .map(|after_stop| messages::cause(unit, &after_stop.why))
                    .unwrap_or_default();
                runtime.enter_because(State::Stopping(stop), now, &because);
            }
        }

        self.queue.push_back(Action::Spawn { unit: id, role: Role::Finish });
        true
    }

    /// Handles a `finish` command that could not be forked: logs the error, and completes the stop without it.
    pub(crate) fn finish_fork_failed(&mut self, now: Time, id: UnitId, errno: Errno) {
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        if !matches!(runtime.state, State::Stopping(Stop { step: StopStep::Finish(None), .. })) {
            return;
        }
        let text = messages::finish_failed(unit, &messages::cause(unit, &DownReason::Fork(errno)));
        self.log(Level::Warning, text);
        self.finish_stop(now, id);
    }

    /// Handles the exit of the `finish` command: logs a failure, and ends the processes that it has left behind.
    pub(crate) fn finish_ended(&mut self, now: Time, id: UnitId, pid: Pid, how: ExitReason) {
        let timeout = self.stop_step_timeout(now, id);
        let forced = self.phase.forced();
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        let killed = matches!(runtime.state, State::Stopping(Stop { step: StopStep::FinishKilled(_), .. }));
        let already_logged = std::mem::take(&mut runtime.command_error_logged);
        if !already_logged && how != ExitReason::Code(0) && !killed {
            let text = messages::finish_failed(unit, &format!("it {}", messages::describe_exit(how)));
            self.log(Level::Warning, text);
        }

        if self.unit(id).is_some_and(|unit| unit.keeps_tasks) && !forced {
            return self.finish_stop(now, id);
        }

        // The processes that the command has left behind also belong to the unit.
        let kills_cgroup = self.unit(id).is_some_and(Unit::kills_cgroup);
        if let Some((_, UnitRuntime { state: State::Stopping(stop), .. })) = self.unit_mut(id)
            && kills_cgroup
            && !forced
        {
            stop.step = StopStep::Signalled(None);
            stop.deadline = now + timeout;
            stop.left = Some((pid, SignalScope::All));
            return self.stop_leftovers(now, id);
        }
        self.kill_cgroup(id);
        self.finish_stop(now, id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::event::ExitReason;
    use crate::unit::machine::state::Policy;
    use crate::unit::machine::state::{DownReason, StopStep};
    use crate::unit::table::Unit;
    use base::Time;
    use base::signal::Signal;

    #[test]
    fn every_exit_in_systemds_terms() {
        let mut unit = Unit::new("web", vec!["web".to_owned()]);
        unit.success_exit = Some(vec![crate::unit::table::ExitRule::Code(3)]);
        let signal = |number, core| ExitReason::Signal { signal: Signal(number), core };

        let stop = |step, why: Option<DownReason>| Stop {
            main: None,
            step,
            deadline: Time::ZERO,
            after_stop: why.map(|why| AfterStop { policy: Policy::Retry, why }),
            ended: None,
            left: None,
            quiet: false,
            group_signalled: false,
            signalled_early: false,
            terminated: false,
        };
        let asked = stop(StopStep::Signalled(None), None);
        let late = stop(StopStep::Signalled(None), Some(DownReason::StartTimeout(std::time::Duration::ZERO)));
        let silent = stop(StopStep::Signalled(None), Some(DownReason::Watchdog(None)));
        let killed = stop(StopStep::Killed(None), None);

        for (how, stop, expected) in [
            (ExitReason::Code(0), None, "success exited 0"),
            (ExitReason::Code(3), None, "success exited 3"),
            (ExitReason::Code(1), None, "exit-code exited 1"),
            (signal(libc::SIGTERM, false), None, "signal killed TERM"),
            (signal(libc::SIGSEGV, true), None, "core-dump dumped SEGV"),
            (signal(libc::SIGTERM, false), Some(&asked), "success killed TERM"),
            (ExitReason::Code(143), Some(&asked), "exit-code exited 143"),
            (signal(libc::SIGINT, false), Some(&asked), "signal killed INT"),
            (signal(libc::SIGTERM, false), Some(&late), "timeout killed TERM"),
            (signal(libc::SIGABRT, true), Some(&silent), "watchdog dumped ABRT"),
            (signal(libc::SIGKILL, false), Some(&killed), "timeout killed KILL"),
            (ExitReason::OutOfMemory, Some(&killed), "oom-kill killed KILL"),
            (ExitReason::Lost, None, "signal killed "),
        ] {
            let stop = stop.map(|stop: &Stop| (stop, how == signal(libc::SIGTERM, false)));
            let [name, values @ ..] = variables(&unit, service_result(&unit, how, stop), how);
            assert_eq!(name, ("UNIT", "web".to_owned()));
            assert_eq!(values.map(|(_, value)| value).join(" "), expected);
        }
    }
}
