//! Handles the exit of a process, and decides the next state of its unit.

use std::borrow::Cow;
use std::time::Duration;

use super::Machine;
use super::backoff::{MIN_SUCCESSFUL_RUN, RECOVERED_AFTER};
use super::restart_policy::{is_resource_shortage, needs_operator, policy};
use super::shutdown::NodePhase;
use super::state::{AfterStop, DownReason, Policy, State, Stop, StopStep, UnitRuntime, status};
use crate::unit::event::{Action, Errno, ExitReason, Goal, Level, Pid, Role, SignalScope, SpawnError};
use crate::unit::table::give_up::{GiveUp, GiveUpAction, IN_A_ROW};
use crate::unit::{Backoff, Kill, Kind, UnitId, messages};
use base::{Signal, Time};

/// The exit status of a shell for a command that exists, but cannot be started.
pub const CANNOT_EXECUTE: u8 = 126;

impl SpawnError {
    /// The exit status of a shell after this failure: 126 for EACCES and ENOEXEC, otherwise 127.
    pub fn shell_status(&self) -> u8 {
        if matches!(self.errno, Errno(libc::EACCES | libc::ENOEXEC)) { CANNOT_EXECUTE } else { 127 }
    }
}

impl UnitRuntime {
    /// Takes the restart policy and the reason that apply once the stop completes. `None` unless the unit is stopping
    /// because it failed or exited by itself.
    pub fn take_after_stop(&mut self) -> Option<AfterStop> {
        match &mut self.state {
            State::Stopping(Stop { after_stop, .. }) | State::Stuck { after_stop, .. } => after_stop.take(),
            _ => None,
        }
    }
}

impl Machine {
    /// Handles the exit of a process according to its unit and its role.
    pub(crate) fn exited(&mut self, now: Time, pid: Pid, how: ExitReason) {
        self.phase.child_ended();
        let owner = self.owner(pid);
        self.remove_process(pid);
        match owner {
            Some((id, Role::Main)) => self.main_ended(now, id, pid, how),
            Some((id, Role::Stop)) => self.stop_ended(now, id, pid, how),
            Some((id, Role::Finish)) => self.finish_ended(now, id, pid, how),
            Some((id, Role::Probe)) => self.probe_ended(now, id, how),
            // An orphan: it only had to be reaped.
            None => {}
        }
        if let Some((id, _)) = owner {
            self.record_group(id);
        }
    }

    /// Handles a failed exec. The exit of the process is a separate event.
    pub(crate) fn exec_failed(&mut self, pid: Pid, error: SpawnError) {
        let Some((id, role)) = self.owner(pid) else { return };
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        runtime.command_error_logged |= matches!(role, Role::Stop | Role::Finish);
        let unit = if role == Role::Main { Cow::Borrowed(unit) } else { runtime.as_started(unit) };
        let unit = &*unit;

        match role {
            Role::Main => runtime.exec_error = Some(error),
            Role::Stop => {
                let cause = messages::not_run(unit, role, &error);
                let text = messages::stop_command_failed(unit, &cause);
                self.stop_failed(id, cause);
                self.log(Level::Warning, text);
            }
            Role::Probe => self.probe_exec_failed(id, error),
            Role::Finish => {
                let text = messages::finish_failed(unit, &messages::not_run(unit, role, &error));
                self.log(Level::Warning, text);
            }
        }
    }

    /// Handles a failed fork of a unit's main process.
    pub(crate) fn fork_failed(&mut self, now: Time, id: UnitId, errno: Errno) {
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        if !matches!(runtime.state, State::Starting { pid: None, .. }) {
            return;
        }
        // `startretries` limits the attempts of a program of a `supervisord.conf`.
        if !errno.is_lasting() || unit.supervisor.is_some() {
            return self.retry(now, id, DownReason::Fork(errno));
        }

        let is_main = unit.main;
        self.enter_next_state(now, id, Policy::Fail, DownReason::Fork(errno));
        if is_main && matches!(self.phase, NodePhase::Running) {
            self.main_status = Some(CANNOT_EXECUTE);
            self.shut_down(now, self.options.goal);
        }
    }

    /// Handles a failed fork of a `stop` command.
    pub(crate) fn stop_fork_failed(&mut self, now: Time, id: UnitId, errno: Errno) {
        let Some((unit, _)) = self.unit_mut(id) else { return };
        let cause = messages::cause(unit, &DownReason::Fork(errno));
        let text = messages::stop_command_failed(unit, &cause);
        self.stop_failed(id, cause);
        self.log(Level::Warning, text);
        self.after_stop_command(now, id, None);
    }

