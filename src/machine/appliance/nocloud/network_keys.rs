//! Merges the keys of `network-config` into the section `network:` of node.yaml, one by one.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::setting::digest_of;
use config::{NodeYaml, Part};

/// Stands for the keys directly below `network:`, in place of the name of an interface.
pub(super) const TOP: &str = "";
/// The keys directly below `network:` that belong to one interface.
const LINK_KEYS: [&str; 5] = ["address", "gateway", "vlan", "mtu", "routes"];

/// The digest of each value, by interface and key.
pub(super) type Digests = BTreeMap<String, BTreeMap<String, String>>;

/// The values of a section `network:`, by interface and key.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Keys(BTreeMap<String, Map<String, Value>>);

impl Keys {
    pub fn of(section: Option<&Value>) -> Keys {
        let map = |value: Option<&Value>| value.and_then(Value::as_object).cloned().unwrap_or_default();
        let mut top = map(section);
        let links = map(top.remove("links").as_ref());

        let mut all = BTreeMap::new();
        for (name, keys) in links {
            let is_mac_address = name.contains(':');
            let name = if is_mac_address { name.to_lowercase() } else { name };
            all.insert(name, map(Some(&keys)));
        }
        all.insert(TOP.to_owned(), top);

        for keys in all.values_mut() {
            keys.retain(|_, value| !value.is_null());
        }
        Keys(all)
    }

    pub fn section(&self) -> Value {
        let mut links = self.0.clone();
        let mut top = links.remove(TOP).unwrap_or_default();
        if !links.is_empty() {
            top.insert("links".to_owned(), json!(links));
        }
        top.into()
    }

    /// The digests of the keys that `network-config` can set.
    pub fn digests(&self) -> Digests {
        let mut digests = Digests::new();
        for Entry { link, key, value } in
            self.all().filter(|entry| LINK_KEYS.contains(&entry.key) || entry.key == "dns")
        {
            digests.entry(link.to_owned()).or_default().insert(key.to_owned(), digest_of(value));
        }
        digests
    }

    fn all(&self) -> impl Iterator<Item = Entry<'_>> {
        self.0.iter().flat_map(|(link, keys)| {
            keys.iter().map(move |(key, value)| Entry { link: link.as_str(), key: key.as_str(), value })
        })
    }

    fn get(&self, link: &str, key: &str) -> Option<&Value> {
        self.0.get(link)?.get(key)
    }

    fn take(&mut self, link: &str, key: &str) -> Option<Value> {
        self.0.get_mut(link)?.remove(key)
    }

    fn set(&mut self, link: &str, key: &str, value: &Value) {
        self.0.entry(link.to_owned()).or_default().insert(key.to_owned(), value.clone());
    }

    /// Removes an interface without keys, which would otherwise use DHCP.
    fn prune(&mut self, link: &str) {
        if link != TOP && self.0.get(link).is_some_and(Map::is_empty) {
            self.0.remove(link);
        }
    }

    fn is_valid(&self) -> bool {
        let text = json!({"network": self.section()}).to_string();
        NodeYaml::parse(text.as_bytes()).mistakes_in(Part::Network).is_empty()
    }
}

/// One key of one interface.
struct Entry<'a> {
    link: &'a str,
    key: &'a str,
    value: &'a Value,
}

/// What a volume says about the network.
#[derive(Default)]
pub(super) struct Offer {
    /// The keys of `network-config`.
    pub keys: Keys,
    /// The other names by which node.yaml may refer to an interface, each with its name in `keys`.
    pub aliases: Vec<(String, String)>,
    /// The keys of the volume's node.yaml.
    pub file: Keys,
    /// Whether `file` takes precedence over `keys`. It does if it is the user data.
    pub file_wins: bool,
}

impl Offer {
    /// Returns `keys` with the interfaces named as in `network-config`. Otherwise one interface could have two entries,
    /// of which only one takes effect.
    fn aligned(&self, keys: &Keys) -> Keys {
        let mut aligned = keys.clone();
        for (alias, link) in self.aliases.iter().filter(|(_, link)| keys.get(link, "address").is_none()) {
            // If both entries have an address, the alias refers to a further interface, and stays.
            if aligned.get(link, "address").is_some() && aligned.get(alias, "address").is_some() {
                continue;
            }

            // Directly below `network:`, `dns` belongs to no interface.
            let mut moved_keys = LINK_KEYS.to_vec();
            if alias != TOP {
                moved_keys.push("dns");
            }
            for key in moved_keys {
                if let Some(value) = aligned.take(alias, key) {
                    aligned.set(link, key, &value);
                }
            }
            aligned.prune(alias);
        }
        aligned
    }

