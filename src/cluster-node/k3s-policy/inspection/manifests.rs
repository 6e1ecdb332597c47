//! Finds the files in a server's directory of manifests that k3s cannot apply. k3s tries again every 15 s, and reports
//! each failure by an Event of the file's Addon.
//!
//! The Events only show that a failure has begun: after three minutes k3s drops most of them, and the API deletes the
//! others after an hour. It has ended when the Addon has the file's checksum. k3s 1.21 records no checksums, so there
//! any change of the file ends it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::api::Request;
use crate::certificates::parse_api_time;
use crate::drain::objects::{Addon, Event};
use base::UnixTime;
use base::text::{printable, to_hex};
use findings::{Finding, Kind};

pub const DIRECTORY: &str = "/var/lib/rancher/k3s/server/manifests";
/// The subdirectory into which a machine copies the manifests of its partition `config`.
const COPIES: &str = "config-partition/";
/// A manifest may fail for a while because it needs a kind of object that another one defines.
const MIN_FAILURE: Duration = Duration::from_secs(60);
/// Unlike the Event, the line in the log does not expire.
const SHOW_ERROR: &str = "grep 'Failed to process config' /var/log/cluster-os/k3s.log | tail -n 1";

pub fn events() -> Request {
    Request::get("/api/v1/namespaces/kube-system/events?fieldSelector=involvedObject.kind%3DAddon")
}

pub fn addons() -> Request {
    Request::get("/apis/k3s.cattle.io/v1/namespaces/kube-system/addons")
}

/// Whether k3s applies the file with this name, unless a file `NAME.skip` exists.
pub fn is_manifest(name: &str) -> bool {
    let extension = Path::new(name).extension().unwrap_or_default();
    !name.starts_with('.') && ["yaml", "yml", "json"].iter().any(|known| extension.eq_ignore_ascii_case(known))
}

#[derive(Clone, Debug)]
pub struct Manifest {
    /// Its path within [`DIRECTORY`].
    path: String,
    checksum: String,
    changed: UnixTime,
}

impl Manifest {
    pub fn new(path: String, content: &[u8], changed: UnixTime) -> Manifest {
        Manifest { path, checksum: to_hex(&Sha256::digest(content)), changed }
    }

    /// The name of its Addon: that of the file, up to the first dot.
    fn addon(&self) -> &str {
        self.path.rsplit('/').next().and_then(|name| name.split('.').next()).unwrap_or_default()
    }
}

/// The checksums of the manifests that fail, by their paths.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Failures(BTreeMap<String, String>);

impl Failures {
    /// Whether [`Failures::record`] could find anything.
    pub fn are_possible(&self, events: &[Event]) -> bool {
        !self.0.is_empty() || events.iter().any(is_failure)
    }

    /// Judges the manifests of the server `own`, and returns the findings.
    pub fn record(&mut self, own: &str, manifests: &[Manifest], addons: &[Addon], events: &[Event]) -> Vec<Finding> {
        let failing = Vec::from_iter(manifests.iter().filter(|manifest| self.fails(manifest, addons, events)));
        self.0 = failing.iter().map(|manifest| (manifest.path.clone(), manifest.checksum.clone())).collect();
        failing.into_iter().map(|manifest| finding(own, manifest)).collect()
    }

    fn fails(&self, manifest: &Manifest, addons: &[Addon], events: &[Event]) -> bool {
        let name = manifest.addon();
        if addons.iter().any(|addon| addon.metadata.name == name && addon.spec.checksum == manifest.checksum) {
            return false;
        }

        let own = || events.iter().filter(|event| event.involved_object.name == name);
        let success = own().filter(|event| event.reason == "AppliedManifest").filter_map(last_time).max();
        let failure = own().filter(|event| is_failure(event)).filter_map(last_time).max();
        if success >= failure.max(Some(manifest.changed)) {
            return false;
        }

        if let Some(checksum) = self.0.get(&manifest.path) {
            let records_checksums = addons.iter().any(|addon| !addon.spec.checksum.is_empty());
            if records_checksums || *checksum == manifest.checksum {
                return true;
            }
        }

        let first_failure = own().filter(|event| is_failure(event)).filter_map(first_time).min();
        let began = first_failure.max(success).unwrap_or_default().max(manifest.changed);
        failure.is_some_and(|failure| failure.since(began) >= MIN_FAILURE)
    }
}

