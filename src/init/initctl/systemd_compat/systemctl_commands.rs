//! Runs each command of `systemctl`.

use std::io::ErrorKind;
use std::time::Duration;

use log::{error, warn};

use super::running_table::RunningTable;
use crate::commands::request::{self, UnitRequest};
use crate::commands::{instant_request, reexec, reload};
use crate::display::request_outcome::state_reason;
use crate::display::systemd::page::{self, Style};
use crate::display::systemd::property::{NODE, PropertyFilter, UNIT, UnitContext, node_properties};
use crate::display::systemd::{
    self, FAILURE, INACTIVE, NO_SUCH_UNIT, NOT_INSTALLED, OK, strip_service_suffix, systemd_state, tree, unit_id,
    unsupported_type,
};
use crate::exit_code::{Error, UNAVAILABLE, report};
use crate::output::{print, print_ok, stdout_pipe};
use crate::readers::log_reader;
use crate::readers::status_document::{Document, age};
use crate::readers::untrusted_files::read_text;
use crate::target::Target;
use crate::terminal::Terminal;
use base::text::pattern::matches_pattern;
use base::text::printable;
use base::{Signal, suggest};
use units::control::{Status, UnitStatus};
use units::logs::line::escape;
use units::unit::{Operation, UnitState};

/// How long to wait for the outcome of a request: the default of systemd.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);

/// The exit code of a command, or its error.
pub(crate) type CommandResult = Result<u8, Error>;

/// A selected unit: the name as it was typed, and the unit of that name, if there is one.
type Selected<'a> = (String, Option<&'a UnitStatus>);

/// `status`: prints a page for each unit, or one for the node.
pub(super) fn status(options: &SystemctlOptions) -> CommandResult {
    let status = read_status(options, IfStale::Warn)?;
    let style = style(options);
    if options.units.is_empty() {
        let list = page::list(&matching_units(&status, options), Style { all: true, legend: false, ..style });
        return print_ok(&format!("{}\n{list}", page::node_page(&status, &host(&options.target), style)));
    }

    let running_table = RunningTable::read(&options.target, &status).ok();
    let mut code = OK;
    let mut first = true;
    for (typed, unit) in select_units(&status, options) {
        let Some(unit) = unit else {
            error!("{}", not_found(&typed, &status, NO_SUCH_UNIT));
            if code == OK {
                code = NO_SUCH_UNIT;
            }
            continue;
        };

        let origin = running_table.as_ref().map(|running_table| running_table.origin(&unit.name));
        let log = log_reader::tail(&options.target, &unit.name, options.lines, status.started);
        let page = page::unit_page(&status, unit, origin.as_ref(), &log, style);
        print(&if first { page } else { format!("\n{page}") })?;
        first = false;
        if code == OK {
            code = systemd::status(unit);
        }
    }

    Ok(code)
}

/// `show`: prints properties of the units or of the node.
pub(super) fn show(options: &SystemctlOptions) -> CommandResult {
    let status = read_status(options, IfStale::Warn)?;
    let known: Vec<&str> = if options.units.is_empty() {
        NODE.iter().map(|(name, _)| *name).collect()
    } else {
        UNIT.iter().map(|(name, _)| *name).collect()
    };

    for name in options.filter.unknown(&known) {
        warn!("unable to show {name}: there is no such property here; it is left out");
    }

    if options.units.is_empty() {
        return print_ok(&options.filter.format(node_properties(&status)));
    }

    let running_table = RunningTable::read(&options.target, &status).ok();
    let pages: Vec<String> = select_units(&status, options)
        .iter()
        .map(|(typed, unit)| {
            let origin = unit.and_then(|unit| Some(running_table.as_ref()?.origin(&unit.name)));
            let context = UnitContext { typed, status: &status, unit: *unit, origin: origin.as_ref() };
            options.filter.format(context.properties())
        })
        .collect();
    print_ok(&pages.join("\n"))
}

