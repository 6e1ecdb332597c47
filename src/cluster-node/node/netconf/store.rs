//! Reads and writes `/run/cluster-os/network.json` under a lock, which also serialises the changes of the kernel.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use log::warn;

use crate::Paths;
use crate::files::{self, Location};
use base::logging::reason;
use upkeep::network::NetworkState;

/// The locked state. No error of the file is fatal: a machine with a full `/run` must still get its address.
pub struct Store {
    /// The state, with the caller's changes.
    pub state: NetworkState,
    stored: NetworkState,
    path: PathBuf,
    _lock: Option<File>,
}

impl Store {
    /// Waits for the lock, and reads the state.
    pub fn open(paths: &Paths) -> Store {
        let path = paths.network_json();
        let lock = || -> io::Result<File> {
            files::create_parent(&path, Location::Run)?;
            let file = File::create(path.with_extension("lock"))?;
            file.lock().map(|()| file)
        };
        let lock = lock().ok();
        let state = Store::read(paths);
        Store { stored: state.clone(), state, path, _lock: lock }
    }

    /// Reads the state without the lock.
    pub fn read(paths: &Paths) -> NetworkState {
        let text = files::read(&paths.network_json()).ok().flatten();
        text.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default()
    }

    /// Writes the state if it has changed.
    pub fn save(&mut self) {
        if self.state == self.stored {
            return;
        }
        let text = serde_json::to_string_pretty(&self.state).map_err(io::Error::from);
        match text.and_then(|text| files::replace(&self.path, &text, false, Location::Run)) {
            Ok(()) => self.stored.clone_from(&self.state),
            Err(error) => warn!(
                "unable to write {}: {}; addresses that are no longer wanted stay until a reboot",
                self.path.display(),
                reason(&error)
            ),
        }
    }
}
