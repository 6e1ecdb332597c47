//! Assesses a trial boot. A new image is good if the units that make this machine a node are up, provided that they
//! were up before the upgrade. Only a local failure causes a rollback: other nodes and the operator's own units do not
//! count. On a machine without an address, only the units that need none count. [`crate::pod_evidence`] assesses
//! Kubernetes.

use serde::{Deserialize, Serialize};

use crate::Version;
use crate::pod_evidence::Expectation;
use units::control::status::UnitStatus;
use units::unit::UnitState;

/// The units that count, and whether they need an address. Without `ssh` the owner could not roll back by command.
const UNITS: [(&str, bool); 6] =
    [("network", false), ("identity", true), ("wg0", true), ("gossip", true), ("node-agent", true), ("ssh", false)];

/// The health baseline that the old image stores before an upgrade. The new image adds its last problem, which the old
/// one reports after a rollback.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Baseline {
    /// The version on trial.
    pub version: String,
    /// The units that were up before the upgrade.
    #[serde(default)]
    pub units: Vec<String>,
    /// The number of network cards that had a driver before the upgrade.
    #[serde(default)]
    pub cards: usize,
    /// Whether the machine lacked its k3s before the upgrade already.
    #[serde(default)]
    pub lacked_k3s: bool,
    /// Whether the trial fails without an address. A kernel argument can break a card whose driver still loads.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_address: bool,
    /// What worked in Kubernetes before the upgrade. The new image removes it when that has worked again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<Expectation>,
    /// Whether Kubernetes has failed in an earlier trial boot of the new image.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_failed_pods: bool,
    /// The last problem that the new image has recorded; `None` if its units never started.
    #[serde(default)]
    pub wrong: Option<String>,
}

/// The result of assessing a trial boot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Assessment {
    /// All units that count are up.
    Good,
    /// The machine has no local failure, but some units wait for an address.
    NoAddress,
    /// The machine has this local failure.
    Bad(String),
}

/// Whether a unit is up, done, skipped or turned off.
fn is_healthy(unit: &UnitStatus) -> bool {
    matches!(unit.state, UnitState::Up | UnitState::Done | UnitState::Skipped | UnitState::Off)
}

impl Baseline {
    /// Records the state before the upgrade to `version`.
    pub fn new(version: String, units: &[UnitStatus], cards: usize) -> Baseline {
        let counts = |unit: &&UnitStatus| is_healthy(unit) && UNITS.iter().any(|(name, _)| unit.name == *name);
        let units = units.iter().filter(counts).map(|unit| unit.name.clone()).collect();
        Baseline { version, units, cards, ..Baseline::default() }
    }

    /// The baseline to use if the old image has stored none: all units count.
    pub fn unknown(version: String) -> Baseline {
        Baseline { version, units: UNITS.iter().map(|(name, _)| (*name).to_owned()).collect(), ..Baseline::default() }
    }

    /// Whether it belongs to an image that was installed after `running`.
    pub fn is_for_newer_than(&self, running: &Version) -> bool {
        self.version.parse::<Version>().is_ok_and(|version| version > *running)
    }

    /// The baseline for a trial of `running`. An install during that trial has replaced the stored one, but has kept
    /// what is expected of Kubernetes.
    pub fn for_trial(stored: Option<Baseline>, running: &Version) -> Baseline {
        let unknown = Baseline::unknown(running.to_string());
        match stored {
            Some(stored) if stored.version == unknown.version => stored,
            Some(stored) if stored.is_for_newer_than(running) => Baseline { kubernetes: stored.kubernetes, ..unknown },
            _ => unknown,
        }
    }

