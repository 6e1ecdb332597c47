//! Writes into node.yaml what has changed on a volume since it was last applied.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::Seed;
use super::network_keys::{Digests, Keys};
use super::setting::{Setting, digest, digest_of};
use config::{NodeYaml, tree};

/// The record of the volume that was last applied. It has digests in place of secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Applied {
    file: Option<String>,
    settings: BTreeMap<Setting, String>,
    keys: Vec<String>,
    /// The keys of `network-config`; `None` without that file, and in a record of 0.1.0c.
    network: Option<Digests>,
    /// The files of the volume that were unusable.
    unusable: BTreeSet<String>,
}

impl Applied {
    /// Reduces a volume to its network settings if one of its files has become unusable. That file may have set the
    /// name, the logins or the cluster key, and a typo must not remove them. For the same reason, no SSH key is removed
    /// while one is mistyped.
    pub fn protect(&self, seed: &mut Seed) {
        let removed: Vec<_> = self.keys.iter().filter(|key| !seed.keys.contains(key)).cloned().collect();
        if seed.has_invalid_key && !removed.is_empty() {
            seed.keys.extend(removed);
            seed.ignore(
                "the removal of an SSH key",
                "the key in its place may be the one with the mistake; correct that",
            );
        }

        let has_applied_nothing = *self == Applied::default();
        let has_newly_unusable_file = !seed.unusable.is_subset(&self.unusable);
        if has_applied_nothing || !has_newly_unusable_file {
            return;
        }

        seed.file = None;
        seed.keys = self.keys.clone();
        seed.unusable = self.unusable.clone();
        seed.settings.retain(|setting, _| *setting == Setting::Network);
        seed.invalid.extend([Setting::Name, Setting::Password]);
        seed.ignore(
            "every change outside network-config",
            "it might undo what the unusable file has set; correct that file",
        );
    }

    /// Completes a record that version 0.1.0c has written, in a trial boot. That version has translated
    /// `network-config` differently, so an unchanged file would look changed, and the upgrade alone would change the
    /// machine's addresses.
    pub fn inherit_network(&mut self, seed: &mut Seed) {
        if let (None, Some(section)) = (&self.network, seed.settings.get(&Setting::Network)) {
            self.network = Some(seed.network.keys.digests());
            if self.settings.get(&Setting::Network) != Some(&digest_of(section)) {
                let why = "an upgrade keeps the network as it is; change it with 'node-agent config edit'";
                seed.ignore("what the previous image has not applied of network-config", why);
            }
        }
    }

    /// The record after `seed` is applied.
    pub fn after(&self, seed: &Seed) -> Applied {
        let mut settings = self.settings.clone();
        settings.retain(|setting, _| seed.invalid.contains(setting));
        settings.extend(seed.settings.iter().map(|(setting, value)| (*setting, digest_of(value))));
        // A node.yaml that was missing for a boot is not new when it returns.
        let file = seed.file.as_deref().map(digest).or_else(|| self.file.clone());
        let network = if seed.invalid.contains(&Setting::Network) {
            self.network.clone()
        } else {
            let digests = seed.network.keys.digests();
            if digests.is_empty() { None } else { Some(digests) }
        };

        // After a rollback, 0.1.0c must find the digest of its own translation.
        if network.is_some() && network == self.network {
            settings.remove(&Setting::Network);
            if let Some(recorded) = self.settings.get(&Setting::Network) {
                settings.insert(Setting::Network, recorded.clone());
            }
        }

        Applied { file, settings, keys: seed.keys.clone(), network, unusable: seed.unusable.clone() }
    }
}

/// Returns the new node.yaml. A changed node.yaml on the volume replaces `current`. A changed setting replaces that
/// setting. What the volume no longer has is removed, unless the owner has changed it since, or the volume's node.yaml
/// has it. A second merge of the same volume changes nothing more, so it does no harm if a power cut loses the record.
///
/// # Errors
/// The syntax errors of `current`.
pub fn merge(current: &[u8], before: &Applied, seed: &mut Seed) -> base::Result<Vec<u8>> {
    let after = before.after(seed);
    let nothing = Applied::default();
    // A new node.yaml on the volume is a fresh start: all settings of the volume apply to it again.
    let (base, before) = match &seed.file {
        Some(file) if after.file != before.file => (file.as_slice(), &nothing),
        _ => (current, before),
    };

    let volume_file = seed.file.as_deref().unwrap_or_default();
    let volume_tree = tree::sections(volume_file).unwrap_or_default();
    let volume_keys = NodeYaml::parse(volume_file).login.keys;
    let old_keys = NodeYaml::parse(base).login.keys;
    let mut keys = old_keys.clone();
    let is_withdrawn = |key: &String| before.keys.contains(key) && !after.keys.contains(key);
    let is_new = |key: &&String| !before.keys.contains(key) && !old_keys.contains(key);
    keys.retain(|key| !is_withdrawn(key) || volume_keys.contains(key));
    keys.extend(after.keys.iter().filter(is_new).cloned());

    let mut dropped = Vec::new();
    let merged = tree::edit(base, |file| {
        for (setting, key) in Setting::SINGLE {
            let old = before.settings.get(&setting);
            let new = seed.settings.get(&setting);
            let present = tree::get(file, key).map(digest_of);
            let is_untouched = old.is_some() && present.as_ref() == old;
            let has_changed = after.settings.get(&setting) != old;
            if has_changed && (new.is_some() || is_untouched) {
                match new.or(tree::get(&volume_tree, key)) {
                    Some(value) => tree::set(file, key, value.clone()),
                    None => tree::remove(file, key),
                }
            }
        }

        let has_network_changed = match (&before.network, before.settings.get(&Setting::Network)) {
            // A record of 0.1.0c has only one digest, for the whole section.
            (None, Some(section_digest)) => after.settings.get(&Setting::Network) != Some(section_digest),
            (key_digests, _) => *key_digests != after.network,
        };
        if has_network_changed {
            dropped = merge_network(file, before, seed);
        }
        if keys != old_keys {
            tree::set(file, "login.ssh_authorized_keys", keys.into());
        }
    });

    for key in dropped {
        seed.ignore(&format!("{key} in node.yaml"), "it does not fit the addresses of network-config; correct it");
    }
    merged
}

/// Merges a changed `network-config` into a file, and returns the keys that the file has lost.
fn merge_network(file: &mut Map<String, Value>, before: &Applied, seed: &Seed) -> Vec<String> {
    let current = Keys::of(file.get("network"));
    // 0.1.0c has written the section as a whole, and has recorded one digest for it.
    let is_unedited = before.settings.get(&Setting::Network).is_some_and(|digest| {
        let mut section = file.get("network").and_then(Value::as_object).cloned().unwrap_or_default();
        section.remove("ntp");
        *digest == digest_of(&section.into())
    });
    let digests = match &before.network {
        Some(digests) => digests.clone(),
        None if is_unedited => current.digests(),
        None => Digests::new(),
    };

    let (merged, dropped) = seed.network.merge(&current, &digests);
    if merged != current {
        file.insert("network".to_owned(), merged.section());
    }
    dropped
}
