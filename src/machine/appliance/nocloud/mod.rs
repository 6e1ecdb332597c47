//! NoCloud: a volume with the label `cidata`, by which a hypervisor configures a machine.
//!
//! The volume is not a second configuration. The boot writes each change of the volume into node.yaml, once. So the
//! owner's later edits of node.yaml stay, and the volume may be removed, as virt-install does after the first boot.

pub mod merge;
mod network;
mod network_keys;
mod seed;
mod setting;
#[cfg(test)]
mod tests;
pub mod volume;

pub use merge::{Applied, merge};
pub use seed::{Files, Seed};

use serde_json::Value;

/// A scalar as text; `None` for an empty one, and for any other value.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) if text.trim().is_empty() => None,
        Value::String(text) => Some(text.trim().to_owned()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// The scalar below `key`.
fn field(map: &Value, key: &str) -> Option<String> {
    map.get(key).and_then(text)
}

/// The items of the list below `key`. One value stands for a list of one.
fn items<'a>(map: &'a Value, key: &str) -> &'a [Value] {
    match map.get(key) {
        None | Some(Value::Null) => &[],
        Some(Value::Array(items)) => items,
        Some(value) => std::slice::from_ref(value),
    }
}

/// Whether `key` is true in YAML 1.1, which cloud-init reads.
fn is_on(map: &Value, key: &str) -> bool {
    field(map, key).is_some_and(|text| matches!(text.to_ascii_lowercase().as_str(), "true" | "yes" | "on"))
}

/// The keys of a map that have a value, and are not in `known`.
fn other_keys(map: &Value, known: &[&str]) -> Vec<String> {
    let entries = map.as_object().into_iter().flatten();
    let others = entries.filter(|(key, value)| !value.is_null() && !known.contains(&key.replace('-', "_").as_str()));
    others.map(|(key, _)| key.chars().take(MAX_QUOTED_KEY_LETTERS).collect()).collect()
}

/// A longer key is cut off in a message, since it may be a secret that was written without the name before it.
const MAX_QUOTED_KEY_LETTERS: usize = 21;
