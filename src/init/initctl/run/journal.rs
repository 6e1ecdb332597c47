//! Turns status documents into Supervisor's events, and into the lines of its log: in `logfile`, and in the container's
//! output.

use std::env;
use std::time::Duration;

use super::log_files::Writer;
use super::record::Record;
use super::session::time_offset;
use super::stream_copy::StreamCopy;
use import::plan::SERVER;
use import::server::Level;
use import::supervisor::events::{Event, Observer};
use units::control::Status;
use units::logs::line::{Line, stamp};
use units::logs::output::{self, Output};

/// How often lines are offered again to a reader that has not taken them.
const FLUSH_INTERVAL: Duration = Duration::from_millis(200);

/// What has been reported, and where to.
pub(super) struct Journal {
    pub record: Record,
    /// The generation of the table for which `record` was read.
    pub generation: Option<u64>,
    observer: Observer,
    log: Option<Writer>,
    shown: StreamCopy,
    is_json: bool,
    /// Whether this server has replaced an earlier one, which has already reported the events of the next document.
    is_already_reported: bool,
}

impl Journal {
    pub fn new(record: Record, is_already_reported: bool) -> Journal {
        let output = env::var_os(output::VARIABLE).and_then(|value| Output::named(&value));
        let stream = if output == Some(Output::Stderr) { libc::STDERR_FILENO } else { libc::STDOUT_FILENO };
        Journal {
            record,
            generation: None,
            observer: Observer::default(),
            log: None,
            shown: StreamCopy::new(stream, "initctl logs init"),
            is_json: output == Some(Output::Json),
            is_already_reported,
        }
    }

    /// Goes on with the `record` of the table `generation`.
    pub fn configure(&mut self, record: Record, generation: u64) {
        self.log = record.plan.server.log.clone().map(Writer::new);
        self.record = record;
        self.generation = Some(generation);
    }

    /// Logs what has happened until `status`, and returns the events.
    pub fn observe(&mut self, status: &Status) -> Vec<Event> {
        let events = self.observer.observe(&self.record.plan, status);
        if self.is_already_reported {
            self.is_already_reported = false;
            return Vec::new();
        }

        let limit = self.record.plan.server.level;
        for (level, text) in events.iter().flat_map(|event| &event.line).filter(|(level, _)| *level <= limit) {
            self.write(status, *level, text);
        }
        self.shown.flush();
        events
    }

    /// The longest wait before the next [`Journal::observe`].
    pub fn pause(&self) -> Option<Duration> {
        (!self.shown.is_flushed()).then_some(FLUSH_INTERVAL)
    }

    /// Shows the last lines, for a limited time.
    pub fn finish(&mut self) {
        let _ = self.shown.finish();
    }

    fn write(&mut self, status: &Status, level: Level, text: &str) {
        let (tag, word) = if level == Level::Warn { ("WARN", "warning") } else { ("INFO", "info") };
        let local_stamp = stamp(status.written.saturating_add_signed(time_offset(status) * 1000));
        // `2026-01-31T12:30:00.123Z` becomes `2026-01-31 12:30:00,123`.
        let time = local_stamp.trim_end_matches('Z').replace('T', " ").replace('.', ",");
        let mut line = format!("{time} {tag} {text}\n").into_bytes();
        if let Some(log) = &mut self.log {
            log.write(&line);
        }

        if self.is_json {
            let message = format!("{word}: {text}");
            line.clear();
            output::format_json(
                &stamp(status.written),
                SERVER,
                true,
                Line { text: message.as_bytes(), goes_on: false },
                &mut line,
            );
        }
        if self.record.plan.server.is_shown {
            self.shown.push(&line);
        }
    }
}
