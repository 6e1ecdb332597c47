//! Decides what each unit does next, and repeats that until no unit changes any more.

use std::time::Duration;

use super::shutdown::NodePhase;
use super::state::{
    AfterStop, DownReason, Policy, Probing, Reloading, SLOW_START_THRESHOLD, State, Stop, StopStep, UnitRuntime,
    Watchdog,
};
use crate::unit::event::{Action, Level, Pid, Role, SignalScope, Target};
use crate::unit::{Kill, Kind, Machine, Need, Ready, Restart, Unit, UnitId, messages};
use base::{Signal, Time};

/// How long a unit waits for its `wants`: they set an order, and are not a condition.
pub(crate) const WANTS_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a killed process may take to end before its unit counts as stuck. SIGKILL acts at once, unless the process
/// is in uninterruptible sleep.
pub(crate) const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout after SIGKILL in a forced shutdown.
const FORCED_KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// The next transition or action of a unit.
pub(crate) enum Decision {
    /// Go to `off`.
    TurnOff,
    /// Go to `waiting`.
    Wait,
    /// Do not wait for its `wants` any longer.
    GiveUpWants,
    Start,
    /// Log that the start takes long.
    LogSlowStart,
    /// Log that the command goes on waiting for the set-up.
    LogSlowSetUp,
    /// Run its probe.
    RunProbe,
    /// Kill its probe.
    KillProbe,
    /// It did not send `RELOADING=1` in time: treat its reload as done.
    Reloaded,
    /// Begin to stop, after a failure with its cause.
    Stop(Option<DownReason>),
    /// Its `stop` command takes long: send the stop signal to the main process.
    SignalEarly,
    /// The current step of the stop took too long, and its processes have had no SIGTERM: send it.
    Terminate,
    /// The current step of the stop took too long: kill.
    Kill,
    /// Look for processes that the main process has left behind.
    FindLeftovers,
    /// SIGKILL had no effect: go to `stuck`.
    MarkStuck(Pid),
    /// Continue the stop, although its `stop` or `finish` command was killed and is still not reaped.
    AbandonCommand,
    /// Its `when` does not hold any more: go to `skipped`.
    Skip,
    /// It was removed from the table and is down: forget it.
    Forget,
}

impl Machine {
    /// Advances the shutdown and evaluates the units on the agenda, until there is an action to perform or nothing
    /// changes any more. Returns whether anything changed.
    pub(crate) fn evaluate(&mut self, now: Time) -> bool {
        self.clear_forgotten();
        if self.advance_shutdown(now) {
            return true;
        }
        if matches!(self.phase, NodePhase::Halted(_)) {
            return false;
        }

        let mut changed = false;
        self.update_agenda(now);
        while let Some(position) = self.agenda.next() {
            let Some(id) = self.dependency_index.order.get(position).copied() else { continue };
            let Some(step) = self.decide(now, id) else {
                let until = self.deadline_of(id);
                self.agenda.set_alarm(position, until);
                continue;
            };

            self.apply(now, id, step);
            changed = true;
            if !self.queue.is_empty() {
                break;
            }
            self.update_agenda(now);
        }

        changed
    }

    /// Whether the unit must leave its current state.
    pub(crate) fn must_leave(&self, id: UnitId) -> bool {
        self.leaving.get(id.index()).copied().unwrap_or(true)
    }

