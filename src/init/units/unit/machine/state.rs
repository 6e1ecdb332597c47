//! The state of one unit, and everything that the state machine remembers about it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::unit::event::{Errno, ExitReason, Operation, Pid, RequestCounts, Role, SignalScope, SpawnError};
use crate::unit::named_enum::named;
use crate::unit::table::give_up::Failures;
use crate::unit::table::{CLEAN_EXIT_SIGNALS, Kind, Unit};
use crate::unit::{Attributes, History, Ready, Reason, UnitState};
use UnitState::{Backoff, Done, Failed, Off, Skipped, Starting, Stopping, Stuck, Up, Waiting};
use base::{Signal, Time};

/// After this time PID 1 logs once that a unit is still starting.
pub(crate) const SLOW_START_THRESHOLD: Duration = Duration::from_secs(30);

/// A [`UnitState`] with its data.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum State {
    #[default]
    Off,
    /// The reason.
    Skipped(String),
    Waiting,
    Backoff {
        until: Time,
        why: DownReason,
    },
    /// `pid` is `None` until the process is forked.
    Starting {
        pid: Option<Pid>,
        deadline: Option<Time>,
    },
    Up {
        pid: Pid,
    },
    Done,
    Stopping(Stop),
    /// `after_stop` is carried over from the stop that got stuck.
    Stuck {
        pid: Pid,
        after_stop: Option<AfterStop>,
    },
    Failed(DownReason),
}

/// No deadline.
pub(super) const NEVER: Time = Time::from_nanos(u64::MAX);

/// A stop in progress.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Stop {
    /// The main process, until it has exited.
    pub main: Option<Pid>,
    pub step: StopStep,
    /// The timeout of the step.
    pub deadline: Time,
    /// What follows the stop, if the unit failed or exited by itself.
    pub after_stop: Option<AfterStop>,
    /// How the main process exited during this stop, until `finish` is started for that exit.
    pub ended: Option<ExitReason>,
    /// A process group whose leader has exited but which may have other processes, and which of these still get the
    /// stop signal.
    pub left: Option<(Pid, SignalScope)>,
    /// The main process exited by itself, and no process that it left behind was found: the history does not show this
    /// stop.
    pub quiet: bool,
    /// The whole process group of the main process got the stop signal.
    pub group_signalled: bool,
    /// The main process got the stop signal while the `stop` command was still running.
    pub signalled_early: bool,
    /// The processes of this step have taken too long, and got SIGTERM.
    pub terminated: bool,
}

/// What follows a stop, and the reason.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct AfterStop {
    pub policy: Policy,
    pub why: DownReason,
}

impl AfterStop {
    /// True unless the unit enters `done` after the stop. That is, it is either retried or enters `failed`. A start
    /// request overrides both, and restarts the unit at once.
    pub fn is_retry_or_failure(&self) -> bool {
        self.policy != Policy::Done
    }
}

/// The progress of a stop.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum StopStep {
    /// The `stop` command runs; `None` until it is forked.
    Command(Option<Pid>),
    /// The stop signal was sent. A `stop` command that took too long may not be reaped yet.
    Signalled(Option<Pid>),
    /// The main process has exited, but others in its `group` or in the unit may be left. The next scan for them is at
    /// `next_poll`, and sends the stop signal to those that `scope` selects. `killed`: they got SIGKILL. A killed
    /// `stop` command may not be reaped yet.
    GroupLeftovers { group: Pid, next_poll: Time, command: Option<Pid>, scope: SignalScope, killed: bool },
    /// SIGKILL was sent. The `stop` command may not be reaped yet.
    Killed(Option<Pid>),
    /// The main process has exited, and the `finish` command runs; `None` until it is forked.
    Finish(Option<Pid>),
    /// The `finish` command got SIGKILL.
    FinishKilled(Pid),
}

impl Default for StopStep {
    fn default() -> StopStep {
        StopStep::Signalled(None)
    }
}

/// Why a unit is down.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum DownReason {
    /// It exited after it was ready.
    Ended(ExitReason),
    /// It exited before it was ready.
    EarlyEnd(ExitReason),
    /// Its process could not be forked.
    Fork(Errno),
    /// Its process did not execute the program.
    Exec(SpawnError),
    /// It was not ready within this long.
    StartTimeout(Duration),
    /// It sent no `WATCHDOG=1` for this long, or (`None`) reported a failure with `WATCHDOG=trigger`.
    Watchdog(Option<Duration>),
    /// It sent `STOPPING=1`, but had not exited after this time.
    Lingered(Duration),
    /// This many probes of its `health` have failed in a row.
    Unhealthy(u32),
    /// It failed too often. `last` is the last failure.
    GaveUp { after: u32, within: Duration, last: Box<DownReason> },
}

