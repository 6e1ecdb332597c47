//! The shutdown: stops the units in reverse order, then the orphans, then the built-in units, and halts.

use std::time::Duration;

use super::state::{NEVER, State, Stop, StopStep, UnitRuntime};
use crate::control::command_shutdown::REQUESTED_GRACE;
use crate::unit::table::dependency_index::{edges, numbered};
use crate::unit::table::{DEFAULT_STOP_TIMEOUT, Kind, Unit, UnitId};
use crate::unit::{Action, Goal, Kill, Level, Machine, Pid, Role, Target, Verdict, messages};
use base::{Signal, Time};

/// The limit of every timeout in a hurried shutdown.
const HURRIED_TIMEOUT: Duration = Duration::from_secs(1);
/// The time between SIGTERM and SIGKILL for orphans. If none are left, the shutdown continues at once.
const ORPHAN_GRACE: Duration = Duration::from_secs(5);
/// How long to wait after SIGKILL to everything. A process that is still left by then is in uninterruptible sleep.
const FINAL_KILL_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest time for `logd` to write its files, within the budget.
const MAX_LOG_DRAIN: Duration = Duration::from_secs(10);
/// The step by which the deadline of `logd` is extended, as long as `logd` waits for a slow reader.
const LOGD_EXTENSION: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum NodePhase {
    #[default]
    Running,
    /// Units stop, dependents first.
    Stopping(ShutdownProgress),
    /// All units are down; orphans get `signal`. `due`: PID 1 may have inherited children since the last sweep.
    Sweeping {
        progress: ShutdownProgress,
        signal: Signal,
        due: bool,
        until: Time,
    },
    /// Only the built-in units are left. `killed`: they got SIGKILL.
    Logs {
        progress: ShutdownProgress,
        killed: bool,
        until: Time,
    },
    Halted(Goal),
}

/// The data of a shutdown that all its phases share.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct ShutdownProgress {
    pub goal: Goal,
    pub started: Time,
    /// The time at which the budget is used up; [`NEVER`] without a budget.
    pub until: Time,
    /// The container's runtime has asked for the shutdown, and ends it with SIGKILL.
    pub runtime_waits: bool,
    /// The owner does not wait: no timeout is longer than [`HURRIED_TIMEOUT`].
    pub hurried: bool,
    /// Everything is killed without waiting.
    pub forced: bool,
}

/// The role of a unit in a shutdown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ShutdownRole {
    /// It has to stop.
    Stops,
    /// It has nothing to stop, but units that it depends on may have to.
    Idle,
    /// It is down or not wanted, so the shutdown ignores it.
    Absent,
}

impl NodePhase {
    /// The data of the shutdown, if one is in progress.
    fn progress(&mut self) -> Option<&mut ShutdownProgress> {
        match self {
            NodePhase::Stopping(progress) | NodePhase::Sweeping { progress, .. } | NodePhase::Logs { progress, .. } => {
                Some(progress)
            }
            NodePhase::Running | NodePhase::Halted(_) => None,
        }
    }

    pub fn goal(&self) -> Option<Goal> {
        match self {
            NodePhase::Running => None,
            NodePhase::Stopping(progress) | NodePhase::Sweeping { progress, .. } | NodePhase::Logs { progress, .. } => {
                Some(progress.goal)
            }
            NodePhase::Halted(goal) => Some(*goal),
        }
    }

    /// Whether units are being stopped, and are waited for.
    pub fn stops_units(&self) -> bool {
        matches!(self, NodePhase::Stopping(progress) if !progress.forced)
    }

    /// The part of the phase that the next transitions of units depend on: the number of the phase, whether the
    /// shutdown is forced, and whether it is hurried.
    pub fn rank(&self) -> (u8, bool, bool) {
        match self {
            NodePhase::Running => (0, false, false),
            NodePhase::Stopping(progress) => (1, progress.forced, progress.hurried),
            NodePhase::Sweeping { progress, .. } => (2, progress.forced, false),
            NodePhase::Logs { progress, .. } => (3, progress.forced, false),
            NodePhase::Halted(_) => (4, false, false),
        }
    }

