//! Moves the values that all machines have in their node.yaml into the first cluster.yaml. If they stayed in node.yaml,
//! they would override every later change in cluster.yaml.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::forms::{self, stored_key};
use crate::tree::{self, get, remove, set};
use crate::{inherited, k3s_binary};
use base::text;

/// The keys that can move, as cluster.yaml names them. The login password does not move, because it must also work in
/// an older image.
pub const KEYS: [&str; 11] = [
    "firewall",
    "k3s",
    k3s_binary::KEY,
    crate::k3s_version::KEY,
    "virtual_ip",
    "alerts",
    "upgrade",
    "backup",
    crate::copies::KEY,
    "network.ntp",
    crate::time_zone::KEY,
];
/// The [`KEYS`] whose change needs no trial. The owner may already change these in the first edit.
const UNTRIED_KEYS: [&str; 5] = ["alerts", "upgrade", "backup", crate::copies::KEY, crate::time_zone::KEY];
/// The start of the comment in cluster.yaml that lists the digests of all moved values. It is a comment because an
/// older version would refuse a new key.
const DIGESTS_COMMENT: &str = "# This file replaces the values of node.yaml that have these digests:";
const DIGEST_CHARS: usize = 8;

/// The values of [`KEYS`] that the owner has chosen in a node.yaml.
fn chosen(own: &[u8]) -> BTreeMap<&'static str, Value> {
    let file = inherited::chosen(own);
    let mut values = BTreeMap::new();
    for key in KEYS {
        if let Some(value) = get(&file, &stored_key(key)) {
            values.insert(key, value.clone());
        }
    }
    values
}

fn digest(key: &str, value: &Value) -> String {
    let mut setting = json!({key: value});
    setting.sort_all_objects();
    text::to_hex(&Sha256::digest(setting.to_string())).chars().take(DIGEST_CHARS).collect()
}

/// The digests of the movable values in the node.yaml `own`. A machine reports them to the others.
pub fn digests(own: &[u8]) -> Vec<String> {
    chosen(own).iter().map(|(key, value)| digest(key, value)).collect()
}

/// Returns the cluster.yaml `shared`, with each value of the node.yaml `own` that all other machines have too. `others`
/// are the [`digests`] of those machines.
pub fn added(shared: &[u8], own: &[u8], others: &[BTreeSet<String>]) -> Vec<u8> {
    let mut common = chosen(own);
    common.retain(|key, value| others.iter().all(|other| other.contains(&digest(key, value))));

    let listed: String = common.iter().map(|(key, value)| format!(" {}", digest(key, value))).collect();
    let comment = if listed.is_empty() { String::new() } else { format!("{DIGESTS_COMMENT}{listed}\n") };

    let edited = tree::edit(shared, |file| {
        for (key, value) in common {
            set(file, key, value);
        }
    });
    match edited {
        Ok(edited) => [comment.into_bytes(), edited].concat(),
        Err(_) => shared.to_vec(),
    }
}

/// The digests in the comment of a cluster.yaml.
fn moved_digests(shared: &[u8]) -> String {
    String::from_utf8_lossy(shared)
        .lines()
        .find_map(|line| line.strip_prefix(DIGESTS_COMMENT))
        .unwrap_or_default()
        .to_owned()
}

/// Finds a key that the first cluster.yaml takes over from the node.yaml `own` and changes at the same time, although a
/// change of it needs a trial. node.yaml would override the new value for good, so the trial would test nothing.
pub fn changed_too_early(own: &[u8], shared: &[u8]) -> Option<&'static str> {
    let moved = moved_digests(shared);
    let shared = tree::sections(shared).ok()?;

    for (key, value) in chosen(own) {
        let is_moved = moved.contains(&digest(key, &value));
        let needs_trial = !UNTRIED_KEYS.contains(&key);
        if is_moved && needs_trial && get(&shared, key).is_some_and(|new| differs(&value, new)) {
            return Some(key);
        }
    }
    None
}

/// Whether `shared` changes the value `own`. In a section, only the keys that both have are compared.
fn differs(own: &Value, shared: &Value) -> bool {
    match own.as_object().zip(shared.as_object()) {
        Some((own, shared)) => own.iter().any(|(name, value)| shared.get(name).is_some_and(|new| new != value)),
        None => own != shared,
    }
}

