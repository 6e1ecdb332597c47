//! Formats everything that the status document contains about one unit, for the terminal.

use std::time::Duration;

use super::status_table::coloured;
use base::duration::short;
use base::text::printable;
use render::columns::wrap_words;
use render::size;
use units::control::Usage;
use units::control::status::{HistoryEntry, Status, UnitStatus};
use units::logs::line::stamp;
use units::unit::ExitReason;

/// The width of the labels.
const LABEL_COLUMNS: usize = 11;

/// A page of labelled lines, wrapped at `limit` columns.
struct Page {
    text: String,
    limit: usize,
}

/// Formats all fields of `unit`, a unit of this status, in lines of at most `limit` columns. With `colours`, its
/// states are coloured for a terminal.
pub fn detail(status: &Status, unit: &UnitStatus, limit: usize, colours: bool) -> String {
    let state = unit.state_word();
    let shown_state = if colours { coloured(state, unit.state) } else { state.to_owned() };
    let mut page = Page { text: String::new(), limit };

    let elapsed = short(Duration::from_millis(status.written.saturating_sub(unit.since)));
    page.text.push_str(&format!("{}: {shown_state} for {elapsed}\n", printable(&unit.name)));
    if !unit.description.is_empty() {
        page.line("description", &unit.description);
    }
    page.line("since", &timestamp(unit.since));
    page.optional_line("why", unit.why.as_deref());
    let until = unit.until.filter(|until| *until > status.written);
    page.optional_line("until", until.map(timestamp).as_deref());
    page.optional_line("says", unit.status.as_deref());
    page.optional_line("pid", unit.pid.map(|pid| pid.to_string()).as_deref());
    page.optional_line("uses", unit.usage.as_ref().map(usage_text).filter(|text| !text.is_empty()).as_deref());

    page.optional_line("schedule", unit.schedule.as_deref());
    page.optional_line("time zone", unit.time_zone.as_deref());
    page.optional_line("last run", unit.last_start.map(timestamp).as_deref());
    page.optional_line("next run", unit.next_start.map(timestamp).as_deref());

    if unit.schedule.is_none() {
        page.line("restarts", &unit.restarts.to_string());
    }
    page.optional_line("last exit", unit.last_exit.map(ExitReason::notation).as_deref());
    let ready = unit.ready_ms.map(|millis| format!("{} after its start", short(Duration::from_millis(millis))));
    page.optional_line("ready", ready.as_deref());

    for (label, names) in [("needs", &unit.needs), ("binds", &unit.binds), ("wants", &unit.wants)] {
        page.optional_line(label, with_states(status, names.iter().map(String::as_str)).as_deref());
    }
    page.optional_line("needed by", with_states(status, dependents(status, &unit.name)).as_deref());
    page.optional_line("pending", unit.pending.map(|operation| format!("asked to {operation}")).as_deref());
    page.optional_line("refused", unit.refusal.as_deref());

    if !unit.history.is_empty() {
        page.text.push_str("  history\n");
    }
    for (index, entry) in unit.history.iter().enumerate() {
        let next = unit.history.get(index + 1).map_or(status.written, |next| next.at);
        page.entry(entry, next, colours);
    }

    page.text
}

/// Lists the names, each followed by the state of that unit; `None` for an empty list.
fn with_states<'a>(status: &Status, names: impl Iterator<Item = &'a str>) -> Option<String> {
    let shown: Vec<String> = names
        .map(|name| {
            let bare = name.trim_suffix('?');
            let unit = status.units.iter().find(|unit| unit.name == bare);
            unit.map_or_else(|| name.to_owned(), |unit| format!("{name} ({})", unit.state))
        })
        .collect();
    (!shown.is_empty()).then(|| shown.join(", "))
}

/// The names of the units that need the unit `name` or are bound to it.
fn dependents<'a>(status: &'a Status, name: &str) -> impl Iterator<Item = &'a str> {
    let needs = move |other: &&UnitStatus| {
        let mut links = other.needs.iter().chain(&other.binds);
        links.any(|link| link.trim_suffix('?') == name)
    };
    status.units.iter().filter(needs).map(|other| other.name.as_str())
}

impl Page {
    /// Adds `text` after its label, wrapped.
    fn line(&mut self, label: &str, text: &str) {
        let first = format!("  {label:LABEL_COLUMNS$}  ");
        let rest = " ".repeat(first.len());
        self.text.push_str(&wrap_words(printable(text).split(' '), self.limit, &first, &rest));
    }

    /// Like `line`; adds nothing if `text` is `None`.
    fn optional_line(&mut self, label: &str, text: Option<&str>) {
        if let Some(text) = text {
            self.line(label, text);
        }
    }

