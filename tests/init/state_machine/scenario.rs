//! Passes scripted events to the state machine, and records its actions.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use clusteros_init::units::unit::{
    Action, Difference, Errno, Event, ExitReason, Goal, Machine, NewMainProcess, Notice, Options, Pid, ReloadResult,
    Role, Signal, SignalScope, SpawnError, Stage, Table, Target, Time, Unit, UnitId, Verdict,
};
use libc::SIGKILL;

/// A state machine with simulated processes, and the transcript.
pub struct Scenario {
    machine: Machine,
    now: Time,
    names: Vec<String>,
    /// The running processes, by unit index and role.
    pids: BTreeMap<(u16, &'static str), Pid>,
    last_pid: i32,
    /// The number of orphans that the final kill of all processes finds.
    orphans: usize,
    group_survives: bool,
    /// The process that continues the service when its main process next exits.
    new_main: Option<i32>,
    /// The error of the next fork, by unit index.
    fork_errors: BTreeMap<u16, Errno>,
    /// Whether the test itself answers the scans for leftover processes.
    delays_scans: bool,
    /// The transcript.
    text: String,
}

impl Scenario {
    /// Creates the units and starts them at 0 ms.
    pub fn new(units: Vec<Unit>) -> Scenario {
        Scenario::with_goal(units, Goal::Exit)
    }

    /// Like [`Scenario::new`], with this shutdown goal.
    pub fn with_goal(units: Vec<Unit>, goal: Goal) -> Scenario {
        Scenario::with_options(units, Options { seed: 7, budget: Some(Duration::from_secs(60)), goal })
    }

    /// Like [`Scenario::with_goal`], as PID 1 runs without `--budget`.
    pub fn without_budget(units: Vec<Unit>, goal: Goal) -> Scenario {
        Scenario::with_options(units, Options { seed: 7, budget: None, goal })
    }

    fn with_options(units: Vec<Unit>, options: Options) -> Scenario {
        let names = units.iter().map(|unit| unit.name.clone()).collect();
        let machine = Machine::new(Table { units }, Vec::new(), options, Time::ZERO);
        let mut scenario = Scenario {
            machine,
            now: Time::ZERO,
            names,
            pids: BTreeMap::new(),
            last_pid: 100,
            orphans: 0,
            group_survives: false,
            new_main: None,
            fork_errors: BTreeMap::new(),
            delays_scans: false,
            text: String::new(),
        };
        scenario.drain(false);
        scenario
    }

    /// Sets the time in milliseconds.
    pub fn at(&mut self, millis: u64) -> &mut Scenario {
        self.now = Time::ZERO + Duration::from_millis(millis);
        self
    }

    /// Advances the time to the state machine's next deadline.
    pub fn tick(&mut self) -> &mut Scenario {
        self.now = self.machine.deadline().map_or(self.now, |deadline| deadline.max(self.now));
        self.handle(Event::Tick)
    }

    /// Sets the pid of the next process.
    pub fn next_pid(&mut self, pid: i32) -> &mut Scenario {
        self.last_pid = pid - 1;
        self
    }

    /// Passes an event to the state machine, and records it with the resulting actions.
    pub fn handle(&mut self, event: Event) -> &mut Scenario {
        if let Event::Exited { pid, .. } = event {
            self.pids.retain(|_, known| *known != pid);
        }
        if event != Event::Tick {
            let _ = writeln!(self.text, "{:>8} ms  {event:?}", self.now.nanos() / 1_000_000);
        }
        let logs_last = matches!(event, Event::Exited { .. } | Event::Request(_));
        self.machine.handle(self.now, event);
        self.drain(logs_last);
        self
    }

    /// The main process of a unit has executed its program.
    pub fn exec(&mut self, name: &str) -> &mut Scenario {
        let pid = self.pid(name, Role::Main);
        self.handle(Event::Execed { pid })
    }

