//! When a new system is good: the units that make this machine a node are up, if they were before. Only what fails
//! inside the machine condemns it. Other nodes, Kubernetes and the operator's own units do not count, and a machine
//! without an address is judged by what needs none.

use serde::{Deserialize, Serialize};

use crate::control::status::UnitStatus;
use crate::unit::UnitState;

/// The units that count, and whether they need an address.
const UNITS: [(&str, bool); 5] =
    [("network", false), ("identity", true), ("wg0", true), ("gossip", true), ("node-agent", true)];

/// What the system before notes for the next one, and that one for a system after it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Trial {
    /// The version on trial.
    pub version: String,
    /// The units that were up before it.
    #[serde(default)]
    pub units: Vec<String>,
    /// The number of network cards that had a driver before it.
    #[serde(default)]
    pub cards: usize,
    /// What was wrong when it was last seen; `None` if its units never started.
    #[serde(default)]
    pub wrong: Option<String>,
}

/// The state of a system on trial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// All is up.
    Good,
    /// Nothing is wrong inside the machine, but it has no address, for which units wait.
    Alone,
    /// What is wrong.
    Bad(String),
}

/// Whether a unit does its work.
fn works(unit: &UnitStatus) -> bool {
    matches!(unit.state, UnitState::Up | UnitState::Done | UnitState::Skipped | UnitState::Off)
}

impl Trial {
    /// Notes the state before the upgrade to `version`.
    pub fn new(version: String, units: &[UnitStatus], cards: usize) -> Trial {
        let counts = |unit: &&UnitStatus| works(unit) && UNITS.iter().any(|(name, _)| unit.name == *name);
        let units = units.iter().filter(counts).map(|unit| unit.name.clone()).collect();
        Trial { version, units, cards, wrong: None }
    }

    /// For a system that the one before has noted nothing about: all units count.
    pub fn unknown(version: String) -> Trial {
        Trial { version, units: UNITS.iter().map(|(name, _)| (*name).to_owned()).collect(), ..Trial::default() }
    }

    /// Judges the new system by its units, the number of its network cards, and whether one of them has an address.
    pub fn judge(&self, units: &[UnitStatus], cards: usize, has_address: bool) -> Verdict {
        let missing = |name: &str| match units.iter().find(|unit| unit.name == name) {
            None => Some(format!("there is no unit {name}")),
            Some(unit) if works(unit) => None,
            Some(unit) => {
                let why = unit.why.as_ref().map(|why| format!(", {why}")).unwrap_or_default();
                Some(format!("{name} is {}{why}", unit.state.word()))
            }
        };
        let counted = UNITS.iter().filter(|(name, _)| self.units.iter().any(|unit| unit == name));
        let wrong: Vec<_> = counted.filter_map(|(name, needs)| Some((missing(name)?, *needs))).collect();
        if wrong.is_empty() {
            return Verdict::Good;
        }
        let inside: Vec<_> =
            wrong.into_iter().filter(|(_, needs)| has_address || !needs).map(|(wrong, _)| wrong).collect();
        if !inside.is_empty() {
            Verdict::Bad(inside.join("; "))
        } else if cards < self.cards {
            Verdict::Bad(format!("it has no address, and finds {cards} of {} network cards", self.cards))
        } else {
            Verdict::Alone
        }
    }

    /// Why the system was given up.
    pub fn reason(&self) -> String {
        match &self.wrong {
            Some(wrong) => format!("when it was last seen, {wrong}"),
            None => "it stopped before its units started, as by a panic, a hang or an unreadable disk".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Trial, Verdict};
    use crate::control::status::UnitStatus;
    use crate::unit::UnitState;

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
        use UnitState::{Backoff, Done, Failed, Starting, Up, Waiting};
        let before = units(&[("network", Done), ("identity", Done), ("wg0", Done), ("gossip", Failed), ("k3s", Up)]);
        let trial = Trial::new("2".to_owned(), &before, 1);
        assert_eq!(trial.units, ["network", "identity", "wg0"]);
        let good = units(&[("network", Done), ("identity", Done), ("wg0", Up), ("gossip", Failed), ("k3s", Backoff)]);
        assert_eq!(trial.judge(&good, 1, true), Verdict::Good);
        let bad = units(&[("network", Done), ("identity", Done), ("wg0", Backoff)]);
        assert_eq!(trial.judge(&bad, 1, true), Verdict::Bad("wg0 is backoff, exit 1".to_owned()));
        assert_eq!(trial.judge(&good[..2], 1, true), Verdict::Bad("there is no unit wg0".to_owned()));
        // The DHCP server is silent: the units that need an address wait.
        let alone = units(&[("network", Done), ("identity", Backoff), ("wg0", Waiting)]);
        assert_eq!(trial.judge(&alone, 1, false), Verdict::Alone);
        // The new kernel has no driver for the card.
        assert!(matches!(trial.judge(&alone, 0, false), Verdict::Bad(why) if why.ends_with("0 of 1 network cards")));
        let stuck = units(&[("network", Starting)]);
        assert_eq!(trial.judge(&stuck, 1, false), Verdict::Bad("network is starting".to_owned()));
    }

    #[test]
    fn a_note_of_another_version_is_read() {
        let read = |text: &str| serde_json::from_str::<Trial>(text).unwrap();
        assert_eq!(read(r#"{"version": "1", "more": []}"#), Trial { version: "1".to_owned(), ..Trial::default() });
        assert!(Trial::default().reason().contains("panic"));
    }
}