    /// Whether a shutdown was asked to end sooner than the timeouts of its units.
    pub fn is_hurried(mut self) -> bool {
        self.progress().is_some_and(|progress| progress.hurried || progress.forced)
    }

    pub fn forced(&self) -> bool {
        match self {
            NodePhase::Stopping(progress) | NodePhase::Sweeping { progress, .. } | NodePhase::Logs { progress, .. } => {
                progress.forced
            }
            NodePhase::Running | NodePhase::Halted(_) => false,
        }
    }

    /// The time at which the current phase ends at the latest.
    pub fn deadline(&self) -> Option<Time> {
        match self {
            NodePhase::Running | NodePhase::Halted(_) => None,
            NodePhase::Stopping(progress) => (!progress.forced && progress.until < NEVER).then_some(progress.until),
            NodePhase::Sweeping { until, .. } | NodePhase::Logs { until, .. } => Some(*until),
        }
    }

    /// Requests another sweep, because the children of a child that exits are reparented to PID 1.
    pub fn child_ended(&mut self) {
        if let NodePhase::Sweeping { due, .. } = self {
            *due = true;
        }
    }
}

impl Machine {
    /// Begins the shutdown: from here on no unit starts, except `logd`. A further request changes nothing, because
    /// hooks, `finish` commands and the runtime each send their own.
    pub(crate) fn shut_down(&mut self, now: Time, goal: Goal) {
        if self.phase != NodePhase::Running {
            return;
        }

        let until = self.options.budget.map_or(NEVER, |budget| now + budget);
        self.phase = NodePhase::Stopping(ShutdownProgress { goal, started: now, until, ..ShutdownProgress::default() });
        self.judge_set_up();
        self.clear_wanted();
        self.limit_running_stops(now);
        self.log(Level::Info, messages::shutting_down(goal));

        for (id, unit) in numbered(&self.table) {
            if let Some(end) = self.end_of_job_time(id) {
                self.queue.push_back(Action::Log(Level::Info, messages::awaiting_job(unit, end.since(now))));
            }
        }
    }

    /// Lifts the timeout of the units that follow the runtime, also if their stop has begun.
    pub(crate) fn leave_kill_to_runtime(&mut self, now: Time) {
        let NodePhase::Stopping(progress) = &mut self.phase else { return };
        if progress.runtime_waits || progress.hurried || progress.forced {
            return;
        }
        progress.runtime_waits = true;

        let followers: Vec<UnitId> =
            numbered(&self.table).filter(|(_, unit)| unit.follows_runtime).map(|(id, _)| id).collect();
        for id in followers {
            let until = self.end_of_budget_share(now, id);
            if let Some((_, UnitRuntime { state: State::Stopping(stop), .. })) = self.unit_mut(id)
                && matches!(stop.step, StopStep::Signalled(_) | StopStep::GroupLeftovers { killed: false, .. })
            {
                stop.deadline = stop.deadline.max(until);
            }
        }
    }

    /// Shortens all timeouts of the shutdown in progress. If they are short already, kills.
    pub(crate) fn hurry(&mut self, now: Time) {
        if let Some(progress) = self.phase.progress() {
            let text = if progress.hurried { messages::FORCED } else { messages::HURRIED };
            progress.forced |= progress.hurried;
            progress.hurried = true;

            let hurry = now + HURRIED_TIMEOUT;
            match &mut self.phase {
                NodePhase::Sweeping { until, .. } => *until = (*until).min(hurry),
                NodePhase::Logs { until, .. } => *until = (*until).min(now + FINAL_KILL_TIMEOUT),
                NodePhase::Running | NodePhase::Stopping(_) | NodePhase::Halted(_) => {}
            }

            for runtime in self.runtimes.touch_all() {
                if let State::Stopping(Stop { step, deadline, .. }) = &mut runtime.state
                    && !matches!(step, StopStep::Killed(_) | StopStep::FinishKilled(_))
                {
                    *deadline = (*deadline).min(hurry);
                }
            }
            self.log(Level::Warning, text.to_owned());
        }
    }

