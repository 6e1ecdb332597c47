//! Compatibility with tini, dumb-init and catatonit: how this program behaves, and which messages it prints, if it is
//! called by one of their names.

use std::fmt::{self, Write};

use crate::unit::ExitReason;
use base::signal::Signal;

/// An init that runs a single command in a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompatInit {
    /// tini, which is docker's `docker-init`.
    Tini,
    /// dumb-init.
    DumbInit,
    /// catatonit, which is podman's `podman-init`.
    Catatonit,
}

/// The names by which this program acts as one of them. A version or an architecture may follow:
/// `tini-static-arm64`, `dumb-init_1.2.5_x86_64`.
const NAMES: [(&[u8], CompatInit); 5] = [
    (b"tini", CompatInit::Tini),
    (b"docker-init", CompatInit::Tini),
    (b"dumb-init", CompatInit::DumbInit),
    (b"catatonit", CompatInit::Catatonit),
    (b"podman-init", CompatInit::Catatonit),
];
/// The path at which older container engines mount tini. A file `init` elsewhere is the init of a machine.
const OLD_DOCKER_INIT_PATH: &[u8] = b"/dev/init";

/// The signals of job control, whose default action stops a process.
const JOB_CONTROL_SIGNALS: [i32; 3] = [libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU];

/// An event about which an init may print a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogEvent<'a> {
    /// The command was forked, as process `pid`.
    Spawned {
        /// The program of the command, as it was typed.
        command: &'a str,
        /// Its pid.
        pid: i32,
    },
    Session,
    /// The command could not be executed.
    ExecFailed {
        /// The program of the command, as it was typed.
        command: &'a str,
        /// The text of the error.
        cause: &'a str,
    },
    /// This init is neither PID 1 nor a subreaper, so it does not get orphans.
    NoReaper,
    /// A signal was received.
    Received(Signal),
    /// A signal was ignored, because the kernel sent it only for the loss of the terminal.
    TtyHandOff(Signal),
    /// A signal was forwarded, perhaps translated to another one; with `None` it was dropped.
    Forwarded(Signal, Option<Signal>),
    /// The init stops itself until it receives CONT.
    Suspended,
    Ended {
        /// Its pid.
        pid: i32,
        /// Its exit status or signal.
        how: ExitReason,
        /// Whether it was the command, not an orphan.
        command: bool,
    },
    /// An orphan was reaped, and `-w` requests a warning.
    Reaped(i32),
    /// The init exits with this status.
    Exits(u8),
}

impl CompatInit {
    /// The init whose name is `name`, which may be a path; `None` if it is the name of none of them.
    pub fn called(name: &[u8]) -> Option<CompatInit> {
        if name == OLD_DOCKER_INIT_PATH {
            return Some(CompatInit::Tini);
        }
        let file = name.rsplit(|byte| *byte == b'/').next()?;
        let has_name = |known: &[u8]| {
            file.strip_prefix(known).is_some_and(|rest| rest.first().is_none_or(|next| b"-_.".contains(next)))
        };
        NAMES.iter().find(|(known, _)| has_name(known)).map(|(_, peer)| *peer)
    }

    /// The recipient of forwarded signals, unless an option sets it.
    pub fn recipient(self) -> Recipient {
        if self == CompatInit::DumbInit { Recipient::Group } else { Recipient::Child }
    }

    /// The exit status for a command that was not executed. `usual` is that of a shell: 126 or 127.
    pub fn not_run(self, usual: u8) -> u8 {
        match self {
            CompatInit::Tini => usual,
            CompatInit::DumbInit => 2,
            CompatInit::Catatonit => 1,
        }
    }

    /// Whether it becomes a subreaper without being told to if it is not PID 1.
    pub fn adopts(self) -> bool {
        self == CompatInit::Catatonit
    }

    /// Whether the init itself changes to the directory `/`. Its command keeps the directory of the caller.
    pub fn changes_to_root_directory(self) -> bool {
        self != CompatInit::Tini
    }

