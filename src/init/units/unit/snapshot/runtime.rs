//! The state of one unit in a snapshot.

use super::codec::{Codec, Record, choice, record};
use crate::unit::machine::state::{
    AfterStop, DownReason, Probing, Reloading, ServiceResult, State, Stop, StopStep, UnitRuntime, Watchdog,
};
use crate::unit::table::give_up::Failures;
use crate::unit::{History, Milestones, Pid, RequestCounts, SignalScope, SpawnError, Transition};

record! {
    UnitRuntime {
        state: nested "state",
        since: required "since",
        wanted: required "wanted",
        wanted_since: required "wanted-since",
        wants_over: defaulted "wants-over",
        restart_pending: defaulted "again",
        stale: defaulted "stale",
        switched_off: defaulted "switched-off",
        stop_settings: optional "undoing",
        skip: defaulted "skip",
        deadline_extended: defaulted "spared",
        removed: defaulted "gone",
        forgotten: defaulted "forgotten",
        failures: defaulted "failures",
        failed: flat,
        delay: defaulted "delay",
        starts: defaulted "starts",
        last_start: required "last-start",
        ready_after: defaulted "ready-after",
        last_exit: defaulted "last-exit",
        exec_error: optional "exec-error",
        slow: defaulted "slow",
        status: defaulted "status",
        foreign_notice_logged: defaulted "foreign-said",
        other_ready: defaulted "other-ready",
        service_result: optional "aftermath",
        probing: nested "probing",
        failed_probes: defaulted "failed-probes",
        probe_error: optional "probe-error",
        probe_error_logged: defaulted "probe-said",
        command_error_logged: defaulted "command-said",
        stop_failed: defaulted "stop-failed",
        watchdog: flat,
        group: defaulted "group",
        reloading: flat,
        background: defaulted "background",
        stopping_deadline: defaulted "leaves",
        requests: flat,
        history: flat,
    }
    Stop {
        main: defaulted "main",
        step: flat,
        deadline: required "deadline",
        after_stop: optional "sequel",
        ended: defaulted "ended",
        left: optional "left",
        quiet: defaulted "quiet",
        group_signalled: defaulted "group-asked",
        signalled_early: defaulted "signalled-early",
        terminated: defaulted "terminated",
    }
    AfterStop { policy: required "policy", why: nested "why", }
    SpawnError { stage: required "stage", errno: required "errno", detail: defaulted "detail", runner: defaulted "runner", }
    Watchdog {
        span: defaulted "watchdog",
        until: defaulted "watchdog-until",
        triggered: defaulted "watchdog-asked",
        extended: defaulted "watchdog-spared",
    }
    RequestCounts { taken: defaulted "taken", refused: defaulted "refused", refusal: defaulted "refusal", }
    History {
        milestones: flat,
        last_success: defaulted "last-success",
        failed_starts: defaulted "failed-starts",
        previous_exit: defaulted "previous-exit",
        last: list "history",
    }
    Milestones { waiting: defaulted "first-waiting", starting: defaulted "first-starting", ready: defaulted "first-ready", }
    Transition { at: required "at", state: required "state", pid: defaulted "pid", why: defaulted "why", }
}

choice! {
    State "is" {
        "off" Off,
        "skipped" Skipped(why: required "why"),
        "waiting" Waiting,
        "backoff" Backoff { until: required "until", why: nested "why" },
        "starting" Starting { pid: defaulted "pid", deadline: defaulted "deadline" },
        "up" Up { pid: required "pid" },
        "done" Done,
        "stopping" Stopping(stop: flat),
        "stuck" Stuck { pid: required "pid", after_stop: optional "sequel" },
        "failed" Failed(why: nested "why"),
    }
    StopStep "step" {
        "command" Command(command: defaulted "command"),
        "signalled" Signalled(command: defaulted "command"),
        "rest" GroupLeftovers {
            command: defaulted "command", group: required "group", next_poll: required "look", scope: flat, killed: defaulted "rest-killed"
        },
        "killed" Killed(command: defaulted "command"),
        "finish" Finish(command: defaulted "command"),
        "finish-killed" FinishKilled(command: required "command"),
    }
    DownReason "is" {
        "ended" Ended(how: required "how"),
        "early-end" EarlyEnd(how: required "how"),
        "fork" Fork(errno: required "errno"),
        "exec" Exec(error: flat),
        "start-timeout" StartTimeout(limit: required "limit"),
        // An older program does not know these two, and reads them as a missed watchdog.
        "watchdog" & "lingered" Lingered(limit: required "lingered"),
        "watchdog" & "unhealthy" Unhealthy(fails: required "unhealthy"),
        "watchdog" Watchdog(limit: defaulted "limit"),
        "gave-up" GaveUp { after: required "after", within: required "within", last: nested "last" },
    }
    Probing "is" {
        "none" None,
        "due" Due(at: required "at"),
        "asked" Asked,
        "runs" Runs { pid: required "pid", until: required "until" },
        "killed" Killed { pid: required "pid", again: defaulted "again" },
    }
}

impl Record for Failures {
    fn visit(&mut self, codec: &mut Codec<'_>) {
        codec.scalars("failed", "at", &mut self.0);
    }
}

impl Record for ServiceResult {
    fn visit(&mut self, codec: &mut Codec<'_>) {
        codec.required("is", self);
    }
}

impl Record for Reloading {
    fn visit(&mut self, codec: &mut Codec<'_>) {
        let (mut asked_until, mut reloads_since) = match self {
            Reloading::No => (None, None),
            Reloading::Asked(until) => (Some(*until), None),
            Reloading::Runs(since) => (None, Some(*since)),
        };
        codec.defaulted("reload-asked", &mut asked_until);
        codec.defaulted("reloads-since", &mut reloads_since);
        *self = match (reloads_since, asked_until) {
            (Some(since), _) => Reloading::Runs(since),
            (None, Some(until)) => Reloading::Asked(until),
            (None, None) => Reloading::No,
        };
    }
}

impl Record for SignalScope {
    fn visit(&mut self, codec: &mut Codec<'_>) {
        let mut all = *self == SignalScope::All;
        let mut none = *self == SignalScope::None;
        codec.defaulted("ask-all", &mut all);
        codec.defaulted("ask-nobody", &mut none);
        *self = match (all, none) {
            (true, _) => SignalScope::All,
            (false, true) => SignalScope::None,
            (false, false) => SignalScope::Others,
        };
    }
}

/// A process group, and which of its processes still get the stop signal.
impl Record for (Pid, SignalScope) {
    fn visit(&mut self, codec: &mut Codec<'_>) {
        codec.required("group", &mut self.0);
        self.1.visit(codec);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::unit::machine::state::DownReason;
    use crate::unit::snapshot::codec::{Codec, parse};
    use crate::unit::table::Table;

    #[test]
    fn lingered_and_unhealthy_are_tagged_as_watchdog_for_older_programs() {
        let lingered = DownReason::Lingered(Duration::from_secs(2));
        for mut before in [lingered, DownReason::Unhealthy(3), DownReason::Watchdog(Some(Duration::from_secs(3)))] {
            let mut text = String::new();
            let units = Table::default();
            before.visit(&mut Codec::write(&mut text, &units));
            assert!(text.contains("\"watchdog\""), "{text}");
            assert_eq!(parse(&text, &units), Ok(before));
        }
    }
}