    /// Records a failed `stop` command, but only for a unit without a main process, where the command is the whole
    /// stop. Otherwise the stop signal still ends the main process.
    pub(crate) fn stop_failed(&mut self, id: UnitId, cause: String) {
        if let Some((unit, runtime)) = self.unit_mut(id)
            && (unit.kind == Kind::Oneshot
                || matches!(runtime.state, State::Stopping(Stop { main: None, ended: None, .. })))
        {
            runtime.stop_failed.get_or_insert(cause);
        }
    }

    /// Handles the exit of a unit's main process.
    fn main_ended(&mut self, now: Time, id: UnitId, pid: Pid, how: ExitReason) {
        let forced = self.phase.forced();
        let stops_units = self.phase.stops_units();
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        let main = unit.main;
        let sets_status = unit.supervisor.as_ref().is_some_and(|rules| rules.sets_status);

        if unit.supervisor.is_some() {
            runtime.history.previous_exit = runtime.last_exit;
        }
        runtime.last_exit = Some(how);
        let exec_error = runtime.exec_error.take();

        let was_running = matches!(runtime.state, State::Starting { .. } | State::Up { .. });
        // The main process exited with status 0, and no stop was in progress.
        let exited_cleanly =
            how == ExitReason::Code(0) && was_running && runtime.stopping_deadline.is_none() && !forced;
        let may_have_daemonized = exited_cleanly && unit.kind == Kind::Service && !unit.last && !unit.is_foreground;
        let keeps_tasks = unit.keeps_tasks && was_running && matches!(how, ExitReason::Code(_)) && !forced;

        // Whether leftover processes must be handled. `kill = "main"` ignores them, unless the service may have
        // daemonized: then its daemon is searched for among them. A failed exec leaves none.
        let follows_others = match unit.supervisor {
            Some(_) => unit.kill == Kill::Cgroup,
            None => unit.kill != Kill::Main || may_have_daemonized,
        };
        // A shell dies of the stop signal at once, so a shutdown waits for the server behind it. What the command leaves
        // behind at any other end is left to the sweep.
        let is_stopped_command =
            main && stops_units && matches!(runtime.state, State::Stopping(Stop { step: StopStep::Signalled(_), .. }));
        let handles_leftovers = follows_others && (!main || is_stopped_command) && !keeps_tasks && exec_error.is_none();
        let kills_at_once = handles_leftovers && (forced || matches!(runtime.state, State::Stuck { .. }));

        let scope = if main || runtime.group_was_signalled(unit) { SignalScope::Others } else { SignalScope::All };
        let target = runtime.target(unit, pid);
        let group = runtime.group.take().unwrap_or(pid);
        let leftovers = (handles_leftovers && !kills_at_once).then_some((group, scope));

        if main {
            self.main_status = Some(exec_error.as_ref().map_or(status(how), SpawnError::shell_status));
        }
        if kills_at_once {
            self.queue.push_back(Action::Signal { target, signal: Signal::KILL });
            self.kill_cgroup(id);
        }

        match self.runtime(id).map(|runtime| runtime.state.clone()) {
            Some(State::Starting { .. }) => match exec_error {
                Some(error) => self.enter_next_state(now, id, Policy::Retry, DownReason::Exec(error)),
                None => self.ended_by_policy(now, id, how, false, leftovers.map(|(group, _)| group)),
            },
            Some(State::Up { .. }) => self.ended_by_policy(now, id, how, true, leftovers.map(|(group, _)| group)),
            Some(State::Stuck { after_stop, .. }) => {
                if !self.begin_finish(now, id, how, after_stop) {
                    self.finish_stop(now, id);
                }
            }
            Some(State::Stopping(_)) => {
                if let ExitReason::Code(code @ 1..) = how
                    && sets_status
                    && self.phase.stops_units()
                {
                    self.cause_status.get_or_insert(code);
                }
                self.main_stopped(now, id, exec_error.is_none().then_some(how), leftovers);
            }
            // These states have no main process.
            Some(
                State::Off
                | State::Skipped(_)
                | State::Waiting
                | State::Backoff { .. }
                | State::Done
                | State::Failed(_),
            )
            | None => {}
        }

        if main && matches!(self.phase, NodePhase::Running) {
            let goal = self.options.goal;
            self.shut_down(now, goal);
        }
    }

