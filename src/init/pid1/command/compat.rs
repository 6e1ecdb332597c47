//! Behaves around the command like the init that this program replaces (tini, dumb-init or catatonit), and logs in its
//! format.

use nix::libc::{SIGCHLD, SIGSTOP, SIGTERM};

use super::child::Child;
use crate::common::logger;
use base::signal::Signal;
use sys::spawn::request::{Group, Program};
use sys::{Errno, SignalState, process, signal, terminal};
use units::control::init_compat::{CompatInit, LogEvent};
use units::control::{Recipient, WrapOptions};
use units::unit::{ExitReason, shell_status};

#[derive(Clone, Copy)]
pub struct Compat<'a>(pub &'a WrapOptions);

impl Compat<'_> {
    /// Logs `event` in the format of the replaced init, which logs only few events.
    pub fn log(self, event: LogEvent<'_>) {
        if let Some(peer) = self.0.peer {
            // If the replaced init does not log this event, nothing is allocated.
            logger::text(&peer.message(process::own_pid(), self.0.verbosity, event));
        }
    }

    /// Sets up the process of the command as the replaced init does.
    pub fn prepare(self, program: &mut Program) {
        if self.0.peer != Some(CompatInit::DumbInit) {
            return;
        }

        let setup = &mut program.setup;
        setup.inherited_ignored = setup.signals.ignored;
        setup.signals = SignalState::default();
        if self.0.recipient() == Recipient::Child {
            // Both processes stay in one group: a terminal sends its signals to both, and a shell stops and continues
            // both.
            setup.group = Group::Ours;
            setup.foreground = false;
            return;
        }

        // The command gets a new session, which can take the terminal only if no other session has it.
        setup.group = Group::Session;
        setup.foreground = true;
        for sent in terminal::detach(0).iter() {
            self.log(LogEvent::Received(Signal(sent)));
            self.log(LogEvent::TtyHandOff(Signal(sent)));
        }
    }

    pub fn log_start(self, child: &Child) {
        if self.leaves_orphans() && !process::is_subreaper() {
            self.log(LogEvent::NoReaper);
        }
        self.log(LogEvent::Spawned { command: &child.program, pid: child.pid });
    }

    pub fn log_exec(self, child: &Child, failure: Option<Errno>) {
        match failure {
            Some(errno) => self.log(LogEvent::ExecFailed { command: &child.program, cause: errno.desc() }),
            None if self.0.recipient() == Recipient::Group => self.log(LogEvent::Session),
            None => {}
        }
    }

    pub fn log_orphan(self, pid: i32, how: ExitReason) {
        self.log(LogEvent::Received(Signal(SIGCHLD)));
        self.log(LogEvent::Ended { pid, how, command: false });

        if !self.0.peer.is_some_and(CompatInit::has_messages) {
            let level = if self.0.warn_on_reap { log::Level::Warn } else { log::Level::Debug };
            log::log!(level, "an orphan, pid {pid}, has ended and is reaped");
        } else if self.0.warn_on_reap {
            self.log(LogEvent::Reaped(pid));
        }
    }

    /// Does and logs what the replaced init does when its command has exited.
    pub fn command_exited(self, pid: i32, how: ExitReason) {
        self.log(LogEvent::Received(Signal(SIGCHLD)));
        self.log(LogEvent::Ended { pid, how, command: true });

        if self.0.peer == Some(CompatInit::DumbInit) {
            // dumb-init sends SIGTERM to the command's process group. As PID 1, the shutdown terminates every process
            // anyway. The kernel does not reuse the group's id while the group has a member.
            let passed = self.0.passes(SIGTERM);
            if let Some(signal) = passed
                && self.leaves_orphans()
                && self.0.recipient() == Recipient::Group
            {
                let _ = signal::send_group(pid, signal.0);
            }
            self.log(LogEvent::Forwarded(Signal(SIGTERM), passed));
        }
        self.log(LogEvent::Exits(shell_status(how)));
    }

    /// Stops this process, too, after a signal of job control, so that a shell takes its terminal back. PID 1 cannot
    /// stop itself.
    pub fn stop_at(self, number: i32) {
        if self.0.peer.is_some_and(|peer| peer.stops_at(number)) && process::own_pid() != 1 {
            self.log(LogEvent::Suspended);
            let _ = signal::send(process::own_pid(), SIGSTOP);
        }
    }

    /// Whether the processes that outlive the command keep running, as under the replaced init. PID 1 terminates them.
    pub fn leaves_orphans(self) -> bool {
        self.0.peer.is_some() && process::own_pid() != 1
    }
}
