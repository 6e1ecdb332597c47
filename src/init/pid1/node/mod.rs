//! The event loop of PID 1: waits in one place, passes events to the state machine, and performs its actions.

mod create;
mod exits;
mod publish;
mod readiness;
mod reexec_state;
mod reload;
mod resume;
mod save;
mod signals;
mod start;
mod upgrade;

use std::collections::BTreeSet;
use std::os::fd::AsRawFd;
use std::time::Duration;

use crate::children::notify_sockets::NotifySockets;
use crate::children::spawn::SpawnContext;
use crate::children::unit_members::{self, Orphans};
use crate::children::{Children, refused_signals};
use crate::common::clock::time;
use crate::common::log_throttle::LogThrottle;
use crate::common::platform::Platform;
use crate::control::manager_notify::Manager;
use crate::control::runtime_directory::RuntimeDirectory;
use crate::control::status::StatusWriter;
use crate::logs::LogPipes;
use crate::table::table_files::TableFiles;
use crate::table::table_reader::Reader;
use base::{Signal, Time};
use reexec_state::Reexec;
use sys::{Signals, Wait, descriptor};
use units::control::signal::Interrupts;
use units::unit::{self, Action, Event, Level, Machine, Pid, SignalScope, Target, UnitId, Verdict};

pub use create::{Parts, create};
pub use resume::{check_snapshot, restore};

/// PID 1: the state machine of the units, and the resources with which its actions are performed.
pub struct Node {
    machine: Machine,
    source: TableFiles,
    platform: Platform,
    context: SpawnContext,
    children: Children,
    signals: Signals,
    notify_sockets: NotifySockets,
    /// The manager that started this node.
    manager: Manager,
    logs: LogPipes,
    status_writer: StatusWriter,
    runtime: RuntimeDirectory,
    log_throttle: LogThrottle,
    reexec: Reexec,
    state: LoopState,
}

/// State that is in no snapshot. Another program that continues this node starts without it.
#[derive(Default)]
struct LoopState {
    wait: Wait,
    /// The child that reads the unit table during a reload.
    reader: Option<Reader>,
    /// Another reload was requested while the reader runs.
    read_again: bool,
    /// A child whose exit is being handled, and that is not reaped yet.
    dying: Option<i32>,
    /// Main processes that have exited. The processes that they have left behind are searched for after the dead
    /// children of this turn are reaped.
    pending_searches: Vec<(UnitId, Pid, SignalScope)>,
    /// Whether the memory that was needed only at startup was returned to the kernel.
    trimmed: bool,
    /// This turn has hit one of its limits and may have left work undone, so the next wait returns at once.
    more: bool,
    /// When the last wait has ended.
    woke_at: Time,
    /// The number of processes created in this turn, and of earlier ones that still share our descriptors.
    spawns: usize,
    /// The logged warnings about limits that were not granted. Each is logged once.
    limit_warnings: BTreeSet<String>,
    interrupts: Interrupts,
    verdict: Option<Verdict>,
}

impl Node {
    /// Runs the node until it has shut down. With `injects_faults`, certain signals crash PID 1 to test its recovery.
    pub fn run(&mut self, injects_faults: bool) -> Verdict {
        loop {
            self.dispatch(Event::Tick);
            self.announce();
            if let Some(verdict) = self.state.verdict {
                return verdict;
            }
            self.repair_runtime_directory();
            self.status_writer.node.locks = self.runtime.lock().is_some();
            self.status_writer.refresh(time(), &self.machine, &self.children.cgroups, self.state.more);
            self.advance_reexec();
            self.sleep();
            self.handle_signals(injects_faults);
            self.handle_exec_outcomes();
            self.poll_ready_fds();
            self.handle_notify_sockets();
            self.handle_exits();
        }
    }

