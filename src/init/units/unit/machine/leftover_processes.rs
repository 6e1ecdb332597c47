//! Ends the processes that a unit's main process leaves behind: others of its process group, or a daemon in a session
//! of its own. The processes of the group get the stop signal together with the main process. The others get it after
//! the main process has exited. All of them have the rest of the `stop-timeout`. Every process gets the stop signal
//! before it is killed, unless a shutdown is forced.

use std::time::Duration;

use super::Machine;
use super::shutdown::NodePhase;
use super::state::{AfterStop, DownReason, State, Stop, StopStep, UnitRuntime, status};
use crate::unit::{Action, ExitReason, Kill, Kind, Level, NewMainProcess, Pid, SignalScope, Unit, UnitId, messages};
use base::Time;

/// The poll interval is 1/8 of the elapsed stop time, clamped to `POLL_INTERVAL_BOUNDS`.
const POLL_DIVISOR: u32 = 8;
const POLL_INTERVAL_BOUNDS: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(250)];
/// The timeout for the leftover processes if the main process had to be killed.
const LEFTOVER_GRACE: Duration = Duration::from_secs(5);
/// The time in which a daemon that replaces itself must write its `pid-file` again, after its old process has exited
/// with status 0 or by a request to stop.
const PID_FILE_GRACE: Duration = Duration::from_secs(2);
/// Replaces the process group id of a main process that exited long ago, since the id may have been reused. It is above
/// `PID_MAX_LIMIT`.
pub(crate) const NO_GROUP: Pid = Pid(i32::MAX);

/// Whether a daemon may have exited in order to make way for its successor: with 0, or by INT, QUIT or TERM, which a
/// shell reports as 128 + N.
fn is_orderly(how: ExitReason) -> bool {
    matches!(status(how), 0 | 130 | 131 | 143)
}

impl StopStep {
    /// The pid of the `stop` command, until it is reaped.
    pub fn command(self) -> Option<Pid> {
        match self {
            StopStep::Command(pid)
            | StopStep::Signalled(pid)
            | StopStep::Killed(pid)
            | StopStep::GroupLeftovers { command: pid, .. } => pid,
            StopStep::Finish(_) | StopStep::FinishKilled(_) => None,
        }
    }
}

impl Stop {
    /// Whether the stop was not requested: the main process exited by itself.
    pub fn is_unrequested(&self) -> bool {
        matches!(self.after_stop, Some(AfterStop { why: DownReason::Ended(_) | DownReason::EarlyEnd(_), .. }))
    }
}

impl Unit {
    /// Whether a stop ends every process of the unit, also outside of the main process group.
    pub(crate) fn kills_cgroup(&self) -> bool {
        self.kill == Kill::Cgroup && !self.main
    }

    /// Whether a scan for remaining processes covers the whole unit, and not only the process group of the main
    /// process. A service may continue in the background, whatever `kill` says.
    pub fn searches_whole_unit(&self, scope: SignalScope) -> bool {
        self.kill == Kill::Cgroup || (scope == SignalScope::None && self.kind == Kind::Service)
    }

    /// Whether a stop waits for the remaining processes. `in_group`: some are in the process group of the main process.
    /// `elsewhere`: some are in the rest of the unit.
    pub fn waits_for(&self, in_group: bool, elsewhere: bool) -> bool {
        match self.kill {
            Kill::Cgroup => in_group || elsewhere,
            Kill::Group => in_group,
            Kill::Main => false,
        }
    }
}

impl UnitRuntime {
    /// Whether the whole process group got the stop signal, and `kill` still covers the group. A reload may have
    /// changed `kill` since the signal was sent.
    pub(crate) fn group_was_signalled(&self, unit: &Unit) -> bool {
        let was_signalled = matches!(self.state, State::Stopping(Stop { group_signalled: true, .. }));
        was_signalled && unit.kill != Kill::Main && !unit.main
    }

