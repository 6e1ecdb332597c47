//! Makes the node.yaml of a node that is restored from a backup. It is that of its predecessor, except for the settings
//! that would lock the owner out.

use serde_json::{Map, Value, json};

use super::node_restore::Manifest;
use crate::rejoin;
use config::tree::{self, get, remove, set};
use config::{NodeYaml, forms, inherited};

/// The keys that are not restored, because they belong to the computer and its location. The predecessor's values could
/// leave the successor without a network.
const OF_THE_COMPUTER: [&str; 7] =
    ["network", "kernel_arguments", "gpu", "install", "identity", "discovery.advertise", "discovery.bind_addr"];
/// For these keys, the values of the new node's present node.yaml win. The saved values apply only where it has none.
const PRESENT_FIRST: [&str; 5] = [
    "discovery.lan",
    "login.password_hash",
    "roles.capabilities.backup.to",
    "roles.capabilities.backup.password",
    "roles.capabilities.backup.env",
];
const SSH_KEYS: &str = "login.ssh_authorized_keys";
/// The number of the saved addresses of members that node.yaml gets, as from an invitation.
const MAX_SEEDS: usize = 4;

/// The files from which the new one is made.
pub struct Files<'a> {
    /// The predecessor's node.yaml.
    pub saved: &'a [u8],
    /// The predecessor's cluster.yaml.
    pub shared: Option<&'a [u8]>,
    /// The predecessor's manifest.
    pub manifest: &'a Manifest,
    /// The node.yaml of the new node.
    pub present: &'a [u8],
}

/// The new node.yaml.
pub struct Successor {
    pub content: Vec<u8>,
    /// The keys whose saved value was not restored.
    pub left_out: Vec<&'static str>,
}

/// Makes the node.yaml of the successor of `name`. `is_invited`: the present file has the living cluster's key.
///
/// # Errors
/// The mistakes of the saved files.
pub fn node_yaml(files: &Files, name: &str, is_invited: bool, is_new_cluster: bool) -> base::Result<Successor> {
    let present = forms::stored(tree::sections(files.present)?);
    let shared = files.shared.map(tree::sections).transpose()?.map(forms::stored);
    let present_file = NodeYaml::parse(files.present);
    let saved_file = NodeYaml::parse(files.saved);

    // Someone with write access to the repository could have added an SSH key, and the owner may have removed one since
    // the backup. So the saved keys are left out if the running cluster's cluster.yaml will bring the right ones.
    let mut keys = present_file.login.keys.clone();
    let cluster_brings_keys = shared.is_some() && !is_new_cluster;
    if keys.is_empty() || !cluster_brings_keys {
        keys.extend(saved_file.login.keys.iter().filter(|key| !present_file.login.keys.contains(key)).cloned());
    }

    let saved_seeds = &saved_file.config.discovery.bootstrap_peers;
    let present_seeds = &present_file.config.discovery.bootstrap_peers;
    let mut seeds = saved_seeds.clone();
    seeds.extend(present_seeds.iter().filter(|seed| !saved_seeds.contains(seed)).cloned());

    let mut unrestored = OF_THE_COMPUTER.to_vec();
    if saved_file.firewall.closes_ssh() {
        unrestored.push("firewall");
    }

    let edited = forms::edit(files.saved, |file| {
        let saved_sections = file.clone();
        // The values of the saved cluster.yaml apply until the cluster's own file arrives.
        if let Some(shared) = &shared {
            inherited::stand_in(file, shared);
        }
        for key in PRESENT_FIRST {
            let Some(value) = get(&present, key) else { continue };
            // If the predecessor has left a setting of the backup to cluster.yaml, so does the successor.
            let is_left_to_cluster =
                key.starts_with("roles.") && shared.is_some() && get(&saved_sections, key).is_none();
            if is_left_to_cluster {
                inherited::set_stand_in(file, key, value);
            } else {
                set(file, key, value.clone());
            }
        }

        // The disks of both files. For the same mount point, the present file wins.
        let mut disks = Map::new();
        for source in [&saved_sections, &present] {
            if let Some(Value::Object(listed)) = get(source, "disks") {
                disks.extend(listed.clone());
            }
        }
        if !disks.is_empty() {
            set(file, "disks", disks.into());
        }
        for key in &unrestored {
            remove(file, key);
            if let Some(value) = get(&present, key) {
                set(file, key, value.clone());
            }
        }

        set(file, "discovery.node_name", json!(name));
        set(file, "discovery.bootstrap_peers", json!(seeds));
        if !keys.is_empty() {
            set(file, SSH_KEYS, json!(keys));
        }
        inherited::forget_versions(file);
    })?;

    let invitation = if is_invited { files.present.to_vec() } else { saved_invitation(files.manifest)? };
    let rejoining = rejoin::rejoining(&edited, &invitation)?;

    // `rejoining` has removed `bootstrap`. A node that is alone gets it back, because it would get a warning otherwise.
    let stays_alone = files.manifest.members.is_empty() && saved_file.config.discovery.bootstrap == Some(true);
    let content = tree::edit(rejoining.as_bytes(), |file| {
        if stays_alone {
            set(file, "discovery.bootstrap", json!(true));
        }
    })?;

    let saved_config = serde_json::to_value(&saved_file.config).unwrap_or_default();
    let present_config = serde_json::to_value(&present_file.config).unwrap_or_default();
    let left_out = unrestored.into_iter().filter(|key| loses_value(key, &saved_config, &present_config)).collect();
    Ok(Successor { content, left_out })
}

