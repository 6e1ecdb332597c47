//! `initctl start|stop|restart|reload` and `initctl shutdown|poweroff|reboot|halt`: sends requests to PID 1 as signals,
//! and follows their outcome.

use std::io;
use std::time::{Duration, Instant};

use log::{error, warn};

use crate::display::request_outcome::{Outcome, outcome};
use crate::display::systemd::{self, strip_service_suffix};
use crate::exit_code::{Error, FAILURE, OK, UNAVAILABLE, USAGE};
use crate::output::print;
use crate::readers::proc_status::{is_clusteros_init, pid_handles_signal};
use crate::readers::status_document::{Document, RESPONSE_TIMEOUT, errno_text};
use crate::target::Target;
use base::duration::short;
use base::logging::reason;
use base::signal::RTMIN;
use base::suggest;
use base::text::pattern::matches_pattern;
use base::text::printable;
use sys::{Errno, process, signal};
use units::control::Status;
use units::control::request::{SIGNAL, number};
use units::control::signal::FORCE_SHUTDOWN;
use units::unit::{JOBD, Operation, Request, UnitId, UnitState, is_valid_name};

/// A request to start, stop, restart or reload units.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct UnitRequest {
    pub operation: Operation,
    /// The names of the units, without duplicates.
    pub units: Vec<String>,
    /// How long to wait for the outcome; `None` to return at once.
    pub wait: Option<Duration>,
    /// Prints no results.
    pub quiet: bool,
    pub target: Target,
}

/// How long to wait for free space in a full signal queue. PID 1 takes thousands of requests a second: if the queue
/// stays full for this long, PID 1 does not read it.
const QUEUE_FULL_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between attempts on a full queue. A new status document triggers the next attempt early.
const QUEUE_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Sends a request for each unit in `options`, and waits for their outcome. Returns the exit code.
pub(crate) fn run(options: &UnitRequest) -> Result<u8, Error> {
    PendingRequests::send(options)?.wait()
}

/// Requests the shutdown `name`: `reboot`, `halt`, or any other name for `poweroff`. Returns the exit code.
pub(crate) fn shut_down(name: &str, force: bool, target: &Target) -> Result<u8, Error> {
    let document = Document::open(target);
    let documented_pid = document.as_ref().ok().and_then(Document::pid);
    let pid = documented_pid.or(target.pid).unwrap_or(1);
    let unable = |code, cause: &str| {
        Error::new(code, format!("unable to ask process {pid} for a shutdown: {cause}; nothing was changed"))
    };

    let is_answering = document.as_ref().is_ok_and(|document| document.refresh().is_ok());
    // A PID 1 that could not write a document, for example without /run, is recognised by its name.
    let is_our_init = is_answering || is_clusteros_init(pid).unwrap_or(false);
    let is_machine = pid == 1 && process::is_in_initial_namespace("1").unwrap_or(false);

    // In a container, a PID 1 that runs a single command writes no document and passes signals on to the command. TERM
    // makes the command exit; the other signals would kill it.
    let signal = if is_answering || is_machine { shutdown_signal(name) } else { libc::SIGTERM };
    let handles_signal =
        is_answering || pid_handles_signal(pid, signal).map_err(|error| unable(UNAVAILABLE, &reason(&error)))?;
    if !is_our_init || !handles_signal {
        return Err(unable(UNAVAILABLE, "it is not clusteros-init, or does not answer"));
    }

    let sent = if force { signal::queue(pid, signal, FORCE_SHUTDOWN) } else { signal::send(pid, signal) };
    sent.map(|()| OK).map_err(|errno| match errno {
        Errno::EPERM => Error::new(
            FAILURE,
            format!("unable to ask process {pid} for a shutdown: {}; try as root", errno_text(errno)),
        ),
        _ => unable(UNAVAILABLE, &errno_text(errno)),
    })
}

/// The signal that requests the shutdown `name`, as in systemd. In a container all of them have the same effect.
fn shutdown_signal(name: &str) -> i32 {
    match name {
        "halt" => RTMIN + 3,
        "reboot" => RTMIN + 5,
        _ => RTMIN + 4,
    }
}

/// Requests that were sent, and their state.
struct PendingRequests<'a> {
    options: &'a UnitRequest,
    document: Document,
    before: Status,
    /// The units whose requests have no outcome yet, each with its request count before this one.
    open: Vec<(String, u64)>,
    since: Instant,
    code: u8,
}

