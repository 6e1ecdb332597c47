//! The reason for the state of a unit, as a value for programs. [`super::messages`] has the text for people.

use super::named_enum::named;

named! {
    /// Why a unit is off, stopping, in backoff or failed.
    pub enum Reason {
        /// Off: the table has `enabled = false`.
        Disabled = "disabled",
        /// Off for another reason: it was stopped, or it is a job between its runs.
        Idle = "idle",
        /// Stopping: its `stop` command runs.
        StopCommand = "stop-command",
        /// Stopping: its processes have got the stop signal.
        StopSignal = "stop-signal",
        /// Stopping: its processes have got SIGKILL.
        Killed = "killed",
        /// Stopping: its `finish` command runs.
        FinishCommand = "finish-command",
        /// Stopping: its `finish` command has got SIGKILL.
        FinishKilled = "finish-killed",
        /// Its main process has exited.
        Exited = "exited",
        /// PID 1 could not create a process.
        ForkFailed = "fork-failed",
        /// Its process could not set its attributes, or execute its program.
        ExecFailed = "exec-failed",
        /// It was not ready, or as a job not done, in time.
        StartTimeout = "start-timeout",
        /// It has missed its watchdog, or triggered it.
        Watchdog = "watchdog",
        /// It has sent `STOPPING=1`, and did not exit in time.
        StopTimeout = "stop-timeout",
        /// Its `health` probe has failed.
        Unhealthy = "unhealthy",
        /// It has reached the limit of its `give-up`.
        GaveUp = "gave-up",
    }
}
