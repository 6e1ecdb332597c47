//! `supervisorctl`, with Supervisor's output and exit codes. As there, the errors of single programs go to standard
//! output, and the last one decides the exit code.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Arg, Command};

use super::record::{self, Record};
use super::supervisord::{self, USAGE, VERSION};
use super::tail;
use crate::commands::reload;
use crate::commands::request::{self, UnitRequest};
use crate::exit_code::{Error, FAILURE, OK, report};
use crate::output::{print, print_ok};
use crate::readers::status_document::Document;
use crate::readers::time_zone::Zones;
use crate::target::Target;
use base::logging::reason;
use base::text::printable;
use import::plan::{Plan, Program};
use import::supervisor::control::{Change, Process, Selector, State, changes, parse_signal, status_lines, with_groups};
use units::control::Status;
use units::logs::line::escape_keeping_colours;
use units::unit::{Operation, UnitState};

/// The exit code of `status` if a program is down.
const STATUS_DOWN: u8 = 3;
/// The exit code of `status` for an unknown name, or without supervisord.
const STATUS_UNKNOWN: u8 = 4;
/// The exit code of the other commands if a program does not run.
const NOT_RUNNING: u8 = 7;
/// The longest pause between two looks at a program that starts or stops.
const MAX_PAUSE_MS: u64 = 1000;

const ACTIONS: &str = "\
Actions:
  status [NAME...]              show the state of programs
  start|stop|restart NAME...    do that, and wait for the result
  signal SIGNAL NAME...         send a signal
  pid [NAME...]                 print the pid of programs, or of the init
  tail [-f|-BYTES] NAME [stdout|stderr]
                                print the end of a log
  reread                        show which groups have changed in the files
  update [GROUP...]             apply these changes
  reload                        read the files, and restart all programs
  shutdown                      stop all programs, and the init
  version                       print the matching version of Supervisor

A NAME is PROGRAM, GROUP:PROGRAM, GROUP:* or all.
";

/// Runs as `supervisorctl`, and returns the exit code.
pub(crate) fn run(arguments: Vec<OsString>) -> u8 {
    let options = [("serverurl", 's'), ("username", 'u'), ("password", 'p')];
    let command = Command::new("supervisorctl")
        .about("Controls the programs of supervisord or initctl run in this container. It needs none of the options.")
        .args(options.map(|(name, letter)| Arg::new(name).short(letter).long(name)))
        .arg(Arg::new("ACTION").required(true).num_args(1..).trailing_var_arg(true))
        .after_help(ACTIONS);
    let matches = match supervisord::parse(command, arguments) {
        Ok(matches) => matches,
        Err(code) => return code,
    };
    if matches.get_one::<String>("serverurl").is_some_and(|url| !is_local(url)) {
        let text = "unable to reach another host: there is no XML-RPC; run supervisorctl in that container";
        return report(Err(Error::new(USAGE, text.to_owned())));
    }
    let words = matches.get_many::<String>("ACTION").into_iter().flatten();
    let words: Vec<&str> = words.flat_map(|word| word.split_whitespace()).collect();
    if words.first() == Some(&"help") {
        return report(print_ok(ACTIONS));
    }
    let result = Session::open().and_then(|session| session.perform(&words).map(|()| session.code.get()));
    report(result.map_err(|mut error| {
        error.code = if words.first() == Some(&"status") { STATUS_UNKNOWN } else { error.code.min(FAILURE) };
        error
    }))
}

/// Whether `url` names a server in this container.
fn is_local(url: &str) -> bool {
    let host = url.strip_prefix("http://").and_then(|rest| rest.split([':', '/']).next());
    url.starts_with("unix://") || host.is_some_and(|host| ["localhost", "127.0.0.1", "0.0.0.0"].contains(&host))
}

/// Prints a line. The action goes on, and keeps its exit code, if `grep -q` has closed the pipe.
fn say(line: &str) {
    drop(print(printable(line) + "\n"));
}

