//! `cluster.yaml`: the keys that it may have, and how it is merged below a machine's node.yaml.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::document::{Document, Entry};
use crate::ssh_keys::KEYS;
use crate::tree::{self, get, remove, set};
use crate::{Invalid, Mistake, NodeYaml, forms, inherited, placeholders};

pub const MAX_FILE_BYTES: usize = 64 << 10;

/// The keys that all machines can share, each with all that is below it.
const SHARED_KEYS: [&str; 12] = [
    "login",
    "firewall",
    "k3s",
    "k3s_version",
    "roles.capabilities.k3s_binary",
    "virtual_ip",
    "alerts",
    "upgrade",
    "backup",
    "copies",
    "network.ntp",
    "time_zone",
];
/// The [`SHARED_KEYS`] that are not copied into node.yaml as [`inherited`] values. They are merged only in memory,
/// except for the SSH keys of `login`, which are copied separately.
const UNCOPIED_KEYS: [&str; 7] = ["login", "k3s_version", "alerts", "upgrade", "backup", "copies", "time_zone"];

/// A cluster.yaml on a machine.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct Layer {
    pub file: String,
    /// Whether its SSH keys replace those of node.yaml. They do, except after a repair from a stick.
    pub replaces_keys: bool,
}

impl Layer {
    /// The layer of a file whose SSH keys replace those of node.yaml.
    pub fn new(file: &str) -> Layer {
        Layer { file: file.to_owned(), replaces_keys: true }
    }

    /// This layer, with the values of `other` for all settings whose change restarts k3s.
    #[must_use]
    pub fn with_k3s_of(&self, other: Option<&Layer>) -> Layer {
        self.with_sections_of(other, &["k3s", "k3s_version", "roles", "virtual_ip"])
    }

    /// This layer with the choice of k3s in `other`. The binary is the only shared key below `roles`.
    #[must_use]
    pub fn with_binary_of(&self, other: Option<&Layer>) -> Layer {
        self.with_sections_of(other, &["k3s_version", "roles"])
    }

    fn with_sections_of(&self, other: Option<&Layer>, keys: &[&str]) -> Layer {
        let other = other.and_then(|other| tree::parse(other.file.as_bytes()).ok()).unwrap_or_default();
        let edited = tree::edit(self.file.as_bytes(), |sections| {
            for &key in keys {
                match other.get(key) {
                    Some(value) => sections.insert(key.to_owned(), value.clone()),
                    None => sections.remove(key),
                };
            }
        });
        let file = match edited {
            Ok(bytes) => String::from_utf8_lossy_owned(bytes),
            Err(_) => self.file.clone(),
        };
        Layer { file, ..*self }
    }

    /// Merges this layer below the node.yaml `own`: returns `own` with the shared values for which the owner has chosen
    /// none.
    ///
    /// # Errors
    /// The mistakes that only the two files together have. They have no line.
    pub fn below(&self, own: &[u8]) -> Result<Vec<u8>, Vec<Mistake>> {
        let shared = tree::parse(self.file.as_bytes())?.as_object().cloned().unwrap_or_default();
        let merged = forms::edit(own, |sections| {
            inherited::remove_stand_ins(sections);
            remove_placeholders(sections, &shared);
            for key in UNCOPIED_KEYS {
                merge_shared_value(sections, key, &shared);
            }
            self.copy_into(sections, own, &shared);
            remove(sections, inherited::KEY);
        });
        let merged = merged.map_err(|cause| vec![Mistake::new(None, "", cause.to_string().into())])?;

        let known = invalidating_mistakes(own);
        let mut mistakes = invalidating_mistakes(&merged);
        mistakes.retain(|mistake| !known.contains(mistake));
        if mistakes.is_empty() { Ok(merged) } else { Err(mistakes) }
    }

    /// The node.yaml `own`, with copies of the shared SSH keys and of the [`inherited`] values. `None` if it has those
    /// already. If the result would have a mistake, only the keys are copied.
    pub fn mirrored(&self, own: &[u8]) -> Option<Vec<u8>> {
        let shared = tree::sections(self.file.as_bytes()).ok()?;
        let edited = forms::edit(&tree::edit(own, inherited::remove_overridden).ok()?, |sections| {
            inherited::remove_stand_ins(sections);
            self.copy_into(sections, own, &shared);
        });
        let copied = edited.ok()?;
        if copied == own {
            return None;
        }

        let mistakes_before = NodeYaml::parse(own).mistakes;
        let mistakes_after = NodeYaml::parse(&copied).mistakes;
        let is_either_invalid = mistakes_before.iter().chain(&mistakes_after).any(Mistake::invalidates);
        let is_good = mistakes_after.len() <= mistakes_before.len() && !is_either_invalid;
        if is_good { Some(copied) } else { self.with_only_keys(own) }
    }

    /// Copies the inherited values and the SSH keys into `sections`, which are those of `own`.
    fn copy_into(&self, sections: &mut Map<String, Value>, own: &[u8], shared: &Map<String, Value>) {
        inherited::adopt_shared_values(sections, shared);
        if let Some(keys) = self.other_keys(own) {
            set_keys(sections, &keys);
        }
    }

