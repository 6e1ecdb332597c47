//! Formats the table of `initctl status`, and fits it into the width and height of a terminal.

use std::collections::BTreeSet;

use super::health::Health;
use crate::display::job;
use render::columns::{padded, truncated, width, wrap_words};
use units::control::Status;
use units::control::status_table::{COLUMNS, NAME, PID, RESTARTS, SINCE, STATE, WHY};
use units::unit::UnitState;

/// The minimum width of the table. A narrower terminal wraps the lines.
const MIN_TABLE_COLUMNS: usize = 24;
/// The number of spaces between columns.
const GAP_COLUMNS: usize = 2;
/// The columns UNIT and WHY keep at least this width as long as another column can be left out.
const MIN_READABLE_COLUMNS: usize = 14;

struct Column {
    header: &'static str,
    /// The cells under the header.
    cells: Vec<String>,
    /// The width of the widest cell, header included; reduced by `fit`.
    width: usize,
}

/// Formats the table of units and the summary in lines of at most `limit` columns. Long names and reasons are
/// truncated; if that is not enough, columns are left out. With `colours`, the states are coloured for a terminal.
pub fn fitted(status: &Status, limit: usize, colours: bool) -> String {
    fitted_to_height(status, limit, usize::MAX, colours)
}

/// Like [`fitted`], in at most `rows` lines. Units that are settled or switched off are left out first, starting at the
/// end of the table.
pub fn fitted_to_height(status: &Status, limit: usize, rows: usize, colours: bool) -> String {
    let limit = limit.max(MIN_TABLE_COLUMNS);
    let summary = wrap_words(status.summary().split(' '), limit, "", "  ");
    let hidden = hidden(status, rows.saturating_sub(1 + summary.lines().count()));
    let columns = fit(columns(status), limit);

    let mut text = header(&columns, limit);
    for (index, unit) in status.units.iter().enumerate().filter(|(index, _)| !hidden.contains(index)) {
        let mut line = Vec::with_capacity(columns.len());
        for column in &columns {
            let content = column.cells.get(index).map_or("", String::as_str);
            let cell = padded(&truncated(content, column.width), column.width);
            line.push(if colours && column.header == STATE { coloured(&cell, unit.state) } else { cell });
        }
        text.push_str(line.join(&" ".repeat(GAP_COLUMNS)).trim_end());
        text.push('\n');
    }

    if !hidden.is_empty() {
        text.push_str(&format!("and {} more\n", hidden.len()));
    }
    text + &summary
}

/// The indices of the units to leave out if the table has `available` lines. One of these lines then shows how many
/// are missing.
fn hidden(status: &Status, available: usize) -> BTreeSet<usize> {
    if status.units.len() <= available {
        return BTreeSet::new();
    }
    let is_well = |index: &usize| status.units.get(*index).is_some_and(|unit| unit.settled() || unit.off());
    let (well, others): (Vec<usize>, Vec<usize>) = (0..status.units.len()).rev().partition(is_well);
    let shown_count = available.saturating_sub(1);
    well.into_iter().chain(others).take(status.units.len() - shown_count).collect()
}

/// The columns of the table with all units, in their full width.
fn columns(status: &Status) -> Vec<Column> {
    let rows: Vec<[String; 6]> = status.units.iter().map(|unit| job::cells(status, unit)).collect();
    let column = |(index, header): (usize, &'static str)| {
        let cells: Vec<String> = rows.iter().map(|row| row.get(index).cloned().unwrap_or_default()).collect();
        let width = cells.iter().map(|cell| width(cell)).chain([header.len()]).max().unwrap_or(0);
        Column { header, cells, width }
    };
    COLUMNS.into_iter().enumerate().map(column).collect()
}

/// Colours `text` according to the health of `state`.
pub fn coloured(text: &str, state: UnitState) -> String {
    let colour = match Health::of(state) {
        Health::Good => "32",
        Health::Changing => "33",
        Health::Bad => "31",
        Health::Idle => "90",
    };
    format!("\x1b[{colour}m{text}\x1b[0m")
}

