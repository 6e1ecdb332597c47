//! What every trial compares: a change has failed if the node has an error that it did not have before, or if something
//! that worked has failed or vanished. Only a check that has passed before counts, so an old fault fails no trial.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};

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
    /// A pod has started since the last start of k3s. It is run only on request, since it starts one.
    NewPod,
    /// A pod answers.
    PodTraffic,
    /// The channel's index can be read.
    Channel,
    /// The image accepts the signature of its own upgrade file, and so that of the channel's next release.
    Signature,
    /// The node has no error but these, each as `KIND/KEY`.
    NoErrorBut(BTreeSet<String>),
}

impl Check {
    /// Whether it also fails when another computer is off: the DHCP server, the peers, or the channel's server.
    pub fn depends_on_others(&self) -> bool {
        matches!(self, Check::Address | Check::Peer | Check::Channel)
    }

    /// Whether it can fail during a trial for a cause that has nothing to do with the change.
    pub fn may_fail_anyway(&self) -> bool {
        self.depends_on_others() || self.needs_kubernetes() || matches!(self, Check::NoErrorBut(_))
    }

    /// Whether 0.3.0 can read it.
    pub(crate) fn is_in_all_releases(&self) -> bool {
        !matches!(self, Check::NewPod | Check::Signature | Check::NoErrorBut(_))
    }

    /// Whether it needs k3s on this node, and the API of Kubernetes.
    pub fn needs_kubernetes(&self) -> bool {
        match self {
            Check::Unit(name) => name == "k3s" || name == "k3s-node",
            other => matches!(other, Check::Kubernetes | Check::NewPod | Check::PodTraffic),
        }
    }
}

/// Reads a check. One of a later version is `None`.
pub(crate) fn known_check<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Check>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Stored {
        Known(Check),
        Other(IgnoredAny),
    }
    Ok(if let Stored::Known(check) = Stored::deserialize(input)? { Some(check) } else { None })
}

pub(crate) fn known_checks<'de, D: Deserializer<'de>>(input: D) -> Result<BTreeSet<Check>, D::Error> {
    #[derive(Deserialize)]
    struct Stored(#[serde(deserialize_with = "known_check")] Option<Check>);
    Ok(Vec::<Stored>::deserialize(input)?.into_iter().filter_map(|stored| stored.0).collect())
}

/// The checks that were run, each with its finding if it has failed. A check that does not apply has no entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Results(pub BTreeMap<Check, Result<(), Finding>>);

impl Results {
    /// The checks of PID 1's units, given the node's findings. A job has none, nor has a unit that was stopped.
    pub fn of_units(units: &[UnitStatus], findings: &Findings) -> Results {
        let held = held_units(units);
        let applies = |unit: &&UnitStatus| {
            let is_held = unit.name == TRIAL_UNIT || held.contains(&*unit.name);
            // The settings turn these on and off, and they have checks of their own.
            let is_optional = unit.name == "ssh" || unit.name.starts_with("k3s");
            let is_off = unit.state == Off || unit.state == Skipped && is_optional;
            unit.schedule.is_none() && !is_off && !is_held
        };

        Results(
            units
                .iter()
                .filter(applies)
                .map(|unit| (Check::Unit(unit.name.clone()), unit_result(unit, findings)))
                .collect(),
        )
    }

    /// Adds the checks of the node's errors: those that are among `only`, or else one that passes by allowing them.
    pub fn add_errors(&mut self, only: Option<&BTreeSet<Check>>, findings: impl Fn() -> Findings) {
        let id = |error: &Finding| format!("{}/{}", error.kind.word(), error.key);
        let Some(only) = only else {
            self.0.insert(Check::NoErrorBut(findings().errors().map(id).collect()), Ok(()));
            return;
        };

        // The fault of a peer is none of the change. k3s has its own checks, which know when it is held back.
        let counts = |error: &&Finding| error.peers.is_empty() && !matches!(error.kind, Kind::K3s | Kind::K3sBinary);
        for check in only {
            let Check::NoErrorBut(known) = check else { continue };
            let new = findings().errors().filter(counts).find(|error| !known.contains(&id(error))).cloned();
            self.0.insert(check.clone(), new.map_or(Ok(()), Err));
        }
    }

    /// Adds a failure for each unit that has worked `before`, and is not among the `units` any more.
    pub(crate) fn add_vanished(&mut self, before: &BTreeSet<Check>, units: &[UnitStatus]) {
        for check in before {
            if let Check::Unit(name) = check
                && units.iter().all(|unit| unit.name != *name)
            {
                let text = format!("the unit {name} has vanished");
                let remedy = "to retire a unit, first give it 'enabled = false' in one release";
                self.0.entry(check.clone()).or_insert(Err(Finding::warning(Kind::Unit, name, text, remedy)));
            }
        }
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

#[cfg(test)]
mod tests {
    use super::{Check, Finding, Findings, Kind, Results, UnitState, UnitStatus};

    #[test]
    fn only_a_new_error_of_the_node_itself_is_a_regression() {
        let disk = |point| Finding::error(Kind::DataDisks, point, "it is gone", "");
        let mut before = Results::default();
        before.add_errors(None, || Findings::from_iter([disk("/a")]));
        let before = before.passed();

        let fails = |finding: &Finding| {
            let mut results = Results::default();
            results.add_errors(Some(&before), || Findings::from_iter([finding.clone()]));
            results.regressions(&before).next().is_some()
        };
        assert!(fails(&disk("/b")));
        for other in [
            disk("/a"),
            Finding::warning(Kind::DataDisks, "/b", "it is slow", ""),
            Finding::error(Kind::Tunnel, "paths", "no path", "").with_peers(["pc2".to_owned()]),
            Finding::error(Kind::K3s, "", "it is not Ready", ""),
        ] {
            assert!(!fails(&other), "{other}");
        }
    }

    #[test]
    fn a_unit_that_has_vanished_or_is_skipped_is_a_regression_and_a_stopped_one_is_none() {
        let units = |state| {
            ["watchdog", "k3s"].map(|name| UnitStatus { name: name.to_owned(), state, ..UnitStatus::default() })
        };
        let before = Results::of_units(&units(UnitState::Up), &Findings::default()).passed();
        let failed = |units: &[UnitStatus]| {
            let mut results = Results::of_units(units, &Findings::default());
            results.add_vanished(&before, units);
            Vec::from_iter(results.regressions(&before).map(|(check, _)| check.clone()))
        };

        let watchdog = [Check::Unit("watchdog".to_owned())];
        assert_eq!(failed(&units(UnitState::Skipped)), watchdog);
        assert_eq!(failed(&units(UnitState::Up)[1..]), watchdog);
        assert_eq!(failed(&units(UnitState::Off)), []);
    }
}