    /// Whether it also stops itself when it receives `signal`.
    pub fn stops_at(self, signal: i32) -> bool {
        self == CompatInit::DumbInit && JOB_CONTROL_SIGNALS.contains(&signal)
    }

    /// The signal that it forwards for `signal` if no `-r` applies; `None` if it drops the signal.
    pub fn forwarded(self, signal: i32, to: Recipient) -> Option<Signal> {
        match self {
            CompatInit::Tini if signal != libc::SIGTSTP && JOB_CONTROL_SIGNALS.contains(&signal) => None,
            CompatInit::Catatonit if JOB_CONTROL_SIGNALS.contains(&signal) => None,
            // In an orphaned process group, the kernel does not stop a process for TSTP, TTIN or TTOU. So STOP is sent
            // instead.
            CompatInit::DumbInit if to == Recipient::Group && JOB_CONTROL_SIGNALS.contains(&signal) => {
                Some(Signal(libc::SIGSTOP))
            }
            _ => Some(Signal(signal)),
        }
    }

    /// Whether this program imitates the messages of that init. Those of catatonit are left out, because they are meant
    /// for its developers.
    pub fn has_messages(self) -> bool {
        self != CompatInit::Catatonit
    }

    /// The lines that it prints about `event`, mostly none. `own` is the pid of this process. `verbosity` is that of
    /// tini: 0 errors, 1 warnings, 2 information, 3 all.
    pub fn message(self, own: i32, verbosity: usize, event: LogEvent<'_>) -> String {
        match self {
            CompatInit::Tini => tini(own, verbosity, event),
            CompatInit::DumbInit => dumb_init(verbosity > 1, event),
            CompatInit::Catatonit => String::new(),
        }
    }
}

/// The messages of tini.
fn tini(own: i32, verbosity: usize, event: LogEvent<'_>) -> String {
    const FATAL: usize = 0;
    const WARN: usize = 1;
    const INFO: usize = 2;
    const DEBUG: usize = 3;
    const LEVELS: [&str; 4] = ["FATAL", "WARN ", "INFO ", "DEBUG"];

    let mut lines = String::new();
    let mut line = |level: usize, text: fmt::Arguments<'_>| {
        if level <= verbosity
            && let Some(name) = LEVELS.get(level)
        {
            let _ = writeln!(lines, "[{name} tini ({own})] {text}");
        }
    };

    match event {
        LogEvent::ExecFailed { command, cause } => line(FATAL, format_args!("exec {command} failed: {cause}")),
        LogEvent::NoReaper => {
            line(
                WARN,
                format_args!("Not PID 1 and no subreaper: zombie reaping won't work. Use -s or set TINI_SUBREAPER."),
            );
        }
        LogEvent::Reaped(pid) => line(WARN, format_args!("Reaped zombie process with pid={pid}")),
        LogEvent::Spawned { command, pid } => {
            line(INFO, format_args!("Spawned child process '{command}' with pid '{pid}'"))
        }
        LogEvent::Received(Signal(libc::SIGCHLD)) => line(DEBUG, format_args!("Received SIGCHLD")),
        LogEvent::Received(signal) => line(DEBUG, format_args!("Passing signal: '{}'", described(signal))),
        LogEvent::Ended { pid, how, command } => {
            line(DEBUG, format_args!("Reaped child with pid: '{pid}'"));
            match how {
                _ if !command => {}
                ExitReason::Code(code) => line(INFO, format_args!("Main child exited normally (with status '{code}')")),
                how => {
                    let signal = described(signal(how));
                    line(INFO, format_args!("Main child exited with signal (with signal '{signal}')"));
                }
            }
        }
        LogEvent::Session
        | LogEvent::TtyHandOff(_)
        | LogEvent::Forwarded(..)
        | LogEvent::Suspended
        | LogEvent::Exits(_) => {}
    }

    lines
}