    /// Decides what the unit does next; `None` if nothing is due.
    pub(crate) fn decide(&self, now: Time, id: UnitId) -> Option<Decision> {
        let unit = self.unit(id)?;
        let runtime = self.runtime(id)?;
        let running = matches!(self.phase, NodePhase::Running);
        let probe = self.decide_probe(now, id);
        if probe.is_some() {
            return probe;
        }

        match &runtime.state {
            State::Off if runtime.removed => (!runtime.forgotten).then_some(Decision::Forget),
            State::Off | State::Waiting | State::Backoff { .. } | State::Failed(_) if runtime.skip.is_some() => {
                Some(Decision::Skip)
            }
            State::Off => (runtime.wanted && running).then_some(Decision::Wait),
            State::Skipped(_) | State::Failed(_) | State::Stuck { .. } => None,
            State::Waiting if !runtime.wanted => Some(Decision::TurnOff),
            State::Waiting if !self.phase_allows_start(unit) => None,
            State::Waiting if self.may_start(id, unit, runtime) => Some(Decision::Start),
            State::Waiting if self.waits_for_wants(unit, runtime) && now >= runtime.wanted_since + WANTS_TIMEOUT => {
                if !unit.main || self.command_deadline(runtime).is_some_and(|deadline| now >= deadline) {
                    Some(Decision::GiveUpWants)
                } else {
                    (!runtime.slow).then_some(Decision::LogSlowSetUp)
                }
            }
            State::Waiting => None,
            State::Backoff { .. } if !runtime.wanted => Some(Decision::TurnOff),
            State::Backoff { until, .. } => (now >= *until && self.phase_allows_start(unit)).then_some(Decision::Wait),
            State::Starting { pid: None, .. } => None,
            State::Starting { pid: Some(_), .. } if self.must_leave(id) => {
                self.may_stop(now, id).then_some(Decision::Stop(None))
            }
            State::Starting { pid: Some(_), .. } if !running => None,
            State::Starting { pid: Some(_), deadline } => {
                if deadline.is_some_and(|limit| now >= limit) {
                    let why = DownReason::StartTimeout(unit.start_timeout.unwrap_or_default());
                    Some(Decision::Stop(Some(why)))
                } else if let Some(why) = runtime.watchdog.expired(now) {
                    Some(Decision::Stop(Some(why)))
                } else if runtime.slow_at(unit).is_some_and(|at| now >= at) {
                    Some(Decision::LogSlowStart)
                } else {
                    None
                }
            }
            State::Up { .. } if self.must_leave(id) => self.may_stop(now, id).then_some(Decision::Stop(None)),
            State::Up { .. } if !running => None,
            State::Up { .. } if matches!(runtime.reloading, Reloading::Asked(until) if now >= until) => {
                Some(Decision::Reloaded)
            }
            State::Up { .. } => runtime.failure_while_up(unit, now).map(|why| Decision::Stop(Some(why))),
            State::Done if !(self.must_leave(id) && self.may_stop(now, id)) => None,
            State::Done if runtime.stops_when_done(unit) => Some(Decision::Stop(None)),
            State::Done if runtime.wanted => Some(Decision::Wait),
            State::Done => Some(Decision::TurnOff),
            State::Stopping(stop) => self.decide_stop(now, id, stop),
        }
    }

    /// Decides how the stop of a unit continues; `None` if nothing is due.
    fn decide_stop(&self, now: Time, id: UnitId, stop: &Stop) -> Option<Decision> {
        if self.early_signal_time(id, stop).is_some_and(|at| now >= at) {
            return Some(Decision::SignalEarly);
        }
        if self.term_time(id, stop).is_some_and(|at| now >= at) {
            return Some(Decision::Terminate);
        }

        let late = now >= stop.deadline || self.phase.forced();
        match (stop.step, stop.main) {
            (StopStep::Command(None) | StopStep::Finish(None), _) => None,
            (StopStep::Command(Some(_)) | StopStep::Signalled(_) | StopStep::Finish(Some(_)), _) => {
                late.then_some(Decision::Kill)
            }
            (StopStep::GroupLeftovers { .. }, _) if late => Some(Decision::Kill),
            (StopStep::GroupLeftovers { next_poll, .. }, _) => (now >= next_poll).then_some(Decision::FindLeftovers),
            (StopStep::Killed(_), Some(pid)) => (now >= stop.deadline).then_some(Decision::MarkStuck(pid)),
            (StopStep::Killed(_), None) | (StopStep::FinishKilled(_), _) => {
                (now >= stop.deadline).then_some(Decision::AbandonCommand)
            }
        }
    }

    /// Whether `unit` may start in this phase. In a shutdown only `logd` may, so that the lines of the units that stop
    /// are kept.
    pub(crate) fn phase_allows_start(&self, unit: &Unit) -> bool {
        matches!(self.phase, NodePhase::Running) || (unit.last && self.phase.stops_units())
    }

    /// Whether all conditions for a start hold: the `needs` and `binds` are satisfied, the `wants` have settled, and
    /// all units that are bound to this one are down.
    fn may_start(&self, id: UnitId, unit: &Unit, runtime: &UnitRuntime) -> bool {
        unit.needs.iter().all(|need| self.met(unit, need))
            && unit.binds.iter().all(|bind| self.is_available(*bind))
            && !self.waits_for_wants(unit, runtime)
            && self.dependency_index.bound(id).iter().all(|bound| self.runtime(*bound).is_none_or(UnitRuntime::down))
    }