/// Prints the output of a program. Returns whether it could be written.
fn show(text: &[u8]) -> bool {
    if !io::stdout().is_terminal() {
        return print(text).is_ok();
    }
    let mut escaped = Vec::new();
    for line in text.split(|byte| *byte == b'\n') {
        escape_keeping_colours(line, &mut escaped);
        escaped.push(b'\n');
    }
    escaped.pop();
    print(escaped).is_ok()
}

/// The processes of `programs`, in the order of their names.
fn by_name<'a>(programs: Vec<&'a Program>, status: &'a Status) -> Vec<Process<'a>> {
    let mut sorted = BTreeMap::new();
    sorted.extend(programs.into_iter().map(|program| ((&program.group, &program.name), program)));
    sorted.into_values().filter_map(|program| Process::find(program, status)).collect()
}

/// The connection to the init, for one action.
struct Session {
    target: Target,
    directory: PathBuf,
    document: Document,
    record: Record,
    /// Whether the document is the unused answer to [`record::find`]. PID 1 answers only ten times a second.
    is_fresh: Cell<bool>,
    code: Cell<u8>,
}

impl Session {
    fn open() -> Result<Session, Error> {
        let (target, directory) = record::find()?;
        let (record, document) = (Record::read(&directory)?, Document::open(&target)?);
        Ok(Session { target, directory, document, record, is_fresh: Cell::new(true), code: Cell::new(OK) })
    }

    fn perform(&self, words: &[&str]) -> Result<(), Error> {
        match words {
            ["status", names @ ..] => self.status(names)?,
            ["start"] => self.fail(USAGE, "Error: start requires a process name"),
            [action @ ("stop" | "restart")] => self.fail(FAILURE, &format!("Error: {action} requires a process name")),
            ["start", names @ ..] => self.start(names)?,
            ["stop", names @ ..] => self.stop(names)?,
            ["restart", names @ ..] => self.stop(names).and_then(|()| self.start(names))?,
            ["signal"] | ["signal", _] => self.fail(FAILURE, "Error: signal requires a signal name and a process name"),
            ["signal", signal, names @ ..] => self.signal(signal, names)?,
            ["pid"] => say(&self.current()?.pid.to_string()),
            ["pid", names @ ..] => self.pids(names)?,
            ["tail", amount, rest @ ..] if amount.starts_with('-') => self.tail(amount, rest)?,
            ["tail", rest @ ..] => self.tail(&format!("-{}", tail::DEFAULT_BYTES), rest)?,
            ["reread"] => self.reread(),
            ["update", groups @ ..] => self.update(groups)?,
            ["reload"] => self.reload()?,
            ["shutdown"] => request::shut_down("poweroff", &self.target).map(|_| say("Shut down"))?,
            ["version"] => self.current().map(|_| say(VERSION))?,
            _ => {
                say(&format!("*** Unknown syntax: {}", words.join(" ")));
                return Err(Error::new(FAILURE, "\"supervisorctl help\" lists the actions that exist here".to_owned()));
            }
        }
        Ok(())
    }

    /// Prints `line`, and sets the exit code.
    fn fail(&self, code: u8, line: &str) {
        self.code.set(code);
        say(line);
    }

    /// A new status. It fails if the init does not answer, so that no health check passes on an old one.
    fn current(&self) -> Result<Status, Error> {
        if !self.is_fresh.take() {
            self.document.refresh()?;
        }
        Ok(self.document.read()?.status)
    }

    /// The programs of `selector`. An unknown name is reported with the exit `code`.
    fn select(&self, selector: Selector<'_>, code: u8) -> Vec<&Program> {
        selector.select(&self.record.plan).inspect_err(|line| self.fail(code, line)).unwrap_or_default()
    }

