//! Behaves around the command like the init that this program replaces (tini, dumb-init or catatonit), and logs in its
//! format.

use nix::libc::{SIGSTOP, SIGTERM};

use crate::event_loop::Node;
use crate::logs::logger;
use base::signal::Signal;
use sys::spawn::failure::Failure;
use sys::spawn::request::{Group, Program};
use sys::{Errno, SignalState, process, signal, terminal};
use units::control::init_compat::{CompatInit, LogEvent};
use units::control::{Mode, Recipient};
use units::unit::{ExitReason, Role};

impl Node {
    /// Logs `event` in the format of the replaced init, which logs only few events.
    pub(super) fn log_event(&self, event: LogEvent<'_>) {
        if let Some(peer) = self.wrap.peer {
            // If the replaced init does not log this event, nothing is allocated.
            logger::text(&peer.message(process::own_pid(), self.wrap.verbosity, event));
        }
    }

    /// Sets up the process of the command as the replaced init does.
    pub(super) fn prepare_command(&self, program: &mut Program) {
        if self.wrap.peer != Some(CompatInit::DumbInit) {
            return;
        }
        let setup = &mut program.setup;
        setup.inherited_ignored = setup.signals.ignored;
        setup.signals = SignalState::default();
        if self.wrap.recipient() == Recipient::Child {
            // Both processes stay in one group: a terminal sends its signals to both, and a shell stops and continues
            // both.
            (setup.group, setup.foreground) = (Group::Ours, false);
            return;
        }
        // The command gets a new session, which can take the terminal only if no other session has it.
        (setup.group, setup.foreground) = (Group::Session, true);
        for sent in terminal::detach(0).iter() {
            self.log_event(LogEvent::Received(Signal(sent)));
            self.log_event(LogEvent::TtyHandOff(Signal(sent)));
        }
    }

    /// Logs that the process of the command was created.
    pub(super) fn log_command_spawned(&self, pid: i32) {
        if self.wrap.peer.is_none() {
            return;
        }
        if process::own_pid() != 1 && !process::is_subreaper() {
            self.log_event(LogEvent::NoReaper);
        }
        self.log_event(LogEvent::Spawned { command: self.command(), pid });
    }

    /// Records and logs whether the exec of the command succeeded.
    pub(super) fn command_execed(&mut self, failure: Option<&Failure>) {
        self.wrap.not_run = failure.is_some();
        match failure {
            Some(failure) => {
                let cause = Errno::from_raw(failure.errno).desc();
                self.log_event(LogEvent::ExecFailed { command: self.command(), cause });
            }
            None if self.wrap.recipient() == Recipient::Group => self.log_event(LogEvent::Session),
            None => {}
        }
    }

    /// The name of the command's program.
    fn command(&self) -> &str {
        let main = self.machine.table().units.iter().find(|unit| unit.main);
        main.and_then(|main| main.exec.first()).map_or("", String::as_str)
    }

    /// Logs the exit of a child that is not reaped yet. For the command, also does what the replaced init does at that
    /// point.
    pub(super) fn log_exit(&self, pid: i32, how: ExitReason) {
        let Some(peer) = self.wrap.peer else { return };
        let command = self.processes.get(&pid).is_some_and(|process| process.role == Role::Main);
        self.log_event(LogEvent::Received(Signal(nix::libc::SIGCHLD)));
        self.log_event(LogEvent::Ended { pid, how, command });
        if !command {
            return;
        }
        if peer == CompatInit::DumbInit {
            let passed = self.wrap.passes(SIGTERM);
            // dumb-init sends SIGTERM to the command's process group when the command exits. Do so only when not PID 1:
            // as PID 1, the shutdown terminates every process group anyway.
            if let Some(signal) = passed.filter(|_| self.leaves_orphans() && self.wrap.recipient() == Recipient::Group)
            {
                let _ = self.reaping.signal_group(pid, signal.0, true);
            }
            self.log_event(LogEvent::Forwarded(Signal(SIGTERM), passed));
        }
        let status = match how {
            ExitReason::Code(code) => code,
            ExitReason::Signal { signal, .. } => {
                u8::try_from(signal.0).map_or(u8::MAX, |number| number.saturating_add(128))
            }
            ExitReason::Lost | ExitReason::OutOfMemory => 137,
        };
        self.log_event(LogEvent::Exits(status));
    }

    /// Stops this process, too, after a signal of job control, so that a shell takes its terminal back. PID 1 cannot
    /// stop itself.
    pub(super) fn stop_at(&self, number: i32) {
        let stops = self.mode == Mode::Command && self.wrap.peer.is_some_and(|peer| peer.stops_at(number));
        if stops && process::own_pid() != 1 {
            self.log_event(LogEvent::Suspended);
            let _ = signal::send(process::own_pid(), SIGSTOP);
        }
    }

    /// Whether the processes that outlive the command keep running, as under the replaced init. PID 1 terminates them.
    pub(super) fn leaves_orphans(&self) -> bool {
        self.wrap.peer.is_some() && process::own_pid() != 1
    }
}