    /// The process group whose leader has exited, and which may still have other processes.
    pub(crate) fn group_left(&self) -> Option<Pid> {
        match &self.state {
            State::Stopping(
                Stop { step: StopStep::GroupLeftovers { group, .. }, .. } | Stop { left: Some((group, _)), .. },
            ) => Some(*group),
            _ => None,
        }
    }

    /// Forgets the process group `lost`: it is empty, and its id was reused as a pid.
    pub(crate) fn lose_group(&mut self, lost: Pid) {
        let State::Stopping(stop) = &mut self.state else { return };
        if let Some((group, _)) = &mut stop.left
            && *group == lost
        {
            *group = NO_GROUP;
        }
        if let StopStep::GroupLeftovers { group, .. } = &mut stop.step
            && *group == lost
        {
            *group = NO_GROUP;
        }
    }
}

impl Machine {
    /// Handles a main process that exited by itself. First ends the processes that it left behind, in `group` and
    /// elsewhere. Then `after_stop` follows.
    pub(crate) fn exited_with_leftovers(
        &mut self,
        now: Time,
        id: UnitId,
        group: Pid,
        how: ExitReason,
        after_stop: AfterStop,
    ) {
        // The caller scans only after it has reaped the process. The deadline leaves time for its answer.
        let [_, pause] = POLL_INTERVAL_BOUNDS;
        let min_wait = if matches!(self.phase, NodePhase::Running) { pause } else { Duration::ZERO };
        let deadline = now + self.stop_step_timeout(now, id).max(min_wait);
        let Some((unit, runtime)) = self.unit_mut(id) else { return };

        // After exit 0 the service may continue in the background: do not stop it, unless it sent `STOPPING=1`.
        // The successor that a `pid-file` names may also have killed the old process.
        let may_continue = how == ExitReason::Code(0)
            || (unit.attributes.pid_file.is_some() && matches!(after_stop.why, DownReason::Ended(_)));
        // supervisord follows no daemon: the exit of the main process ends the run.
        let may_continue = may_continue && unit.supervisor.is_none() && !unit.is_foreground;
        let scope =
            if may_continue && runtime.stopping_deadline.is_none() { SignalScope::None } else { SignalScope::All };

        let because = messages::cause(unit, &after_stop.why);
        let stop = Stop {
            deadline,
            after_stop: Some(after_stop),
            ended: Some(how),
            left: Some((group, scope)),
            quiet: true,
            ..Stop::default()
        };
        runtime.enter_because(State::Stopping(stop), now, &because);
        self.stop_leftovers(now, id);
    }

    /// Continues a stop after the main process and the `stop` command: the processes that they left behind are next.
    pub(crate) fn stop_leftovers(&mut self, now: Time, id: UnitId) {
        let Some((_, runtime)) = self.unit_mut(id) else { return };
        let State::Stopping(stop) = &mut runtime.state else { return };
        match stop.left.take() {
            Some((group, scope)) => {
                let command = stop.step.command();
                stop.terminated = false;
                stop.step = StopStep::GroupLeftovers { group, next_poll: now, command, scope, killed: false };
                self.find_leftovers(id);
            }
            None => self.all_exited(now, id),
        }
    }

    /// Like [`Machine::stop_leftovers`], after the main process was killed. Its group was killed, too; other processes
    /// get at most [`LEFTOVER_GRACE`].
    pub(crate) fn stop_leftovers_after_kill(&mut self, now: Time, id: UnitId) {
        let limit = self.unit(id).map_or(LEFTOVER_GRACE, |unit| unit.stop_timeout.min(LEFTOVER_GRACE));
        let deadline = now + self.time_limit(now, id, limit);
        if let Some((_, UnitRuntime { state: State::Stopping(stop), .. })) = self.unit_mut(id) {
            stop.deadline = deadline;
        }
        self.stop_leftovers(now, id);
    }

