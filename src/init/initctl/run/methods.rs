//! Supervisor's methods of XML-RPC.

use std::cell::RefCell;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::actions;
use super::session::{Outcomes, STDERR_LOG, STDOUT_LOG, Session, clear, clear_logs};
use super::supervisord::VERSION;
use super::tail::Log;
use import::plan::Program;
use import::supervisor::control::{Change, Process, Selector, State, changes};
use import::supervisor::xml_rpc::{Code, Fault};

/// The method by which our `supervisorctl` has the server perform a line.
pub(super) const ACTION: &str = "clusteros.action";

/// The methods of the namespace `supervisor`. `server.rs` implements `restart`, `sendRemoteCommEvent` and the two for
/// the info of processes.
const NAMES: &str = "addProcessGroup clearAllProcessLogs clearLog clearProcessLog clearProcessLogs getAPIVersion \
    getAllConfigInfo getAllProcessInfo getIdentification getPID getProcessInfo getState getSupervisorVersion getVersion \
    readLog readMainLog readProcessLog readProcessStderrLog readProcessStdoutLog reloadConfig removeProcessGroup restart \
    sendRemoteCommEvent shutdown signalAllProcesses signalProcess signalProcessGroup startAllProcesses startProcess \
    startProcessGroup stopAllProcesses stopProcess stopProcessGroup tailProcessLog tailProcessStderrLog tailProcessStdoutLog";

/// The result of [`ACTION`].
#[derive(Serialize, Deserialize)]
pub(super) struct ActionResult {
    pub output: String,
    /// The exit code, or the message of an error.
    pub code: Result<u8, String>,
}

/// The parameters that a method has not taken yet.
pub(super) struct Parameters<'a>(pub std::slice::Iter<'a, Value>);

impl<'a> Parameters<'a> {
    pub fn text(&mut self) -> Result<&'a str, Fault> {
        self.0.next().and_then(Value::as_str).ok_or(Code::INCORRECT_PARAMETERS.of(""))
    }

    /// A text or a number, as a text.
    fn word(&mut self) -> Result<String, Fault> {
        let value = self.0.next().ok_or(Code::INCORRECT_PARAMETERS.of(""))?;
        Ok(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    }

    fn number(&mut self) -> Result<i64, Fault> {
        self.word()?.parse().map_err(|_| Code::INCORRECT_PARAMETERS.of(""))
    }

    /// The optional parameter `wait`, which is true by default.
    fn waits(&mut self) -> bool {
        self.0.next().is_none_or(|value| *value != false && *value != 0)
    }
}

pub(super) fn call(session: &Session, method: &str, mut parameters: Parameters<'_>) -> Result<Value, Fault> {
    let name = match method.strip_prefix("supervisor.") {
        Some(name) if NAMES.split(' ').any(|known| known == name) => name,
        _ if method == ACTION => return Ok(json!(action(session, parameters.text()?))),
        _ if method == "system.listMethods" => {
            let system = ["system.listMethods", "system.multicall"].map(str::to_owned);
            return Ok(NAMES.split(' ').map(|name| format!("supervisor.{name}")).chain(system).collect());
        }
        _ => return Err(Code::UNKNOWN_METHOD.of("")),
    };

    let status = session.last_status()?;
    if status.goal.is_some() {
        return Err(Code::SHUTDOWN_STATE.of(""));
    }

    let plan = &session.record.plan;
    Ok(match name {
        "getAPIVersion" | "getVersion" => "3.0".into(),
        "getSupervisorVersion" => VERSION.into(),
        "getIdentification" => plan.server.identifier.as_str().into(),
        "getState" => json!({ "statecode": 1, "statename": "RUNNING" }),
        "getPID" => status.pid.into(),
        "getAllConfigInfo" => configurations(session)?,
        "reloadConfig" => {
            let changes = changes(plan, &session.new_plan()?);
            let groups = |kind| Vec::from_iter(changes.keys().filter(|group| changes[*group] == kind));
            json!([[groups(Change::Available), groups(Change::Changed), groups(Change::Disappeared)]])
        }
        "addProcessGroup" => {
            session.add(parameters.text()?)?;
            true.into()
        }
        "removeProcessGroup" => {
            session.remove(parameters.text()?)?;
            true.into()
        }
        "shutdown" => {
            session.shut_down()?;
            true.into()
        }
        "clearLog" => {
            let Some(log) = &plan.server.log else { return Err(Code::NO_FILE.of("")) };
            clear(log).map_err(|code| code.of(""))?;
            true.into()
        }
        "readLog" | "readMainLog" => read(session.main_log(), parameters)?,
        _ if name.starts_with("read") => {
            let log = program_log(session, name, parameters.text()?)?;
            read(log, parameters)?
        }
        _ if name.starts_with("tail") => {
            let log = program_log(session, name, parameters.text()?)?;
            tail(log, parameters)?
        }
        _ => operate(session, name, parameters)?,
    })
}

fn action(session: &Session, line: &str) -> ActionResult {
    let words: Vec<&str> = line.split_whitespace().collect();
    let output = RefCell::new(String::new());
    let collect = |text: &[u8]| {
        output.borrow_mut().push_str(&String::from_utf8_lossy(text));
        true
    };
    let code = match words[..] {
        [_, "-f", ..] => Err("unable to follow a log through the socket; run this as root".to_owned()),
        _ => actions::perform(session, &words, &collect).map_err(|fault| fault.detail),
    };
    ActionResult { output: output.into_inner(), code }
}

fn select<'a>(session: &'a Session, selector: Selector<'_>) -> Result<Vec<&'a Program>, Fault> {
    selector.select(&session.record.plan).map_err(|_| match selector {
        Selector::One(name) | Selector::Group(name) => Code::BAD_NAME.of(name),
        Selector::All => Code::BAD_NAME.of(""),
    })
}