impl Default for DownReason {
    fn default() -> DownReason {
        DownReason::Ended(ExitReason::Lost)
    }
}

named! {
    /// What follows the exit of a unit.
    #[derive(Default)]
    pub(crate) enum Policy {
        /// It enters `done`.
        Done = "done",
        /// It starts again.
        #[default]
        Retry = "retry",
        /// It enters `failed`.
        Fail = "fail",
    }
}

named! {
    /// The result of a main process, for its `finish` command. `SERVICE_RESULT` has the same words as in systemd's
    /// `ExecStopPost=`.
    #[derive(Default)]
    pub enum ServiceResult {
        /// It exited successfully, or as requested.
        #[default]
        Success = "success",
        /// It exited with a status that does not count as success.
        ExitCode = "exit-code",
        /// A signal ended it.
        Signal = "signal",
        /// A signal ended it, with a core dump.
        CoreDump = "core-dump",
        /// The OOM killer killed it.
        OutOfMemory = "oom-kill",
        /// Its start or its stop took too long.
        Timeout = "timeout",
        /// It missed its watchdog, or its `health` failed.
        Watchdog = "watchdog",
    }
}

/// The progress of a unit's reload of its configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Reloading {
    #[default]
    No,
    /// It got its `reload-signal`, and may send `RELOADING=1` until this time.
    Asked(Time),
    /// It sent `RELOADING=1` at this time, and has not sent `READY=1` since.
    Runs(Time),
}

/// The progress of the probes of a unit.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Probing {
    #[default]
    None,
    /// The next probe starts at this time, if the unit still needs one.
    Due(Time),
    /// The process was requested, and the caller has not answered yet.
    Asked,
    /// A probe runs, and is killed at `until`.
    Runs { pid: Pid, until: Time },
    /// The probe got SIGKILL and has not exited yet. `again`: another one follows.
    Killed { pid: Pid, again: bool },
}

/// The keys that define how a unit is stopped, and the environment of the processes that do it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct StopSettings {
    pub stop: Option<Vec<String>>,
    pub stop_signal: Signal,
    pub finish: Option<Vec<String>>,
    pub env: BTreeMap<String, String>,
    pub attributes: Attributes,
}

impl StopSettings {
    pub fn of(unit: &Unit) -> StopSettings {
        let Unit { stop, stop_signal, finish, env, attributes, .. } = unit.clone();
        StopSettings { stop, stop_signal, finish, env, attributes }
    }
}

/// The watchdog of a unit since its last start.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Watchdog {
    /// The maximum time without a message; `None`: no limit. It is the table's, unless the unit has set another.
    pub span: Option<Duration>,
    /// The deadline for the next message.
    pub until: Option<Time>,
    /// The unit has sent `WATCHDOG=trigger`.
    pub triggered: bool,
    /// Its deadline was extended once since the last message: see [`Machine::extend_deadlines_after_suspend`].
    pub extended: bool,
}

impl Watchdog {
    /// The watchdog for a new start. It begins when the unit is ready.
    pub fn new(span: Option<Duration>) -> Watchdog {
        Watchdog { span, until: None, triggered: false, extended: false }
    }

    /// Resets the timer, when the unit becomes ready or sends `WATCHDOG=1`.
    pub fn feed(&mut self, now: Time) {
        self.extended = false;
        if !self.triggered {
            self.until = self.span.map(|span| now + span);
        }
    }

    /// Handles `WATCHDOG_USEC=`: sets the interval to `span`, from now. Zero disables the watchdog. `up`: the unit is
    /// ready already.
    pub fn set(&mut self, now: Time, span: Duration, up: bool) {
        self.span = (!span.is_zero()).then_some(span);
        if up {
            self.feed(now);
        }
    }

    /// Raises the interval to at least `span`, because a unit that is stopping sends no more messages.
    pub fn relax(&mut self, now: Time, span: Duration) {
        self.span = self.span.map(|known| known.max(span));
        if self.until.is_some() {
            self.feed(now);
        }
    }

    /// Handles `WATCHDOG=trigger`: the watchdog expires now.
    pub fn trigger(&mut self, now: Time) {
        self.triggered = true;
        self.until = Some(now);
    }

