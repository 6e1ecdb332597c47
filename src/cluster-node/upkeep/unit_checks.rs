//! The [checks](crate::checks) of PID 1's units. The owner's units must run, unless the owner has stopped them. The
//! image's units must not fail, and the image may drop, disable or skip them.

use std::collections::BTreeSet;

use crate::checks::{Check, Results};
use crate::own_units::OwnUnits;
use findings::{Finding, Findings, Kind, Severity};
use units::control::status::UnitStatus;
use units::unit::Reason;
use units::unit::UnitState::{self, Backoff, Done, Off, Skipped, Up, Waiting};

/// The unit that runs the trial of an image.
const TRIAL_UNIT: &str = "upgrade";
/// The unit that runs the soak. A rollout would wait for ever at a machine without it, so an image must keep it.
pub(crate) const SOAK_UNIT: &str = "upgrade-soak";

/// The checks of the `units`, given the node's findings. A job is checked only if it is the owner's: it must be able
/// to run.
pub fn results(units: &[UnitStatus], findings: &Findings, own: &OwnUnits) -> Results {
    let stopped = stopped_by_owner(units, own);
    let unused = with_dependents(units, |unit| unit.off() || unit.state == Skipped);
    // Two kinds of unit are not checked now. Those that wait for the end of the trial are judged by the soak. Those
    // that wait for k3s depend on a unit that has its own check.
    let after_trial = with_dependents(units, |unit| unit.name == TRIAL_UNIT);
    let after_k3s = with_dependents(units, |unit| unit.name == "k3s" && !matches!(unit.state, Off | Skipped));

    let mut results = Results::default();
    for unit in units {
        let name = unit.name.as_str();
        let is_postponed = after_trial.contains(name) || (after_k3s.contains(name) && name != "k3s");
        let is_needed = own.has(name) || name == SOAK_UNIT;
        let may_be_absent =
            if is_needed { unit.state == Skipped && may_skip(name, own) } else { unused.contains(name) };

        if stopped.contains(name) || is_postponed || may_be_absent {
            continue;
        }

        let result = match unit.schedule {
            // A unit without a schedule must run. A job must only have all its requirements.
            None => check_running(unit, findings),
            Some(_) if !own.has(name) || requirements(unit).any(|other| stopped.contains(other)) => continue,
            Some(_) => match requirements(unit).find(|other| unused.contains(other)) {
                Some(requirement) => Err(blocked(name, requirement)),
                None => Ok(()),
            },
        };
        results.0.insert(Check::Unit(unit.name.clone()), result);
    }
    results
}

/// The units that the owner has stopped or disabled, and those that wait for them.
pub fn stopped_by_owner<'a>(units: &'a [UnitStatus], own: &OwnUnits) -> BTreeSet<&'a str> {
    let is_disabled_by_image = |unit: &UnitStatus| unit.reason == Some(Reason::Disabled) && !own.disables(&unit.name);
    with_dependents(units, |unit| unit.off() && !is_disabled_by_image(unit))
}

/// The units that the owner has stopped, as for a repair, and those that wait for them. The next boot starts them.
pub(crate) fn stopped_for_now(units: &[UnitStatus]) -> BTreeSet<&str> {
    with_dependents(units, |unit| unit.off() && unit.reason != Some(Reason::Disabled))
}

/// Whether the owner has removed the unit `name`, or has disabled it or a unit that it waits for.
pub(crate) fn is_retired(name: &str, units: &[UnitStatus], own: &OwnUnits) -> bool {
    let is_removed = units.iter().all(|unit| unit.name != name);
    is_removed || with_dependents(units, |unit| unit.off() && own.disables(&unit.name)).contains(name)
}

/// Takes the failures out of `results` that follow from the owner's edit of the units `edited`.
pub fn excuse_edits(results: &mut Results, units: &[UnitStatus], edited: &BTreeSet<&str>) {
    let affected = with_dependents(units, |unit| edited.contains(&*unit.name));
    results.0.retain(|check, result| result.is_ok() || !depends_on_any(check, &affected));
}