    /// The stop command of a unit has executed its program.
    pub fn exec_stop(&mut self, name: &str) -> &mut Scenario {
        let pid = self.pid(name, Role::Stop);
        self.handle(Event::Execed { pid })
    }

    /// The main process of a unit fails before exec, at this stage.
    pub fn failed_before_exec(&mut self, name: &str, stage: Stage, errno: i32, detail: u32) -> &mut Scenario {
        let pid = self.pid(name, Role::Main);
        self.handle(Event::ExecFailed { pid, error: SpawnError { stage, errno: Errno(errno), detail, runner: None } });
        self.handle(Event::Exited { pid, how: ExitReason::Code(126) })
    }

    /// The main process of a unit cannot execute its program.
    pub fn exec_failed(&mut self, name: &str, errno: i32) -> &mut Scenario {
        let pid = self.pid(name, Role::Main);
        self.handle(Event::ExecFailed { pid, error: SpawnError::exec(Errno(errno)) });
        self.handle(Event::Exited { pid, how: ExitReason::Code(127) })
    }

    /// The program of a `stop` or `finish` command does not exist.
    pub fn command_not_found(&mut self, name: &str, role: Role) -> &mut Scenario {
        let pid = self.pid(name, role);
        self.handle(Event::ExecFailed { pid, error: SpawnError::exec(Errno(libc::ENOENT)) });
        self.handle(Event::Exited { pid, how: ExitReason::Code(127) })
    }

    /// The main process of a unit exits with this status.
    pub fn exit(&mut self, name: &str, code: u8) -> &mut Scenario {
        let pid = self.pid(name, Role::Main);
        self.handle(Event::Exited { pid, how: ExitReason::Code(code) })
    }

    pub fn exit_stop(&mut self, name: &str, code: u8) -> &mut Scenario {
        let pid = self.pid(name, Role::Stop);
        self.handle(Event::Exited { pid, how: ExitReason::Code(code) })
    }

    pub fn killed_stop(&mut self, name: &str) -> &mut Scenario {
        let pid = self.pid(name, Role::Stop);
        self.handle(Event::Exited { pid, how: ExitReason::Signal { signal: Signal(SIGKILL), core: false } })
    }

    /// The finish command of a unit exits. Its environment is recorded.
    pub fn exit_finish(&mut self, name: &str, code: u8) -> &mut Scenario {
        let pid = self.pid(name, Role::Finish);
        if let Some((result, how)) = self.machine.service_result(self.id(name)) {
            let _ =
                writeln!(self.text, "{:>8} ms  : finish of {name}: {result:?}, {how:?}", self.now.nanos() / 1_000_000);
        }
        self.handle(Event::Exited { pid, how: ExitReason::Code(code) })
    }

    pub fn exit_probe(&mut self, name: &str, code: u8) -> &mut Scenario {
        let pid = self.pid(name, Role::Probe);
        self.handle(Event::Exited { pid, how: ExitReason::Code(code) })
    }

    pub fn killed_probe(&mut self, name: &str) -> &mut Scenario {
        let pid = self.pid(name, Role::Probe);
        self.handle(Event::Exited { pid, how: ExitReason::Signal { signal: Signal(SIGKILL), core: false } })
    }

    /// The program of a probe cannot be executed.
    pub fn probe_exec_failed(&mut self, name: &str, errno: i32) -> &mut Scenario {
        let pid = self.pid(name, Role::Probe);
        self.handle(Event::ExecFailed { pid, error: SpawnError::exec(Errno(errno)) });
        self.exit_probe(name, 127)
    }

    /// The main process writes a newline to its readiness descriptor.
    pub fn newline(&mut self, name: &str) -> &mut Scenario {
        let pid = self.pid(name, Role::Main);
        self.handle(Event::Newline { pid })
    }

    pub fn killed_finish(&mut self, name: &str) -> &mut Scenario {
        let pid = self.pid(name, Role::Finish);
        self.handle(Event::Exited { pid, how: ExitReason::Signal { signal: Signal(SIGKILL), core: false } })
    }

