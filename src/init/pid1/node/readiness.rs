//! Reads what the units report on their readiness descriptors and notify sockets, and passes it to the state machine.

use std::path::Path;

use super::Node;
use crate::children::ready_fd::{MAX_BYTES_WITHOUT_NEWLINE, ReadOutcome, ReadyFd};
use sys::file::kernel_files;
use sys::process;
use sys::socket::received_fds::PeekedMessage;
use units::unit::{Event, Notice, NotifyFrom, Pid, UnitId};

impl Node {
    /// Reads the readiness descriptors that have data.
    pub(super) fn poll_ready_fds(&mut self) {
        let ready = |ready_fd: &ReadyFd| self.state.wait.ready(ready_fd.descriptor());
        let readable =
            self.children.processes.starting().filter(|(_, process)| process.ready_fd.as_ref().is_some_and(ready));
        let readable: Vec<i32> = readable.map(|(pid, _)| pid).collect();
        for pid in readable {
            self.read_ready_fd(pid);
        }
    }

    /// Stops reading from `pid`. A snapshot is saved before the descriptor is closed, because the last one names it.
    fn close_ready_fd(&mut self, pid: i32) {
        let ready_fd = self.children.processes.get_mut(pid).and_then(|process| process.ready_fd.take());
        self.save_snapshot();
        drop(ready_fd);
    }

    /// Reads what `pid` has written to its readiness descriptor. PID 1 stops reading after a newline, at EOF, or after
    /// too much other data.
    pub(super) fn read_ready_fd(&mut self, pid: i32) {
        if self.children.processes.get(&pid).is_none_or(|process| process.ready_fd.is_none()) {
            return;
        }

        let Some(process) = self.children.processes.get_mut(pid) else { return };
        let Some(ready_fd) = &mut process.ready_fd else { return };
        match ready_fd.read_once() {
            ReadOutcome::Nothing => {}
            ReadOutcome::End => self.close_ready_fd(pid),
            ReadOutcome::Newline => {
                let closed_later = process.ready_fd.take();
                self.dispatch(Event::Newline { pid: Pid(pid) });
                drop(closed_later);
            }
            ReadOutcome::Noise => {
                let unit = self.machine.unit(process.unit);
                let name = unit.map_or("", |unit| unit.name.as_str());
                log::warn!(
                    "unable to learn whether {name} is ready: it wrote {MAX_BYTES_WITHOUT_NEWLINE} bytes without a newline, or passed descriptors; not listening any more"
                );
                self.close_ready_fd(pid);
            }
        }
    }

    /// Reads and handles the messages on the sockets that are ready.
    pub(super) fn handle_notify_sockets(&mut self) {
        self.notify_sockets.resume_reading(|fd| self.state.wait.ready(fd));
        let messages = self
            .notify_sockets
            .receive(|_, fd| self.state.wait.ready(fd), |unit, sender| self.may_notify(unit, sender));
        self.handle_messages(messages);
    }

    /// Binds the sockets again whose files were removed from our runtime directory. Messages sent in the meantime are
    /// lost, so the watchdogs of these units restart.
    pub(super) fn restore_sockets(&mut self) {
        let Some(directory) = self.runtime.notify() else { return };
        if self.notify_sockets.all_exist(&directory) {
            return;
        }
        let messages = self.notify_sockets.receive(|_, _| true, |unit, sender| self.may_notify(unit, sender));
        self.handle_messages(messages);
        let restored = self.notify_sockets.restore(&directory);
        restored.into_iter().for_each(|unit| self.reset_watchdog(unit));
    }

    /// Handles the result of `NotifySockets::receive`.
    pub(super) fn handle_messages(&mut self, (events, with_descriptors): (Vec<Event>, Vec<UnitId>)) {
        events.into_iter().for_each(|event| self.handle_message(event));
        for unit in with_descriptors {
            if let Err(is_first_failure) = self.notify_sockets.discard_in_child(unit) {
                self.handle_stuck_socket(unit, is_first_failure);
            }
        }
    }

    /// Passes a message of a unit to the state machine. If the message names a new main process, PID 1 starts to track
    /// it first, so that its exit is not missed.
    fn handle_message(&mut self, mut event: Event) {
        let mut new_main_pids = Vec::new();
        if let Event::Notify { unit, notices, .. } = &mut event {
            for notice in notices {
                if let Notice::MainPid { pid, group } = notice {
                    *group = self.children.track(&self.machine, *unit, pid.0).map(Pid);
                    if group.is_some() {
                        new_main_pids.push((*unit, *pid));
                    }
                }
            }
        }
        self.dispatch(event);
        new_main_pids.into_iter().for_each(|(unit, pid)| self.children.confirm_main_process(&self.machine, unit, pid));
    }

    /// Restarts the watchdog of `unit`, whose messages PID 1 cannot read for now. Logs a warning if `is_first_failure`.
    fn handle_stuck_socket(&mut self, unit: UnitId, is_first_failure: bool) {
        let name = self.machine.unit(unit).map_or("", |unit| unit.name.as_str());
        if is_first_failure {
            log::warn!(
                "unable to listen to {name}: descriptors were passed to its notify socket, and no process could be made to close them; trying again"
            );
        }
        self.reset_watchdog(unit);
    }

    /// Restarts the watchdog of `unit`, whose last messages may be lost.
    fn reset_watchdog(&mut self, unit: UnitId) {
        if let Some(pid) = self.machine.main_process(unit) {
            let notices = vec![Notice::Watchdog];
            self.dispatch(Event::Notify { unit, pid, kin: false, notices });
        }
    }

    /// Whether the sender of a message may notify for the unit although it is not the main process.
    pub(super) fn may_notify(&self, id: UnitId, sender: &PeekedMessage) -> bool {
        let pid = sender.pid;
        let unit = self.machine.unit(id);
        let Some(unit) = unit.filter(|unit| unit.notify_from == NotifyFrom::Cgroup) else { return false };
        let is_main_group = |group| self.machine.main_group(id) == Some(Pid(group));
        let group = process::group(pid);
        // `systemd-notify` has often exited by now. Its message then counts if it ran as our user or as that of the
        // main process, and if the socket is a file: an abstract socket can be reached from other containers, too.
        let is_trusted_exited_sender = || {
            let socket_is_file = self.notify_sockets.path(id).is_some_and(Path::is_absolute);
            let main = || self.machine.main_process(id);
            let is_trusted_user =
                |user| user == process::own_user() || main().is_some_and(|main| runs_as(main.0, user));
            pid > 0 && group.is_none() && socket_is_file && sender.user.is_some_and(is_trusted_user)
        };
        self.children.cgroups.has(&unit.name, pid).unwrap_or(false)
            || group.is_some_and(is_main_group)
            || is_trusted_exited_sender()
    }
}

/// Whether `user` is the real, effective or saved user of `pid`. The owner of `/proc/PID` is not enough: it is root
/// after the process has changed its user.
fn runs_as(pid: i32, user: u32) -> bool {
    let status = kernel_files::read_text(format!("/proc/{pid}/status")).unwrap_or_default();
    let users = status.lines().find_map(|line| line.strip_prefix("Uid:")).unwrap_or_default();
    users.split_ascii_whitespace().any(|known| known.parse() == Ok(user))
}
