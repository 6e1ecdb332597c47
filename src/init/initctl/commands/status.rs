//! `initctl status`: prints the state of the units, once or at every change.

use std::io;

use super::request::resolve_names;
use crate::arguments::StatusOptions;
use crate::display::{metrics, status_table, unit_detail};
use crate::exit_code::{Error, FAILURE, OK, UNAVAILABLE, UNIT_DOWN};
use crate::output::{print, print_ok, stdout_pipe};
use crate::readers::status_document::{Document, ParsedStatus};
use crate::readers::{log_reader, time_zone};
use crate::target::Target;
use crate::terminal::Terminal;
use base::logging::reason;
use render::columns::truncated;
use units::control::{Status, UnitStatus};
use units::unit::is_valid_name;

/// The number of log lines in the details of a unit.
const DETAIL_LOG_LINES: u64 = 10;
/// Clears the terminal, so that the table is redrawn at the same position.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

/// Prints the names of the units, without a request to PID 1. Returns the exit code.
pub(crate) fn names(target: &Target) -> Result<u8, Error> {
    let status = Document::open(target)?.read()?.status;
    // The names go to the completion of a shell, and the document may come from a container: skip invalid names.
    let names = status.units.iter().map(|unit| &unit.name).filter(|name| is_valid_name(name));
    print_ok(&names.map(|name| format!("{name}\n")).collect::<String>())
}

/// Prints the status as metrics. Returns the exit code. Nothing is printed if PID 1 does not answer: old values would
/// look like current ones.
pub(crate) fn metrics(target: &Target) -> Result<u8, Error> {
    let (_, parsed) = Document::latest(target)?;
    if parsed.stale { Ok(UNAVAILABLE) } else { print_ok(&metrics::metrics(&parsed.status)) }
}

/// Prints the status that `options` select. The exit code is that of the last status that was printed.
pub(crate) fn run(options: &StatusOptions) -> Result<u8, Error> {
    let (document, mut parsed) = Document::latest(&options.target)?;
    let options = &StatusOptions { units: resolve_names(&options.units, &parsed.status)?, ..options.clone() };

    loop {
        let code = show(&parsed, options)?;
        // A stale document shows an earlier state. A healthcheck must not take it for the current one.
        let code = if parsed.stale { UNAVAILABLE } else { code };

        if !options.watch {
            return Ok(code);
        }

        loop {
            match document.wait_for_change_or_hangup(None, stdout_pipe()) {
                Ok(true) => break,
                Ok(false) => {}
                Err(cause) if cause.kind() == io::ErrorKind::BrokenPipe => return Ok(code),
                Err(cause) => {
                    let text = format!("unable to wait for a change: {}; nothing more is shown", reason(&cause));
                    return Err(Error::new(FAILURE, text));
                }
            }
        }
        parsed = document.read()?;
    }
}

/// Prints one document. Returns the exit code for it.
fn show(parsed: &ParsedStatus, options: &StatusOptions) -> Result<u8, Error> {
    let terminal = options.terminal();
    let with_jobs;
    let parsed = if parsed.status.units.iter().any(|unit| unit.schedule.is_some()) {
        let mut status = parsed.status.clone();
        time_zone::add_next_starts(&mut status, &options.target.root());
        with_jobs = ParsedStatus { text: status.to_json(), status, stale: parsed.stale };
        &with_jobs
    } else {
        parsed
    };

    let mut text = match (options.json, options.units.is_empty()) {
        (true, true) => parsed.text.clone(),
        (true, false) => only_units(&parsed.status, &options.units).to_json(),
        // Cut the table to the height of the terminal, so that it does not scroll.
        (false, true) if options.watch => status_table::fitted_to_height(
            &parsed.status,
            terminal.width,
            terminal.height.saturating_sub(1),
            terminal.colours,
        ),
        (false, true) => status_table::fitted(&parsed.status, terminal.width, terminal.colours),
        (false, false) => details(&parsed.status, options, &terminal),
    };

    if options.watch && !options.json {
        text = if terminal.is_tty { format!("{CLEAR_SCREEN}{text}") } else { format!("{text}\n") };
    }
    print(&text)?;

    let units = &parsed.status.units;
    let are_all_well = units.iter().all(|unit| unit.off() || unit.well());
    let are_named_well = options.units.iter().all(|name| units.iter().any(|unit| unit.name == *name && unit.well()));
    if options.units.is_empty() {
        Ok(if are_all_well { OK } else { FAILURE })
    } else {
        Ok(if are_named_well { OK } else { UNIT_DOWN })
    }
}

impl StatusOptions {
    /// The size and the colours of the terminal. With `--wide`, or without a terminal, no line is truncated.
    fn terminal(&self) -> Terminal {
        let terminal = Terminal::detect();
        if self.wide || !terminal.is_tty { Terminal { width: usize::MAX, ..terminal } } else { terminal }
    }
}

/// The details of the selected units, each with its last log lines.
fn details(status: &Status, options: &StatusOptions, terminal: &Terminal) -> String {
    let units = options.units.iter().filter_map(|name| status.units.iter().find(|unit| unit.name == *name));
    let pages: Vec<String> = units.map(|unit| unit_page(status, unit, &options.target, terminal)).collect();
    pages.join("\n")
}

fn unit_page(status: &Status, unit: &UnitStatus, target: &Target, terminal: &Terminal) -> String {
    let mut page = unit_detail::detail(status, unit, terminal.width, terminal.colours);

    let lines = log_reader::tail(target, &unit.name, DETAIL_LOG_LINES, status.started);
    if !lines.is_empty() {
        page.push_str("  log\n");
    }
    let width = terminal.width.saturating_sub(4);
    for line in &lines {
        page.push_str(&format!("    {}\n", truncated(line, width)));
    }
    page
}

/// The status with only the units `names`; with all units if there are no names.
fn only_units(status: &Status, names: &[String]) -> Status {
    let mut status = status.clone();
    status.units.retain(|unit| names.is_empty() || names.contains(&unit.name));
    status
}