/// `cat`: prints the parts of the unit table that define the units.
pub(super) fn cat(options: &SystemctlOptions) -> CommandResult {
    let status = read_status(options, IfStale::Ignore)?;
    let running_table =
        RunningTable::read(&options.target, &status).map_err(|error| Error::new(FAILURE, error.to_string()))?;

    let mut code = OK;
    let mut pages = Vec::new();
    let is_tty = Terminal::detect().is_tty;
    for (typed, unit) in select_units(&status, options) {
        let Some(unit) = unit else {
            error!("{}", not_found(&typed, &status, FAILURE));
            code = FAILURE;
            continue;
        };

        let fragments = running_table.fragments(&unit.name);
        if fragments.is_empty() {
            error!("unable to show the table of {}: no file has it; PID 1 adds that unit itself", unit.name);
            code = FAILURE;
        }

        for fragment in fragments {
            if fragment.changed {
                let next = "this is the text that it has read; systemctl daemon-reload reads the new one";
                warn!("{} was changed since PID 1 read it; {next}", printable(&fragment.file));
            }
            let text = if is_tty { escape_controls(&fragment.text) } else { fragment.text };
            pages.push(format!("# {}\n{text}", printable(&fragment.file)));
        }
    }

    print(pages.join("\n"))?;
    Ok(code)
}

/// Escapes the text of a file for the terminal: the file may come from a container.
fn escape_controls(text: &str) -> String {
    let mut out = Vec::with_capacity(text.len());
    for line in text.lines() {
        escape(line.as_bytes(), &mut out);
        out.push(b'\n');
    }
    String::from_utf8_lossy_owned(out)
}

/// `is-active`: prints the state of each unit.
pub(super) fn is_active(options: &SystemctlOptions) -> CommandResult {
    print_states(options, systemd::is_active)
}

/// `is-failed`: prints the state of each unit, or that of the node.
pub(super) fn is_failed(options: &SystemctlOptions) -> CommandResult {
    if !options.units.is_empty() {
        return print_states(options, systemd::is_failed);
    }
    let word = systemd::system_state(&read_status(options, IfStale::Ignore)?);
    print_unless_quiet(options, &format!("{word}\n"))?;
    Ok(if word == "degraded" { OK } else { FAILURE })
}

/// Prints the state of each selected unit. `code` determines the exit code.
fn print_states(options: &SystemctlOptions, code: fn(&[Option<&UnitStatus>]) -> u8) -> CommandResult {
    let status = read_status(options, IfStale::Ignore)?;
    let units: Vec<Option<&UnitStatus>> = select_units(&status, options).into_iter().map(|(_, unit)| unit).collect();
    let lines = units.iter().map(|unit| format!("{}\n", unit.map_or(INACTIVE, systemd_state).active));
    print_unless_quiet(options, &lines.collect::<String>())?;
    Ok(code(&units))
}

/// `is-enabled`: prints whether the table enables each unit.
pub(super) fn is_enabled(options: &SystemctlOptions) -> CommandResult {
    let status = read_status(options, IfStale::Ignore)?;
    let running_table =
        RunningTable::read(&options.target, &status).map_err(|error| Error::new(FAILURE, error.to_string()))?;
    let units = select_units(&status, options);
    let states: Vec<&str> =
        units.iter().map(|(_, unit)| unit.map_or("not-found", |unit| running_table.origin(&unit.name).state)).collect();
    print_unless_quiet(options, &states.iter().map(|enablement| format!("{enablement}\n")).collect::<String>())?;
    Ok(if states.iter().any(|enablement| !["disabled", "not-found"].contains(enablement)) {
        OK
    } else if states.iter().all(|enablement| *enablement == "not-found") {
        NO_SUCH_UNIT
    } else {
        FAILURE
    })
}

/// `enable`, `disable` and `reenable`. Only the table enables or disables a unit, so these succeed only if it already
/// does. With `--now` they then start or stop the unit.
pub(super) fn enable_or_disable(verb: &str, options: &SystemctlOptions) -> CommandResult {
    let on = verb != "disable";
    let status = read_status(options, IfStale::Ignore)?;
    let running_table =
        RunningTable::read(&options.target, &status).map_err(|error| Error::new(FAILURE, error.to_string()))?;

    let mut code = OK;
    let mut units = Vec::new();
    for (typed, unit) in select_units(&status, options) {
        let Some(unit) = unit else {
            error!("{}", not_found(&typed, &status, FAILURE));
            code = FAILURE;
            continue;
        };

        let opposite = if on { "disabled" } else { "enabled" };
        if running_table.origin(&unit.name).state == opposite {
            let table = format!("the unit table switches it {}", if on { "off" } else { "on" });
            let next =
                format!("write enabled = {on} under [unit.{}] into a file of /etc/cluster-os/units.d", unit.name);
            error!("unable to {verb} {}: {table}; {next}, then systemctl daemon-reload", unit.name);
            code = FAILURE;
            continue;
        }
        units.push(unit.name.clone());
    }

    if !options.now || units.is_empty() {
        return Ok(code);
    }

    let options =
        SystemctlOptions { units, wait: options.wait, target: options.target.clone(), ..SystemctlOptions::default() };
    Ok(code.max(request(if on { "start" } else { "stop" }, &options)?))
}