    /// Applies the restart policy after the main process exited by itself. `leftovers`: the process group that may
    /// contain leftover processes.
    fn ended_by_policy(&mut self, now: Time, id: UnitId, how: ExitReason, was_ready: bool, leftovers: Option<Pid>) {
        let Some(unit) = self.unit(id) else { return };
        let policy = policy(unit, how, was_ready);
        let why = if was_ready { DownReason::Ended(how) } else { DownReason::EarlyEnd(how) };
        // As in supervisord, an exit within `startsecs` is a failed start, and is retried whatever the policy says.
        let (policy, why) = match unit.supervisor.as_ref().map(|rules| rules.start_time) {
            Some(start_time) if let Some((_, runtime)) = self.unit_mut(id) => {
                if was_ready && now.since(runtime.last_start) >= start_time {
                    runtime.failures = 0;
                    runtime.history.failed_starts = 0;
                    (policy, why)
                } else {
                    (Policy::Retry, DownReason::EarlyEnd(how))
                }
            }
            _ => (policy, why),
        };

        if let Some(group) = leftovers {
            self.exited_with_leftovers(now, id, group, how, AfterStop { policy, why });
        } else if !self.begin_finish(now, id, how, Some(AfterStop { policy, why: why.clone() })) {
            self.enter_next_state(now, id, policy, why);
        }
    }

    /// All processes of the unit have exited: enters the next state, by `policy` if the unit is still wanted.
    pub(crate) fn enter_next_state(&mut self, now: Time, id: UnitId, policy: Policy, why: DownReason) {
        let start_blocked = self.unit(id).is_some_and(|unit| !self.phase_allows_start(unit));
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        if policy == Policy::Done && unit.schedule.is_some() {
            runtime.history.last_success = Some(now);
        }

        // A unit with a `stop` command always enters `done` first: the effects of its start must be undone.
        let must_be_undone = policy == Policy::Done && runtime.stop_command(unit).is_some();
        let must_stay_down = !runtime.wanted || start_blocked || runtime.skip.is_some();
        if must_stay_down && !must_be_undone {
            runtime.restart_pending = false;
            runtime.enter(State::Off, now);
        } else if unit.main {
            // The exit of the main command shuts the node down. Only a failed start is logged: any other exit shows in
            // the node's exit status.
            let failure = match why {
                DownReason::Exec(_) | DownReason::Fork(_) => Some(messages::main_not_started(unit, &why)),
                _ => None,
            };
            runtime.wanted = false;
            let because = messages::cause(unit, &why);
            runtime.enter_because(State::Failed(why), now, &because);
            if let Some(text) = failure {
                self.log(Level::Error, text);
            }
        } else if runtime.restart_pending && !must_be_undone {
            runtime.restart_pending = false;
            runtime.enter(State::Waiting, now);
        } else {
            match policy {
                Policy::Retry => self.retry(now, id, why),
                Policy::Done => {
                    let text = messages::done(unit, now.since(runtime.last_start));
                    if unit.kind == Kind::Oneshot {
                        runtime.ready_after = Some(now.since(runtime.last_start));
                    } else {
                        runtime.background = false;
                    }

                    runtime.failures = 0;
                    if unit.give_up.is_some_and(|rule| rule.within == IN_A_ROW) {
                        runtime.failed.forget();
                    }
                    runtime.enter(State::Done, now);
                    self.log(Level::Info, text);
                }
                Policy::Fail => {
                    let permanent =
                        matches!(&why, DownReason::Ended(how) | DownReason::EarlyEnd(how) if unit.permanent(*how));
                    match unit.give_up {
                        _ if permanent => {}
                        Some(rule) if unit.counts_failed_runs() => {
                            if runtime.failed.count(now, &rule) {
                                return self.give_up(now, id, rule, why);
                            }
                        }
                        // With `restart = "never"` there is no second failure, so the first one counts as the limit.
                        Some(rule) if rule.then != GiveUpAction::Stay => {
                            return self.give_up(now, id, GiveUp { after: 1, ..rule }, why);
                        }
                        Some(_) | None => {}
                    }
                    // A permanent exit is no error for a program of a supervisord.conf: its expected `exitcodes` become
                    // `permanent-exit` if 0 is not among them.
                    let level = if permanent && unit.supervisor.is_some() { Level::Info } else { Level::Error };
                    let text = messages::failed(unit, &why);
                    let because = messages::cause(unit, &why);
                    runtime.enter_because(State::Failed(why), now, &because);
                    self.log(level, text);
                }
            }
        }
    }