/// Removes columns and reduces the widths of UNIT and WHY until the table fits into `limit` columns.
fn fit(mut columns: Vec<Column>, limit: usize) -> Vec<Column> {
    let is_elastic = |column: &Column| [NAME, WHY].contains(&column.header);
    let min_width =
        |column: &Column| if is_elastic(column) { column.width.min(MIN_READABLE_COLUMNS) } else { column.width };
    for spare in [RESTARTS, PID, SINCE] {
        if total(&columns, min_width) <= limit {
            break;
        }
        columns.retain(|column| column.header != spare);
    }

    let natural = |name: &str| columns.iter().find(|column| column.header == name).map_or(0, |column| column.width);
    let name = natural(NAME);
    let why = natural(WHY);
    let fixed_width = total(&columns, |column| if is_elastic(column) { 0 } else { column.width });
    let available = limit.saturating_sub(fixed_width);

    if name + why > available {
        // WHY gets what UNIT leaves, but at least half of the space.
        let room_for_why = available.saturating_sub(name).max(available / 2);
        let why = why.min(room_for_why);
        for column in &mut columns {
            match column.header {
                NAME => column.width = name.min(available - why),
                WHY => column.width = why,
                _ => {}
            }
        }
    }

    columns
}

/// The width of a table whose columns have the widths returned by `width_of`, with the gaps.
fn total(columns: &[Column], width_of: impl Fn(&Column) -> usize) -> usize {
    columns.iter().map(width_of).sum::<usize>() + GAP_COLUMNS * columns.len().saturating_sub(1)
}

fn header(columns: &[Column], limit: usize) -> String {
    let cells: Vec<String> =
        columns.iter().map(|column| padded(&truncated(column.header, column.width), column.width)).collect();
    let line = cells.join(&" ".repeat(GAP_COLUMNS));
    truncated(line.trim_end(), limit) + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use units::control::{Status, UnitStatus};
    use units::unit::UnitState;

    fn status() -> Status {
        let unit = |name: &str, state: &str, why: Option<&str>| UnitStatus {
            name: name.to_owned(),
            state: UnitState::named(state).unwrap(),
            why: why.map(str::to_owned),
            pid: Some(40_321),
            restarts: 4_000_000_000,
            ..UnitStatus::default()
        };
        Status {
            phase: "running".into(),
            written: 273_600_000,
            units: vec![
                unit("web", "up", None),
                unit(&"n".repeat(64), "starting", Some("not ready yet")),
                unit(
                    "漢字",
                    "backoff",
                    Some("it exited with status 1 漢字 \u{1b}[2J before it was ready; again in 29 s"),
                ),
                unit("down", "failed", Some(&"x".repeat(300))),
            ],
            ..Status::default()
        }
    }

    #[test]
    fn unhealthy_units_stay_in_a_short_terminal() {
        let status = status();
        assert_eq!(fitted_to_height(&status, 80, 40, false), fitted(&status, 80, false));
        let all = fitted(&status, 80, false).lines().count();
        for (rows, hidden) in [(all - 1, 2), (all - 2, 3), (all - 3, 4)] {
            let text = fitted_to_height(&status, 80, rows, false);
            assert_eq!(text.lines().count(), rows, "{text}");
            assert!(text.contains(&format!("\nand {hidden} more\n")), "{text}");
            assert!(!text.contains("\nweb "), "{text}");
            assert_eq!(text.contains("\nnnnnn"), hidden < 4, "{text}");
        }
    }

    #[test]
    fn every_line_fits_every_width() {
        let status = status();

        for limit in 0..200 {
            let text = fitted(&status, limit, false);
            for line in text.lines() {
                assert!(width(line) <= limit.max(MIN_TABLE_COLUMNS), "{limit}: {line}");
            }
            for unit in &status.units {
                assert!(text.contains(unit.state.word()), "{limit}: the state of {} is missing:\n{text}", unit.name);
            }

            // Colour codes use no columns.
            let mut bare = fitted(&status, limit, true);
            for code in ["\x1b[32m", "\x1b[33m", "\x1b[31m", "\x1b[90m", "\x1b[0m"] {
                bare = bare.replace(code, "");
            }
            assert_eq!(bare.lines().map(str::trim_end).collect::<Vec<_>>(), text.lines().collect::<Vec<_>>());
        }
    }

    #[test]
    fn what_fits_is_not_shortened() {
        let text = fitted(&status(), 1_000, false);
        assert!(text.contains(&"n".repeat(64)), "{text}");
        assert!(!text.contains('…'), "{text}");
    }
}
