//! Lets the rollback of a new cluster key return the node to its cluster.
//!
//! A node that has met other nodes under a new key regards its former key as outdated, and stays with those nodes
//! ([`Stored::judge`]). The rollback of a trial must still work, so the key from before the trial is recorded.

use std::fs;
use std::path::{Path, PathBuf};

use log::warn;

use base::logging::reason;
use cluster::membership::{Secret, Stored};
use config::NodeYaml;
use node::Paths;
use node::files::{self, Location};
use node::state::membership_file;

/// The file with the fingerprint of the confirmed key, while another key is on trial.
fn marker(paths: &Paths) -> PathBuf {
    paths.resolve(Path::new("/var/lib/cluster-os/config-key-before-trial"))
}

fn key_of(content: &[u8]) -> Option<Secret> {
    Secret::new(&NodeYaml::parse(content).config.gossip_key()?)
}

/// The key of a node.yaml, if it is the recorded one.
fn recorded(paths: &Paths, content: &[u8]) -> Option<Secret> {
    let fingerprint = fs::read_to_string(marker(paths)).ok()?;
    key_of(content).filter(|key| key.fingerprint().to_string() == fingerprint)
}

/// Whether the cluster of a membership file has had `key`.
fn has_had(path: &Path, key: &Secret) -> bool {
    let stored: Option<Stored> = membership_file::read(path).ok().flatten();
    stored.is_some_and(|stored| stored.has_had(key))
}

/// Records the key of `confirmed` before a trial that has another one.
pub fn record(paths: &Paths, confirmed: &[u8], trial: &[u8]) {
    let Some(key) = key_of(confirmed) else { return };
    if key_of(trial).as_ref() == Some(&key) {
        return;
    }

    if has_had(&paths.membership(), &key)
        && let Err(error) = files::replace(&marker(paths), &key.fingerprint().to_string(), false, Location::State)
    {
        warn!("unable to write {}: {}; a rollback may keep the new key", marker(paths).display(), reason(&error));
    }
}

/// Forgets the recorded key if a file with another key has been stored.
pub fn forget_replaced_key(paths: &Paths, stored: &[u8]) {
    if recorded(paths, stored).is_none() {
        files::remove_or_warn(&marker(paths), "the former key may lead back to the former cluster");
    }
}

/// Forgets the cluster of the trial if `content` has the recorded key. `node-agent init` then restores the previous
/// cluster. The caller must ensure that `node-agent start` is not running.
pub fn leave_cluster_if_rolled_back(paths: &Paths, content: &[u8]) {
    let Some(key) = recorded(paths, content) else { return };
    if !has_had(&paths.membership(), &key) && has_had(&paths.previous_membership(), &key) {
        files::remove_or_warn(&paths.membership(), "the node may keep the key of the trial");
    }
    files::remove_or_warn(&marker(paths), "a later change of the key may be taken for a rollback");
}

#[cfg(test)]
mod tests {
    use super::{
        Paths, Stored, forget_replaced_key, fs, key_of, leave_cluster_if_rolled_back, membership_file, record,
    };

    #[test]
    fn only_a_rollback_forgets_the_cluster_of_the_new_key() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().to_owned();
        let paths = Paths::new(root.clone());
        let [old, new] = ["A", "Q"].map(|letter| format!("cluster: {{auth_key: {}}}", letter.repeat(44)).into_bytes());
        let join = |content| membership_file::write(&paths, &Stored::new(key_of(content).unwrap())).unwrap();

        for is_confirmed in [false, true] {
            join(&old);
            record(&paths, &old, &new);
            leave_cluster_if_rolled_back(&paths, &new);
            fs::rename(paths.membership(), paths.previous_membership()).unwrap();
            join(&new);

            forget_replaced_key(&paths, if is_confirmed { &new } else { &old });
            leave_cluster_if_rolled_back(&paths, &old);

            assert_eq!(paths.membership().exists(), is_confirmed);
        }
    }
}