    /// Waits for a descriptor or for the next deadline. This is the only place where the event loop waits.
    fn sleep(&mut self) {
        self.state.wait.clear();
        self.state.wait.add(self.signals.as_raw_fd());

        let sharing_children = self.children.processes.drop_started();
        for (_, process) in self.children.processes.starting() {
            if let Some(exec) = &process.exec {
                self.state.wait.add(exec.as_raw_fd());
            }
            if let Some(ready_fd) = &process.ready_fd {
                self.state.wait.add(ready_fd.descriptor());
            }
        }
        let exits = self.children.reaping.descriptor();
        for fd in self.notify_sockets.descriptors().chain(self.reexec.descriptor()).chain(exits) {
            self.state.wait.add(fd);
        }

        let retry_stuck_sockets_at = self.notify_sockets.are_stuck().then(|| time() + SHORTAGE_RETRY_DELAY);
        let deferred_sweep = self.children.deferred_sweep(&self.machine);
        let others = [
            self.status_writer.deadline(),
            self.reexec.deadline(),
            self.runtime.deadline(),
            self.manager.deadline(),
            self.children.reaping.deadline(),
            retry_stuck_sockets_at,
            deferred_sweep.map(|(due, _)| due),
            self.machine.stopping_logd().map(|_| time() + exits::LOGD_CHECK_INTERVAL),
        ];

        // While there is more to do, the deadline does not matter. It is not computed then, because the state machine
        // has to ask every unit for it.
        let machine_deadline = if self.state.more { None } else { self.machine.deadline() };
        let deadline = machine_deadline.into_iter().chain(others.into_iter().flatten()).min();
        let should_trim = !self.state.trimmed && deadline.is_none() && !self.state.more && self.machine.is_settled();
        let limit = match deadline {
            _ if self.state.more && sharing_children >= max_spawns_per_turn() => Some(SPAWN_BACKOFF),
            _ if self.state.more => Some(Duration::ZERO),
            Some(deadline) => Some(deadline.since(time())),
            None => should_trim.then(|| self.trim_delay()),
        };

        // The stacks are kept while more units are to start: their processes would fault the same pages in again.
        if !self.state.more {
            sys::spawn::trim_stacks();
        }

        let began = time();
        let mut woke = self.wait(limit);
        self.extend_deadlines(began);
        if let Some((due, signal)) = deferred_sweep
            && due <= time()
        {
            self.children.sweep_again = Some(signal);
        }

        if should_trim && !woke {
            self.state.trimmed = true;
            // The second wait follows at once, because another turn of the loop would map all of that memory again.
            self.state.wait.sleep_trimmed();
            woke = true;
        }

        // Timed out: children that still share our descriptors no longer count against [`max_spawns_per_turn`].
        self.state.spawns = if woke { sharing_children } else { 0 };
    }

    /// Extends the deadlines of processes that were held up through no fault of theirs: the whole node was suspended,
    /// or the reader of our output is slow. `began` is the start of the wait that has just ended.
    fn extend_deadlines(&mut self, began: Time) {
        let now = time();
        let turn = now.since(self.state.woke_at);
        self.state.woke_at = now;
        if !self.state.more || turn > MAX_UNSUSPENDED_TURN {
            self.machine.extend_deadlines_after_suspend(began, now);
        }

        self.machine.extend_held_deadlines(now, |unit| self.logs.held_at(unit, now));
        self.machine.extend_logd_deadline(now, || self.logs.logd_waits_for_reader());
    }

    /// How long PID 1 must be idle before it frees the memory of the startup. With a `supervisord.conf`, the longest
    /// `startsecs` is added: the server that stands in for supervisord asks for the status when that time ends.
    fn trim_delay(&self) -> Duration {
        let start_times =
            self.machine.table().units.iter().flat_map(|unit| &unit.supervisor).map(|rules| rules.start_time);
        TRIM_DELAY.saturating_add(start_times.max().unwrap_or_default())
    }

    /// Waits for a descriptor. Returns whether one was ready within `limit`.
    fn wait(&mut self, limit: Option<Duration>) -> bool {
        self.state.wait.sleep(limit).unwrap_or_else(|errno| {
            log::warn!("unable to wait: {}; trying again", errno.desc());
            // ENOMEM: sleep without descriptors, which takes no memory, then treat all as ready.
            let _ = Wait::default().sleep(Some(SHORTAGE_RETRY_DELAY));
            false
        })
    }

    /// Passes `event` to the state machine, and performs all actions that follow. Each step is saved before the next:
    /// after a crash no event is handled twice, and no action is performed twice.
    fn dispatch(&mut self, event: Event) {
        if self.dispatch_unsaved(event) {
            self.save_snapshot();
        }
    }

    /// Like [`Node::dispatch`], but returns whether the last step is still to be saved.
    fn dispatch_unsaved(&mut self, event: Event) -> bool {
        // No snapshot is needed right after these events, because they change nothing, or are reported again after a
        // crash: an exit as long as the child is not reaped, an exec as long as its pipe is open, the leftovers of a
        // group at the next search.
        let is_repeatable = matches!(
            event,
            Event::Tick
                | Event::Forwarded(_)
                | Event::Exited { .. }
                | Event::Execed { .. }
                | Event::LeftoversFound { .. }
        );
        // After these two events, an action that only sends a signal needs no snapshot.
        let saves_after_signals = !matches!(event, Event::Forwarded(_) | Event::Execed { .. });

        let exited_pid = match &event {
            Event::Exited { pid, .. } if self.children.processes.contains_key(&pid.0) => Some(pid.0),
            _ => None,
        };
        let is_unit_exit = exited_pid.is_some();
        // The actions that follow from these events come before log lines, because a process waits for them.
        let logs_last = is_unit_exit || matches!(event, Event::Request(_));
        let mut needs_snapshot = is_unit_exit;

        self.machine.handle(time(), event);
        if let Some(pid) = exited_pid {
            self.children.processes.mark_handled(pid);
        }
        if !is_repeatable {
            self.save_snapshot();
        }

        while self.state.verdict.is_none() {
            // All actions that follow from an exit are performed before the child is reaped. In a shutdown, one exit may
            // release hundreds of `stop` commands, and each would copy the exec pipes of all before it. Those can wait.
            let is_urgent = || is_unit_exit && (self.machine.goal().is_none() || self.machine.has_queued_action());
            if self.state.spawns >= max_spawns_per_turn() && !is_urgent() {
                self.state.more = true;
                break;
            }

            let urgent = if logs_last { self.machine.next_non_log_action(time()) } else { None };
            let Some(action) = urgent.or_else(|| self.machine.next(time())) else { break };
            self.state.spawns += usize::from(matches!(action, Action::Spawn { .. }));
            needs_snapshot |= saves_after_signals || !matches!(action, Action::Signal { .. });
            self.perform(action);
        }

        needs_snapshot
    }

