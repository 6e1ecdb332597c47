//! What every trial compares: a change is good if what worked before it still works. Only a check that has passed
//! before counts, so neither an old fault nor a new kind of check fails a trial.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use findings::{Finding, Findings, Kind, Severity};
use units::control::status::UnitStatus;
use units::unit::UnitState::{self, Backoff, Done, Off, Skipped, Up, Waiting};

/// The unit that runs the trial of an image.
const TRIAL_UNIT: &str = "upgrade";

/// Something that the owner would miss. Causes stand before their effects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Check {
    /// The image has what the k3s in use needs.
    K3sSupply,
    /// The node has an address that others can reach.
    Address,
    /// This unit is up, and does not keep restarting.
    Unit(String),
    /// A login by SSH works.
    Login,
    /// A peer answers through the mesh.
    Peer,
    /// k3s is up, and its Node is Ready.
    Kubernetes,
    /// A pod answers.
    PodTraffic,
    /// The channel's index can be read.
    Channel,
}

impl Check {
    /// Whether it also fails when another computer is off: the DHCP server, the peers, or the channel's server.
    pub fn depends_on_others(&self) -> bool {
        matches!(self, Check::Address | Check::Peer | Check::Channel)
    }

    /// Whether it needs k3s on this node, and the API of Kubernetes.
    pub fn needs_kubernetes(&self) -> bool {
        match self {
            Check::Unit(name) => name == "k3s" || name == "k3s-node",
            other => matches!(other, Check::Kubernetes | Check::PodTraffic),
        }
    }
}

/// The checks that were run, each with its finding if it has failed. A check that does not apply has no entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Results(pub BTreeMap<Check, Result<(), Finding>>);

impl Results {
    /// The checks of PID 1's units, given the node's findings. A job has none, nor has a unit that is not meant to run.
    pub fn of_units(units: &[UnitStatus], findings: &Findings) -> Results {
        let held = held_units(units);
        let applies = |unit: &&UnitStatus| {
            let is_held = unit.name == TRIAL_UNIT || held.contains(&*unit.name);
            unit.schedule.is_none() && !matches!(unit.state, Off | Skipped) && !is_held
        };

        Results(
            units
                .iter()
                .filter(applies)
                .map(|unit| (Check::Unit(unit.name.clone()), unit_result(unit, findings)))
                .collect(),
        )
    }

    /// The checks that have passed.
    pub fn passed(&self) -> BTreeSet<Check> {
        self.0.iter().filter(|(_, result)| result.is_ok()).map(|(check, _)| check.clone()).collect()
    }

    /// The checks that have passed `before`, and fail now.
    pub fn regressions<'a>(&'a self, before: &'a BTreeSet<Check>) -> impl Iterator<Item = (&'a Check, &'a Finding)> {
        before.iter().filter_map(|check| Some((check, self.0.get(check)?.as_ref().err()?)))
    }
}

/// A unit's state, as the end of "the unit X is".
pub fn describe(state: UnitState) -> &'static str {
    if state == Backoff { "waiting for its restart" } else { state.word() }
}

#[expect(clippy::result_large_err, reason = "a result is stored in a map, and not passed up through calls")]
fn unit_result(unit: &UnitStatus, findings: &Findings) -> Result<(), Finding> {
    let name = &unit.name;
    if let Some(finding) = findings.iter().find(|it| it.kind == Kind::Unit && it.key == *name) {
        return Err(finding.clone());
    }

    let text = |why: Option<&str>| {
        format!("the unit {name} is {}{}", describe(unit.state), why.map(|why| format!(": {why}")).unwrap_or_default())
    };
    let (severity, text) = match unit.state {
        Up | Done => return Ok(()),
        // Another unit has the fault.
        Waiting => (Severity::Note, format!("the unit {name} is {}", unit.why.as_deref().unwrap_or("waiting"))),
        // The unit's own text has a countdown, and a trial would store each new text.
        Backoff => (Severity::Warning, text(unit.history.last().and_then(|entry| entry.why.as_deref()))),
        _ => (Severity::Warning, text(unit.why.as_deref())),
    };
    Err(Finding::new(severity, Kind::Unit, name, text, format!("see 'initctl logs {name}'")))
}

/// The units that wait, directly or not, for a stopped unit, for the end of the trial, or for k3s, which has its own check.
fn held_units(units: &[UnitStatus]) -> BTreeSet<&str> {
    let holds = |unit: &&UnitStatus| {
        unit.state == Off || [TRIAL_UNIT, "k3s"].contains(&&*unit.name) && !matches!(unit.state, Up | Done | Skipped)
    };
    let mut holders = Vec::from_iter(units.iter().filter(holds));
    let mut held = BTreeSet::new();

    while let Some(holder) = holders.pop() {
        for unit in units.iter().filter(|unit| unit.state == Waiting) {
            // Only a strict dependency waits for a unit that is off.
            let mut strict = unit.needs.iter().chain(&unit.binds);
            let waits = match holder.state {
                Off => strict.any(|name| *name == holder.name),
                _ => strict.chain(&unit.wants).any(|name| name.trim_end_matches('?') == holder.name),
            };
            if waits && held.insert(&*unit.name) {
                holders.push(unit);
            }
        }
    }
    held
}