    /// Whether the user data overrides a key of `network-config`. An address in the user data also overrides a key that
    /// does not fit it, such as a gateway in another network.
    fn is_overridden(&self, link: &str, key: &str, value: &Value) -> bool {
        if !self.file_wins {
            return false;
        }

        let mut file = self.aligned(&self.file);
        let is_set = file.get(link, key).is_some();
        let has_address = file.get(link, "address").is_some();
        file.set(link, key, value);
        is_set || (has_address && !file.is_valid())
    }

    /// The keys that lose against the other file of the volume, each with the cause and the remedy.
    pub fn conflicts(&self) -> Vec<(String, &'static str)> {
        let file = self.aligned(&self.file);
        self.keys.all().filter_map(|entry| self.conflict(&file, entry)).collect()
    }

    /// The conflict between an entry of `network-config` and the same key in `file`, if their values differ.
    fn conflict(&self, file: &Keys, Entry { link, key, value }: Entry<'_>) -> Option<(String, &'static str)> {
        let in_file = file.get(link, key);
        // A single value equals a list that has only that value.
        if in_file.is_some_and(|in_file| in_file == value || json!([in_file]) == *value) {
            None
        } else if self.is_overridden(link, key, value) {
            Some((format!("{} in network-config", path(link, key)), "user-data overrides it; remove one"))
        } else if in_file.is_some() {
            Some((format!("{} in vendor-data", path(link, key)), "network-config overrides it; remove one"))
        } else {
            None
        }
    }

    /// Applies what has changed since `before`. Also returns the keys of `current` that had to go, because the result
    /// would be invalid with them.
    pub fn merge(&self, current: &Keys, before: &Digests) -> (Keys, Vec<String>) {
        let mut merged = self.aligned(&self.without_withdrawn(current, before));
        let offered = self.keys.all().filter(|entry| !self.is_overridden(entry.link, entry.key, entry.value));
        for Entry { link, key, value } in offered {
            let applied_digest = before.get(link).and_then(|keys| keys.get(key));
            if applied_digest != Some(&digest_of(value)) {
                merged.set(link, key, value);
            }
        }
        if merged.is_valid() {
            return (merged, Vec::new());
        }

        // With an invalid section the machine would have no address. So the section is rebuilt from the volume's keys,
        // and each other key is added if the result stays valid.
        let mut valid = self.keys.clone();
        let mut dropped = Vec::new();
        for Entry { link, key, value } in merged.all() {
            let mut extended = valid.clone();
            extended.set(link, key, value);
            if extended.is_valid() {
                valid = extended;
            } else {
                dropped.push(path(link, key));
            }
        }
        (valid, dropped)
    }

    /// Removes the keys that `network-config` no longer has, unless the owner has edited them.
    fn without_withdrawn(&self, current: &Keys, before: &Digests) -> Keys {
        let mut kept = current.clone();
        let file = self.aligned(&self.file);
        for (link, keys) in before {
            for (key, digest) in keys.iter().filter(|(key, _)| self.keys.get(link, key).is_none()) {
                let is_unedited = kept.get(link, key).map(digest_of).as_ref() == Some(digest);
                if is_unedited {
                    kept.take(link, key);
                    if let Some(value) = file.get(link, key) {
                        kept.set(link, key, value);
                    }
                }
            }

            if link == TOP || self.keys.0.contains_key(link) || !current.0.contains_key(link) {
                continue;
            }

            // The interface has left the volume. The keys of the volume's node.yaml were moved to that interface by
            // `aligned`, and now return to the entry that the file gives them.
            for Entry { link: file_link, key, value } in self.file.all().filter(|entry| LINK_KEYS.contains(&entry.key))
            {
                let is_unedited = kept.get(link, key).is_none_or(|present| present == value);
                if is_unedited && kept.get(file_link, key).is_none() && !self.is_settled(file_link, current) {
                    kept.take(link, key);
                    kept.set(file_link, key, value);
                }
            }
            kept.prune(link);
        }
        kept
    }

    /// Whether `alias` stands for an interface that `current` already has under the volume's name.
    fn is_settled(&self, alias: &str, current: &Keys) -> bool {
        self.aliases.iter().any(|(name, link)| name == alias && current.get(link, "address").is_some())
    }
}

fn path(link: &str, key: &str) -> String {
    if link == TOP { key.to_owned() } else { format!("{key} of {link}") }
}
