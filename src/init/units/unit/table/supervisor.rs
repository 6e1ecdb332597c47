//! `supervisor`: a service that starts and stops by the rules of supervisord.

use std::time::Duration;

/// The value of `supervisor`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Supervisor {
    /// An exit sooner than this after the start is a failed start.
    pub start_time: Duration,
    /// How many failed starts in a row are retried.
    pub start_retries: u32,
    /// Whether SIGKILL goes to the process group, even if the stop signal did not.
    pub kills_group: bool,
    /// Units with the same name here stop together in a shutdown.
    pub stop_group: Option<String>,
    /// Whether a nonzero exit code at its stop in a shutdown becomes that of PID 1.
    pub sets_status: bool,
}

impl Default for Supervisor {
    fn default() -> Supervisor {
        Supervisor {
            start_time: Duration::from_secs(1),
            start_retries: 3,
            kills_group: false,
            stop_group: None,
            sets_status: false,
        }
    }
}
