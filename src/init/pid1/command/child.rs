//! The process of a command without a unit table.

use std::os::fd::{AsFd, AsRawFd, RawFd};

use crate::children::refused_signals;
use base::Signal;
use sys::program::inherited;
use sys::program::snapshot_memfd::SpawnRecord;
use sys::spawn::failure::Failure;
use sys::spawn::request::Program;
use sys::spawn::{Spawned, StartReports, exec_outcome, spawn};
use sys::{Errno, Pidfd, Wait, process, signal};
use units::control::Recipient;
use units::unit::{self, ExitReason, SpawnError, shell_status};

pub struct Child {
    pub pid: i32,
    /// The first word of the command.
    pub program: String,
    exec: Exec,
    /// Set once the kernel may reap it. Its pid may then belong to another process at any time.
    pidfd: Option<Pidfd>,
}

/// What is known about the exec of the command.
enum Exec {
    Pending(Spawned),
    Succeeded,
    /// A shell would exit with this status.
    Failed(u8),
}

impl Child {
    pub fn start(program: Program) -> Result<Child, Errno> {
        let spawned = spawn(&program, &SpawnRecord::default(), None)?;
        let name = program.arguments.first().map(|name| name.to_string_lossy().into_owned());
        Ok(Child { pid: spawned.pid, program: name.unwrap_or_default(), exec: Exec::Pending(spawned), pidfd: None })
    }

    /// Takes over the process after PID 1 has crashed and executed itself again.
    pub fn adopt(pid: i32, pidfd: Option<RawFd>) -> Child {
        let pidfd = pidfd.and_then(|number| inherited::take(number).ok()).map(Pidfd::from);
        Child { pid, program: String::new(), exec: Exec::Succeeded, pidfd }
    }

    /// Whether its exit can still be learnt.
    pub fn is_known(&self) -> bool {
        self.pidfd.is_some() || process::is_child(self.pid)
    }

    /// Prepares for reaping by the kernel. Returns whether that has succeeded.
    pub fn open_pidfd(&mut self) -> bool {
        if self.pidfd.is_none() {
            self.pidfd = Pidfd::of(self.pid).ok();
        }
        self.pidfd.is_some()
    }

    pub fn pidfd_number(&self) -> Option<RawFd> {
        self.pidfd.as_ref().map(|pidfd| pidfd.as_fd().as_raw_fd())
    }

    fn exec_pipe(&self) -> Option<RawFd> {
        match &self.exec {
            Exec::Pending(spawned) => Some(spawned.exec.as_raw_fd()),
            Exec::Succeeded | Exec::Failed(_) => None,
        }
    }

    pub fn descriptors(&self) -> [Option<RawFd>; 2] {
        [self.exec_pipe(), self.pidfd_number()]
    }

    /// Makes `wait` end when the kernel has reaped the process. With `with_exec`, `wait` also ends at the exec of the
    /// process. This has a cost: PID 1 wakes up in the middle of the exec, and takes the CPU from the command.
    pub fn watch(&self, wait: &mut Wait, with_exec: bool) {
        if let Some(pidfd) = self.pidfd_number() {
            // Only the hang-up is watched, which comes when the process is reaped. The pidfd is readable earlier, while
            // a tracer still holds the process.
            wait.watch(pidfd, false, false);
        }
        if with_exec && let Some(pipe) = self.exec_pipe() {
            wait.add(pipe);
        }
    }

    /// How it has exited, if the last sleep of `wait` has found it reaped.
    pub fn reaped_by_kernel(&self, wait: &Wait) -> Option<ExitReason> {
        let pidfd = self.pidfd.as_ref()?;
        if !wait.ready(pidfd.as_fd().as_raw_fd()) {
            return None;
        }
        // If the call fails, the pidfd is still ready in the next turn.
        pidfd.exit_reason()
    }

    /// Returns the result of the exec. `None` while it is pending, and after it has been returned once.
    pub fn read_exec_outcome(&mut self) -> Option<Result<(), SpawnError>> {
        let Exec::Pending(Spawned { exec, shared_with_child, .. }) = &mut self.exec else { return None };
        let mut reports = StartReports::default();
        let Err(Failure { stage, errno, detail }) = exec_outcome(exec, shared_with_child.as_mut(), &mut reports)?
        else {
            self.exec = Exec::Succeeded;
            return Some(Ok(()));
        };

        let error = SpawnError { stage, errno: unit::Errno(errno), detail, runner: reports.interpreter };
        self.exec = Exec::Failed(error.shell_status());
        Some(Err(error))
    }

    /// The status that a shell would report for the command, which has exited as `how` says.
    pub fn status(&self, how: ExitReason) -> u8 {
        if let Exec::Failed(status) = self.exec { status } else { shell_status(how) }
    }

    /// Sends `signal`. If the process has no group, it gets the signal itself: it is about to create its group, or has
    /// left it.
    pub fn signal(&self, Signal(number): Signal, to: Recipient) {
        let sent = match to {
            Recipient::Child => self.signal_process(number),
            Recipient::Group => match self.signal_group(number) {
                Err(Errno::ESRCH) => self.signal_process(number),
                sent => sent,
            },
        };
        refused_signals::report(self.pid, sent);
    }

    fn signal_process(&self, number: i32) -> Result<(), Errno> {
        match &self.pidfd {
            Some(pidfd) => pidfd.send(number),
            None => signal::send(self.pid, number),
        }
    }

    fn signal_group(&self, number: i32) -> Result<(), Errno> {
        match &self.pidfd {
            Some(pidfd) => pidfd.send_group(number),
            None => signal::send_group(self.pid, number),
        }
    }
}
