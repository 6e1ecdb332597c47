//! What `node-agent reset` leaves for the next boot, which wipes the machine, and what stays on the partition `config`.

use serde_json::{Map, Value, json};

use crate::action::Action;
use crate::facts::Marker;
use config::{NodeYaml, inherited, joined, tree};
use k3s_policy::Role;

/// The sections of node.yaml without which the owner could not reach the machine.
const ACCESS_SECTIONS: [&str; 4] = ["network", "login", "firewall", "kernel_arguments"];

/// A file on the partition `config` that remembers an install while the data partition is formatted. Without it, a unit
/// that installs would run again, and erase another disk.
pub const WAS_INSTALLED: &str = "installed.tmp";

/// The actions that order a reset. A power cut leaves the whole order, or none.
pub fn order(node_yaml: String) -> Vec<Action> {
    vec![
        Action::WriteMarker(Marker::ResetDraft, node_yaml),
        Action::Sync,
        Action::RenameMarker(Marker::ResetDraft, Marker::Reset),
        Action::Sync,
    ]
}

/// Whether a machine that leaves its cluster keeps this entry of the partition `config`. Without its record, a volume
/// `cidata` would bring the old node.yaml back.
pub fn stays(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    ["units.d", "upgrade.pub", "cidata.json", "cidata-2.json", WAS_INSTALLED].contains(&name.as_str())
}

/// The node.yaml of a machine that leaves its cluster. It has no key, and none of the comments, which may have one.
pub fn leaving(current: &[u8]) -> Result<String, String> {
    let sections = tree::parse(current).map_err(|mistakes| joined(&mistakes))?;
    let kept = ACCESS_SECTIONS.into_iter().filter_map(|name| Some((name.to_owned(), sections.get(name)?.clone())));
    let blank = "# This machine was reset. Paste the key of a cluster after \"auth_key:\" and a space.\ncluster:\n  \
                 auth_key:\ndiscovery:\n  lan: true\n";
    text(&inherited::invited(&tree::edit(blank.as_bytes(), |file| file.extend(kept))?, current, None)?)
}

/// The node.yaml of a machine that joins its cluster anew. The key in `current` may be outdated, and the addresses of
/// the other nodes are lost with the data, so both come from an invitation.
pub fn rejoining(current: &[u8], invitation: &[u8]) -> Result<String, String> {
    let (own, invited) = (NodeYaml::parse(current).config, NodeYaml::parse(invitation).config);
    let key = invited.cluster.auth_key.as_ref().ok_or("the invitation has no key")?;
    let mut targets = own.discovery.bootstrap_peers.clone();
    targets.extend(
        invited.discovery.bootstrap_peers.into_iter().filter(|new| !own.discovery.bootstrap_peers.contains(new)),
    );
    let changed = tree::edit(current, |file| {
        set(file, "cluster", "auth_key", json!(key.text().as_str()));
        set(file, "discovery", "bootstrap_peers", json!(targets));
        // The first two would begin a second cluster. The invitation's key replaces the others.
        for (section, key) in
            [("discovery", "bootstrap"), ("discovery", "expect"), ("discovery", "encrypt_key"), ("k3s", "token_file")]
        {
            file.get_mut(section).and_then(Value::as_object_mut).and_then(|keys| keys.remove(key));
        }
        if own.k3s_role() == Ok(Some(Role::Server)) {
            set(file, "roles", "enabled", json!([Role::Server]));
        }
        if !invited.k3s.server.is_empty() {
            set(file, "k3s", "server", invited.k3s.server.into_iter().chain(own.k3s.server.clone()).collect());
        }
    })?;
    let changed = inherited::invited(&changed, current, inherited::version(invitation).as_deref())?;
    let mistakes = NodeYaml::parse(&changed).mistakes_alone();
    if mistakes.is_empty() { text(&changed) } else { Err(joined(&mistakes)) }
}

fn set(file: &mut Map<String, Value>, section: &str, key: &str, value: Value) {
    let mut keys = file.get(section).and_then(Value::as_object).cloned().unwrap_or_default();
    keys.insert(key.to_owned(), value);
    file.insert(section.to_owned(), keys.into());
}

fn text(bytes: &[u8]) -> Result<String, String> {
    String::from_utf8(bytes.to_vec()).map_err(|_| "it is not in UTF-8".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::sample::{KEY, OTHER_KEY, SSH_KEY, file};

    fn first_server() -> Vec<u8> {
        file(&format!(
            "discovery: {{bootstrap: true, node_name: '007'}}\nroles: {{k3s: true}}\nk3s: {{token_file: /var/t}}\n\
             login:\n  # {KEY}\n  ssh_authorized_keys: {SSH_KEY}\n\
             network: {{address: 192.0.2.1/24}}\nfirewall: {{allow: [22]}}"
        ))
    }

    #[test]
    fn a_machine_that_leaves_keeps_only_the_owners_access() {
        let text = leaving(&first_server()).unwrap();
        let (old, new) = (NodeYaml::parse(&first_server()), NodeYaml::parse(text.as_bytes()));
        assert!(!text.contains(KEY) && new.mistakes.is_empty() && !new.config.is_k3s_enabled(), "{text}");
        assert!(new.login == old.login && new.network == old.network && new.firewall == old.firewall, "{text}");
    }

    #[test]
    fn a_first_server_rejoins_as_a_further_one_with_the_present_key() {
        let invitation = format!(
            "cluster: {{auth_key: {OTHER_KEY}}}\ndiscovery: {{bootstrap_peers: ['192.0.2.2:7946']}}\n\
             k3s: {{server: {{cluster-cidr: 10.50.0.0/16}}}}"
        );
        let new = NodeYaml::parse(rejoining(&first_server(), invitation.as_bytes()).unwrap().as_bytes()).config;
        let invited = NodeYaml::parse(invitation.as_bytes()).config;
        assert!(new.gossip_key() == invited.gossip_key() && new.k3s == invited.k3s);
        assert_eq!((new.k3s_role(), new.discovery.bootstrap), (Ok(Some(Role::Server)), None));
        assert_eq!(new.discovery.bootstrap_peers, ["192.0.2.2:7946"]);
        assert_eq!(new.discovery.node_name.as_deref(), Some("007"));
    }
}