/// `is-system-running`: prints the state of the node.
pub(super) fn is_system_running(options: &SystemctlOptions) -> CommandResult {
    let word = match read_status(options, IfStale::Ignore) {
        Ok(status) if options.wait_for_startup => wait_for_startup(options, status)?,
        Ok(status) => systemd::system_state(&status),
        Err(_) => "offline",
    };
    print_unless_quiet(options, &format!("{word}\n"))?;
    Ok(if word == "running" { OK } else { FAILURE })
}

/// Waits until all units have started. Returns the word for the state of the node.
fn wait_for_startup(options: &SystemctlOptions, status: Status) -> Result<&'static str, Error> {
    let mut status = status;
    let document = Document::open(&options.target)?;
    while systemd::is_starting_up(&status) {
        match document.wait_for_change_or_hangup(None, stdout_pipe()) {
            Ok(true) => status = document.read()?.status,
            Ok(false) => {}
            Err(cause) if cause.kind() == ErrorKind::BrokenPipe => return Err(Error::new(FAILURE, String::new())),
            // PID 1 has exited.
            Err(_) => return Ok("offline"),
        }
    }
    Ok(systemd::system_state(&status))
}

/// `list-units`: prints a table of units.
pub(super) fn list_units(options: &SystemctlOptions) -> CommandResult {
    let status = read_status(options, IfStale::Warn)?;
    let style = style(options);
    let style = Style { all: style.all || !options.states.is_empty(), ..style };
    print_ok(&page::list(&matching_units(&status, options), style))
}

/// `list-dependencies`: prints the dependencies of each unit as a tree.
pub(super) fn list_dependencies(options: &SystemctlOptions) -> CommandResult {
    let status = read_status(options, IfStale::Warn)?;
    let style = tree::Style { reverse: options.reverse, plain: options.plain, colours: Terminal::detect().colours };
    let mut pages = Vec::new();
    for (typed, unit) in select_units(&status, options) {
        let unit = unit.ok_or_else(|| not_found(&typed, &status, FAILURE))?;
        pages.push(tree::tree(&status, unit, style));
    }
    print_ok(&pages.join("\n"))
}

/// `start`, `stop`, `restart`, `reload` and their variants: sends the requests, and waits for the outcome.
pub(super) fn request(verb: &str, options: &SystemctlOptions) -> CommandResult {
    require_pid(options)?;
    let status = read_status(options, IfStale::Ignore)?;
    let running_table = if verb.contains("reload-") { RunningTable::read(&options.target, &status).ok() } else { None };

    let mut operations: Vec<(Operation, Vec<String>)> = Vec::new();
    let mut missing_code = OK;
    for (typed, unit) in select_units(&status, options) {
        let Some(unit) = unit else {
            // As with systemd, the requests for the other units are still sent.
            error!("{}", not_found(&typed, &status, NOT_INSTALLED));
            missing_code = NOT_INSTALLED;
            continue;
        };

        let reloads = running_table.as_ref().is_some_and(|running_table| running_table.reloads(&unit.name));
        let Some(operation) = operation(verb, unit, reloads) else {
            if unit.state == UnitState::Skipped && verb != "stop" {
                let why = printable(&state_reason(unit));
                warn!(
                    "unable to {verb} {}: {why}; if that has changed, 'systemctl daemon-reload' evaluates it again",
                    unit.name
                );
            }
            continue;
        };

        match operations.iter_mut().find(|(known, _)| *known == operation) {
            Some((_, units)) if units.contains(&unit.name) => {}
            Some((_, units)) => units.push(unit.name.clone()),
            None => operations.push((operation, vec![unit.name.clone()])),
        }
    }

    let wait = options.wait.then_some(REQUEST_TIMEOUT);
    let mut code = OK;
    for (operation, units) in operations {
        let result = request::run(&UnitRequest { operation, units, wait, quiet: true, target: options.target.clone() });
        code = code.max(report_as_systemd(result));
    }
    Ok(if missing_code == OK { code } else { missing_code })
}

