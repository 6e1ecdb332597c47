//! Decides the container's exit status. If a listener ends the container because a program has exited, the container
//! gets that program's status, so that `restart: on-failure` works. The server exits with the status, and PID 1 adopts
//! it.
//!
//! The sender of a signal may have exited before PID 1 could identify it. So a shutdown is attributed to the event that
//! a listener was handling when the shutdown began.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::exit_code::OK;

/// A listener that has had its event for longer is stuck, and is not the cause of a shutdown.
const MAX_HANDLING_TIME: Duration = Duration::from_secs(10);

/// The exits of programs on which listeners may be acting.
#[derive(Default)]
pub(super) struct Causes {
    /// The exit that each listener is handling, by the listener's pid: when it got the event, and the program's status.
    in_progress: BTreeMap<u32, (Instant, u8)>,
    decided: Option<u8>,
}

impl Causes {
    /// Records that `listener` gets the event of an exit with `status`.
    pub fn begin_handling(&mut self, listener: u32, status: u8) {
        self.expire();
        self.in_progress.entry(listener).or_insert((Instant::now(), status));
    }

    pub fn is_handling(&self, listener: u32) -> bool {
        self.in_progress.contains_key(&listener)
    }

    /// Records that `listener` has handled its events without a shutdown.
    pub fn end_handling(&mut self, listener: u32) {
        self.in_progress.remove(&listener);
    }

    /// The status for a shutdown that has begun. The first call decides.
    pub fn decide(&mut self) -> u8 {
        self.expire();
        *self.decided.get_or_insert_with(|| {
            let oldest = self.in_progress.values().min();
            oldest.map_or(OK, |(_, status)| *status)
        })
    }

    fn expire(&mut self) {
        self.in_progress.retain(|_, (since, _)| since.elapsed() < MAX_HANDLING_TIME);
    }
}
