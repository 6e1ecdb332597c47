//! What the whole cluster must remember of upgrades: the versions that were rolled back (they are *barred*), and the
//! last machine that has begun an upgrade. Every node stores a copy, so that neither is lost with the machine that it
//! is about. Copies are merged.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::upgrade::Version;
use base::UnixTime;

/// The number of versions that are listed. A ledger has to fit into a gossip query.
const MAX_BARRED_VERSIONS: usize = 5;

/// The upgrade of one machine.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Attempt {
    /// A later attempt has a higher number.
    pub serial: u64,
    /// The machine.
    pub node: String,
    /// The version that it gets.
    pub version: Version,
    /// When it began.
    #[serde(with = "base::time::seconds")]
    pub began: UnixTime,
    /// Whether the machine was healthy, so that it must be healthy afterwards.
    pub was_healthy: bool,
    /// Whether it is a server that reboots although etcd needs it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_stop_etcd: bool,
}

/// One node's copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Ledger {
    /// The newest versions that were rolled back.
    barred: BTreeSet<Version>,
    attempt: Option<Attempt>,
    /// Whether the machine of that attempt was seen with its result.
    is_settled: bool,
}

impl Ledger {
    /// Whether only the owner's command may install `version`. A full list also stands for all older versions.
    pub fn bars(&self, version: &Version) -> bool {
        // The first barred version is the oldest.
        let is_forgotten = self.barred.len() >= MAX_BARRED_VERSIONS && self.barred.first() > Some(version);
        is_forgotten || self.barred.contains(version)
    }

    /// Records a rollback from `version`.
    pub fn bar(&mut self, version: Version) {
        self.barred.insert(version);
        while self.barred.len() > MAX_BARRED_VERSIONS {
            self.barred.pop_first();
        }
    }

    /// The last attempt.
    pub fn attempt(&self) -> Option<&Attempt> {
        self.attempt.as_ref()
    }

    /// The last attempt, unless its result is known.
    pub fn open_attempt(&self) -> Option<&Attempt> {
        if self.is_settled { None } else { self.attempt() }
    }

    /// Records that the result of the last attempt is known.
    pub(crate) fn settle(&mut self) {
        self.is_settled = true;
    }

    /// Why the machine of the last attempt must not reboot after all: Kubernetes may have failed since the coordinator
    /// chose that machine. `lacks_baseline` is true if the machine runs k3s, and its trial would not test k3s.
    pub fn objection(&self, lacks_baseline: bool, is_needed_by_etcd: bool) -> Option<&'static str> {
        let was_unhealthy = self.attempt().is_some_and(|attempt| !attempt.was_healthy);
        if lacks_baseline && !was_unhealthy {
            return Some("it was not Ready during the install, so its trial could not test the pods");
        }

        let may_stop_etcd = self.attempt().is_some_and(|attempt| attempt.may_stop_etcd);
        if is_needed_by_etcd && !may_stop_etcd {
            return Some("etcd would lose its quorum without it");
        }
        None
    }

    /// Records that the healthy `node` begins to install `version`.
    pub fn begin(&mut self, node: &str, version: &Version, began: UnixTime) -> &mut Attempt {
        let serial = self.serial().saturating_add(1);
        let attempt = Attempt {
            serial,
            node: node.to_owned(),
            version: version.clone(),
            began,
            was_healthy: true,
            may_stop_etcd: false,
        };
        self.is_settled = false;
        self.attempt.insert(attempt)
    }

    /// Adds what `other` knows. Of two attempts with the same serial, the one that arrived first stays. So at most one
    /// of two rival coordinators finds its own attempt on all nodes.
    pub fn merge(&mut self, other: &Ledger) {
        for version in &other.barred {
            self.bar(version.clone());
        }
        if other.serial() > self.serial() {
            self.attempt = other.attempt.clone();
            self.is_settled = other.is_settled;
        } else if other.attempt == self.attempt {
            self.is_settled |= other.is_settled;
        }
    }

    pub(crate) fn serial(&self) -> u64 {
        self.attempt.as_ref().map_or(0, |attempt| attempt.serial)
    }
}

#[cfg(test)]
mod tests {
    use super::{Ledger, UnixTime, Version};
    use crate::upgrade::rollout::Report;

    fn version(number: u32) -> Version {
        format!("{number}.{}", "1.".repeat(30) + "1").parse().unwrap()
    }

    #[test]
    fn no_rollback_is_forgotten_and_the_ledger_fits_into_a_response() {
        let mut ledger = Ledger::default();
        for number in [2, 3, 4, 5, 7, 9] {
            ledger.bar(version(number));
        }
        assert_eq!([2, 3, 6, 9].map(|number| ledger.bars(&version(number))), [true, true, false, true]);

        ledger.begin(&"n".repeat(128), &version(9), UnixTime::MAX).may_stop_etcd = true;
        let report = Report { ledger: Some(ledger), version: Some(version(1).to_string()), ..Report::default() };
        let length = serde_json::to_vec(&report).unwrap().len();
        assert!(length < 950, "{length}");
    }

    #[test]
    fn a_reboot_is_refused_for_a_risk_that_the_attempt_has_not_recorded() {
        let objects = |ledger: &Ledger| {
            [(false, false), (true, false), (false, true)].map(|(lacks_baseline, is_needed_by_etcd)| {
                ledger.objection(lacks_baseline, is_needed_by_etcd).is_some()
            })
        };
        let mut ledger = Ledger::default();
        assert_eq!(objects(&ledger), [false, true, true]);

        ledger.begin("a", &version(1), UnixTime::EPOCH).was_healthy = false;
        assert_eq!(objects(&ledger), [false, false, true]);

        ledger.begin("a", &version(1), UnixTime::EPOCH).may_stop_etcd = true;
        assert_eq!(objects(&ledger), [false, true, false]);
    }

    #[test]
    fn the_first_of_two_concurrent_attempts_stays() {
        let [mut first, mut second, mut witness] = [(); 3].map(|()| Ledger::default());
        let attempt = first.begin("a", &version(1), UnixTime::EPOCH).clone();
        second.begin("b", &version(1), UnixTime::EPOCH);
        second.settle();

        witness.merge(&first);
        witness.merge(&second);
        assert_eq!(witness.open_attempt(), Some(&attempt));

        first.settle();
        witness.merge(&first);
        assert_eq!(witness.open_attempt(), None);
    }
}
