//! Moves the virtual IP away from a node that is drained.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::{info, warn};

use base::Time;
use node::files::{self, Location};
use node::{Paths, clock, underlay};

/// How long a drain waits for another node to take the address.
const TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the offer for a removal lasts. The server renews it before each attempt to drain the node.
const OFFER_TIME: Duration = Duration::from_secs(300);

/// Offers the address to the other nodes until [`end`], and waits until one has taken it.
pub(crate) fn begin(paths: &Paths) {
    offer(paths, &paths.virtual_ip_handover(), "");
}

/// Offers the address before a server drains this node for its removal. The offer expires, because this node may never
/// learn that the removal was cancelled.
pub fn begin_for_removal(paths: &Paths) {
    offer(paths, &paths.virtual_ip_offer(), &(clock::uptime() + OFFER_TIME).secs().to_string());
}

fn offer(paths: &Paths, path: &Path, text: &str) {
    if !paths.virtual_ip_json().exists() {
        return;
    }

    let until = Instant::now() + TIMEOUT;
    if let Err(error) = files::replace(path, text, false, Location::Run) {
        return warn!("unable to write {}: {error}; the virtual IP moves after the cordon", path.display());
    }

    while let Some(address) = underlay::virtual_ip() {
        if Instant::now() >= until {
            return info!("the virtual IP {address} stays here until a healthy node takes it");
        }
        sleep(POLL_INTERVAL);
    }
}

/// Lets this node compete for the address again.
pub(crate) fn end(paths: &Paths) {
    let path = paths.virtual_ip_handover();
    if let Err(error) = files::ignore_missing(std::fs::remove_file(&path)) {
        warn!("unable to remove {}: {error}; this node keeps offering the virtual IP", path.display());
    }
}

/// Whether a handover is wanted, so that this node should not hold the address. The drain's file is checked, too,
/// because a cordon outlasts a reboot, and the file of [`begin`] does not.
pub(super) fn is_wanted(paths: &Paths) -> bool {
    is_offered_for_removal(paths) || paths.virtual_ip_handover().exists() || paths.k3s_drained().exists()
}

fn is_offered_for_removal(paths: &Paths) -> bool {
    let Ok(text) = std::fs::read_to_string(paths.virtual_ip_offer()) else { return false };
    let Ok(expiry_secs) = text.parse() else { return false };
    Time::from_secs(expiry_secs) > clock::uptime()
}
