//! The *soak* of an image that a machine has installed without its owner. The first machine runs the image for
//! `upgrade.soak`, while the [checks](crate::checks) of its trial go on. A failure may have another cause, such as a
//! NAS that is off, so the same machine tries once more after a day. The second failure bars the release.
//!
//! ```text
//! Installed --trial--> Running --> Passed
//!     '--------------------'-----> Failed
//! ```
//!
//! The keepers of the channel see the [`Standing`], and leave the machine's attempt open while there is one. So a
//! machine that falls silent also holds the release back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::checks::{Check, Results};
use crate::upgrade::trial::DEFAULT_TRIAL_TIMEOUT;
use crate::upgrade::{Version, blame, install_only};
use base::UnixTime;
use findings::{Finding, Kind};

/// The lower limit of the time for which a check may fail. That time is a quarter of the soak, and at most the timeout
/// of a trial.
const MIN_FAULT: Duration = Duration::from_secs(10);
/// Failures are forgotten this many times slower than they add up, so a check that keeps flapping fails too.
const RECOVERY_FACTOR: u32 = 4;
/// This many boots without a shutdown end the soak.
const MAX_CRASHES: usize = 2;
/// The pause before the second try of a release.
pub const RETRY_DELAY: Duration = Duration::from_secs(86_400);
/// This many failures bar a release.
const MAX_FAILURES: u32 = 2;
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
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The image waits for its boot, or is on trial.
    Installed,
    /// It is marked good, and is being watched.
    Running {
        ran: Duration,
        /// The crashes before the soak began, by the keys of their findings.
        earlier_crashes: BTreeSet<String>,
    },
    /// It has run for long enough, here or on another machine.
    Passed,
    /// It has failed.
    Failed {
        /// When.
        #[serde(with = "base::time::seconds")]
        at: UnixTime,
        /// The fault, if it came after the trial. The fault of a trial is in the status of the image instead.
        late_fault: Option<String>,
        /// Whether the release is barred.
        #[serde(rename = "blame", with = "blame")]
        is_final: bool,
    },
}

/// The state of a soak, as a machine reports it to the keepers.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// Its image has to run for this much longer, in whole seconds.
    Soaking(#[serde(with = "base::time::seconds")] Duration),
    /// Its image has failed, and still runs.
    Failed,
    /// It has gone back from this version once.
    Suspended(Version),
    /// Like `Suspended`, but a day has passed, so the machine can try that version again.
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
    /// The time since the last run in this boot.
    pub elapsed: Duration,
    /// The results of the checks that passed before the upgrade.
    pub results: Results,
    /// The keys of the machine's findings about crashes.
    pub crashes: BTreeSet<String>,
}

/// The checks that a soak repeats, of those `before` the upgrade. The trial has shown that the image can use its
/// channel, so only an outage of the internet would fail that check now.
pub fn watched(mut before: BTreeSet<Check>) -> BTreeSet<Check> {
    before.retain(|check| !matches!(check, Check::Channel | Check::Signature));
    before
}

/// For how long each check has been failing in this boot.
#[derive(Clone, Debug, Default)]
pub struct Faults(BTreeMap<Check, Duration>);

impl Faults {
    /// Adds a run of the checks, and returns its first fault that has lasted for `limit`.
    fn add<'a>(&mut self, look: &'a Look, limit: Duration) -> Option<&'a Finding> {
        self.0.retain(|check, _| look.results.0.contains_key(check));
        for (check, result) in &look.results.0 {
            let time = self.0.entry(check.clone()).or_default();
            *time = match result {
                Ok(()) => time.saturating_sub(look.elapsed / RECOVERY_FACTOR),
                // One run adds at most half of the limit, so that a single slow run cannot fail the soak.
                Err(_) => *time + look.elapsed.min(limit / 2),
            };
        }

        let mut lasting = look.results.0.iter().filter(|(check, _)| self.0.get(*check).is_some_and(|it| *it >= limit));
        lasting.find_map(|(_, result)| result.as_ref().err())
    }
}

impl Soak {
    /// The state after an install of `version`. It replaces `earlier`.
    pub fn installed(version: Version, earlier: Option<&Soak>) -> Soak {
        match earlier.filter(|it| it.version == version) {
            Some(earlier) => Soak { stage: Stage::Installed, ..earlier.clone() },
            None => Soak { version, stage: Stage::Installed, failures: 0 },
        }
    }