    /// How long a step of this unit's stop may take, if it begins now: `timeout`, but in a shutdown at most half of the
    /// remaining budget if other units stop after it. So a unit that hangs leaves time for them.
    pub(crate) fn time_limit(&self, now: Time, id: UnitId, timeout: Duration) -> Duration {
        self.limit_to_budget(now, timeout, || self.is_waited_for(id))
    }

    /// How long the `stop` command of a unit may take, if it begins now. The unit's main process always stops after it.
    pub(crate) fn stop_command_timeout(&self, now: Time, id: UnitId) -> Duration {
        self.limit_to_budget(now, self.unit(id).map_or(Duration::ZERO, |unit| unit.stop_timeout), || true)
    }

    /// Limits `timeout` in a shutdown: to [`HURRIED_TIMEOUT`] if it is hurried, or to half of the remaining budget
    /// if `others_stop_later`.
    fn limit_to_budget(&self, now: Time, timeout: Duration, others_stop_later: impl Fn() -> bool) -> Duration {
        match self.phase {
            NodePhase::Stopping(progress) if progress.hurried => timeout.min(HURRIED_TIMEOUT),
            NodePhase::Stopping(progress) if !progress.forced && progress.until < NEVER && others_stop_later() => {
                timeout.min(progress.until.since(now) / 2)
            }
            _ => timeout,
        }
    }

    /// Whether another unit stops after this one. A unit that is done may have nothing to stop, but others may stop
    /// after it.
    fn is_waited_for(&self, id: UnitId) -> bool {
        self.has_later_stop(id, |unit, runtime| match runtime.state {
            State::Done if !runtime.stops_when_done(unit) => ShutdownRole::Idle,
            _ if runtime.down() => ShutdownRole::Absent,
            _ => ShutdownRole::Stops,
        })
    }

    /// Whether a unit that this one depends on has to stop in a shutdown, directly or through idle units.
    fn has_later_stop(&self, id: UnitId, role: impl Fn(&Unit, &UnitRuntime) -> ShutdownRole) -> bool {
        if self.unit(id).is_none_or(|unit| edges(unit).next().is_none()) {
            return false;
        }

        let mut seen = vec![false; self.runtimes.len()];
        let mut next = vec![id];
        while let Some(unit) = next.pop().and_then(|id| self.unit(id)) {
            for other in edges(unit) {
                let (Some(unit), Some(runtime), Some(seen)) =
                    (self.unit(other), self.runtime(other), seen.get_mut(other.index()))
                else {
                    continue;
                };
                match role(unit, runtime) {
                    ShutdownRole::Stops => return true,
                    ShutdownRole::Idle if !*seen => {
                        *seen = true;
                        next.push(other);
                    }
                    ShutdownRole::Idle | ShutdownRole::Absent => {}
                }
            }
        }
        false
    }

    /// A warning if the budget of a shutdown is too short for the `stop-timeout` of some units. Call it before units
    /// run: otherwise the first sign is a unit that is killed too early.
    pub fn budget_warning(&self) -> Option<String> {
        let budget = self.options.budget?;
        let takes_part = |runtime: &UnitRuntime| runtime.wanted && !matches!(runtime.state, State::Skipped(_));
        let role = |unit: &Unit, runtime: &UnitRuntime| match unit.kind {
            _ if !takes_part(runtime) => ShutdownRole::Absent,
            Kind::Oneshot if unit.stop.is_none() => ShutdownRole::Idle,
            Kind::Oneshot | Kind::Service => ShutdownRole::Stops,
        };

        let mut affected: Vec<(&str, Duration)> = Vec::new();
        let mut needed = Duration::ZERO;
        for ((id, unit), runtime) in numbered(&self.table).zip(&*self.runtimes) {
            // There is no warning for a `stop-timeout` up to the default, which the table has not asked for, or for one
            // that fits into half of the budget.
            if !takes_part(runtime) || unit.stop_timeout <= DEFAULT_STOP_TIMEOUT || unit.stop_timeout <= budget / 2 {
                continue;
            }
            // [`Machine::time_limit`] grants only half of the time if other units stop afterwards.
            let budget_divisor = if self.has_later_stop(id, role) { 2 } else { 1 };
            if unit.stop_timeout > budget / budget_divisor {
                affected.push((&unit.name, unit.stop_timeout));
                needed = needed.max(unit.stop_timeout.saturating_mul(budget_divisor));
            }
        }

        (!affected.is_empty()).then(|| messages::budget_warning(&affected, budget, needed, self.options.goal))
    }

