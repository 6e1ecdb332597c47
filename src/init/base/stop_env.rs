//! The variables that PID 1 sets for a unit's `stop` command: the reason for the stop, and the timeout.

/// The variable with the reason for the stop.
pub const REASON_VARIABLE: &str = "CLUSTEROS_STOP";

/// The variable with the timeout in microseconds.
pub const TIMEOUT_VARIABLE: &str = "CLUSTEROS_STOP_USEC";

/// The reason for a stop, as in [`REASON_VARIABLE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The node shuts down.
    Shutdown,
    /// The unit restarts: on request, after a failure, after the stop of a unit that it is bound to, or because the
    /// table has changed.
    Restart,
    /// The unit stays down: on request, after its last failure, or because the table removes, disables or skips it.
    Stop,
}

impl Reason {
    /// The value of the variable.
    pub const fn word(self) -> &'static str {
        match self {
            Reason::Shutdown => "shutdown",
            Reason::Restart => "restart",
            Reason::Stop => "stop",
        }
    }
}
