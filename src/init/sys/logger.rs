//! Sends the log lines of a program to their target, in the format of [`base::logging`].

use std::fmt;
use std::io::Write;

use env_logger::{Builder, Target};
use log::LevelFilter;

use base::logging::name;
use base::text::PrintableWriter;

/// Sends the log lines of this process to `target` as `program: level: message`, up to the level `max`. Each line is
/// one write. No environment variable changes this. A second call does nothing.
pub fn init(program: &'static str, target: Target, max: LevelFilter) {
    let built = Builder::new()
        .format(move |out, record| writeln!(out, "{program}: {}: {}", name(record.level()), Message(record.args())))
        .target(target)
        .filter_level(LevelFilter::Off)
        // Only our own crates: at trace level, a netlink library logs whole messages, which contain keys.
        .filter_module("clusteros_", max)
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
