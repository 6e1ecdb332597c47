//! What the owner's unit files say about units. The status of PID 1 cannot tell this: PID 1 merges the files with those
//! of the image, and does not report where a unit comes from.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The units that the owner's files name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct OwnUnits(BTreeMap<String, Keys>);

/// What the files set for one unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
struct Keys {
    digest: u64,
    /// Without a command, the files only adjust a unit of the image.
    has_exec: bool,
    is_oneshot: bool,
    is_disabled: bool,
}

#[derive(Deserialize)]
struct File {
    #[serde(default)]
    unit: BTreeMap<String, Map<String, Value>>,
}

impl Keys {
    fn of(keys: Map<String, Value>) -> Keys {
        let keys = Value::Object(keys);
        Keys {
            digest: base::text::hash(keys.to_string().into_bytes()),
            has_exec: !keys["exec"].is_null(),
            is_oneshot: keys["type"] == "oneshot",
            is_disabled: keys["enabled"] == false,
        }
    }
}

impl OwnUnits {
    /// Parses the files in the order of the table. A file that does not parse is skipped, since PID 1 has refused it,
    /// too.
    pub fn parse(files: impl IntoIterator<Item = impl AsRef<[u8]>>) -> OwnUnits {
        let mut merged = BTreeMap::<String, Map<String, Value>>::new();
        for content in files {
            let Ok(file) = toml::from_slice::<File>(content.as_ref()) else { continue };
            for (name, keys) in file.unit {
                merged.entry(name).or_default().extend(keys);
            }
        }
        OwnUnits(merged.into_iter().map(|(name, keys)| (name, Keys::of(keys))).collect())
    }

    /// The names of the owner's units.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.0.iter().filter(|(_, keys)| keys.has_exec).map(|(name, _)| name)
    }

    /// Whether the unit `name` is the owner's.
    pub fn has(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|keys| keys.has_exec)
    }

    pub(crate) fn is_oneshot(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|keys| keys.is_oneshot)
    }

    /// Whether the files give the unit `name` the key `enabled = false`.
    pub(crate) fn disables(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|keys| keys.is_disabled)
    }

    /// The units whose keys are new, or differ from those `before`.
    pub fn edited_since(&self, before: &OwnUnits) -> BTreeSet<&str> {
        let edited = self.0.iter().filter(|(name, keys)| before.0.get(*name) != Some(keys));
        edited.map(|(name, _)| name.as_str()).collect()
    }

    /// Forgets the units that the `present` files no longer name.
    pub fn forget_removed(&mut self, present: &OwnUnits) {
        self.0.retain(|name, _| present.0.contains_key(name));
    }
}

#[cfg(test)]
mod tests {
    use super::OwnUnits;

    #[test]
    fn a_unit_is_the_owners_if_the_files_give_its_command() {
        let own = OwnUnits::parse(["[unit.web]\nexec = ['web']", "unit.ssh.enabled = false", "no table"]);

        assert_eq!(Vec::from_iter(own.names()), ["web"]);
        assert_eq!(["web", "ssh"].map(|name| own.disables(name)), [false, true]);
    }

    #[test]
    fn changed_or_new_keys_are_an_edit_and_reformatting_is_not() {
        let before = OwnUnits::parse(["unit.web.exec = ['web']\nunit.db.exec = ['db']\nunit.old.exec = ['old']"]);
        let after =
            OwnUnits::parse(["# moved\n[unit.web]\nexec = [\"web\"]", "unit.db.exec = ['bd']\nunit.new.nice = 1"]);

        assert_eq!(after.edited_since(&before), ["db", "new"].into());
    }
}