/// Whether `saved` has a value at `key` that `present` lacks.
fn loses_value(key: &str, saved: &Value, present: &Value) -> bool {
    let path = format!("/{}", key.replace('.', "/"));
    saved.pointer(&path).is_some_and(|value| present.pointer(&path) != Some(value))
}

/// An invitation with the key and the addresses that the predecessor has saved.
fn saved_invitation(manifest: &Manifest) -> base::Result<Vec<u8>> {
    let seeds = Vec::from_iter(manifest.seeds.iter().take(MAX_SEEDS));
    let key = manifest.auth_key.as_ref().ok_or("the backup has no key of the cluster")?;
    Ok(json!({"cluster": {"auth_key": key}, "discovery": {"bootstrap_peers": seeds}}).to_string().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::{Files, Manifest, NodeYaml, Successor, node_yaml};
    use config::shared_config::{Layer, effective};

    const KEY: &str = "a2tra2tra2tra2tra2tra2tra2tra2tra2tra2tra2s=";
    const ROTATED: &str = "cnJycnJycnJycnJycnJycnJycnJycnJycnJycnJycnI=";

    fn ssh_key(letter: char) -> String {
        format!("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIA{}", letter.to_string().repeat(42))
    }

    fn successor(saved: &str, shared: Option<&str>, is_new_cluster: bool) -> Successor {
        let saved =
            format!("cluster: {{auth_key: {KEY}}}\nlogin: {{ssh_authorized_keys: [{}]}}\n{saved}", ssh_key('s'));
        let present = format!(
            "login: {{ssh_authorized_keys: [{}]}}\nbackup: {{to: /mnt/new, password: 007}}\ndisks: {{/mnt/new: {{label: new}}}}",
            ssh_key('p')
        );
        let manifest =
            Manifest { auth_key: Some(ROTATED.to_owned()), members: vec!["other".to_owned()], ..Manifest::default() };
        let shared = shared.map(str::as_bytes);
        let files = Files { saved: saved.as_bytes(), shared, manifest: &manifest, present: present.as_bytes() };
        node_yaml(&files, "n1", false, is_new_cluster).unwrap()
    }

    #[test]
    fn the_first_server_returns_as_a_server_that_founds_nothing() {
        let saved =
            "# the one in the cellar\nroles: {k3s: true}\ndiscovery: {bootstrap: true}\ndisks: {/mnt/a: {label: a}}\n";
        let content = successor(saved, None, false).content;
        let file = NodeYaml::parse(&content);

        assert_eq!(file.config.k3s_role(), Ok(Some(k3s_policy::Role::Server)));
        assert_eq!(file.config.discovery.node_name.as_deref(), Some("n1"));
        assert_eq!(file.config.discovery.bootstrap, None);
        assert_eq!(*file.config.cluster.auth_key.as_ref().unwrap().text(), ROTATED);
        assert_eq!(Vec::from_iter(file.config.disks.keys().map(String::as_str)), ["/mnt/a", "/mnt/new"]);
        assert_eq!(file.mistakes_alone(), []);
        assert!(file.config.backup().ok().flatten().is_some_and(|backup| backup.password == "007"));
    }

    #[test]
    fn nothing_that_is_restored_keeps_the_owner_out() {
        let saved = "network: {interfaces: [{name: eth7, address: 10.9.9.9/24}]}\nfirewall: {allow: [80]}\n";
        let Successor { content, left_out } = successor(saved, None, false);
        let file = NodeYaml::parse(&content);

        assert_eq!(left_out, ["network", "firewall"]);
        assert!(!file.firewall.closes_ssh(), "{:?}", file.firewall);
        assert_eq!(file.config.network, None);
        assert_eq!(file.login.keys, [ssh_key('p'), ssh_key('s')]);
    }

    #[test]
    fn the_saved_cluster_yaml_applies_only_until_a_living_one_arrives() {
        let shared = "alerts: {url: 'https://a.example/saved'}\nbackup: {to: /old, password: old, keep_daily: 9}\n";
        let content = successor("backup: {keep_weekly: 2}\n", Some(shared), false).content;
        let values = |content: &[u8]| {
            let backup = NodeYaml::parse(content).config.backup().ok().flatten().unwrap();
            let has_alerts = String::from_utf8_lossy(content).contains("a.example/saved");
            (backup.password, backup.retention.days, backup.retention.weeks, has_alerts)
        };
        assert_eq!(values(&content), ("007".to_owned(), 9, 2, true));

        let living =
            format!("login: {{ssh_authorized_keys: [{}]}}\nbackup: {{to: /l, password: living}}", ssh_key('l'));
        let living = Layer::new(&living);
        for own in [living.mirrored(&content).unwrap(), content.clone()] {
            assert_eq!(values(&effective(&own, Some(&living))), ("living".to_owned(), 7, 2, false));
        }

        assert_eq!(NodeYaml::parse(&content).login.keys, [ssh_key('p')]);
        assert_eq!(NodeYaml::parse(&successor("", Some(shared), true).content).login.keys.len(), 2);
    }
}
