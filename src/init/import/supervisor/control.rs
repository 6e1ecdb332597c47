//! The decisions of `supervisorctl`: which programs a name selects, their states, and what an update changes.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::xml_rpc::Code;
use crate::plan::{Plan, Program};
use base::signal::{self, Signal};
use units::control::{Status, UnitStatus};
use units::logs::line::date;
use units::unit::{ExitReason, Reason, UnitState};

/// The exit code of `initctl launch` for a program that does not exist.
pub const NOT_FOUND: u8 = 127;
/// The exit code of `initctl launch` for a file that it may not execute.
pub const NOT_EXECUTABLE: u8 = 126;
/// A process of a Procfile that still has to wait after this many restarts is shown as FATAL.
const PROCFILE_RETRIES: u32 = 3;

/// Supervisor's state of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It was stopped, or never started.
    Stopped = 0,
    /// It has run for less than `startsecs`.
    Starting = 10,
    /// It has run for longer.
    Running = 20,
    /// Its start has failed, and is retried.
    Backoff = 30,
    /// It has got the stop signal.
    Stopping = 40,
    /// It has exited after `startsecs`.
    Exited = 100,
    /// Its start has failed, and is not retried.
    Fatal = 200,
}

impl State {
    /// Its name in Supervisor.
    pub fn name(self) -> String {
        format!("{self:?}").to_ascii_uppercase()
    }

    /// Whether the process counts as started: `start` has nothing to do, and `stop` stops it.
    pub fn is_started(self) -> bool {
        matches!(self, State::Starting | State::Running | State::Backoff)
    }

    /// Whether `status` exits with 3.
    pub fn is_down(self) -> bool {
        matches!(self, State::Stopped | State::Exited | State::Fatal)
    }
}

/// A program and its unit, at the time of a status document.
#[derive(Clone, Copy)]
pub struct Process<'a> {
    pub program: &'a Program,
    pub unit: &'a UnitStatus,
    now: u64,
}

impl<'a> Process<'a> {
    pub fn find(program: &'a Program, status: &'a Status) -> Option<Process<'a>> {
        let unit = status.units.iter().find(|unit| unit.name == program.unit)?;
        Some(Process { program, unit, now: status.written })
    }

    /// The time of its last start in milliseconds, or 0.
    fn last_start(&self) -> u64 {
        self.unit.history.iter().rfind(|entry| entry.state == UnitState::Starting).map_or(0, |entry| entry.at)
    }

    /// The milliseconds by which its present or last run falls short of `startsecs`.
    pub fn missing_ms(&self) -> u64 {
        let start = self.last_start();
        let end = if self.unit.pid.is_some() { self.now } else { self.unit.since };
        (start + u64::from(self.program.start_seconds) * 1000).saturating_sub(end)
    }

    /// Whether its last start has failed before the program was executed.
    fn cannot_run(&self) -> bool {
        self.unit.ready_ms.is_none() && matches!(self.unit.state, UnitState::Backoff | UnitState::Failed)
    }

    /// What is wrong with the file of the program, as the fault of `start` and in the words of `status`.
    pub fn file_error(&self) -> Option<(Code, String)> {
        let file = &self.program.executable;
        if !self.cannot_run() {
            return None;
        }

        match self.unit.last_exit? {
            _ if self.unit.reason == Some(Reason::ExecFailed) => Some((Code::NO_FILE, self.unit.why.clone()?)),
            ExitReason::Code(NOT_FOUND) => Some((Code::NO_FILE, format!("can't find command '{file}'"))),
            ExitReason::Code(NOT_EXECUTABLE) => {
                Some((Code::NOT_EXECUTABLE, format!("command at '{file}' is not executable")))
            }
            _ => None,
        }
    }

    /// The state that supervisord would show.
    pub fn state(&self) -> State {
        let unit = self.unit;
        let has_started = self.missing_ms() == 0;
        match unit.state {
            UnitState::Off | UnitState::Skipped => State::Stopped,
            UnitState::Up if has_started => State::Running,
            UnitState::Up | UnitState::Waiting | UnitState::Starting => State::Starting,
            UnitState::Stopping | UnitState::Stuck => State::Stopping,
            UnitState::Backoff if unit.failed_starts.is_some() => State::Backoff,
            UnitState::Failed if unit.reason == Some(Reason::GaveUp) => State::Fatal,
            // The process of a Procfile is retried for ever, but must not pass a health check meanwhile.
            UnitState::Backoff if self.program.priority.is_none() => {
                if unit.restarts >= PROCFILE_RETRIES {
                    State::Fatal
                } else {
                    State::Backoff
                }
            }
            // supervisord would have restarted the program before it answers a request, so a health check passes.
            UnitState::Backoff => State::Starting,
            UnitState::Failed | UnitState::Done => State::Exited,
        }
    }

    /// The result of `getProcessInfo`. `offset` is that of the local time, in seconds.
    pub fn info(&self, offset: i64) -> Value {
        let unit = self.unit;
        let state = self.state();
        let runs = |state| matches!(state, UnitState::Starting | UnitState::Up | UnitState::Stopping);
        let end = unit.history.windows(2).rfind(|pair| runs(pair[0].state) && !runs(pair[1].state));
        let has_failed = matches!(state, State::Backoff | State::Fatal);

        let last_exit = if unit.pid.is_none() && !has_failed { unit.last_exit } else { None };
        let exit_status = match last_exit {
            Some(ExitReason::Code(code)) => i32::from(code),
            Some(_) => -1,
            None => 0,
        };

        let [stdout, stderr] = self.program.log_files.each_ref().map(|log| log.as_ref().map_or("", |log| &log.path));
        json!({
            "name": self.program.name,
            "group": self.program.group,
            "start": self.last_start() / 1000,
            "stop": end.map_or(0, |pair| pair[1].at / 1000),
            "now": self.now / 1000,
            "state": state as u8,
            "statename": state.name(),
            "spawnerr": if has_failed { self.description(offset) } else { String::new() },
            "exitstatus": exit_status,
            "logfile": stdout,
            "stdout_logfile": stdout,
            "stderr_logfile": stderr,
            "pid": unit.pid.unwrap_or(0),
            "description": self.description(offset),
        })
    }

    /// The last column of `status`. `offset` is that of the local time, in seconds.
    fn description(&self, offset: i64) -> String {
        let unit = self.unit;
        match self.state() {
            State::Running => {
                let seconds = self.now.saturating_sub(unit.since) / 1000;
                let days = match seconds / 86_400 {
                    0 => String::new(),
                    1 => "1 day, ".to_owned(),
                    days => format!("{days} days, "),
                };
                let pid = unit.pid.unwrap_or(0);
                let hours = seconds / 3600 % 24;
                let minutes = seconds / 60 % 60;
                format!("pid {pid}, uptime {days}{hours}:{minutes:02}:{:02}", seconds % 60)
            }
            State::Starting | State::Stopping => String::new(),
            State::Backoff | State::Fatal => match self.file_error() {
                Some((_, text)) => text,
                None => "Exited too quickly (process log may have details)".to_owned(),
            },
            State::Stopped if unit.first_start_us.is_none() => "Not started".to_owned(),
            State::Stopped | State::Exited => {
                let minutes = (unit.since / 1000).saturating_add_signed(offset) / 60;
                let (_, month, day) = date(minutes / 1440);
                let hour = minutes / 60 % 24;
                let month = "Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec".split(' ').nth(month as usize - 1);
                let half = if hour < 12 { "AM" } else { "PM" };
                // Such as `Jan 31 12:05 AM`, with the hours from 1 to 12.
                format!("{} {day:02} {:02}:{:02} {half}", month.unwrap_or_default(), (hour + 11) % 12 + 1, minutes % 60)
            }
        }
    }
}