    /// Whether the image has neither passed nor failed.
    pub fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Installed | Stage::Running { .. })
    }

    /// Whether a rollback from the image `running` blames that image for what fails afterwards. An image that has
    /// passed its soak, or had none, is not blamed: what broke later may have any cause.
    pub fn suspects(&self, running: &Version) -> bool {
        self.version == *running && self.stage != Stage::Passed
    }

    /// The state if the ledger bars the version, so that a failure gets no second try.
    #[must_use]
    pub fn barred(mut self) -> Soak {
        if let Stage::Failed { is_final, .. } = &mut self.stage {
            *is_final = true;
        }
        self
    }

    /// Whether the version belongs into the ledger's barred ones.
    pub fn bars(&self) -> bool {
        matches!(self.stage, Stage::Failed { is_final: true, .. })
    }

    /// Whether the version has failed, and keepers must not bar it for that.
    pub fn is_excused(&self) -> bool {
        self.failures > 0 && !self.bars()
    }

    /// Takes a run of the checks. The image runs and is marked good. `length` is `upgrade.soak`.
    pub fn observe(&mut self, faults: &mut Faults, look: &Look, length: Duration) {
        if self.stage == Stage::Installed {
            self.stage = Stage::Running { ran: Duration::ZERO, earlier_crashes: look.crashes.clone() };
        }
        let Stage::Running { ran, earlier_crashes } = &mut self.stage else { return };
        *ran += look.elapsed;

        let crashes = look.crashes.difference(earlier_crashes).count();
        let is_well = look.results.0.values().all(Result::is_ok);
        let fault_limit = (length / 4).clamp(MIN_FAULT, DEFAULT_TRIAL_TIMEOUT);
        let lasting_fault = faults.add(look, fault_limit);
        // After one crash the soak lasts twice as long, to see whether the image crashes again.
        let length_factor: u32 = if crashes > 0 { 2 } else { 1 };

        if length.is_zero() {
            self.stage = Stage::Passed;
        } else if crashes >= MAX_CRASHES {
            self.fail(look.now, Some(format!("the machine crashed or lost power {crashes} times")));
        } else if let Some(finding) = lasting_fault {
            self.fail(look.now, Some(finding.text.clone()));
        } else if is_well && *ran >= length * length_factor {
            self.stage = Stage::Passed;
        }
    }

    /// Records a failed trial. The previous image calls this when it finds that the trial boots are used up.
    pub fn rolled_back(&mut self, now: UnixTime) {
        if self.is_open() {
            self.fail(now, None);
        }
    }

    fn fail(&mut self, at: UnixTime, late_fault: Option<String>) {
        self.failures += 1;
        self.stage = Stage::Failed { at, late_fault, is_final: self.failures >= MAX_FAILURES };
    }

    /// The standing of a machine whose image `running` is marked good.
    pub fn standing(&self, running: &Version, length: Duration, now: UnixTime) -> Option<Standing> {
        let soaking = |ran: Duration| Standing::Soaking(Duration::from_secs(length.saturating_sub(ran).as_secs()));
        match &self.stage {
            Stage::Failed { at, is_final: false, .. } if *running < self.version => {
                let standing = if now.abs_diff(*at) >= RETRY_DELAY { Standing::Retry } else { Standing::Suspended };
                Some(standing(self.version.clone()))
            }
            _ if *running != self.version => None,
            Stage::Failed { .. } => Some(Standing::Failed),
            Stage::Installed if !length.is_zero() => Some(soaking(Duration::ZERO)),
            Stage::Running { ran, .. } if !length.is_zero() => Some(soaking(*ran)),
            _ => None,
        }
    }

    /// Tells the owner of a fault after the trial. `obstacle` is why the machine `node` does not go back.
    pub fn finding(&self, node: &str, running: &Version, obstacle: Option<&str>, now: UnixTime) -> Option<Finding> {
        let Stage::Failed { at, late_fault: Some(fault), .. } = &self.stage else { return None };
        let version = &self.version;

        if running == version {
            let text = format!("{version} has failed its soak: {fault}");
            let remedy = obstacle.unwrap_or("this machine rolls back as soon as the cluster can spare it");
            return Some(Finding::warning(Kind::Upgrade, "soak", text, remedy));
        }
        if running > version || now.abs_diff(*at) >= FAILURE_LISTED {
            return None;
        }

        let text = format!("rolled back from {version} to {running} during its soak: {fault}");
        let key = format!("{version} {}", at.secs());
        Some(Finding::event(Kind::Rollback, key, text, self.remedy(node)))
    }

    /// What follows from the rollback of the machine `node`.
    pub fn remedy(&self, node: &str) -> String {
        if self.is_excused() {
            "the cause may be another, so this machine tries once more after a day, if all works again".to_owned()
        } else {
            format!("the release is blocked: publish a corrected one, or insist with '{}'", install_only(node))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Check, Duration, Faults, Finding, Kind, Look, RETRY_DELAY, Results, Soak, Stage, Standing, UnixTime};

    const SECOND: Duration = Duration::from_secs(1);
    const MINUTE: Duration = Duration::from_secs(60);

    fn installed(earlier: Option<&Soak>) -> Soak {
        Soak::installed("2".parse().unwrap(), earlier)
    }

    fn look(minute: u64, failed: &[(Check, bool)], crashes: &[u64]) -> Look {
        let result = |(check, fails): &(Check, bool)| {
            let finding = Finding::error(Kind::Unit, "broken", format!("{check:?} fails"), "");
            (check.clone(), if *fails { Err(finding) } else { Ok(()) })
        };
        let crashes = crashes.iter().filter(|at| **at <= minute).map(u64::to_string).collect();
        Look { now: UnixTime::EPOCH, elapsed: MINUTE, results: Results(failed.iter().map(result).collect()), crashes }
    }

    /// Runs the checks once a minute, and returns the minute in which a soak of 30 ends.
    fn run(soak: &mut Soak, look: impl Fn(u64) -> Look) -> u64 {
        let mut faults = Faults::default();
        for minute in 1..999 {
            soak.observe(&mut faults, &look(minute), 30 * MINUTE);
            if !soak.is_open() {
                return minute;
            }
        }
        panic!("the soak does not end");
    }

    fn standing(soak: &Soak, elapsed: Duration) -> Option<Standing> {
        soak.standing(&"1".parse().unwrap(), MINUTE, UnixTime::EPOCH + elapsed)
    }

    #[test]
    fn only_a_lasting_or_repeated_fault_fails_a_soak() {
        let end = |fails: fn(u64) -> bool, crashes: &[u64]| {
            let mut soak = installed(None);
            let minute = run(&mut soak, |at| look(at, &[(Check::Login, fails(at))], crashes));
            (minute, soak.stage == Stage::Passed)
        };

        assert_eq!(end(|at| (5..10).contains(&at), &[0]), (30, true));
        assert_eq!(end(|at| at >= 29, &[]), (36, false));
        assert_eq!(end(|at| at % 2 == 0, &[]), (20, false));
        assert_eq!(end(|_| false, &[20]), (60, true));
        assert_eq!(end(|_| false, &[20, 40]), (40, false));
    }

    #[test]
    fn a_brief_fault_is_not_named_in_place_of_a_lasting_one() {
        let mut soak = installed(None);
        run(&mut soak, |at| look(at, &[(Check::Login, at == 8), (Check::Peer, true)], &[]));
        let stage = soak.stage;
        assert!(matches!(&stage, Stage::Failed { late_fault: Some(fault), .. } if fault == "Peer fails"), "{stage:?}");
    }

    #[test]
    fn any_failure_gets_one_more_try_after_a_day() {
        // Each boot of the previous image finds the same rollback.
        let in_trial = |soak: &mut Soak| {
            soak.rolled_back(UnixTime::from_secs(0));
            soak.rolled_back(UnixTime::from_secs(5));
        };
        let in_soak = |soak: &mut Soak| _ = run(soak, |at| look(at, &[(Check::Login, true)], &[]));

        for fail in [in_trial as fn(&mut Soak), in_soak] {
            let mut soak = installed(None);
            fail(&mut soak);
            let found = standing(&soak, RETRY_DELAY - SECOND);
            assert!(matches!(found, Some(Standing::Suspended(_))), "{found:?}");
            let found = standing(&soak, RETRY_DELAY);
            assert!(matches!(found, Some(Standing::Retry(_))), "{found:?}");
            assert!(!soak.bars(), "{soak:?}");
            assert!(soak.remedy("pc1").contains("once more"), "{}", soak.remedy("pc1"));
            assert!(soak.clone().barred().remedy("pc1").contains("is blocked"), "{soak:?}");

            let mut soak = installed(Some(&soak));
            fail(&mut soak);
            assert_eq!(standing(&soak, RETRY_DELAY), None);
            assert!(soak.bars(), "{soak:?}");
            assert!(soak.remedy("pc1").contains("--now --only pc1"), "{}", soak.remedy("pc1"));
        }
    }

    #[test]
    fn a_failure_is_stored_as_older_images_store_it() {
        let stored = |blame: &str| {
            let stage = format!(r#"{{"failed":{{"at":0,"late_fault":null,"blame":{blame}}}}}"#);
            format!(r#"{{"version":"2","stage":{stage},"failures":1}}"#)
        };
        let read = |blame: &str| serde_json::from_str::<Soak>(&stored(blame)).unwrap();

        assert_eq!(
            [r#""image""#, r#""cleared""#, r#"{"outside":"peer"}"#].map(|it| read(it).bars()),
            [true, false, false]
        );
        for blame in [r#""image""#, r#""unknown""#] {
            assert_eq!(serde_json::to_string(&read(blame)).unwrap(), stored(blame));
        }
    }
}