/// The request that `verb` means for `unit`. `reloads` says whether the unit has a reload-signal. `None`: there is
/// nothing to do, which is not a failure.
fn operation(verb: &str, unit: &UnitStatus, reloads: bool) -> Option<Operation> {
    let idle = ["inactive", "failed"].contains(&systemd_state(unit).active);
    match verb {
        "reload" => Some(Operation::Reload),
        // As with systemd, an unmet condition is not a failure.
        _ if unit.state == UnitState::Skipped => None,
        "start" => Some(Operation::Start),
        "stop" => Some(Operation::Stop),
        "try-restart" | "try-reload-or-restart" if idle => None,
        "reload-or-restart" | "try-reload-or-restart" if reloads && unit.state == UnitState::Up => {
            Some(Operation::Reload)
        }
        _ => Some(Operation::Restart),
    }
}

/// `kill`: sends a signal to the main process of each unit.
pub(super) fn kill(options: &SystemctlOptions) -> CommandResult {
    require_pid(options)?;
    let signal = options.signal.unwrap_or(Signal::TERM);
    Ok(report_as_systemd(instant_request::kill(&options.units, signal, &options.target)))
}

/// `daemon-reload`: reloads the unit table.
pub(super) fn reload_table(options: &SystemctlOptions) -> CommandResult {
    require_pid(options)?;
    Ok(report_as_systemd(reload::reload(&options.target)))
}

/// `daemon-reexec`: makes PID 1 execute the program that is now at its path.
pub(super) fn reexec(options: &SystemctlOptions) -> CommandResult {
    require_pid(options)?;
    Ok(report_as_systemd(reexec::reexec(&options.target, reexec::DEFAULT_TIMEOUT)))
}

/// `poweroff`, `reboot` and `halt`: requests a shutdown.
pub(super) fn shut_down(verb: &str, options: &SystemctlOptions) -> CommandResult {
    require_pid(options)?;
    Ok(report_as_systemd(request::shut_down(verb, false, &options.target)))
}

/// Whether to warn that the resource usage of the units is missing, if PID 1 has not rewritten its status document.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfStale {
    Warn,
    Ignore,
}

/// Reads the status document, after PID 1 has rewritten it. Without permission for that request, reads the existing
/// one, which is at most 100 ms behind.
fn read_status(options: &SystemctlOptions, if_stale: IfStale) -> Result<Status, Error> {
    let as_systemctl = |error: Error| Error::new(FAILURE, error.to_string());
    let document = Document::open(&options.target).map_err(as_systemctl)?;
    let renewed = document.refresh();
    match &renewed {
        Err(error) if error.code == UNAVAILABLE => {
            return Err(as_systemctl(error.clone().with_hint("nothing can be told")));
        }
        Err(error) if if_stale == IfStale::Warn => warn!("{error}; what units use is not shown"),
        Err(_) | Ok(()) => {}
    }
    let mut status = document.read().map_err(as_systemctl)?.status;
    if renewed.is_err() {
        // PID 1 writes every change, so the old document is still valid: treat it as written now.
        status.written += u64::try_from(age(&status).as_millis()).unwrap_or(0);
    }
    Ok(status)
}

/// Fails if only `--root` is given: it names no process to send a request to.
fn require_pid(options: &SystemctlOptions) -> Result<(), Error> {
    let mistake = |mistake| Error::new(FAILURE, format!("unable to read the command line: {mistake}"));
    options.target.require_pid().map_err(mistake)
}

/// Resolves the units on the command line. A pattern selects all units that match.
fn select_units<'a>(status: &'a Status, options: &SystemctlOptions) -> Vec<Selected<'a>> {
    let mut all: Vec<Selected<'a>> = Vec::new();
    for typed in &options.units {
        if typed.contains(['*', '?']) {
            let found = status
                .units
                .iter()
                .filter(|unit| matches_pattern(typed, &unit_id(&unit.name)) || matches_pattern(typed, &unit.name));
            all.extend(found.map(|unit| (unit.name.clone(), Some(unit))));
        } else {
            all.push((typed.clone(), systemd::find_unit(status, typed)));
        }
    }
    all
}

