//! The *harm*: what a failed release may have broken for good, such as the data of a service. Without this record, the
//! next install would find it broken already, and its trial would not expect it to work. A release with the same fault
//! would then pass, and reach the other machines.
//!
//! Before its trial, an image records the checks that it is expected to keep passing, since it may end in a crash. If
//! the image passes, the record is removed. Otherwise the machine watches each check after the rollback, and forgets
//! those that pass. A service that the owner stops is being repaired: it has neither recovered, nor is it given up.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::checks::{Check, Results, known_checks};
use crate::own_units::OwnUnits;
use crate::unit_checks;
use crate::upgrade::pod_evidence::Expectation;
use crate::upgrade::{Baseline, Version};
use findings::{Finding, Kind};
use units::control::status::UnitStatus;

/// The command by which the owner accepts the harm, so that trials no longer expect those checks.
pub const GIVE_UP: &str = "rm /var/lib/cluster-os/upgrade-harm.json";

/// How long a check must pass to be forgotten. A service with corrupt data may run for a while.
const RECOVERY_TIME: Duration = Duration::from_secs(600);
/// How long a check must fail to be reported. Most fail for a moment after a boot.
const REPORT_DELAY: Duration = Duration::from_secs(30);
/// How long a broken workload must have had no pod to count as given up. For a repair it is scaled to zero, too.
const MAX_WORKLOAD_REPAIR: Duration = Duration::from_secs(86_400);
/// The number of failed checks that the owner is told.
const MAX_NAMED_FAULTS: usize = 4;
const FINDING_KEY: &str = "harm";

/// The checks that later trials expect to pass, whether or not they pass at the install.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Harm {
    /// The release before which the checks have last passed.
    since: Version,
    /// The checks that have not been seen to work since.
    #[serde(deserialize_with = "known_checks")]
    suspects: BTreeSet<Check>,
    /// The suspects that fail now. `fault` describes their failures.
    #[serde(deserialize_with = "known_checks")]
    broken: BTreeSet<Check>,
    fault: String,
    /// The release that was tried last.
    version: Version,
    /// The checks that `version` has failed. Its second try must pass them, even if they have passed meanwhile.
    #[serde(deserialize_with = "known_checks")]
    causes: BTreeSet<Check>,
    /// The container image of the probe, if that ran before the release.
    probe_image: Option<String>,
}

/// One run of the checks that a failed release may have broken, and the units at that time.
#[derive(Clone, Copy, Debug)]
pub struct Look<'a> {
    pub results: &'a Results,
    pub units: &'a [UnitStatus],
    pub own_units: &'a OwnUnits,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Passes,
    Fails,
    /// The owner has stopped its subject.
    Stopped,
    /// It is a broken workload, which has no pod here now.
    Absent,
}

/// For each check, its outcome, and for how long it has had that in this boot.
#[derive(Clone, Debug, Default)]
pub struct Streaks(BTreeMap<Check, (Outcome, Duration)>);

impl Streaks {
    /// Adds an outcome, and returns for how long the check has had it.
    fn add(&mut self, check: &Check, outcome: Outcome, elapsed: Duration) -> Duration {
        let time = match self.0.get(check) {
            Some((last, time)) if *last == outcome => *time + elapsed,
            _ => Duration::ZERO,
        };
        self.0.insert(check.clone(), (outcome, time));
        time
    }
}

impl Harm {
    /// The record for `version`, which may break all of its `baseline`. It replaces `earlier`.
    pub fn possible(version: &Version, baseline: &Baseline, earlier: Option<Harm>) -> Harm {
        let mut harm = earlier.unwrap_or_else(|| Harm {
            since: version.clone(),
            suspects: BTreeSet::new(),
            broken: BTreeSet::new(),
            fault: String::new(),
            version: version.clone(),
            causes: BTreeSet::new(),
            probe_image: None,
        });

        // A volatile suspect stays only if it is known to be broken. An image up to 0.4.0 has not watched the
        // suspects, and these may have begun to fail since for unrelated causes.
        let is_volatile = |check: &Check| check.depends_on_others() || matches!(check, Check::NoErrorBut(_));
        harm.suspects.retain(|check| !is_volatile(check) || harm.broken.contains(check));
        if harm.suspects.is_empty() {
            harm.since = version.clone();
        }
        if harm.version != *version {
            harm.version = version.clone();
            harm.causes.clear();
        }

        // Two checks never become suspects: each install records the signature of its own file, and the channel's
        // server may be off for a long time.
        let lasting = baseline.checks.iter().filter(|check| !matches!(check, Check::Channel | Check::Signature));
        harm.suspects.extend(lasting.cloned());
        if let Some(expectation) = &baseline.kubernetes {
            harm.probe_image.clone_from(&expectation.probe_image);
        }
        harm
    }

