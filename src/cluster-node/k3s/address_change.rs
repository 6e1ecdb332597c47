//! Stores the mesh address with which k3s was last started, and restarts k3s when this node has another one.

use std::net::Ipv4Addr;
use std::path::Path;

use log::{info, warn};

use crate::installation::enabled_role;
use config::Config;
use k3s_policy::address_change::{ETCD_WAL_DIR, Relocation, relocation, remedy};
use node::files::{self, Location};
use node::{Node, Paths, supervisor};

/// The stored address; `None` if k3s was not started yet.
pub(super) fn stored_address(paths: &Paths) -> Option<Ipv4Addr> {
    files::read(&paths.k3s_address()).ok().flatten()?.trim().parse().ok()
}

/// Stores the address. A failure is only logged.
pub(super) fn store(paths: &Paths, address: Ipv4Addr) {
    if stored_address(paths) == Some(address) {
        return;
    }
    let path = paths.k3s_address();
    let text = format!("{address}\n");
    if let Err(error) = files::replace(&path, &text, false, Location::State) {
        warn!("unable to store the address of k3s in {}: {error}; if it changes, restart k3s by hand", path.display());
    }
}

/// Whether this node must keep its address although it is not settled yet: its etcd is registered under that address
/// permanently.
pub fn must_keep_address(paths: &Paths, node: &Node) -> bool {
    !node.settled && stored_address(paths) == Some(node.address) && has_etcd(paths)
}

/// Whether this node has the data of a k3s etcd.
pub fn has_etcd(paths: &Paths) -> bool {
    paths.resolve(Path::new(ETCD_WAL_DIR)).exists()
}

/// Called when the WireGuard link has the address `now`. Restarts k3s if it runs with another one. If k3s cannot change
/// its address, because of its etcd, logs what to do.
pub fn follow_address(paths: &Paths, config: &Config, name: &str, now: Ipv4Addr) {
    let Some(role) = enabled_role(config) else { return };
    match relocation(role, stored_address(paths), now, has_etcd(paths)) {
        Relocation::Settled => {}
        Relocation::Restart { from } => match supervisor::try_restart("k3s") {
            Ok(()) => info!("this node's mesh address was {from} and is {now}: k3s starts again if it runs"),
            Err(cause) => warn!("unable to restart k3s for the mesh address {now}: {cause}; run 'initctl restart k3s'"),
        },
        Relocation::Stranded { from } => {
            let name = name.to_ascii_lowercase();
            warn!("unable to move k3s from {from} to {now}: its etcd knows this server by {from}; {}", remedy(&name));
        }
    }
}
