//! Decodes a request that arrived as a signal, and logs its sender.

use sys::signal::Received;
use units::control::request;
use units::unit::{Request, Table};

/// The request to a unit of the running table that is encoded in the signal `received`. Logs the sender before the
/// request has any effect.
///
/// # Errors
/// Why the request is refused, and its sender, as a whole line.
pub fn read(received: Received, generation: u64, table: &Table) -> Result<Request, String> {
    let from = format!("pid {} user {}", received.pid, received.user);
    let request = request::read(received.value, generation, table.units.len())
        .map_err(|refusal| format!("unable to take a request from {from}: {refusal}"))?;
    let name = table.units.get(request.unit.index()).map_or("", |unit| unit.name.as_str());
    log::info!("{from} asks to {} {name}", request.wish.word());
    Ok(request)
}
