//! The state machine: the state of all units and of the shutdown.
//!
//! `handle` records an event, `next` evaluates the units on the agenda until none changes any more, and `deadline`
//! returns when the state machine has to be called again. The state machine never reads a clock: the caller passes the
//! time, which must never go back.

pub(crate) mod agenda;
pub(crate) mod backoff;
pub(crate) mod daemon_detection;
pub mod finish;
mod held_output;
pub(crate) mod leftover_processes;
pub(crate) mod notify_handling;
mod overdue;
pub(crate) mod pid_index;
pub(crate) mod probing;
pub mod process_exit;
pub(crate) mod reload;
pub(crate) mod request_handling;
pub(crate) mod restart_policy;
pub(crate) mod runtimes;
mod set_up;
pub(crate) mod shutdown;
pub(crate) mod state;
pub(crate) mod stop_order;
pub(crate) mod stop_settings;
mod supervisor_rules;
pub(crate) mod transitions;
pub(crate) mod watchdog;

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use super::event::{Action, Event, Goal, Level, Pid, RequestCounts, Role};
use super::table::dependency_index::{DependencyIndex, numbered};
use super::{DependencyNames, Ready, Table, Unit, UnitId, UnitState, UnitView, messages};
use agenda::Agenda;
use base::{Signal, Time};
use pid_index::PidIndex;
use runtimes::Runtimes;
use shutdown::NodePhase;
use state::{DownReason, State, Stop, StopStep, UnitRuntime};

/// The settings of the state machine beside the unit table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// A hash of the node's name, so that the jitter of backoff differs between nodes.
    pub seed: u64,
    /// The timeout of a shutdown. After it, everything that is left is killed. `None`: only the units have timeouts.
    pub budget: Option<Duration>,
    /// How the node ends after the main command, or after a unit that gave up: [`Goal::Exit`] in a container.
    pub goal: Goal,
}

/// The state of all units and of the shutdown.
#[derive(Debug, Default)]
pub struct Machine {
    pub(super) table: Table,
    pub(super) runtimes: Runtimes,
    /// For each unit, whether it must leave its current state: it is not wanted, must restart, or has lost a unit that
    /// it is bound to.
    pub(super) leaving: Vec<bool>,
    pub(super) dependency_index: DependencyIndex,
    pub(super) agenda: Agenda,
    pub(super) pid_index: PidIndex,
    pub(super) options: Options,
    pub(super) phase: NodePhase,
    pub(super) queue: VecDeque<Action>,
    /// The main command's exit status, once it has exited.
    pub(super) main_status: Option<u8>,
    /// The exit status that a user has requested, or that of the unit whose `give-up` ends the node, or of one with
    /// `sets-status`.
    pub(super) cause_status: Option<u8>,
    /// The shutdown began before the set-up was complete, or before the command had started.
    pub(super) set_up_cut_short: bool,
    /// Something had to be killed during the shutdown.
    pub(super) killed: bool,
    /// The kernel has refused a signal, so a process that outlives SIGKILL may never have got it. Otherwise such a
    /// process is in uninterruptible sleep.
    pub(super) signal_was_refused: bool,
    /// The number of requests for all units.
    pub(super) request_counts: RequestCounts,
}

impl Machine {
    /// Creates a state machine that starts every enabled unit of `table`. `skips`: for each unit, the reason if its
    /// `when` does not hold.
    pub fn new(table: Table, skips: Vec<Option<String>>, options: Options, now: Time) -> Machine {
        let mut skips = skips.into_iter().chain(std::iter::repeat(None));
        let runtimes = table
            .units
            .iter()
            .map(|unit| UnitRuntime::new(unit.starts_automatically(), skips.next().flatten(), now))
            .collect();
        let leaving = vec![false; table.units.len()];
        let dependency_index = DependencyIndex::new(&table);
        Machine { table, runtimes, leaving, dependency_index, options, ..Machine::default() }
    }

    /// Sets the timeout of a shutdown, instead of the one in the options.
    pub fn allow(&mut self, budget: Option<Duration>) {
        self.options.budget = budget;
    }

    /// Records an event. [`Machine::next`] returns the resulting actions.
    pub fn handle(&mut self, now: Time, event: Event) {
        match event {
            Event::Spawned { unit, role: Role::Probe, outcome } => self.probe_spawned(now, unit, outcome),
            Event::Spawned { unit, role, outcome: Ok(pid) } => self.spawned(unit, role, pid),
            Event::Spawned { unit, role: Role::Main, outcome: Err(errno) } => self.fork_failed(now, unit, errno),
            Event::Spawned { unit, role: Role::Stop, outcome: Err(errno) } => self.stop_fork_failed(now, unit, errno),
            Event::Spawned { unit, role: Role::Finish, outcome: Err(errno) } => {
                self.finish_fork_failed(now, unit, errno)
            }
            Event::Newline { pid } => self.wrote_newline(now, pid),
            Event::Execed { pid } => self.execed(now, pid),
            Event::ExecFailed { pid, error } => self.exec_failed(pid, error),
            Event::Exited { pid, how } => self.exited(now, pid, how),
            Event::Notify { unit, pid, kin, notices } => self.notified(now, unit, (pid, kin), notices),
            Event::Request(request) => self.requested(now, request),
            Event::Kill { unit, signal } => self.kill_requested(unit, signal),
            Event::ShutdownWith(status) => self.status_requested(now, status),
            Event::Shutdown(goal) => self.shut_down(now, goal),
            Event::RuntimeWaits => self.leave_kill_to_runtime(now),
            Event::Hurry => self.hurry(now),
            Event::Forwarded(signal) => self.forwarded(signal),
            Event::Swept { left } => self.swept(now, left),
            Event::LeftoversFound { unit, left, new_main } => self.leftovers_found(now, unit, left, new_main),
            Event::Tick => {}
        }
    }

