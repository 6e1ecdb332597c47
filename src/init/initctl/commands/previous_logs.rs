//! `initctl logs --previous`: finds the lines of the previous process of a unit.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use super::request::unknown_unit;
use crate::exit_code::{Error, FAILURE};
use crate::readers::directory_watch::Watch;
use crate::readers::log_reader::{Entry, LogReader};
use crate::readers::status_document::Document;
use crate::readers::untrusted_files::read_text;
use crate::target::Target;
use sys::poll::Wait;
use units::control::Status;
use units::control::status::HistoryEntry;
use units::logs::line::stamp;
use units::logs::start_index::{self, Start};
use units::unit::UnitState;

/// How long to wait until `logd` has recorded the last start of a process.
const INDEX_TIMEOUT: Duration = Duration::from_secs(1);
/// The largest sum of the rounding errors of times in the status document, in milliseconds.
const MAX_ROUNDING_MS: u64 = 3;

/// How late a line may reach `logd`, in milliseconds. Only for files without an index, where the timestamps of the
/// lines are the only evidence.
const MAX_LINE_DELAY_MS: u64 = 5;

/// The states in which a unit may have a process that writes.
const RUNNING: [UnitState; 3] = [UnitState::Starting, UnitState::Up, UnitState::Stopping];

/// The last start of a unit, according to the status document.
pub(crate) struct LastStart {
    /// Lines with an earlier timestamp, in the format of the log files, were written before this start.
    stamp: Vec<u8>,
    /// The time of the start in milliseconds since boot, if known.
    booted: Option<u64>,
}

/// Finds the last start of each of `units`.
pub(crate) fn last_starts(target: &Target, units: &[String]) -> Result<Vec<LastStart>, Error> {
    let (_, parsed) = Document::latest(target)?;
    units.iter().map(|name| last_start(&parsed.status, name)).collect()
}

fn last_start(status: &Status, name: &str) -> Result<LastStart, Error> {
    let unit = status.units.iter().find(|unit| unit.name == name).ok_or_else(|| unknown_unit(name, status))?;
    if let Some(last) = unit.history.iter().rfind(|entry| entry.state == UnitState::Starting)
        && let Some(stamp) = start_stamp(&unit.history)
    {
        return Ok(LastStart { stamp, booted: since_boot(status, last.at) });
    }

    let text = format!("unable to show what {name} wrote before its last start: no start of it is known");
    Err(Error::new(FAILURE, format!("{text}; without --previous all its lines are shown")))
}

/// Converts the time `at` of the document to milliseconds since boot.
fn since_boot(status: &Status, at: u64) -> Option<u64> {
    (status.booted_ms? + at).checked_sub(status.started)
}

/// Reads the last `count` lines of the process that ran before the start `last`. `watch` watches the directory of
/// `index`.
pub(crate) fn lines(
    log_reader: &mut LogReader,
    index: &Path,
    last: &LastStart,
    watch: &Watch,
    count: u64,
) -> io::Result<VecDeque<Entry>> {
    let Some((from, to)) = line_range(index, &log_reader.name, last.booted, watch)? else {
        return lines_before(log_reader, Some(&last.stamp), count);
    };
    // A rotation may have created a new file since the reader was opened.
    log_reader.refresh()?;
    log_reader.restrict_to(&from, to.as_ref())?;
    lines_before(log_reader, None, count)
}

/// Finds where the lines of the previous process begin and end. Returns `None` if the index has no entry for the unit.
/// Waits up to [`INDEX_TIMEOUT`] for the entry of the last start.
fn line_range(
    index: &Path,
    unit: &str,
    booted: Option<u64>,
    watch: &Watch,
) -> io::Result<Option<(Start, Option<Start>)>> {
    let end = Instant::now() + INDEX_TIMEOUT;
    loop {
        watch.read_events()?;
        let text = match read_text(index, libc::O_NOFOLLOW) {
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => text?,
        };

        let known = start_index::units(text.as_bytes()).find(|(_, name, _)| *name == unit);
        let Some((_, _, starts)) = known else { return Ok(None) };
        let Some((last, before)) = starts.split_last() else { return Ok(None) };

        if booted.is_none_or(|booted| last.booted + MAX_ROUNDING_MS >= booted) {
            return Ok(Some((before.last().copied().unwrap_or_default(), Some(*last))));
        }
        let Some(left) = end.checked_duration_since(Instant::now()) else {
            // `logd` has read nothing from the new process yet: all lines since the last entry are from the previous
            // one.
            return Ok(Some((*last, None)));
        };

        let mut wait = Wait::default();
        if let Some(fd) = watch.descriptor() {
            wait.add(fd);
        }
        let timeout = watch.poll_interval().map_or(left, |interval| interval.min(left));
        wait.sleep(Some(timeout))?;
    }
}

/// The timestamp, in the format of the log files, that separates the lines before the last start from those after it.
fn start_stamp(history: &[HistoryEntry]) -> Option<Vec<u8>> {
    let last = history.iter().rposition(|entry| entry.state == UnitState::Starting)?;
    let (before, after) = history.split_at(last);
    let start = after.first()?.at;
    // If the unit did not run right before this start, its earlier lines were complete when it stopped running.
    let idle_entries = before.iter().rev().take_while(|entry| !RUNNING.contains(&entry.state));
    let stopped_at = idle_entries.last().map_or(start, |earliest| earliest.at);
    Some(stamp(start.max(stopped_at + MAX_LINE_DELAY_MS)).into_bytes())
}

/// Takes the lines with a timestamp before `end` from `log_reader`, or all without `end`. Returns the last `count`.
fn lines_before(log_reader: &mut LogReader, end: Option<&[u8]>, count: u64) -> io::Result<VecDeque<Entry>> {
    let max_lines = usize::try_from(count).unwrap_or(usize::MAX);
    let mut lines = VecDeque::new();
    while log_reader.peek()?.is_some_and(|entry| end.is_none_or(|end| entry.time.as_slice() < end)) {
        lines.extend(log_reader.take());
        if lines.len() > max_lines {
            lines.pop_front();
        }
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::{HistoryEntry, UnitState, start_stamp};

    #[test]
    fn last_lines_of_a_crash_precede_the_next_start() {
        let entry = |at, state| HistoryEntry { at, state: UnitState::named(state).unwrap(), pid: None, why: None };
        let history = [entry(0, "starting"), entry(10, "up"), entry(20, "starting"), entry(21, "up")];
        let end = |history: &[HistoryEntry]| start_stamp(history).and_then(|stamp| String::from_utf8(stamp).ok());
        assert_eq!(end(&history).as_deref(), Some("1970-01-01T00:00:00.025Z"));
        assert_eq!(end(&history[1..2]), None);
        let history = [entry(10, "up"), entry(20, "backoff"), entry(270, "waiting"), entry(271, "starting")];
        assert_eq!(end(&history).as_deref(), Some("1970-01-01T00:00:00.271Z"));
    }
}