    /// Whether the unit must still wait for some of its `wants`.
    pub(crate) fn waits_for_wants(&self, unit: &Unit, runtime: &UnitRuntime) -> bool {
        !runtime.wants_over && !unit.wants.iter().all(|want| self.settled(*want))
    }

    /// Whether a need of `unit` is satisfied.
    pub(crate) fn met(&self, unit: &Unit, need: &Need) -> bool {
        self.is_available(need.unit)
            || (need.optional && self.runtime(need.unit).is_none_or(UnitRuntime::absent))
            || (unit.schedule.is_none() && self.has_run_once(need.unit))
    }

    /// The `needs` and `binds` that keep `unit` from starting.
    pub(crate) fn missing_dependencies(&self, unit: &Unit) -> impl Iterator<Item = UnitId> {
        let needs = unit.needs.iter().filter(|need| !self.met(unit, need)).map(|need| need.unit);
        needs.chain(unit.binds.iter().copied().filter(|bind| !self.is_available(*bind)))
    }

    /// Whether the unit is a job with `run-at-start` that has succeeded once. A later run, or its failure, must not
    /// keep a service from restarting. Another job still waits for the result of the latest run.
    fn has_run_once(&self, id: UnitId) -> bool {
        self.unit(id).is_some_and(|unit| unit.run_at_start)
            && self.runtime(id).is_some_and(|runtime| runtime.history.milestones.ready.is_some())
    }

    /// Whether the unit waits for another unit that is down. A job whose run is in progress or requested does not count
    /// as down.
    pub(crate) fn is_blocked(&self, unit: &Unit, runtime: &UnitRuntime) -> bool {
        let is_running_job = |id: UnitId| {
            self.unit(id).is_some_and(|other| other.schedule.is_some())
                && self.runtime(id).is_some_and(|other| !other.settled() || other.restart_pending)
        };
        runtime.state == State::Waiting && !self.missing_dependencies(unit).all(is_running_job)
    }

    /// Whether the unit is ready or done, and does not have to stop.
    pub(crate) fn is_available(&self, id: UnitId) -> bool {
        self.runtime(id).is_some_and(UnitRuntime::satisfied) && !self.must_leave(id)
    }

    /// Whether the state of the unit will not change by itself.
    pub(crate) fn settled(&self, id: UnitId) -> bool {
        self.runtime(id).is_none_or(UnitRuntime::settled)
    }

    fn apply(&mut self, now: Time, id: UnitId, step: Decision) {
        let signal_was_refused = self.signal_was_refused;
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        if runtime.state == State::Done && unit.schedule.is_some() && !runtime.restart_pending {
            // The job leaves `done` because a unit that it binds to stops. It must not run again before its next
            // scheduled time.
            runtime.wanted = false;
        }

        match step {
            Decision::TurnOff => runtime.enter(State::Off, now),
            Decision::Wait => {
                runtime.restart_pending = false;
                runtime.enter(State::Waiting, now);
            }
            Decision::RunProbe => {
                runtime.probing = Probing::Asked;
                self.queue.push_back(Action::Spawn { unit: id, role: Role::Probe });
            }
            Decision::KillProbe => self.kill_probe(id),
            Decision::GiveUpWants if !unit.main => runtime.wants_over = true,
            Decision::GiveUpWants => {
                self.log(Level::Warning, messages::command_gives_up(self.waits_for(id)));
                if let Some(runtime) = self.runtimes.touch(id) {
                    runtime.wants_over = true;
                }
            }
            Decision::LogSlowSetUp => {
                runtime.slow = true;
                self.log(Level::Info, messages::command_waits(self.waits_for(id)));
            }
            Decision::LogSlowStart => {
                runtime.slow = true;
                let text = messages::slow(unit, now.since(runtime.last_start));
                self.log(Level::Info, text);
            }
            Decision::Skip => {
                let why = runtime.skip.take().unwrap_or_default();
                runtime.enter(State::Skipped(why), now);
            }
            Decision::Forget => {
                runtime.forgotten = true;
                self.queue.push_back(Action::Forget { unit: id });
            }
            Decision::Start => {
                let deadline = unit.start_timeout.map(|limit| now + limit);
                runtime.enter(State::Starting { pid: None, deadline }, now);
                runtime.starts = runtime.starts.saturating_add(1);
                runtime.last_start = now;
                runtime.ready_after = None;
                runtime.exec_error = None;
                runtime.slow = false;
                runtime.status = None;
                runtime.stop_failed = None;
                runtime.foreign_notice_logged = false;
                runtime.other_ready = None;
                Machine::reset_probing(runtime);
                runtime.stale = false;
                runtime.stop_settings = None;
                runtime.watchdog = Watchdog::new(unit.watchdog);
                runtime.group = None;
                runtime.reloading = Reloading::No;
                runtime.stopping_deadline = None;
                runtime.background = false;
                self.queue.push_back(Action::Spawn { unit: id, role: Role::Main });
            }
            Decision::Reloaded => self.reloaded(now, id),
            Decision::Stop(failure) => self.begin_stop(now, id, failure),
            Decision::SignalEarly => self.signal_early(id),
            Decision::Terminate => self.terminate(now, id),
            Decision::Kill => self.kill(now, id),
            Decision::FindLeftovers => self.find_leftovers(id),
            Decision::MarkStuck(pid) => {
                let text = messages::stuck(&unit.name, pid, signal_was_refused);
                let after_stop = runtime.take_after_stop();
                let kills_cgroup = unit.kills_cgroup();
                runtime.enter(State::Stuck { pid, after_stop }, now);
                self.log(Level::Error, text);
                if kills_cgroup {
                    self.queue.push_back(Action::KillCgroup { unit: id });
                }
            }
            Decision::AbandonCommand => {
                if runtime.stop_pid().is_some() {
                    self.stop_failed(id, messages::TOO_LONG.to_owned());
                }
                self.stop_leftovers(now, id);
            }
        }
    }

