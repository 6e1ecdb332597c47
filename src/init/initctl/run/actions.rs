//! The actions of `supervisorctl`, with Supervisor's output and exit codes. As in Supervisor, the errors of single
//! programs go to standard output, and the last error decides the exit code.

use std::cell::Cell;

use super::session::{Outcomes, STDERR_LOG, STDOUT_LOG, Session, by_name, clear_logs, time_offset};
use super::supervisord::{USAGE, VERSION};
use super::tail::{self, Log};
use crate::exit_code::{FAILURE, OK};
use base::text::printable;
use import::plan::Program;
use import::supervisor::control::{Change, Selector, changes, status_lines, with_groups};
use import::supervisor::xml_rpc::{Code, Fault};

/// The exit code of `status` if a program is down.
const STATUS_DOWN: u8 = 3;
/// The exit code of `status` for an unknown name, or without supervisord.
pub(super) const STATUS_UNKNOWN: u8 = 4;
/// The exit code of the other commands if a program does not run.
const NOT_RUNNING: u8 = 7;

/// Performs the action in `words`, and returns its exit code. `show` prints, and returns whether that has worked.
pub(super) fn perform(session: &Session, words: &[&str], show: &dyn Fn(&[u8]) -> bool) -> Result<u8, Fault> {
    let action = Action { session, show, code: Cell::new(OK) };
    match action.perform(words) {
        Err(fault) if fault.code == Code::CANT_REREAD => action.fail(FAILURE, &format!("ERROR: {}", fault.text())),
        result => result?,
    }
    Ok(action.code.get())
}

struct Action<'a> {
    session: &'a Session,
    show: &'a dyn Fn(&[u8]) -> bool,
    code: Cell<u8>,
}