    /// Whether its deadline can be extended: that was not done since the last message.
    pub(super) fn can_extend(&self) -> bool {
        self.until.is_some() && !self.triggered && !self.extended
    }

    /// The failure if the watchdog has expired at `now`.
    pub fn expired(&self, now: Time) -> Option<DownReason> {
        let span = if self.triggered { None } else { self.span };
        if now >= self.until? { Some(DownReason::Watchdog(span)) } else { None }
    }
}

/// The state of one unit, and everything that is remembered about it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct UnitRuntime {
    pub state: State,
    /// The time at which it entered the state.
    pub since: Time,
    /// Whether it should run.
    pub wanted: bool,
    /// The time since which it should run. It waits for its `wants` for 30 s from then on.
    pub wanted_since: Time,
    /// It does not wait for its `wants` any longer.
    pub wants_over: bool,
    /// A restart is pending.
    pub restart_pending: bool,
    /// Its process does not match the table any more.
    pub stale: bool,
    /// The table disabled it, not a request.
    pub switched_off: bool,
    /// The `stop` command and the other keys of its last start, if a reload has changed them. `None`: those of the
    /// table apply.
    pub stop_settings: Option<Box<StopSettings>>,
    /// The reason why its `when` does not hold any more. It enters `skipped` once it is down.
    pub skip: Option<String>,
    /// The deadline of this state was extended once, because PID 1 and all other processes could not run for a while
    /// (`Machine::extend_deadlines_after_suspend`).
    pub deadline_extended: bool,
    /// It was removed from the table: it stops, and is then forgotten.
    pub removed: bool,
    /// It was removed and is down. It keeps its id until it is the last unit, so that no other id changes.
    pub forgotten: bool,
    /// The number of failures in a row.
    pub failures: u32,
    /// The times of its last failures, as far as `give-up` counts them.
    pub failed: Failures,
    /// The last delay between starts.
    pub delay: Duration,
    pub starts: u32,
    pub last_start: Time,
    pub ready_after: Option<Duration>,
    pub last_exit: Option<ExitReason>,
    /// The error that the exec pipe of the running main process reported.
    pub exec_error: Option<SpawnError>,
    /// PID 1 has logged that its start takes long, or for the command, the set-up.
    pub slow: bool,
    /// The text of its last `STATUS=`.
    pub status: Option<String>,
    /// Since the last start, PID 1 has logged that a foreign process sent a notification.
    pub foreign_notice_logged: bool,
    /// The last process other than the main process that sent `READY=1`. That `READY=1` counts once the process becomes
    /// the main process.
    pub other_ready: Option<Pid>,
    /// The result of its last main process, for the `finish` command.
    pub service_result: Option<ServiceResult>,
    pub watchdog: Watchdog,
    /// The process group of its main process, if the main process does not lead it.
    pub group: Option<Pid>,
    pub reloading: Reloading,
    /// Its main process went into the background. For a oneshot that is done, this means that it has left a service in
    /// the background.
    pub background: bool,
    /// It sent `STOPPING=1`, and must have exited by this time.
    pub stopping_deadline: Option<Time>,
    pub probing: Probing,
    /// The number of probes of its `health` that have failed in a row.
    pub failed_probes: u32,
    /// Why the last probe of its `health` was not executed.
    pub probe_error: Option<SpawnError>,
    /// Since the last start, PID 1 has logged that its probe has a problem.
    pub probe_error_logged: bool,
    /// PID 1 has logged that its `stop` or `finish` command was not executed. This suppresses a second message at the
    /// exit of that process.
    pub command_error_logged: bool,
    /// Why the last `stop` command of a unit without a main process has failed.
    pub stop_failed: Option<String>,
    /// The requests for it.
    pub requests: RequestCounts,
    /// Its last transitions.
    pub history: History,
}

impl UnitRuntime {
    /// The state of a unit that has not started yet. `skip`: the reason if its `when` does not hold.
    pub fn new(wanted: bool, skip: Option<String>, now: Time) -> UnitRuntime {
        UnitRuntime {
            state: skip.map_or(State::Off, State::Skipped),
            since: now,
            wanted,
            wanted_since: now,
            last_start: now,
            ..UnitRuntime::default()
        }
    }

    /// Enters `state`, and records the transition.
    pub fn enter(&mut self, state: State, now: Time) {
        self.state = state;
        if !self.start_has_effects() {
            self.stop_settings = None;
        }
        self.deadline_extended = false;
        self.since = now;
        self.history.record(now, self.state(), self.main_pid());
    }