fn is_failure(event: &Event) -> bool {
    event.kind == "Warning"
}

fn first_time(event: &Event) -> Option<UnixTime> {
    parse_api_time(event.first_timestamp.as_deref()?)
}

fn last_time(event: &Event) -> Option<UnixTime> {
    parse_api_time(event.last_timestamp.as_deref()?)
}

/// It does not quote k3s's error, which may contain a Secret of the file, because a finding goes into alerts.
fn finding(own: &str, manifest: &Manifest) -> Finding {
    let path = printable(&manifest.path);
    let file = match path.strip_prefix(COPIES) {
        Some(original) => format!("manifests/{original} on the partition config"),
        None => format!("{DIRECTORY}/{path}"),
    };

    let text = format!("k3s cannot apply a manifest of {own}: {file}");
    let remedy = format!("correct or remove it; for the cause, on {own}: {SHOW_ERROR}");
    Finding::warning(Kind::Kubernetes, format!("manifest/{path}"), text, remedy)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::{Addon, Event, Failures, Manifest, UnixTime, is_manifest};

    fn manifest(content: &str, minute: u64) -> Manifest {
        Manifest::new("apps/shop.v2.yaml".to_owned(), content.as_bytes(), UnixTime::from_secs(minute * 60))
    }

    fn event(kind: &str, reason: &str, first_minute: u64, last_minute: u64) -> Event {
        let time = |minute| format!("1970-01-01T00:{minute:02}:00Z");
        let times = json!({"firstTimestamp": time(first_minute), "lastTimestamp": time(last_minute)});
        let mut event = json!({"involvedObject": {"name": "shop"}, "type": kind, "reason": reason});
        event.as_object_mut().unwrap().extend(times.as_object().unwrap().clone());
        from_value(event).unwrap()
    }

    fn failed(first_minute: u64, last_minute: u64) -> Event {
        event("Warning", "ApplyManifestFailed", first_minute, last_minute)
    }

    fn applied(minute: u64) -> Event {
        event("Normal", "AppliedManifest", minute, minute)
    }

    fn addon(checksum: &str) -> Addon {
        from_value(json!({"metadata": {"name": "shop"}, "spec": {"checksum": checksum}})).unwrap()
    }

    fn fails(failures: &mut Failures, manifest: Manifest, checksum: &str, events: &[Event]) -> bool {
        !failures.record("a", &[manifest], &[addon(checksum)], events).is_empty()
    }

    #[test]
    fn only_a_lasting_failure_of_the_present_file_counts() {
        for (changed, events, expected) in [
            (1, vec![failed(1, 2)], true),
            (1, vec![failed(1, 1), failed(2, 2)], true),
            (1, vec![applied(1), failed(5, 6)], true),
            (1, vec![], false),
            (1, vec![failed(5, 5)], false),
            (1, vec![failed(1, 3), applied(3)], false),
            (1, vec![failed(1, 1), applied(2), applied(9), failed(9, 9)], false),
            (4, vec![failed(1, 3)], false),
        ] {
            assert_eq!(fails(&mut Failures::default(), manifest("bad", changed), "", &events), expected, "{events:?}");
        }
    }

    #[test]
    fn a_failure_outlasts_its_events_until_the_addon_has_the_checksum() {
        let mut failures = Failures::default();
        assert!(fails(&mut failures, manifest("bad", 1), "old", &[failed(1, 3)]));
        assert!(failures.are_possible(&[]));
        assert!(fails(&mut failures, manifest("still bad", 9), "old", &[]));

        let good = manifest("good", 10);
        assert!(!fails(&mut failures, good.clone(), &good.checksum, &[failed(10, 12)]));
        assert!(!failures.are_possible(&[applied(12)]));
    }

    #[test]
    fn without_checksums_a_change_of_the_file_ends_a_failure() {
        let mut failures = Failures::default();
        assert!(fails(&mut failures, manifest("bad", 1), "", &[failed(1, 3)]));
        assert!(fails(&mut failures, manifest("bad", 1), "", &[]));
        assert!(!fails(&mut failures, manifest("good", 9), "", &[failed(1, 3)]));
    }

    #[test]
    fn k3s_applies_visible_files_of_yaml_and_json() {
        assert_eq!(["a.yaml", "a.JSON", ".a.yaml", "a.yaml.skip"].map(is_manifest), [true, true, false, false]);
    }
}
