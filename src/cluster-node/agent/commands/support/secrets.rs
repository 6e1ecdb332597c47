//! Finds the secrets of this node, so that they can be removed wherever they appear. A file that is missing or damaged
//! is skipped: the archive is needed most on a broken node.

use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use super::redactor::Redactor;
use config::auth_key::AuthKey;
use config::{Config, value};
use network::report::Document;
use network::wg::Device;
use node::state::{local_node, serf_config};
use node::{Paths, files, runtime};

/// The password with which k3s registers this node's name.
const NODE_PASSWORD_PATH: &str = "/etc/rancher/node/password";

/// The content of a small file. Container engines mount secrets as symbolic links, so links are followed.
pub(super) fn read(path: &Path) -> Option<String> {
    let target = fs::canonicalize(path).ok()?;
    let content = files::read(&target).ok().flatten()?;
    Some(content.to_string())
}

/// The content of a JSON file; null if it is missing or damaged.
fn read_json(path: &Path) -> Value {
    let bytes = files::read_shared(path).ok().flatten().unwrap_or_default();
    serde_json::from_slice::<Value>(&bytes).unwrap_or_default()
}

/// Learns the keys and tokens of a configuration, and what is derived from them.
pub(super) fn of_config(paths: &Paths, config: &Config, redactor: &mut Redactor) {
    let key = config.cluster.auth_key.as_ref();
    let token = k3s::token(paths, config).ok().flatten();
    for token in [token, key.and_then(AuthKey::token), k3s::server_token(paths)].into_iter().flatten() {
        redactor.add_text(token.as_str());
    }
    let texts = [key.map(AuthKey::text), serf_config::rpc_password(config).ok()];
    for text in texts.into_iter().flatten() {
        redactor.add_text(&text);
    }
    for key in [config.gossip_key(), key.map(AuthKey::gossip_key)].into_iter().flatten() {
        redactor.add_bytes(&key);
    }

    let path = paths.resolve(&config.identity.path);
    let text = read(&path).unwrap_or_default();
    redactor.add_assignments(&text);
    // The private key is the seed, followed by the public key.
    let file: Value = serde_json::from_str(&text).unwrap_or_default();
    let pair = value::bytes(file["private_key"].as_str().unwrap_or_default()).unwrap_or_default();
    redactor.add_bytes(pair.get(..32).unwrap_or_default());

    if let Ok(Some(identity)) = local_node::identity(&path) {
        redactor.add_bytes(&*identity.wireguard_secret());
        redactor.add_public(identity.node_id().as_str());
        redactor.add_public(&identity.wireguard_key().to_string());
    }
}

/// Learns the secrets of the node's state, of its tunnels, and of the environment.
pub(super) fn of_state(paths: &Paths, redactor: &mut Redactor) {
    for stored in [paths.membership(), paths.previous_membership()].map(|path| read_json(&path)) {
        for key in ["key", "next"].iter().filter_map(|name| stored[name].as_str()) {
            redactor.add_text(key);
        }
    }

    // The keyring may be damaged, so every quoted string in it counts as a key.
    for path in [paths.keyring(), node::state::keyring::unsaved_path(paths)] {
        let keyring = read(&path).unwrap_or_default();
        for key in keyring.split('"').skip(1).step_by(2) {
            redactor.add_text(key);
        }
    }

    redactor.add_text(read_json(&paths.serf_json())["rpc_auth"].as_str().unwrap_or_default());
    redactor.add_text(&read(&paths.resolve(Path::new(NODE_PASSWORD_PATH))).unwrap_or_default());

    // A login shell may lack the variables with which the node was started.
    for environment in [paths.resolve(Path::new("/proc/1/environ")), "/proc/self/environ".into()] {
        redactor.add_assignments(&String::from_utf8_lossy(&fs::read(environment).unwrap_or_default()));
    }

    let Ok(Some(document)) = Document::read(paths) else { return };
    for peer in document.peers.iter().filter(|peer| peer.verified) {
        for word in [&peer.node_id, &peer.key].into_iter().flatten() {
            redactor.add_public(word);
        }
    }

    let Ok(runtime) = runtime() else { return };
    let dump = async { Device::open(&document.own.interface).await.ok()?.dump().await.ok() };
    let Ok(Some(device)) = runtime.block_on(async { tokio::time::timeout(COMMAND_TIMEOUT, dump).await }) else {
        return;
    };
    for peer in device.peers {
        if peer.psk.is_some() {
            redactor.add_bytes(peer.psk.bytes());
        }
    }
}

/// Learns the secrets in the files that the units of `table` name as `secrets` and `env-file`.
pub(super) fn of_units(paths: &Paths, table: &Value, redactor: &mut Redactor) {
    let Some(units) = table["unit"].as_object() else { return };
    for unit in units.values() {
        if let Some(secrets) = unit["secrets"].as_object() {
            for secret in secrets.values().filter_map(|path| read_named(paths, path)) {
                redactor.add_text(&secret);
            }
        }

        let env_files = match &unit["env-file"] {
            Value::Array(list) => list.as_slice(),
            single => std::slice::from_ref(single),
        };
        for text in env_files.iter().filter_map(|path| read_named(paths, path)) {
            redactor.add_assignments(&text);
        }
    }
}

/// The content of a file that a unit names. A leading `-` marks the file as optional.
fn read_named(paths: &Paths, path: &Value) -> Option<String> {
    let path = path.as_str()?.trim_start_matches('-');
    read(&paths.resolve(Path::new(path)))
}

/// Timeout for each command. `node-agent status` may wait 10 s for a gossip that hangs, and 10 s for a device that
/// hangs.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