impl<'a> PendingRequests<'a> {
    /// Sends a request for each unit, or none if a name is unknown.
    fn send(options: &'a UnitRequest) -> Result<PendingRequests<'a>, Error> {
        let document = Document::open(&options.target)?;
        let before = document.current().map_err(|error| error.with_hint("nothing was asked"))?.status;
        let mut numbers = Vec::new();
        let units = resolve_names(&options.units, &before)?;
        for name in &units {
            numbers.push(number(Request { unit: unit_id(name, &before)?, wish: options.operation }, before.generation));
        }
        let pid = document.request_pid(SIGNAL, "for anything").map_err(|error| error.with_hint("nothing was asked"))?;
        for number in numbers {
            queue_request(&document, pid, number)?;
        }
        let count = |name: &str| before.units.iter().find(|unit| unit.name == name).map_or(0, |unit| unit.requests);
        let open = units
            .into_iter()
            .map(|name| {
                let requests = count(&name);
                (name, requests)
            })
            .collect();
        Ok(PendingRequests { options, document, before, open, since: Instant::now(), code: OK })
    }

    /// Waits until PID 1 has accepted every request, or completed it if `options` says to wait. Returns the exit code.
    fn wait(&mut self) -> Result<u8, Error> {
        loop {
            let status = self.document.read()?.status;
            self.report_outcomes(&status)?;
            if self.open.is_empty() {
                return Ok(self.code);
            }
            let timeout =
                if self.has_unread(&status) { RESPONSE_TIMEOUT } else { self.options.wait.unwrap_or(RESPONSE_TIMEOUT) };
            let Some(left) = timeout.checked_sub(self.since.elapsed()).filter(|left| !left.is_zero()) else {
                self.report_timeout(&status, timeout);
                return Ok(self.code);
            };
            self.document.wait_for_change(Some(left)).map_err(|error| watch_error(&error))?;
        }
    }

    /// Reports the requests that have an outcome, and removes them from `open`.
    fn report_outcomes(&mut self, status: &Status) -> Result<(), Error> {
        let operation = self.options.operation;
        let mut done = String::new();
        let replaced = status.generation != self.before.generation;
        let refused = status.requests.refused > self.before.requests.refused;

        let mut code = OK;
        // The closure returns whether the request stays open.
        self.open.retain(|(unit, before)| match outcome(operation, unit, *before, status) {
            Outcome::Sent if replaced && refused => {
                error!("unable to {} {unit}: the unit table was replaced meanwhile; ask again", operation.word());
                code = FAILURE;
                false
            }
            Outcome::Sent => true,
            Outcome::Accepted => self.options.wait.is_some(),
            Outcome::Done(_) if stayed_done(operation, unit, &self.before, status) => {
                if !self.options.quiet {
                    done.push_str(&format!("{unit} is done already; `initctl restart {unit}` runs it again\n"));
                }
                false
            }
            Outcome::Done(state) => {
                if self.options.wait.is_some() && !self.options.quiet {
                    done.push_str(&format!("{unit} is {}\n", printable(&state)));
                }
                false
            }
            // Without `--wait` a failure is not reported: whether it is known this early is a race.
            Outcome::Failed(_) if self.options.wait.is_none() && failed_after_accept(operation, status, unit) => false,
            Outcome::Failed(cause) => {
                error!("unable to {} {unit}: {}", operation.word(), printable(&cause));
                code = FAILURE;
                false
            }
        });

        self.code = self.code.max(code);
        if done.is_empty() {
            return Ok(());
        }
        match print(&done) {
            Ok(()) => Ok(()),
            // An error with the code OK means that the reader has closed the pipe. The command continues, since the
            // outcome of the other requests still counts.
            Err(error) if error.code == OK => Ok(()),
            Err(error) => Err(error.with_hint("it was done")),
        }
    }

    /// Whether PID 1 has not yet read all requests.
    fn has_unread(&self, status: &Status) -> bool {
        self.open.iter().any(|(unit, before)| outcome(self.options.operation, unit, *before, status) == Outcome::Sent)
    }

    /// Reports every request that has no outcome after `timeout`.
    fn report_timeout(&mut self, status: &Status, timeout: Duration) {
        let word = self.options.operation.word();
        for (name, before) in &self.open {
            let unit = status.units.iter().find(|unit| unit.name == *name);
            let state = unit.map_or_else(String::new, |unit| match &unit.why {
                Some(why) if !why.starts_with(unit.state.word()) => format!("{} ({why})", unit.state),
                Some(why) => why.clone(),
                None => unit.state.to_string(),
            });

            let is_unread = outcome(self.options.operation, name, *before, status) == Outcome::Sent;
            if is_unread {
                error!("unable to {word} {name}: no answer within {}; PID 1 may still do it", short(timeout));
                self.code = self.code.max(UNAVAILABLE);
            } else {
                error!(
                    "unable to {word} {name} within {}: it is {}; the request stands",
                    short(timeout),
                    printable(&state)
                );
                self.code = self.code.max(FAILURE);
            }
        }
    }
}

/// Whether a start had no effect, because `unit` was done before and still is.
fn stayed_done(operation: Operation, unit: &str, before: &Status, now: &Status) -> bool {
    let restarts_if_done = |status: &Status| {
        let unit = status.units.iter().find(|known| known.name == unit && known.state == UnitState::Done)?;
        Some(unit.restarts)
    };
    operation == Operation::Start
        && restarts_if_done(before).is_some_and(|restarts| restarts_if_done(now) == Some(restarts))
}

/// Whether PID 1 has accepted the request for the unit `name`, and the start or the `stop` command has failed.
fn failed_after_accept(operation: Operation, status: &Status, name: &str) -> bool {
    let Some(unit) = status.units.iter().find(|unit| unit.name == name) else { return false };
    if unit.refusal.is_some() {
        return false;
    }
    match unit.state {
        UnitState::Backoff | UnitState::Failed => true,
        _ => operation == Operation::Stop && unit.off() && unit.stop_failed.is_some(),
    }
}

/// The id by which a request names the unit `name`.
pub(super) fn unit_id(name: &str, status: &Status) -> Result<UnitId, Error> {
    let index = status.units.iter().position(|unit| unit.name == name);
    index.and_then(|index| u16::try_from(index).ok()).map(UnitId).ok_or_else(|| unknown_unit(name, status))
}

/// Queues one request. If the queue is full, tries again for up to [`QUEUE_FULL_TIMEOUT`].
pub(crate) fn queue_request(document: &Document, pid: i32, number: i32) -> Result<(), Error> {
    let unable = |code, cause: &str| Error::new(code, format!("unable to send a request to process {pid}: {cause}"));
    let end = Instant::now() + QUEUE_FULL_TIMEOUT;
    let mut warned = false;

    loop {
        match signal::queue(pid, SIGNAL, number) {
            Ok(()) => return Ok(()),
            Err(Errno::EAGAIN) if Instant::now() < end => {
                if !warned {
                    warn!(
                        "the signal queue of process {pid} is full; waiting for room for {}",
                        short(QUEUE_FULL_TIMEOUT)
                    );
                    warned = true;
                }
                document.wait_for_change(Some(QUEUE_RETRY_INTERVAL)).map_err(|error| watch_error(&error))?;
            }
            Err(Errno::EAGAIN) => {
                return Err(unable(
                    UNAVAILABLE,
                    &format!("its signal queue stayed full for {}; ask again", short(QUEUE_FULL_TIMEOUT)),
                ));
            }
            Err(Errno::EPERM) => return Err(unable(FAILURE, &format!("{}; try as root", errno_text(Errno::EPERM)))),
            Err(errno) => return Err(unable(UNAVAILABLE, &format!("{}; is the node gone?", errno_text(errno)))),
        }
    }
}

/// Resolves the unit names and patterns that the user typed, with or without `.service`, without duplicates. A pattern
/// leaves out the units that PID 1 adds itself.
///
/// # Errors
/// If there is no such unit.
pub(crate) fn resolve_names(typed: &[String], status: &Status) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    for word in typed {
        let fits =
            |name: &&String| is_valid_name(name) && *name != JOBD && matches_pattern(strip_service_suffix(word), name);
        let found = match systemd::find_unit(status, word) {
            Some(unit) => vec![&unit.name],
            None => status.units.iter().map(|unit| &unit.name).filter(fits).collect(),
        };
        if found.is_empty() {
            return Err(unknown_unit(word, status));
        }

        for name in found {
            if !names.contains(name) {
                names.push(name.clone());
            }
        }
    }

