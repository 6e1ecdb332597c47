//! Creates the processes of the units, and reads the results of exec from their exec pipes.

use std::ffi::CString;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use super::Node;
use crate::children::cgroup::WITHOUT_MARKS;
use crate::children::process_table::Process;
use crate::children::ready_fd::ReadyFd;
use crate::children::spawn::StartSettings;
use crate::common::clock::time;
use crate::common::{fault_injection, fd_limit, logger};
use sys::Errno;
use sys::program::snapshot_memfd::SpawnRecord;
use sys::socket::received_fds;
use sys::spawn::failure::Failure;
use sys::spawn::log_pipe::LogPipe;
use sys::spawn::mark::{self, Marking};
use sys::spawn::{Spawned, StartReports};
use units::unit::machine::finish;
use units::unit::table::attributes::DeniedAttribute;
use units::unit::{self, Event, Pid, Ready, Role, SpawnError, UnitId, messages, stop_env};

/// The maximum number of different warnings about limits that units were not granted. Each is logged once, further ones
/// are not logged.
const MAX_LIMIT_WARNINGS: usize = 1000;

impl Node {
    /// Creates the process of `unit` for `role`, and returns its pid.
    pub(super) fn spawn(&mut self, id: UnitId, role: Role) -> Result<i32, Errno> {
        let unit = self.machine.unit(id).ok_or(Errno::EINVAL)?;
        let started = match role {
            Role::Stop | Role::Finish => self.machine.as_started(id),
            Role::Probe => self.machine.as_probed(id),
            Role::Main => None,
        };
        let unit = started.as_deref().unwrap_or(unit);

        received_fds::close_pending();
        let notify = if role == Role::Main { self.notify_sockets.path_for_start(id, unit) } else { None };
        let writer = self.logs.writer(id, unit, role);
        let mut settings = StartSettings {
            is_on_node: self.machine.table().is_of_node(),
            notify: notify.as_deref(),
            output: writer.map(|(output, _)| output),
            log: writer.map_or(LogPipe::Unchanged, |(_, log)| log),
            cgroup: self.children.cgroups.membership(unit, role),
            watchdog: if role == Role::Main { unit.watchdog } else { None },
            folders: if role == Role::Main { &unit.attributes.folders } else { &[] },
            ..StartSettings::default()
        };

        settings.environment = match role {
            Role::Stop => self.machine.stopping(time(), id).map(|stop| stop_env::variables(stop).into()),
            Role::Finish => {
                self.machine.service_result(id).map(|(aftermath, how)| finish::variables(unit, aftermath, how).into())
            }
            Role::Main | Role::Probe => None,
        }
        .unwrap_or_default();

        // PID 1's copy of the write end stays open until the child has its own.
        let (ready_fd, write) = match &unit.ready {
            Ready::Fd(number) if role == Role::Main => {
                let (ready_fd, write) = ReadyFd::open()?;
                settings.ready_fd = Some((write.as_raw_fd(), RawFd::from(*number)));
                (Some(ready_fd), Some(write))
            }
            _ => (None, None),
        };

        // Only `logd` is marked to stop last.
        let is_logd = unit.last;
        if is_logd {
            settings.keep = self.logs.logd_descriptors();
            settings.more = self.logs.arguments().collect();
        }

        let mut program = self.context.program(unit, role, settings)?;
        program.setup.limit = fd_limit::limit(unit);
        if unit.starts_jobs()
            && let Some(initctl) = self.reexec.initctl()
            && let Ok(path) = CString::new(initctl)
        {
            // This path is tried first.
            program.candidates.insert(0, path);
        }

        // Without a cgroup, the processes of a unit are recognized by a mark that they inherit (see `mark`).
        let needs_mark = !unit.main && !is_logd && !program.attributes.has_cgroup();
        let marking =
            if needs_mark { Marking::begin(mark::of_unit(&unit.name), &program.attributes.limits) } else { None };
        // The mark is needed but cannot be set. PID 1 could then not find the daemon that the `pid-file` names.
        if needs_mark && marking.is_none() && program.attributes.daemon.is_some() {
            log::error!("unable to follow the pid-file of {}: {WITHOUT_MARKS}", unit.name);
            return Err(Errno::EPERM);
        }

        let unsaved = SpawnRecord::default();
        let (spawn_record, pidfd) = match self.reexec.spawn_record(id, role) {
            Some((spawn_record, pidfd)) => (spawn_record, Some(pidfd)),
            None => (&unsaved, None),
        };
        let spawned = self.children.reaping.spawn(&program, spawn_record, pidfd);
        drop(marking);

        let Spawned { pid, exec, pidfd: _, shared_with_child } = spawned?;
        fault_injection::at(fault_injection::Point::AfterSpawn);
        drop(write);
        self.register_process(pid, Process { unit: id, role, exec: Some(exec), ready_fd, shared_with_child });
        Ok(pid)
    }