    /// Assesses the new image by its units, the number of its network cards, and whether one of them has an address.
    pub fn assess(&self, units: &[UnitStatus], cards: usize, has_address: bool) -> Assessment {
        let missing = |name: &str| match units.iter().find(|unit| unit.name == name) {
            None => Some(format!("there is no unit {name}")),
            Some(unit) if is_healthy(unit) => None,
            Some(unit) => {
                let why = unit.why.as_ref().map(|why| format!(", {why}")).unwrap_or_default();
                Some(format!("{name} is {}{why}", unit.state.word()))
            }
        };
        let counted = UNITS.iter().filter(|(name, _)| self.units.iter().any(|unit| unit == name));
        let wrong: Vec<_> = counted.filter_map(|(name, needs)| Some((missing(name)?, *needs))).collect();
        if wrong.is_empty() {
            return Assessment::Good;
        }
        let inside: Vec<_> =
            wrong.into_iter().filter(|(_, needs)| has_address || !needs).map(|(wrong, _)| wrong).collect();
        if !inside.is_empty() {
            Assessment::Bad(inside.join("; "))
        } else if cards < self.cards {
            Assessment::Bad(format!("it has no address, and finds {cards} of {} network cards", self.cards))
        } else if self.needs_address {
            Assessment::Bad("it has no address".to_owned())
        } else {
            Assessment::NoAddress
        }
    }

    /// The reason for the rollback.
    pub fn reason(&self) -> String {
        match &self.wrong {
            Some(wrong) => format!("when it was last seen, {wrong}"),
            None => "it stopped before its units started, as by a panic, a hang or an unreadable disk".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Assessment, Baseline};
    use units::control::status::UnitStatus;
    use units::unit::UnitState;

    fn units(states: &[(&str, UnitState)]) -> Vec<UnitStatus> {
        let unit = |(name, state): &(&str, UnitState)| UnitStatus {
            name: (*name).to_owned(),
            state: *state,
            why: (*state == UnitState::Backoff).then(|| "exit 1".to_owned()),
            ..UnitStatus::default()
        };
        states.iter().map(unit).collect()
    }

    #[test]
    fn only_what_was_up_and_fails_inside_condemns() {
        use units::unit::UnitState::{Backoff, Done, Failed, Starting, Up, Waiting};
        let before = units(&[("network", Done), ("identity", Done), ("wg0", Done), ("gossip", Failed), ("k3s", Up)]);
        let baseline = Baseline::new("2".to_owned(), &before, 1);
        assert_eq!(baseline.units, ["network", "identity", "wg0"]);
        let good = units(&[("network", Done), ("identity", Done), ("wg0", Up), ("gossip", Failed), ("k3s", Backoff)]);
        assert_eq!(baseline.assess(&good, 1, true), Assessment::Good);
        let bad = units(&[("network", Done), ("identity", Done), ("wg0", Backoff)]);
        assert_eq!(baseline.assess(&bad, 1, true), Assessment::Bad("wg0 is backoff, exit 1".to_owned()));
        assert_eq!(baseline.assess(&good[..2], 1, true), Assessment::Bad("there is no unit wg0".to_owned()));
        // The DHCP server is silent: the units that need an address wait.
        let alone = units(&[("network", Done), ("identity", Backoff), ("wg0", Waiting)]);
        assert_eq!(baseline.assess(&alone, 1, false), Assessment::NoAddress);
        let with_new_arguments = Baseline { needs_address: true, ..baseline.clone() };
        assert_eq!(with_new_arguments.assess(&alone, 1, false), Assessment::Bad("it has no address".to_owned()));
        // The new kernel has no driver for the card.
        assert!(
            matches!(baseline.assess(&alone, 0, false), Assessment::Bad(why) if why.ends_with("0 of 1 network cards"))
        );
        let stuck = units(&[("network", Starting)]);
        assert_eq!(baseline.assess(&stuck, 1, false), Assessment::Bad("network is starting".to_owned()));
    }

    #[test]
    fn an_image_that_breaks_ssh_is_bad() {
        let baseline = Baseline::new("2".to_owned(), &units(&[("ssh", UnitState::Up)]), 1);
        let with = |state| baseline.assess(&units(&[("ssh", state)]), 1, true);
        assert_eq!(with(UnitState::Backoff), Assessment::Bad("ssh is backoff, exit 1".to_owned()));
        assert_eq!(with(UnitState::Skipped), Assessment::Good);
    }

    #[test]
    fn a_note_of_another_version_is_read() {
        let read = |text: &str| serde_json::from_str::<Baseline>(text).unwrap();
        assert_eq!(
            read(r#"{"version": "1", "more": []}"#),
            Baseline { version: "1".to_owned(), ..Baseline::default() }
        );
        assert!(Baseline::default().reason().contains("panic"));
    }
}
