//! What a trial boot expects, and how it has ended. Older and newer images read and write the same file.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::checks::{Check, Results, known_check, known_checks};
use crate::own_units::OwnUnits;
use crate::unit_checks;
use crate::upgrade::pod_evidence::Expectation;
use crate::upgrade::ssh_format::KeyId;
use crate::upgrade::{Manifest, TrustedKeys, Version};
use findings::{Finding, Kind, Severity};
use units::control::status::UnitStatus;

/// The units that make a machine a node. Images up to 0.2.0 expect only these.
pub(crate) const BASIC_UNITS: [&str; 6] = ["network", "identity", "wg0", "gossip", "node-agent", "ssh"];

/// The reason for the rollback from an image that has recorded no problem.
pub(crate) const NEVER_STARTED: &str =
    "it stopped before its units started, as by a panic, a hang or an unreadable disk";

/// The health baseline that the old image stores before an upgrade. The new image adds its last problem, which the old
/// one reports after a rollback.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Baseline {
    pub version: String,
    /// The basic units that were up before the upgrade.
    #[serde(default)]
    pub units: Vec<String>,
    /// The number of network cards that had a driver before the upgrade. Only images up to 0.2.0 compare it.
    #[serde(default)]
    pub cards: usize,
    /// Whether the machine lacked its k3s before the upgrade already.
    #[serde(default)]
    pub lacked_k3s: bool,
    /// What worked in Kubernetes before the upgrade. The new image removes it when that has worked again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<Expectation>,
    /// The last problem that the new image has recorded; `None` if its units never started.
    #[serde(default)]
    pub wrong: Option<String>,
    /// The checks that passed before the upgrade. They stay when the image is marked good. 0.2.0 stores none.
    #[serde(default, deserialize_with = "known_checks", skip_serializing_if = "BTreeSet::is_empty")]
    pub checks: BTreeSet<Check>,
    /// The owner's units at the install. Images up to 0.4.0 store none, and the trial then adds them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own_units: Option<OwnUnits>,
    /// Whether the trial is that of a return to the previous image.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rollback: bool,
    /// The signatures of the upgrade file, for [`Check::Signature`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signatures: Option<Signatures>,
    /// The check to which `wrong` belongs.
    #[serde(default, deserialize_with = "known_check", skip_serializing_if = "Option::is_none")]
    pub failed: Option<Check>,
    /// Whether a trial boot has lasted until its timeout, and `failed` is its verdict. Otherwise each boot was
    /// interrupted, as by a power cut or a panic. It is stored as `is_verdict`, because 0.3.0 would bar the release at
    /// once if it found a field `has_verdict`.
    #[serde(rename = "is_verdict", default, skip_serializing_if = "std::ops::Not::not")]
    pub has_verdict: bool,
}

/// The signatures with which an upgrade file was accepted.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Signatures {
    /// Its manifest, which may be signed.
    pub manifest: String,
    /// The key of its appended SSH signature.
    pub signer: Option<KeyId>,
}

impl Signatures {
    /// The result of [`Check::Signature`] for an image of `product` that trusts these keys.
    #[expect(clippy::result_large_err, reason = "a result is stored in a map, and not passed up through calls")]
    pub fn check(&self, product: &str, trusted: base::Result<TrustedKeys>) -> Result<(), Finding> {
        let cause = match trusted {
            Ok(keys) if self.signer.is_some_and(|signer| keys.contains(&signer)) => return Ok(()),
            Ok(keys) if Manifest::parse(self.manifest.as_bytes(), product, &keys).is_ok() => return Ok(()),
            Ok(_) => "it does not trust the key that has signed it; build it with that key, or without any".into(),
            Err(cause) => cause,
        };
        let message = format!("the image would refuse the channel's next release: {cause}");
        Err(Finding::from_message(Severity::Error, Kind::Upgrade, "signature", message))
    }
}

impl Baseline {
    /// Records the `checks` that pass before the upgrade to `version`, also in the form of older images.
    pub fn new(version: String, checks: BTreeSet<Check>, cards: usize) -> Baseline {
        let mut baseline = Baseline::unknown(version);
        baseline.units.retain(|name| checks.contains(&Check::Unit(name.clone())));
        Baseline { cards, lacked_k3s: !checks.contains(&Check::K3sSupply), checks, ..baseline }
    }

    /// The baseline to use if the old image has stored none: the basic units count.
    pub fn unknown(version: String) -> Baseline {
        Baseline { version, units: BASIC_UNITS.map(str::to_owned).to_vec(), ..Baseline::default() }
    }

    /// The baseline in place of a damaged one. Its checks apply only if the configuration turns their feature on.
    pub fn implied(version: String, kubernetes: Option<Expectation>) -> Baseline {
        let checks = [Check::Login, Check::Kubernetes, Check::PodTraffic, Check::Channel].into();
        Baseline { checks, kubernetes, ..Baseline::unknown(version) }
    }

    /// The checks that must pass, including those that an older image has recorded in its own form.
    pub fn expected(&self) -> BTreeSet<Check> {
        let mut checks = self.checks.clone();
        checks.extend(self.units.iter().cloned().map(Check::Unit));
        if !self.lacked_k3s {
            checks.insert(Check::K3sSupply);
        }

        // The unit `identity` waits for an address.
        if self.units.iter().any(|name| name == "identity") {
            checks.insert(Check::Address);
        }
        checks
    }

