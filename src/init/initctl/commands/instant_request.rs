//! `initctl kill` and `initctl shutdown --status`: the requests that PID 1 completes as it reads them.
//!
//! A PID 1 of 0.4.1 refuses both, without a change, and counts the refusal only for the whole node.

use std::time::Instant;

use log::error;

use super::request::{queue_request, resolve_names, unit_id};
use crate::exit_code::{Error, FAILURE, OK, UNAVAILABLE};
use crate::readers::status_document::{Document, RESPONSE_TIMEOUT};
use crate::target::Target;
use base::duration::short;
use base::signal::{self, RTMAX, Signal};
use base::suggest;
use base::text::printable;
use units::control::Status;
use units::control::request::{Message, SIGNAL, number};

/// Parses the name or the number of a signal.
pub(crate) fn parse_signal(text: &str) -> Result<Signal, String> {
    let number = text.parse().ok().filter(|number| (1..=RTMAX).contains(number)).map(Signal);
    number.or_else(|| signal::parse(text)).ok_or_else(|| {
        let upper = text.to_ascii_uppercase();
        match suggest::nearest(upper.trim_start_matches("SIG"), signal::names()) {
            Some(near) => format!("it is not a signal; did you mean {near}?"),
            None => format!("it is not a signal, such as HUP, or a number from 1 to {RTMAX}"),
        }
    })
}

/// Makes PID 1 send `signal` to the main process of each unit. Returns the exit code.
pub(crate) fn kill(typed: &[String], signal: Signal, target: &Target) -> Result<u8, Error> {
    let document = Document::open(target)?;
    let before = current(&document)?;
    let names = resolve_names(typed, &before)?;
    let message = |name: &String| Ok(Message::Kill { unit: unit_id(name, &before)?, signal });
    let messages = names.iter().map(message).collect::<Result<Vec<_>, Error>>()?;
    let what = |name: &str| format!("send {} to {name}", signal::name(signal));

    let requests = |status: &Status, name: &str| status.units.iter().find(|it| it.name == name).map(|it| it.requests);
    let are_read = |now: &Status| names.iter().rev().all(|name| requests(now, name) > requests(&before, name));
    let Some(after) = ask(&document, &before, &messages, &what(&typed.join(", ")), are_read)? else { return Ok(OK) };

    let mut code = OK;
    for unit in names.iter().filter_map(|name| after.units.iter().find(|unit| unit.name == *name)) {
        if let Some(refusal) = &unit.refusal {
            error!("unable to {}: {}", what(&unit.name), printable(refusal));
            code = FAILURE;
        }
    }
    Ok(code)
}

/// Begins a shutdown unless one is in progress, and sets the exit status of PID 1. Returns the exit code.
pub(crate) fn shut_down_with(status: u8, target: &Target) -> Result<u8, Error> {
    let what = format!("shut down with status {status}");
    let needs_table = |error: Error| error.with_hint("--status needs a PID 1 that runs a unit table");
    let document = Document::open(target).map_err(needs_table)?;
    let before = current(&document)?;

    let is_taken = |now: &Status| now.goal.is_some() && now.requests.taken > before.requests.taken;
    ask(&document, &before, &[Message::Shutdown { status }], &what, is_taken).map(|_| OK)
}

fn current(document: &Document) -> Result<Status, Error> {
    Ok(document.current().map_err(|error| error.with_hint("nothing was asked"))?.status)
}

/// Sends `messages`, the requests to do `what`, and returns the first status for which `is_read` holds. `None` if PID 1
/// has exited before it wrote one.
fn ask(
    document: &Document,
    before: &Status,
    messages: &[Message],
    what: &str,
    is_read: impl Fn(&Status) -> bool,
) -> Result<Option<Status>, Error> {
    let unable = |code, cause: &str| Error::new(code, format!("unable to {what}: {cause}"));
    let pid = document.request_pid(SIGNAL, "for anything").map_err(|error| error.with_hint("nothing was asked"))?;
    for message in messages {
        queue_request(document, pid, number(*message, before.generation))?;
    }

    let end = Instant::now() + RESPONSE_TIMEOUT;
    while let Some(left) = end.checked_duration_since(Instant::now()) {
        // Both calls fail once the node has ended.
        let Ok(_) = document.wait_for_change(Some(left)) else { return Ok(None) };
        let Ok(now) = document.read().map(|parsed| parsed.status) else { return Ok(None) };

        if is_read(&now) {
            return Ok(Some(now));
        }
        // The refusal of a unit counts for the node too, so this one has to wait for all answers.
        let answers = |status: &Status| status.requests.taken.saturating_add(status.requests.refused);
        let are_answered = answers(&now).saturating_sub(answers(before)) >= messages.len() as u64;
        if are_answered && now.requests.refused > before.requests.refused {
            if now.generation != before.generation {
                return Err(unable(FAILURE, "the unit table was replaced meanwhile; ask again"));
            }
            let refusal = printable(now.requests.refusal.as_deref().unwrap_or_default());
            let next = "a PID 1 before 0.5.0 needs `initctl reexec` for this";
            return Err(unable(FAILURE, &format!("PID 1 says \"{refusal}\"; {next}")));
        }
    }
    Err(unable(UNAVAILABLE, &format!("no answer within {}; PID 1 may still do it", short(RESPONSE_TIMEOUT))))
}