    /// Makes the caller scan for remaining processes, and send them the stop signal.
    pub(crate) fn find_leftovers(&mut self, id: UnitId) {
        let Some((_, runtime)) = self.unit_mut(id) else { return };
        if let State::Stopping(Stop {
            step: StopStep::GroupLeftovers { group, next_poll, scope, .. }, deadline, ..
        }) = &mut runtime.state
        {
            // Do not scan again before the caller has answered: a second scan would stop the daemon that this one
            // finds.
            *next_poll = *deadline;
            let group = *group;
            // The scope of the following scan: after a scan that signals nothing comes one that signals all processes,
            // and then only those outside the group.
            let next = if *scope == SignalScope::None { SignalScope::All } else { SignalScope::Others };
            let scope = std::mem::replace(scope, next);
            self.queue.push_back(Action::FindLeftovers { unit: id, group, scope });
        }
    }

    /// Handles the result of a scan for remaining processes.
    pub(crate) fn leftovers_found(&mut self, now: Time, id: UnitId, left: bool, new_main: Option<NewMainProcess>) {
        let leaving = self.must_leave(id) || !matches!(self.phase, NodePhase::Running);
        let Some((unit, runtime)) = self.unit_mut(id) else { return };

        let [min_wait, max_wait] = POLL_INTERVAL_BOUNDS;
        let pause = (now.since(runtime.since) / POLL_DIVISOR).clamp(min_wait, max_wait);
        let awaits_pid_file = runtime.may_be_replaced(unit) && now.since(runtime.since) < PID_FILE_GRACE && !leaving;
        let State::Stopping(stop) = &mut runtime.state else { return };
        let unrequested = stop.is_unrequested();
        let StopStep::GroupLeftovers { next_poll, scope, .. } = &mut stop.step else { return };

        let may_continue = unrequested && stop.quiet && !leaving;
        let daemon = if may_continue { new_main } else { None };
        match daemon {
            Some(_) if unit.kind == Kind::Oneshot => {
                runtime.background = true;
                let text = messages::started_a_service(unit);
                self.log(Level::Warning, text);
                self.leftovers_gone(now, id);
            }
            Some(new_main) => self.adopt_main_process(now, id, new_main),
            None if !left => self.leftovers_gone(now, id),
            // Scan again without signalling, until the successor has written the `pid-file`. `scope` is that of the
            // next scan; `All` means that no process has got the stop signal yet.
            None if awaits_pid_file && *scope == SignalScope::All && stop.ended.is_some_and(is_orderly) => {
                *scope = SignalScope::None;
                *next_poll = now + pause;
                stop.deadline = now + pause + unit.stop_timeout.max(max_wait);
            }
            None => {
                *next_poll = if *scope == SignalScope::All { now } else { now + pause };
                if stop.quiet {
                    stop.quiet = false;
                    let exited_cleanly =
                        unrequested && stop.ended == Some(ExitReason::Code(0)) && runtime.stopping_deadline.is_none();
                    let may_have_started_service =
                        exited_cleanly && unit.kind == Kind::Service && runtime.may_be_launcher();
                    let text = messages::left_behind(unit, may_have_started_service);
                    self.log(Level::Info, text);
                }
            }
        }
    }

    /// Stops the service that a finished oneshot has left in the background.
    pub(crate) fn stop_background(&mut self, now: Time, id: UnitId) {
        if let Some((_, UnitRuntime { state: State::Stopping(stop), background, .. })) = self.unit_mut(id) {
            *background = false;
            stop.left = Some((NO_GROUP, SignalScope::All));
        }
        self.stop_leftovers(now, id);
    }

