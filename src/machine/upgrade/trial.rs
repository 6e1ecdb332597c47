//! Decides what the unit `upgrade` does after a boot: it marks the image of a trial boot good once that is healthy, or
//! reboots, which uses up a boot attempt. After the last attempt the boot loader rolls back.

use std::time::Duration;

use crate::boot_assessment::Assessment;
use crate::boot_entry::is_on_trial;
use crate::pod_evidence::{Expectation, Observation, STEADY_TIME, Streak, Verdict};
use crate::{Baseline, BootEntry, UpgradeStatus, Version};
use findings::{Findings, Kind};
use units::control::status::UnitStatus;

/// Time limit for a trial boot to become healthy, unless the unit table sets another.
pub const DEFAULT_TRIAL_TIMEOUT: Duration = Duration::from_secs(600);

/// Number of consecutive polls that must find all units up.
const REQUIRED_GOOD_POLLS: u32 = 3;

/// While the other servers are off, a trial waits for this many times its timeout. It then marks the image good, because
/// the image may be the fix that the cluster needs. A rollout still waits for the evidence.
const TIMEOUTS_WITHOUT_SERVERS: u32 = 6;

/// What is known after a boot.
#[derive(Clone, Debug)]
pub struct BootFacts {
    /// The version of the running image.
    pub running: Version,
    /// The boot entries.
    pub entries: Vec<BootEntry>,
    /// The baseline that an earlier boot has stored, of any version.
    pub baseline: Option<Baseline>,
    /// Whether the machine runs without its data partition.
    pub is_in_memory: bool,
    /// Whether the boot loader has seen these entries: it is on their disk, and this boot has installed no image.
    pub has_loader_seen: bool,
}

/// The kind of a boot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Boot {
    /// The image is marked good.
    Ordinary(UpgradeStatus),
    /// The image is on trial, but the disk cannot be written. `/init` rolls such a boot back, unless systemd-boot could
    /// not count the attempt. A reboot would then only boot the same image again.
    Uncounted,
    /// The image is on trial.
    Trial(Box<Trial>),
}

/// The health of the machine at one poll.
#[derive(Clone, Debug, Default)]
pub struct Health {
    /// The findings of the machine.
    pub findings: Findings,
    /// PID 1's units; empty if PID 1 does not answer.
    pub units: Vec<UnitStatus>,
    /// The number of network cards that have a driver.
    pub cards: usize,
    /// Whether the machine has an address that other nodes can reach.
    pub has_address: bool,
    /// What the image lacks for the k3s that is in use, with the remedy.
    pub k3s_shortfall: Option<String>,
    /// Kubernetes, if the trial has an [expectation](Trial::expectation) and k3s is enabled.
    pub kubernetes: Option<Observation>,
}

/// A step of a trial boot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrialAction {
    /// Stores the baseline with its latest problem, so that the old image can report that even after a crash.
    StoreBaseline(Baseline),
    /// Marks the image good, and ends the trial.
    MarkGood {
        /// Whether some units still wait for an address, which is no fault of the image.
        lacks_address: bool,
    },
    /// Reboots because of this problem, and ends the trial.
    Reboot(String),
}

/// The state of a trial boot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trial {
    baseline: Baseline,
    timeout: Duration,
    good_polls: u32,
    /// Whether k3s runs during the trial.
    runs_k3s: bool,
    /// When the timeout began. It begins again while the trial waits for others.
    counted_from: Duration,
    has_units_up: bool,
    streak: Streak,
}

impl BootFacts {
    /// Classifies the boot. A trial has `timeout` to become healthy.
    pub fn classify(self, timeout: Duration) -> Boot {
        if !is_on_trial(&self.entries, &self.running) {
            let skipped = UpgradeStatus::skipped(&self.entries, &self.running).filter(|_| self.has_loader_seen);
            let usual = || UpgradeStatus::of(&self.entries, &self.running, self.baseline.as_ref());
            return Boot::Ordinary(skipped.unwrap_or_else(usual));
        }
        if self.is_in_memory {
            return Boot::Uncounted;
        }
        Boot::Trial(Box::new(Trial {
            baseline: Baseline::for_trial(self.baseline, &self.running),
            timeout,
            good_polls: 0,
            runs_k3s: false,
            counted_from: Duration::ZERO,
            has_units_up: false,
            streak: Streak::default(),
        }))
    }
}

impl Trial {
    /// Makes Kubernetes count. The caller has seen that [`Expectation::allows_trial`].
    pub fn include_kubernetes(&mut self) {
        self.runs_k3s = true;
    }

    /// What must work in Kubernetes before the image is marked good.
    pub fn expectation(&self) -> Option<&Expectation> {
        self.baseline.kubernetes.as_ref().filter(|_| self.runs_k3s)
    }

