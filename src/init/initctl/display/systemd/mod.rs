//! Translates the status into systemd's terms: states of units and of the node, results, exit codes and unit names.

pub(crate) mod page;
pub(crate) mod property;
pub(crate) mod tree;

use std::collections::BTreeSet;

use super::health::Health;
use units::control::{Status, UnitStatus};
use units::unit::{ExitReason, Reason, UnitState};

/// The state of a unit in systemd's terms: `active (running)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SystemdState {
    /// `ActiveState`: `active`, `activating`, `deactivating`, `inactive` or `failed`.
    pub active: &'static str,
    /// `SubState`, with the words that systemd uses for services.
    pub sub: &'static str,
}

/// The state of a unit that does not exist.
pub const INACTIVE: SystemdState = SystemdState { active: "inactive", sub: "dead" };

/// Exit code: success; the unit is active.
pub const OK: u8 = 0;
/// Exit code: any other error; the unit has not failed.
pub const FAILURE: u8 = 1;
/// Exit code: the unit is not active.
pub const NOT_ACTIVE: u8 = 3;
/// Exit code of a query: there is no such unit.
pub const NO_SUCH_UNIT: u8 = 4;
/// Exit code of start, stop, restart and reload: there is no such unit.
pub const NOT_INSTALLED: u8 = 5;

/// All exit codes with their meaning.
pub const CODES: &[(u8, &str)] = &[
    (OK, "success, or the answer to an is-... command is yes; static and transient units count as enabled"),
    (FAILURE, "an error, or the answer to is-failed, is-enabled or is-system-running is no"),
    (NOT_ACTIVE, "the unit is not active (is-active, status)"),
    (NO_SUCH_UNIT, "there is no such unit (is-active, is-failed, is-enabled, status)"),
    (NOT_INSTALLED, "there is no such unit (start, stop, restart, reload)"),
];

/// The state of `unit` in systemd's terms.
pub fn systemd_state(unit: &UnitStatus) -> SystemdState {
    let (active, sub) = match unit.state {
        UnitState::Up => ("active", "running"),
        // The service of a timer has no `RemainAfterExit`.
        UnitState::Done if unit.schedule.is_some() => return INACTIVE,
        UnitState::Done => ("active", "exited"),
        UnitState::Waiting | UnitState::Starting => ("activating", "start"),
        UnitState::Backoff => ("activating", "auto-restart"),
        UnitState::Stopping => ("deactivating", stopping_sub_state(unit)),
        UnitState::Stuck | UnitState::Failed => ("failed", "failed"),
        UnitState::Off | UnitState::Skipped => return INACTIVE,
    };
    SystemdState { active, sub }
}

/// The `SubState` of a stopping unit, derived from the reason for its state.
fn stopping_sub_state(unit: &UnitStatus) -> &'static str {
    match unit.reason {
        Some(Reason::StopCommand) => "stop",
        Some(Reason::Killed) => "stop-sigkill",
        Some(Reason::FinishCommand) => "stop-post",
        Some(Reason::FinishKilled) => "final-sigkill",
        _ => "stop-sigterm",
    }
}

/// The exit code of `is-active` for these units; `None` is a unit that does not exist.
pub fn is_active(units: &[Option<&UnitStatus>]) -> u8 {
    query_exit_code(units, &["active"], NOT_ACTIVE)
}

/// The exit code of `is-failed` for these units; `None` is a unit that does not exist.
pub fn is_failed(units: &[Option<&UnitStatus>]) -> u8 {
    query_exit_code(units, &["failed"], FAILURE)
}

/// `OK` if the `ActiveState` of any unit is in `good`, otherwise `else_code`; `NO_SUCH_UNIT` if none of the units
/// exists.
fn query_exit_code(units: &[Option<&UnitStatus>], good: &[&str], else_code: u8) -> u8 {
    let mut known = units.iter().flatten().peekable();
    if known.peek().is_none() {
        return NO_SUCH_UNIT;
    }
    if known.any(|unit| good.contains(&systemd_state(unit).active)) { OK } else { else_code }
}

/// The exit code of `status` for one unit.
pub fn status(unit: &UnitStatus) -> u8 {
    if systemd_state(unit).active == "active" { OK } else { NOT_ACTIVE }
}

/// The state of the node: `stopping`; `degraded` if a unit has failed or its first start fails repeatedly; `starting`
/// until every wanted unit was ready once; otherwise `running`.
pub fn system_state(status: &Status) -> &'static str {
    if status.goal.is_some() {
        "stopping"
    } else if status.units.iter().any(degrades_node) {
        "degraded"
    } else if status.units.iter().any(in_first_start) {
        "starting"
    } else {
        "running"
    }
}

fn degrades_node(unit: &UnitStatus) -> bool {
    let is_unsettled_job = unit.schedule.is_some() && !unit.settled();
    systemd_state(unit).active == "failed" || first_start_fails(unit) || is_unsettled_job
}

