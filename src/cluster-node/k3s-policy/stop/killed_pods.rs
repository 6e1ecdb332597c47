//! The pods that a stop has killed, as `killed-pods.json` stores them.
//!
//! A shutdown may itself be killed, by force or by the container's runtime. So it first records every
//! running pod as cut short, and then removes each one that exits. The pods that are still recorded at the next boot
//! are reported as killed.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::drain::outcome::names;
use base::UnixTime;
use findings::boot::Boot;
use findings::{Finding, Kind};

/// How long a stop is reported in the status.
const LISTED_TIME: Duration = Duration::from_secs(86_400);
const MAX_STOPS: usize = 5;

/// Why a pod was killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// It has not exited in its grace period.
    GracePeriod,
    /// The node's stop had less time than the pod's grace period, or was itself killed.
    CutShort,
}

/// Causes by `NAMESPACE/POD`.
pub type Kills = BTreeMap<String, Cause>;

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
struct Shutdown {
    /// The id of the boot that it ends.
    boot: String,
    pods: Kills,
}

/// A stop that is over.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
struct Stop {
    /// The id of the boot in which the stop was added to the list. `age` is the uptime at that moment.
    boot: String,
    #[serde(rename = "age_secs", with = "base::time::seconds")]
    age: Duration,
    /// The same time on the wall clock.
    #[serde(with = "base::time::seconds")]
    at: UnixTime,
    pods: Kills,
}

/// The content of `killed-pods.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct KilledPods {
    shutdown: Option<Shutdown>,
    /// The oldest first.
    stops: Vec<Stop>,
}

impl KilledPods {
    /// If the recorded shutdown is that of an earlier boot, moves it to the list of finished stops. It is dated to the
    /// start of this boot.
    pub fn enter(&mut self, boot: &Boot, now: UnixTime) {
        if let Some(Shutdown { pods, .. }) = self.shutdown.take_if(|shutdown| shutdown.boot != boot.id) {
            self.list(&Boot { age: Duration::ZERO, ..boot.clone() }, now - boot.age, pods);
        }
    }

    /// Records what would be killed if the shutdown ended now. A pod that an earlier step has killed stays recorded.
    pub fn set_shutdown(&mut self, boot: &Boot, now: UnixTime, mut pods: Kills) {
        self.enter(boot, now);

        if let Some(earlier) = self.shutdown.take() {
            pods.extend(earlier.pods.into_iter().filter(|(_, cause)| *cause == Cause::GracePeriod));
        }
        if !pods.is_empty() {
            self.shutdown = Some(Shutdown { boot: boot.id.clone(), pods });
        }
    }

    /// Adds a finished stop that has killed `pods` to the list, dated `now`.
    pub fn list(&mut self, boot: &Boot, now: UnixTime, pods: Kills) {
        if !pods.is_empty() {
            self.stops.push(Stop { boot: boot.id.clone(), age: boot.age, at: now, pods });
            let excess = self.stops.len().saturating_sub(MAX_STOPS);
            self.stops.drain(..excess);
        }
    }

    /// An event for each cause in each stop of the last day.
    pub fn findings(&self, boot: &Boot, now: UnixTime, date: impl Fn(UnixTime) -> String) -> Vec<Finding> {
        let mut findings = Vec::new();
        for stop in self.stops.iter().filter(|stop| stop.elapsed(boot, now) <= LISTED_TIME) {
            for cause in [Cause::GracePeriod, Cause::CutShort] {
                findings.extend(stop.finding(cause, &date(stop.at)));
            }
        }
        findings
    }
}

impl Stop {
    /// How long it has been listed. In the same boot the uptime counts, because the clock may have been set.
    fn elapsed(&self, boot: &Boot, now: UnixTime) -> Duration {
        if self.boot == boot.id { boot.age.saturating_sub(self.age) } else { now.abs_diff(self.at) }
    }