    /// Handles a poll, `elapsed` after the trial began.
    pub fn poll(&mut self, elapsed: Duration, health: &Health) -> Vec<TrialAction> {
        let assessment = match &health.k3s_shortfall {
            Some(shortfall) if !self.baseline.lacked_k3s => Assessment::Bad(shortfall.clone()),
            _ => self.baseline.assess(&health.units, health.cards, health.has_address),
        };
        // A unit that keeps restarting may be up at each poll.
        let unsteady = health.findings.iter().find(|it| it.kind == Kind::Unit && self.baseline.units.contains(&it.key));
        let assessment = match (assessment, unsteady) {
            (Assessment::Good, Some(finding)) => Assessment::Bad(finding.text.clone()),
            (assessment, _) => assessment,
        };

        let verdict = self.expectation().and_then(|expectation| match assessment {
            Assessment::Good => Some(expectation.assess(health.kubernetes.as_ref())),
            Assessment::NoAddress => Some(Verdict::Unknown),
            Assessment::Bad(_) => None,
        });
        if let Some(verdict) = verdict {
            return self.follow_kubernetes(elapsed, verdict, assessment == Assessment::NoAddress);
        }
        self.streak = Streak::default();
        self.good_polls = if assessment == Assessment::Good { self.good_polls + 1 } else { 0 };
        let problem = match &assessment {
            Assessment::Good => None,
            Assessment::NoAddress => Some("it had no address".to_owned()),
            Assessment::Bad(problem) => Some(problem.clone()),
        };
        let mut actions = Vec::from_iter(problem.and_then(|problem| self.record(problem)));
        let is_late = elapsed >= self.counted_from + self.timeout;
        actions.extend(match assessment {
            Assessment::Good if self.good_polls >= REQUIRED_GOOD_POLLS => {
                Some(TrialAction::MarkGood { lacks_address: false })
            }
            Assessment::NoAddress if is_late => Some(TrialAction::MarkGood { lacks_address: true }),
            Assessment::Bad(problem) if is_late => Some(TrialAction::Reboot(problem)),
            _ => None,
        });
        actions
    }

    /// Handles a poll that has found no failure of the units.
    fn follow_kubernetes(&mut self, elapsed: Duration, verdict: Verdict, lacks_address: bool) -> Vec<TrialAction> {
        if !std::mem::replace(&mut self.has_units_up, true) || verdict == Verdict::Unknown {
            self.counted_from = elapsed;
        }
        if self.streak.extend(elapsed, &verdict, STEADY_TIME.min(self.timeout / 4)) {
            self.baseline.kubernetes = None;
            return vec![TrialAction::StoreBaseline(self.baseline.clone()), TrialAction::MarkGood { lacks_address }];
        }
        let (problem, end) = match verdict {
            Verdict::Working => return Vec::new(),
            // An image that has failed with the servers must not pass without them.
            Verdict::Unknown if self.baseline.has_failed_pods => {
                let problem = self.baseline.wrong.clone().unwrap_or_default();
                let is_late = elapsed >= self.timeout * TIMEOUTS_WITHOUT_SERVERS;
                return Vec::from_iter(is_late.then_some(TrialAction::Reboot(problem)));
            }
            Verdict::Unknown => {
                let is_late = elapsed >= self.timeout * TIMEOUTS_WITHOUT_SERVERS;
                (
                    "it waited for the servers of k3s".to_owned(),
                    is_late.then_some(TrialAction::MarkGood { lacks_address }),
                )
            }
            Verdict::Broken(problem) if elapsed >= self.counted_from + self.timeout => {
                (self.baseline.has_failed_pods, self.baseline.wrong) = (true, Some(problem.clone()));
                return vec![TrialAction::StoreBaseline(self.baseline.clone()), TrialAction::Reboot(problem)];
            }
            Verdict::Broken(problem) => (problem, None),
        };
        self.record(problem).into_iter().chain(end).collect()
    }