    Ok(names)
}

/// The error that the table has no unit `name`, with the nearest name as a suggestion.
pub(crate) fn unknown_unit(name: &str, status: &Status) -> Error {
    let names = status.units.iter().map(|unit| unit.name.as_str());
    let next = match suggest::nearest(strip_service_suffix(name), names) {
        Some(near) => format!("did you mean {near:?}?"),
        None => "\"initctl status\" lists what there is".to_owned(),
    };
    Error::new(USAGE, format!("unable to find a unit called {name:?}: the table has none; {next}"))
}

/// The error that changes of the status document cannot be watched.
fn watch_error(error: &io::Error) -> Error {
    Error::new(
        FAILURE,
        format!("unable to wait for a change: {}; \"initctl status\" shows the present state", reason(error)),
    )
}

#[cfg(test)]
mod tests {
    use super::shutdown_signal;
    use units::control::{Mode, SignalAction, meaning};
    use units::unit::Goal;

    #[test]
    fn each_shutdown_has_its_signal() {
        for (name, goal) in [("poweroff", Goal::PowerOff), ("reboot", Goal::Reboot), ("halt", Goal::Halt)] {
            assert_eq!(meaning(shutdown_signal(name), Mode::Appliance), SignalAction::Shutdown(goal), "{name}");
            assert_eq!(meaning(shutdown_signal(name), Mode::Container), SignalAction::Shutdown(Goal::Exit), "{name}");
        }
    }
}