/// Whether `check` needs one of `units` to pass.
pub(crate) fn depends_on_any(check: &Check, units: &BTreeSet<&str>) -> bool {
    match check {
        Check::Unit(name) => units.contains(name.as_str()),
        Check::Login => units.contains("ssh"),
        other => other.needs_kubernetes() && units.contains("k3s"),
    }
}

/// The failure of a unit that the table lacks.
pub(crate) fn vanished(name: &str) -> Finding {
    Finding::warning(Kind::Unit, name, format!("the unit {name} has vanished"), "see 'initctl check'")
}

fn blocked(job: &str, requirement: &str) -> Finding {
    let text = format!("the job {job} cannot run: it needs {requirement}, which does not start");
    Finding::warning(Kind::Job, job, text, format!("see 'initctl status {requirement}'"))
}

/// A unit's state, as the end of "the unit X is".
pub fn describe(state: UnitState) -> &'static str {
    if state == Backoff { "waiting for its restart" } else { state.word() }
}

/// Whether a needed unit may be skipped. A oneshot may have done its work for good. SSH and k3s are turned on and off
/// by the settings, and have checks of their own.
fn may_skip(name: &str, own: &OwnUnits) -> bool {
    own.is_oneshot(name) || name == "ssh" || name.starts_with("k3s")
}

#[expect(clippy::result_large_err, reason = "a result is stored in a map, and not passed up through calls")]
fn check_running(unit: &UnitStatus, findings: &Findings) -> Result<(), Finding> {
    let name = &unit.name;
    if let Some(finding) = findings.iter().find(|it| it.kind == Kind::Unit && it.key == *name) {
        return Err(finding.clone());
    }

    let (severity, text) = match unit.state {
        Up | Done => return Ok(()),
        // Only a note: the fault is in the unit that this one waits for.
        Waiting => (Severity::Note, format!("the unit {name} is {}", unit.why.as_deref().unwrap_or("waiting"))),
        // The cause comes from the history: the unit's present text has a countdown, and a trial would store each new
        // text.
        Backoff => (Severity::Warning, state_text(unit, unit.history.last().and_then(|entry| entry.why.as_deref()))),
        _ => (Severity::Warning, state_text(unit, unit.why.as_deref())),
    };
    Err(Finding::new(severity, Kind::Unit, name, text, format!("see 'initctl logs {name}'")))
}

fn state_text(unit: &UnitStatus, why: Option<&str>) -> String {
    let why = why.map(|why| format!(": {why}")).unwrap_or_default();
    format!("the unit {} is {}{why}", unit.name, describe(unit.state))
}

/// The units for which `is_cause` holds, and those that wait for them, directly or not.
fn with_dependents(units: &[UnitStatus], is_cause: impl Fn(&UnitStatus) -> bool) -> BTreeSet<&str> {
    let mut pending = Vec::from_iter(units.iter().filter(|unit| is_cause(unit)));
    let mut found = BTreeSet::from_iter(pending.iter().map(|unit| unit.name.as_str()));

    while let Some(blocker) = pending.pop() {
        for unit in units.iter().filter(|unit| waits_for(unit, blocker)) {
            if found.insert(&unit.name) {
                pending.push(unit);
            }
        }
    }
    found
}

/// The units that `unit` needs or binds. The name of an optional one ends in `?`.
fn requirements(unit: &UnitStatus) -> impl Iterator<Item = &str> {
    unit.needs.iter().chain(&unit.binds).map(String::as_str)
}

/// Whether `unit` is waiting because of `blocker`. A blocker that is off or skipped holds back only the units that
/// require it.
fn waits_for(unit: &UnitStatus, blocker: &UnitStatus) -> bool {
    if unit.state != Waiting {
        return false;
    }

    let mut all = requirements(unit).chain(unit.wants.iter().map(String::as_str));
    match blocker.state {
        Up | Done => false,
        Off | Skipped => requirements(unit).any(|name| name == blocker.name),
        _ => all.any(|name| name.trim_end_matches('?') == blocker.name),
    }
}