/// Returns the node.yaml `own` without the values that the cluster.yaml `shared` makes redundant: those that it has
/// too, and those that it has taken over and changed. `None` if there are no such values.
pub fn without(own: &[u8], shared: &[u8]) -> Option<Vec<u8>> {
    let moved = moved_digests(shared);
    let shared = tree::sections(shared).ok()?;

    let mut repeated = Vec::new();
    for (key, value) in chosen(own) {
        match (&value, get(&shared, key)) {
            // A value that has moved and needs no trial is removed even if `shared` has changed it.
            (_, Some(_)) if UNTRIED_KEYS.contains(&key) && moved.contains(&digest(key, &value)) => {
                repeated.push(stored_key(key))
            }
            // Sections are compared key by key, except `k3s_binary`: its checksum fits only its source.
            (Value::Object(own), Some(Value::Object(shared))) if key != k3s_binary::KEY => {
                let names = own.iter().filter(|(name, value)| shared.get(*name) == Some(value));
                repeated.extend(names.map(|(name, _)| format!("{}.{name}", stored_key(key))));
            }
            (own, Some(shared)) if shared == own => repeated.push(stored_key(key)),
            _ => {}
        }
    }
    if repeated.is_empty() {
        return None;
    }

    let edited = forms::edit(own, |file| {
        for key in &repeated {
            remove(file, key);
        }
    });
    edited.ok()
}

#[cfg(test)]
mod tests {
    use super::{added, changed_too_early, digests, without};
    use crate::NodeYaml;
    use crate::shared_config::Layer;
    use crate::shared_config::effective;

    const COMMON: &str = "alerts: {url: 'http://a/b', after: 1m}\ntime_zone: Asia/Tokyo\n";

    #[test]
    fn only_what_all_machines_have_moves_and_then_follows_cluster_yaml() {
        let own = format!("{COMMON}network: {{address: 10.0.0.2/24, ntp: first}}\nfirewall: {{allow: [22, 80]}}\n");
        let other = "time_zone: Asia/Tokyo\nalerts: {after: 1m, url: 'http://a/b'}\nnetwork: {ntp: first}\n";
        let first = added(b"", own.as_bytes(), &[digests(other.as_bytes()).into_iter().collect()]);
        let first = String::from_utf8(first).unwrap();
        assert!(!first.contains("firewall"), "{first}");
        assert!(!first.contains("address"), "{first}");

        let left = without(own.as_bytes(), first.as_bytes()).unwrap();
        let merged = |own: &[u8], shared: &str| NodeYaml::parse(&effective(own, Some(&Layer::new(shared))));
        assert!(merged(&left, &first).config == NodeYaml::parse(own.as_bytes()).config);
        assert_eq!(without(&left, first.as_bytes()), None);
        assert_eq!(without(own.as_bytes(), first.replace("Tokyo", "Seoul").as_bytes()).as_ref(), Some(&left));

        let later = merged(&left, &first.replace("Tokyo", "Seoul").replace("first", "second").replace("/b", "/c"));
        assert_eq!(later.config.time_zone().as_deref(), Some("Asia/Seoul"));
        assert_eq!(later.network.ntp, ["second"]);
        let url = later.config.alerts().url.unwrap();
        assert!(url.ends_with("/c"), "{url}");
    }

    #[test]
    fn the_first_version_may_change_only_the_moved_values_that_need_no_trial() {
        let own = format!("{COMMON}firewall: {{allow: [22, 8080]}}\nnetwork: {{ntp: first}}\n");
        let first = String::from_utf8(added(b"", own.as_bytes(), &[])).unwrap();
        let early = |old, new| changed_too_early(own.as_bytes(), first.replace(old, new).as_bytes());

        assert_eq!([early("8080", "443"), early("first", "second")], [Some("firewall"), Some("network.ntp")]);
        assert_eq!(early("Tokyo", "Seoul"), None);
        assert_eq!(changed_too_early(own.as_bytes(), b"firewall: {allow: [22]}"), None);
    }

    #[test]
    fn a_value_that_differs_keeps_overriding() {
        let left = without(COMMON.as_bytes(), b"alerts: {url: 'http://a/c', after: 1m}\ntime_zone: UTC\n").unwrap();
        let left = String::from_utf8(left).unwrap();
        assert!(left.contains("http://a/b"), "{left}");
        assert!(left.contains("Tokyo"), "{left}");
        assert!(!left.contains("after"), "{left}");
    }
}
