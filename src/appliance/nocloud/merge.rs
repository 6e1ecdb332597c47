//! Writes into node.yaml what has changed on a volume since it was last applied.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::Seed;
use super::setting::{Setting, set_key};
use base::text::to_hex;
use config::{NodeYaml, tree};

/// The record of the volume that was last applied. It has digests in place of secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Applied {
    file: Option<String>,
    settings: BTreeMap<Setting, String>,
    keys: Vec<String>,
}

fn digest(bytes: &[u8]) -> String {
    to_hex(&Sha256::digest(bytes))
}

fn digest_of(value: &Value) -> String {
    digest(value.to_string().as_bytes())
}

impl Applied {
    /// The record after `seed` is applied.
    pub fn after(&self, seed: &Seed) -> Applied {
        let mut settings = self.settings.clone();
        settings.retain(|setting, _| seed.invalid.contains(setting));
        settings.extend(seed.settings.iter().map(|(setting, value)| (*setting, digest_of(value))));
        // A node.yaml that was missing for a boot is not new when it returns.
        let file = seed.file.as_deref().map(digest).or_else(|| self.file.clone());
        Applied { file, settings, keys: seed.keys.clone() }
    }
}

/// Returns the new node.yaml. A changed node.yaml on the volume replaces `current`. A changed setting replaces that
/// setting. What the volume no longer has is removed, unless the owner has changed it since, or the volume's node.yaml
/// has it. A second merge of the same volume changes nothing more, so a power cut may lose the record.
///
/// # Errors
/// The syntax errors of `current`.
pub fn merge(current: &[u8], before: &Applied, seed: &Seed) -> Result<Vec<u8>, String> {
    let (after, nothing) = (before.after(seed), Applied::default());
    let (base, before) = match &seed.file {
        Some(file) if after.file != before.file => (file.as_slice(), &nothing),
        _ => (current, before),
    };
    let own_file = seed.file.as_deref().unwrap_or_default();
    let (own_tree, own_keys) = (tree::parse(own_file).unwrap_or_default(), NodeYaml::parse(own_file).login.keys);
    let old_keys = NodeYaml::parse(base).login.keys;
    let mut keys = old_keys.clone();
    keys.retain(|key| after.keys.contains(key) || own_keys.contains(key) || !before.keys.contains(key));
    keys.extend(after.keys.iter().filter(|key| !before.keys.contains(key) && !old_keys.contains(key)).cloned());
    tree::edit(base, |file| {
        for setting in Setting::ALL {
            let (old, new) = (before.settings.get(&setting), seed.settings.get(&setting));
            let is_untouched = old.is_some() && setting.get(file).as_ref().map(digest_of).as_ref() == old;
            if after.settings.get(&setting) != old && (new.is_some() || is_untouched) {
                let own = own_tree.as_object().and_then(|tree| setting.get(tree));
                setting.set(file, new.or(own.as_ref()));
            }
        }
        if keys != old_keys {
            set_key(file, "login", "ssh_authorized_keys", Some(keys.into()));
        }
    })
}
