//! Reads and writes `/run/cluster-os/network.json` under a lock, which also serialises the changes of the kernel.

use std::fs::File;

use log::warn;

use base::logging::reason;
use node::files::json::JsonFile;
use node::{Paths, lock};
use upkeep::network::NetworkState;

const FILE: JsonFile<NetworkState> = JsonFile::volatile(Paths::network_json).written_by(serde_json::to_string_pretty);

/// The locked state. No error of the file is fatal: a machine with a full `/run` must still get its address.
pub struct Store {
    /// The state, with the caller's changes.
    pub state: NetworkState,
    stored: NetworkState,
    paths: Paths,
    _lock: Option<File>,
}

impl Store {
    /// Waits for the lock, and reads the state.
    pub fn open(paths: &Paths) -> Store {
        let lock = lock::take(&FILE.path(paths).with_extension("lock")).ok();
        let state = Store::read(paths);
        Store { stored: state.clone(), state, paths: paths.clone(), _lock: lock }
    }

    /// Reads the state without the lock.
    pub fn read(paths: &Paths) -> NetworkState {
        FILE.intact(paths).unwrap_or_default()
    }

    /// Writes the state if it has changed.
    pub fn save(&mut self) {
        if self.state == self.stored {
            return;
        }
        match FILE.write(&self.paths, &self.state) {
            Ok(()) => self.stored.clone_from(&self.state),
            Err(error) => warn!(
                "unable to write {}: {}; addresses that are no longer wanted stay until a reboot",
                FILE.path(&self.paths).display(),
                reason(&error)
            ),
        }
    }
}