    /// Returns to `state`, which the unit had before its last transition, and deletes that transition from the history.
    pub fn resume(&mut self, state: State) {
        self.state = state;
        self.history.retract();
        self.since = self.history.transitions().last().map_or(self.since, |last| last.at);
    }

    /// Enters `state`, and records `why` as the reason.
    pub fn enter_because(&mut self, state: State, now: Time, why: &str) {
        self.enter(state, now);
        self.history.explain(why);
    }

    /// The main process, if it runs.
    pub fn main_pid(&self) -> Option<Pid> {
        match &self.state {
            State::Starting { pid, .. } => *pid,
            State::Up { pid } | State::Stuck { pid, .. } => Some(*pid),
            State::Stopping(stop) => stop.main,
            State::Off
            | State::Skipped(_)
            | State::Waiting
            | State::Backoff { .. }
            | State::Done
            | State::Failed(_) => None,
        }
    }

    /// The process of the `stop` command, if it runs.
    pub fn stop_pid(&self) -> Option<Pid> {
        match &self.state {
            State::Stopping(Stop { step, .. }) => step.command(),
            _ => None,
        }
    }

    /// The process of the `finish` command, if it runs.
    pub fn finish_pid(&self) -> Option<Pid> {
        match &self.state {
            State::Stopping(Stop { step: StopStep::Finish(pid), .. }) => *pid,
            State::Stopping(Stop { step: StopStep::FinishKilled(pid), .. }) => Some(*pid),
            _ => None,
        }
    }

    /// The role of the process `pid`, if it belongs to this unit.
    pub fn role(&self, pid: Pid) -> Option<Role> {
        self.processes().into_iter().find(|(_, known)| *known == Some(pid)).map(|(role, _)| role)
    }

    /// The pid for each role, if such a process runs.
    pub fn processes(&self) -> [(Role, Option<Pid>); 4] {
        [
            (Role::Main, self.main_pid()),
            (Role::Stop, self.stop_pid()),
            (Role::Finish, self.finish_pid()),
            (Role::Probe, self.probe_pid()),
        ]
    }

    /// Ready or done: the condition that dependents wait for. A unit that was ready and goes to `done` stays satisfied
    /// while its `finish` command, or a process that it left behind, still runs.
    pub fn satisfied(&self) -> bool {
        match &self.state {
            State::Up { .. } | State::Done => true,
            State::Stopping(Stop {
                step: StopStep::Finish(_) | StopStep::FinishKilled(_) | StopStep::GroupLeftovers { .. },
                after_stop: Some(after_stop),
                ..
            }) => {
                matches!(after_stop, AfterStop { policy: Policy::Done, why: DownReason::Ended(_) })
            }
            _ => false,
        }
    }

    /// Whether nothing runs, and no effect of the start is left to undo. `Stuck` counts as down, so that other units do
    /// not wait forever for a stuck one.
    pub fn down(&self) -> bool {
        match self.state() {
            Off | Skipped | Waiting | Backoff | Stuck | Failed => true,
            Starting | Up | Done | Stopping => false,
        }
    }

    /// Whether the state will not change by itself. Units that want this one then stop waiting for it.
    pub fn settled(&self) -> bool {
        // This runs for every unit, and `state()` would cost two more instructions each time.
        match self.state {
            State::Up { .. } | State::Done | State::Failed(_) | State::Skipped(_) | State::Stuck { .. } => true,
            State::Off => !self.wanted,
            State::Waiting | State::Backoff { .. } | State::Starting { .. } | State::Stopping(_) => false,
        }
    }

    /// Disabled or skipped: that satisfies an optional need.
    pub fn absent(&self) -> bool {
        match self.state() {
            Skipped => true,
            Off => !self.wanted,
            Waiting | Backoff | Starting | Up | Done | Stopping | Stuck | Failed => false,
        }
    }

    /// The state without its data.
    pub fn state(&self) -> UnitState {
        match self.state {
            State::Off => Off,
            State::Skipped(_) => Skipped,
            State::Waiting => Waiting,
            State::Backoff { .. } => Backoff,
            State::Starting { .. } => Starting,
            State::Up { .. } => Up,
            State::Done => Done,
            State::Stopping(_) => Stopping,
            State::Stuck { .. } => Stuck,
            State::Failed(_) => Failed,
        }
    }

