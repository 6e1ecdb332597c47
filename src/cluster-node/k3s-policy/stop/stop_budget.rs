//! The time that a step of a node's stop may take.

use std::time::Duration;

use base::stop_env::Reason;

/// The time budget if PID 1 has given none, because an operator runs the command.
const MANUAL_TIMEOUT: Duration = Duration::from_secs(120);
/// Upper limit of the time that a drain keeps for writing its outcome.
const MAX_DRAIN_RESERVE: Duration = Duration::from_secs(2);
/// Upper limit of the time that the end of pods keeps for SIGKILL, and for removing their mounts and interfaces.
const MAX_CLEANUP_RESERVE: Duration = Duration::from_secs(4);

/// The time that a `stop` command may take, and whether the node shuts down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StopBudget {
    shutdown: bool,
    within: Duration,
}

impl StopBudget {
    /// Creates it from the values of [`REASON_VARIABLE`](base::stop_env::REASON_VARIABLE) and
    /// [`TIMEOUT_VARIABLE`](base::stop_env::TIMEOUT_VARIABLE). Without them, an operator has run the command.
    pub fn new(reason: Option<&str>, span: Option<&str>) -> StopBudget {
        let span = span.and_then(|text| text.parse().ok()).map(Duration::from_micros);
        StopBudget { shutdown: reason == Some(Reason::Shutdown.word()), within: span.unwrap_or(MANUAL_TIMEOUT) }
    }

    /// Whether the node shuts down.
    pub fn is_shutdown(self) -> bool {
        self.shutdown
    }

    /// The timeout of a drain, and of any other use of the API.
    pub fn drain(self) -> Duration {
        self.within - (self.within / 3).min(MAX_DRAIN_RESERVE)
    }

    /// The timeout for taking the remaining pods out of their Services.
    pub fn withdrawal(self) -> Duration {
        self.within / 4
    }

    /// The time after which pods are killed, whatever their grace period.
    pub fn pods(self) -> Duration {
        self.within - (self.within / 2).min(MAX_CLEANUP_RESERVE)
    }
}

#[cfg(test)]
mod tests {
    use super::StopBudget;

    #[test]
    fn every_step_ends_before_pid_1_kills_it() {
        // The shipped table, a container with the default budget, a second request, a call by hand.
        for (reason, span, expected) in [
            (Some("shutdown"), Some("45000000"), (43_000, 41_000)),
            (Some("shutdown"), Some("4500000"), (3_000, 2_250)),
            (Some("shutdown"), Some("1000000"), (666, 500)),
            (None, None, (118_000, 116_000)),
            (None, Some("soon"), (118_000, 116_000)),
        ] {
            let budget = StopBudget::new(reason, span);
            assert_eq!((budget.drain().as_millis(), budget.pods().as_millis()), expected, "{reason:?} {span:?}");
        }
    }
}
