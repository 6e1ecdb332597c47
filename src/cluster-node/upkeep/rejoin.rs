//! The node.yaml with which a node enters its cluster under a new identity, after a reset or a restore.

use serde_json::json;

use config::encoding::decode_lossy;
use config::tree::{self, remove, set};
use config::{NodeYaml, inherited, joined};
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
        set(file, "cluster.auth_key", json!(key.text().as_str()));
        set(file, "discovery.bootstrap_peers", json!(targets));

        // With either of these settings, the node would found a second cluster instead of joining its own.
        remove(file, "discovery.bootstrap");
        remove(file, "discovery.expect");

        // The invitation's auth_key takes the place of a separate gossip key and k3s token.
        remove(file, "discovery.encrypt_key");
        remove(file, "k3s.token_file");

        if own.k3s_role() == Ok(Some(Role::Server)) {
            set(file, "roles.enabled", json!([Role::Server]));
        }
        if !invited.k3s.server.is_empty() {
            set(file, "k3s.server", invited.k3s.server.into_iter().chain(own.k3s.server.clone()).collect());
        }
    })?;
    let changed = inherited::invited(&changed, current, inherited::version(invitation).as_deref())?;

    let mistakes = NodeYaml::parse(&changed).mistakes_alone();
    if mistakes.is_empty() { Ok(text(&changed)) } else { Err(joined(&mistakes).into()) }
}

/// A file of another encoding is converted to UTF-8.
pub fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap_or_else(|_| decode_lossy(bytes).0.to_string())
}
