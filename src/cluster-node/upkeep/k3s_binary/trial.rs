//! The trial of a new k3s: what is stored of it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::checks::{Check, known_checks};
use config::k3s_binary::Checksum;

/// A trial that runs or has failed. It is on the disk before the new binary is selected.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct Trial {
    /// The new binary.
    pub binary: Checksum,
    /// The binary before it; `None` for that of the image.
    pub previous: Option<Checksum>,
    /// The checks that have passed with the previous binary; empty if that was not up.
    pub before: BTreeSet<Check>,
    /// How far the trial is.
    pub phase: Phase,
}

/// How far a trial is. Each text says what has failed.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// It has no result yet.
    Running,
    /// It has failed, and the machine goes back, or has done so.
    Failed(String),
    /// It has failed, and the previous binary cannot use the data any more.
    Stuck(String),
    /// Like `Stuck`, but node.yaml has named another binary since.
    Withdrawn(String),
}

/// The stored form of a [`Trial`]. After a rollback of the image, 0.3.0 reads this file, and would refuse an unknown
/// check in `before`. So newer checks are in `later_checks`.
#[derive(Deserialize, Serialize)]
struct Stored {
    binary: Checksum,
    previous: Option<Checksum>,
    before: BTreeSet<Check>,
    #[serde(default, deserialize_with = "known_checks")]
    later_checks: BTreeSet<Check>,
    phase: Phase,
}

impl From<Trial> for Stored {
    fn from(Trial { binary, previous, before, phase }: Trial) -> Stored {
        let (before, later_checks) = before.into_iter().partition(Check::is_in_all_releases);
        Stored { binary, previous, before, later_checks, phase }
    }
}

impl From<Stored> for Trial {
    fn from(Stored { binary, previous, before, later_checks, phase }: Stored) -> Trial {
        Trial { binary, previous, before: &before | &later_checks, phase }
    }
}

#[cfg(test)]
mod tests {
    use super::{Check, Checksum, Phase, Trial};

    #[test]
    fn a_later_check_is_stored_where_older_releases_ignore_it() {
        let before = [Check::Peer, Check::NoErrorBut([].into())].into();
        let trial = Trial { binary: Checksum([1; 32]), previous: None, before, phase: Phase::Running };
        let json = serde_json::to_value(&trial).unwrap();
        assert_eq!(json["before"], serde_json::json!(["peer"]));
        assert_eq!(serde_json::from_value::<Trial>(json).unwrap(), trial);
    }
}