    /// Adds one entry of the history: time, state, duration until `next`, pid and reason.
    fn entry(&mut self, entry: &HistoryEntry, next: u64, colours: bool) {
        let elapsed = short(Duration::from_millis(next.saturating_sub(entry.at)));
        let mut first = format!("    {}  {:8}  {elapsed:>6}  ", timestamp(entry.at), entry.state);
        let rest = " ".repeat(first.len());
        let pid = entry.pid.map(|pid| format!("pid {pid}"));
        let why: Vec<String> = pid.into_iter().chain(entry.why.as_deref().map(printable)).collect();
        let why = why.join("; ");
        if why.is_empty() {
            first.truncate(first.trim_end().len());
        }
        let text = wrap_words(why.split(' ').filter(|word| !word.is_empty()), self.limit, &first, &rest);
        let state = entry.state.word();
        let text = if colours { text.replacen(state, &coloured(state, entry.state), 1) } else { text };
        self.text.push_str(&text);
    }
}

/// Formats a Unix time in milliseconds as UTC, with milliseconds.
fn timestamp(millis: u64) -> String {
    stamp(millis).replacen('T', " ", 1)
}

/// Formats the usage: `12M of memory (15M at most), 1.2s of CPU time, 3 processes and threads`.
fn usage_text(usage: &Usage) -> String {
    let peak_note = usage.memory_peak.map_or_else(String::new, |peak| format!(" ({} at most)", size::format(peak)));
    let killed = usage.oom_kills.filter(|kills| *kills > 0);
    let parts = [
        usage.memory.map(|memory| format!("{} of memory{peak_note}", size::format(memory))),
        usage.cpu_us.map(|micros| format!("{} of CPU time", short(Duration::from_micros(micros)))),
        usage.pids.map(|pids| format!("{pids} {}", if pids == 1 { "process" } else { "processes and threads" })),
        killed.map(|kills| format!("{kills} killed because memory was short")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use render::columns::width;
    use units::control::Usage;
    use units::control::status::{Status, UnitStatus};
    use units::unit::UnitState;

    #[test]
    fn control_characters_in_a_name_are_replaced() {
        let unit = UnitStatus { name: "web\x1b[2J".into(), state: UnitState::Up, ..UnitStatus::default() };
        let text = detail(&Status::default(), &unit, 80, true);
        assert!(text.starts_with("web?[2J: \x1b[32mup\x1b[0m for "), "{text}");
    }

    #[test]
    fn no_line_is_wider_than_it_may_be() {
        let entry = HistoryEntry {
            at: 1_700_000_000_000,
            state: UnitState::Stopping,
            pid: Some(i32::MAX),
            why: Some("bound to wg0, which goes down; and so on, for more than one line of it".into()),
        };

        let unit = UnitStatus {
            name: "web".into(),
            description: "what people see".into(),
            state: UnitState::Stopping,
            why: Some("the stop signal was sent".into()),
            status: Some("word ".repeat(40)),
            needs: vec!["wg0?".into(), "gone".into()],
            history: vec![entry.clone(), entry],
            ..UnitStatus::default()
        };

        let wg0 = UnitStatus { name: "wg0".into(), state: UnitState::Up, ..UnitStatus::default() };
        let status = Status {
            phase: "running".into(),
            written: 1_700_000_001_000,
            units: vec![unit.clone(), wg0.clone()],
            ..Status::default()
        };

        for limit in 60..100 {
            for line in detail(&status, &unit, limit, false).lines() {
                assert!(width(line) <= limit, "{limit}: {line}");
                assert_eq!(line, line.trim_end(), "{limit}: {line}");
            }
        }
        let of_unit = detail(&status, &unit, 80, false);
        assert!(of_unit.contains("  needs        wg0? (up), gone\n"), "{of_unit:?}");
        let of_wg0 = detail(&status, &wg0, 80, true);
        assert!(of_wg0.contains("  needed by    web (stopping)\n"), "{of_wg0:?}");
    }

    #[test]
    fn usage_is_formatted() {
        let usage = Usage {
            memory: Some(12 << 20),
            memory_peak: Some(1_600 << 20),
            cpu_us: Some(1_250_000),
            pids: Some(3),
            oom_kills: Some(0),
        };
        assert_eq!(usage_text(&usage), "12M of memory (1.5G at most), 1.2s of CPU time, 3 processes and threads");

        let little = Usage { pids: Some(1), oom_kills: Some(2), ..Usage::default() };
        assert_eq!(usage_text(&little), "1 process, 2 killed because memory was short");
        assert_eq!(usage_text(&Usage::default()), "");
    }
}