    /// Begins to stop a unit: starts its `stop` command, or sends the stop signal. `failure` is the cause, if it
    /// failed.
    fn begin_stop(&mut self, now: Time, id: UnitId, failure: Option<DownReason>) {
        let phase = self.phase;
        let because = self.why_stop(id, failure.as_ref()).unwrap_or_default();
        let overtaken = if phase.stops_units() { self.stopping_before(id).next() } else { None };
        let Some((unit, runtime)) = self.unit(id).zip(self.runtime(id)) else { return };

        let text = match &failure {
            Some(why) => Some((Level::Warning, messages::stopping_failed(unit, why))),
            None if unit.main || unit.last => None,
            None => match overtaken.and_then(|other| self.unit(other)) {
                Some(other) => Some((Level::Warning, messages::stopping_beside(unit, other))),
                None => Some((Level::Info, messages::stopping(unit))),
            },
        };

        let main = runtime.main_pid();
        // After a missed watchdog the unit gets no `stop` command, but SIGABRT: the core dump shows what it was doing.
        let missed_watchdog = matches!(failure, Some(DownReason::Watchdog(_)));
        let runs_stop_command = runtime.stop_command(unit).is_some() && !phase.forced() && !missed_watchdog;
        let step = if runs_stop_command { StopStep::Command(None) } else { StopStep::Signalled(None) };
        let timeout = if runs_stop_command && main.is_some() {
            self.stop_command_timeout(now, id)
        } else {
            self.stop_step_timeout(now, id)
        };
        let deadline = now + timeout;

        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        let policy = if unit.restart == Restart::Never { Policy::Fail } else { Policy::Retry };
        let after_stop = failure.map(|why| AfterStop { policy, why });
        let background = runtime.background;
        let stop = Stop { main, step, deadline, after_stop, ..Stop::default() };
        runtime.enter_because(State::Stopping(stop), now, &because);
        if let Some((level, text)) = text {
            self.log(level, text);
        }

        match (runs_stop_command, main) {
            (true, _) => self.queue.push_back(Action::Spawn { unit: id, role: Role::Stop }),
            (false, Some(pid)) if missed_watchdog => self.signal_and_continue(Target::Process(pid), Signal::ABRT),
            (false, Some(pid)) => self.signal_stop(now, id, pid),
            (false, None) if background => self.stop_background(now, id),
            (false, None) => self.finish_stop(now, id),
        }
    }