/// The units that match the patterns, types and states of a list, sorted by name.
fn matching_units<'a>(status: &'a Status, options: &SystemctlOptions) -> Vec<&'a UnitStatus> {
    let wants_services = options.kinds.is_empty() || options.kinds.iter().any(|kind| kind == "service");
    let has_wanted_state = |unit: &UnitStatus| {
        let systemd = systemd_state(unit);
        let state = |state: &String| [systemd.active, systemd.sub, "loaded"].contains(&state.as_str());
        options.states.is_empty() || options.states.iter().any(state)
    };
    let has_wanted_name = |unit: &UnitStatus| {
        let matches =
            |pattern: &String| matches_pattern(pattern, &unit_id(&unit.name)) || matches_pattern(pattern, &unit.name);
        options.units.is_empty() || options.units.iter().any(matches)
    };
    let mut units: Vec<&UnitStatus> =
        status.units.iter().filter(|unit| wants_services && has_wanted_state(unit) && has_wanted_name(unit)).collect();
    units.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    units
}

/// The error that there is no unit `typed`, with the nearest name as a suggestion.
fn not_found(typed: &str, status: &Status, code: u8) -> Error {
    let next = match suggest::nearest(strip_service_suffix(typed), status.units.iter().map(|unit| unit.name.as_str())) {
        Some(near) => format!("did you mean {near:?}?"),
        None => "\"systemctl list-units --all\" lists what there is".to_owned(),
    };
    let cause = match unsupported_type(typed) {
        Some(kind) => format!("there is no unit of type {kind} here, only services"),
        None => "the table has none".to_owned(),
    };
    Error::new(code, format!("unable to find a unit called {typed:?}: {cause}; {next}"))
}

/// The format of the output, by the options and the terminal.
fn style(options: &SystemctlOptions) -> Style {
    let terminal = Terminal::detect();
    let limit = if terminal.is_tty && !options.full { terminal.width } else { usize::MAX };
    Style { limit, colours: terminal.colours, all: options.all, legend: options.legend, plain: options.plain }
}

/// The host name of the node; `node` if it is unknown.
fn host(target: &Target) -> String {
    let name = if *target == Target::default() {
        nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok())
    } else {
        read_text(&target.root().join("etc/hostname"), 0).ok().map(|name| name.trim().to_owned())
    };
    name.filter(|name| !name.is_empty()).unwrap_or_else(|| "node".to_owned())
}

/// Prints `text`, unless `--quiet` is given.
fn print_unless_quiet(options: &SystemctlOptions, text: &str) -> Result<(), Error> {
    if options.quiet { Ok(()) } else { print(text) }
}

/// The options and operands that were typed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SystemctlOptions {
    /// Names or patterns, as they were typed.
    pub units: Vec<String>,
    pub quiet: bool,
    pub all: bool,
    pub full: bool,
    pub plain: bool,
    pub legend: bool,
    pub reverse: bool,
    pub wait: bool,
    /// `--wait`: wait until the node has finished starting.
    pub wait_for_startup: bool,
    /// `--now`: also start or stop the unit.
    pub now: bool,
    pub signal: Option<Signal>,
    pub filter: PropertyFilter,
    pub lines: u64,
    /// The accepted states; empty for all.
    pub states: Vec<String>,
    pub kinds: Vec<String>,
    pub target: Target,
}

/// Logs the error of `result`, if any. Returns the exit code of systemctl: any failure gives [`FAILURE`].
pub(super) fn report_as_systemd(result: Result<u8, Error>) -> u8 {
    if report(result) == OK { OK } else { FAILURE }
}

#[cfg(test)]
mod tests {
    use super::*;
    use units::control::status::UnitStatus;
    use units::unit::{Operation, UnitState};

    #[test]
    fn each_verb_maps_to_an_operation() {
        let start = Some(Operation::Start);
        let stop = Some(Operation::Stop);
        let restart = Some(Operation::Restart);
        let reload = Some(Operation::Reload);

        // For a unit that is up with a reload-signal, up without one, off, and skipped.
        for (verb, operations) in [
            ("start", [start, start, start, None]),
            ("stop", [stop, stop, stop, None]),
            ("restart", [restart, restart, restart, None]),
            ("reload", [reload, reload, reload, reload]),
            ("try-restart", [restart, restart, None, None]),
            ("reload-or-restart", [reload, restart, restart, None]),
            ("try-reload-or-restart", [reload, restart, None, None]),
        ] {
            let operation_for = |state: &str, reloads| {
                operation(
                    verb,
                    &UnitStatus { state: UnitState::named(state).unwrap(), ..UnitStatus::default() },
                    reloads,
                )
            };

            assert_eq!(
                [
                    operation_for("up", true),
                    operation_for("up", false),
                    operation_for("off", true),
                    operation_for("skipped", true)
                ],
                operations,
                "{verb}"
            );
        }
    }
}
