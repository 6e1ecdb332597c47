//! Reads the signals sent to PID 1, and acts on them.

use std::os::fd::AsRawFd;

use nix::libc::{SIGINT, SIGIO, SIGPIPE, SIGXFSZ};

use super::Node;
use crate::children::refused_signals;
use crate::common::clock::time;
use crate::common::fault_injection;
use crate::common::platform::{Platform, requester};
use crate::control::request;
use base::signal::{self, Signal};
use sys::process;
use sys::signal::{FIRST_QUEUED, Received};
use units::control::command_shutdown::Requester;
use units::control::signal::{FORCE_RELOAD, FORCE_SHUTDOWN, QUIET_STATUS};
use units::control::{SignalAction, meaning};
use units::unit::{Event, Role};

/// Signals that the kernel sends to a process that writes to a broken pipe, or beyond the file size limit.
const SELF_INFLICTED: [i32; 2] = [SIGPIPE, SIGXFSZ];
/// The maximum number of signals read in one turn. Real-time signals are queued, and a flood of them must not delay the
/// reaping of children.
const MAX_SIGNALS_PER_TURN: usize = 256;

impl Node {
    /// Reads and handles the pending signals. With `injects_faults`, certain signals crash PID 1 to test its recovery.
    pub(super) fn handle_signals(&mut self, injects_faults: bool) {
        if !self.state.wait.ready(self.signals.as_raw_fd()) {
            return;
        }

        for _ in 0..MAX_SIGNALS_PER_TURN {
            let Some(received) = self.signals.next() else { return };
            if injects_faults {
                fault_injection::inject_for_signal(received.signal);
            }

            if received.signal == SIGIO && received.kernel {
                self.runtime.schedule_check(time());
                continue;
            }
            // A self-inflicted signal is ignored: the write that caused it has already returned an error.
            let is_self_inflicted = SELF_INFLICTED.contains(&received.signal) && received.pid == process::own_pid();
            if !is_self_inflicted {
                self.handle_signal(received);
            }

            // A signal below `FIRST_QUEUED` is not queued, so another one is rarely pending, and no read follows.
            // If there is one, the next wait returns at once.
            if received.signal < FIRST_QUEUED {
                return;
            }
        }
    }

    /// Does what the signal means in the current mode.
    fn handle_signal(&mut self, received: Received) {
        // A closure, because most signals are not logged and need no name.
        let name = || signal::name(Signal(received.signal));
        match meaning(received.signal, self.platform.mode()) {
            SignalAction::Child => {}
            SignalAction::Shutdown(goal) => {
                if self.log_throttle.admit(time(), received.signal) {
                    log::info!("pid {} user {} asks to shut down ({})", received.pid, received.user, name());
                }
                let is_first = self.machine.goal().is_none();
                if is_first {
                    self.status_writer.node.shutdown_signal = Some(name());
                }

                // On a machine, INT is Ctrl-Alt-Del.
                let is_ctrl_c = received.signal == SIGINT
                    && self.platform == Platform::Container
                    && self.state.interrupts.is_ctrl_c(received.kernel, received.pid);
                self.dispatch(Event::Shutdown(goal));
                if self.platform == Platform::Container && requester(received.pid) == Requester::Runtime {
                    self.dispatch(Event::RuntimeWaits);
                }
                if received.value == Some(FORCE_SHUTDOWN) || (is_ctrl_c && !is_first) {
                    self.dispatch(Event::Hurry);
                }
            }
            SignalAction::Status => {
                self.status_writer.node.logd_idle_since = self.logs.idle_since();
                self.status_writer.ask(received.value == Some(QUIET_STATUS));
            }
            SignalAction::Reload => self.handle_hangup(received),
            SignalAction::Renew => {
                if self.log_throttle.admit(time(), received.signal) {
                    log::info!("pid {} user {} asks for a re-exec ({})", received.pid, received.user, name());
                }
                self.request_reexec();
            }
            SignalAction::Request => self.handle_request(received),
            SignalAction::Forward => self.forward(received.signal),
            SignalAction::Ignore(_) if !self.log_throttle.admit(time(), received.signal) => {}
            SignalAction::Ignore(reason) => {
                log::info!("{} from pid {} user {} is ignored: {reason}", name(), received.pid, received.user);
            }
        }
    }

    /// Forwards SIGHUP to the units that have it in their `forward`. If there is none, or if the signal has the value
    /// [`FORCE_RELOAD`], reloads the unit table.
    fn handle_hangup(&mut self, received: Received) {
        let signal = Signal(received.signal);
        let forwarded_to = if received.value == Some(FORCE_RELOAD) { None } else { self.machine.forwards(signal) };
        if self.log_throttle.admit(time(), received.signal) {
            let from = format!("pid {} user {}", received.pid, received.user);
            let name = signal::name(signal);
            match &forwarded_to {
                Some(what) => log::info!("{from} sends {name}: {what}; `initctl reload` reads the unit table again"),
                None => log::info!("{from} asks to reload the unit table ({name})"),
            }
        }
        match forwarded_to {
            Some(_) => self.dispatch(Event::Forwarded(signal)),
            None => self.request_reload(),
        }
    }

    /// Passes the request that came with a signal to the state machine. An invalid one is logged and refused.
    fn handle_request(&mut self, received: Received) {
        match request::read(received, self.status_writer.node.table.generation, self.machine.table()) {
            Ok(event) => self.dispatch(event),
            Err(text) => {
                if self.log_throttle.admit(time(), received.signal) {
                    log::warn!("{text}");
                }
                self.machine.refuse(text);
            }
        }
    }

    /// Passes a signal to the command, and to the units that have it in their `forward`.
    fn forward(&mut self, number: i32) {
        let main = self.children.processes.iter().find(|(_, process)| {
            process.role == Role::Main && self.machine.unit(process.unit).is_some_and(|unit| unit.main)
        });
        // The command comes first: the sender waits for its reaction.
        if let Some((pid, _)) = main {
            log::debug!("passing {} on to pid {pid}", signal::name(Signal(number)));
            refused_signals::report(*pid, self.children.reaping.signal_group(*pid, number, false));
        }
        self.dispatch(Event::Forwarded(Signal(number)));
    }
}
