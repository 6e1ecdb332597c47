//! Formats the status as a table of units with a summary line.

use std::time::Duration;

use super::status::{Status, UnitStatus};
use crate::unit::UnitState;
use base::duration::short;
use base::text::printable as plain;

/// The columns of the table.
pub const COLUMNS: [&str; 6] = [NAME, STATE, PID, SINCE, RESTARTS, WHY];
pub const NAME: &str = "UNIT";
pub const STATE: &str = "STATE";
pub const PID: &str = "PID";
/// The heading of the time in that state.
pub const SINCE: &str = "SINCE";
pub const RESTARTS: &str = "RESTARTS";
/// The heading of the reason for its state.
pub const WHY: &str = "WHY";

/// The maximum number of units named in the summary line.
const MAX_NAMED_UNITS: usize = 3;

impl Status {
    /// Formats one line per unit, and a summary such as `4 of 5 units up; gossip is waiting for identity`.
    pub fn table(&self) -> String {
        let head = COLUMNS.map(str::to_owned);
        let rows: Vec<[String; 6]> =
            std::iter::once(head).chain(self.units.iter().map(|unit| self.row(unit))).collect();

        // Widths count characters, not terminal columns: PID 1 prints this, and would otherwise need the Unicode width
        // tables.
        let mut widths = [0; 6];
        for row in &rows {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = cell.chars().count().max(*width);
            }
        }

        let mut text = String::new();
        for row in rows {
            let cells: Vec<String> = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
            text.push_str(cells.join("  ").trim_end());
            text.push('\n');
        }

        text.push_str(&self.summary());
        text.push('\n');
        text
    }

    /// The number of units that are up, out of those neither disabled nor skipped, and the state of the others.
    pub fn summary(&self) -> String {
        let wanted = || self.units.iter().filter(|unit| !unit.off() && unit.state != UnitState::Skipped);
        let total = wanted().count();
        let settled = wanted().filter(|unit| unit.settled()).count();
        let mut text = match &self.goal {
            Some(goal) => format!("stopping ({}): {settled} of {total} units up", plain(goal)),
            None => format!("{settled} of {total} units up"),
        };

        let unwell: Vec<&UnitStatus> = wanted().filter(|unit| !unit.well()).collect();
        for unit in unwell.iter().take(MAX_NAMED_UNITS) {
            text.push_str(&format!("; {} is ", plain(&unit.name)));
            // Only the cause. What happens next is in the table.
            match unit.why.as_deref().and_then(|why| why.split("; ").next()) {
                // A reason such as "waiting for identity" begins with the state.
                Some(why) if why.starts_with(unit.state.word()) => text.push_str(&plain(why)),
                Some(why) => text.push_str(&format!("{}: {}", phrase(unit), plain(why))),
                None => text.push_str(phrase(unit)),
            }
        }

        if unwell.len() > MAX_NAMED_UNITS {
            text.push_str(&format!("; and {} more", unwell.len() - MAX_NAMED_UNITS));
        }
        if self.table.error.is_some() {
            text.push_str("; the last reload of the unit table was refused, see initctl logs init");
        }
        text
    }

    /// The cells of one line, in the order of [`COLUMNS`].
    pub fn row(&self, unit: &UnitStatus) -> [String; 6] {
        [
            plain(&unit.name),
            unit.state_word().to_owned(),
            unit.pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string()),
            short(Duration::from_millis(self.written.saturating_sub(unit.since))),
            // The scheduled runs of a job are not restarts.
            if unit.schedule.is_some() { "-".to_owned() } else { unit.restarts.to_string() },
            self.reason(unit),
        ]
    }

    /// The cell WHY: the reason for the state, the unit's own `STATUS=` text, the remaining time in the state, and the
    /// last exit if the unit was restarted and has no reason.
    fn reason(&self, unit: &UnitStatus) -> String {
        let mut parts = Vec::new();
        if let Some(why) = &unit.why {
            parts.push(plain(why));
        }
        if let Some(status_text) = &unit.status {
            parts.push(plain(status_text));
        }
        // The reason for a backoff already contains the remaining time.
        if let Some(until) = unit.until.filter(|until| *until > self.written && unit.state != UnitState::Backoff) {
            parts.push(format!("at most {} more", short(Duration::from_millis(until - self.written))));
        }
        if unit.restarts > 0
            && unit.why.is_none()
            && let Some(last) = unit.last_exit
        {
            parts.push(format!("before: {}", last.notation()));
        }
        parts.join("; ")
    }
}

impl UnitStatus {
    /// The state as tables show it. An idle job is `job`, and a started one `running`.
    pub fn state_word(&self) -> &'static str {
        match self.state {
            UnitState::Off | UnitState::Done if self.schedule.is_some() => "job",
            UnitState::Starting if self.schedule.is_some() => "running",
            other => other.word(),
        }
    }
}

/// What is wrong with the unit, in a form that can follow "is".
fn phrase(unit: &UnitStatus) -> &'static str {
    match unit.state {
        UnitState::Backoff => "in backoff",
        _ if unit.settled() => "unhealthy",
        state => state.word(),
    }
}