    /// Records a new process of a unit.
    pub(super) fn register_process(&mut self, pid: i32, process: Process) {
        let unit = self.machine.unit(process.unit);
        let (is_main, is_logd) = unit.map_or((false, false), |unit| (unit.main, unit.last));
        if is_main {
            self.context.hand_over();
        }
        if is_logd {
            self.logs.log_to_logd();
        }
        self.children.processes.insert(pid, process);
    }

    /// Handles the results of exec that have arrived.
    pub(super) fn handle_exec_outcomes(&mut self) {
        let ready: Vec<i32> = self
            .children
            .processes
            .starting()
            .filter(|(_, process)| process.exec.as_ref().is_some_and(|exec| self.state.wait.ready(exec.as_raw_fd())))
            .map(|(pid, _)| pid)
            .collect();
        let pipes: Vec<OwnedFd> = ready.into_iter().filter_map(|pid| self.handle_exec_outcome(pid)).collect();
        if !pipes.is_empty() {
            self.save_snapshot();
        }
    }

    /// Reads the result of the exec of `pid`, passes it to the state machine, and returns the exec pipe. The caller
    /// keeps the pipe open until a snapshot is saved: after a crash before that, the next program reads the result from
    /// the pipe again.
    pub(super) fn handle_exec_outcome(&mut self, pid: i32) -> Option<OwnedFd> {
        let mut reports = StartReports::default();
        let outcome = self.children.processes.exec_outcome(pid, &mut reports);
        let StartReports { shortfalls, interpreter } = reports;
        shortfalls.into_iter().for_each(|shortfall| self.warn_not_granted(pid, shortfall));

        let outcome = outcome?;
        let exec_pipe = self.children.processes.get_mut(pid).and_then(|process| process.exec.take());
        let unit = self.children.processes.get(&pid).and_then(|process| self.machine.unit(process.unit));

        if outcome.is_err() && unit.is_some_and(|unit| unit.last) {
            // `logd` did not start, so nothing reads the log pipe. Our own log lines, including the reason, go to the
            // console.
            logger::to_console();
            self.logs.release_syslog();
        }
        if outcome.is_ok() {
            self.children.processes.execed(pid);
        }

        self.dispatch(match outcome {
            Ok(()) => Event::Execed { pid: Pid(pid) },
            Err(Failure { stage, errno, detail }) => {
                let error = SpawnError { stage, errno: unit::Errno(errno), detail, runner: interpreter };
                Event::ExecFailed { pid: Pid(pid), error }
            }
        });
        exec_pipe
    }

    /// Logs once that the process `pid` was not granted a limit.
    fn warn_not_granted(&mut self, pid: i32, shortfall: DeniedAttribute) {
        // The other commands of a unit have the same limits as its main process: one warning is enough.
        let Some(process) = self.children.processes.get(&pid).filter(|process| process.role == Role::Main) else {
            return;
        };
        let Some(unit) = self.machine.unit(process.unit) else { return };
        let text = messages::not_granted(unit, shortfall);
        if self.state.limit_warnings.len() < MAX_LIMIT_WARNINGS && self.state.limit_warnings.insert(text.clone()) {
            log::warn!("{text}");
        }
    }
}