    /// Sends the stop signal, unless the process has had it. The `stop-timeout` begins now, however long the `stop`
    /// command took.
    pub(crate) fn signal_stop(&mut self, now: Time, id: UnitId, pid: Pid) {
        let timeout = self.stop_step_timeout(now, id);
        let Some((_, UnitRuntime { state: State::Stopping(stop), .. })) = self.unit_mut(id) else { return };
        stop.deadline = now + timeout;
        stop.terminated = false;
        if !stop.signalled_early {
            self.send_stop_signal(id, pid);
        }
    }

    /// Sends the stop signal to the main process `pid`, and to its group if `kill` covers that.
    pub(super) fn send_stop_signal(&mut self, id: UnitId, pid: Pid) {
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        let target = runtime.target(unit, pid);
        let signal = runtime.stop_signal(unit);
        if let State::Stopping(stop) = &mut runtime.state {
            stop.group_signalled = !matches!(target, Target::Process(_));
        }
        self.signal_and_continue(target, signal);
    }

    /// Sends `signal`, then SIGCONT, because a stopped process handles no other signal.
    pub(super) fn signal_and_continue(&mut self, target: Target, signal: Signal) {
        for signal in [signal, Signal::CONT] {
            self.queue.push_back(Action::Signal { target, signal });
        }
    }

    /// Handles a step of a stop that took too long: sends SIGKILL. If the step was the `stop` command, only that is
    /// killed, and the main process gets the stop signal.
    fn kill(&mut self, now: Time, id: UnitId) {
        let forced = self.phase.forced();
        let in_shutdown = !matches!(self.phase, NodePhase::Running);
        let limit = if forced { FORCED_KILL_TIMEOUT } else { self.time_limit(now, id, KILL_TIMEOUT) };
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        let group_was_signalled = runtime.group_was_signalled(unit);
        let State::Stopping(stop) = &mut runtime.state else { return };

        let (next, command) = match (stop.step, stop.main) {
            (StopStep::Command(Some(command)), Some(main)) if !forced => {
                stop.step = StopStep::Signalled(Some(command));
                if !stop.terminated {
                    let text = messages::stop_command_failed(unit, messages::TOO_LONG);
                    self.log(Level::Warning, text);
                }
                self.queue.push_back(Action::Signal { target: Target::Group(command), signal: Signal::KILL });
                return self.signal_stop(now, id, main);
            }
            (StopStep::Command(pid) | StopStep::Signalled(pid) | StopStep::Killed(pid), _) => {
                (StopStep::Killed(pid), pid)
            }
            (StopStep::GroupLeftovers { group, .. }, _) => return self.kill_leftovers(now, id, group),
            (StopStep::Finish(Some(pid)) | StopStep::FinishKilled(pid), _) => (StopStep::FinishKilled(pid), Some(pid)),
            (StopStep::Finish(None), _) => return,
        };

        stop.step = next;
        stop.deadline = now + limit;
        // Allow another extension of the deadline: the node may be suspended again.
        runtime.deadline_extended = false;
        let main = stop.main;

        // If the process group did not get the stop signal before, only the main process is killed now.
        let target = |pid| match &unit.supervisor {
            Some(rules) if rules.kills_group && runtime.group.is_none() => Target::Group(pid),
            _ if group_was_signalled || forced => runtime.target(unit, pid),
            _ => Target::Process(pid),
        };
        let targets = [main.map(target), command.map(Target::Group)];

        let kills_cgroup = unit.kills_cgroup();
        let kills_group = unit.kill != Kill::Main && !unit.main;
        // The process group to scan for leftover processes, if any of them may still lack the stop signal.
        let group = match main {
            Some(pid) if kills_cgroup || (kills_group && !group_was_signalled) => Some(runtime.group.unwrap_or(pid)),
            _ => None,
        };
        let scope = if group_was_signalled { SignalScope::Others } else { SignalScope::All };
        if let State::Stopping(stop) = &mut runtime.state {
            // The scan below sends the stop signal to the rest of the group.
            stop.group_signalled |= group.is_some();
        }

        let text = match next {
            StopStep::FinishKilled(_) => messages::killing_finish(unit, forced),
            _ => messages::killing(&unit.name, now.since(runtime.since), forced),
        };
        // supervisord exits with 0 even if it had to kill a program.
        let is_failure = in_shutdown && unit.supervisor.is_none();
        self.killed |= is_failure;
        self.log(Level::Warning, text);

        for target in targets.into_iter().flatten() {
            self.queue.push_back(Action::Signal { target, signal: Signal::KILL });
        }
        if kills_cgroup && forced {
            self.queue.push_back(Action::KillCgroup { unit: id });
        } else if !forced && let Some(group) = group {
            // Do not wait for the exit of the main process: if it is in uninterruptible sleep, that may never come.
            self.queue.push_back(Action::FindLeftovers { unit: id, group, scope });
        }
    }