    /// The next action. The caller must repeat the call until it returns `None`.
    pub fn next(&mut self, now: Time) -> Option<Action> {
        loop {
            if let Some(action) = self.queue.pop_front() {
                return Some(action);
            }
            if !self.evaluate(now) {
                return None;
            }
        }
    }

    /// Whether an action other than a log line is queued. Further ones follow from the states of the units, also later.
    pub fn has_queued_action(&self) -> bool {
        self.queue.iter().any(|action| !matches!(action, Action::Log(..)))
    }

    /// The next action other than a log line: processes start sooner if log lines are written later. [`Machine::next`]
    /// returns the lines, and the last actions, which close the logs and end the node.
    pub fn next_non_log_action(&mut self, now: Time) -> Option<Action> {
        loop {
            let mut queued = self.queue.iter().enumerate();
            match queued.find(|(_, action)| !matches!(action, Action::Log(..))) {
                Some((_, Action::CloseLogs | Action::Halt(_))) => return None,
                Some((at, _)) => return self.queue.remove(at),
                None => {}
            }
            if !self.evaluate(now) {
                return None;
            }
        }
    }

    /// The latest time for the next [`Event::Tick`]; `None` if the state machine only waits for events.
    pub fn deadline(&self) -> Option<Time> {
        self.units_deadline().into_iter().chain(self.phase.deadline()).min()
    }

    pub fn request_counts(&self) -> &RequestCounts {
        &self.request_counts
    }

    /// Counts a refused request that names no unit. `cause` is the reason.
    pub fn refuse(&mut self, cause: String) {
        self.request_counts.refuse(cause);
    }

    /// Records that the kernel has refused a signal of the caller.
    pub fn note_refused_signal(&mut self) {
        self.signal_was_refused = true;
    }

    /// The running table.
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// Whether no unit will change its state by itself.
    pub fn is_settled(&self) -> bool {
        self.runtimes.iter().all(UnitRuntime::settled)
    }

    /// Whether all wanted units are up, done or skipped. The built-in units do not count.
    pub fn is_up(&self) -> bool {
        let up = |runtime: &UnitRuntime| {
            !runtime.wanted || runtime.satisfied() || matches!(runtime.state, State::Skipped(_))
        };
        self.table.units.iter().zip(&*self.runtimes).all(|(unit, runtime)| unit.last || up(runtime))
    }

    /// How the node ends, once a shutdown has started.
    pub fn goal(&self) -> Option<Goal> {
        self.phase.goal()
    }

    /// The main process of a unit, while it runs.
    pub fn main_process(&self, id: UnitId) -> Option<Pid> {
        self.runtime(id)?.main_pid()
    }

    /// The signal that stops the running process of a unit.
    pub fn stop_signal(&self, id: UnitId) -> Option<Signal> {
        Some(self.runtime(id)?.stop_signal(self.unit(id)?))
    }

    /// The process group of a unit's main process.
    pub fn main_group(&self, id: UnitId) -> Option<Pid> {
        let runtime = self.runtime(id)?;
        runtime.main_pid().map(|pid| runtime.group.unwrap_or(pid))
    }