/// The messages of dumb-init. `debug`: print all, not only errors.
fn dumb_init(debug: bool, event: LogEvent<'_>) -> String {
    let mut lines = String::new();
    let mut line = |text: fmt::Arguments<'_>| {
        let _ = writeln!(lines, "[dumb-init] {text}");
    };

    match event {
        LogEvent::ExecFailed { command, cause } => line(format_args!("{command}: {cause}")),
        _ if !debug => {}
        LogEvent::Spawned { pid, .. } => line(format_args!("Child spawned with PID {pid}.")),
        LogEvent::Session => line(format_args!("setsid complete.")),
        LogEvent::Received(Signal(signal)) => line(format_args!("Received signal {signal}.")),
        LogEvent::TtyHandOff(Signal(signal)) => line(format_args!("Ignoring tty hand-off signal {signal}.")),
        LogEvent::Forwarded(Signal(from), Some(Signal(to))) => {
            if from != to {
                line(format_args!("Translating signal {from} to {to}."));
            }
            line(format_args!("Forwarded signal {to} to children."));
        }
        LogEvent::Forwarded(Signal(from), None) => {
            line(format_args!("Not forwarding signal {from} to children (ignored)."));
        }
        LogEvent::Suspended => line(format_args!("Suspending self due to TTY signal.")),
        LogEvent::Ended { pid, how: ExitReason::Code(code), .. } => {
            line(format_args!("A child with PID {pid} exited with exit status {code}."));
        }
        LogEvent::Ended { pid, how, .. } => {
            line(format_args!("A child with PID {pid} was terminated by signal {}.", signal(how).0));
        }
        LogEvent::Exits(status) => line(format_args!("Child exited with status {status}. Goodbye.")),
        LogEvent::NoReaper | LogEvent::Reaped(_) => {}
    }

    lines
}

/// The signal that killed a process; KILL if `how` has none.
fn signal(how: ExitReason) -> Signal {
    match how {
        ExitReason::Signal { signal, .. } => signal,
        _ => Signal(libc::SIGKILL),
    }
}

/// The description of `signal` in libc (strsignal).
fn described(signal: Signal) -> &'static str {
    const DESCRIPTIONS: [&str; 31] = [
        "Hangup",
        "Interrupt",
        "Quit",
        "Illegal instruction",
        "Trace/breakpoint trap",
        "Aborted",
        "Bus error",
        "Floating point exception",
        "Killed",
        "User defined signal 1",
        "Segmentation fault",
        "User defined signal 2",
        "Broken pipe",
        "Alarm clock",
        "Terminated",
        "Stack fault",
        "Child exited",
        "Continued",
        "Stopped (signal)",
        "Stopped",
        "Stopped (tty input)",
        "Stopped (tty output)",
        "Urgent I/O condition",
        "CPU time limit exceeded",
        "File size limit exceeded",
        "Virtual timer expired",
        "Profiling timer expired",
        "Window changed",
        "I/O possible",
        "Power failure",
        "Bad system call",
    ];
    let known = usize::try_from(signal.0).ok().and_then(|number| DESCRIPTIONS.get(number.checked_sub(1)?));
    known.copied().unwrap_or("Real-time signal")
}