/// Whether `unit` is starting or waiting and was never ready. The run of a job is no part of the node's start.
fn in_first_start(unit: &UnitStatus) -> bool {
    systemd_state(unit).active == "activating" && unit.first_ready_us.is_none() && unit.schedule.is_none()
}

/// Whether `unit` had a failed start and was never ready.
fn first_start_fails(unit: &UnitStatus) -> bool {
    in_first_start(unit) && (unit.state == UnitState::Backoff || unit.restarts > 0)
}

/// Whether the node is still starting: a unit is in its first start, or waits for a unit that can still become ready.
pub fn is_starting_up(status: &Status) -> bool {
    // Waiting units that need a unit that cannot become ready.
    let mut blocked: BTreeSet<&str> = BTreeSet::new();
    // Each round adds the units that wait for units found in the round before.
    loop {
        let is_blocked = |need: &String| cannot_be_met(status, need, &blocked);
        let waits = |unit: &&UnitStatus| {
            unit.state == UnitState::Waiting && unit.needs.iter().chain(&unit.binds).any(is_blocked)
        };
        let found: BTreeSet<&str> = status.units.iter().filter(waits).map(|unit| unit.name.as_str()).collect();
        if found.len() == blocked.len() {
            break;
        }
        blocked = found;
    }

    let can_become_ready =
        |unit: &UnitStatus| in_first_start(unit) && !first_start_fails(unit) && !blocked.contains(unit.name.as_str());
    status.goal.is_none() && status.units.iter().any(can_become_ready)
}

/// Whether the dependency `need` names a unit that cannot become ready. `blocked` has the units that wait for one.
fn cannot_be_met(status: &Status, need: &str, blocked: &BTreeSet<&str>) -> bool {
    let is_optional = need.ends_with('?');
    let name = need.trim_suffix('?');
    let Some(unit) = status.units.iter().find(|unit| unit.name == name) else { return false };
    match Health::of(unit.state) {
        Health::Idle => !is_optional,
        Health::Bad => true,
        Health::Good | Health::Changing => first_start_fails(unit) || blocked.contains(name),
    }
}

/// How the last run of a unit's main process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MainExit {
    /// As in waitid(2): 1 exited, 2 killed, 3 dumped core.
    pub code: u8,
    /// The exit status, or the number of the signal.
    pub status: i32,
}

impl MainExit {
    /// The last exit of `unit`; `None` if it has none, or systemd has no term for it.
    pub fn of(unit: &UnitStatus) -> Option<MainExit> {
        match unit.last_exit? {
            ExitReason::Code(code) => Some(MainExit { code: 1, status: code.into() }),
            ExitReason::Signal { signal, core } => Some(MainExit { code: if core { 3 } else { 2 }, status: signal.0 }),
            ExitReason::OutOfMemory => Some(MainExit { code: 2, status: libc::SIGKILL }),
            ExitReason::Lost => None,
        }
    }

    /// `exited`, `killed` or `dumped`.
    pub fn word(self) -> &'static str {
        match self.code {
            1 => "exited",
            3 => "dumped",
            _ => "killed",
        }
    }
}

/// The `Result` of the last start of `unit`: `success` unless it failed.
pub fn result(unit: &UnitStatus) -> &'static str {
    if !matches!(unit.state, UnitState::Backoff | UnitState::Failed | UnitState::Stuck) {
        return "success";
    }
    match (unit.reason, unit.last_exit) {
        _ if unit.state == UnitState::Stuck => "timeout",
        (Some(Reason::StartTimeout), _) => "timeout",
        (Some(Reason::GaveUp), _) => "start-limit-hit",
        (Some(Reason::Watchdog), _) => "watchdog",
        (Some(Reason::ForkFailed), _) => "resources",
        (_, Some(ExitReason::OutOfMemory)) => "oom-kill",
        (_, Some(ExitReason::Signal { core: false, .. })) => "signal",
        (_, Some(ExitReason::Signal { core: true, .. })) => "core-dump",
        _ => "exit-code",
    }
}

/// The suffix of the names of services.
const SERVICE_SUFFIX: &str = ".service";

/// The suffixes of systemd's other types of units, which are not supported here.
const UNSUPPORTED_TYPES: &[&str] =
    &["automount", "device", "mount", "path", "scope", "slice", "socket", "swap", "target", "timer"];

/// The systemd name of the unit `name`: `web.service`.
pub fn unit_id(name: &str) -> String {
    if name.ends_with(SERVICE_SUFFIX) { name.to_owned() } else { format!("{name}{SERVICE_SUFFIX}") }
}

/// The name `typed` without the suffix `.service`.
pub fn strip_service_suffix(typed: &str) -> &str {
    typed.strip_suffix(SERVICE_SUFFIX).filter(|name| !name.is_empty()).unwrap_or(typed)
}

