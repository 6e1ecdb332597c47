//! What a machine makes of an image that it has got without its owner. The first machine runs it for `upgrade.soak`,
//! while the [checks](crate::checks) of its trial go on. A failure bars the release, unless it may have another cause.
//!
//! ```text
//! Installed --trial--> Running --> Passed
//!     '--------------------'-----> Failed, with a Blame
//! ```
//!
//! The keepers see the [`Standing`], and leave the machine's attempt open while there is one. So a machine that falls
//! silent holds the release too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::checks::{Check, Results};
use crate::upgrade::trial::DEFAULT_TRIAL_TIMEOUT;
use crate::upgrade::{Baseline, Version};
use base::UnixTime;
use findings::{Finding, Kind};

/// A check may fail for a quarter of the soak, but at least for this long, and at most for the timeout of a trial.
const MIN_FAULT: Duration = Duration::from_secs(10);
/// Failures are forgotten this many times slower than they add up, so a check that keeps flapping fails too.
const RECOVERY_FACTOR: u32 = 4;
/// This many boots without a shutdown end the soak.
const MAX_CRASHES: usize = 2;
/// The time for the previous image to reach its peers and the channel after its boot.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(90);
/// The pause before the second try of a release whose failure has no known cause.
pub const RETRY_DELAY: Duration = Duration::from_secs(86_400);
/// This many failures bar a release, whatever their causes seemed to be.
const MAX_FAILURES: u32 = 3;
/// How long a failure is listed after the machine has gone back.
const FAILURE_LISTED: Duration = Duration::from_secs(3 * 86_400);

/// The last image that this machine has installed without its owner.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Soak {
    pub version: Version,
    /// How far it has come.
    pub stage: Stage,
    /// How often this version has failed here.
    failures: u32,
    /// Whether one of those failures had no known cause.
    #[serde(default)]
    was_unexplained: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The image waits for its boot, or is on trial.
    Installed,
    /// It is marked good, and is being watched.
    Running {
        ran: Duration,
        /// The crashes before that, by the keys of their findings.
        earlier_crashes: BTreeSet<String>,
    },
    /// It has run for long enough, here or on another machine.
    Passed,
    /// It has failed.
    Failed {
        /// When.
        #[serde(with = "base::time::seconds")]
        at: UnixTime,
        /// The fault, if it came after the trial. The status of the image has that of a trial.
        late_fault: Option<String>,
        /// What has caused it.
        blame: Blame,
    },
}

/// What has caused a failure.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Blame {
    /// The image. The release is barred.
    Image,
    /// The image, or something that is over: a power cut, or an outage that has ended during the rollback.
    Unknown,
    /// This check also depends on other computers, and the previous image has yet to run it.
    Undecided(Check),
    /// This check fails with the previous image too.
    Outside(Check),
    /// Such a check works again.
    Cleared,
}

/// What a machine tells the keepers.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// Its image has to run for this much longer, in whole seconds.
    Soaking(#[serde(with = "base::time::seconds")] Duration),
    /// Its image has failed, and still runs.
    Failed,
    /// It has gone back from this version, which may not be at fault.
    Suspended(Version),
    /// The same, and it can try that version again.
    Retry(Version),
}

impl Standing {
    /// The version that is not barred, although the machine has gone back from it.
    pub fn excused(&self) -> Option<&Version> {
        match self {
            Standing::Suspended(version) | Standing::Retry(version) => Some(version),
            Standing::Soaking(_) | Standing::Failed => None,
        }
    }
}

/// One run of the checks during a soak.
#[derive(Clone, Debug)]
pub struct Look {
    /// The time on the wall clock.
    pub now: UnixTime,
    /// The time since the last look of this boot.
    pub elapsed: Duration,
    /// The results of the checks that passed before the upgrade.
    pub results: Results,
    /// The keys of the machine's findings about crashes.
    pub crashes: BTreeSet<String>,
    /// Whether the kernel before this boot has left the log of a panic.
    pub has_panicked: bool,
}

impl Look {
    /// Whether peers that are off would explain every fault. The channel must show that the own network works.
    pub fn lacks_only_peers(&self) -> bool {
        let results = &self.results.0;
        matches!((results.get(&Check::Peer), results.get(&Check::Channel)), (Some(Err(_)), Some(Ok(()))))
            && results.iter().all(|(check, result)| result.is_ok() || is_doubtful(check))
    }
}

/// Whether an outage of other computers can fail `check` during a soak.
fn is_doubtful(check: &Check) -> bool {
    check.depends_on_others() || check.needs_kubernetes()
}

/// For how long each check has been failing in this boot.
#[derive(Clone, Debug, Default)]
pub struct Faults(BTreeMap<Check, Duration>);