    /// Adds the checks that the release has failed.
    pub fn blame(&mut self, failed: impl IntoIterator<Item = Check>) {
        self.causes.extend(failed.into_iter().filter(|check| *check != Check::Signature));
    }

    /// The checks that a trial of `version` must pass.
    pub fn expected(&self, version: &Version) -> BTreeSet<Check> {
        if *version == self.version { &self.suspects | &self.causes } else { self.suspects.clone() }
    }

    /// Adds Kubernetes to the `baseline` of `version`, if that is expected. `implied` is what the configuration implies.
    pub fn expect_kubernetes(
        &self,
        version: &Version,
        baseline: &mut Baseline,
        implied: impl FnOnce() -> Option<Expectation>,
    ) {
        if !self.expected(version).contains(&Check::Kubernetes) {
            return;
        }
        if baseline.kubernetes.is_none() {
            baseline.kubernetes = implied();
        }
        if let Some(expectation) = &mut baseline.kubernetes
            && expectation.probe_image.is_none()
        {
            expectation.probe_image.clone_from(&self.probe_image);
        }
    }

    /// The checks that have yet to work.
    pub fn suspects(&self) -> &BTreeSet<Check> {
        &self.suspects
    }

    /// Takes a `look` at the [suspects](Harm::suspects), `elapsed` after the last one. Returns the release to bar, if
    /// the owner has given up something that it has broken.
    pub fn observe(&mut self, streaks: &mut Streaks, look: Look<'_>, elapsed: Duration) -> Option<Version> {
        let mut has_given_up = self.has_retired_unit(look);
        let stopped = unit_checks::stopped_for_now(look.units);

        let mut faults = BTreeMap::new();
        for check in self.suspects.clone() {
            let is_broken = self.broken.contains(&check);
            let (outcome, fault) = match look.results.0.get(&check) {
                _ if unit_checks::depends_on_any(&check, &stopped) => (Outcome::Stopped, "a unit is stopped"),
                // Only a workload that was seen broken counts, since the drain before the rollback also takes pods away.
                None if is_broken && matches!(check, Check::Workload(_)) => (Outcome::Absent, "a workload has no pod"),
                Some(Err(fault)) => (Outcome::Fails, fault.text.as_str()),
                Some(Ok(())) | None => (Outcome::Passes, ""),
            };
            let time = streaks.add(&check, outcome, elapsed);

            // Such a check is cleared by its first pass: it is costly to repeat, or a later outage of another computer
            // would be blamed on the release.
            let needs_one_pass = check.is_costly() || check.depends_on_others();
            match outcome {
                Outcome::Absent if time >= MAX_WORKLOAD_REPAIR => {
                    has_given_up = true;
                    self.suspects.remove(&check);
                }
                Outcome::Fails | Outcome::Stopped | Outcome::Absent if is_broken => _ = faults.insert(check, fault),
                Outcome::Fails if time >= REPORT_DELAY => _ = faults.insert(check, fault),
                Outcome::Passes if time >= RECOVERY_TIME || needs_one_pass => _ = self.suspects.remove(&check),
                _ => {}
            }
        }

        // The texts are replaced only when the set of broken checks changes: a text may change at each poll, and each
        // change is written to the disk.
        if faults.keys().ne(&self.broken) {
            self.fault = Vec::from_iter(faults.values().copied().take(MAX_NAMED_FAULTS)).join(", and ");
            self.broken = faults.into_keys().collect();
        }
        has_given_up.then(|| self.since.clone())
    }

