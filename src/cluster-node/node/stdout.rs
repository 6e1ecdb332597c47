//! Prints the result of a command.

use std::io::Write;

use serde::Serialize;

use crate::Failure;
use base::text;

/// Writes `text` to stdout. A closed pipe, as in `node-agent help | head -1`, is not an error.
pub fn print_text(text: &str) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    // The text may come from another node, so control characters are replaced.
    match out.write_all(text::lines(text).as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(Failure { code: 1, text: format!("unable to write to stdout: {error}; nothing was changed") })
        }
        _ => Ok(()),
    }
}

/// Writes a document to stdout as JSON.
pub fn print_json(document: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(document)
        .map_err(|error| Failure::internal(format!("unable to write JSON: {error}; nothing else was changed")))?;
    print_text(&(text + "\n"))
}