    /// Enters `backoff` after a failure, or `off` if the unit is not wanted any more. Gives up if it failed too often.
    pub(crate) fn retry(&mut self, now: Time, id: UnitId, why: DownReason) {
        let seed = self.options.seed;
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        if !runtime.wanted {
            runtime.enter(State::Off, now);
            return;
        }

        if let Some(rule) = unit.give_up
            && !is_resource_shortage(&why)
            && runtime.failed.count(now, &rule)
        {
            return self.give_up(now, id, rule, why);
        }
        if let Some(retries) = unit.supervisor.as_ref().map(|rules| rules.start_retries) {
            return self.retry_as_supervisor(now, id, retries, why);
        }

        let uptime = match why {
            DownReason::Ended(_) | DownReason::Watchdog(_) | DownReason::Lingered(_) | DownReason::Unhealthy(_) => {
                runtime.ready_after.map_or(Duration::ZERO, |after| now.since(runtime.last_start + after))
            }
            DownReason::EarlyEnd(_)
            | DownReason::Fork(_)
            | DownReason::Exec(_)
            | DownReason::StartTimeout(_)
            | DownReason::GaveUp { .. } => Duration::ZERO,
        };

        // With a `finish` command the main process exited when the unit entered `stopping`, not now.
        let ended = if matches!(runtime.state, State::Stopping(_)) { runtime.since } else { now };
        let run_time = ended.since(runtime.last_start);
        let success = match why {
            // `Lost`: the exit status is unknown. That is not a failure of the unit.
            DownReason::Ended(how)
                if (unit.succeeded(how) || how == ExitReason::Lost) && run_time >= MIN_SUCCESSFUL_RUN =>
            {
                Some(how)
            }
            _ => None,
        };

        if success.is_some() || uptime >= RECOVERED_AFTER.max(runtime.delay.saturating_mul(2)) {
            runtime.failures = 0;
        }
        let failures = runtime.failures.saturating_add(1);
        runtime.failures = if success.is_some() { 0 } else { failures };

        runtime.delay = match why {
            // The first exit of a unit that was up restarts it at once, unless `backoff` is set.
            DownReason::Ended(_) | DownReason::Watchdog(_) | DownReason::Lingered(_) | DownReason::Unhealthy(_)
                if failures == 1 && unit.backoff == Backoff::default() =>
            {
                Duration::ZERO
            }
            // `logd` restarts fast because other units wait for it. If its program is missing, a fast restart does not
            // help.
            DownReason::Exec(ref error) if needs_operator(error) && unit.last => Backoff::default().cap,
            DownReason::Exec(ref error) if needs_operator(error) => unit.backoff.cap,
            _ => unit.backoff.delay(failures, seed, &unit.name),
        };

        // The delay counts from the last start, so a unit that ran for long starts again at once.
        let until = (runtime.last_start + runtime.delay).max(now);
        let (level, text) = match success {
            Some(how) => (Level::Info, messages::again(unit, how, run_time, until.since(now))),
            None => (Level::Warning, messages::retrying(unit, &why, until.since(now))),
        };
        let because = messages::cause(unit, &why);
        runtime.enter_because(State::Backoff { until, why }, now, &because);
        self.log(level, text);
    }

    /// Enters `failed`. If the unit's `give-up` requires that, the node shuts down, too.
    pub(super) fn give_up(&mut self, now: Time, id: UnitId, rule: GiveUp, last: DownReason) {
        let goal = self.options.goal;
        let Some((unit, runtime)) = self.unit_mut(id) else { return };

        let why = DownReason::GaveUp { after: rule.after, within: rule.within, last: Box::new(last) };
        let text = messages::gave_up(unit, &why, rule.then);
        if unit.counts_failed_runs() {
            runtime.failed.forget();
        }

        // Giving up is a failure, even after an exit status of 0.
        let failure_status = match runtime.last_exit.map(status) {
            None | Some(0) => 1,
            Some(code) => code,
        };
        let because = messages::cause(unit, &why);
        runtime.enter_because(State::Failed(why), now, &because);
        self.log(Level::Error, text);

        let goal = match rule.then {
            GiveUpAction::Stay => return,
            // A container cannot reboot the machine, so it only exits.
            GiveUpAction::Reboot if goal != Goal::Exit => Goal::Reboot,
            GiveUpAction::Shutdown | GiveUpAction::Reboot => goal,
        };
        if matches!(self.phase, NodePhase::Running) {
            self.cause_status = Some(failure_status);
            self.shut_down(now, goal);
        }
    }