    /// The main process sends this message.
    pub fn sends(&mut self, name: &str, notice: Notice) -> &mut Scenario {
        let pid = self.pid(name, Role::Main).0;
        self.notify(name, pid, vec![notice])
    }

    /// A signal ends the main process of a unit.
    pub fn killed(&mut self, name: &str, signal: i32) -> &mut Scenario {
        let pid = self.pid(name, Role::Main);
        self.handle(Event::Exited { pid, how: ExitReason::Signal { signal: Signal(signal), core: false } })
    }

    /// The main process reports readiness.
    pub fn ready(&mut self, name: &str) -> &mut Scenario {
        let pid = self.pid(name, Role::Main).0;
        self.notify(name, pid, vec![Notice::Ready])
    }

    /// This process of a unit sends messages on the notify socket.
    pub fn notify(&mut self, name: &str, pid: i32, notices: Vec<Notice>) -> &mut Scenario {
        let unit = self.id(name);
        self.handle(Event::Notify { unit, pid: Pid(pid), kin: false, notices })
    }

    /// Like [`Scenario::notify`], from another process that belongs to the unit.
    pub fn notify_as_kin(&mut self, name: &str, pid: i32, notices: Vec<Notice>) -> &mut Scenario {
        let unit = self.id(name);
        self.handle(Event::Notify { unit, pid: Pid(pid), kin: true, notices })
    }

    /// The next fork for this unit fails.
    pub fn next_fork_fails(&mut self, name: &str, errno: i32) -> &mut Scenario {
        let unit = self.id(name);
        self.fork_errors.insert(unit.0, Errno(errno));
        self
    }

    /// Reloads the table with these units. `skips` has the reasons for units whose conditions do not hold.
    pub fn reload(&mut self, units: Vec<Unit>, skips: &[(&str, &str)]) -> &mut Scenario {
        let why = |unit: &Unit| skips.iter().find(|(name, _)| *name == unit.name).map(|(_, why)| (*why).to_owned());
        let skips = units.iter().map(why).collect();
        let millis = self.now.nanos() / 1_000_000;
        match self.machine.reload(self.now, Table { units }, skips) {
            Ok(ReloadResult { moves, differences }) => {
                let _ = writeln!(self.text, "{millis:>8} ms  a new table");
                for Difference { unit, fate, keys, .. } in differences {
                    let text = format!("{unit} {} {}", fate.word(), keys.join(" "));
                    let _ = writeln!(self.text, "{millis:>8} ms  = {}", text.trim_end());
                }
                // A reload may change the indices of the units.
                let pids = std::mem::take(&mut self.pids);
                let new_index = |id: u16| moves.of(UnitId(id)).expect("a process has a unit").0;
                self.pids = pids.into_iter().map(|((id, role), pid)| ((new_index(id), role), pid)).collect();
                self.names = self.machine.table().units.iter().map(|unit| unit.name.clone()).collect();
            }
            Err(why) => {
                let _ = writeln!(self.text, "{millis:>8} ms  no new table: {why}");
            }
        }
        self.drain(false);
        self
    }

    /// The host was suspended for this time.
    pub fn suspend(&mut self, millis: u64) -> &mut Scenario {
        let began = self.now;
        self.now = began + Duration::from_millis(millis);
        self.machine.extend_deadlines_after_suspend(began, self.now);
        self
    }

    /// When the main process exits, the service continues as this process.
    pub fn continues_as(&mut self, pid: i32) -> &mut Scenario {
        self.new_main = Some(pid);
        self
    }

    /// Sets whether other processes of a group survive its leader.
    pub fn group_survives(&mut self, left: bool) -> &mut Scenario {
        self.group_survives = left;
        self
    }

    /// Leaves the scans unanswered, as PID 1 does until it has reaped the main process.
    pub fn delay_scans(&mut self) -> &mut Scenario {
        self.delays_scans = true;
        self
    }