    /// Performs one action of the state machine, and reports its result to the state machine.
    fn perform(&mut self, action: Action) {
        match action {
            Action::Spawn { unit, role } => {
                self.save_snapshot();
                let outcome = self.spawn(unit, role).map(Pid).map_err(|errno| unit::Errno(errno as i32));
                self.machine.handle(time(), Event::Spawned { unit, role, outcome });
            }
            Action::Signal { target, signal } => self.signal(target, signal),
            // The dead child counts as a process of its group until it is reaped, so the search is delayed.
            Action::FindLeftovers { unit, group, scope } if self.state.dying.is_some() => {
                self.state.pending_searches.push((unit, group, scope))
            }
            Action::FindLeftovers { unit, group, scope } => {
                let search_result =
                    self.children.search_leftovers(&self.machine, unit, group, scope, &mut Orphans::default());
                let new_main = unit_members::new_main(&search_result);
                self.machine.handle(time(), search_result);
                if let Some((unit, pid)) = new_main {
                    self.children.confirm_main_process(&self.machine, unit, pid);
                }
            }
            Action::TerminateLeftovers { unit, group } => self.children.terminate_leftovers(&self.machine, unit, group),
            Action::KillLeftovers { unit, group } => self.children.kill_leftover_group(&self.machine, unit, group),
            Action::Sweep { signal } => {
                let left = if self.state.dying.is_some() && self.children.sweep.last_count() > 0 {
                    // Listing all children for each of thousands of dead ones would take minutes.
                    self.children.sweep_again = Some(signal);
                    self.children.sweep.last_count()
                } else {
                    self.children.sweep(&self.machine, signal, self.state.dying)
                };
                self.machine.handle(time(), Event::Swept { left });
            }
            Action::KillCgroup { unit } => self.children.kill_all(&self.machine, unit),
            Action::Forget { unit } => self.forget(unit),
            Action::CloseLogs => self.logs.close(),
            Action::Log(Level::Error, text) => log::error!("{text}"),
            Action::Log(Level::Warning, text) => log::warn!("{text}"),
            Action::Log(Level::Info, text) => log::info!("{text}"),
            Action::Halt(verdict) => self.state.verdict = Some(verdict),
        }
    }

    fn signal(&mut self, target: Target, signal: Signal) {
        match target {
            Target::Process(Pid(pid)) => refused_signals::report(pid, self.children.reaping.signal(pid, signal.0)),
            Target::Group(Pid(pid)) => {
                if self.machine.leaves_group_to_sweep(Pid(pid), signal) {
                    self.children.sweep.record_stop(pid, signal.0);
                }
                let has_exited = self.state.dying == Some(pid);
                refused_signals::report(pid, self.children.reaping.signal_group(pid, signal.0, has_exited));
            }
            Target::Joined { pid, group } => self.children.signal_joined(&self.machine, pid, group, signal.0),
        }

        if refused_signals::has_occurred() {
            self.machine.note_refused_signal();
        }
    }
}

/// The variable with the socket of the manager that started PID 1. Units have their own sockets.
const MANAGER_SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";
/// The pause before the next attempt after a shortage, for example of memory for a wait.
const SHORTAGE_RETRY_DELAY: Duration = Duration::from_millis(100);
/// If nothing happens for this long after startup, the memory that was needed only at startup is returned to the
/// kernel.
const TRIM_DELAY: Duration = Duration::from_millis(200);
/// The pause before more processes are created, if [`max_spawns_per_turn`] processes still share our descriptors.
const SPAWN_BACKOFF: Duration = Duration::from_millis(1);
/// A turn of the loop that takes longer than this may have been suspended. A shorter one was not.
const MAX_UNSUSPENDED_TURN: Duration = Duration::from_millis(100);

/// The maximum number of processes created in one turn, before signals and exits are handled again. Earlier processes
/// that still share our descriptors count, too.
fn max_spawns_per_turn() -> usize {
    // With many units, a new process copies and closes three descriptors for each other one that is starting.
    if descriptor::are_separated() { 8 } else { 32 }
}
