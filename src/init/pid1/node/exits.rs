//! Handles children that have exited. The state machine gets the event, PID 1 performs its actions, and only then reaps
//! the child.

use std::os::fd::OwnedFd;
use std::time::Duration;

use nix::libc;

use super::Node;
use crate::children::process_table::Process;
use crate::children::unit_members::{self, Orphans};
use crate::common::clock::time;
use crate::common::fault_injection;
use base::signal::Signal;
use sys::{Errno, process, signal, terminal};
use units::unit::{Event, ExitReason, Pid, Role, UnitId};

/// The maximum number of children reaped in one turn, before signals are read again.
const MAX_EXITS_PER_TURN: usize = 512;
/// How often PID 1 checks whether a `logd` that has not exited after its stop signal has finished.
pub(super) const LOGD_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A child whose exit was handled, and which is not removed from the tables yet.
struct ExitedChild {
    pid: i32,
    how: ExitReason,
    /// Whether the changes that its exit has caused are still missing from the snapshot.
    unsaved: bool,
    /// Its exec pipe. It stays open as long as the last snapshot names it.
    _exec_pipe: Option<OwnedFd>,
}

impl Node {
    /// Handles and reaps the children that have exited, then searches for processes that they have left behind.
    pub(super) fn handle_exits(&mut self) {
        self.state.more = false;
        // Children that the kernel has reaped. Their pidfds report the exit.
        let has_exits = self.children.reaping.descriptor().is_some_and(|ends| self.state.wait.ready(ends));
        if has_exits || self.children.reaping.deadline().is_some_and(|until| until <= time()) {
            let ended = self.children.reaping.take_reaped(time());
            self.handle_reaped(ended);
        }

        let mut handled_count = 0;
        while self.children.reaping.must_wait() {
            let Some((pid, ended)) = process::peek_exited() else {
                self.children.reaping.found_no_child();
                break;
            };
            if handled_count == MAX_EXITS_PER_TURN {
                self.state.more = true;
                break;
            }

            handled_count += 1;
            let child = self.handle_exit(pid, Some(ended));
            self.save_after_exits(child.unsaved);
            process::reap(pid);
            self.forget_child(child);
        }

        self.abandon_finished_logd();
        if self.run_pending_searches() {
            self.save_snapshot();
        }

        if self.children.cgroups.has_pending_removal() {
            let busy = |name: &str| {
                let is_of_unit =
                    |process: &Process| self.machine.unit(process.unit).is_some_and(|unit| unit.name == name);
                self.children.processes.values().any(is_of_unit)
            };
            self.children.cgroups.remove_empty(busy);
        }

        if let Some(signal) = self.children.sweep_again.take() {
            let left = self.children.sweep(&self.machine, signal, self.state.dying);
            self.dispatch(Event::Swept { left });
        }
    }

    /// Treats a `logd` that has finished as if it had exited. One of its threads may wait for the lock of a pipe, for as
    /// long as a unit waits in splice(2). The process is then reaped like an orphan.
    fn abandon_finished_logd(&mut self) {
        let Some((Pid(pid), since)) = self.machine.stopping_logd() else { return };
        if time() < since + LOGD_CHECK_INTERVAL || !self.logs.has_finished(pid) {
            return;
        }

        // With this signal pending, no thread moves another byte.
        let _ = self.children.reaping.signal(pid, libc::SIGKILL);
        let child = self.handle_exit(pid, Some(ExitReason::Code(0)));
        self.save_after_exits(child.unsaved);
        self.forget_child(child);
    }

    /// Searches for the processes that main processes have left behind. A search is repeated after a crash, so all
    /// searches that find nothing can share one snapshot. Returns whether the caller still has to save that snapshot.
    fn run_pending_searches(&mut self) -> bool {
        let mut orphans = Orphans::default();
        let mut is_unsaved = false;
        for (unit, group, scope) in std::mem::take(&mut self.state.pending_searches) {
            let search_result = self.children.search_leftovers(&self.machine, unit, group, scope, &mut orphans);
            if matches!(search_result, Event::LeftoversFound { left: false, new_main: None, .. }) {
                is_unsaved |= self.dispatch_unsaved(search_result);
                continue;
            }

            let new_main = unit_members::new_main(&search_result);
            self.dispatch(search_result);
            if let Some((unit, pid)) = new_main {
                self.children.confirm_main_process(&self.machine, unit, pid);
            }
        }
        is_unsaved
    }

