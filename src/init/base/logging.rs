//! The format of every line that a program logs: `program: level: message`.
//!
//! A message about a failure reads `unable to VERB OBJECT: CAUSE; WHAT NEXT`.

use std::io;

use log::Level;

/// The cause of an error as a clause: `no such file or directory`.
pub fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    let plain = text.split(" (os error").next().unwrap_or_default();
    if plain.starts_with("I/O") {
        return plain.to_owned();
    }
    let mut letters = plain.chars();
    letters.next().map(|first| first.to_lowercase().chain(letters).collect()).unwrap_or_default()
}

/// The name of the level in a log line.
pub const fn name(level: Level) -> &'static str {
    match level {
        Level::Error => "error",
        Level::Warn => "warning",
        Level::Info => "info",
        Level::Debug => "debug",
        Level::Trace => "trace",
    }
}
