//! Reports a test that this host cannot run.

use std::fmt::Display;
use std::io::Write;

/// Prints `skipped: NAME: REASON`, which tests/run.sh counts. With `NEED=all` the test fails instead.
#[track_caller]
pub fn skip(name: &str, reason: impl Display) {
    // The test harness may have printed an unterminated line.
    let line = format!("\nskipped: {name}: {reason}\n");
    assert!(std::env::var_os("NEED").is_none_or(|need| need != "all"), "NEED=all, but{line}");
    // The test harness captures `eprintln!`, and shows it only for a test that fails.
    std::io::stderr().write_all(line.as_bytes()).expect("standard error");
}
