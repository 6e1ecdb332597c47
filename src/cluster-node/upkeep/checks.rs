//! The checks that every trial compares. A change has failed if the node has an error that it did not have before, or
//! if something that worked has failed. Only a check that has passed before counts, so an old fault fails no trial.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};

use findings::{Finding, Findings, Kind};

/// Something that must keep working after a change. The variants are ordered so that a cause comes before its effects.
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
    /// This revision of a workload has a ready pod, if it has any on the node. It is run only on request.
    Workload(String),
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

    /// Whether the check is too costly to repeat once it has passed: it fills logs, asks a foreign server, or mounts a
    /// partition.
    pub fn is_costly(&self) -> bool {
        matches!(self, Check::Login | Check::Channel | Check::Signature)
    }

    /// Whether 0.3.0 knows this check, and so can read a file that contains it.
    pub(crate) fn is_in_all_releases(&self) -> bool {
        !matches!(self, Check::NewPod | Check::Workload(_) | Check::Signature | Check::NoErrorBut(_))
    }

    /// Whether it needs k3s on this node, and the API of Kubernetes.
    pub fn needs_kubernetes(&self) -> bool {
        match self {
            Check::Unit(name) => name == "k3s" || name == "k3s-node",
            other => matches!(other, Check::Kubernetes | Check::NewPod | Check::PodTraffic | Check::Workload(_)),
        }
    }
}

/// Deserializes a check. A check that only a later version knows becomes `None`.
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

/// The checks that were run, each with its finding if it has failed. A check that cannot be made counts as failed. A
/// check has no entry only if the owner has turned its subject off, or if its subject is an unused part of the image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Results(pub BTreeMap<Check, Result<(), Finding>>);

impl Results {
    /// Adds the [`Check::NoErrorBut`] checks. Without `only`, this records a baseline: one passing check that lists the
    /// node's present errors. With `only`, each such check in it fails if the node has an error that the check does not
    /// list.
    pub fn add_errors(&mut self, only: Option<&BTreeSet<Check>>, findings: impl Fn() -> Findings) {
        let id = |error: &Finding| format!("{}/{}", error.kind.word(), error.key);
        let Some(only) = only else {
            self.0.insert(Check::NoErrorBut(findings().errors().map(id).collect()), Ok(()));
            return;
        };

        // Errors about a peer are ignored, since the change is not their cause. Errors of k3s are ignored, since k3s
        // has its own checks, which know when it is held back.
        let counts = |error: &&Finding| error.peers.is_empty() && !matches!(error.kind, Kind::K3s | Kind::K3sBinary);
        for check in only {
            let Check::NoErrorBut(known) = check else { continue };
            let present = findings();
            let new = present.errors().filter(counts).filter(|error| !known.contains(&id(error)));
            // An error of the system goes first. Otherwise an error that `excuse_mistakes` later removes could hide it.
            let result = match new.min_by_key(|error| Origin::of(error)) {
                Some(first) => Err(first.clone()),
                None => Ok(()),
            };
            self.0.insert(check.clone(), result);
        }
    }

    /// Removes the failures that a mistake in the owner's files explains. A setting that does not fit the machine
    /// explains a failure only if the machine `has_new_settings`.
    pub fn excuse_mistakes(&mut self, has_new_settings: bool) {
        self.0.retain(|_, result| match result.as_ref().map_err(Origin::of) {
            Ok(()) | Err(Origin::System) => true,
            Err(Origin::Setting) => !has_new_settings,
            Err(Origin::File) => false,
        });
    }

    /// The checks that have passed.
    pub fn passed(&self) -> BTreeSet<Check> {
        self.0.iter().filter(|(_, result)| result.is_ok()).map(|(check, _)| check.clone()).collect()
    }

    /// The checks that have passed `before`, and fail now.
    pub fn regressions<'a>(&'a self, before: &'a BTreeSet<Check>) -> impl Iterator<Item = (&'a Check, &'a Finding)> {
        before.iter().filter_map(|check| match self.0.get(check) {
            Some(Err(finding)) => Some((check, finding)),
            Some(Ok(())) | None => None,
        })
    }
}

/// Where the cause of a failure may be.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    System,
    /// A valid setting that does not fit the machine.
    Setting,
    /// A file that was refused.
    File,
}

impl Origin {
    fn of(finding: &Finding) -> Origin {
        match finding.kind {
            Kind::Config | Kind::InvalidConfig | Kind::SharedConfig | Kind::K3sFiles => Origin::File,
            Kind::DataDisks | Kind::Network | Kind::Firewall | Kind::Backup | Kind::KernelArguments => Origin::Setting,
            _ => Origin::System,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Check, Finding, Findings, Kind, Results};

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
    fn an_owners_mistake_is_excused_and_hides_no_other_error() {
        let before = [Check::NoErrorBut([].into())].into();
        let blamed = |kinds: &[Kind], has_new_settings| {
            let errors = || kinds.iter().map(|kind| Finding::error(kind.clone(), "key", "text", "")).collect();
            let mut results = Results::default();
            results.add_errors(Some(&before), errors);
            results.excuse_mistakes(has_new_settings);
            results.regressions(&before).next().map(|(_, finding)| finding.kind.clone())
        };

        assert_eq!(blamed(&[Kind::Config], false), None);
        assert_eq!(blamed(&[Kind::Config, Kind::DataDisks], false), Some(Kind::DataDisks));
        assert_eq!(blamed(&[Kind::Config, Kind::DataDisks], true), None);
        assert_eq!(blamed(&[Kind::DataDisks, Kind::PodFiles], true), Some(Kind::PodFiles));
    }
}