#[cfg(test)]
mod tests {
    use super::{Check, Findings, OwnUnits, Reason, UnitState, UnitStatus, excuse_edits, results};
    use UnitState::{Failed, Off, Skipped, Starting, Up, Waiting};

    const OWN: &str = "unit.web.exec = ['web']\nunit.setup = {type = 'oneshot', exec = ['setup']}";

    fn unit(name: &str, state: UnitState) -> UnitStatus {
        UnitStatus { name: name.to_owned(), state, ..UnitStatus::default() }
    }

    fn off(name: &str, reason: Reason) -> UnitStatus {
        UnitStatus { reason: Some(reason), ..unit(name, Off) }
    }

    fn waiting(name: &str, needed: &str) -> UnitStatus {
        UnitStatus { needs: vec![needed.to_owned()], ..unit(name, Waiting) }
    }

    /// The units that fail their check, if the owner has these `files`.
    fn failed(files: &[&str], units: &[UnitStatus]) -> Vec<String> {
        let own = OwnUnits::parse(files);
        let mut results = results(units, &Findings::default(), &own);
        excuse_edits(&mut results, units, &own.edited_since(&OwnUnits::parse([OWN])));

        let has_failed = |name: &String| results.0.get(&Check::Unit(name.clone())).is_some_and(Result::is_err);
        units.iter().map(|unit| unit.name.clone()).filter(has_failed).collect()
    }

    #[test]
    fn the_image_may_turn_off_its_own_units_but_not_the_owners() {
        for cause in [off("storage", Reason::Disabled), unit("storage", Skipped)] {
            assert_eq!(failed(&[OWN], &[cause, waiting("screen", "storage"), waiting("web", "screen")]), ["web"]);
        }
        assert_eq!(failed(&[OWN], &[off("web", Reason::Disabled)]), ["web"]);
        assert_eq!(failed(&[OWN], &[off("upgrade-soak", Reason::Disabled)]), ["upgrade-soak"]);
        assert_eq!(failed(&[OWN], &[unit("web", Skipped), unit("setup", Skipped)]), ["web"]);
        assert_eq!(failed(&[OWN], &[unit("storage", Failed), unit("web", Up)]), ["storage"]);
    }

    #[test]
    fn a_unit_that_the_owner_has_stopped_or_edited_is_excused_with_its_dependents() {
        let web = || waiting("web", "storage");
        let none = [""; 0];

        assert_eq!(failed(&[OWN], &[off("storage", Reason::Idle), web()]), none);
        assert_eq!(failed(&[OWN, "unit.storage.enabled = false"], &[off("storage", Reason::Disabled), web()]), none);
        assert_eq!(failed(&[OWN, "unit.storage.exec = ['typo']"], &[unit("storage", Failed), web()]), none);
        assert_eq!(failed(&[OWN, "unit.storage.nice = 1"], &[unit("storage", Up), unit("web", Failed)]), ["web"]);
    }

    #[test]
    fn the_owners_job_fails_only_if_the_image_turns_off_what_it_needs() {
        let job = |state| UnitStatus { schedule: Some("@daily".to_owned()), state, ..waiting("setup", "storage") };

        assert_eq!(failed(&[OWN], &[off("storage", Reason::Disabled), job(Off)]), ["setup"]);
        assert_eq!(failed(&[OWN], &[off("storage", Reason::Idle), job(Off)]), [""; 0]);
        assert_eq!(failed(&[OWN], &[unit("storage", Up), job(Failed)]), [""; 0]);
    }

    #[test]
    fn what_waits_for_the_trial_or_for_k3s_is_judged_later() {
        let held = [unit("upgrade", Starting), waiting("k3s-pods", "upgrade"), waiting("k3s", "k3s-pods")];

        assert_eq!(failed(&[OWN], &held), [""; 0]);
        assert_eq!(failed(&[OWN], &[unit("k3s", Starting), waiting("web", "k3s")]), ["k3s"]);
    }
}
