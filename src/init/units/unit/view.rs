//! What the state machine shows of one unit.

use std::time::Duration;

use super::{DependencyNames, ExitReason, History, Operation, Pid, Reason, RequestCounts, UnitState};
use base::Time;

#[derive(Clone, Debug, PartialEq)]
pub struct UnitView<'a> {
    pub name: &'a str,
    pub description: &'a str,
    pub state: UnitState,
    /// The reason for the state, if there is one: what it waits for, how it exited.
    pub why: Option<String>,
    /// That reason as a value, if it is off, stopping, in backoff or failed.
    pub reason: Option<Reason>,
    /// Its main process.
    pub pid: Option<Pid>,
    /// The time at which it entered the state.
    pub since: Time,
    /// The time at which the state ends by itself, if it does (backoff, a timeout).
    pub until: Option<Time>,
    /// The number of starts after the first one.
    pub restarts: u32,
    /// How its main process last exited.
    pub last_exit: Option<ExitReason>,
    /// The time from the last start until it was ready.
    pub ready_after: Option<Duration>,
    /// The number of probes of its `health` that have failed in a row; `None` without `health`, or if it is not up.
    pub failed_probes: Option<u32>,
    /// The times at which it runs, if it is a job that is not disabled.
    pub schedule: Option<&'a str>,
    /// Whether the unit is a job that makes up for a missed run.
    pub catch_up: bool,
    /// The time zone of the job, if the unit is a job with its own zone.
    pub time_zone: Option<&'a str>,
    /// Whether the unit is a job that has given up, so that its schedule does not start it any more.
    pub gave_up: bool,
    /// Whether the unit is a job that waits for a unit that is down.
    pub blocked: bool,
    /// The time of its last start.
    pub started: Option<Time>,
    /// The text of its last `STATUS=` message.
    pub status: Option<&'a str>,
    /// Why the last `stop` command has failed, if there was no main process to stop.
    pub stop_failed: Option<&'a str>,
    /// The requests for it.
    pub requests: &'a RequestCounts,
    /// The request that is not completed yet.
    pub pending: Option<Operation>,
    /// Its last transitions.
    pub history: &'a History,
    /// Its relations to other units.
    pub dependencies: DependencyNames<'a>,
}