    /// Kills everything that is left in the unit's cgroup, unless its `stop` command is not reaped yet.
    pub(crate) fn kill_cgroup(&mut self, id: UnitId) {
        let has_no_stop_command = self.runtime(id).is_none_or(|runtime| runtime.stop_pid().is_none());
        if self.unit(id).is_some_and(Unit::kills_cgroup) && has_no_stop_command {
            self.queue.push_back(Action::KillCgroup { unit: id });
        }
    }

    /// The time at which the unit must be evaluated again. A deadline that would have no effect is left out.
    pub(crate) fn unit_deadline(&self, id: UnitId, runtime: &UnitRuntime, unit: &Unit) -> Option<Time> {
        let running = matches!(self.phase, NodePhase::Running);
        match &runtime.state {
            State::Waiting if !running || !self.waits_for_wants(unit, runtime) => None,
            State::Waiting if unit.main && runtime.slow => self.command_deadline(runtime),
            State::Waiting => Some(runtime.wanted_since + WANTS_TIMEOUT),
            State::Backoff { until, .. } => self.phase_allows_start(unit).then_some(*until),
            // The process is not forked yet: a deadline would have no effect.
            State::Starting { pid: None, .. }
            | State::Stopping(Stop { step: StopStep::Command(None) | StopStep::Finish(None), .. }) => None,
            State::Starting { .. } | State::Up { .. } | State::Done
                if self.phase.stops_units() && self.must_leave(id) =>
            {
                self.shutdown_stop_time(id)
            }
            // No deadline: the unit has to stop, and waits until the units that are bound to it are down. After a
            // reload, a unit that is up may be bound to one that is not up yet.
            State::Starting { .. } | State::Up { .. } if !running || self.must_leave(id) => None,
            State::Starting { pid: Some(_), deadline } => {
                deadline.iter().copied().chain(runtime.watchdog.until).chain(runtime.slow_at(unit)).min()
            }
            State::Up { .. } => runtime.watchdog.until.into_iter().chain(runtime.notice_deadline()).min(),
            State::Stopping(stop) => {
                let next_poll = match stop.step {
                    StopStep::GroupLeftovers { next_poll, .. } => Some(next_poll),
                    _ => None,
                };
                let times =
                    [Some(stop.deadline), next_poll, self.early_signal_time(id, stop), self.term_time(id, stop)];
                times.into_iter().flatten().min()
            }
            State::Off | State::Skipped(_) | State::Done | State::Stuck { .. } | State::Failed(_) => None,
        }
    }
}

impl UnitRuntime {
    /// The failure for which a unit that is up must be stopped, if there is one.
    fn failure_while_up(&self, unit: &Unit, now: Time) -> Option<DownReason> {
        if let Some(why) = self.watchdog.expired(now) {
            return Some(why);
        }
        match (self.stopping_deadline, &unit.health) {
            (Some(until), _) if now >= until => Some(DownReason::Lingered(unit.stop_timeout)),
            (None, Some(health)) if self.failed_probes >= health.fails => Some(DownReason::Unhealthy(health.fails)),
            _ => None,
        }
    }

    /// When to log that the start takes long; `None` if that was logged, if the unit has a `start-timeout`, or if it is
    /// ready as soon as it is executed.
    fn slow_at(&self, unit: &Unit) -> Option<Time> {
        let may_take_long = unit.kind == Kind::Oneshot || unit.ready != Ready::Exec;
        (may_take_long && !self.slow && unit.start_timeout.is_none()).then(|| self.last_start + SLOW_START_THRESHOLD)
    }

    /// The target of the signals that stop `unit`. `pid` is its main process.
    pub(crate) fn target(&self, unit: &Unit, pid: Pid) -> Target {
        match (unit.kill, self.group) {
            (Kill::Main, _) => Target::Process(pid),
            (Kill::Cgroup | Kill::Group, Some(group)) => Target::Joined { pid, group },
            (Kill::Cgroup | Kill::Group, None) => Target::Group(pid),
        }
    }
}
