//! The events that the state machine receives, and the actions that it returns.

use std::time::Duration;

use serde::Deserialize;

use super::named_enum::named;
use super::{Stage, UnitId};
use base::signal::Signal;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Pid(pub i32);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Errno(pub i32);

/// How a process exited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExitReason {
    /// It exited with this code.
    Code(u8),
    /// This signal ended it; `core` if it left a core dump.
    Signal {
        /// The signal.
        signal: Signal,
        /// Whether it left a core dump.
        core: bool,
    },
    /// Unknown: the process had disappeared when PID 1 resumed after an internal error.
    #[default]
    Lost,
    /// The kernel killed it (SIGKILL) because its cgroup or the machine was out of memory.
    OutOfMemory,
}

named! {
    /// The role of a process in its unit.
    #[derive(Default)]
    pub enum Role {
        /// The process of `exec`.
        #[default]
        Main = "main",
        /// The process of `stop`.
        Stop = "stop",
        /// The process of `finish`.
        Finish = "finish",
        /// The process of a probe.
        Probe = "probe",
    }
}

/// Why a process that was forked did not execute its program.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpawnError {
    /// The step that failed.
    pub stage: Stage,
    /// The errno of the call that failed; 0 if no call failed, but a file or a name is missing or invalid.
    pub errno: Errno,
    /// The line of the `env-file`, or the index in `groups` or `rlimits`. For the program itself: 1 if it exists, but
    /// its interpreter or loader does not. Otherwise 0.
    pub detail: u32,
    /// The path of the missing interpreter or loader, if it is known.
    pub runner: Option<String>,
}

impl SpawnError {
    /// The error for a failed exec.
    pub fn exec(errno: Errno) -> SpawnError {
        SpawnError { stage: Stage::Exec, errno, detail: 0, runner: None }
    }
}

/// A line of an sd_notify datagram that PID 1 understands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// `READY=1`.
    Ready,
    /// `STOPPING=1`.
    Stopping,
    /// `STATUS=...`, printable and at most 256 bytes.
    Status(String),
    /// `WATCHDOG=1`.
    Watchdog,
    /// `WATCHDOG=trigger`.
    WatchdogTrigger,
    /// `WATCHDOG_USEC=...`.
    WatchdogSpan(Duration),
    /// `EXTEND_TIMEOUT_USEC=...`.
    ExtendTimeout(Duration),
    /// `RELOADING=1`.
    Reloading,
    /// `MAINPID=...`.
    MainPid {
        /// The new main process.
        pid: Pid,
        /// Its process group; `None` until the caller has verified that the process belongs to the unit.
        group: Option<Pid>,
    },
}

named! {
    /// How a shutdown ends.
    #[derive(Default)]
    pub enum Goal {
        /// PID 1 exits (a container).
        #[default]
        Exit = "exit",
        /// The machine powers off.
        PowerOff = "power-off",
        /// The machine reboots.
        Reboot = "reboot",
        /// The machine halts.
        Halt = "halt",
    }
}

named! {
    /// What a request asks of a unit.
    pub enum Operation {
        /// Start it, whatever its backoff.
        Start = "start",
        /// Stop it and keep it stopped.
        Stop = "stop",
        /// Stop it if it runs, then start it.
        Restart = "restart",
        /// Send it its `reload-signal`.
        Reload = "reload",
    }
}

/// A request of a user for one unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    pub unit: UnitId,
    pub wish: Operation,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
pub struct RequestCounts {
    pub taken: u64,
    pub refused: u64,
    /// Why the last refused request was refused. In the counts of one unit: `None` if the last request was accepted.
    pub refusal: Option<String>,
}

impl RequestCounts {
    pub fn count(&self) -> u64 {
        self.taken.saturating_add(self.refused)
    }

    pub(super) fn take(&mut self) {
        self.taken = self.taken.saturating_add(1);
    }

    /// Counts a refused request, with the reason.
    pub(super) fn refuse(&mut self, cause: String) {
        self.refused = self.refused.saturating_add(1);
        self.refusal = Some(cause);
    }
}