/// The program with this name.
pub(super) fn one<'a>(session: &'a Session, name: &str) -> Result<&'a Program, Fault> {
    select(session, Selector::One(name))?.pop().ok_or(Code::BAD_NAME.of(name))
}

/// The log of the program `name` that `method` asks for: that of stderr, or else that of stdout.
fn program_log<'a>(session: &'a Session, method: &str, name: &str) -> Result<Option<Log<'a>>, Fault> {
    let program = one(session, name)?;
    let stream = if method.contains("Stderr") { STDERR_LOG } else { STDOUT_LOG };
    Ok(session.log(program, stream))
}

fn configurations(session: &Session) -> Result<Value, Fault> {
    let mut programs = session.new_plan()?.programs;
    programs.sort_by(|one, other| one.name.cmp(&other.name));
    let describe = |program: &Program| {
        json!({
            "name": program.name,
            "group": program.group,
            "inuse": session.record.plan.has_group(&program.group),
            "autostart": !program.is_manual,
            "group_prio": program.priority.unwrap_or_default(),
            "process_prio": program.own_priority,
            "startsecs": program.start_seconds,
            "exitcodes": program.exit_codes,
        })
    };
    Ok(programs.iter().filter(|program| !program.is_task).map(describe).collect())
}

/// Performs a `method` that starts, stops, signals or clears one program, a group or all.
fn operate(session: &Session, method: &str, mut parameters: Parameters<'_>) -> Result<Value, Fault> {
    let name = if method.contains("All") { None } else { Some(parameters.text()?) };
    let selector = match name {
        None => Selector::All,
        Some(name) if method.ends_with("Group") => Selector::Group(name),
        Some(name) => match name.rsplit_once(':') {
            Some((group, "*" | "")) => Selector::Group(group),
            _ => Selector::One(name),
        },
    };
    let programs = select(session, selector)?;
    let verb = method.split(char::is_uppercase).next();
    let outcomes: Outcomes<'_> = match verb {
        Some("start") => session.start(programs, parameters.waits())?,
        Some("stop") => stop(session, programs, parameters.waits())?,
        Some("signal") => session.signal(programs, &parameters.word()?)?,
        Some("clear") => clear_logs(programs),
        _ => return Err(Code::UNKNOWN_METHOD.of("")),
    };

    if let (Selector::One(name), [(_, outcome)]) = (selector, &outcomes[..]) {
        return outcome.map(|()| true.into()).map_err(|code| code.of(name));
    }
    Ok(outcomes.into_iter().filter_map(|(program, outcome)| describe_outcome(program, outcome)).collect())
}

/// The entry of `program` in the result for several programs; `None` if there was nothing to do.
fn describe_outcome(program: &Program, outcome: Result<(), Code>) -> Option<Value> {
    let (code, description) = match outcome {
        Ok(()) => (Code::SUCCESS, "OK".to_owned()),
        Err(Code::ALREADY_STARTED | Code::NOT_RUNNING) => return None,
        Err(code) => (code, code.of(program.full_name()).text()),
    };
    Some(json!({ "name": program.name, "group": program.group, "status": code.0, "description": description }))
}

/// Stops `programs`. As in Supervisor, a program that is already stopping counts as not running. So a repeated call
/// returns at once, and does not tie up a connection.
fn stop<'a>(session: &Session, programs: Vec<&'a Program>, waits: bool) -> Result<Outcomes<'a>, Fault> {
    let status = session.current()?;
    let is_stopping =
        |program: &&Program| Process::find(program, &status).is_some_and(|process| process.state() == State::Stopping);
    let (stopping, others): (Vec<_>, _) = programs.into_iter().partition(is_stopping);

    let mut outcomes = if others.is_empty() { Vec::new() } else { session.stop(others, waits)? };
    outcomes.extend(stopping.into_iter().map(|program| (program, Err(Code::NOT_RUNNING))));
    Ok(outcomes)
}

/// Reads at an offset, which counts from the end if it is negative. A length of 0 stands for all.
fn read(log: Option<Log<'_>>, mut parameters: Parameters<'_>) -> Result<Value, Fault> {
    let log = log.ok_or(Code::NO_FILE.of(""))?;
    let text = match (parameters.number()?, parameters.number()?) {
        (offset @ ..0, 0) => log.end(offset.unsigned_abs()),
        (offset @ 0.., 0) => log.part(offset.unsigned_abs(), u64::MAX),
        (offset @ 0.., length @ 1..) => log.part(offset.unsigned_abs(), length.unsigned_abs()),
        _ => return Err(Code::BAD_ARGUMENTS.of("")),
    };
    Ok(String::from_utf8_lossy(&text.map_err(|_| Code::NO_FILE.of(""))?).into())
}

/// Takes an offset and a length. Returns the last `length` bytes of the log if it has grown beyond the offset, its
/// size, and whether it has grown by more than `length`.
fn tail(log: Option<Log<'_>>, mut parameters: Parameters<'_>) -> Result<Value, Fault> {
    let [offset, length] = [parameters.number()?, parameters.number()?].map(|number| number.max(0).unsigned_abs());
    let found = log.and_then(|log| read_tail(log, offset, length));
    Ok(found.unwrap_or_else(|| json!(["", 0, false])))
}

fn read_tail(log: Log<'_>, offset: u64, length: u64) -> Option<Value> {
    let size = log.size().ok()?;
    let returned_length = if offset < size { length.min(size) } else { 0 };
    let text = log.part(size - returned_length, returned_length).ok()?;
    Some(json!([String::from_utf8_lossy(&text), size, size > offset + length]))
}
