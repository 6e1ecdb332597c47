//! Adds to the membership a change of the key that has no statement, because a version before 0.1.0c has made it.

use cluster::membership::{Secret, Stored};
use node::state::{local_node, membership_file, serf_config};
use node::{Failure, Node, Paths};

/// If an older version has changed the key, adds the cluster's first key and the resulting key to `stored`. `primary`
/// is the keyring's primary key.
pub(super) fn recall(paths: &Paths, node: &Node, primary: &Secret, stored: &mut Stored) -> Result<(), Failure> {
    if node.unsigned_key.is_empty() {
        return Ok(());
    }
    let configured = serf_config::gossip_key(&node.config).ok().and_then(|key| Secret::new(&key));
    let Some(configured) = configured else { return Ok(()) };

    let fingerprint = configured.fingerprint();
    if node.unsigned_key == primary.fingerprint().to_string() {
        stored.recall_unsigned_key(primary, fingerprint);
    }

    // The configured key was the cluster's first key if the keyring was made from it, and no longer has it. If the
    // keyring was made from another key, `init` has yet to apply the configured one.
    let is_in_keyring = node.keyring.fingerprints().contains(&fingerprint);
    if is_in_keyring || local_node::keyring_source(paths) != Some(fingerprint.to_string()) {
        return Ok(());
    }

    let previous = membership_file::read(&paths.previous_membership())?;
    let is_of_previous_cluster = previous.is_some_and(|previous| previous.has_had(&configured));
    if !is_of_previous_cluster {
        stored.recall_first_key(&configured);
    }
    Ok(())
}
