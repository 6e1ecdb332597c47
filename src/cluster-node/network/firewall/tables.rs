//! Loads and removes all tables, for the commands that run before the agent.

use std::fs::File;
use std::io;

use super::host::{host, without_mesh};
use super::nftables::Nftables;
use super::plan::{Plan, configured, delete};
use super::status::{Mesh, Status};
use super::{guests, reserved};
use crate::report::Document;
use crate::wg;
use base::logging::reason;
use config::NodeYaml;
use mesh::firewall::Host;
use node::{Node, Paths, lock, runtime};

/// Loads the tables for `node-agent wg0`. If the kernel refuses, the mesh works without them, and the status says so.
pub fn load(paths: &Paths, node: &Node, file: &NodeYaml) {
    let _lock = lock(paths);
    load_for(paths, file, host(paths, node));
}

/// Like [`load_without_mesh`], unless tables were loaded since the boot.
pub fn load_first(paths: &Paths) {
    if Status::recorded(paths).is_none() {
        load_without_mesh(paths);
    }
}

/// Loads the tables of a node that has not come up, whatever is wrong with it. The tables of a mesh that is still up
/// stay, and so do any tables if node.yaml cannot be read.
pub fn load_without_mesh(paths: &Paths) {
    let _lock = lock(paths);
    let file = configured(paths);
    if let Some(status) = Status::recorded(paths)
        && file.as_ref().is_none_or(|file| status.mesh != Mesh::Absent && has_interface(paths, file))
    {
        return;
    }
    let file = file.unwrap_or_default();
    load_for(paths, &file, without_mesh(paths, &file.config));
}

/// Takes away the rules for the mesh. The interface must be gone, or the agent restores them. If the whole node
/// `has_ended`, only the owner's list remains, because the host may outlive it.
pub fn stop_mesh(paths: &Paths, file: &NodeYaml, has_ended: bool) {
    let _lock = lock(paths);
    delete_other_tables();
    let host = without_mesh(paths, &file.config);
    load_for(paths, file, Host { k3s: host.k3s && !has_ended, ..host });
}

/// Whether the WireGuard interface exists. A mistake may hide its name in `file`, so that of the last report counts, too.
fn has_interface(paths: &Paths, file: &NodeYaml) -> bool {
    let reported = Document::read(paths).ok().flatten().map(|report| report.own.interface);
    let Ok(runtime) = runtime() else { return true };
    let exists = |name: &String| runtime.block_on(wg::link_status(name, None)).mtu.is_some();
    reported.iter().chain([&file.config.networking.interface]).any(exists)
}

fn load_for(paths: &Paths, file: &NodeYaml, host: Host) {
    let host = Host { host_networks: wg::holdings(&host.interface).unwrap_or_default(), ..host };
    let plan = Plan::new(file, paths.platform(), &host, false);
    let outcome = match open_usable() {
        Ok(nftables) => {
            reserved::load(paths, &nftables, &host);
            plan.apply(&nftables)
        }
        Err(error) => {
            let outcome = plan.refused(&error);
            // Without CAP_NET_ADMIN the interface cannot be created either, and that error names the remedy.
            if error.raw_os_error() == Some(libc::EPERM) && !outcome.status.is_unhealthy() {
                return;
            }
            outcome
        }
    };
    outcome.status.record(paths);
}

/// Opens the socket, and checks that this process can use nftables.
fn open_usable() -> io::Result<Nftables> {
    let nftables = Nftables::open()?;
    nftables.probe()?;
    Ok(nftables)
}

/// Takes the lock under which the tables and their status change. If locking fails, the caller goes on without the lock:
/// at worst the rules for the mesh then outlive the interface.
pub(super) fn lock(paths: &Paths) -> Option<File> {
    let file = lock::open_private(&paths.firewall_json().with_extension("lock")).ok()?;
    lock::wait_for(&file).ok()?;
    Some(file)
}

/// Deletes all tables and the status, for a host that is no longer a node. Fails while it has its interface, whose
/// rules the agent would restore.
pub fn remove(paths: &Paths) -> base::Result<()> {
    let _lock = lock(paths);
    if Status::recorded(paths).is_some_and(|status| status.mesh == Mesh::Closed)
        && configured(paths).is_some_and(|file| has_interface(paths, &file))
    {
        base::bail!("the mesh is up; first stop the node and its wg0, or set 'firewall: false' in node.yaml");
    }
    delete_other_tables();
    if let Err(error) = Nftables::open().and_then(|nftables| delete(&nftables))
        && Status::recorded(paths).is_none_or(|status| status.rules > 0)
    {
        return Err(reason(&error).to_string().into());
    }
    node::files::remove_or_warn(&paths.firewall_json(), "the status may show a firewall that is gone");
    Ok(())
}

fn delete_other_tables() {
    guests::delete();
    reserved::delete();
    super::drops::delete();
}
