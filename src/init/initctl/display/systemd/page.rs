//! Formats the output of `systemctl` for the terminal: the status of a unit, the status of the node, and the list of
//! units.

use std::time::Duration;

use super::property::{Origin, last_pid};
use super::{INACTIVE, MainExit, SystemdState, result, system_state, systemd_state, unit_id};
use crate::display::calendar;
use crate::display::status_table::coloured;
use base::duration::short;
use base::text::printable;
use render::columns::{aligned, truncated};
use render::size;
use units::control::status::{Status, UnitStatus};
use units::unit::UnitState;

/// The width of the labels.
const LABEL_COLUMNS: usize = 11;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Style {
    /// The maximum line width, in columns.
    pub limit: usize,
    /// Colours for a terminal.
    pub colours: bool,
    /// For lists: include inactive units.
    pub all: bool,
    /// For lists: show the header line and the number of units.
    pub legend: bool,
    /// For lists: omit the `×` before failed units.
    pub plain: bool,
}

/// The symbol of a state.
pub(super) fn glyph(systemd: SystemdState) -> char {
    match systemd.active {
        "active" | "activating" | "deactivating" => '●',
        "failed" => '×',
        _ => '○',
    }
}

/// A page of labelled lines, each truncated at the limit of the style.
struct Page {
    text: String,
    style: Style,
}

impl Page {
    /// Adds a line `LABEL: TEXT`.
    fn line(&mut self, label: &str, text: &str) {
        let line = format!("{label:>LABEL_COLUMNS$}: {}", printable(text));
        self.text.push_str(&truncated(&line, self.style.limit));
        self.text.push('\n');
    }

    /// Like `line`; adds nothing if `text` is `None` or empty.
    fn optional_line(&mut self, label: &str, text: Option<String>) {
        if let Some(text) = text.filter(|text| !text.is_empty()) {
            self.line(label, &text);
        }
    }

    /// Colours the last occurrence of `part`.
    fn colour_last(&mut self, part: &str, state: UnitState) {
        if self.style.colours
            && let Some(at) = self.text.rfind(part)
        {
            self.text.replace_range(at..at + part.len(), &coloured(part, state));
        }
    }
}

/// Formats the status of `unit`, a unit of this status. `origin` is its definition, `log` are its last log lines.
pub fn unit_page(status: &Status, unit: &UnitStatus, origin: Option<&Origin>, log: &[String], style: Style) -> String {
    let systemd = systemd_state(unit);
    let mut page = Page { text: String::new(), style };

    let mark = glyph(systemd).to_string();
    let title =
        if unit.description.is_empty() { String::new() } else { format!(" - {}", printable(&unit.description)) };
    page.text.push_str(&truncated(&format!("{mark} {}{title}", printable(&unit_id(&unit.name))), style.limit));
    page.text.push('\n');
    page.colour_last(&mark, unit.state);

    page.line("Loaded", &loaded(origin));
    page.optional_line("Drop-In", origin.and_then(|origin| origin.files.get(1..)).map(|files| files.join(", ")));
    let state = match (systemd.active, result(unit)) {
        ("failed", result) => format!("failed (Result: {result})"),
        (active, "success") => format!("{active} ({})", systemd.sub),
        (active, result) => format!("{active} ({}) (Result: {result})", systemd.sub),
    };
    let elapsed = calendar::format_duration(status.written.saturating_sub(unit.since));
    page.line("Active", &format!("{state} since {}; {elapsed} ago", calendar::format_time(unit.since)));
    page.colour_last(&state, unit.state);

    page.optional_line("Why", unit.why.clone());
    page.optional_line("Pending", unit.pending.map(|operation| operation.to_string()));
    page.optional_line("Main PID", main_pid(unit));
    if unit.restarts > 0 {
        page.line("Restarts", &unit.restarts.to_string());
    }
    page.optional_line("Status", unit.status.as_deref().map(|text| format!("\"{text}\"")));

    if let Some(usage) = &unit.usage {
        page.optional_line("Tasks", usage.pids.map(|pids| pids.to_string()));
        let peak = usage.memory_peak.map_or_else(String::new, |peak| format!(" (peak: {})", size::format(peak)));
        page.optional_line("Memory", usage.memory.map(|memory| format!("{}{peak}", size::format(memory))));
        page.optional_line("CPU", usage.cpu_us.map(|micros| short(Duration::from_micros(micros))));
        page.line("CGroup", &format!("/{}.service", unit.name));
    }

    if !log.is_empty() {
        page.text.push('\n');
    }
    for line in log {
        page.text.push_str(&truncated(&printable(line), style.limit));
        page.text.push('\n');
    }

    page.text
}

