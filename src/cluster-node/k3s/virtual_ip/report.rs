//! The file in which `node-agent start` reports the state of the virtual IP.

use log::{info, warn};

use base::text::printable;
use k3s_policy::virtual_ip::status::{State, Status};
use node::files::json::JsonFile;
use node::{Paths, underlay};

const FILE: JsonFile<Status> = JsonFile::volatile(Paths::virtual_ip_json).written_by(serde_json::to_string);

/// The last state; `None` if the node has no virtual IP.
pub fn read(paths: &Paths) -> Option<Status> {
    let status = FILE.intact(paths)?;
    // The address has a short lifetime. If the agent hangs, the address expires, and the file still says that it is
    // held.
    let has_lapsed = status.is_held() && underlay::virtual_ip().is_none();
    Some(if has_lapsed { Status { state: State::Vacant, ..status } } else { status })
}

/// Logs a new state, and stores it.
pub(super) fn write(paths: &Paths, status: &Status) {
    match status.finding() {
        Some(warning) => warn!("{warning}"),
        None => info!("virtual IP {}", printable(&status.text())),
    }
    let path = paths.virtual_ip_json();
    if let Err(error) = FILE.write(paths, status) {
        warn!("unable to write {}: {error}; the status shows an old state of the virtual IP", path.display());
    }
}