    /// Splits the programs of `selector` into those that are started, and the others.
    fn partition(&self, selector: Selector<'_>, code: u8) -> Result<(Vec<&Program>, Vec<&Program>), Error> {
        let status = self.current()?;
        let is_started =
            |program: &&Program| Process::find(program, &status).is_some_and(|found| found.state().is_started());
        Ok(self.select(selector, code).into_iter().partition(is_started))
    }

    fn status(&self, names: &[&str]) -> Result<(), Error> {
        let status = self.current()?;
        let selected = Selector::parse(names).into_iter().map(|selector| self.select(selector, STATUS_UNKNOWN));
        let processes: Vec<_> = selected.flat_map(|programs| by_name(programs, &status)).collect();
        let (mut zones, zone) = (Zones::of_environment(Path::new("/")), status.time_zone.as_deref());
        if processes.iter().any(|process| process.state().is_down()) {
            self.code.set(STATUS_DOWN);
            zones.load(zone);
        }
        status_lines(&processes, zones.offset(zone, (status.written / 1000).cast_signed()))
            .iter()
            .for_each(|line| say(line));
        Ok(())
    }

    fn pids(&self, names: &[&str]) -> Result<(), Error> {
        let status = self.current()?;
        for (selector, name) in Selector::parse(names).into_iter().zip(names) {
            let programs = selector.select(&self.record.plan).ok().filter(|_| !matches!(selector, Selector::Group(_)));
            let Some(programs) = programs else {
                self.fail(FAILURE, &format!("No such process {name}"));
                continue;
            };
            for process in by_name(programs, &status) {
                match process.unit.pid {
                    None if selector != Selector::All => self.fail(NOT_RUNNING, "0"),
                    pid => say(&pid.unwrap_or(0).to_string()),
                }
            }
        }
        Ok(())
    }

    /// Sends a request for each of `programs`, and waits until PID 1 has accepted them.
    fn request(&self, operation: Operation, programs: &[&Program]) -> Result<(), Error> {
        let units = programs.iter().map(|program| program.unit.clone()).collect();
        match request::run(&UnitRequest { operation, units, wait: None, quiet: true, target: self.target.clone() })? {
            OK => Ok(()),
            code => Err(Error::new(code, String::new())),
        }
    }

    /// Waits until `is_over` has returned true for each of `programs`.
    fn wait(&self, mut programs: Vec<&Program>, is_over: &dyn Fn(&Program, Process<'_>) -> bool) -> Result<(), Error> {
        loop {
            let status = self.current()?;
            programs
                .retain(|program| Process::find(program, &status).is_some_and(|process| !is_over(program, process)));
            if programs.is_empty() {
                return Ok(());
            }
            // The end of `startsecs` changes nothing in PID 1.
            let missing = programs.iter().filter_map(|program| Some(Process::find(program, &status)?.missing_ms()));
            let pause = Duration::from_millis(missing.filter(|ms| *ms > 0).fold(MAX_PAUSE_MS, u64::min));
            let waited = self.document.wait_for_change(Some(pause));
            waited
                .map_err(|cause| Error::new(FAILURE, format!("unable to wait for the result: {}", reason(&cause))))?;
        }
    }

    fn start(&self, names: &[&str]) -> Result<(), Error> {
        for selector in Selector::parse(names) {
            let is_one = matches!(selector, Selector::One(_));
            let (started, others) = self.partition(selector, if is_one { FAILURE } else { USAGE })?;
            if let ([program], true) = (started.as_slice(), is_one) {
                say(&format!("{}: ERROR (already started)", program.full_name()));
            }
            let before = self.document.read()?.status;
            self.request(Operation::Start, &others)?;
            self.wait(others, &|program, process| {
                let name = program.full_name();
                // A slow failure is retried without a pause, so only the number of starts shows it.
                let starts =
                    |process: Process<'_>| process.unit.restarts + u32::from(process.unit.first_start_us.is_some());
                let is_retry = starts(process) > Process::find(program, &before).map_or(0, starts) + 1;
                match process.state() {
                    State::Running | State::Exited => say(&format!("{name}: started")),
                    State::Starting if process.unit.state == UnitState::Backoff => say(&format!("{name}: started")),
                    State::Starting | State::Stopping if !is_retry && process.unit.state != UnitState::Stuck => {
                        return false;
                    }
                    State::Stopped => self.fail(NOT_RUNNING, &format!("{name}: ERROR (abnormal termination)")),
                    _ if let Some((cause, _)) = process.file_error() => {
                        self.fail(FAILURE, &format!("{name}: ERROR ({cause})"));
                    }
                    _ => self.fail(NOT_RUNNING, &format!("{name}: ERROR (spawn error)")),
                }
                true
            })?;
        }
        Ok(())
    }

    fn stop(&self, names: &[&str]) -> Result<(), Error> {
        for selector in Selector::parse(names) {
            let (mut started, mut others) = self.partition(selector, FAILURE)?;
            // A program that is shown as FATAL may be due for another start.
            let status = self.document.read()?.status;
            let is_due = |process: Process<'_>| {
                !matches!(process.unit.state, UnitState::Off | UnitState::Done | UnitState::Failed)
            };
            started.extend(others.extract_if(.., |program| Process::find(program, &status).is_some_and(is_due)));
            if let ([program], Selector::One(_)) = (others.as_slice(), selector) {
                say(&format!("{}: ERROR (not running)", program.full_name()));
            }
            self.halt(&started)?;
            started.iter().for_each(|program| say(&format!("{}: stopped", program.full_name())));
        }
        Ok(())
    }