/// The lines of `status`. `offset` is that of the local time, in seconds.
pub fn status_lines(processes: &[Process<'_>], offset: i64) -> Vec<String> {
    // As in supervisorctl, the column of names is at least 30 wide, with a gap of 3.
    let width = processes.iter().map(|process| process.program.full_name().chars().count()).fold(30, usize::max) + 3;
    let line = |process: &Process<'_>| {
        let state = process.state().name();
        format!("{:width$}{state:10}{}", process.program.full_name(), process.description(offset))
    };
    processes.iter().map(line).collect()
}

/// A name on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Selector<'a> {
    All,
    /// `GROUP:*` or `GROUP:`.
    Group(&'a str),
    /// `NAME` or `GROUP:NAME`, as it was typed.
    One(&'a str),
}

impl<'a> Selector<'a> {
    /// Parses the names. `all` replaces the others.
    pub fn parse(names: &[&'a str]) -> Vec<Selector<'a>> {
        let one = |name: &&'a str| match name.split_once(':') {
            Some((group, "" | "*")) => Selector::Group(group),
            _ => Selector::One(name),
        };
        if names.is_empty() || names.contains(&"all") { vec![Selector::All] } else { names.iter().map(one).collect() }
    }

    /// The selected programs, in the order of their start.
    ///
    /// # Errors
    /// The line that `supervisorctl` prints for an unknown name.
    pub fn select(self, plan: &Plan) -> base::Result<Vec<&Program>> {
        let is_selected = |program: &&Program| match self {
            _ if program.is_task => false,
            Selector::All => true,
            Selector::Group(group) => program.group == group,
            Selector::One(name) => name.split_once(':').unwrap_or((name, name)) == (&program.group, &program.name),
        };
        let programs: Vec<_> = plan.programs.iter().filter(is_selected).collect();
        match self {
            Selector::Group(group) if programs.is_empty() => Err(format!("{group}: ERROR (no such group)").into()),
            Selector::One(name) if programs.is_empty() => Err(format!("{name}: ERROR (no such process)").into()),
            _ => Ok(programs),
        }
    }
}

/// How a group differs between the running plan and the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The files no longer have it.
    Disappeared,
    /// Its settings differ.
    Changed,
    /// It is new.
    Available,
}

/// The groups that differ, by their names.
pub fn changes(old: &Plan, new: &Plan) -> BTreeMap<String, Change> {
    let mut changes = BTreeMap::new();
    for Program { group, .. } in old.programs.iter().chain(&new.programs) {
        let [old, new] =
            [old, new].map(|plan| Vec::from_iter(plan.programs.iter().filter(|other| other.group == *group)));
        let change = match (old.is_empty(), new.is_empty()) {
            (true, _) => Change::Available,
            (_, true) => Change::Disappeared,
            _ if old != new => Change::Changed,
            _ => continue,
        };
        changes.insert(group.clone(), change);
    }
    changes
}

/// The plan `old`, with these `groups` as they are in `new`.
pub fn with_groups(old: &Plan, new: &Plan, groups: &[&str]) -> Plan {
    let mut plan = old.clone();
    plan.programs.retain(|program| !groups.contains(&program.group.as_str()));
    for program in new.programs.iter().filter(|program| groups.contains(&program.group.as_str())) {
        let later =
            plan.programs.iter().position(|other| (other.priority, &other.group) > (program.priority, &program.group));
        plan.programs.insert(later.unwrap_or(plan.programs.len()), program.clone());
    }
    plan
}

/// Parses the name or the number of a signal.
pub fn parse_signal(text: &str) -> Option<Signal> {
    match text.parse::<u8>() {
        Ok(number) => signal::parse(&signal::name(Signal(number.into()))),
        Err(_) => signal::parse(text),
    }
}