    /// The main processes of the built-in units (`logd`). A sweep must not signal them.
    pub fn last_units(&self) -> impl Iterator<Item = Pid> + '_ {
        self.table
            .units
            .iter()
            .zip(&*self.runtimes)
            .filter(|(unit, _)| unit.last)
            .filter_map(|(_, runtime)| runtime.main_pid())
    }

    /// The status of every unit, in the order of the table. Units that a reload has removed follow until they are down.
    pub fn views(&self, now: Time) -> Vec<UnitView<'_>> {
        let shown = numbered(&self.table).zip(&*self.runtimes).filter(|(_, runtime)| !runtime.forgotten);
        let mut views = Vec::with_capacity(self.runtimes.len());
        for ((id, unit), runtime) in shown {
            views.push(UnitView {
                name: &unit.name,
                description: &unit.description,
                state: runtime.state(),
                why: self.why(now, id, unit, runtime),
                reason: state::reason(unit, runtime),
                pid: runtime.main_pid(),
                since: runtime.since,
                until: runtime.until(),
                restarts: runtime.starts.saturating_sub(1),
                last_exit: runtime.last_exit,
                ready_after: runtime.ready_after,
                failed_probes: shown_failed_probes(unit, runtime),
                schedule: if unit.enabled { unit.schedule.as_deref() } else { None },
                catch_up: unit.catch_up,
                time_zone: unit.time_zone.as_deref(),
                gave_up: unit.counts_failed_runs() && matches!(runtime.state, State::Failed(DownReason::GaveUp { .. })),
                blocked: unit.schedule.is_some() && self.is_blocked(unit, runtime),
                started: (runtime.starts > 0).then_some(runtime.last_start),
                status: runtime.status.as_deref(),
                stop_failed: runtime.stop_failed.as_deref(),
                requests: &runtime.requests,
                pending: runtime.pending(),
                history: &runtime.history,
                dependencies: DependencyNames::new(&self.table, unit),
            });
        }
        views
    }

    /// A hash of everything in the views that events can change. It does not change with time alone. A new hash means a
    /// new status.
    pub fn digest(&self) -> u64 {
        let mut hash = DefaultHasher::new();
        (self.goal().is_none(), self.request_counts()).hash(&mut hash);
        for (unit, runtime) in self.table.units.iter().zip(&*self.runtimes) {
            (&unit.name, runtime.state(), runtime.main_pid(), runtime.starts, runtime.since, runtime.until())
                .hash(&mut hash);
            (&runtime.status, &runtime.requests, runtime.pending(), runtime.slow, runtime.failed_probes)
                .hash(&mut hash);
            runtime.probe_error.as_ref().map(|error| error.errno.0).hash(&mut hash);
        }
        hash.finish()
    }

    /// A number that changes whenever [`Machine::digest`] may have changed. It is cheaper, since it does not read every
    /// unit.
    pub fn stamp(&self) -> u64 {
        let mut hash = DefaultHasher::new();
        (self.goal().is_none(), self.request_counts(), self.runtimes.touches()).hash(&mut hash);
        hash.finish()
    }

    /// Records that a snapshot of all changes was saved.
    pub fn snapshot_saved(&mut self) {
        self.runtimes.mark_saved();
    }

    /// A number that changes whenever units are added, removed or moved.
    pub fn order(&self) -> u64 {
        self.runtimes.order()
    }

    /// The definition of the unit `id` in the running table.
    pub fn unit(&self, id: UnitId) -> Option<&Unit> {
        self.table.units.get(id.index())
    }

    pub(super) fn runtime(&self, id: UnitId) -> Option<&UnitRuntime> {
        self.runtimes.get(id.index())
    }

    /// The definition and the state of a unit. The state may be changed, so it is marked as such.
    pub(super) fn unit_mut(&mut self, id: UnitId) -> Option<(&Unit, &mut UnitRuntime)> {
        Some((self.table.units.get(id.index())?, self.runtimes.touch(id)?))
    }

    /// Queues a log line.
    pub(super) fn log(&mut self, level: Level, text: String) {
        self.queue.push_back(Action::Log(level, text));
    }

    /// Stores the pid of a new process in the state of its unit.
    fn spawned(&mut self, id: UnitId, role: Role, process: Pid) {
        self.process_created(id, process);
        let Some(runtime) = self.runtimes.touch(id) else { return };
        match (role, &mut runtime.state) {
            (Role::Main, State::Starting { pid, .. }) => *pid = Some(process),
            (Role::Stop, State::Stopping(Stop { step: step @ StopStep::Command(None), .. })) => {
                *step = StopStep::Command(Some(process));
            }
            (Role::Finish, State::Stopping(Stop { step: step @ StopStep::Finish(None), .. })) => {
                *step = StopStep::Finish(Some(process));
            }
            // The unit does not expect this process any more. It belongs to no unit, and is reaped as an orphan.
            (Role::Main | Role::Stop | Role::Finish | Role::Probe, _) => {}
        }
    }

    /// Handles a successful exec. A unit with `ready = "exec"` is up, and one with a probe begins to probe.
    fn execed(&mut self, now: Time, pid: Pid) {
        let Some((id, Role::Main)) = self.owner(pid) else { return };
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        if unit.readied_by(&Ready::Exec) && matches!(runtime.state, State::Starting { .. }) {
            self.ready(now, id, pid);
        }
        self.begin_probing(now, id);
    }

    /// Enters `up`, and logs that.
    pub(super) fn ready(&mut self, now: Time, id: UnitId, pid: Pid) {
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        runtime.ready_after = Some(now.since(runtime.last_start));
        runtime.enter(State::Up { pid }, now);
        runtime.watchdog.feed(now);
        let text = messages::up(unit, pid, now.since(runtime.last_start));
        if !unit.main && !unit.last {
            self.log(Level::Info, text);
        }
        self.begin_probing(now, id);
    }
}

/// The value of [`UnitView::failed_probes`].
fn shown_failed_probes(unit: &Unit, runtime: &UnitRuntime) -> Option<u32> {
    if unit.health.is_none() || runtime.state() != UnitState::Up {
        return None;
    }
    // A probe that could not be executed counts as at least one failure.
    if runtime.probe_error.is_some() { Some(runtime.failed_probes.max(1)) } else { Some(runtime.failed_probes) }
}