    /// Stops `programs`, and waits until they have exited. PID 1 limits that time.
    fn halt(&self, programs: &[&Program]) -> Result<(), Error> {
        self.request(Operation::Stop, programs)?;
        self.wait(programs.to_vec(), &|program, Process { unit, .. }| {
            if unit.state == UnitState::Stuck {
                self.fail(FAILURE, &format!("{}: ERROR (it has survived SIGKILL)", program.full_name()));
                return true;
            }
            unit.state != UnitState::Stopping && unit.pending != Some(Operation::Stop)
        })
    }

    fn signal(&self, signal: &str, names: &[&str]) -> Result<(), Error> {
        for selector in Selector::parse(names) {
            let status = self.current()?;
            for program in self.select(selector, FAILURE) {
                let name = program.full_name();
                match (parse_signal(signal), Process::find(program, &status).and_then(|process| process.unit.pid)) {
                    (_, None) if !matches!(selector, Selector::One(_)) => {}
                    (None, _) => self.fail(FAILURE, &format!("{name}: ERROR (bad signal name)")),
                    (_, None) => self.fail(NOT_RUNNING, &format!("{name}: ERROR (not running)")),
                    (Some(signal), Some(pid)) => match sys::signal::send(pid, signal.0) {
                        Ok(()) => say(&format!("{name}: signalled")),
                        Err(errno) => self.fail(FAILURE, &format!("{name}: ERROR ({})", reason(&errno.into()))),
                    },
                }
            }
        }
        Ok(())
    }