    /// The request that is not completed yet.
    pub fn pending(&self) -> Option<Operation> {
        match self.state() {
            _ if self.restart_pending => Some(Operation::Restart),
            Off if self.wanted => Some(Operation::Start),
            Off | Skipped | Failed => None,
            Waiting | Backoff | Starting | Done | Stopping | Stuck => (!self.wanted).then_some(Operation::Stop),
            Up if !self.wanted => Some(Operation::Stop),
            Up => (self.reloading != Reloading::No).then_some(Operation::Reload),
        }
    }

    /// The time at which the state ends by itself, if it does.
    pub fn until(&self) -> Option<Time> {
        match &self.state {
            State::Backoff { until, .. } => Some(*until),
            State::Starting { deadline, .. } => *deadline,
            State::Stopping(stop) => (stop.deadline < NEVER).then_some(stop.deadline),
            State::Up { .. } => self.stopping_deadline,
            State::Off | State::Skipped(_) | State::Waiting | State::Done | State::Stuck { .. } | State::Failed(_) => {
                None
            }
        }
    }
}

impl Unit {
    /// Whether this exit counts as success: exit 0, or an exit that `success-exit` lists.
    pub(crate) fn succeeded(&self, how: ExitReason) -> bool {
        let listed = match &self.success_exit {
            Some(rules) => rules.iter().any(|rule| rule.matches(how)),
            None => {
                self.kind == Kind::Service
                    && matches!(how, ExitReason::Signal { signal, core: false } if CLEAN_EXIT_SIGNALS.contains(&signal))
            }
        };
        how == ExitReason::Code(0) || listed
    }

    /// Whether `sign` makes the unit ready. A oneshot is only ready when it has exited successfully.
    pub(crate) fn readied_by(&self, sign: &Ready) -> bool {
        self.kind == Kind::Service && self.ready == *sign
    }

    /// Whether `permanent-exit` lists this exit, so that the unit is not restarted.
    pub(crate) fn permanent(&self, how: ExitReason) -> bool {
        self.permanent_exit.iter().any(|rule| rule.matches(how))
    }
}

impl crate::unit::table::ExitRule {
    /// Whether `how` is an exit that this rule describes.
    fn matches(self, how: ExitReason) -> bool {
        match (self, how) {
            (Self::Code(code), ExitReason::Code(exited)) => code == exited,
            (Self::Signal(signal), ExitReason::Signal { signal: by, .. }) => signal == by,
            (Self::Signal(signal), ExitReason::OutOfMemory) => signal == Signal::KILL,
            (Self::Code(_), ExitReason::Signal { .. } | ExitReason::OutOfMemory | ExitReason::Lost)
            | (Self::Signal(_), ExitReason::Code(_) | ExitReason::Lost) => false,
        }
    }
}

/// The reason for the state of `unit`, if that state has one.
pub(super) fn reason(unit: &Unit, runtime: &UnitRuntime) -> Option<Reason> {
    Some(match &runtime.state {
        State::Off if unit.enabled || runtime.wanted => Reason::Idle,
        State::Off => Reason::Disabled,
        State::Stopping(stop) => match stop.step {
            StopStep::Command(_) => Reason::StopCommand,
            StopStep::Signalled(_) | StopStep::GroupLeftovers { .. } => Reason::StopSignal,
            StopStep::Killed(_) => Reason::Killed,
            StopStep::Finish(_) => Reason::FinishCommand,
            StopStep::FinishKilled(_) => Reason::FinishKilled,
        },
        State::Backoff { why, .. } | State::Failed(why) => match why {
            DownReason::Ended(_) | DownReason::EarlyEnd(_) => Reason::Exited,
            DownReason::Fork(_) => Reason::ForkFailed,
            DownReason::Exec(_) => Reason::ExecFailed,
            DownReason::StartTimeout(_) => Reason::StartTimeout,
            DownReason::Watchdog(_) => Reason::Watchdog,
            DownReason::Lingered(_) => Reason::StopTimeout,
            DownReason::Unhealthy(_) => Reason::Unhealthy,
            DownReason::GaveUp { .. } => Reason::GaveUp,
        },
        _ => return None,
    })
}

/// The exit status as in a shell: the code, or 128 + N after signal N. 70 if it is unknown because of an internal error
/// of PID 1.
pub fn status(how: ExitReason) -> u8 {
    match how {
        ExitReason::Code(code) => code,
        ExitReason::Signal { signal: Signal(number), .. } => {
            u8::try_from(128_i32.saturating_add(number)).unwrap_or(255)
        }
        ExitReason::Lost => 70,
        ExitReason::OutOfMemory => 137,
    }
}
