//! What every trial compares: a change is good if what worked before it still works. Only a check that has passed
//! before counts, so neither an old fault nor a new kind of check fails a trial.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use findings::Finding;

/// Something that the owner would miss.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Check {
    /// This unit is up, and does not keep restarting.
    Unit(String),
    /// A peer answers through the mesh.
    Peer,
    /// k3s is up, and its Node is Ready.
    Kubernetes,
    /// A pod answers.
    PodTraffic,
    /// A login by SSH works.
    Login,
    /// The channel's index can be read.
    Channel,
}

/// The checks that were run, each with its finding if it has failed. A check that does not apply has no entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Results(pub BTreeMap<Check, Result<(), Finding>>);

impl Results {
    /// The checks that have passed.
    pub fn passed(&self) -> BTreeSet<Check> {
        self.0.iter().filter(|(_, result)| result.is_ok()).map(|(check, _)| check.clone()).collect()
    }

    /// The checks that have passed `before`, and fail now.
    pub fn regressions<'a>(&'a self, before: &'a BTreeSet<Check>) -> impl Iterator<Item = (&'a Check, &'a Finding)> {
        before.iter().filter_map(|check| Some((check, self.0.get(check)?.as_ref().err()?)))
    }
}