    /// How long a step of this unit's stop may take within its `stop-timeout`, if it begins now.
    pub(crate) fn stop_step_timeout(&self, now: Time, id: UnitId) -> Duration {
        let timeout = self.unit(id).map_or(Duration::ZERO, |unit| match self.phase {
            NodePhase::Stopping(progress) if unit.follows_runtime && progress.runtime_waits => Duration::MAX,
            NodePhase::Stopping(_) if unit.follows_runtime => REQUESTED_GRACE,
            _ => unit.stop_timeout,
        });
        self.time_limit(now, id, timeout)
    }

    /// Limits the deadlines of units that were already stopping when the shutdown began, as if they began to stop now.
    fn limit_running_stops(&mut self, now: Time) {
        let Some(budget) = self.options.budget else { return };
        let stops = |(id, runtime): (UnitId, &UnitRuntime)| matches!(runtime.state, State::Stopping(_)).then_some(id);
        let stopping: Vec<UnitId> = (0..=u16::MAX).map(UnitId).zip(&*self.runtimes).filter_map(stops).collect();
        for id in stopping {
            let runs_stop_command = |runtime: &UnitRuntime| {
                matches!(&runtime.state, State::Stopping(Stop { step: StopStep::Command(_), main: Some(_), .. }))
            };
            let main_stops_later = self.runtime(id).is_some_and(runs_stop_command);
            let until = now + self.limit_to_budget(now, budget, || main_stops_later || self.is_waited_for(id));
            if let Some((_, runtime)) = self.unit_mut(id)
                && let State::Stopping(stop) = &mut runtime.state
            {
                stop.deadline = stop.deadline.min(until);
            }
        }
    }

    /// Makes all units unwanted in a shutdown, except the built-in ones. Does nothing if there is no shutdown.
    pub(crate) fn clear_wanted(&mut self) {
        if self.phase == NodePhase::Running {
            return;
        }
        for (unit, runtime) in self.table.units.iter().zip(self.runtimes.touch_all_transient()) {
            // The built-in units exit when their pipes are closed, after all others.
            runtime.wanted &= unit.last;
            runtime.restart_pending = false;
        }
    }

