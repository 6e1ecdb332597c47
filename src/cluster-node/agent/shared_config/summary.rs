//! What the summary of this node says about cluster.yaml.

use std::collections::BTreeSet;
use std::path::Path;

use cluster::summary::SharedConfig;
use config::common_values;
use node::machine::{config_state, shared_config};
use node::{Host, files};
use upkeep::settings::shared_config::link::{Link, digest_of};

/// The file that dropbear reads. It also has the keys that were added by hand.
const AUTHORIZED_KEYS: &str = "/etc/dropbear/authorized_keys";

/// The versions and the logins of this node.
pub(crate) fn own(host: &Host) -> SharedConfig {
    let paths = &host.paths;
    if !host.is_machine() {
        return SharedConfig::default();
    }

    let history = shared_config::history(paths);
    let keys = files::read_bytes(&paths.resolve(Path::new(AUTHORIZED_KEYS))).ok().flatten().unwrap_or_default();
    let state = if history.head().is_none() { config_state::peek(paths).ok() } else { None };
    SharedConfig {
        is_machine: true,
        verifies_all_keys: true,
        own_values: state.map(|state| common_values::digests(state.confirmed())).unwrap_or_default(),
        version: history.in_force().map(Link::name),
        pending: history.pending().map(Link::name),
        logins: login_digests(&String::from_utf8_lossy(&keys)).into_iter().collect(),
    }
}

/// The start of the digest of each key in the text of an `authorized_keys`, whatever its options and its comment.
pub(crate) fn login_digests(text: &str) -> BTreeSet<String> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    // The base64 of every key begins with `AAAA`, which encodes the high bytes of the length of its type name.
    let blobs = lines.filter_map(|line| line.split_whitespace().find(|word| word.starts_with("AAAA")));
    blobs.map(|blob| digest_of(blob).to_string().chars().take(SharedConfig::LOGIN_CHARS).collect()).collect()
}