    /// Before an install, forgets the checks that have no result, because the owner has turned their subjects off for
    /// good. Returns the release to bar, as [`Harm::observe`] does.
    pub fn forget_excused(&mut self, look: Look<'_>) -> Option<Version> {
        let has_given_up = self.has_retired_unit(look);
        let stopped = unit_checks::stopped_for_now(look.units);

        for checks in [&mut self.suspects, &mut self.broken, &mut self.causes] {
            checks.retain(|check| look.results.0.contains_key(check) || unit_checks::depends_on_any(check, &stopped));
        }
        has_given_up.then(|| self.since.clone())
    }

    /// Whether something still fails.
    fn is_lasting(&self) -> bool {
        !self.broken.is_empty()
    }

    /// The release to bar if the owner accepts the harm now. A second trial of that release would not expect the
    /// broken checks to pass. So the release would pass, and the next machine would get it.
    pub fn culprit(&self) -> Option<&Version> {
        self.is_lasting().then_some(&self.since)
    }

    /// Whether the owner has removed or disabled a unit that has failed.
    fn has_retired_unit(&self, look: Look<'_>) -> bool {
        self.suspects.iter().any(|check| {
            let Check::Unit(name) = check else { return false };
            let is_cause = self.version == self.since && self.causes.contains(check);
            (self.broken.contains(check) || is_cause) && unit_checks::is_retired(name, look.units, look.own_units)
        })
    }

    /// Tells the owner what still fails.
    pub fn finding(&self) -> Option<Finding> {
        if !self.is_lasting() {
            return None;
        }
        let text = format!("what worked before {} still fails: {}", self.since, self.fault);
        let remedy = format!(
            "no release passes here, and the other machines wait, until you repair that, or give it up with '{GIVE_UP}'"
        );
        Some(Finding::warning(Kind::Upgrade, FINDING_KEY, text, remedy))
    }

    /// Why a trial expects a check that has failed at its install.
    pub(crate) fn explanation(&self) -> String {
        format!("that worked before {}, and is expected until you type '{GIVE_UP}'", self.since)
    }
}

/// Whether `finding` comes from [`Harm::finding`].
pub(crate) fn is_finding(finding: &Finding) -> bool {
    finding.kind == Kind::Upgrade && finding.key == FINDING_KEY
}

#[cfg(test)]
mod tests {
    use super::{Baseline, Check, Duration, Expectation, Finding, Harm, Kind, Look, OwnUnits, Results, Streaks};
    use super::{UnitStatus, Version};
    use units::unit::{Reason, UnitState};

    const MINUTE: Duration = Duration::from_secs(60);

    fn version(number: u32) -> Version {
        number.to_string().parse().unwrap()
    }

    fn unit(name: &str) -> Check {
        Check::Unit(name.to_owned())
    }

    /// What is left after the release 2, before which `web` and `db` have worked.
    fn after_failure() -> Harm {
        Harm::possible(&version(2), &Baseline::new("2".to_owned(), [unit("web"), unit("db")].into(), 1), None)
    }

    fn web(state: UnitState, reason: Option<Reason>) -> UnitStatus {
        UnitStatus { name: "web".to_owned(), state, reason, ..UnitStatus::default() }
    }

    fn failure() -> Finding {
        Finding::warning(Kind::Unit, "web", "web fails", "")
    }

    /// Observes once a minute. `db` always works.
    fn watch(harm: &mut Harm, minutes: u32, web_works: impl Fn(u32) -> bool) {
        let mut streaks = Streaks::default();
        let units = [web(UnitState::Up, None)];
        for minute in 0..minutes {
            let web = if web_works(minute) { Ok(()) } else { Err(failure()) };
            let results = Results([(unit("web"), web), (unit("db"), Ok(()))].into());
            let look = Look { results: &results, units: &units, own_units: &OwnUnits::default() };
            assert_eq!(harm.observe(&mut streaks, look, MINUTE), None);
        }
    }

