//! Performs Supervisor's operations on a running init.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::record::{self, Record};
use super::tail::Log;
use crate::commands::reload;
use crate::commands::request::{self, UnitRequest};
use crate::exit_code::{Error, FAILURE, OK};
use crate::readers::status_document::{Document, LOGD_STALL};
use crate::readers::time_zone::Zones;
use crate::target::Target;
use base::logging::reason;
use import::plan::{LogFile, Plan, Program};
use import::supervisor::control::{Change, Process, State, changes, parse_signal, with_groups};
use import::supervisor::xml_rpc::{Code, Fault};
use units::control::Status;
use units::unit::{Operation, UnitState};

/// The longest pause between two checks of a program that starts or stops.
const MAX_PAUSE_MS: u64 = 1000;

/// The indices of the two streams in [`Program::log_files`].
pub(super) const STDOUT_LOG: usize = 0;
pub(super) const STDERR_LOG: usize = 1;

/// The result of an operation for each of its programs.
pub(super) type Outcomes<'a> = Vec<(&'a Program, Result<(), Code>)>;

impl From<Error> for Fault {
    fn from(error: Error) -> Fault {
        Code::FAILED.of(error)
    }
}

/// The processes of `programs`, in the order of their names.
pub(super) fn by_name<'a>(programs: Vec<&'a Program>, status: &'a Status) -> Vec<Process<'a>> {
    let sorted: BTreeMap<_, _> =
        programs.into_iter().map(|program| ((&program.group, &program.name), program)).collect();
    sorted.into_values().filter_map(|program| Process::find(program, status)).collect()
}

fn start_count(process: Process<'_>) -> u32 {
    let unit = process.unit;
    if unit.first_start_us.is_some() { unit.restarts + 1 } else { unit.restarts }
}

/// The offset of the local time at `status`, in seconds.
pub(super) fn time_offset(status: &Status) -> i64 {
    let mut zones = Zones::of_environment(Path::new("/"));
    let zone = status.time_zone.as_deref();
    zones.load(zone);
    zones.offset(zone, (status.written / 1000).cast_signed())
}

/// Empties a log file.
pub(super) fn clear(log: &LogFile) -> Result<(), Code> {
    match File::options().write(true).truncate(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(&log.path) {
        Err(cause) if cause.kind() != io::ErrorKind::NotFound => Err(Code::FAILED),
        _ => Ok(()),
    }
}

/// Empties the log files of `programs`. The log that `logd` keeps stays.
pub(super) fn clear_logs(programs: Vec<&Program>) -> Outcomes<'_> {
    let clear_all = |program: &Program| match &program.log_files {
        [None, None] if !program.has_no_log => Err(Code::FAILED),
        files => files.iter().flatten().try_for_each(clear),
    };
    programs.into_iter().map(|program| (program, clear_all(program))).collect()
}

/// `initctl supervisor-reload`: reads the files of the init of `directory`, and restarts all its programs.
pub(crate) fn restart_all(directory: &Path) -> Result<u8, Error> {
    let target = record::target(directory).ok_or_else(|| "that directory has no init".to_owned())?;
    let _lock = record::lock(directory)?;
    let session = Session::open(target, directory, false)?;
    session.replace(&session.record.plan, session.record.translate_again()?, &|_| true).map(|()| OK)
}

/// The connection to the init, for one action.
pub(super) struct Session {
    target: Target,
    directory: PathBuf,
    document: Document,
    pub record: Record,
    /// Whether [`record::find`] has just made PID 1 write the document, so that the next status needs no request.
    is_fresh: Cell<bool>,
}

impl Session {
    pub fn open(target: Target, directory: &Path, is_fresh: bool) -> Result<Session, Error> {
        let record = Record::read_when_whole(directory)?;
        let document = Document::open(&target)?;
        Ok(Session { target, directory: directory.to_owned(), document, record, is_fresh: Cell::new(is_fresh) })
    }

    /// A new status. It fails if the init does not answer, so that no health check passes on an old one.
    pub fn current(&self) -> Result<Status, Error> {
        if !self.is_fresh.take() {
            self.document.refresh()?;
        }
        Ok(self.document.read()?.status)
    }

    /// A new status for a health check, which also fails if `logd` is stalled.
    pub fn checked_status(&self) -> Result<Status, Error> {
        let status = self.current()?;
        if self.document.is_logd_stalled(&status) {
            return Err(Error::new(FAILURE, format!("unable to rely on logd: {LOGD_STALL}")));
        }
        Ok(status)
    }

