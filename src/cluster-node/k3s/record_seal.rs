//! Migrates the *seal* of the record of k3s's version, which 0.3.0 to 0.4.1 have written.
//!
//! The seal is a copy of kubelet's certificate, which k3s renews at each start. Any other certificate shows that an
//! image before 0.3.0 has started k3s since, without updating the record.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use k3s_policy::rename::KUBELET_CERTIFICATE;
use node::state::stored::K3S_SETUP;
use node::{Paths, files};

const DIRECTORY: &str = "/var/lib/rancher/k3s";
const SEAL: &str = "/var/lib/rancher/k3s/clusteros-setup.seal";

/// Whether the record has missed a start of k3s.
pub(crate) fn is_broken(paths: &Paths) -> bool {
    let read = |file| fs::read(paths.resolve(Path::new(file))).ok();
    read(SEAL).zip(read(KUBELET_CERTIFICATE)).is_some_and(|(seal, present)| seal != present)
}

/// Removes the seal, and before that a record that it disproves. This precedes each start of k3s, also in a trial boot,
/// because the start would break a seal that stays.
pub(crate) fn migrate(paths: &Paths) -> io::Result<()> {
    if is_broken(paths) {
        files::ignore_missing(fs::remove_file(K3S_SETUP.path(paths)))?;
        File::open(paths.resolve(Path::new(DIRECTORY)))?.sync_all()?;
    }
    files::ignore_missing(fs::remove_file(paths.resolve(Path::new(SEAL))))
}
