//! Decides what the unit `upgrade` does after a boot: it marks the image of a trial boot good once that is healthy, or
//! reboots, which uses up a boot attempt. After the last attempt the boot loader rolls back.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::checks::{Check, Results};
use crate::judge::{self, Judge, K3S_STEADY_TIME, Sight};
use crate::unit_checks;
use crate::upgrade::boot_entry::is_on_trial;
use crate::upgrade::harm::Harm;
use crate::upgrade::pod_evidence::{Expectation, Observation, Verdict};
use crate::upgrade::{Baseline, BootEntry, Signatures, UpgradeStatus, Version};
use base::Time;
use findings::{Finding, Severity};
use units::control::status::UnitStatus;

/// Time limit for a trial boot to become healthy, unless the unit table sets another.
pub const DEFAULT_TRIAL_TIMEOUT: Duration = Duration::from_secs(600);

/// How long all checks must pass on a machine without Kubernetes.
const STEADY_TIME: Duration = Duration::from_secs(4);

/// The number of failed checks that the owner is told.
const MAX_NAMED_FAILURES: usize = 4;

/// While the other servers are off, as after a power cut, a trial waits for this many times its timeout.
const TIMEOUTS_WITHOUT_SERVERS: u32 = 6;

#[derive(Clone, Debug)]
pub struct BootFacts {
    pub running: Version,
    pub entries: Vec<BootEntry>,
    /// The baseline that an earlier boot has stored, of any version.
    pub baseline: Option<Baseline>,
    /// Whether the machine runs without its data partition.
    pub is_in_memory: bool,
    /// Whether the boot loader has seen these entries: it is on their disk, and this boot has installed no image.
    pub has_loader_seen: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Boot {
    /// The image is marked good.
    Ordinary(UpgradeStatus),
    /// The image is on trial, but the disk cannot be written. `/init` rolls such a boot back, unless systemd-boot could
    /// not count the attempt. A reboot would then only boot the same image again.
    Uncounted,
    Trial(Box<Trial>),
}

/// The health of the machine at one poll.
#[derive(Clone, Debug, Default)]
pub struct Health {
    /// The results of [`Trial::checks`].
    pub checks: Results,
    /// Kubernetes, if the trial has an [expectation](Trial::expectation) and k3s is enabled.
    pub kubernetes: Option<Observation>,
}

/// A step of a trial boot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrialAction {
    /// Stores the baseline with its latest problem, so that the old image can report that even after a crash.
    StoreBaseline(Box<Baseline>),
    /// Marks the image good, and ends the trial.
    MarkGood,
    /// Reboots because of this problem, and ends the trial.
    Reboot(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trial {
    baseline: Baseline,
    /// The checks that are expected only because a failed release has broken them. `explanation` tells the owner so.
    inherited: BTreeSet<Check>,
    explanation: String,
    /// The units that the image must have, and that no poll has shown.
    unseen_units: BTreeSet<String>,
    timeout: Duration,
    /// Its times count from the start of the trial. The deadline moves while the trial waits for others.
    judge: Judge,
    problem: Option<String>,
    runs_k3s: bool,
    has_units_up: bool,
    lacks_servers: bool,
    /// The last time at which etcd had no server to spare.
    lacked_spare: Option<Duration>,
}

impl BootFacts {
    /// Classifies the boot. A trial has `timeout` to become healthy.
    pub fn classify(self, timeout: Duration) -> Boot {
        if !is_on_trial(&self.entries, &self.running) {
            if self.has_loader_seen
                && let Some(skipped) = UpgradeStatus::skipped(&self.entries, &self.running)
            {
                return Boot::Ordinary(skipped);
            }
            return Boot::Ordinary(UpgradeStatus::of(&self.entries, &self.running, self.baseline.as_ref()));
        }
        if self.is_in_memory {
            return Boot::Uncounted;
        }

        let baseline = Baseline::for_trial(self.baseline, &self.running);
        Boot::Trial(Box::new(Trial {
            // No units are required in a rollback, since the previous image may lack some.
            unseen_units: if baseline.is_of_upgrade() { baseline.required_units() } else { BTreeSet::new() },
            baseline,
            inherited: BTreeSet::new(),
            explanation: String::new(),
            timeout,
            judge: Judge::until(Time::ZERO + timeout),
            problem: None,
            runs_k3s: false,
            has_units_up: false,
            lacks_servers: false,
            lacked_spare: None,
        }))
    }
}

impl Trial {
    /// Makes the trial check Kubernetes, too. The caller has checked [`Expectation::allows_trial`].
    pub fn include_kubernetes(&mut self) {
        self.runs_k3s = true;
    }

    /// What must work in Kubernetes before the image is marked good.
    pub fn expectation(&self) -> Option<&Expectation> {
        if self.runs_k3s { self.baseline.kubernetes.as_ref() } else { None }
    }

    /// Also expects what a failed release has broken. Returns the record of what the image `running` may break.
    pub fn inherit(&mut self, running: &Version, harm: Option<Harm>) -> Option<Harm> {
        if !self.baseline.is_of_upgrade() {
            return None;
        }
        let harm = Harm::possible(running, &self.baseline, harm);
        self.inherited = &harm.expected(running) - &self.baseline.expected();
        self.explanation = harm.explanation();
        Some(harm)
    }

    /// Adds a failure for each required unit that this boot has never had. A unit that it has had, and lacks now, was
    /// removed by the owner.
    pub fn add_vanished(&mut self, results: &mut Results, units: &[UnitStatus]) {
        self.unseen_units.retain(|name| units.iter().all(|unit| unit.name != *name));
        for name in &self.unseen_units {
            results.0.entry(Check::Unit(name.clone())).or_insert(Err(unit_checks::vanished(name)));
        }
    }

    pub fn baseline(&self) -> &Baseline {
        &self.baseline
    }

    /// What [`Check::Signature`] verifies.
    pub fn signatures(&self) -> Option<&Signatures> {
        self.baseline.signatures.as_ref()
    }

    /// The checks that must pass. The [expectation](Trial::expectation) includes [`Check::Kubernetes`].
    pub fn checks(&self) -> BTreeSet<Check> {
        let mut checks = &self.baseline.expected() | &self.inherited;
        checks.remove(&Check::Kubernetes);
        if self.expectation().is_none() {
            checks.retain(|check| !check.needs_kubernetes());
        }
        checks
    }

    /// Expects only the basic units from now on, at the owner's request.
    pub fn waive(&mut self) {
        self.baseline.checks.clear();
        self.inherited.clear();
        self.unseen_units.clear();
        self.baseline.kubernetes = None;
    }

    /// What has failed in the last poll.
    pub fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// Handles a poll, `elapsed` after the trial began.
    pub fn poll(&mut self, elapsed: Duration, health: &Health) -> Vec<TrialAction> {
        let before = self.baseline.clone();
        let must_stay = self.awaits_spare(elapsed, health.kubernetes.as_ref());
        let end = match self.judge(elapsed, health) {
            Some(TrialAction::Reboot(_)) if must_stay => None,
            end => end,
        };

        let mut actions = Vec::new();
        if self.baseline != before {
            actions.push(TrialAction::StoreBaseline(Box::new(self.baseline.clone())));
        }
        actions.extend(end);
        actions
    }

    /// Whether a reboot has to wait, because a server has failed since the install and etcd now needs this one.
    fn awaits_spare(&mut self, elapsed: Duration, observation: Option<&Observation>) -> bool {
        let quorum = match self.expectation() {
            Some(before) if before.server_program.is_some() && before.servers > 2 => before.servers / 2 + 1,
            _ => return false,
        };
        let Some(Observation::Enabled { servers, pods }) = observation else { return false };
        if *servers <= quorum {
            self.lacked_spare = Some(elapsed);
        }

        // The wait lasts for half a timeout after the server is back, because gossip shows a server before its etcd is
        // up.
        let lacks_spare = self.lacked_spare.is_some_and(|last| elapsed < last + self.timeout / 2);
        let is_cluster_working = *servers >= quorum && pods.is_ok();
        lacks_spare && is_cluster_working && elapsed < self.timeout * TIMEOUTS_WITHOUT_SERVERS
    }

    /// Returns the action that ends the trial, if it is time for one.
    fn judge(&mut self, elapsed: Duration, health: &Health) -> Option<TrialAction> {
        let now = Time::ZERO + elapsed;
        let expected = self.checks();
        let (of_kubernetes, others) = health.checks.regressions(&expected).partition(|it| it.0.needs_kubernetes());
        let failure = describe(others).or_else(|| self.assess_kubernetes(now, health, of_kubernetes));

        let sight = if failure.is_some() { Sight::Broken } else { Sight::Working };
        let steady = if self.expectation().is_some() { K3S_STEADY_TIME.min(self.timeout / 4) } else { STEADY_TIME };
        let verdict = self.judge.look(now, sight, steady);
        match failure {
            Some((check, problem)) => self.fail(check, problem, verdict == judge::Verdict::Failed),
            None => self.pass(verdict == judge::Verdict::Passed),
        }
    }

    /// What does not work in Kubernetes. The timeout for Kubernetes begins when the other checks pass, and enough
    /// servers are on.
    fn assess_kubernetes(
        &mut self,
        now: Time,
        health: &Health,
        failures: Vec<(&Check, &Finding)>,
    ) -> Option<(Check, String)> {
        let verdict = self.expectation()?.assess(health.kubernetes.as_ref());
        self.lacks_servers = verdict == Verdict::Unknown;
        if !self.has_units_up || self.lacks_servers {
            self.judge.deadline = now + self.timeout;
        }
        self.has_units_up = true;

        match verdict {
            Verdict::Unknown => {
                if now.since(Time::ZERO) >= self.timeout * TIMEOUTS_WITHOUT_SERVERS {
                    self.judge.deadline = now;
                }
                Some((Check::Kubernetes, "it waited for the servers of k3s".to_owned()))
            }
            Verdict::Broken(problem) => Some((Check::Kubernetes, problem)),
            Verdict::Working => describe(failures),
        }
    }

    fn pass(&mut self, is_steady: bool) -> Option<TrialAction> {
        self.problem = None;
        if !is_steady {
            return None;
        }

        if self.runs_k3s {
            self.baseline.kubernetes = None;
        }
        self.baseline.checks.append(&mut self.inherited);
        self.baseline.wrong = None;
        self.baseline.failed = None;
        self.baseline.has_verdict = false;
        Some(TrialAction::MarkGood)
    }

    fn fail(&mut self, check: Check, problem: String, is_late: bool) -> Option<TrialAction> {
        let problem =
            if self.inherited.contains(&check) { format!("{problem} ({})", self.explanation) } else { problem };
        self.problem = Some(problem.clone());

        // Neither a power cut nor an outage of others in a later boot may erase a verdict against the image.
        let baseline = &mut self.baseline;
        let lacks_servers = self.lacks_servers && check == Check::Kubernetes;
        let blames_image = is_late && !check.depends_on_others() && !lacks_servers;
        if !baseline.has_verdict || blames_image {
            baseline.wrong = Some(problem.clone());
            baseline.failed = Some(check);
            baseline.has_verdict = is_late;
        }
        is_late.then_some(TrialAction::Reboot(problem))
    }
}

/// The failed check that is the likeliest cause of the others, and a text that begins with it.
fn describe(mut failures: Vec<(&Check, &Finding)>) -> Option<(Check, String)> {
    // A unit that only waits comes after the other units.
    failures.sort_by_key(|&(check, finding)| match check {
        Check::Unit(_) => (Check::Unit(String::new()), finding.severity == Severity::Note),
        other => (other.clone(), false),
    });

    let (first, finding) = *failures.first()?;
    let text = match first {
        // Only these findings keep their remedy, since only their remedies still apply after the rollback.
        Check::K3sSupply | Check::Address | Check::Signature => finding.to_string(),
        _ => Vec::from_iter(failures.iter().take(MAX_NAMED_FAILURES).map(|(_, it)| &*it.text)).join("; "),
    };
    Some((first.clone(), text))
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use super::TrialAction::{MarkGood, Reboot, StoreBaseline};
    use super::{Boot, BootFacts, Check, Harm, Health, Results, Trial, TrialAction, unit_checks};
    use crate::own_units::OwnUnits;
    use crate::upgrade::boot_assessment::BASIC_UNITS;
    use crate::upgrade::pod_evidence::{Expectation, Observation, Pods};
    use crate::upgrade::{Baseline, BootEntry};
    use findings::{Finding, Findings, Kind};
    use units::control::status::UnitStatus;
    use units::unit::UnitState;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A machine whose unit `gossip` is in this state. The other units are up.
    pub(crate) fn health(gossip: UnitState) -> Health {
        let unit = |name: &str| {
            let state = if name == "gossip" { gossip } else { UnitState::Up };
            UnitStatus { name: name.to_owned(), state, ..UnitStatus::default() }
        };
        let checks = unit_checks::results(&BASIC_UNITS.map(unit), &Findings::default(), &OwnUnits::default());
        Health { checks, kubernetes: None }
    }

    fn failing(checks: &[Check]) -> Health {
        let results =
            checks.iter().map(|check| (check.clone(), Err(Finding::error(Kind::Mesh, "broken", "broken", ""))));
        Health { checks: Results(results.collect()), kubernetes: None }
    }

    fn expecting(checks: &[Check]) -> Baseline {
        Baseline::new("2".to_owned(), checks.iter().cloned().collect(), 1)
    }

    fn facts(baseline: Option<Baseline>) -> BootFacts {
        let entries = ["clusteros-1.conf", "clusteros-2+2-1.conf"].iter().filter_map(|name| BootEntry::parse(name));
        BootFacts {
            running: "2".parse().unwrap(),
            entries: entries.collect(),
            baseline,
            is_in_memory: false,
            has_loader_seen: true,
        }
    }

    fn trial(baseline: Option<Baseline>) -> Trial {
        let Boot::Trial(trial) = facts(baseline).classify(TIMEOUT) else { panic!("no trial") };
        *trial
    }

    /// Polls each second, until the power is cut after `seconds`. Returns when and how the trial has ended.
    fn boot(stored: &mut Baseline, seconds: u64, health: impl Fn(u64) -> Health) -> Option<(u64, TrialAction)> {
        let mut trial = trial(Some(stored.clone()));
        trial.include_kubernetes();
        for second in 0..seconds {
            for action in trial.poll(Duration::from_secs(second), &health(second)) {
                match action {
                    StoreBaseline(baseline) => *stored = *baseline,
                    end => return Some((second, end)),
                }
            }
        }
        None
    }

    #[test]
    fn an_image_is_good_when_it_has_been_healthy_without_a_break() {
        let mut trial = trial(None);
        let mut poll = |secs, state| trial.poll(Duration::from_secs(secs), &health(state));
        assert_eq!([poll(0, UnitState::Up), poll(2, UnitState::Up)], [[], []]);
        let on_backoff = poll(4, UnitState::Backoff);
        assert!(matches!(on_backoff[..], [StoreBaseline(_)]), "{on_backoff:?}");
        assert_eq!([poll(6, UnitState::Backoff), poll(8, UnitState::Up), poll(10, UnitState::Up)], [[], [], []]);
        assert_eq!(poll(12, UnitState::Up).last(), Some(&MarkGood));
    }

    #[test]
    fn only_what_worked_before_fails_a_trial() {
        let web = Check::Unit("web".to_owned());
        for check in [Check::K3sSupply, Check::Address, web, Check::Login, Check::Peer, Check::Channel] {
            let checks = [check];
            let end = |before| boot(&mut expecting(before), 99, |_| failing(&checks));
            assert_eq!(end(&checks), Some((60, Reboot("broken".to_owned()))), "{checks:?}");
            assert_eq!(end(&[]), Some((4, MarkGood)), "{checks:?}");
        }
    }

    #[test]
    fn an_image_may_lack_its_own_units_but_not_the_owners() {
        let unit = |name: &str| Check::Unit(name.to_owned());
        let vanished = |checks: &[Check], polls: &[&[&str]]| {
            let own_units = Some(OwnUnits::parse(["unit.web.exec = ['web']"]));
            let mut trial = trial(Some(Baseline { own_units, ..expecting(checks) }));
            let mut results = Results::default();
            for names in polls {
                let status = |name: &&str| UnitStatus { name: (*name).to_owned(), ..UnitStatus::default() };
                results = Results::default();
                trial.add_vanished(&mut results, &Vec::from_iter(names.iter().map(status)));
            }
            Vec::from_iter(results.regressions(&trial.checks()).map(|(check, _)| check.clone()))
        };
        let before = [unit("web"), unit("watchdog"), unit("gossip"), Check::NoErrorBut([].into())];

        assert_eq!(vanished(&before, &[&[]]), [unit("web")]);
        assert_eq!(vanished(&before, &[&["web"], &[]]), [], "the owner has removed it");
        assert_eq!(vanished(&before[..3], &[&["web"]]), [unit("gossip")], "0.3.0 notes no errors");
    }

    #[test]
    fn what_a_failed_release_has_broken_fails_an_upgrade_but_no_rollback() {
        let harm = Harm::possible(&"1.5".parse().unwrap(), &expecting(&[Check::Login]), None);
        let problem = |is_rollback| {
            let mut trial = trial(Some(Baseline { is_rollback, ..expecting(&[Check::Peer]) }));
            trial.inherit(&"2".parse().unwrap(), Some(harm.clone()));
            trial.poll(TIMEOUT, &failing(&[Check::Login]));
            trial.problem().map(str::to_owned)
        };

        assert_eq!(problem(false), Some(format!("broken ({})", harm.explanation())));
        assert_eq!(problem(true), None);
    }

    #[test]
    fn the_baseline_records_whether_a_failed_trial_timed_out_or_was_interrupted() {
        let both = [Check::Login, Check::Peer];
        let mut stored = expecting(&both);
        let mut after = |seconds, checks: &[Check]| {
            boot(&mut stored, seconds, |_| failing(checks));
            (stored.failed.clone(), stored.has_verdict)
        };

        assert_eq!(after(9, &both), (Some(Check::Login), false));
        assert_eq!(after(99, &[Check::Peer]), (Some(Check::Peer), true));
        assert_eq!(after(9, &both), (Some(Check::Peer), true));
        assert_eq!(after(99, &both), (Some(Check::Login), true));
        assert_eq!(after(99, &[Check::Peer]), (Some(Check::Login), true));
        after(99, &[]);
        assert_eq!(stored, expecting(&both));
    }

    /// A trial in which `state` gives the number of servers, and whether the probe runs. Returns its end and verdict.
    fn with_kubernetes(broken: &[Check], state: impl Fn(u64) -> (usize, bool)) -> (u64, Option<Check>) {
        let expectation = Expectation { servers: 3, probe_image: Some("pause".to_owned()), ..Expectation::default() };
        let mut stored = Baseline { kubernetes: Some(expectation), ..expecting(&[Check::PodTraffic]) };
        let health = |second| {
            let (servers, has_probe) = state(second);
            let kubernetes = Some(Observation::Enabled { servers, pods: Ok(Pods { has_probe, ..Pods::default() }) });
            Health { kubernetes, ..failing(broken) }
        };

        let (second, end) = boot(&mut stored, 1000, health).unwrap();
        let has_passed = end == MarkGood;
        assert_eq!(stored.kubernetes.is_none(), has_passed);
        assert_eq!(stored.failed.is_none(), has_passed);
        (second, stored.failed)
    }

    #[test]
    fn an_image_that_breaks_only_pods_is_rolled_back() {
        assert_eq!(with_kubernetes(&[], |second| (3, second >= 10)), (25, None));
        assert_eq!(with_kubernetes(&[], |_| (3, false)), (60, Some(Check::Kubernetes)));
        assert_eq!(with_kubernetes(&[], |second| (3, second % 10 != 0)), (60, Some(Check::Kubernetes)));
        assert_eq!(with_kubernetes(&[Check::PodTraffic], |_| (3, true)), (60, Some(Check::PodTraffic)));

        // The servers return late after a power cut, or never.
        let servers = |second| if second <= 200 { 0 } else { 3 };
        assert_eq!(with_kubernetes(&[], |second| (servers(second), second >= 230)), (245, None));
        assert_eq!(with_kubernetes(&[], |second| (servers(second), false)), (260, Some(Check::Kubernetes)));
        assert_eq!(with_kubernetes(&[Check::PodTraffic], |_| (1, false)), (360, Some(Check::Kubernetes)));
    }

    #[test]
    fn an_install_during_the_trial_waives_nothing() {
        let expects = |version: &str| {
            let mut trial = trial(Some(Baseline::implied(version.to_owned(), Some(Expectation::default()))));
            assert!(!trial.checks().contains(&Check::PodTraffic), "k3s is held back");
            trial.include_kubernetes();
            [trial.expectation().is_some(), trial.checks().contains(&Check::Login)]
        };
        assert_eq!(["1", "2", "3"].map(expects), [[false; 2], [true; 2], [true; 2]]);
    }

    #[test]
    fn without_its_own_baseline_a_trial_expects_the_basic_units() {
        let failed = health(UnitState::Failed);
        let reboot = Reboot("the unit gossip is failed".to_owned());
        assert_eq!(trial(None).poll(TIMEOUT, &failed).last(), Some(&reboot));

        let baseline = |version: &str| Some(Baseline::new(version.to_owned(), failed.checks.passed(), 1));
        assert_eq!(trial(baseline("2")).poll(TIMEOUT, &failed), []);
        assert_eq!(trial(baseline("3")).poll(TIMEOUT, &failed).last(), Some(&reboot));
        assert_eq!(BootFacts { is_in_memory: true, ..facts(None) }.classify(TIMEOUT), Boot::Uncounted);
    }

    #[test]
    fn a_unit_between_two_starts_is_described_in_words() {
        let reboot = Reboot("the unit gossip is waiting for its restart".to_owned());
        assert_eq!(trial(None).poll(TIMEOUT, &health(UnitState::Backoff)).last(), Some(&reboot));
    }
}