    /// Advances the shutdown by one step, if that is possible now. Returns whether anything changed.
    pub(crate) fn advance_shutdown(&mut self, now: Time) -> bool {
        match self.phase {
            NodePhase::Running | NodePhase::Halted(_) => false,
            NodePhase::Stopping(progress) if !progress.forced && now >= progress.until => {
                self.phase = NodePhase::Stopping(ShutdownProgress { forced: true, ..progress });
                self.log(
                    Level::Warning,
                    messages::over_budget(self.options.budget.unwrap_or(now.since(progress.started))),
                );
                true
            }
            NodePhase::Stopping(progress) => {
                // A `logd` that is being restarted has to be back first, so that it reads the last lines of the units.
                let is_not_restarting =
                    |runtime: &UnitRuntime| !matches!(runtime.state, State::Waiting | State::Stopping(_));
                let may_sweep =
                    self.others_are_down() && (progress.forced || self.builtin_runtimes().all(is_not_restarting));
                if may_sweep {
                    let signal = if progress.forced { Signal::KILL } else { Signal::TERM };
                    if progress.forced {
                        self.kill_cgroups();
                    }
                    let until = match (progress.forced, progress.hurried) {
                        (true, _) => now + FINAL_KILL_TIMEOUT,
                        (false, true) => now + HURRIED_TIMEOUT,
                        (false, false) => {
                            let end_of_budget = progress.until.max(now);
                            end_of_budget.min(now + self.orphan_grace())
                        }
                    };
                    self.phase = NodePhase::Sweeping { progress, signal, due: true, until };
                }
                may_sweep
            }
            NodePhase::Sweeping { due: true, progress, signal, until } => {
                self.phase = NodePhase::Sweeping { due: false, progress, signal, until };
                self.queue.push_back(Action::Sweep { signal });
                true
            }
            NodePhase::Sweeping { progress, signal, due: false, until }
                if now >= until || (progress.forced && signal != Signal::KILL) =>
            {
                // The children of a killed orphan have had no SIGTERM. The sweep sends it, so the cgroups come last.
                if signal == Signal::KILL || progress.forced {
                    self.kill_cgroups();
                }
                if signal == Signal::KILL {
                    self.close_logs(now);
                } else {
                    self.killed = true;
                    self.log(Level::Warning, messages::KILLING_ORPHANS.to_owned());
                    let until = now + FINAL_KILL_TIMEOUT;
                    self.phase = NodePhase::Sweeping { progress, signal: Signal::KILL, due: true, until };
                }
                true
            }
            NodePhase::Sweeping { .. } => false,
            NodePhase::Logs { progress, .. } if self.last_units().next().is_none() => {
                self.halt(progress.goal);
                true
            }
            NodePhase::Logs { progress, killed: false, until } if now >= until => {
                self.phase = NodePhase::Logs { progress, killed: true, until: now + FINAL_KILL_TIMEOUT };
                let pids: Vec<_> = self.last_units().collect();
                for pid in pids {
                    self.queue.push_back(Action::Signal { target: Target::Process(pid), signal: Signal::KILL });
                }
                true
            }
            NodePhase::Logs { progress, killed: true, until } if now >= until => {
                self.halt(progress.goal);
                true
            }
            NodePhase::Logs { .. } => false,
        }
    }

    /// The time between SIGTERM and SIGKILL for orphans. What the main command leaves behind is among them, and
    /// gets the `stop-timeout` of that command.
    fn orphan_grace(&self) -> Duration {
        let main = self.table.units.iter().find(|unit| unit.main);
        main.map_or(ORPHAN_GRACE, |main| main.stop_timeout.max(ORPHAN_GRACE))
    }

    /// Whether `signal` to the group of `pid` is a stop signal of this shutdown, and the rest of the group gets further
    /// signals only from the sweep.
    pub fn leaves_group_to_sweep(&self, pid: Pid, signal: Signal) -> bool {
        let Some((id, Role::Main)) = self.owner(pid) else { return false };
        let Some(unit) = self.unit(id) else { return false };
        let ends_with_main_process = unit.main || (unit.supervisor.is_some() && unit.kill != Kill::Cgroup);
        ends_with_main_process && self.phase.stops_units() && self.stop_signal(id) == Some(signal)
    }

    /// The signal that the orphans get now, and the end of their time for it. A forced shutdown grants none.
    pub fn current_sweep(&self) -> Option<(Signal, Time)> {
        let NodePhase::Sweeping { progress, signal, until, .. } = self.phase else { return None };
        Some((signal, if progress.forced { progress.started } else { until }))
    }

    /// Handles the result of a sweep: if no child is left, the logs are closed.
    pub(crate) fn swept(&mut self, now: Time, left: usize) {
        if left == 0 && matches!(self.phase, NodePhase::Sweeping { .. }) {
            self.close_logs(now);
        }
    }

    /// Kills all processes in the cgroups of units. A sweep only reaches the children of PID 1.
    fn kill_cgroups(&mut self) {
        for ((id, unit), runtime) in numbered(&self.table).zip(&*self.runtimes) {
            if !unit.last && runtime.starts > 0 {
                self.queue.push_back(Action::KillCgroup { unit: id });
            }
        }
    }