    #[test]
    fn what_stays_broken_is_named_and_expected_of_each_release_until_it_works() {
        let mut harm = after_failure();
        watch(&mut harm, 60, |minute| minute % 10 < 5);
        assert_eq!(harm.finding().unwrap().text, "what worked before 2 still fails: web fails");
        assert_eq!(harm.expected(&version(3)), [unit("web")].into());

        let mut harm = Harm::possible(&version(3), &Baseline::default(), Some(harm));
        assert_eq!(harm.finding().unwrap().text, "what worked before 2 still fails: web fails");

        watch(&mut harm, 11, |_| true);
        assert_eq!(harm.finding(), None);
        assert_eq!(harm.expected(&version(4)), [].into());
    }

    #[test]
    fn only_the_second_try_must_pass_a_failed_check_that_has_worked_since() {
        let mut harm = after_failure();
        harm.blame([unit("web")]);
        watch(&mut harm, 11, |_| true);

        assert_eq!(harm.expected(&version(2)), [unit("web")].into());
        assert_eq!(harm.expected(&version(3)), [].into());
    }

    #[test]
    fn a_unit_that_the_owner_removes_or_disables_bars_its_release_and_is_forgotten() {
        let own_units = OwnUnits::parse(["unit.web.enabled = false"]);
        for units in [vec![], vec![web(UnitState::Off, Some(Reason::Disabled))]] {
            let mut harm = after_failure();
            harm.blame([unit("web")]);
            watch(&mut harm, 11, |_| false);
            let look = Look { results: &Results::default(), units: &units, own_units: &own_units };

            assert_eq!(harm.clone().observe(&mut Streaks::default(), look, MINUTE), Some(version(2)));
            assert_eq!(harm.forget_excused(look), Some(version(2)));
            assert_eq!(harm.finding(), None);
            assert_eq!(harm.expected(&version(2)), [].into());
        }
    }

    #[test]
    fn a_stopped_unit_has_neither_recovered_nor_is_it_given_up() {
        let mut harm = after_failure();
        harm.blame([unit("web")]);
        watch(&mut harm, 11, |_| false);
        let before = harm.clone();
        let units = [web(UnitState::Off, Some(Reason::Idle))];
        let look = Look { results: &Results::default(), units: &units, own_units: &OwnUnits::default() };

        let mut streaks = Streaks::default();
        for _ in 0..3 {
            assert_eq!(harm.observe(&mut streaks, look, 24 * 60 * MINUTE), None);
        }
        assert_eq!(harm.forget_excused(look), None);
        assert_eq!(harm, before);
    }

    #[test]
    fn a_workload_without_pods_is_given_up_only_after_a_day() {
        let workload = Check::Workload("db".to_owned());
        let mut harm = Harm::possible(&version(2), &Baseline::new("2".to_owned(), [workload.clone()].into(), 1), None);
        let mut streaks = Streaks::default();
        let mut observe = |results: &Results, hours: u32| {
            let look = Look { results, units: &[], own_units: &OwnUnits::default() };
            let culprit = harm.observe(&mut streaks, look, hours * 60 * MINUTE);
            (culprit, harm.finding().is_some())
        };
        let failing = Results([(workload, Err(failure()))].into());
        observe(&failing, 1);
        assert_eq!(observe(&failing, 1), (None, true));

        assert_eq!(observe(&Results::default(), 1), (None, true));
        assert_eq!(observe(&Results::default(), 23), (None, true));
        assert_eq!(observe(&Results::default(), 1), (Some(version(2)), false));
    }

    #[test]
    fn a_kubernetes_that_has_stayed_broken_is_expected_with_its_probe() {
        let kubernetes = Some(Expectation { probe_image: Some("pause".to_owned()), ..Expectation::default() });
        let before = Baseline { kubernetes, ..Baseline::new("2".to_owned(), [Check::Kubernetes].into(), 1) };
        let mut next = Baseline::unknown("3".to_owned());
        Harm::possible(&version(2), &before, None)
            .expect_kubernetes(&version(3), &mut next, || Some(Expectation::default()));

        assert_eq!(next.kubernetes, before.kubernetes);
    }
}