/// An event for the state machine. It contains a pid only while that process is not yet reaped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The result of [`Action::Spawn`]. It is the next event after that action.
    Spawned {
        unit: UnitId,
        role: Role,
        /// Its pid, or the error of fork.
        outcome: Result<Pid, Errno>,
    },
    /// The exec pipe closed: exec succeeded. (If the process died before, its exit follows as another event.)
    Execed {
        /// The process.
        pid: Pid,
    },
    /// The exec pipe reported a failure: the process did not execute its program, and is about to exit with 126 or 127.
    ExecFailed {
        /// The process.
        pid: Pid,
        /// The cause.
        error: SpawnError,
    },
    /// A child has exited and is *still a zombie*. The caller reaps it after the resulting actions, so these can still
    /// signal its pid and its process group. After that, only [`Action::KillLeftovers`] can signal the rest of the
    /// group.
    Exited {
        /// Any child of PID 1, also one that belongs to no unit.
        pid: Pid,
        how: ExitReason,
    },
    /// A datagram on the notify socket of `unit`. The kernel names `pid` as its sender.
    Notify {
        /// The unit that the socket belongs to.
        unit: UnitId,
        /// The sender.
        pid: Pid,
        /// Whether the unit has `notify-from = "cgroup"` and the sender is one of its processes.
        kin: bool,
        /// The lines that PID 1 understands.
        notices: Vec<Notice>,
    },
    /// The process wrote a newline to the descriptor of `ready = "fd:N"`.
    Newline {
        /// The process.
        pid: Pid,
    },
    /// A user requests something of a unit.
    Request(Request),
    /// A user requests a signal for the main process of a unit.
    Kill { unit: UnitId, signal: Signal },
    /// A user requests a shutdown with this exit status. In a shutdown it only replaces the status.
    ShutdownWith(u8),
    /// A signal that PID 1 does not handle itself. It is forwarded to the units that have it in `forward`.
    Forwarded(Signal),
    /// Shut down. A further request changes nothing.
    Shutdown(Goal),
    /// The container's runtime has asked for the shutdown in progress. It sends SIGKILL after a timeout of its own.
    RuntimeWaits,
    /// The owner does not wait for the shutdown in progress: every timeout is limited to a second. A second one kills.
    Hurry,
    /// The result of [`Action::Sweep`]. It is the next event after that action.
    Swept {
        /// The number of live children that belong to no unit with `last`. Zombies do not count.
        left: usize,
    },
    /// The result of [`Action::FindLeftovers`]. It follows at once, or after the caller has reaped the child whose exit
    /// it is handling.
    LeftoversFound {
        /// The unit.
        unit: UnitId,
        /// Whether any process is left.
        left: bool,
        /// The daemon that becomes the main process of the service. Only set after a scan that sent no stop signal.
        new_main: Option<NewMainProcess>,
    },
    /// Time has passed; nothing else.
    Tick,
}

/// Which of the processes that a main process has left behind get the stop signal. Each gets it once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SignalScope {
    /// Those outside of its process group. The group got the signal before.
    #[default]
    Others,
    /// All.
    All,
    /// None, since one of them may be the service itself.
    None,
}

/// A daemon that becomes the main process of its service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewMainProcess {
    /// The process, a child of PID 1.
    pub pid: Pid,
    /// Its process group.
    pub group: Pid,
}

/// The target of a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Process(Pid),
    /// The process group that this pid leads; only the process, if there is no such group yet.
    Group(Pid),
    /// The process group that this process belongs to, but does not lead.
    Joined {
        /// The process. It is not reaped yet.
        pid: Pid,
        /// The process group id. The leader of the group may be gone.
        group: Pid,
    },
}

impl Target {
    pub const fn pid(self) -> Pid {
        match self {
            Target::Process(pid) | Target::Group(pid) | Target::Joined { pid, .. } => pid,
        }
    }
}

named! {
    /// The level of a log line.
    #[derive(Default)]
    pub enum Level {
        /// A request or a part of the configuration cannot be fulfilled.
        Error = "error",
        /// A failure that PID 1 handles.
        Warning = "warning",
        /// Normal progress.
        #[default]
        Info = "info",
    }
}

/// The result of a shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Whether PID 1 exits, or the machine powers off, reboots or halts.
    pub goal: Goal,
    /// The exit status, if PID 1 exits: the one that a user has requested, or that of the unit whose `give-up` ended
    /// the node (never 0). Otherwise that of the main command (128 + N after signal N), or without one 0, or 1 if
    /// something had to be killed. In these cases it is 1 in place of 0 if the set-up was cut short.
    pub status: u8,
}

/// An action that the caller must perform.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Action {
    /// Fork a process. The answer [`Event::Spawned`] must be the next event.
    Spawn {
        unit: UnitId,
        /// The role of the process: it runs `exec`, `stop`, `finish` or a probe.
        role: Role,
    },
    /// Send a signal. A missing target is not an error.
    Signal {
        /// The target.
        target: Target,
        /// The signal.
        signal: Signal,
    },
    /// Kill every process in the cgroup of the unit, if it has one. An empty cgroup is not an error.
    KillCgroup {
        /// The unit.
        unit: UnitId,
    },
    /// Look for remaining processes of `group`, the process group of a main process that has exited, or, with `kill =
    /// "cgroup"`, of the whole unit. The answer is [`Event::LeftoversFound`].
    FindLeftovers {
        unit: UnitId,
        /// The process group id. Once the group is empty, the kernel may reuse the id.
        group: Pid,
        /// Which of the processes get the unit's stop signal.
        scope: SignalScope,
    },
    /// Send SIGTERM to the processes that the main process has left behind, as far as `kill` covers them.
    TerminateLeftovers {
        /// The unit.
        unit: UnitId,
        /// The process group of the main process.
        group: Pid,
    },
    /// Kill the remaining processes of such a group, unless its id was reused.
    KillLeftovers {
        /// The unit.
        unit: UnitId,
        /// The process group id.
        group: Pid,
    },
    /// Send `signal` to every child that belongs to no unit with `last`. Each child gets a signal only once. The answer
    /// [`Event::Swept`] must be the next event.
    Sweep {
        /// The signal.
        signal: Signal,
    },
    /// Close PID 1's write ends of the log pipes, so that `logd` reads EOF and exits.
    #[default]
    CloseLogs,
    /// The unit was removed from the table and is down: delete all data about it.
    Forget {
        /// The unit.
        unit: UnitId,
    },
    /// Log a line. The text follows `program: level: `.
    Log(Level, String),
    /// Exit, power off, reboot or halt. This is always the last action.
    Halt(Verdict),
}
