//! The time and the format of lines, and the messages of logd itself on standard error.

use std::io::{self, Write};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::layout::OWN_NAME;
use units::logs::line::{Line, stamp};
use units::logs::output::{self, Output};

/// The present time in milliseconds since the Unix epoch.
pub(crate) fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// The value of [`output::VARIABLE`], if it has a valid one.
pub(crate) fn output() -> Option<Output> {
    Output::named(&std::env::var_os(output::VARIABLE)?)
}

/// Writes one of logd's own messages to stderr. It is for callers that have no [`StdoutWriter`].
pub(crate) fn log_to_stderr(text: &str) {
    let mut line = Vec::new();
    if output() == Some(Output::Json) {
        output::format_json(&stamp(now()), OWN_NAME, true, Line { text: text.as_bytes(), goes_on: false }, &mut line);
    } else {
        line = format!("{OWN_NAME}: {text}\n").into_bytes();
    }
    drop(io::stderr().write_all(&line));
}
