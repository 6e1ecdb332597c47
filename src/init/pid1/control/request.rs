//! Decodes a request that arrived as a signal, and logs its sender.

use sys::signal::Received;
use units::control::request::{self, Message};
use units::unit::{Event, Table};

/// The request that is encoded in the signal `received`, as an event. Logs the sender before the request has any
/// effect.
///
/// # Errors
/// Why the request is refused, and its sender, as a whole line.
pub fn read(received: Received, generation: u64, table: &Table) -> Result<Event, String> {
    let from = format!("pid {} user {}", received.pid, received.user);
    let message = request::read(received.value, generation, table.units.len())
        .map_err(|refusal| format!("unable to take a request from {from}: {refusal}"))?;
    let name = message.unit().and_then(|id| table.units.get(id.index())).map_or("", |unit| unit.name.as_str());

    Ok(match message {
        Message::Request(request) => {
            log::info!("{from} asks to {} {name}", request.wish.word());
            Event::Request(request)
        }
        Message::Kill { unit, signal } => {
            log::info!("{from} asks to send {} to {name}", base::signal::name(signal));
            Event::Kill { unit, signal }
        }
        Message::Shutdown { status } => {
            log::info!("{from} asks to shut down with status {status}");
            Event::ShutdownWith(status)
        }
    })
}
