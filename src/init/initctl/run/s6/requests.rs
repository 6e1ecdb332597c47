//! Sends requests to PID 1, without waiting for their outcome: the units report that themselves.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::commands::reload;
use crate::commands::request::queue_request;
use crate::exit_code::{Error, FAILURE};
use crate::readers::status_document::Document;
use crate::target::Target;
use units::control::Status;
use units::control::request::{Message, SIGNAL, number};
use units::unit::{Operation, Request, UnitId};

/// How long the numbers of the units are used. Reading them for each request would take quadratic time at the boot.
const MAX_AGE: Duration = Duration::from_millis(100);

/// What a request needs of the status document.
struct Numbers {
    read_at: Instant,
    generation: u64,
    units: BTreeMap<String, UnitId>,
}

#[derive(Default)]
pub(super) struct Requests {
    document: Option<Document>,
    numbers: Option<Numbers>,
    /// Whether PID 1 is known to be shutting down.
    pub is_shutdown: bool,
}

impl Requests {
    fn document(&mut self) -> Result<&Document, Error> {
        let document = self.document.take().map_or_else(|| Document::open(&Target::default()), Ok)?;
        Ok(self.document.insert(document))
    }

    /// Makes PID 1 write its document.
    pub fn refresh(&mut self) -> Result<(), Error> {
        self.document()?.refresh()
    }

    /// The status that PID 1 has written last.
    pub fn status(&mut self) -> Result<Status, Error> {
        let status = self.document()?.read()?.status;
        self.is_shutdown |= status.goal.is_some();
        Ok(status)
    }

    /// Reads the status again, if the last one is too old.
    pub fn update(&mut self) -> Result<(), Error> {
        if self.numbers.as_ref().is_some_and(|numbers| numbers.read_at.elapsed() < MAX_AGE) {
            return Ok(());
        }

        let status = self.status()?;
        let units = status.units.into_iter().map(|unit| unit.name).zip((0..).map(UnitId)).collect();
        self.numbers = Some(Numbers { read_at: Instant::now(), generation: status.generation, units });
        Ok(())
    }

    /// Frees the memory of the last status.
    pub fn forget(&mut self) {
        self.numbers = None;
    }

    pub fn send(&mut self, name: &str, wish: Operation) -> Result<(), Error> {
        self.update()?;
        if self.is_shutdown {
            return Ok(());
        }
        match self.numbers.as_ref().and_then(|numbers| Some((*numbers.units.get(name)?, numbers.generation))) {
            Some((unit, generation)) => self.queue(number(Request { unit, wish }, generation)),
            None => Err(Error::new(FAILURE, format!("unable to find the unit {name} in the table of PID 1"))),
        }
    }

    /// Begins a shutdown unless one is in progress, and sets the exit status.
    pub fn shut_down(&mut self, status: u8) -> Result<(), Error> {
        self.is_shutdown = true;
        self.queue(number(Message::Shutdown { status }, 0))
    }

    /// Makes PID 1 read its table again, and waits until it has.
    pub fn reload(&mut self) -> Result<(), Error> {
        self.forget();
        reload::apply(&Target::default()).map(drop)
    }

    fn queue(&mut self, number: i32) -> Result<(), Error> {
        let document = self.document()?;
        queue_request(document, document.request_pid(SIGNAL, "for anything")?, number)
    }
}
