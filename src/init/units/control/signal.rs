//! Defines what PID 1 does on each signal, depending on its mode.

use super::request;
use crate::unit::Goal;
use base::signal::RTMIN;

/// The role in which PID 1 runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// It wraps one command and has no unit table: signals are forwarded to the command.
    Command,
    /// It has neither a command nor a unit table: it reaps until it is told to exit.
    Pause,
    /// It runs a unit table in a container.
    Container,
    /// It runs a unit table as the init of a machine.
    Appliance,
}

/// What PID 1 does about a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignalAction {
    /// Starts an orderly shutdown. Only [`FORCE_SHUTDOWN`] and Ctrl-C ([`Interrupts`]) hurry one.
    Shutdown(Goal),
    /// Writes the status document and prints the status table. If [`QUIET_STATUS`] is queued with the signal, prints
    /// nothing.
    Status,
    /// Reads the unit table again and applies it. Unless [`FORCE_RELOAD`] is queued with the signal, units that have
    /// the signal in their `forward` get it instead, if there are any.
    Reload,
    /// Re-executes the program file, which may have been replaced, under the same pid.
    Renew,
    /// A request of `initctl`, encoded in the number queued with the signal ([`super::request`]).
    Request,
    /// A child has exited. PID 1 reaps after every wait, so there is nothing else to do.
    Child,
    /// Forwards it to the main command, if there is one, and to the units that have it in their `forward`.
    Forward,
    /// Does nothing but log this reason.
    Ignore(&'static str),
}

/// Queued with `USR1` by programs that only read the status document, such as a health check: no table is logged.
pub const QUIET_STATUS: i32 = 1;
/// Queued with `HUP` by `initctl reload`: the table is reloaded even if a unit has HUP in its `forward`.
pub const FORCE_RELOAD: i32 = 1;
/// Queued with a shutdown signal by `initctl shutdown --force` and `reboot -f`: the shutdown is hurried.
pub const FORCE_SHUTDOWN: i32 = -1;

/// Tells Ctrl-C from the other senders of INT.
#[derive(Clone, Copy, Debug, Default)]
pub struct Interrupts {
    /// An INT has come from a terminal, or from outside of the PID namespace.
    has_first: bool,
}

impl Interrupts {
    /// Records an INT, and returns whether it counts as Ctrl-C. `sender` is 0 for the kernel and for a process outside.
    ///
    /// The kernel sends the INT of a terminal. Without one, `docker run` passes Ctrl-C on from outside, as it does a
    /// `STOPSIGNAL`, so only a repeated one counts. An INT from inside is a script's.
    pub fn is_ctrl_c(&mut self, from_kernel: bool, sender: i32) -> bool {
        let is_repeated = sender == 0 && std::mem::replace(&mut self.has_first, true);
        from_kernel || is_repeated
    }
}

/// One signal's action in a container and on an appliance.
pub struct SignalRow {
    pub signal: i32,
    /// Its action in a container.
    pub container: SignalAction,
    /// Its action on a machine.
    pub appliance: SignalAction,
}

/// Every signal that PID 1 handles itself if there is a unit table. All others are forwarded.
pub const SIGNAL_ACTIONS: &[SignalRow] = &[
    // `docker stop` and `kubectl delete` send TERM.
    SignalRow {
        signal: libc::SIGTERM,
        container: SignalAction::Shutdown(Goal::Exit),
        appliance: SignalAction::Ignore(NOT_ON_A_MACHINE),
    },
    SignalRow {
        signal: libc::SIGQUIT,
        container: SignalAction::Shutdown(Goal::Exit),
        appliance: SignalAction::Ignore(NOT_ON_A_MACHINE),
    },
    // Ctrl-C in the foreground of a container. On a machine, the kernel sends INT to PID 1 for Ctrl-Alt-Del.
    SignalRow {
        signal: libc::SIGINT,
        container: SignalAction::Shutdown(Goal::Exit),
        appliance: SignalAction::Shutdown(Goal::Reboot),
    },
    // Sent by LXC, Incus, and the monitor of a UPS.
    SignalRow {
        signal: libc::SIGPWR,
        container: SignalAction::Shutdown(Goal::Exit),
        appliance: SignalAction::Shutdown(Goal::PowerOff),
    },
    // podman and LXC send RTMIN+3 to an init; the numbers are systemd's.
    SignalRow {
        signal: RTMIN + 3,
        container: SignalAction::Shutdown(Goal::Exit),
        appliance: SignalAction::Shutdown(Goal::Halt),
    },
    SignalRow {
        signal: RTMIN + 4,
        container: SignalAction::Shutdown(Goal::Exit),
        appliance: SignalAction::Shutdown(Goal::PowerOff),
    },
    SignalRow {
        signal: RTMIN + 5,
        container: SignalAction::Shutdown(Goal::Exit),
        appliance: SignalAction::Shutdown(Goal::Reboot),
    },
    SignalRow { signal: libc::SIGUSR1, container: SignalAction::Status, appliance: SignalAction::Status },
    SignalRow { signal: libc::SIGHUP, container: SignalAction::Reload, appliance: SignalAction::Reload },
    SignalRow { signal: libc::SIGUSR2, container: SignalAction::Renew, appliance: SignalAction::Renew },
    SignalRow { signal: request::SIGNAL, container: SignalAction::Request, appliance: SignalAction::Request },
    SignalRow { signal: libc::SIGCHLD, container: SignalAction::Child, appliance: SignalAction::Child },
];