    /// Sets the number of orphans that the final kill of all processes finds.
    pub fn orphans(&mut self, left: usize) -> &mut Scenario {
        self.orphans = left;
        self
    }

    /// An orphan exits.
    pub fn orphan_ends(&mut self) -> &mut Scenario {
        self.handle(Event::Exited { pid: Pid(9_000), how: ExitReason::Code(0) })
    }

    /// Records the current state of all units.
    pub fn status(&mut self) -> &mut Scenario {
        for view in self.machine.views(self.now) {
            let why = view.why.unwrap_or_default();
            let _ = writeln!(self.text, "{:>8} ms  = {} {} {why}", self.now.nanos() / 1_000_000, view.name, view.state);
        }
        self
    }

    /// Records how a unit would be stopped and cleaned up now.
    pub fn stop_settings(&mut self, name: &str) -> &mut Scenario {
        let unit = self.machine.as_started(self.id(name)).expect("a unit of the scene").into_owned();
        let joined = |command: Option<Vec<String>>| command.map_or("none".to_owned(), |argv| argv.join(" "));
        let stop = joined(unit.stop);
        let finish = joined(unit.finish);
        let signal = unit.stop_signal.0;
        let env = unit.env;
        let millis = self.now.nanos() / 1_000_000;
        let _ =
            writeln!(self.text, "{millis:>8} ms  : {name}: stop {stop}, signal {signal}, finish {finish}, env {env:?}");
        self
    }

    /// Records the last transitions of a unit.
    pub fn history(&mut self, name: &str) -> &mut Scenario {
        let views = self.machine.views(self.now);
        let view = views.iter().find(|view| view.name == name).expect("a unit of the scene");
        let millis = |at: Time| at.nanos() / 1_000_000;
        for one in view.history.transitions() {
            let pid = one.pid.map(|pid| format!(" (pid {})", pid.0)).unwrap_or_default();
            let why = one.why.as_deref().map(|why| format!(": {why}")).unwrap_or_default();
            let _ = writeln!(self.text, "{:>8} ms  < {name} {}{pid}{why}", millis(one.at), one.state);
        }
        let firsts = view.history.milestones();
        let [waiting, starting, ready] = [firsts.waiting, firsts.starting, firsts.ready].map(|at| at.map(millis));
        let _ = writeln!(self.text, "  firsts of {name}: waiting {waiting:?}, starting {starting:?}, ready {ready:?}");
        self
    }

    /// Checks that the node has ended with this goal and status.
    #[track_caller]
    pub fn assert_halted_with(&mut self, goal: Goal, status: u8) -> &mut Scenario {
        let verdict = format!("{:?}", Action::Halt(Verdict { goal, status }));
        assert!(self.text.contains(&verdict), "no {verdict} in:\n{}", self.text);
        self
    }

    /// Compares the transcript with `tests/data/golden/machine/NAME.txt`.
    #[track_caller]
    pub fn assert_golden(&mut self, name: &str) {
        self.status();
        let path = format!("{}/tests/data/golden/machine/{name}.txt", env!("CARGO_MANIFEST_DIR"));
        if std::env::var_os("BLESS").is_some() {
            std::fs::write(&path, &self.text).expect("the golden directory is there");
        }
        let golden = std::fs::read_to_string(&path).unwrap_or_default();
        assert!(golden == self.text, "{name} differs from {path}; it was:\n{}", self.text);
    }

    /// The index of a unit.
    fn id(&self, name: &str) -> UnitId {
        UnitId(self.names.iter().position(|known| known == name).expect("a unit of the scene") as u16)
    }

    /// The pid of the unit's process with this role.
    fn pid(&self, name: &str, role: Role) -> Pid {
        let key = (self.id(name).0, role_name(role));
        *self.pids.get(&key).unwrap_or_else(|| panic!("{name} has no {role:?} process:\n{}", self.text))
    }

