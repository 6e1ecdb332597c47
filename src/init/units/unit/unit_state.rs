//! The states of a unit that the status shows.

use super::named_enum::named;

named! {
    /// The state of a unit. The status, the logs, the documentation and the snapshot use the same words.
    #[derive(Default)]
    pub enum UnitState {
        /// Not wanted; nothing runs.
        #[default]
        Off = "off",
        /// Its `when` does not hold.
        Skipped = "skipped",
        /// Wanted; waits for the units that it depends on. Never a failure.
        Waiting = "waiting",
        /// Wanted; starts again after a delay.
        Backoff = "backoff",
        /// Its process was requested, but is not ready yet.
        Starting = "starting",
        /// Ready.
        Up = "up",
        /// Exited successfully. Its dependents treat it as `up`.
        Done = "done",
        /// It is being stopped.
        Stopping = "stopping",
        /// SIGKILL did not help: the process is in an uninterruptible sleep.
        Stuck = "stuck",
        /// Exited, and is not restarted.
        Failed = "failed",
    }
}