    /// The node.yaml `own` with the shared SSH keys in place of its own; `None` if it has exactly those.
    fn with_only_keys(&self, own: &[u8]) -> Option<Vec<u8>> {
        let keys = self.other_keys(own)?;
        with_keys(own, &keys).filter(|edited| NodeYaml::parse(edited).login.keys == keys)
    }

    /// The SSH keys that replace those of `own`, if they differ. An empty list would lock the owner out, so it replaces
    /// nothing.
    fn other_keys(&self, own: &[u8]) -> Option<Vec<String>> {
        if !self.replaces_keys {
            return None;
        }
        let keys = NodeYaml::parse(self.file.as_bytes()).login.keys;
        if keys.is_empty() || keys == NodeYaml::parse(own).login.keys { None } else { Some(keys) }
    }
}

/// The merged settings that the units of a machine get. If the two files conflict, only the shared SSH keys apply.
pub fn effective(own: &[u8], layer: Option<&Layer>) -> Vec<u8> {
    let Some(layer) = layer else { return own.to_vec() };
    match layer.below(own) {
        Ok(merged) => merged,
        Err(_) => layer.with_only_keys(own).unwrap_or_else(|| own.to_vec()),
    }
}

/// A file with these SSH keys in place of its own; `None` if it has a syntax error.
pub fn with_keys(content: &[u8], keys: &[String]) -> Option<Vec<u8>> {
    tree::edit(content, |sections| set_keys(sections, keys)).ok()
}

/// Every mistake of a cluster.yaml.
pub fn mistakes(content: &[u8]) -> Vec<Mistake> {
    let whole = |cause: &str, remedy: &str| vec![Mistake::new(None, "", Invalid::new(cause, remedy))];
    if content.len() > MAX_FILE_BYTES {
        return whole("the file is larger than 64 KiB", "shorten it");
    }
    if std::str::from_utf8(content).is_err() {
        return whole("the file is not in UTF-8", "save it as UTF-8");
    }

    let file = NodeYaml::parse(content);
    let mut mistakes = file.mistakes;
    find_unshared("", Document::parse(content).root.entries(), &mut mistakes);
    if mistakes.is_empty() && file.login.keys.is_empty() {
        let invalid = Invalid::new("there is no SSH key", "list every key that may log in, also the one that signs");
        mistakes.push(Mistake::new(None, &format!("login.{KEYS}"), invalid));
    }

    mistakes.sort_by_key(|mistake| mistake.line);
    mistakes
}

/// The mistakes that invalidate a part of a node.yaml, without their lines.
fn invalidating_mistakes(content: &[u8]) -> Vec<Mistake> {
    let all = NodeYaml::parse(content).mistakes.into_iter().filter(Mistake::invalidates);
    all.map(|mistake| Mistake { line: None, ..mistake }).collect()
}

fn find_unshared(prefix: &str, entries: &[Entry], mistakes: &mut Vec<Mistake>) {
    for entry in entries {
        let path = format!("{prefix}{}", entry.key);
        let inner = format!("{path}.");
        let line_has_mistake = mistakes.iter().any(|known| known.line == Some(entry.line));
        if SHARED_KEYS.iter().any(|key| key.starts_with(&inner)) {
            find_unshared(&inner, entry.value.entries(), mistakes);
        } else if !SHARED_KEYS.contains(&path.as_str()) && !line_has_mistake {
            let remedy = format!("write it into node.yaml; cluster.yaml takes {}", SHARED_KEYS.join(", "));
            mistakes.push(Mistake::new(
                Some(entry.line),
                &path,
                Invalid::new("machines cannot share this key", remedy),
            ));
        }
    }
}

/// Removes from a node.yaml the placeholders for which `shared` has a value.
fn remove_placeholders(sections: &mut Map<String, Value>, shared: &Map<String, Value>) {
    for (key, _) in placeholders::ALL.into_iter().filter(|(key, _)| get(shared, key).is_some()) {
        let place = forms::stored_key(key);
        if get(sections, &place).and_then(Value::as_str).is_some_and(|text| placeholders::is_in(key, text)) {
            remove(sections, &place);
        }
    }
}

/// Adds to the stored form of a node.yaml what it lacks of the shared value of `key`.
fn merge_shared_value(own: &mut Map<String, Value>, key: &str, shared: &Map<String, Value>) {
    let Some(shared) = get(shared, key) else { return };
    let place = forms::stored_key(key);

    // Below `roles.capabilities`, a value of another shape is the owner's own, and no setting.
    let is_setting = |value: &&Value| place == key || value.is_object() == shared.is_object();
    let mut value = get(own, &place).filter(is_setting).cloned().unwrap_or_default();
    fill(&mut value, shared);
    set(own, &place, value);
}

/// Adds to `own` what it lacks of `shared`. A list is one value.
fn fill(own: &mut Value, shared: &Value) {
    match (own, shared) {
        (Value::Object(own), Value::Object(shared)) => {
            for (key, value) in shared {
                fill(own.entry(key.as_str()).or_insert(Value::Null), value);
            }
        }
        (own @ Value::Null, _) => *own = shared.clone(),
        _ => {}
    }
}

fn set_keys(sections: &mut Map<String, Value>, keys: &[String]) {
    set(sections, &format!("login.{KEYS}"), json!(keys));
}
