//! Encodes the records that a client receives for its stream, monitor or query. Each has a header and a body.

use super::response::{List, begin};
use crate::Name;
use crate::problem::{Problem, ProblemRecord};
use crate::serf::{Event, Reply};
use crate::wire::msgpack::Pack;

/// Encodes an event for a stream. `seq` is the sequence number of the client's request. If the event is a query, the
/// client's response must contain `id`.
pub fn event(seq: u64, id: u64, event: &Event) -> Vec<u8> {
    let mut out = begin(seq, "");
    match event {
        Event::Members { kind, members } => {
            out.fields(&mut [("Event", &kind.as_str()), ("Members", &List(members))]);
        }
        Event::User { ltime, name, payload, coalesce } => out.fields(&mut [
            ("Event", &"user"),
            ("LTime", ltime),
            ("Name", name),
            ("Payload", payload),
            ("Coalesce", coalesce),
        ]),
        Event::Query { ltime, name, payload, .. } => {
            out.fields(&mut [("Event", &"query"), ("ID", &id), ("LTime", ltime), ("Name", name), ("Payload", payload)])
        }
    }
    out.into_bytes()
}

/// Encodes a log line for a monitor.
pub fn line(seq: u64, text: &str) -> Vec<u8> {
    let mut out = begin(seq, "");
    out.fields(&mut [("Log", &text)]);
    out.into_bytes()
}

/// Encodes a problem for a subscriber.
pub fn problem(seq: u64, problem: &Problem) -> Vec<u8> {
    let mut out = begin(seq, "");
    ProblemRecord::from(problem.clone()).pack(&mut out);
    out.into_bytes()
}

/// Encodes a reply to the client's query.
pub fn reply(seq: u64, reply: &Reply) -> Vec<u8> {
    let no_name = Name::default();
    let nothing = Vec::new();
    let (kind, from, payload) = match reply {
        Reply::Ack(from) => ("ack", from, &nothing),
        Reply::Response(from, payload) => ("response", from, payload),
        Reply::Done => ("done", &no_name, &nothing),
    };
    let mut out = begin(seq, "");
    out.fields(&mut [("From", from), ("Payload", payload), ("Type", &kind)]);
    out.into_bytes()
}
