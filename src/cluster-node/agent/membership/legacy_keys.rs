//! Recovers what a version without the membership's signed statements has left of its key changes on this node.

use cluster::membership::{Secret, Stored};
use node::state::{local_node, membership_file, serf_config};
use node::{Failure, Node, Paths};

/// Adds two keys to `stored`: the key from before such changes, and the key that resulted from them. `primary` is the
/// keyring's primary key.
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

    // A configured key that is no longer in the keyring is taken for the cluster's first key, with two exceptions.
    // `init` may have yet to apply it: the keyring then has another source. Or it may be a key of the node's previous
    // cluster.
    if !node.keyring.fingerprints().contains(&fingerprint)
        && local_node::keyring_source(paths) == Some(fingerprint.to_string())
        && !membership_file::read(&paths.previous_membership())?.is_some_and(|previous| previous.has_had(&configured))
    {
        stored.recall_first_key(&configured);
    }
    Ok(())
}