    /// The status that PID 1 has last written, or a new one if there is none yet.
    pub fn last_status(&self) -> Result<Status, Error> {
        self.document.read().map(|read| read.status).or_else(|_| self.current())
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
            // PID 1 writes no document at the end of `startsecs`, so the wait is limited to that time.
            let missing = programs.iter().filter_map(|program| Some(Process::find(program, &status)?.missing_ms()));
            let pause = Duration::from_millis(missing.filter(|ms| *ms > 0).fold(MAX_PAUSE_MS, u64::min));
            let waited = self.document.wait_for_change(Some(pause));
            waited
                .map_err(|cause| Error::new(FAILURE, format!("unable to wait for the result: {}", reason(&cause))))?;
        }
    }

    /// Starts `programs`. With `waits`, it returns once each is RUNNING or has failed.
    pub fn start<'a>(&self, programs: Vec<&'a Program>, waits: bool) -> Result<Outcomes<'a>, Error> {
        let before = self.current()?;
        let is_started =
            |program: &Program| Process::find(program, &before).is_some_and(|one| one.state().is_started());
        let to_start: Vec<_> = programs.iter().copied().filter(|program| !is_started(program)).collect();
        self.request(Operation::Start, &to_start)?;

        let failures = RefCell::new(BTreeMap::new());
        self.wait(if waits { to_start } else { Vec::new() }, &|program, process| {
            // A whole run may have passed between two documents.
            let earlier_starts = Process::find(program, &before).map_or(0, start_count);
            let has_restarted = start_count(process) > earlier_starts + 1;
            let code = match process.state() {
                State::Running | State::Exited => return true,
                State::Starting if has_restarted && process.unit.failed_starts.is_some() => Code::SPAWN_ERROR,
                State::Starting if has_restarted || process.unit.state == UnitState::Backoff => return true,
                State::Starting | State::Stopping if process.unit.state != UnitState::Stuck => return false,
                State::Stopped => Code::ABNORMAL_TERMINATION,
                _ => process.file_error().map_or(Code::SPAWN_ERROR, |(code, _)| code),
            };
            failures.borrow_mut().insert(program.unit.clone(), code);
            true
        })?;

        let outcome = |program: &Program| match failures.borrow().get(&program.unit) {
            _ if is_started(program) => Err(Code::ALREADY_STARTED),
            Some(code) => Err(*code),
            None => Ok(()),
        };
        Ok(programs.into_iter().map(|program| (program, outcome(program))).collect())
    }

    /// Stops `programs`. With `waits`, it returns once they have exited. PID 1 limits that time.
    pub fn stop<'a>(&self, programs: Vec<&'a Program>, waits: bool) -> Result<Outcomes<'a>, Error> {
        let state = |program: &Program, status: &Status| Some(Process::find(program, status)?.unit.state);
        let before = self.current()?;
        let runs = |program: &Program| {
            !matches!(state(program, &before), None | Some(UnitState::Off | UnitState::Done | UnitState::Failed))
        };
        let running: Vec<_> = programs.iter().copied().filter(|program| runs(program)).collect();
        if waits {
            self.halt(&running)?
        } else {
            self.request(Operation::Stop, &running)?
        }

        let after = self.document.read()?.status;
        let outcome = |program: &Program| match state(program, &after) {
            _ if !runs(program) => Err(Code::NOT_RUNNING),
            Some(UnitState::Stuck) => Err(Code::FAILED),
            _ => Ok(()),
        };
        Ok(programs.into_iter().map(|program| (program, outcome(program))).collect())
    }

    /// Turns `programs` off, and waits until they have exited or have survived SIGKILL.
    fn halt(&self, programs: &[&Program]) -> Result<(), Error> {
        self.request(Operation::Stop, programs)?;
        self.wait(programs.to_vec(), &|_, Process { unit, .. }| {
            let is_stopping = unit.state == UnitState::Stopping || unit.pending == Some(Operation::Stop);
            unit.state == UnitState::Stuck || !is_stopping
        })
    }

    /// Sends the signal with this name or number to `programs`.
    pub fn signal<'a>(&self, programs: Vec<&'a Program>, signal: &str) -> Result<Outcomes<'a>, Error> {
        let status = self.current()?;
        let send = |program: &Program| {
            let signal = parse_signal(signal).ok_or(Code::BAD_SIGNAL)?;
            let pid = Process::find(program, &status).and_then(|process| process.unit.pid).ok_or(Code::NOT_RUNNING)?;
            sys::signal::send(pid, signal.0).map_err(|_| Code::FAILED)
        };
        Ok(programs.into_iter().map(|program| (program, send(program))).collect())
    }

    /// Asks PID 1 to shut down.
    pub fn shut_down(&self) -> Result<(), Error> {
        request::shut_down("poweroff", false, &self.target).map(drop)
    }

    /// A log of `program`. `stream` is [`STDOUT_LOG`] or [`STDERR_LOG`].
    pub fn log<'a>(&'a self, program: &'a Program, stream: usize) -> Option<Log<'a>> {
        match &program.log_files[stream] {
            Some(file) => Some(Log::File(&file.path)),
            None => (!program.has_no_log).then_some(Log::Unit(&self.target, &program.unit)),
        }
    }

    /// The log of supervisord itself.
    pub fn main_log(&self) -> Option<Log<'_>> {
        self.record.plan.server.log.as_ref().map(|log| Log::File(&log.path))
    }

    /// Translates the files as they are now.
    pub fn new_plan(&self) -> Result<Plan, Fault> {
        self.record.translate_again().map_err(|error| Code::CANT_REREAD.of(error))
    }

    /// Runs the plan that `change` makes of the running one. Returns the groups that differ. Their programs are
    /// restarted.
    pub fn update(&self, change: &dyn Fn(&Plan) -> Result<Plan, Fault>) -> Result<BTreeMap<String, Change>, Fault> {
        let _lock = record::lock(&self.directory)?;
        let old = Record::read(&self.directory)?.plan;
        let new = change(&old)?;
        let changes = changes(&old, &new);
        self.replace(&old, new, &|program| changes.contains_key(&program.group))?;
        Ok(changes)
    }

    /// Adds a group of the files.
    pub fn add(&self, group: &str) -> Result<(), Fault> {
        let added = self.update(&|old| match self.new_plan()? {
            new if !new.has_group(group) => Err(Code::BAD_NAME.of(group)),
            _ if old.has_group(group) => Err(Code::ALREADY_ADDED.of(group)),
            new => Ok(with_groups(old, &new, &[group])),
        });
        added.map(drop)
    }

    /// Removes a group that is down.
    pub fn remove(&self, group: &str) -> Result<(), Fault> {
        let removed = self.update(&|old| {
            let status = self.current()?;
            let runs = |program| Process::find(program, &status).is_some_and(|process| !process.state().is_down());
            if old.programs.iter().filter(|program| program.group == group).any(runs) {
                return Err(Code::STILL_RUNNING.of(group));
            }
            if !old.has_group(group) {
                return Err(Code::BAD_NAME.of(group));
            }
            Ok(with_groups(old, &Plan::default(), &[group]))
        });
        removed.map(drop)
    }

    /// Runs [`restart_all`] in a process group of its own, because the caller may be one of the programs that it stops.
    pub fn reload(&self) -> Result<(), Fault> {
        self.new_plan()?;
        let mut command = Command::new(self.record.context.helper.as_ref().map_or("initctl", |helper| &helper.initctl));
        match command.arg("supervisor-reload").arg(&self.directory).process_group(0).status() {
            Ok(status) if status.success() => Ok(()),
            Ok(_) => Err(Code::FAILED.of("unable to restart all programs; see supervisorctl status")),
            Err(cause) => Err(Code::FAILED.of(format!("unable to execute initctl: {}", reason(&cause)))),
        }
    }

    /// Makes PID 1 run the plan `new`. The programs that `restarts` selects are restarted, whichever setting has
    /// changed.
    fn replace(&self, old: &Plan, new: Plan, restarts: &dyn Fn(&Program) -> bool) -> Result<(), Error> {
        let record = Record { files: self.record.files.clone(), context: self.record.context.clone(), plan: new };
        let status = self.current()?;
        let is_affected =
            |program: &&Program| !program.is_task && restarts(program) && Process::find(program, &status).is_some();
        let running: Vec<_> = old.programs.iter().filter(is_affected).collect();
        for group in running.chunk_by(|one, next| one.group == next.group).rev() {
            self.halt(group)?;
        }

        let applied = record.write(&self.directory).and_then(|()| reload::apply(&self.target));
        let plan = if applied.is_ok() { &record.plan } else { old };
        let stopped: Vec<_> = plan.programs.iter().filter(is_affected).filter(|program| !program.is_manual).collect();
        self.request(Operation::Start, &stopped)?;
        applied.map(drop)
    }
}