    fn finding(&self, cause: Cause, date: &str) -> Option<Finding> {
        let pods: Vec<String> = self.pods.iter().filter(|(_, it)| **it == cause).map(|(pod, _)| pod.clone()).collect();
        let (word, what_happened, remedy) = match cause {
            Cause::GracePeriod => (
                "grace-period",
                "killed pods at the end of their grace period",
                "check their data, and make them exit at SIGTERM, or raise terminationGracePeriodSeconds (600 at most)",
            ),
            Cause::CutShort => (
                "cut-short",
                "was hurried or cut short, and killed pods before the end of their grace period",
                "check their data, and let a stop finish: do not force it, and give a container a long --stop-timeout",
            ),
        };

        let key = format!("{}-{}-{word}", self.boot, self.age.as_secs());
        let text = format!("before {date}, a stop of this node {what_happened}: {}", names(&pods));
        (!pods.is_empty()).then(|| Finding::event(Kind::PodStop, key, text, remedy))
    }
}

#[cfg(test)]
mod tests {
    use super::{Boot, Cause, Duration, KilledPods, Kills, LISTED_TIME, MAX_STOPS, UnixTime};

    const LISTED_SECS: u64 = LISTED_TIME.as_secs();

    fn at(secs: u64) -> UnixTime {
        UnixTime::from_secs(secs)
    }

    fn boot(id: &str, age_secs: u64) -> Boot {
        Boot { id: id.to_owned(), age: Duration::from_secs(age_secs) }
    }

    fn kills(pods: &[(&str, Cause)]) -> Kills {
        pods.iter().map(|(pod, cause)| ((*pod).to_owned(), *cause)).collect()
    }

    /// The pods of each finding.
    fn named(record: &KilledPods, boot: &Boot, now: u64) -> Vec<String> {
        let mut record = record.clone();
        record.enter(boot, at(now));
        record
            .findings(boot, at(now), |time| time.secs().to_string())
            .iter()
            .map(|it| it.text.rsplit(": ").next().unwrap().to_owned())
            .collect()
    }

    #[test]
    fn what_a_shutdown_leaves_recorded_is_a_finding_of_the_next_boot() {
        let mut record = KilledPods::default();
        let first = boot("a", 50);
        let drain = [("evicted", Cause::GracePeriod), ("db", Cause::CutShort), ("web", Cause::CutShort)];
        record.set_shutdown(&first, at(1000), kills(&drain));
        let names = named(&record, &first, 1000);
        assert!(names.is_empty(), "{names:?}");
        assert_eq!(named(&record, &boot("b", 5), 2000), ["evicted", "db, web"]);

        record.set_shutdown(&first, at(1001), kills(&[("db", Cause::CutShort)]));
        assert_eq!(named(&record, &boot("b", 5), 2000), ["evicted", "db"]);
    }

    #[test]
    fn a_clean_shutdown_leaves_nothing() {
        let mut record = KilledPods::default();
        record.set_shutdown(&boot("a", 50), at(1000), kills(&[("db", Cause::CutShort)]));
        record.set_shutdown(&boot("a", 51), at(1001), Kills::new());
        assert_eq!(record, KilledPods::default());
    }

    #[test]
    fn a_kill_is_listed_for_a_day_from_the_next_boot_also_if_the_clock_is_set() {
        let mut record = KilledPods::default();
        let later = 9 * LISTED_SECS;
        record.set_shutdown(&boot("a", 50), at(1000), kills(&[("db", Cause::CutShort)]));
        record.enter(&boot("b", 5), at(later + 5));
        record.set_shutdown(&boot("b", 60), at(later + 60), Kills::new());

        assert_eq!(named(&record, &boot("b", LISTED_SECS), 0), ["db"]);
        let names = named(&record, &boot("b", LISTED_SECS + 1), later);
        assert!(names.is_empty(), "{names:?}");
        assert_eq!(named(&record, &boot("c", 5), later + LISTED_SECS), ["db"]);
        let names = named(&record, &boot("c", 5), later + LISTED_SECS + 1);
        assert!(names.is_empty(), "{names:?}");
    }

    #[test]
    fn each_of_the_last_stops_has_its_own_key() {
        let mut record = KilledPods::default();
        for age in 0..9 {
            record.list(&boot("a", age), at(age), kills(&[("db", Cause::GracePeriod)]));
        }

        let mut keys: Vec<String> = record
            .findings(&boot("a", 9), at(9), |time| time.secs().to_string())
            .into_iter()
            .map(|it| it.key)
            .collect();
        keys.dedup();
        assert_eq!(keys.len(), MAX_STOPS);
    }
}