    /// The main process went into the background: `new_main` becomes the main process of the unit.
    fn adopt_main_process(&mut self, now: Time, id: UnitId, new_main: NewMainProcess) {
        let is_pid_free = self.owner(new_main.pid).is_none();
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        let is_successor = runtime.may_be_replaced(unit);
        let State::Stopping(stop) = &mut runtime.state else { return };

        let deadline = unit.start_timeout.map(|limit| runtime.last_start + limit);
        let state = match stop.after_stop.take() {
            Some(AfterStop { why: DownReason::EarlyEnd(_), .. }) => {
                State::Starting { pid: Some(new_main.pid), deadline }
            }
            Some(_) | None => State::Up { pid: new_main.pid },
        };
        if !is_pid_free {
            return;
        }

        runtime.resume(state);
        runtime.group = if new_main.group == new_main.pid { None } else { Some(new_main.group) };
        let log_line = if is_successor {
            Some((Level::Info, messages::replaced(unit, new_main.pid)))
        } else if runtime.background {
            None
        } else {
            runtime.background = true;
            Some((Level::Warning, messages::went_into_the_background(unit, new_main.pid)))
        };

        if unit.attributes.pid_file.is_some() {
            // The process is treated as if it had sent `READY=1` before it became the main process.
            runtime.other_ready = Some(new_main.pid);
        }
        self.add_process(id, new_main.pid);
        if let Some((level, text)) = log_line {
            self.log(level, text);
        }

        self.begin_probing(now, id);
        self.count_earlier_ready(now, id, new_main.pid);
    }

    /// Continues a stop when no process is left, or SIGKILL does not end those that are. First waits for a killed
    /// `stop` command, if it is not reaped yet.
    fn leftovers_gone(&mut self, now: Time, id: UnitId) {
        let limit = self.time_limit(now, id, super::transitions::KILL_TIMEOUT);
        let Some((_, runtime)) = self.unit_mut(id) else { return };
        let State::Stopping(stop) = &mut runtime.state else { return };
        if let command @ Some(_) = stop.step.command() {
            stop.step = StopStep::Killed(command);
            stop.deadline = now + limit;
            return;
        }
        self.all_exited(now, id);
    }

    /// Kills the processes that the main process has left behind, after their timeout, and waits for their exit: they
    /// must not run beside the next start. If that takes too long, continues without them.
    pub(crate) fn kill_leftovers(&mut self, now: Time, id: UnitId, group: Pid) {
        let forced = self.phase.forced();
        let limit = self.time_limit(now, id, super::transitions::KILL_TIMEOUT);
        let Some((unit, runtime)) = self.unit_mut(id) else { return };

        if unit.kill == Kill::Main {
            return self.leftovers_gone(now, id);
        }
        if let State::Stopping(Stop { step: StopStep::GroupLeftovers { killed: true, .. }, .. }) = runtime.state {
            if !forced {
                let text = messages::leftovers_stuck(unit);
                self.log(Level::Warning, text);
            }
            return self.leftovers_gone(now, id);
        }

        let text = messages::killing(&unit.name, now.since(runtime.since), forced);
        let kills_cgroup = unit.kills_cgroup();
        // The sweep of the shutdown waits for the leftovers of the main command.
        let waits = !forced && !unit.main;
        let mut lacks_stop_signal = false;

        if let State::Stopping(stop) = &mut runtime.state {
            lacks_stop_signal = matches!(stop.step, StopStep::GroupLeftovers { scope: SignalScope::All, .. });
            let command = stop.step.command();
            let [soon, _] = POLL_INTERVAL_BOUNDS;
            stop.step = StopStep::GroupLeftovers {
                group,
                next_poll: now + soon,
                command,
                scope: SignalScope::Others,
                killed: true,
            };
            stop.deadline = now + limit;
            stop.quiet = false;
            runtime.deadline_extended = false;
        }

        self.killed |= !matches!(self.phase, NodePhase::Running);
        self.log(Level::Warning, text);
        if lacks_stop_signal {
            // With a `stop-timeout` of 0 the leftover processes did not get the stop signal yet. Every process gets it
            // before it is killed.
            self.queue.push_back(Action::FindLeftovers { unit: id, group, scope: SignalScope::All });
        }

        self.queue.push_back(Action::KillLeftovers { unit: id, group });
        if kills_cgroup {
            self.queue.push_back(Action::KillCgroup { unit: id });
        }
        if !waits {
            self.leftovers_gone(now, id);
        }
    }