    /// Handles children that the kernel has reaped. Their pidfds report the exit until they are closed, so one snapshot
    /// for all of them is enough. After a crash before that snapshot the exits are handled again, and processes that
    /// were signalled because of one are signalled again.
    fn handle_reaped(&mut self, reaped: Vec<(i32, Option<ExitReason>)>) {
        let mut children = Vec::with_capacity(reaped.len());
        for (pid, ended) in reaped {
            if ended.is_none() {
                log::warn!("unable to learn how process {pid} ended: the kernel does not tell; taken for lost");
            }
            children.push(self.handle_exit(pid, ended));
        }

        // These children are no zombies any more, so the searches for their leftover processes can run now and share
        // the snapshot. That is only done in a shutdown: otherwise a search may lead to a restart, which has to wait
        // until the former process is forgotten.
        let has_searched = self.machine.goal().is_some() && self.run_pending_searches();
        self.save_after_exits(has_searched || children.iter().any(|child| child.unsaved));
        children.into_iter().for_each(|child| self.forget_child(child));
    }

    /// Reports the exit of a child to the state machine. `ended` is `None` if the exit status is unknown.
    fn handle_exit(&mut self, pid: i32, ended: Option<ExitReason>) -> ExitedChild {
        self.state.dying = Some(pid);
        self.children.sweep.forget(pid);

        let mut how = ended.unwrap_or(ExitReason::Lost);
        let mut exec_pipe = None;
        if let Some((unit, role)) = self.children.processes.get(&pid).map(|process| (process.unit, process.role)) {
            if role == Role::Main && self.was_out_of_memory(unit, how) {
                how = ExitReason::OutOfMemory;
            }
            // The keys of a terminal would go to the group of the command, and no Ctrl-C could hurry the shutdown.
            if role == Role::Main && self.machine.unit(unit).is_some_and(|unit| unit.main) {
                terminal::take_foreground_from(0, pid);
            }
            if role == Role::Probe && how != ExitReason::Code(0) {
                self.machine.excuse_probe(unit, || self.logs.held_at(unit, time()));
            }
            // The unit with `last` is `logd`. If it exits with an error code, it has not started properly, and the next
            // one may fail as well. So PID 1 gives up the syslog socket, which no process would read.
            if matches!(how, ExitReason::Code(1..)) && self.machine.unit(unit).is_some_and(|unit| unit.last) {
                self.logs.release_syslog();
            }

            // The reports of the process are handled before its exit.
            self.children.processes.ended(pid);
            exec_pipe = self.handle_exec_outcome(pid);
            self.read_ready_fd(pid);
            let messages =
                self.notify_sockets.receive(|owner, _| owner == unit, |owner, sender| self.may_notify(owner, sender));
            self.handle_messages(messages);
        }

        let unsaved = self.dispatch_unsaved(Event::Exited { pid: Pid(pid), how });
        // No shutdown is under way and no exec is pending, so no further change of the status is expected soon.
        if self.machine.goal().is_none()
            && self.children.processes.starting().all(|(_, process)| process.exec.is_none())
        {
            self.status_writer.skip_debounce();
        }

        self.state.dying = None;
        ExitedChild { pid, how, unsaved, _exec_pipe: exec_pipe }
    }

    /// Saves a snapshot if `unsaved`, that is, if an exit has caused changes that no snapshot has yet.
    fn save_after_exits(&mut self, unsaved: bool) {
        if unsaved {
            self.save_snapshot();
        }
        fault_injection::at(fault_injection::Point::BeforeReap);
    }

    /// Removes a reaped child from all tables, after the results of its exit are performed and saved.
    fn forget_child(&mut self, ExitedChild { pid, how, .. }: ExitedChild) {
        self.children.reaping.forget(pid);
        match self.children.processes.remove(pid) {
            Some(process) => {
                if let Some(unit) = self.machine.unit(process.unit) {
                    self.children.cgroups.mark_for_removal(&unit.name);
                    // The background tasks of a job stay in its process group, and may be in the middle of a line.
                    let has_tasks = || unit.keeps_tasks && signal::send_group(pid, 0) != Err(Errno::ESRCH);
                    if process.role == Role::Main && self.machine.main_process(process.unit).is_none() && !has_tasks() {
                        self.logs.announce(unit, false);
                    }
                }
            }
            None => {
                let was_trial_or_reader = self.handle_trial_exit(pid, how) || self.handle_reader_exit(pid, how);
                if !was_trial_or_reader {
                    log::debug!("an orphan, pid {pid}, has ended and is reaped");
                }
            }
        }
    }

    /// Whether the OOM killer has killed the main process of `unit`, whose exit reason is `how`.
    fn was_out_of_memory(&self, unit: UnitId, how: ExitReason) -> bool {
        let killed = matches!(how, ExitReason::Signal { signal: Signal(libc::SIGKILL), .. });
        let unit = self.machine.unit(unit);
        killed && unit.is_some_and(|unit| self.children.cgroups.was_oom_killed(&unit.name))
    }
}
