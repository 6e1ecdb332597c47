//! Makes the findings about a unit of PID 1. They are all warnings: a broken app must not fail the health check, which
//! could restart its node.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::finding::Finding;
use crate::kind::Kind;
use base::UnixTime;
use units::control::status::{HistoryEntry, UnitStatus};
use units::unit::ExitReason;
use units::unit::UnitState::{Backoff, Done, Failed, Starting, Stopping, Stuck, Up, Waiting};

/// A service has recovered when it has been up for twice its previous run, and at least for this long.
const MIN_RUN: Duration = Duration::from_secs(10);
/// A failure after a run that is longer than this does not count as a repeated failure.
const MAX_RUN: Duration = Duration::from_secs(2 * 3600);

/// The fault of a unit. PID 1 stamps its history in milliseconds, so `now` needs that precision.
pub fn finding(unit: &UnitStatus, now: UnixTime) -> Option<Finding> {
    let name = &unit.name;
    let is_down = matches!(unit.state, Failed | Stuck);
    let (kind, text, why) = match &unit.schedule {
        Some(_) if unit.blocked.is_some() => {
            let finding = fault(Kind::Job, name, format!("the job {name} cannot run"), unit.why.as_deref());
            return Some(Finding { remedy: "start what it waits for with 'initctl start'".to_owned(), ..finding });
        }
        Some(_) => {
            let why = if is_down { &unit.why } else { &failed_run(unit)?.why };
            (Kind::Job, format!("the last run of the job {name} has failed"), why)
        }
        None if is_down => (Kind::Unit, format!("the unit {name} has failed"), &unit.why),
        None => (Kind::Unit, format!("the unit {name} keeps restarting"), &repeated_failure(unit, now)?.why),
    };

    Some(fault(kind, name, text, why.as_deref()))
}

fn fault(kind: Kind, name: &str, text: String, why: Option<&str>) -> Finding {
    let why = why.map(|why| format!(": {why}")).unwrap_or_default();
    Finding::warning(kind, name, text + &why, format!("see 'initctl logs {name}'"))
}

/// The content of `failed-jobs.json`: the cause of each failure, by the name of the job. It is stored because PID 1
/// forgets failures at a reboot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct FailedJobs(BTreeMap<String, Option<String>>);

impl FailedJobs {
    /// Stores the results of the runs that have ended, and forgets the jobs that are no longer in the unit table.
    pub fn update(&mut self, units: &[UnitStatus]) {
        let mut failures = BTreeMap::new();
        for unit in units.iter().filter(|unit| unit.schedule.is_some()) {
            if let Some(end) = failed_run(unit) {
                failures.insert(unit.name.clone(), end.why.clone());
            } else if let Some(why) = self.earlier_failure(unit) {
                failures.insert(unit.name.clone(), why.clone());
            }
        }
        self.0 = failures;
    }

    /// The fault of a job that has failed in an earlier boot, and has not succeeded since.
    pub fn finding(&self, unit: &UnitStatus) -> Option<Finding> {
        let text = format!("the last run of the job {} has failed, before this boot", unit.name);
        Some(fault(Kind::Job, &unit.name, text, self.earlier_failure(unit)?.as_deref()))
    }

    /// The stored failure of a job that has not succeeded in this boot. The inner value is its cause, if it has one.
    fn earlier_failure(&self, unit: &UnitStatus) -> Option<&Option<String>> {
        if unit.schedule.is_some() && unit.last_success.is_none() { self.0.get(&unit.name) } else { None }
    }
}

/// The end of a job's last run, if that has failed. It counts until the next run has succeeded.
fn failed_run(unit: &UnitStatus) -> Option<&HistoryEntry> {
    let end = unit.history.iter().rfind(|entry| matches!(entry.state, Done | Failed | Backoff))?;
    (end.state != Done).then_some(end)
}