    /// Handles the exit of the main process during a stop. `how`: `None` if exec failed. `left`: the process group that
    /// may contain leftover processes, and which of them still need the stop signal.
    fn main_stopped(&mut self, now: Time, id: UnitId, how: Option<ExitReason>, left: Option<(Pid, SignalScope)>) {
        let Some((_, runtime)) = self.unit_mut(id) else { return };
        let State::Stopping(stop) = &mut runtime.state else { return };
        stop.main = None;
        stop.ended = how;
        stop.left = left;
        match stop.step {
            // The stop command still runs, or is not reaped yet.
            StopStep::Command(_) | StopStep::Killed(Some(_)) => {}
            StopStep::Signalled(Some(_)) if left.is_none() => {}
            StopStep::Signalled(_) => self.stop_leftovers(now, id),
            StopStep::Killed(None) => self.stop_leftovers_after_kill(now, id),
            // In these steps the main process has exited before.
            StopStep::GroupLeftovers { .. } | StopStep::Finish(_) | StopStep::FinishKilled(_) => {}
        }
    }

    /// Handles the exit of the `stop` command.
    fn stop_ended(&mut self, now: Time, id: UnitId, pid: Pid, how: ExitReason) {
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        // A command that timed out was already logged at its timeout.
        let has_timed_out = matches!(
            runtime.state,
            State::Stopping(Stop { step: StopStep::Signalled(Some(_)) | StopStep::GroupLeftovers { .. }, .. })
        );
        let already_logged = std::mem::take(&mut runtime.command_error_logged) || has_timed_out;
        if how != ExitReason::Code(0) {
            let cause = format!("it {}", messages::describe_exit(how));
            let text = messages::stop_command_failed(unit, &cause);
            self.stop_failed(id, cause);
            if !already_logged {
                self.log(Level::Warning, text);
            }
        }
        self.after_stop_command(now, id, Some(pid));
    }

    /// Continues the stop after the `stop` command. `command`: its pid, if it was created. Processes that the command
    /// has left behind belong to the unit, too.
    fn after_stop_command(&mut self, now: Time, id: UnitId, command: Option<Pid>) {
        let timeout = self.stop_step_timeout(now, id);
        let forced = self.phase.forced();
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        let kills_cgroup = unit.kills_cgroup();
        let State::Stopping(stop) = &mut runtime.state else { return };
        let in_time = matches!(stop.step, StopStep::Command(_));

        stop.step = match stop.step {
            StopStep::Command(_) | StopStep::Signalled(_) => StopStep::Signalled(None),
            StopStep::Killed(_) => StopStep::Killed(None),
            StopStep::GroupLeftovers { group, next_poll, scope, killed, .. } => {
                stop.step = StopStep::GroupLeftovers { group, next_poll, command: None, scope, killed };
                return;
            }
            StopStep::Finish(_) | StopStep::FinishKilled(_) => return,
        };

        match stop.main {
            None if forced => {
                self.kill_cgroup(id);
                self.all_exited(now, id);
            }
            None => {
                if kills_cgroup && stop.left.is_none() {
                    stop.left = command.map(|group| (group, SignalScope::All));
                }
                if in_time {
                    stop.deadline = now + timeout;
                    self.stop_leftovers(now, id);
                } else {
                    self.stop_leftovers_after_kill(now, id);
                }
            }
            Some(pid) if in_time => self.signal_stop(now, id, pid),
            Some(_) => {}
        }
    }

    /// Completes a stop, once no process of the unit runs any more.
    pub(crate) fn finish_stop(&mut self, now: Time, id: UnitId) {
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        let after_stop = runtime.take_after_stop();
        let restarts = std::mem::take(&mut runtime.restart_pending);
        let text = messages::stopped(unit, now.since(runtime.since));
        let quiet = unit.main || unit.last;

        match after_stop {
            Some(AfterStop { policy, why })
                if (runtime.wanted && !restarts)
                    || (policy == Policy::Done && runtime.stop_command(unit).is_some()) =>
            {
                runtime.restart_pending = restarts;
                self.enter_next_state(now, id, policy, why);
            }
            Some(_) | None => {
                runtime.enter(if runtime.wanted { State::Waiting } else { State::Off }, now);
                if !quiet {
                    self.log(Level::Info, text);
                }
            }
        }
    }
}