const NOT_ON_A_MACHINE: &str = "it does not end a machine; RTMIN+4 or PWR powers off, INT reboots";
const NOTHING_TO_PASS_IT_TO: &str = "this is a pause without a command; TERM or INT ends it";

/// The action of `signal` in `mode`. For a bare command, every signal but SIGCHLD is forwarded.
pub fn meaning(signal: i32, mode: Mode) -> SignalAction {
    let row = SIGNAL_ACTIONS.iter().find(|row| row.signal == signal);
    match (mode, row) {
        (Mode::Command | Mode::Pause, _) if signal == libc::SIGCHLD => SignalAction::Child,
        (Mode::Pause, Some(SignalRow { container: SignalAction::Shutdown(goal), .. })) => SignalAction::Shutdown(*goal),
        (Mode::Pause, _) => SignalAction::Ignore(NOTHING_TO_PASS_IT_TO),
        (Mode::Command, _) | (Mode::Container | Mode::Appliance, None) => SignalAction::Forward,
        (Mode::Container, Some(row)) => row.container,
        (Mode::Appliance, Some(row)) => row.appliance,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::Goal;
    use base::signal::RTMAX;

    const HALT: i32 = RTMIN + 3;
    const POWER_OFF: i32 = RTMIN + 4;
    const REBOOT: i32 = RTMIN + 5;

    #[test]
    fn a_bare_command_gets_every_signal() {
        for signal in (1..=31).chain(RTMIN..=RTMAX) {
            let expected = if signal == libc::SIGCHLD { SignalAction::Child } else { SignalAction::Forward };
            assert_eq!(meaning(signal, Mode::Command), expected, "{signal}");
        }
    }

    #[test]
    fn a_pause_ignores_all_but_shutdown_signals_and_sigchld() {
        for signal in (1..=31).chain(RTMIN..=RTMAX) {
            let meaning = meaning(signal, Mode::Pause);
            match signal {
                libc::SIGINT | libc::SIGQUIT | libc::SIGTERM | libc::SIGPWR | HALT | POWER_OFF | REBOOT => {
                    assert_eq!(meaning, SignalAction::Shutdown(Goal::Exit), "{signal}");
                }
                libc::SIGCHLD => assert_eq!(meaning, SignalAction::Child),
                _ => assert!(matches!(meaning, SignalAction::Ignore(_)), "{signal}"),
            }
        }
    }

    #[test]
    fn a_container_shuts_down() {
        for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGQUIT, libc::SIGPWR, HALT, POWER_OFF, REBOOT] {
            assert_eq!(meaning(signal, Mode::Container), SignalAction::Shutdown(Goal::Exit), "{signal}");
        }
    }

    #[test]
    fn a_machine_distinguishes_the_kinds_of_shutdown() {
        let goal = |signal| meaning(signal, Mode::Appliance);
        assert_eq!(goal(libc::SIGINT), SignalAction::Shutdown(Goal::Reboot));
        assert_eq!(goal(libc::SIGPWR), SignalAction::Shutdown(Goal::PowerOff));
        assert_eq!(goal(HALT), SignalAction::Shutdown(Goal::Halt));
        assert_eq!(goal(POWER_OFF), SignalAction::Shutdown(Goal::PowerOff));
        assert_eq!(goal(REBOOT), SignalAction::Shutdown(Goal::Reboot));
        let on_term = goal(libc::SIGTERM);
        assert!(matches!(on_term, SignalAction::Ignore(_)), "{on_term:?}");
        let on_quit = goal(libc::SIGQUIT);
        assert!(matches!(on_quit, SignalAction::Ignore(_)), "{on_quit:?}");
    }

    #[test]
    fn other_signals_mean_the_same_in_a_container_and_on_a_machine() {
        for mode in [Mode::Container, Mode::Appliance] {
            assert_eq!(meaning(libc::SIGUSR1, mode), SignalAction::Status);
            assert_eq!(meaning(libc::SIGCHLD, mode), SignalAction::Child);
            assert_eq!(meaning(RTMIN + 8, mode), SignalAction::Request);
            assert_eq!(meaning(libc::SIGHUP, mode), SignalAction::Reload);
            assert_eq!(meaning(libc::SIGUSR2, mode), SignalAction::Renew);
            for signal in [libc::SIGWINCH, libc::SIGALRM, libc::SIGCONT, libc::SIGTSTP, RTMIN, RTMAX, 99] {
                assert_eq!(meaning(signal, mode), SignalAction::Forward, "{signal}");
            }
        }
    }

    #[test]
    fn never_forwarded_agrees_with_the_actions_of_pid_1() {
        for signal in (1..=31).chain(RTMIN..=RTMAX) {
            // KILL and STOP cannot be forwarded. A signal of a fault means a fault of PID 1 itself.
            let faults =
                [libc::SIGILL, libc::SIGTRAP, libc::SIGABRT, libc::SIGBUS, libc::SIGFPE, libc::SIGSEGV, libc::SIGSYS];
            let other = [libc::SIGKILL, libc::SIGSTOP].contains(&signal) || faults.contains(&signal);
            let passes = meaning(signal, Mode::Container) == SignalAction::Forward && !other;
            let passes = passes || signal == libc::SIGHUP;
            assert_eq!(passes, !base::signal::NEVER_FORWARDED.contains(&signal), "{signal}");
        }
    }

    #[test]
    fn no_signal_has_two_rows() {
        for (at, row) in SIGNAL_ACTIONS.iter().enumerate() {
            assert!(SIGNAL_ACTIONS.iter().skip(at + 1).all(|other| other.signal != row.signal), "{}", row.signal);
        }
    }
}
