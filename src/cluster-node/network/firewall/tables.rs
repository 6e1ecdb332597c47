//! Loads and removes all tables, for `node-agent wg0`.

use std::fs::File;
use std::io;

use super::host::host;
use super::nftables::Nftables;
use super::plan::{Plan, delete, section};
use super::status::{Mesh, Status};
use super::{guests, reserved};
use crate::wg;
use base::logging::reason;
use config::NodeYaml;
use mesh::firewall::Host;
use node::{Node, Paths, lock};

/// Loads the tables for `node-agent wg0`. If the kernel refuses, the mesh works without them, and the status says so.
pub fn load(paths: &Paths, node: &Node, file: &NodeYaml) {
    let host =
        Host { host_networks: wg::holdings(&node.config.networking.interface).unwrap_or_default(), ..host(node) };
    let plan = Plan::new(&section(file).unwrap_or_default(), &host);
    let outcome = match open_usable() {
        Ok(nftables) => {
            reserved::load(paths, &nftables, &host);
            plan.apply(&nftables)
        }
        // Without CAP_NET_ADMIN the interface cannot be created either, and that error names the remedy.
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => return,
        Err(error) => plan.refused(&error),
    };
    outcome.status.record(paths);
}

/// Opens the socket, and checks that this process can use nftables.
fn open_usable() -> io::Result<Nftables> {
    let nftables = Nftables::open()?;
    nftables.probe()?;
    Ok(nftables)
}

/// Takes the lock that keeps the agent from loading the tables during [`remove`]. If locking fails, the caller goes on
/// without the lock: at worst the tables then outlive the interface.
pub(super) fn lock(paths: &Paths) -> Option<File> {
    let file = lock::open_private(&paths.firewall_json().with_extension("lock")).ok()?;
    lock::wait_for(&file).ok()?;
    Some(file)
}

/// Deletes the tables and the status. The interface must be gone, or the agent restores them.
pub fn remove(paths: &Paths) {
    let _lock = lock(paths);
    guests::delete();
    reserved::delete();
    super::drops::delete();

    if let Err(error) = Nftables::open().and_then(|nftables| delete(&nftables))
        && Status::recorded(paths).is_some_and(|status| status.mesh == Mesh::Closed)
    {
        log::warn!("unable to remove the firewall: {}; its rules stay loaded", reason(&error));
        return;
    }
    node::files::remove_or_warn(&paths.firewall_json(), "the status may show a firewall that is gone");
}
