//! The format of every line that a program logs: `program: level: message`.
//!
//! A message about a failure reads `unable to VERB OBJECT: CAUSE; WHAT NEXT`.

use std::fmt;
use std::io::{self, Write};
use std::path::Path;

use env_logger::{Builder, Target};
use log::{Level, LevelFilter};

use crate::text::PrintableWriter;

/// Sends the log lines of this process to `target` as `program: level: message`, up to the level `max`. Each line is
/// one write. No environment variable changes this. A second call does nothing.
pub fn init(program: &'static str, target: Target, max: LevelFilter) {
    let built = Builder::new()
        .format(move |out, record| writeln!(out, "{program}: {}: {}", name(record.level()), Message(record.args())))
        .target(target)
        .filter_level(LevelFilter::Off)
        // Only our own crate: at trace level, a netlink library logs whole messages, which contain keys.
        .filter_module("clusteros_init", max)
        .filter_module(program, max)
        .write_style(env_logger::WriteStyle::Never)
        .try_init();
    drop(built);
}

/// Prints a message on one line, because it may contain text of a unit, of a file or of another node.
struct Message<'a>(&'a fmt::Arguments<'a>);

impl fmt::Display for Message<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::write(&mut PrintableWriter(out), *self.0)
    }
}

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

/// Why the file at `path` was not found, if it is a dangling link.
pub fn dangling(path: &Path, error: &io::Error) -> Option<String> {
    let target = std::fs::read_link(path).ok().filter(|_| error.kind() == io::ErrorKind::NotFound)?;
    Some(format!("it is a link to {}, and nothing is there", target.display()))
}

/// Why the file at `path` could not be read, as a clause.
#[cfg(feature = "ctl")]
pub fn unreadable(path: &Path, error: &io::Error) -> String {
    dangling(path, error).unwrap_or_else(|| reason(error))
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
