//! The exit codes, in one table for the help and the man page; and the error type that carries one.

use std::fmt;

use log::error;

use base::text::printable;

pub(super) const OK: u8 = 0;
/// The request was refused, failed or timed out; a unit is not up; or the output cannot be shown.
pub(super) const FAILURE: u8 = 1;
/// A requested unit is not up.
pub(super) const UNIT_DOWN: u8 = 3;
/// The command line is wrong, or names an unknown unit.
pub(super) const USAGE: u8 = 64;
/// The unit table is wrong.
pub(super) const CONFIGURATION: u8 = 78;
/// PID 1 is missing, is not clusteros-init or does not answer; or the system lacks a resource now.
pub(super) const UNAVAILABLE: u8 = 111;

pub(super) const CODES: &[(u8, &str)] = &[
    (OK, "success"),
    (FAILURE, "the request was refused, failed or timed out, or a unit is not up"),
    (UNIT_DOWN, "a unit that you named is down or unhealthy"),
    (USAGE, "the command line is wrong, or there is no such unit"),
    (CONFIGURATION, "the unit table is wrong"),
    (UNAVAILABLE, "PID 1 does not answer or is not clusteros-init, or the system lacks a resource; try again later"),
];

/// The error that ends a command, with its exit code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Error {
    pub code: u8,
    /// The message; empty if nothing is to be printed.
    text: String,
}

impl Error {
    pub fn new(code: u8, text: impl Into<String>) -> Error {
        // Parts of the text may come from another container: control characters must not reach the terminal.
        Error { code, text: printable(&text.into()) }
    }

    /// Appends `next`, the consequence or the advice, to the message.
    pub fn with_hint(self, next: &str) -> Error {
        Error { text: format!("{}; {next}", self.text), ..self }
    }
}

/// Converts the message of a usage error.
impl From<String> for Error {
    fn from(mistake: String) -> Error {
        let next = "\"initctl help\" lists what there is";
        Error::new(USAGE, format!("unable to read the command line: {mistake}; {next}"))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text)
    }
}

/// Logs the error of a command, if any. Returns the exit code.
pub(super) fn report(result: Result<u8, Error>) -> u8 {
    result.unwrap_or_else(|error| {
        if !error.text.is_empty() {
            error!("{error}");
        }
        error.code
    })
}
