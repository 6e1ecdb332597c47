//! The trial of a new k3s: what is stored of it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::checks::Check;
use config::k3s_binary::Checksum;

/// A trial that runs or has failed. It is on the disk before the new binary is selected.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Trial {
    /// The new binary.
    pub binary: Checksum,
    /// The binary before it; `None` for that of the image.
    pub previous: Option<Checksum>,
    /// The checks that have passed with that one; none if it was not up.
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
    /// The same, and node.yaml has named another binary since.
    Withdrawn(String),
}