    /// Closes the log pipes, so that the built-in units exit.
    fn close_logs(&mut self, now: Time) {
        let NodePhase::Sweeping { progress, .. } = self.phase else { return };
        self.log(Level::Info, messages::down(progress.goal, now.since(progress.started)));

        let may_drain = progress.goal == Goal::Exit && !progress.hurried;
        let drain_deadline = if may_drain { progress.until.min(now + MAX_LOG_DRAIN) } else { now };
        self.phase = NodePhase::Logs { progress, killed: false, until: drain_deadline.max(now + FINAL_KILL_TIMEOUT) };
        self.queue.push_back(Action::CloseLogs);
    }

    /// Postpones the kill of a container's `logd` while it `waits_for_reader`, because its last lines would otherwise
    /// be lost. The delay may exceed the budget, but only once all other units are down. A hurried shutdown has no
    /// such delay.
    pub fn extend_logd_deadline(&mut self, now: Time, waits_for_reader: impl FnOnce() -> bool) {
        let is_hurried = self.phase.is_hurried();
        let is_draining = matches!(self.phase, NodePhase::Logs { killed: false, .. });
        let restarting = self.restarting_logd();
        if self.options.goal != Goal::Exit
            || is_hurried
            || !(is_draining || restarting.is_some())
            || !waits_for_reader()
        {
            return;
        }

        let extend = |deadline: &mut Time| *deadline = (*deadline).max(now + LOGD_EXTENSION);
        if let Some(UnitRuntime { state: State::Stopping(stop), .. }) =
            restarting.and_then(|id| self.runtimes.touch(id))
        {
            extend(&mut stop.deadline);
        }

        // The next `logd` has yet to read what the units have written last.
        let only_logd_is_left = self.phase.stops_units() && self.others_are_down();
        match &mut self.phase {
            NodePhase::Stopping(progress) if only_logd_is_left => extend(&mut progress.until),
            NodePhase::Logs { until, .. } => extend(until),
            _ => {}
        }
    }

    /// The id of `logd`, if it has got its stop signal for a restart.
    fn restarting_logd(&self) -> Option<UnitId> {
        let index = self.table.units.iter().rposition(|unit| unit.last)?;
        let is_signalled =
            matches!(self.runtimes.get(index)?.state, State::Stopping(Stop { step: StopStep::Signalled(_), .. }));
        if is_signalled { u16::try_from(index).ok().map(UnitId) } else { None }
    }

    /// Ends the shutdown, and queues the last action.
    fn halt(&mut self, goal: Goal) {
        self.phase = NodePhase::Halted(goal);
        self.queue.extend(self.verdict().map(Action::Halt));
    }

    /// The goal and the exit status of the shutdown; `None` until it is complete.
    pub fn verdict(&self) -> Option<Verdict> {
        let NodePhase::Halted(goal) = self.phase else { return None };
        let status = match (self.cause_status, self.main_status) {
            (Some(status), _) | (None, Some(status @ 1..)) => status,
            (None, Some(0)) => u8::from(self.set_up_cut_short),
            (None, None) => u8::from(self.set_up_cut_short || self.killed),
        };
        Some(Verdict { goal, status })
    }

    /// The states of the built-in units.
    fn builtin_runtimes(&self) -> impl Iterator<Item = &UnitRuntime> {
        self.table.units.iter().zip(&*self.runtimes).filter(|(unit, _)| unit.last).map(|(_, runtime)| runtime)
    }

    /// Whether all units except the built-in ones are down. No unit comes up again in a shutdown, so the search begins
    /// at the unit that was last found to be up.
    fn others_are_down(&mut self) -> bool {
        let count = self.runtimes.len();
        let is_still_up = |unit: usize| {
            let other = self.table.units.get(unit);
            let runtime = self.runtimes.get(unit);
            other.is_some_and(|other| !other.last) && runtime.is_some_and(|runtime| !runtime.down())
        };
        let awaited = (self.agenda.awaited..count).chain(0..self.agenda.awaited).find(|unit| is_still_up(*unit));
        self.agenda.awaited = awaited.unwrap_or(0);
        awaited.is_none()
    }
}
