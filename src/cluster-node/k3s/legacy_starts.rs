//! Finds out whether an older node-agent has started k3s, as after a rollback. An older version does not update the
//! record of the k3s version and options that the data last ran with.
//!
//! k3s gets a new certificate for kubelet at each start. The *seal* is a copy of the one from the last start by this
//! version, so any other certificate shows a start that the record has missed.

use std::fs;
use std::path::Path;

use k3s_policy::rename::KUBELET_CERTIFICATE;
use node::Paths;
use node::files::{self, Location};
use node::supervisor::{self, ActiveState};

const SEAL: &str = "/var/lib/rancher/k3s/clusteros-setup.seal";
/// A flag file, which exists if this version has started k3s in this boot.
const OWN_START: &str = "/run/cluster-os/k3s-recorded";

fn read(paths: &Paths, file: &str) -> Option<String> {
    fs::read_to_string(paths.resolve(Path::new(file))).ok()
}

/// Whether k3s has had a start that the record has missed. Without proof of that, the record is valid.
pub(crate) fn is_record_stale(paths: &Paths) -> bool {
    if read(paths, OWN_START).is_some() {
        return false;
    }
    match (read(paths, SEAL), read(paths, KUBELET_CERTIFICATE)) {
        (Some(seal), Some(present)) => seal != present,
        _ => false,
    }
}

/// Records a start by this version, and removes the seal, since the new certificate is not known yet.
pub(crate) fn record_own_start(paths: &Paths) {
    // A failure can only make the record look stale. k3s then starts unchecked, and a finding says so.
    drop(fs::remove_file(paths.resolve(Path::new(SEAL))));

    let path = paths.resolve(Path::new(OWN_START));
    if let Err(error) = files::replace(&path, "", false, Location::Run) {
        log::warn!("unable to write {}: {error}; check that file system", path.display());
    }
}

/// Stores the seal, unless k3s is still starting. After a failure, the next call tries again.
pub fn seal_record(paths: &Paths) {
    if read(paths, OWN_START).is_some()
        && let Some(present) = read(paths, KUBELET_CERTIFICATE)
        && read(paths, SEAL).as_ref() != Some(&present)
        && supervisor::state("k3s") != Some(ActiveState::Activating)
    {
        drop(files::replace(&paths.resolve(Path::new(SEAL)), &present, false, Location::State));
    }
}