/// The type of unit, such as `timer`, if `typed` has the suffix of an unsupported type.
pub fn unsupported_type(typed: &str) -> Option<&'static str> {
    let (_, end) = typed.rsplit_once('.')?;
    UNSUPPORTED_TYPES.iter().find(|kind| **kind == end).copied()
}

/// Finds the unit with the name `typed`, or with that name without `.service`.
pub fn find_unit<'a>(status: &'a Status, typed: &str) -> Option<&'a UnitStatus> {
    let named = |name: &str| status.units.iter().find(|unit| unit.name == name);
    named(typed).or_else(|| named(strip_service_suffix(typed)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use units::control::{Status, UnitStatus};
    use units::unit::UnitState;

    fn unit(state: &str, why: Option<&str>) -> UnitStatus {
        UnitStatus {
            name: state.into(),
            state: UnitState::named(state).unwrap(),
            why: why.map(str::to_owned),
            ..UnitStatus::default()
        }
    }

    #[test]
    fn an_idle_job_is_inactive_and_its_run_is_no_part_of_the_boot() {
        for (state, active, system) in [
            ("off", "inactive", "running"),
            ("done", "inactive", "running"),
            ("starting", "activating", "running"),
            ("backoff", "activating", "degraded"),
            ("failed", "failed", "degraded"),
        ] {
            let job = UnitStatus { schedule: Some("@daily".into()), ..unit(state, None) };
            let status = Status { units: vec![job.clone()], ..Status::default() };
            assert_eq!(systemd_state(&job).active, active, "{state}");
            assert_eq!(system_state(&status), system, "{state}");
        }
    }

    #[test]
    fn every_state_maps_to_systemd_states_and_codes() {
        let cases = [
            ("up", None, "active", "running", (0, 1, 0)),
            ("done", None, "active", "exited", (0, 1, 0)),
            ("waiting", None, "activating", "start", (3, 1, 3)),
            ("starting", None, "activating", "start", (3, 1, 3)),
            ("backoff", Some(Reason::Exited), "activating", "auto-restart", (3, 1, 3)),
            ("stopping", None, "deactivating", "stop-sigterm", (3, 1, 3)),
            ("stopping", Some(Reason::StopCommand), "deactivating", "stop", (3, 1, 3)),
            ("stopping", Some(Reason::Killed), "deactivating", "stop-sigkill", (3, 1, 3)),
            ("stopping", Some(Reason::FinishCommand), "deactivating", "stop-post", (3, 1, 3)),
            ("stopping", Some(Reason::FinishKilled), "deactivating", "final-sigkill", (3, 1, 3)),
            ("stuck", None, "failed", "failed", (3, 0, 3)),
            ("failed", None, "failed", "failed", (3, 0, 3)),
            ("off", None, "inactive", "dead", (3, 1, 3)),
            ("skipped", None, "inactive", "dead", (3, 1, 3)),
        ];

        for (state, reason, active, sub, codes) in cases {
            let unit = UnitStatus { reason, ..unit(state, None) };
            assert_eq!(systemd_state(&unit), SystemdState { active, sub }, "{state} {reason:?}");
            let some = [Some(&unit)];
            assert_eq!((is_active(&some), is_failed(&some), status(&unit)), codes, "{state}");
        }
    }

    #[test]
    fn is_active_and_is_failed_succeed_if_any_unit_matches() {
        let up = unit("up", None);
        let off = unit("off", None);
        let failed = unit("failed", None);
        assert_eq!(is_active(&[Some(&off), None, Some(&up)]), OK);
        assert_eq!(is_active(&[Some(&off), None]), NOT_ACTIVE);
        assert_eq!(is_active(&[None, None]), NO_SUCH_UNIT);
        assert_eq!(is_failed(&[Some(&up), Some(&failed)]), OK);
        assert_eq!(is_failed(&[Some(&up)]), FAILURE);
        assert_eq!(is_failed(&[None]), NO_SUCH_UNIT);
    }

    #[test]
    fn system_state_follows_the_units() {
        let with = |units: Vec<UnitStatus>| Status { units, ..Status::default() };
        let again = UnitStatus { first_ready_us: Some(1), ..unit("backoff", None) };
        assert_eq!(system_state(&with(vec![unit("up", None), unit("off", None), unit("skipped", None)])), "running");
        assert_eq!(system_state(&with(vec![unit("up", None), unit("waiting", None)])), "starting");
        assert_eq!(system_state(&with(vec![unit("up", None), again])), "running");
        assert_eq!(system_state(&with(vec![unit("waiting", None), unit("failed", None)])), "degraded");
        assert_eq!(system_state(&Status { goal: Some("exit".into()), ..Status::default() }), "stopping");
    }

    #[test]
    fn startup_ends_when_no_unit_can_still_become_ready() {
        let needs = |state: &str, needs: &[&str]| UnitStatus {
            needs: needs.iter().map(|need| (*need).to_owned()).collect(),
            ..unit(state, None)
        };
        let named = |name: &str, unit: UnitStatus| UnitStatus { name: name.into(), ..unit };
        let crashes = || UnitStatus { restarts: 3, ..unit("backoff", None) };
        let back = || UnitStatus { first_ready_us: Some(1), ..crashes() };

        for (units, expected, word) in [
            (vec![unit("up", None), unit("off", None), unit("skipped", None)], false, "running"),
            (vec![unit("up", None), unit("starting", None)], true, "starting"),
            (vec![unit("failed", None), unit("starting", None)], true, "degraded"),
            (vec![unit("up", None), crashes()], false, "degraded"),
            // A chain of units behind one that crashes and was never ready, then behind one that was ready before.
            (vec![crashes(), named("a", needs("waiting", &["backoff"])), needs("waiting", &["a"])], false, "degraded"),
            (vec![back(), named("a", needs("waiting", &["backoff"])), needs("waiting", &["a"])], true, "starting"),
            (vec![unit("skipped", None), needs("waiting", &["skipped?"])], true, "starting"),
            (vec![unit("failed", None), needs("waiting", &["failed?"])], false, "degraded"),
        ] {
            let status = Status { units, ..Status::default() };
            assert_eq!(is_starting_up(&status), expected, "{:?}", status.units);
            assert_eq!(system_state(&status), word, "{:?}", status.units);
        }
    }

    #[test]
    fn last_exit_maps_to_a_result() {
        let end = |code, status| Some(MainExit { code, status });
        for (text, expected, word) in [
            ("exit 0", end(1, 0), "success"),
            ("exit 78", end(1, 78), "exit-code"),
            ("signal TERM", end(2, 15), "signal"),
            ("signal 33", end(2, 33), "signal"),
            ("signal RTMIN+3", end(2, 37), "signal"),
            ("signal SEGV, core dumped", end(3, 11), "core-dump"),
            ("signal KILL, out of memory", end(2, 9), "oom-kill"),
            ("not known", None, "exit-code"),
        ] {
            let state = if text == "exit 0" { "done" } else { "failed" };
            let unit = UnitStatus { last_exit: Some(ExitReason::from_notation(text)), ..unit(state, None) };
            assert_eq!(MainExit::of(&unit), expected, "{text}");
            assert_eq!(result(&unit), word, "{text}");
        }

        for (reason, word) in [
            (Reason::StartTimeout, "timeout"),
            (Reason::GaveUp, "start-limit-hit"),
            (Reason::Watchdog, "watchdog"),
            (Reason::ForkFailed, "resources"),
            (Reason::ExecFailed, "exit-code"),
        ] {
            assert_eq!(result(&UnitStatus { reason: Some(reason), ..unit("backoff", None) }), word, "{reason:?}");
        }
        assert_eq!(result(&unit("stuck", None)), "timeout");
    }

    #[test]
    fn the_reason_decides_whatever_its_text_says() {
        let with =
            |state, reason| UnitStatus { reason: Some(reason), ..unit(state, Some("gave up after a rewording")) };
        assert_eq!(result(&with("backoff", Reason::Watchdog)), "watchdog");
        assert_eq!(result(&with("failed", Reason::Exited)), "exit-code");
        assert_eq!(systemd_state(&with("stopping", Reason::FinishKilled)).sub, "final-sigkill");
    }

    #[test]
    fn names() {
        assert_eq!(unit_id("web"), "web.service");
        assert_eq!(unit_id("web.service"), "web.service");
        assert_eq!(unit_id("a.b"), "a.b.service");

        assert_eq!(strip_service_suffix("web.service"), "web");
        assert_eq!(strip_service_suffix("web"), "web");
        assert_eq!(strip_service_suffix(".service"), ".service");
        assert_eq!(strip_service_suffix("a.timer"), "a.timer");

        assert_eq!(unsupported_type("a.timer"), Some("timer"));
        assert_eq!(unsupported_type("a.b"), None);
        assert_eq!(unsupported_type("a.service"), None);
        assert_eq!(unsupported_type("a"), None);

        let unit = |name: &str| UnitStatus { name: name.into(), ..UnitStatus::default() };
        let status = Status { units: ["a", "a.service", "b"].map(unit).to_vec(), ..Status::default() };
        let find_unit = |typed| super::find_unit(&status, typed).map(|unit| unit.name.as_str());
        assert_eq!(find_unit("a"), Some("a"));
        assert_eq!(find_unit("a.service"), Some("a.service"));
        assert_eq!(find_unit("b.service"), Some("b"));
        assert_eq!(find_unit("c"), None);
    }
}
