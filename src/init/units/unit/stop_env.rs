//! The variables for a unit's `stop` command: the reason for the stop, and the timeout.

use std::time::Duration;

use super::machine::shutdown::NodePhase;
use super::machine::state::{Policy, State};
use super::{Machine, UnitId};
use base::Time;
pub use base::stop_env::Reason;
use base::stop_env::{REASON_VARIABLE, TIMEOUT_VARIABLE};

/// The data for a `stop` command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StopContext {
    /// The reason for the stop.
    pub reason: Reason,
    /// The timeout of the command.
    pub within: Duration,
}

/// Converts the data to environment variables.
pub fn variables(stopping: StopContext) -> [(&'static str, String); 2] {
    [(REASON_VARIABLE, stopping.reason.word().to_owned()), (TIMEOUT_VARIABLE, stopping.within.as_micros().to_string())]
}

impl Machine {
    /// The data for the `stop` command of a unit; `None` if the unit is not being stopped.
    pub fn stopping(&self, now: Time, id: UnitId) -> Option<StopContext> {
        let runtime = self.runtime(id)?;
        let State::Stopping(stop) = &runtime.state else { return None };
        let ends_as_failed = !runtime.restart_pending
            && stop.after_stop.as_ref().is_some_and(|after_stop| after_stop.policy == Policy::Fail);
        let (reason, until) = match self.phase {
            NodePhase::Running if runtime.wanted && runtime.skip.is_none() && !ends_as_failed => {
                (Reason::Restart, stop.deadline)
            }
            NodePhase::Running => (Reason::Stop, stop.deadline),
            NodePhase::Stopping(progress) => (Reason::Shutdown, stop.deadline.min(progress.until)),
            NodePhase::Sweeping { until, .. } | NodePhase::Logs { until, .. } => {
                (Reason::Shutdown, stop.deadline.min(until))
            }
            NodePhase::Halted(_) => (Reason::Shutdown, now),
        };
        Some(StopContext { reason, within: until.since(now) })
    }
}