    /// `amount` is `-f` or `-BYTES`.
    fn tail(&self, amount: &str, words: &[&str]) -> Result<(), Error> {
        let refuse = |line: &str| {
            self.fail(FAILURE, line);
            Ok(())
        };
        let (name, stream) = match words {
            [] => return refuse("Error: too few arguments"),
            [name] | [name, "stdout"] => (name, 0),
            [name, "stderr"] => (name, 1),
            [_, other] => return refuse(&format!("Error: bad channel '{other}'")),
            _ => return refuse("Error: too many arguments"),
        };
        let Some(program) = Selector::One(name).select(&self.record.plan).unwrap_or_default().pop() else {
            return refuse(&format!("{name}: ERROR (no such process name)"));
        };
        let bytes = amount[1..].parse().ok();
        if amount == "-f" {
            say("==> Press Ctrl-C to exit <==");
        } else if bytes.is_none() {
            return refuse(&format!("Error: bad argument {amount}"));
        }
        if stream == 1 && program.log_files == [None, None] && !program.has_no_log {
            log::warn!("stdout and stderr share this log; set stderr_logfile to keep them apart");
        }
        let text = match (&program.log_files[stream], bytes) {
            (Some(file), Some(bytes)) => tail::of_file(&file.path, bytes),
            (Some(file), None) => tail::follow_file(&file.path, &show).map(|()| Vec::new()),
            (None, _) if program.has_no_log => Err(io::ErrorKind::NotFound.into()),
            (None, Some(bytes)) => tail::of_unit(&self.target, &program.unit, bytes),
            (None, None) => return tail::follow_unit(&self.target, &program.unit).map(drop),
        };
        let Ok(text) = text else { return refuse(&format!("{name}: ERROR (no log file)")) };
        show(&text);
        say("");
        Ok(())
    }

    /// Translates the files again, or reports the mistake.
    fn new_plan(&self) -> Option<Plan> {
        let plan = self.record.translate_again();
        plan.inspect_err(|error| self.fail(FAILURE, &format!("ERROR: CANT_REREAD: {error}"))).ok()
    }

    fn reread(&self) {
        let Some(changes) = self.new_plan().map(|new| changes(&self.record.plan, &new)) else { return };
        if changes.is_empty() {
            say("No config updates to processes");
        }
        for (group, change) in changes {
            say(&format!("{group}: {}", format!("{change:?}").to_ascii_lowercase()));
        }
    }

    fn update(&self, groups: &[&str]) -> Result<(), Error> {
        let _lock = record::lock(&self.directory)?;
        let old = Record::read(&self.directory)?.plan;
        let Some(mut new) = self.new_plan() else { return Ok(()) };
        if !groups.is_empty() && !groups.contains(&"all") {
            let exists = |group: &str| old.programs.iter().chain(&new.programs).any(|program| program.group == group);
            for group in groups.iter().filter(|group| !exists(group)) {
                self.fail(FAILURE, &format!("ERROR: no such group: {group}"));
            }
            new = with_groups(&old, &new, groups);
        }
        let changes = changes(&old, &new);
        self.replace(&old, new, &|program| changes.contains_key(&program.group))?;
        for (kind, verb) in
            [(Change::Disappeared, "removed"), (Change::Changed, "updated"), (Change::Available, "added")]
        {
            for (group, _) in changes.iter().filter(|(_, change)| **change == kind) {
                if kind != Change::Available {
                    say(&format!("{group}: stopped"));
                }
                say(&format!("{group}: {verb} process group"));
            }
        }
        Ok(())
    }

    fn reload(&self) -> Result<(), Error> {
        let _lock = record::lock(&self.directory)?;
        let Some(new) = self.new_plan() else { return Ok(()) };
        self.replace(&Record::read(&self.directory)?.plan, new, &|_| true).map(|()| say("Restarted supervisord"))
    }

    /// Makes PID 1 run the plan `new`. The programs that `restarts` selects begin anew, whichever setting has changed.
    fn replace(&self, old: &Plan, new: Plan, restarts: &dyn Fn(&Program) -> bool) -> Result<(), Error> {
        let record = Record { files: self.record.files.clone(), context: self.record.context.clone(), plan: new };
        let status = self.current()?;
        let runs =
            |program: &&Program| !program.is_task && restarts(program) && Process::find(program, &status).is_some();
        self.halt(&old.programs.iter().filter(runs).collect::<Vec<_>>())?;
        let applied = record.write(&self.directory).and_then(|()| reload::apply(&self.target));
        let plan = if applied.is_ok() { &record.plan } else { old };
        let stopped: Vec<_> = plan.programs.iter().filter(runs).filter(|program| !program.is_manual).collect();
        self.request(Operation::Start, &stopped).and(applied.map(drop))
    }
}
