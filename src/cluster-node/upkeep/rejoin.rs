//! The node.yaml with which a node enters its cluster under a new identity, after a reset or a restore.

use serde_json::{Map, Value, json};

use config::{NodeYaml, inherited, joined, tree};
use k3s_policy::Role;

/// The node.yaml of a machine that joins its cluster anew. The key in `current` may be outdated, and the addresses of
/// the other nodes are lost with the data, so both come from an invitation.
pub fn rejoining(current: &[u8], invitation: &[u8]) -> base::Result<String> {
    let own = NodeYaml::parse(current).config;
    let invited = NodeYaml::parse(invitation).config;
    let key = invited.cluster.auth_key.as_ref().ok_or("the invitation has no key")?;

    let own_targets = &own.discovery.bootstrap_peers;
    let mut targets = own_targets.clone();
    targets.extend(invited.discovery.bootstrap_peers.into_iter().filter(|new| !own_targets.contains(new)));

    let changed = tree::edit(current, |file| {
        set(file, "cluster", "auth_key", json!(key.text().as_str()));
        set(file, "discovery", "bootstrap_peers", json!(targets));

        // With either of these settings, the node would found a second cluster instead of joining its own.
        remove(file, "discovery", "bootstrap");
        remove(file, "discovery", "expect");

        // The invitation's auth_key takes the place of a separate gossip key and k3s token.
        remove(file, "discovery", "encrypt_key");
        remove(file, "k3s", "token_file");

        if own.k3s_role() == Ok(Some(Role::Server)) {
            set(file, "roles", "enabled", json!([Role::Server]));
        }
        if !invited.k3s.server.is_empty() {
            set(file, "k3s", "server", invited.k3s.server.into_iter().chain(own.k3s.server.clone()).collect());
        }
    })?;
    let changed = inherited::invited(&changed, current, inherited::version(invitation).as_deref())?;

    let mistakes = NodeYaml::parse(&changed).mistakes_alone();
    if mistakes.is_empty() { text(&changed) } else { Err(joined(&mistakes).into()) }
}

fn set(file: &mut Map<String, Value>, section: &str, key: &str, value: Value) {
    let mut keys = file.get(section).and_then(Value::as_object).cloned().unwrap_or_default();
    keys.insert(key.to_owned(), value);
    file.insert(section.to_owned(), keys.into());
}

fn remove(file: &mut Map<String, Value>, section: &str, key: &str) {
    if let Some(keys) = file.get_mut(section).and_then(Value::as_object_mut) {
        keys.remove(key);
    }
}

pub fn text(bytes: &[u8]) -> base::Result<String> {
    String::from_utf8(bytes.to_vec()).map_err(|_| "it is not in UTF-8".into())
}
