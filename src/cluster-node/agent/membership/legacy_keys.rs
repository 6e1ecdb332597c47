//! Finds the traces of the key changes that a version without statements has made on this node.

use cluster::membership::{Secret, Stored};
use node::state::{local_node, membership_file, serf_config};
use node::{Failure, Node, Paths};

/// Adds to `stored` the key before those changes, and the key after them. `primary` is the key of the keyring.
pub(super) fn recall(paths: &Paths, node: &Node, primary: &Secret, stored: &mut Stored) -> Result<(), Failure> {
    if node.legacy_key.is_empty() {
        return Ok(());
    }
    let configured = serf_config::gossip_key(&node.config).ok().and_then(|key| Secret::new(&key));
    let Some(configured) = configured else { return Ok(()) };

    let fingerprint = configured.fingerprint();
    if node.legacy_key == primary.fingerprint().to_string() {
        stored.recall_legacy_key(primary, fingerprint);
    }
    // The configured key can also be one that `init` has yet to apply, or that of the node's previous cluster.
    if !node.keyring.fingerprints().contains(&fingerprint)
        && local_node::keyring_source(paths) == Some(fingerprint.to_string())
        && !membership_file::read(&paths.previous_membership())?.is_some_and(|previous| previous.has_had(&configured))
    {
        stored.recall_first_key(&configured);
    }
    Ok(())
}