impl Action<'_> {
    fn perform(&self, words: &[&str]) -> Result<(), Fault> {
        let session = self.session;
        let default_amount = format!("-{}", tail::DEFAULT_BYTES);

        match words {
            ["status", names @ ..] => self.status(names)?,
            ["start"] => self.fail(USAGE, "Error: start requires a process name"),
            [action @ ("stop" | "restart" | "clear")] => {
                self.fail(FAILURE, &format!("Error: {action} requires a process name"))
            }
            ["start", names @ ..] => self.start(names)?,
            ["stop", names @ ..] => self.stop(names)?,
            ["restart", names @ ..] => {
                self.stop(names)?;
                self.start(names)?;
            }
            ["signal"] | ["signal", _] => self.fail(FAILURE, "Error: signal requires a signal name and a process name"),
            ["signal", signal, names @ ..] => {
                for selector in Selector::parse(names) {
                    self.report(selector, "signalled", session.signal(self.select(selector, FAILURE), signal)?);
                }
            }
            ["clear", names @ ..] => {
                for selector in Selector::parse(names) {
                    self.report(selector, "cleared", clear_logs(self.select(selector, FAILURE)));
                }
            }
            ["pid"] => self.say(&session.current()?.pid.to_string()),
            ["pid", names @ ..] => self.pids(names)?,
            ["tail", amount, rest @ ..] if amount.starts_with('-') => self.tail(amount, rest),
            ["tail", rest @ ..] => self.tail(&default_amount, rest),
            ["maintail"] => self.print_log("supervisord", session.main_log(), &default_amount),
            ["maintail", amount] => self.print_log("supervisord", session.main_log(), amount),
            ["avail"] => self.available()?,
            ["add", groups @ ..] => {
                for group in groups {
                    self.report_group(group, "added", session.add(group))?;
                }
            }
            ["remove", groups @ ..] => {
                for group in groups {
                    self.report_group(group, "removed", session.remove(group))?;
                }
            }
            ["reread"] => self.reread()?,
            ["update", groups @ ..] => self.update(groups)?,
            ["reload"] => {
                session.reload()?;
                self.say("Restarted supervisord");
            }
            ["shutdown"] => {
                session.shut_down()?;
                self.say("Shut down");
            }
            ["version"] => {
                session.current()?;
                self.say(VERSION);
            }
            _ => {
                self.say(&format!("*** Unknown syntax: {}", words.join(" ")));
                return Err(Code::FAILED.of("\"supervisorctl help\" lists the actions that exist here"));
            }
        }

        Ok(())
    }

    /// Prints a line. The action goes on, and keeps its exit code, if `grep -q` has closed the pipe.
    fn say(&self, line: &str) {
        (self.show)((printable(line) + "\n").as_bytes());
    }

    /// Prints `line`, and sets the exit code.
    fn fail(&self, code: u8, line: &str) {
        self.code.set(code);
        self.say(line);
    }

    /// The programs of `selector`. An unknown name is reported with the exit `code`.
    fn select(&self, selector: Selector<'_>, code: u8) -> Vec<&Program> {
        match selector.select(&self.session.record.plan) {
            Ok(programs) => programs,
            Err(line) => {
                self.fail(code, &line.to_string());
                Vec::new()
            }
        }
    }

    fn status(&self, names: &[&str]) -> Result<(), Fault> {
        let status = self.session.checked_status()?;
        let selected = Selector::parse(names).into_iter().map(|selector| self.select(selector, STATUS_UNKNOWN));
        let processes: Vec<_> = selected.flat_map(|programs| by_name(programs, &status)).collect();
        let mut offset = 0;
        if processes.iter().any(|process| process.state().is_down()) {
            self.code.set(STATUS_DOWN);
            offset = time_offset(&status);
        }
        status_lines(&processes, offset).iter().for_each(|line| self.say(line));
        Ok(())
    }

    fn pids(&self, names: &[&str]) -> Result<(), Fault> {
        let status = self.session.current()?;
        for (selector, name) in Selector::parse(names).into_iter().zip(names) {
            // `pid` takes no name of a group.
            let is_group = matches!(selector, Selector::Group(_));
            let programs = if is_group { None } else { selector.select(&self.session.record.plan).ok() };
            let Some(programs) = programs else {
                self.fail(FAILURE, &format!("No such process {name}"));
                continue;
            };
            for process in by_name(programs, &status) {
                match process.unit.pid {
                    None if selector != Selector::All => self.fail(NOT_RUNNING, "0"),
                    pid => self.say(&pid.unwrap_or(0).to_string()),
                }
            }
        }
        Ok(())
    }

    /// Prints the result for each program of `selector`. `done` is the word for a success.
    fn report(&self, selector: Selector<'_>, done: &str, outcomes: Outcomes<'_>) {
        for (program, outcome) in outcomes {
            let name = program.full_name();
            let (code, cause) = match outcome {
                Ok(()) => {
                    self.say(&format!("{name}: {done}"));
                    continue;
                }
                Err(Code::ALREADY_STARTED | Code::NOT_RUNNING) if !matches!(selector, Selector::One(_)) => continue,
                // These two are printed as errors, but leave the exit code as it is.
                Err(Code::ALREADY_STARTED) => (self.code.get(), "already started"),
                Err(Code::NOT_RUNNING) if done == "stopped" => (self.code.get(), "not running"),
                Err(Code::NOT_RUNNING) => (NOT_RUNNING, "not running"),
                Err(Code::SPAWN_ERROR) => (NOT_RUNNING, "spawn error"),
                Err(Code::ABNORMAL_TERMINATION) => (NOT_RUNNING, "abnormal termination"),
                Err(Code::NO_FILE) => (FAILURE, "no such file"),
                Err(Code::NOT_EXECUTABLE) => (FAILURE, "file is not executable"),
                Err(Code::BAD_SIGNAL) => (FAILURE, "bad signal name"),
                Err(_) if done == "stopped" => (FAILURE, "it has survived SIGKILL"),
                Err(_) => (FAILURE, "failed"),
            };
            self.fail(code, &format!("{name}: ERROR ({cause})"));
        }
    }

    /// Prints the result of `add` or `remove`.
    fn report_group(&self, group: &str, done: &str, result: Result<(), Fault>) -> Result<(), Fault> {
        match result.as_ref().map_err(|fault| fault.code) {
            Ok(()) => self.say(&format!("{group}: {done} process group")),
            Err(Code::ALREADY_ADDED) => self.say("ERROR: process group already active"),
            Err(Code::BAD_NAME) => self.fail(FAILURE, &format!("ERROR: no such process/group: {group}")),
            Err(Code::STILL_RUNNING) => self.fail(FAILURE, &format!("ERROR: process/group still running: {group}")),
            Err(_) => return result,
        }
        Ok(())
    }

    fn start(&self, names: &[&str]) -> Result<(), Fault> {
        for selector in Selector::parse(names) {
            let programs = self.select(selector, if matches!(selector, Selector::One(_)) { FAILURE } else { USAGE });
            let waits = true;
            self.report(selector, "started", self.session.start(programs, waits)?);
        }
        Ok(())
    }

    fn stop(&self, names: &[&str]) -> Result<(), Fault> {
        for selector in Selector::parse(names) {
            let waits = true;
            self.report(selector, "stopped", self.session.stop(self.select(selector, FAILURE), waits)?);
        }
        Ok(())
    }

    fn tail(&self, amount: &str, words: &[&str]) {
        let (name, stream) = match words {
            [] => return self.fail(FAILURE, "Error: too few arguments"),
            [name] | [name, "stdout"] => (name, STDOUT_LOG),
            [name, "stderr"] => (name, STDERR_LOG),
            [_, other] => return self.fail(FAILURE, &format!("Error: bad channel '{other}'")),
            _ => return self.fail(FAILURE, "Error: too many arguments"),
        };
        let Some(program) = Selector::One(name).select(&self.session.record.plan).unwrap_or_default().pop() else {
            return self.fail(FAILURE, &format!("{name}: ERROR (no such process name)"));
        };
        if stream == STDERR_LOG && program.log_files == [None, None] && !program.has_no_log {
            log::warn!("stdout and stderr share this log; set stderr_logfile to keep them apart");
        }
        self.print_log(name, self.session.log(program, stream), amount);
    }

    /// `amount` is `-f` or `-BYTES`.
    fn print_log(&self, name: &str, log: Option<Log<'_>>, amount: &str) {
        let text = match amount.strip_prefix('-').map(str::parse) {
            Some(Ok(bytes)) => log.and_then(|log| log.end(bytes).ok()),
            _ if amount == "-f" => {
                self.say("==> Press Ctrl-C to exit <==");
                log.and_then(|log| log.follow(self.show).ok()).map(|()| Vec::new())
            }
            _ => return self.fail(FAILURE, &format!("Error: bad argument {amount}")),
        };
        let Some(text) = text else { return self.fail(FAILURE, &format!("{name}: ERROR (no log file)")) };
        (self.show)(&text);
        self.say("");
    }

    fn available(&self) -> Result<(), Fault> {
        let mut programs = self.session.new_plan()?.programs;
        programs.sort_by(|one, other| one.name.cmp(&other.name));
        for program in programs.iter().filter(|program| !program.is_task) {
            let used = if self.session.record.plan.has_group(&program.group) { "in use" } else { "avail" };
            let start = if program.is_manual { "manual" } else { "auto" };
            let priority = program.priority.unwrap_or_default();
            self.say(&format!("{:32} {used:9} {start:9} {priority}:{}", program.full_name(), program.own_priority));
        }
        Ok(())
    }

    fn reread(&self) -> Result<(), Fault> {
        let changes = changes(&self.session.record.plan, &self.session.new_plan()?);
        if changes.is_empty() {
            self.say("No config updates to processes");
        }
        for (group, change) in changes {
            self.say(&format!("{group}: {}", format!("{change:?}").to_ascii_lowercase()));
        }
        Ok(())
    }

    fn update(&self, groups: &[&str]) -> Result<(), Fault> {
        let changes = self.session.update(&|old| {
            let new = self.session.new_plan()?;
            if groups.is_empty() || groups.contains(&"all") {
                return Ok(new);
            }
            for group in groups.iter().filter(|group| !old.has_group(group) && !new.has_group(group)) {
                self.fail(FAILURE, &format!("ERROR: no such group: {group}"));
            }
            Ok(with_groups(old, &new, groups))
        })?;

        let verbs = [(Change::Disappeared, "removed"), (Change::Changed, "updated"), (Change::Available, "added")];
        for (kind, verb) in verbs {
            for (group, _) in changes.iter().filter(|(_, change)| **change == kind) {
                if kind != Change::Available {
                    self.say(&format!("{group}: stopped"));
                }
                self.say(&format!("{group}: {verb} process group"));
            }
        }
        Ok(())
    }
}