    /// The text of an action in the transcript.
    fn describe(&self, action: &Action) -> String {
        match action {
            Action::Log(level, text) => format!("{level:?}: {text}"),
            Action::Spawn { unit, role: Role::Stop } => {
                let stop_context = self.machine.stopping(self.now, *unit).expect("it stops");
                format!(
                    "spawn Stop of {}: {:?}, {:?}",
                    self.names[unit.index()],
                    stop_context.reason,
                    stop_context.within
                )
            }
            Action::Spawn { unit, role } => format!("spawn {role:?} of {}", self.names[unit.index()]),
            Action::Signal { target, signal } => {
                let (kind, pid) = match target {
                    Target::Process(pid) => ("process", pid),
                    Target::Group(pid) => ("group", pid),
                    Target::Joined { group, .. } => ("group", group),
                };
                format!("signal {} to {kind} {}", signal.0, pid.0)
            }
            Action::FindLeftovers { unit, group, scope } => {
                let asked = match scope {
                    SignalScope::Others => ", and ask what is not in it to end",
                    SignalScope::All => ", and ask it to end",
                    SignalScope::None => "",
                };
                format!("look what is left of {} and group {}{asked}", self.names[unit.index()], group.0)
            }
            Action::TerminateLeftovers { group, .. } => format!("SIGTERM to what is left of group {}", group.0),
            Action::KillLeftovers { group, .. } => format!("kill what is left of group {}", group.0),
            Action::KillCgroup { unit } => format!("kill the cgroup of {}", self.names[unit.index()]),
            Action::Forget { unit } => format!("forget {}", self.names[unit.index()]),
            Action::Sweep { .. } | Action::CloseLogs | Action::Halt(_) => format!("{action:?}"),
        }
    }

    /// Performs and records all actions of the state machine. With `logs_last`, log lines follow the other actions, as
    /// in PID 1 after a process exit or a request.
    fn drain(&mut self, logs_last: bool) {
        loop {
            let non_log = if logs_last { self.machine.next_non_log_action(self.now) } else { None };
            let Some(action) = non_log.or_else(|| self.machine.next(self.now)) else { break };
            let line = self.describe(&action);
            let _ = writeln!(self.text, "{:>8} ms  -> {line}", self.now.nanos() / 1_000_000);
            match action {
                Action::Spawn { unit, role } => {
                    let outcome = match self.fork_errors.remove(&unit.0) {
                        Some(errno) => Err(errno),
                        None => {
                            self.last_pid += 1;
                            self.pids.insert((unit.0, role_name(role)), Pid(self.last_pid));
                            Ok(Pid(self.last_pid))
                        }
                    };
                    self.machine.handle(self.now, Event::Spawned { unit, role, outcome });
                }
                Action::Sweep { .. } => self.machine.handle(self.now, Event::Swept { left: self.orphans }),
                Action::FindLeftovers { .. } if self.delays_scans => {}
                Action::FindLeftovers { unit, scope, .. } => {
                    let new_main = match self.new_main.take() {
                        Some(pid) if scope == SignalScope::None => {
                            Some(NewMainProcess { pid: Pid(pid), group: Pid(pid) })
                        }
                        _ => None,
                    };
                    self.machine.handle(self.now, Event::LeftoversFound { unit, left: self.group_survives, new_main });
                }
                Action::Signal { .. }
                | Action::TerminateLeftovers { .. }
                | Action::KillLeftovers { .. }
                | Action::KillCgroup { .. }
                | Action::Forget { .. }
                | Action::CloseLogs
                | Action::Log(..)
                | Action::Halt(_) => {}
            }
        }
    }
}

/// The name of a role, as part of a key.
fn role_name(role: Role) -> &'static str {
    match role {
        Role::Main => "main",
        Role::Stop => "stop",
        Role::Finish => "finish",
        Role::Probe => "probe",
    }
}
