//! The *harm*: what a failed release may have broken for good, such as the data of a service. Without this record, the
//! next install would find it broken already, and its trial would not expect it to work. A release with the same fault
//! would then pass, and reach the other machines.
//!
//! Before its trial, an image records the checks that it is expected to keep passing, since it may end in a crash. If
//! the image passes, the record is removed. Otherwise the machine watches each check after the rollback, and forgets
//! those that pass.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::checks::{Check, Results, known_checks};
use crate::upgrade::pod_evidence::Expectation;
use crate::upgrade::{Baseline, Version};
use findings::{Finding, Kind};

/// The command by which the owner accepts the harm, so that trials no longer expect those checks.
pub const GIVE_UP: &str = "rm /var/lib/cluster-os/upgrade-harm.json";

/// How long a check must pass to be forgotten. A service with corrupt data may run for a while.
const RECOVERY_TIME: Duration = Duration::from_secs(600);
/// How long a check must fail to be reported. Most fail for a moment after a boot.
const REPORT_DELAY: Duration = Duration::from_secs(30);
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

/// For each check, whether it passes, and for how long it has had that result in this boot.
#[derive(Clone, Debug, Default)]
pub struct Streaks(BTreeMap<Check, (bool, Duration)>);

impl Streaks {
    /// Adds a result, and returns for how long the check has had it.
    fn add(&mut self, check: &Check, passes: bool, elapsed: Duration) -> Duration {
        let time = match self.0.get(check) {
            Some((has_passed, time)) if *has_passed == passes => *time + elapsed,
            _ => Duration::ZERO,
        };
        self.0.insert(check.clone(), (passes, time));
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

    /// Takes the `results` of the [suspects](Harm::suspects), `elapsed` after the last ones.
    pub fn observe(&mut self, streaks: &mut Streaks, results: &Results, elapsed: Duration) {
        let mut faults = BTreeMap::new();
        for check in self.suspects.clone() {
            let fault = results.0.get(&check).and_then(|result| result.as_ref().err());
            let time = streaks.add(&check, fault.is_none(), elapsed);
            // Such a check is cleared by its first pass: it is costly to repeat, or a later outage of another computer
            // would be blamed on the release.
            let needs_one_pass = check.is_costly() || check.depends_on_others();
            match fault {
                Some(fault) if time >= REPORT_DELAY || self.broken.contains(&check) => {
                    faults.insert(check, fault.text.as_str());
                }
                None if time >= RECOVERY_TIME || needs_one_pass => {
                    self.suspects.remove(&check);
                }
                _ => {}
            }
        }

        // The texts are replaced only when the set of broken checks changes: a text may change at each poll, and each
        // change is written to the disk.
        if faults.keys().ne(&self.broken) {
            self.fault = Vec::from_iter(faults.values().copied().take(MAX_NAMED_FAULTS)).join(", and ");
            self.broken = faults.into_keys().collect();
        }
    }

    /// Forgets the checks that have none of these `results`: the owner has turned their subjects off.
    pub fn forget_excused(&mut self, results: &Results) {
        for checks in [&mut self.suspects, &mut self.broken, &mut self.causes] {
            checks.retain(|check| results.0.contains_key(check));
        }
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

    /// Like [`Harm::culprit`], if the owner has removed what fails: a unit that `is_turned_off`, or a workload without
    /// `results`.
    pub fn culprit_by(&self, results: &Results, is_turned_off: impl Fn(&str) -> bool) -> Option<&Version> {
        let has_given_up = self.suspects.iter().any(|check| self.is_given_up(check, results, &is_turned_off));
        has_given_up.then_some(&self.since)
    }

    /// Whether `check` has failed, and the owner has removed its unit or workload.
    fn is_given_up(&self, check: &Check, results: &Results, is_turned_off: impl Fn(&str) -> bool) -> bool {
        match check {
            Check::Unit(name) => {
                let is_cause = self.version == self.since && self.causes.contains(check);
                (self.broken.contains(check) || is_cause) && is_turned_off(name)
            }
            // Only a workload that was seen broken counts, since the drain before the rollback also takes pods away.
            Check::Workload(_) => self.broken.contains(check) && !results.0.contains_key(check),
            _ => false,
        }
    }

    /// Tells the owner what still fails.
    pub fn finding(&self) -> Option<Finding> {
        if !self.is_lasting() {
            return None;
        }
        let text = format!("what worked before {} still fails: {}", self.since, self.fault);
        let remedy = format!("no release passes on this machine until you repair that, or give it up with '{GIVE_UP}'");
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
    use super::{Baseline, Check, Duration, Expectation, Finding, Harm, Kind, Results, Streaks, Version};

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

    /// Observes once a minute. `db` always works.
    fn watch(harm: &mut Harm, minutes: u32, web_works: impl Fn(u32) -> bool) {
        let mut streaks = Streaks::default();
        for minute in 0..minutes {
            let web =
                if web_works(minute) { Ok(()) } else { Err(Finding::warning(Kind::Unit, "web", "web fails", "")) };
            harm.observe(&mut streaks, &Results([(unit("web"), web), (unit("db"), Ok(()))].into()), MINUTE);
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
    fn what_the_owner_has_turned_off_bars_its_release_and_is_forgotten() {
        let mut harm = after_failure();
        harm.blame([unit("web")]);
        watch(&mut harm, 11, |_| false);
        assert_eq!(harm.culprit_by(&Results::default(), |name| name == "db"), None);
        assert_eq!(harm.culprit_by(&Results::default(), |name| name == "web"), Some(&version(2)));
        harm.forget_excused(&Results::default());

        assert_eq!(harm.finding(), None);
        assert_eq!(harm.expected(&version(2)), [].into());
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