/// The last failure of a service, if it has followed another one, and the service has not recovered.
fn repeated_failure(unit: &UnitStatus, now: UnixTime) -> Option<&HistoryEntry> {
    // Split the history at the last failure. `run` is the run that it ended, and `after` is what has followed.
    let last_backoff = unit.history.iter().rposition(|entry| entry.state == Backoff)?;
    let (before, from_failure) = unit.history.split_at(last_backoff);
    let (failure, after) = from_failure.split_first()?;
    let run = before.rsplit(|entry| entry.state == Backoff).next()?;
    let count_starts = |entries: &[HistoryEntry]| entries.iter().filter(|entry| entry.state == Starting).count();

    // The history is short, and may have lost the previous failure, so PID 1's count of restarts shows whether there
    // was one. Two starts without a failure between them mean that a user has requested one of them.
    let is_repeated = count_starts(run) <= 1 && unit.restarts as usize > count_starts(after);
    let is_retried =
        count_starts(after) <= 1 && after.iter().all(|it| matches!(it.state, Waiting | Starting | Up | Stopping));

    let at = |entry: &HistoryEntry| UnixTime::from_millis(entry.at);
    let last_run = run.iter().rfind(|entry| entry.state == Up).map_or(Duration::ZERO, |up| at(failure).since(at(up)));
    let uptime = after.iter().find(|entry| entry.state == Up).map_or(Duration::ZERO, |up| now.since(at(up)));

    // A worker may exit on purpose after some requests, so that it is started again.
    let is_intended = unit.last_exit == Some(ExitReason::Code(0)) && last_run >= MIN_RUN && !has_stop(run);
    let recovery_time = last_run.saturating_mul(2).max(MIN_RUN);
    let may_fail_again_soon = last_run <= MAX_RUN && uptime < recovery_time;

    let keeps_failing = is_repeated && is_retried && may_fail_again_soon;
    if keeps_failing && !is_intended { Some(failure) } else { None }
}

/// Whether PID 1 has stopped the service during `run`, as it does after a failed probe.
fn has_stop(run: &[HistoryEntry]) -> bool {
    run.iter().any(|entry| entry.state == Stopping)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{ExitReason, UnitStatus, UnixTime, finding};

    /// A unit with a history such as `starting 0, up 1`, in seconds.
    fn unit(history: &str) -> UnitStatus {
        let entries = history.split(", ").filter_map(|entry| entry.split_once(' '));
        let entries = entries.map(|(state, at)| json!({"state": state, "at": at.parse::<u64>().unwrap() * 1000}));
        let entries = Vec::from_iter(entries);
        let restarts = history.matches("starting").count() - 1;
        let unit = json!({
            "name": "web", "description": "", "since": 0, "restarts": restarts,
            "state": entries.last().unwrap()["state"], "history": entries,
        });
        serde_json::from_value(unit).unwrap()
    }

    #[test]
    fn repeated_crashes_are_a_fault_until_the_service_stays_up_long_enough() {
        let slow = "starting 0, up 0, backoff 600, starting 601, up 601, backoff 1200, starting 1201, up 1201";
        let quick = "starting 0, backoff 200, starting 201, backoff 400, starting 401, up 402";
        for (history, now, is_fault) in [
            ("starting 0, up 0, backoff 600", 600, false),
            ("starting 0, up 0, backoff 600, starting 601, up 601", 602, false),
            ("starting 0, up 0, stopping 5, starting 6, up 6, backoff 600", 600, false),
            ("starting 0, backoff 1, starting 2, backoff 3, off 4", 5, false),
            ("starting 0, failed 1", 9999, true),
            (slow, 2300, true),
            (slow, 2500, false),
            (quick, 403, true),
            (quick, 413, false),
        ] {
            assert_eq!(finding(&unit(history), UnixTime::from_secs(now)).is_some(), is_fault, "{history} at {now}");
        }

        assert_eq!(
            finding(&UnitStatus { last_exit: Some(ExitReason::Code(0)), ..unit(slow) }, UnixTime::from_secs(1202)),
            None
        );
    }

    #[test]
    fn a_job_has_failed_until_a_run_succeeds() {
        let job =
            |history| finding(&UnitStatus { schedule: Some("@daily".to_owned()), ..unit(history) }, UnixTime::EPOCH);
        let message = job("starting 0, failed 1, starting 60").unwrap().to_string();
        assert_eq!(message, "the last run of the job web has failed; see 'initctl logs web'");
        assert_eq!(job("starting 0, failed 1, starting 60, done 61"), None);
    }
}