    /// Completes a stop when none of the unit's own processes runs: starts `finish`, or enters the next state.
    pub(crate) fn all_exited(&mut self, now: Time, id: UnitId) {
        let Some((_, runtime)) = self.unit_mut(id) else { return };
        let State::Stopping(stop) = &mut runtime.state else { return };
        let unrequested = stop.is_unrequested();
        let quiet = stop.quiet;
        match stop.ended.take() {
            Some(how) if self.begin_finish(now, id, how, None) => {}
            Some(_) if unrequested => {
                let Some((_, runtime)) = self.unit_mut(id) else { return };
                // No process was left behind, so the brief `stopping` is taken out of the history.
                if quiet {
                    runtime.history.retract();
                }
                if let Some(AfterStop { policy, why }) = runtime.take_after_stop() {
                    self.enter_next_state(now, id, policy, why);
                }
            }
            _ => self.finish_stop(now, id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::event::{Action, Event, ExitReason, Goal, Role, SignalScope};
    use crate::unit::machine::{Machine, Options};
    use crate::unit::table::{Table, Unit};
    use base::Time;

    #[test]
    fn no_second_scan_is_requested_before_the_first_is_answered() {
        let now = |millis: u64| Time::from_nanos(millis * 1_000_000);
        let table = Table { units: vec![Unit::new("web", vec!["web".to_owned()])] };
        let options = Options { seed: 7, budget: None, goal: Goal::Exit };
        let mut machine = Machine::new(table, Vec::new(), options, now(0));
        let unit = UnitId(0);
        let mut looks = Vec::new();

        let mut drain = |machine: &mut Machine, at: Time| {
            while let Some(action) = machine.next(at) {
                match action {
                    Action::Spawn { role: Role::Main, .. } => {
                        machine.handle(at, Event::Spawned { unit, role: Role::Main, outcome: Ok(Pid(20)) });
                        machine.handle(at, Event::Execed { pid: Pid(20) });
                    }
                    Action::FindLeftovers { scope, .. } => looks.push(scope),
                    _ => {}
                }
            }
            looks.clone()
        };

        drain(&mut machine, now(0));
        machine.handle(now(10), Event::Exited { pid: Pid(20), how: ExitReason::Code(0) });
        assert_eq!(drain(&mut machine, now(10)), [SignalScope::None]);

        // The caller still handles the exits of other units.
        machine.handle(now(500), Event::Tick);
        assert_eq!(drain(&mut machine, now(500)), [SignalScope::None]);

        let new_main = Some(NewMainProcess { pid: Pid(30), group: Pid(30) });
        machine.handle(now(500), Event::LeftoversFound { unit, left: true, new_main });
        assert_eq!(drain(&mut machine, now(500)), [SignalScope::None]);
        assert_eq!(machine.main_process(unit), Some(Pid(30)));
    }

    #[test]
    fn a_scan_that_was_lost_in_a_fault_is_requested_again() {
        let now = Time::from_nanos(9);
        let table = || Table { units: vec![Unit::new("web", vec!["web".to_owned()])] };
        let options = Options { seed: 7, budget: None, goal: Goal::Exit };
        let mut machine = Machine::new(table(), Vec::new(), options, now);
        let drain = |machine: &mut Machine| std::iter::from_fn(|| machine.next(now)).collect::<Vec<Action>>();

        drain(&mut machine);
        machine.handle(now, Event::Spawned { unit: UnitId(0), role: Role::Main, outcome: Ok(Pid(20)) });
        machine.handle(now, Event::Exited { pid: Pid(20), how: ExitReason::Code(1) });

        let is_query = |action: &Action| matches!(action, Action::FindLeftovers { .. });
        assert_eq!(drain(&mut machine).iter().filter(|action| is_query(action)).count(), 1);

        machine.repeat_lost_queries();
        assert_eq!(drain(&mut machine).iter().filter(|action| is_query(action)).count(), 1);
        assert_eq!(drain(&mut machine).iter().filter(|action| is_query(action)).count(), 0);
    }
}