/// The recipient of forwarded signals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recipient {
    /// The process group that the command leads.
    Group,
    /// The command alone.
    Child,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::ExitReason;
    use base::signal::RTMIN;

    #[test]
    fn an_init_is_recognized_by_the_name_of_the_program() {
        for (name, peer) in [
            ("tini", Some(CompatInit::Tini)),
            ("/sbin/docker-init", Some(CompatInit::Tini)),
            ("/tini-static-arm64", Some(CompatInit::Tini)),
            ("/dev/init", Some(CompatInit::Tini)),
            ("/usr/local/bin/dumb-init", Some(CompatInit::DumbInit)),
            ("dumb-init_1.2.5_x86_64", Some(CompatInit::DumbInit)),
            ("/usr/libexec/podman/catatonit", Some(CompatInit::Catatonit)),
            ("/run/podman-init", Some(CompatInit::Catatonit)),
            ("/sbin/init", None),
            ("init", None),
            ("/a/tini/clusteros-init", None),
            ("tinit", None),
            ("", None),
        ] {
            assert_eq!(CompatInit::called(name.as_bytes()), peer, "{name}");
        }
    }

    #[test]
    fn job_control_differs_between_the_inits() {
        use super::Recipient::{Child, Group};
        use libc::{SIGCONT, SIGSTOP, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU};
        const DROPPED: i32 = 0;
        let sent = [SIGTSTP, SIGTTIN, SIGTTOU, SIGCONT, SIGTERM];
        let passed =
            |peer: CompatInit, to| sent.map(|number| peer.forwarded(number, to).map_or(DROPPED, |signal| signal.0));

        assert_eq!(passed(CompatInit::Tini, Child), [SIGTSTP, DROPPED, DROPPED, SIGCONT, SIGTERM]);
        assert_eq!(passed(CompatInit::Catatonit, Child), [DROPPED, DROPPED, DROPPED, SIGCONT, SIGTERM]);
        assert_eq!(passed(CompatInit::DumbInit, Group), [SIGSTOP, SIGSTOP, SIGSTOP, SIGCONT, SIGTERM]);
        assert_eq!(passed(CompatInit::DumbInit, Child), sent);
    }

    #[test]
    fn messages_are_those_of_the_emulated_init() {
        let ended = ExitReason::Code(3);
        let killed = ExitReason::Signal { signal: Signal(libc::SIGTERM), core: false };
        let made = LogEvent::Spawned { command: "sh", pid: 7 };

        for (peer, verbosity, event, expected) in [
            (CompatInit::Tini, 1, made, ""),
            (CompatInit::Tini, 2, made, "[INFO  tini (1)] Spawned child process 'sh' with pid '7'\n"),
            (CompatInit::Tini, 1, LogEvent::Reaped(9), "[WARN  tini (1)] Reaped zombie process with pid=9\n"),
            (CompatInit::Tini, 0, LogEvent::Reaped(9), ""),
            (CompatInit::Tini, 3, LogEvent::Received(Signal(libc::SIGCHLD)), "[DEBUG tini (1)] Received SIGCHLD\n"),
            (
                CompatInit::Tini,
                3,
                LogEvent::Received(Signal(RTMIN + 3)),
                "[DEBUG tini (1)] Passing signal: 'Real-time signal'\n",
            ),
            (
                CompatInit::Tini,
                2,
                LogEvent::Ended { pid: 7, how: killed, command: true },
                "[INFO  tini (1)] Main child exited with signal (with signal 'Terminated')\n",
            ),
            (
                CompatInit::Tini,
                3,
                LogEvent::Ended { pid: 7, how: ended, command: true },
                "[DEBUG tini (1)] Reaped child with pid: '7'\n[INFO  tini (1)] Main child exited normally (with status '3')\n",
            ),
            (
                CompatInit::Tini,
                0,
                LogEvent::ExecFailed { command: "x", cause: "No such file or directory" },
                "[FATAL tini (1)] exec x failed: No such file or directory\n",
            ),
            (CompatInit::DumbInit, 1, made, ""),
            (CompatInit::DumbInit, 2, made, "[dumb-init] Child spawned with PID 7.\n"),
            (
                CompatInit::DumbInit,
                2,
                LogEvent::Forwarded(Signal(libc::SIGTERM), Some(Signal(libc::SIGQUIT))),
                "[dumb-init] Translating signal 15 to 3.\n[dumb-init] Forwarded signal 3 to children.\n",
            ),
            (CompatInit::Catatonit, 3, made, ""),
        ] {
            assert_eq!(peer.message(1, verbosity, event), expected, "{peer:?} {verbosity} {event:?}");
        }
    }
}
