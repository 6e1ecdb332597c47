//! The keys of node.yaml that a volume sets one by one.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// A part of node.yaml that a volume sets as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Setting {
    /// `discovery.node_name`.
    Name,
    /// `login.password_hash`.
    Password,
    /// `network:` without the time servers, which a volume cannot name.
    Network,
}

impl Setting {
    pub(crate) const ALL: [Setting; 3] = [Setting::Name, Setting::Password, Setting::Network];

    /// Its value in a file.
    pub(super) fn get(self, file: &Map<String, Value>) -> Option<Value> {
        let value = match self {
            Setting::Name => file.get("discovery")?.get("node_name")?.clone(),
            Setting::Password => file.get("login")?.get("password_hash")?.clone(),
            Setting::Network => {
                let mut keys = file.get("network")?.as_object()?.clone();
                keys.remove("ntp");
                (!keys.is_empty()).then_some(keys)?.into()
            }
        };
        Some(value).filter(|value| !value.is_null())
    }

    /// Sets it in a file, or removes it.
    pub(crate) fn set(self, file: &mut Map<String, Value>, value: Option<&Value>) {
        match self {
            Setting::Name => set_key(file, "discovery", "node_name", value.cloned()),
            Setting::Password => set_key(file, "login", "password_hash", value.cloned()),
            Setting::Network => {
                let ntp = file.get("network").and_then(|section| section.get("ntp")).cloned();
                file.insert("network".to_owned(), value.cloned().unwrap_or_default());
                set_key(file, "network", "ntp", ntp);
            }
        }
    }
}

pub(crate) fn set_key(file: &mut Map<String, Value>, section: &str, key: &str, value: Option<Value>) {
    let mut keys = file.get(section).and_then(Value::as_object).cloned().unwrap_or_default();
    match value {
        Some(value) => keys.insert(key.to_owned(), value),
        None => keys.remove(key),
    };
    file.insert(section.to_owned(), keys.into());
}