impl Faults {
    /// Adds a look, and returns its first fault that has lasted for `limit`.
    fn add<'a>(&mut self, look: &'a Look, limit: Duration) -> Option<(&'a Check, &'a Finding)> {
        self.0.retain(|check, _| look.results.0.contains_key(check));
        for (check, result) in &look.results.0 {
            let time = self.0.entry(check.clone()).or_default();
            *time = match result {
                Ok(()) => time.saturating_sub(look.elapsed / RECOVERY_FACTOR),
                // One slow look is no lasting fault.
                Err(_) => *time + look.elapsed.min(limit / 2),
            };
        }

        let mut lasting = look.results.0.iter().filter(|(check, _)| self.0.get(*check).is_some_and(|it| *it >= limit));
        lasting.find_map(|(check, result)| Some((check, result.as_ref().err()?)))
    }
}

impl Soak {
    /// The state after an install of `version`. It replaces `earlier`.
    pub fn installed(version: Version, earlier: Option<&Soak>) -> Soak {
        match earlier.filter(|it| it.version == version) {
            Some(earlier) => Soak { stage: Stage::Installed, ..earlier.clone() },
            None => Soak { version, stage: Stage::Installed, failures: 0, was_unexplained: false },
        }
    }

    /// Whether the image has neither passed nor failed.
    pub fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Installed | Stage::Running { .. })
    }

    /// Whether the version belongs into the ledger's barred ones.
    pub fn bars(&self) -> bool {
        matches!(self.stage, Stage::Failed { blame: Blame::Image, .. })
    }

    /// Whether the version has failed, and keepers must not bar it for that.
    pub fn is_excused(&self) -> bool {
        self.failures > 0 && !self.bars()
    }

    /// Takes a look at the image, which runs and is marked good. `length` is `upgrade.soak`.
    pub fn observe(&mut self, faults: &mut Faults, look: &Look, length: Duration) {
        if self.stage == Stage::Installed {
            self.stage = Stage::Running { ran: Duration::ZERO, earlier_crashes: look.crashes.clone() };
        }
        let Stage::Running { ran, earlier_crashes } = &mut self.stage else { return };
        *ran += look.elapsed;

        let crashes = look.crashes.difference(earlier_crashes).count();
        let is_well = look.results.0.values().all(Result::is_ok);
        match faults.add(look, (length / 4).clamp(MIN_FAULT, DEFAULT_TRIAL_TIMEOUT)) {
            _ if length.is_zero() => self.stage = Stage::Passed,
            _ if crashes >= MAX_CRASHES => {
                let blame = if look.has_panicked { Blame::Image } else { Blame::Unknown };
                self.fail(look.now, Some(format!("the machine crashed or lost power {crashes} times")), blame);
            }
            Some((check, finding)) => {
                let blame = if is_doubtful(check) { Blame::Undecided(check.clone()) } else { Blame::Image };
                self.fail(look.now, Some(finding.text.clone()), blame);
            }
            // After one crash the image gets the time to crash again.
            None if is_well && *ran >= length * (1 + u32::from(crashes > 0)) => self.stage = Stage::Passed,
            _ => {}
        }
    }

    /// The previous image finds that the trial boots, which have left `baseline`, are used up.
    pub fn rolled_back(&mut self, now: UnixTime, baseline: &Baseline, has_panicked: bool) {
        let blame = match &baseline.failed {
            _ if has_panicked => Blame::Image,
            _ if !baseline.has_verdict => Blame::Unknown,
            Some(check) if check.depends_on_others() || baseline.lacked_servers => Blame::Undecided(check.clone()),
            _ => Blame::Image,
        };
        if self.is_open() {
            self.fail(now, None, blame);
        }
    }

    fn fail(&mut self, at: UnixTime, late_fault: Option<String>, blame: Blame) {
        self.failures += 1;
        self.blame(at, late_fault, blame);
    }

    /// Records the cause of the last failure. One that keeps coming back is taken for the image's.
    fn blame(&mut self, at: UnixTime, late_fault: Option<String>, blame: Blame) {
        let is_repeated = self.failures >= MAX_FAILURES || self.was_unexplained && blame == Blame::Unknown;
        self.was_unexplained |= blame == Blame::Unknown;
        self.stage = Stage::Failed { at, late_fault, blame: if is_repeated { Blame::Image } else { blame } };
    }

    /// The check that the previous image is to run for [`Soak::compare`].
    pub fn doubted_check(&self) -> Option<&Check> {
        match &self.stage {
            Stage::Failed { blame: Blame::Undecided(check) | Blame::Outside(check), .. } => Some(check),
            _ => None,
        }
    }

    /// Takes the results of the previous image, which has been running that check for `elapsed`.
    pub fn compare(&mut self, results: &Results, elapsed: Duration) {
        let Some(check) = self.doubted_check().cloned() else { return };
        let Stage::Failed { at, late_fault, blame } = self.stage.clone() else { return };

        let timeout = if check.needs_kubernetes() { DEFAULT_TRIAL_TIMEOUT } else { NETWORK_TIMEOUT };
        let blame = match (blame, results.0.get(&check)) {
            (Blame::Undecided(_), Some(Ok(()))) => Blame::Unknown,
            (Blame::Undecided(_), _) if elapsed < timeout => return,
            (_, Some(Err(_))) => Blame::Outside(check),
            _ => Blame::Cleared,
        };
        self.blame(at, late_fault, blame);
    }

    /// The standing of a machine whose image `running` is marked good.
    pub fn standing(&self, running: &Version, length: Duration, now: UnixTime) -> Option<Standing> {
        let soaking = |ran: Duration| Standing::Soaking(Duration::from_secs(length.saturating_sub(ran).as_secs()));
        match &self.stage {
            Stage::Failed { at, blame, .. } if *running < self.version => match blame {
                Blame::Image => None,
                Blame::Cleared => Some(Standing::Retry(self.version.clone())),
                Blame::Unknown if now.abs_diff(*at) >= RETRY_DELAY => Some(Standing::Retry(self.version.clone())),
                _ => Some(Standing::Suspended(self.version.clone())),
            },
            _ if *running != self.version => None,
            Stage::Failed { .. } => Some(Standing::Failed),
            Stage::Installed if !length.is_zero() => Some(soaking(Duration::ZERO)),
            Stage::Running { ran, .. } if !length.is_zero() => Some(soaking(*ran)),
            _ => None,
        }
    }

    /// Tells the owner of a fault after the trial. `obstacle` is why the machine does not go back.
    pub fn finding(&self, running: &Version, obstacle: Option<&str>, now: UnixTime) -> Option<Finding> {
        let Stage::Failed { at, late_fault: Some(fault), .. } = &self.stage else { return None };
        let version = &self.version;

        if running == version {
            let text = format!("{version} has failed its soak: {fault}");
            let remedy = obstacle.unwrap_or("this machine rolls back as soon as the cluster can spare it");
            return Some(Finding::warning(Kind::Upgrade, "soak", text, remedy));
        }
        let text = format!("rolled back from {version} to {running} during its soak: {fault}");
        let key = format!("{version} {}", at.secs());
        (running < version && now.abs_diff(*at) < FAILURE_LISTED)
            .then(|| Finding::event(Kind::Rollback, key, text, self.remedy()))
    }

    /// What the owner is to do after the rollback.
    pub fn remedy(&self) -> &'static str {
        match self.is_excused() {
            true => "check the power and the network, which may be the cause",
            false => "install a corrected release",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Baseline, Blame, Check, Duration, Faults, Finding, Kind, Look, RETRY_DELAY, Results, Soak, Stage, Standing,
        UnixTime,
    };

    const SECOND: Duration = Duration::from_secs(1);
    const MINUTE: Duration = Duration::from_secs(60);

    fn installed(earlier: Option<&Soak>) -> Soak {
        Soak::installed("2".parse().unwrap(), earlier)
    }

    fn results(check: &Check, fails: bool) -> Results {
        Results(
            [(check.clone(), if fails { Err(Finding::error(Kind::Unit, "broken", "broken", "")) } else { Ok(()) })]
                .into(),
        )
    }

    /// Looks once a minute, and returns the minute in which a soak of 30 ends, and the blame.
    fn run(check: &Check, fails: fn(u64) -> bool, crashes: &[u64]) -> (u64, Option<Blame>) {
        let mut soak = installed(None);
        let mut faults = Faults::default();
        let mut now = 0;
        while soak.is_open() {
            now += 1;
            let crashes = crashes.iter().filter(|at| **at <= now).map(u64::to_string).collect();
            let look = Look {
                now: UnixTime::from_secs(now),
                elapsed: MINUTE,
                results: results(check, fails(now)),
                crashes,
                has_panicked: false,
            };
            soak.observe(&mut faults, &look, 30 * MINUTE);
        }
        (now, if let Stage::Failed { blame, .. } = soak.stage { Some(blame) } else { None })
    }

    fn standing(soak: &Soak, elapsed: Duration) -> Option<Standing> {
        soak.standing(&"1".parse().unwrap(), MINUTE, UnixTime::EPOCH + elapsed)
    }

    #[test]
    fn only_a_lasting_or_repeated_fault_fails_a_soak() {
        assert_eq!(run(&Check::Login, |at| (5..10).contains(&at), &[0]), (30, None));
        assert_eq!(run(&Check::Login, |at| at >= 29, &[]), (36, Some(Blame::Image)));
        assert_eq!(run(&Check::Login, |at| at % 2 == 0, &[]), (20, Some(Blame::Image)));
        assert_eq!(run(&Check::Peer, |_| true, &[]), (8, Some(Blame::Undecided(Check::Peer))));
        assert_eq!(run(&Check::Login, |_| false, &[20]), (60, None));
        assert_eq!(run(&Check::Login, |_| false, &[20, 40]), (40, Some(Blame::Unknown)));
    }

    #[test]
    fn a_brief_fault_is_not_blamed_for_a_lasting_one() {
        let mut soak = installed(None);
        let mut faults = Faults::default();
        for now in 1..=8 {
            let mut both = results(&Check::Channel, true);
            both.0.extend(results(&Check::Login, now == 8).0);
            let look = Look {
                now: UnixTime::from_secs(now),
                elapsed: MINUTE,
                results: both,
                crashes: [].into(),
                has_panicked: false,
            };
            soak.observe(&mut faults, &look, 30 * MINUTE);
        }
        assert_eq!(soak.doubted_check(), Some(&Check::Channel));
    }

    #[test]
    fn a_trial_without_a_verdict_is_repeated_once_after_a_day() {
        let mut soak = installed(None);
        // Each boot of the previous image finds the same rollback.
        [0, 5].map(UnixTime::from_secs).into_iter().for_each(|now| soak.rolled_back(now, &Baseline::default(), false));
        assert!(matches!(standing(&soak, RETRY_DELAY - SECOND), Some(Standing::Suspended(_))));
        assert!(matches!(standing(&soak, RETRY_DELAY), Some(Standing::Retry(_))));

        for (mut next, has_panicked) in [(installed(Some(&soak)), false), (installed(None), true)] {
            next.rolled_back(UnixTime::EPOCH, &Baseline::default(), has_panicked);
            assert!(next.bars());
        }
    }

    #[test]
    fn the_previous_image_shows_whether_the_peers_were_off() {
        let after = |looks: &[bool]| {
            let soak = failed_trial(None, &Check::Peer, looks);
            (soak.bars(), standing(&soak, Duration::ZERO))
        };
        assert!(matches!(after(&[true, true, true]), (false, Some(Standing::Suspended(_)))));
        assert!(matches!(after(&[true, true, true, false]), (false, Some(Standing::Retry(_)))));
    }

    /// A trial that `check` fails. `looks` says for each minute whether it fails with the previous image.
    fn failed_trial(earlier: Option<&Soak>, check: &Check, looks: &[bool]) -> Soak {
        let mut soak = installed(earlier);
        soak.rolled_back(
            UnixTime::EPOCH,
            &Baseline { has_verdict: true, failed: Some(check.clone()), ..Baseline::default() },
            false,
        );
        (0..).zip(looks).for_each(|(at, fails)| soak.compare(&results(check, *fails), MINUTE * at));
        soak
    }

    #[test]
    fn an_outage_that_ends_during_the_rollback_bars_a_release_only_the_second_time() {
        for check in [Check::Address, Check::Peer, Check::Channel] {
            let proven_outage = failed_trial(None, &check, &[true, true, true, false]);
            for earlier in [None, Some(&proven_outage)] {
                let soak = failed_trial(earlier, &check, &[true, false]);
                assert!(matches!(standing(&soak, RETRY_DELAY - SECOND), Some(Standing::Suspended(_))));
                assert!(matches!(standing(&soak, RETRY_DELAY), Some(Standing::Retry(_))));
                assert!(failed_trial(Some(&soak), &check, &[false]).bars());
            }
        }
        assert!(failed_trial(None, &Check::Login, &[]).bars());
    }

    #[test]
    fn only_a_barred_release_is_said_to_need_a_correction() {
        for (blame, advice) in [(Blame::Unknown, "check the power"), (Blame::Image, "a corrected release")] {
            let mut soak = installed(None);
            soak.fail(UnixTime::EPOCH, Some("it crashed".to_owned()), blame);
            assert!(soak.finding(&"1".parse().unwrap(), None, UnixTime::EPOCH).unwrap().remedy.contains(advice));
        }
    }

    #[test]
    fn absent_peers_explain_neither_a_dead_network_nor_a_failed_login() {
        let explains = |failed: &[Check]| {
            let all = [Check::Login, Check::Peer, Check::Kubernetes, Check::Channel];
            let results = Results(all.iter().flat_map(|check| results(check, failed.contains(check)).0).collect());
            Look { now: UnixTime::EPOCH, elapsed: MINUTE, results, crashes: [].into(), has_panicked: false }
                .lacks_only_peers()
        };
        assert!(explains(&[Check::Peer, Check::Kubernetes]));
        assert!(!explains(&[Check::Kubernetes]));
        assert!(!explains(&[Check::Peer, Check::Channel]));
        assert!(!explains(&[Check::Peer, Check::Login]));
    }
}
