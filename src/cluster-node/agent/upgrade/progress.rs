//! Shows the progress of an upgrade on standard error: on a terminal in one line, and otherwise as log messages.

use std::io::{IsTerminal, Write, stderr};
use std::time::{Duration, Instant};

use log::info;

use upkeep::upgrade::progress::{Throttle, Transfer};

/// Interval between updates on a terminal, and elsewhere.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Returns to the start of the line, and erases it.
const ERASE_LINE: &str = "\r\x1b[K";

/// The display of the progress. Its line on a terminal is erased when this value is dropped.
pub(crate) struct Meter {
    prefix: String,
    is_terminal: bool,
    began: Instant,
    throttle: Throttle,
}

impl Meter {
    /// A meter for this node.
    pub fn new() -> Meter {
        let is_terminal = stderr().is_terminal() && std::env::var_os("TERM").is_none_or(|term| term != "dumb");
        let throttle = Throttle::new(if is_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL });
        Meter { prefix: String::new(), is_terminal, began: Instant::now(), throttle }
    }

    /// A meter for another node.
    pub fn of(node: &str) -> Meter {
        let mut meter = Meter::new();
        meter.prefix = format!("{}: ", base::text::printable(node));
        meter
    }

    /// Shows `transfer`, unless the last update was too recent.
    pub fn show(&mut self, transfer: Transfer) {
        if !self.throttle.is_due(transfer.stage, self.began.elapsed()) {
            return;
        }
        if self.is_terminal {
            drop(write!(stderr(), "{ERASE_LINE}{}{transfer}", self.prefix));
        } else {
            info!("{}{transfer}", self.prefix);
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        if self.is_terminal {
            drop(write!(stderr(), "{ERASE_LINE}"));
        }
    }
}
