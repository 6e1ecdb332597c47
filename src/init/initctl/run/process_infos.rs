//! Answers `getProcessInfo` and `getAllProcessInfo` from PID 1's last status. Clients call them for each program at each
//! event, so the files are parsed only once for each document.

use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use serde_json::Value;

use super::record::Record;
use super::session::{by_name, time_offset};
use crate::exit_code::Error;
use crate::readers::status_document::{Document, age};
use crate::target::Target;
use import::plan::Plan;
use import::supervisor::control::Selector;
use import::supervisor::events::next_running;
use import::supervisor::xml_rpc::{Code, Fault};
use units::control::Status;

/// The files as the last call has read them.
#[derive(Default)]
pub(super) struct ProcessInfos(Mutex<Option<Parsed>>);

struct Parsed {
    document: Document,
    plan: Plan,
    status: Status,
    time_offset: i64,
    /// How far the time of `status` may still be advanced: up to just before a program has run for `startsecs`. Only a
    /// new document can show that the program is still up then, and the server asks for one at that time.
    max_advance: Duration,
}

impl ProcessInfos {
    /// Describes the program `name`, or all.
    pub fn get(&self, target: &Target, directory: &Path, name: Option<&str>) -> Result<Vec<Value>, Fault> {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let parsed = match last.take().filter(|parsed| !parsed.document.has_changed()) {
            Some(parsed) => last.insert(parsed),
            None => last.insert(Parsed::read(target, directory)?),
        };
        if parsed.status.goal.is_some() {
            return Err(Code::SHUTDOWN_STATE.of(""));
        }

        parsed.advance_to_now();
        let selected = name.map_or(Selector::All, Selector::One).select(&parsed.plan);
        let programs = selected.map_err(|_| Code::BAD_NAME.of(name.unwrap_or_default()))?;
        Ok(by_name(programs, &parsed.status).iter().map(|process| process.info(parsed.time_offset)).collect())
    }
}

impl Parsed {
    fn read(target: &Target, directory: &Path) -> Result<Parsed, Error> {
        // The watch starts first, and the record is read last. An update writes the record before PID 1 writes a
        // document, so this order misses no update.
        let document = Document::open(target)?;
        document.start_watch();
        let status = document.read()?.status;
        let plan = Record::read_when_whole(directory)?.plan;

        let max_advance = next_running(&plan, &status).map_or(Duration::MAX, |time| time - Duration::from_millis(1));
        Ok(Parsed { time_offset: time_offset(&status), document, plan, status, max_advance })
    }

    /// Sets the time of the status to the present.
    fn advance_to_now(&mut self) {
        let millis = u64::try_from(age(&self.status).min(self.max_advance).as_millis()).unwrap_or(0);
        self.status.written += millis;
        self.max_advance -= Duration::from_millis(millis);
    }
}
