//! What the init prints before it starts anything.

use std::os::fd::RawFd;

use super::exit;
use sys::descriptor;

/// The output of `-l`.
pub const LICENSE: &str = concat!("clusteros-init is under ", env!("CARGO_PKG_LICENSE"), "\n");

/// Prints `text`, and returns the exit status for success.
pub fn print(output: RawFd, text: &str) -> u8 {
    // If the write fails, there is nowhere to report it.
    let _ = descriptor::write_once(output, text.as_bytes());
    exit::OK
}

pub fn log_errors(mistakes: &[String]) {
    for mistake in mistakes {
        log::error!("{mistake}");
    }
}