    /// Stores a problem, if it is another than the last.
    fn record(&mut self, problem: String) -> Option<TrialAction> {
        let is_new = self.baseline.wrong.as_ref() != Some(&problem);
        self.baseline.wrong = Some(problem);
        is_new.then(|| TrialAction::StoreBaseline(self.baseline.clone()))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use super::{Boot, BootFacts, Health, Trial, TrialAction};
    use crate::pod_evidence::{Expectation, Observation, Pods};
    use crate::{Baseline, BootEntry};
    use units::control::status::UnitStatus;
    use units::unit::UnitState;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A machine with an address, whose unit `gossip` is in this state. The other units are up.
    pub(crate) fn health(gossip: UnitState) -> Health {
        let unit = |name: &str| {
            let state = if name == "gossip" { gossip } else { UnitState::Up };
            UnitStatus { name: name.to_owned(), state, ..UnitStatus::default() }
        };
        let units = ["network", "identity", "wg0", "gossip", "node-agent", "ssh"].map(unit).to_vec();
        Health { units, cards: 1, has_address: true, ..Health::default() }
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

    #[test]
    fn an_image_is_good_after_three_healthy_polls_in_a_row() {
        let mut trial = trial(None);
        let mut poll = |state| trial.poll(Duration::ZERO, &health(state));
        assert_eq!([poll(UnitState::Up), poll(UnitState::Up)], [[], []]);
        assert!(matches!(poll(UnitState::Backoff)[..], [TrialAction::StoreBaseline(_)]));
        assert_eq!([poll(UnitState::Backoff), poll(UnitState::Up), poll(UnitState::Up)], [[], [], []]);
        assert_eq!(poll(UnitState::Up), [TrialAction::MarkGood { lacks_address: false }]);
    }

    #[test]
    fn an_image_that_loses_k3s_is_not_good() {
        let lost = Health { k3s_shortfall: Some("no k3s".to_owned()), ..health(UnitState::Up) };
        // This is the baseline of an image that does not know the question.
        let old = serde_json::from_str::<Baseline>(r#"{"version": "2", "units": ["wg0"], "cards": 1}"#).unwrap();
        let end = |baseline: Baseline| {
            let mut trial = trial(Some(baseline));
            [Duration::ZERO, Duration::ZERO, TIMEOUT].map(|elapsed| trial.poll(elapsed, &lost)).concat().pop()
        };
        assert_eq!(end(old.clone()), Some(TrialAction::Reboot("no k3s".to_owned())));
        assert_eq!(end(Baseline { lacked_k3s: true, ..old }), Some(TrialAction::MarkGood { lacks_address: false }));
    }

    fn expecting_probe() -> Baseline {
        let expectation = Expectation { servers: 3, probe_image: Some("pause".to_owned()), ..Expectation::default() };
        Baseline { kubernetes: Some(expectation), ..Baseline::unknown("2".to_owned()) }
    }

    fn with_kubernetes(state: impl Fn(u64) -> (usize, bool)) -> (u64, TrialAction, bool) {
        boot(&mut expecting_probe(), state)
    }

    /// Polls each second, with the number of servers and whether the probe runs. Returns the time and the last action,
    /// and whether the stored baseline still expects something.
    fn boot(stored: &mut Baseline, state: impl Fn(u64) -> (usize, bool)) -> (u64, TrialAction, bool) {
        let mut trial = trial(Some(stored.clone()));
        trial.include_kubernetes();
        for second in 0..1000 {
            let (servers, has_probe) = state(second);
            let kubernetes = Some(Observation { servers, pods: Ok(Pods { has_probe, others: Vec::new() }) });
            for action in trial.poll(Duration::from_secs(second), &Health { kubernetes, ..health(UnitState::Up) }) {
                match action {
                    TrialAction::StoreBaseline(baseline) => *stored = baseline,
                    end => return (second, end, stored.kubernetes.is_some()),
                }
            }
        }
        panic!("the trial does not end");
    }

    #[test]
    fn an_image_that_breaks_only_pods_is_rolled_back_unless_the_servers_are_off() {
        let good = || TrialAction::MarkGood { lacks_address: false };
        let reboot = || TrialAction::Reboot("no new pod started on it".to_owned());
        assert_eq!(with_kubernetes(|second| (3, second >= 10)), (25, good(), false));
        assert_eq!(with_kubernetes(|_| (3, false)), (60, reboot(), true));
        assert_eq!(with_kubernetes(|second| (3, second % 10 != 0)), (60, reboot(), true));
        // The servers return late after a power cut, or never.
        assert_eq!(with_kubernetes(|second| (if second <= 200 { 0 } else { 3 }, second >= 230)), (245, good(), false));
        assert_eq!(with_kubernetes(|second| (if second <= 200 { 0 } else { 3 }, false)), (260, reboot(), true));
        assert_eq!(with_kubernetes(|_| (1, false)), (360, good(), true));
        // After a failed boot, only working pods keep the image.
        let mut stored = expecting_probe();
        boot(&mut stored, |_| (3, false));
        assert_eq!(boot(&mut stored, |_| (1, false)), (360, reboot(), true));
        assert_eq!(boot(&mut stored, |_| (3, true)), (15, good(), false));
    }

    #[test]
    fn an_install_during_the_trial_does_not_waive_kubernetes() {
        let expects = |version: &str| {
            let kubernetes = Some(Expectation::default());
            let mut trial = trial(Some(Baseline { kubernetes, ..Baseline::unknown(version.to_owned()) }));
            trial.include_kubernetes();
            trial.expectation().is_some()
        };
        assert_eq!(["1", "2", "3"].map(expects), [false, true, true]);
    }

    #[test]
    fn at_the_timeout_only_a_local_problem_reboots() {
        let failed = health(UnitState::Failed);
        let reboot = TrialAction::Reboot("gossip is failed".to_owned());
        assert_eq!(trial(None).poll(TIMEOUT, &failed).last(), Some(&reboot));
        let alone = Health { has_address: false, ..failed.clone() };
        assert_eq!(trial(None).poll(TIMEOUT, &alone).last(), Some(&TrialAction::MarkGood { lacks_address: true }));
        // A unit that was down before does not count, unless the baseline is that of another upgrade.
        let baseline = |version: &str| Some(Baseline::new(version.to_owned(), &failed.units, 1));
        assert_eq!(trial(baseline("2")).poll(TIMEOUT, &failed), []);
        assert_eq!(trial(baseline("3")).poll(TIMEOUT, &failed).last(), Some(&reboot));
        assert_eq!(BootFacts { is_in_memory: true, ..facts(None) }.classify(TIMEOUT), Boot::Uncounted);
    }
}