    /// Whether the trial is of a newer image. A trial without checks is taken for one of kernel arguments, although an
    /// upgrade from 0.2.0 has no checks either.
    pub fn is_of_upgrade(&self) -> bool {
        !self.is_rollback && !self.checks.is_empty()
    }

    /// The units that the image must have. The basic units are required only if the baseline has no
    /// [`Check::NoErrorBut`], which would show whether the node works without one of them.
    pub(crate) fn required_units(&self) -> BTreeSet<String> {
        let has_errors_check = self.checks.iter().any(|check| matches!(check, Check::NoErrorBut(_)));
        let mut required: BTreeSet<String> = self.own_units.iter().flat_map(OwnUnits::names).cloned().collect();
        required.insert(unit_checks::SOAK_UNIT.to_owned());

        if !has_errors_check {
            let basic = self.units.iter().filter(|name| self.checks.contains(&Check::Unit((*name).clone())));
            required.extend(basic.cloned());
        }
        required
    }

    /// The owner's units that it expects.
    pub(crate) fn tested_units(&self) -> Vec<&str> {
        let own = self.own_units.iter().flat_map(OwnUnits::names);
        own.filter(|name| self.checks.contains(&Check::Unit((*name).clone()))).map(String::as_str).collect()
    }

    /// Takes the failures out of `results` that follow from an edit since the install. `own` has the present files.
    pub fn excuse_edits(&self, results: &mut Results, units: &[UnitStatus], own: &OwnUnits) {
        if let Some(before) = &self.own_units {
            unit_checks::excuse_edits(results, units, &own.edited_since(before));
        }
    }

    /// Whether it belongs to an image that was installed after `running`.
    pub fn is_for_newer_than(&self, running: &Version) -> bool {
        self.version.parse::<Version>().is_ok_and(|version| version > *running)
    }

    /// The baseline for a trial of `running`. If a newer image was installed during that trial, its baseline has
    /// replaced the stored one. It has the same expectations, which are then taken from it.
    pub fn for_trial(stored: Option<Baseline>, running: &Version) -> Baseline {
        let unknown = Baseline::unknown(running.to_string());
        match stored {
            Some(stored) if stored.version == unknown.version => stored,
            Some(stored) if stored.is_for_newer_than(running) => Baseline {
                kubernetes: stored.kubernetes,
                checks: stored.checks,
                own_units: stored.own_units,
                ..unknown
            },
            _ => unknown,
        }
    }

    /// The reason for the rollback.
    pub fn reason(&self) -> String {
        match &self.wrong {
            Some(wrong) => format!("when it was last seen, {wrong}"),
            None => NEVER_STARTED.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Baseline, Check, Signatures, TrustedKeys};
    use crate::sample_upgrade_file::{public, upgrade};
    use crate::upgrade::ssh_format::key_of_line;
    use crate::upgrade::ssh_signature::tests::PUBLIC_KEY;

    #[test]
    fn an_image_must_trust_one_of_the_keys_that_have_signed_it() {
        let manifest = String::from_utf8(upgrade(1, "p x86_64", "2", b"")).unwrap();
        let signatures = Signatures { manifest, signer: key_of_line(PUBLIC_KEY) };
        let passes = |keys: &str| signatures.check("p x86_64", TrustedKeys::parse(keys)).is_ok();
        assert_eq!([&public(1), PUBLIC_KEY, &public(2), "no key"].map(passes), [true, true, false, false]);
    }

    #[test]
    fn older_and_newer_images_share_the_baseline() {
        let unit = |name: &str| Check::Unit(name.to_owned());
        let read = |text: &str| serde_json::from_str::<Baseline>(text).unwrap();

        let older = read(r#"{"version": "2", "units": ["identity"], "cards": 1, "has_failed_pods": true}"#);
        assert_eq!(older.expected(), [Check::K3sSupply, Check::Address, unit("identity")].into());

        let newer = read(r#"{"version": "2", "checks": ["gpu", {"unit": "a"}, {"disk": 1}, "peer"], "failed": "gpu"}"#);
        assert_eq!(newer.checks, [unit("a"), Check::Peer].into());
        assert_eq!(newer.failed, None);

        let own = Baseline::new("2".to_owned(), [Check::K3sSupply, unit("web"), unit("wg0")].into(), 1);
        let text = serde_json::to_string(&own).unwrap();
        assert!(
            text.starts_with(r#"{"version":"2","units":["wg0"],"cards":1,"lacked_k3s":false,"wrong":null,"#),
            "{text}"
        );
        assert_eq!(read(&text), own);
    }

    #[test]
    fn a_baseline_with_unknown_or_missing_fields_is_parsed() {
        let read = |text: &str| serde_json::from_str::<Baseline>(text).unwrap();
        assert_eq!(
            read(r#"{"version": "1", "more": []}"#),
            Baseline { version: "1".to_owned(), ..Baseline::default() }
        );
        let shown = Baseline::default().reason();
        assert!(shown.contains("panic"), "{shown}");
    }
}