/// Formats the status of the node with the name `name`.
pub fn node_page(status: &Status, name: &str, style: Style) -> String {
    let mut page = Page { text: format!("● {}\n", printable(name)), style };
    let state = system_state(status);
    let colour = match state {
        "running" => UnitState::Up,
        "degraded" => UnitState::Failed,
        _ => UnitState::Waiting,
    };
    page.colour_last("●", colour);
    page.line("State", state);
    page.colour_last(state, colour);
    let failed = status.units.iter().filter(|unit| systemd_state(unit).active == "failed").count();
    page.line("Units", &format!("{} loaded", status.units.len()));
    page.line("Failed", &format!("{failed} {}", if failed == 1 { "unit" } else { "units" }));
    let elapsed = calendar::format_duration(status.written.saturating_sub(status.started));
    page.line("Since", &format!("{}; {elapsed} ago", calendar::format_time(status.started)));
    page.line("Init", &status.program);
    page.text
}

/// Formats `units` as a table, one a line.
pub fn list(units: &[&UnitStatus], style: Style) -> String {
    let shown: Vec<&UnitStatus> =
        units.iter().copied().filter(|unit| style.all || systemd_state(unit) != INACTIVE).collect();

    let mut rows = Vec::with_capacity(shown.len() + 1);
    if style.legend && !shown.is_empty() {
        rows.push(["UNIT", "LOAD", "ACTIVE", "SUB", "DESCRIPTION"].map(str::to_owned));
    }
    rows.extend(shown.iter().copied().map(list_row));

    let mut text = String::new();
    for (line, [_, _, active, ..]) in aligned(&rows, " ").iter().zip(&rows) {
        let failed = active == "failed";
        let mark = if failed { "× " } else { "  " };
        let cut = truncated(&format!("{}{line}", if style.plain { "" } else { mark }), style.limit);
        let cut = cut.trim_end();
        text.push_str(&if failed && style.colours { coloured(cut, UnitState::Failed) } else { cut.to_owned() });
        text.push('\n');
    }

    if style.legend {
        let more = if style.all { "" } else { " Pass --all to see loaded but inactive units, too." };
        let count = shown.len();
        let gap = if shown.is_empty() { "" } else { "\n" };
        text.push_str(&format!("{gap}{count} loaded {} listed.{more}\n", if count == 1 { "unit" } else { "units" }));
    }

    text
}

fn list_row(unit: &UnitStatus) -> [String; 5] {
    let systemd = systemd_state(unit);
    let id = printable(&unit_id(&unit.name));
    let description = if unit.description.is_empty() { id.clone() } else { printable(&unit.description) };
    [id, "loaded".to_owned(), systemd.active.to_owned(), systemd.sub.to_owned(), description]
}

/// The value of `Loaded`: the first file and whether the unit is enabled.
fn loaded(origin: Option<&Origin>) -> String {
    match origin {
        Some(Origin { files, state, .. }) => match files.first() {
            Some(file) => format!("loaded ({file}; {state})"),
            None => format!("loaded ({state})"),
        },
        None => "loaded".to_owned(),
    }
}

/// The value of `Main PID`: the pid of the main process, or how the last one ended.
fn main_pid(unit: &UnitStatus) -> Option<String> {
    if let Some(pid) = unit.pid {
        return Some(pid.to_string());
    }
    let end = MainExit::of(unit)?;
    let pid = last_pid(unit).map_or_else(String::new, |pid| format!("{pid} "));
    let how = match end.code {
        1 => format!("status={}", end.status),
        _ => format!("signal={}", base::signal::name(base::signal::Signal(end.status))),
    };
    Some(format!("{pid}(code={}, {how})", end.word()))
}
