//! `node-agent wg0`: brings the interface up or down, with its firewall.

use std::net::Ipv6Addr;

use base::stop_env::{REASON_VARIABLE, Reason};
use config::Networking;
use mesh::firewall::ports::Protocol;
use mesh::overlap;
use network::firewall;
use network::report::Document;
use network::wg::Presence;
use network::wg::link_settings::Settings;
use node::start_failure::Step;
use node::state::{config_file, hosts};
use node::{Failure, Node, Paths, clock, runtime};

/// `node-agent wg0`; if `down`, `node-agent wg0 --down`. `userspace`: WireGuard in user space is requested.
pub fn command(paths: &Paths, down: bool, userspace: bool) -> Result<(), Failure> {
    let (file, _) = config_file::effective(paths, config_file::read(paths)?.unwrap_or_default())?;
    let node = Node::with_config(paths, &file.config)?;
    let settings = Settings::of(&node);

    if down {
        network::wg::down(&settings)?;
        // The rules stay during a restart of the unit, because pods and listening sockets outlive it.
        let has_reason = |reason: Reason| std::env::var(REASON_VARIABLE).as_deref() == Ok(reason.word());
        if !has_reason(Reason::Restart) {
            firewall::stop_mesh(paths, &file, has_reason(Reason::Shutdown));
            if let Err(error) = network::wg::forwarding::restore_host_ipv6(&paths.ipv6_forwarding_mark()) {
                log::warn!(
                    "unable to turn off IPv6 forwarding: {}; set the sysctl net.ipv6.conf.all.forwarding to 0",
                    base::logging::reason(&error)
                );
            }
        }

        if let Err(error) = hosts::clear(paths) {
            log::warn!(
                "unable to take the names of the mesh out of /etc/hosts: {error}; they lead nowhere until wg0 is back"
            );
        }
        return Ok(());
    }

    // With WireGuard in user space a successful start does not return, so the last error is cleared beforehand.
    Step::Interface.record(paths, None);
    let record = |failure: &Failure| Step::Interface.record(paths, Some(failure));
    if let Ok(Some(last)) = Document::read(paths) {
        network::wg::down_former(&settings, &last.own.interface, &last.own.node_id);
    }
    check_overlap(&node).inspect_err(record)?;
    clock::restore(paths);

    // Load the firewall rules before the interface gets its address. Skip them if another program owns the interface.
    if runtime()?.block_on(network::wg::presence(&settings)).ok() != Some(Presence::Foreign) {
        firewall::load(paths, &node, &file);
    }
    k3s::free_port(paths, Protocol::Udp, (Ipv6Addr::UNSPECIFIED, node.config.networking.listen_port).into());
    network::wg::up(&settings, userspace).inspect_err(record)
}

/// `node-agent wg0 --remove-firewall`.
pub fn remove_firewall(paths: &Paths) -> Result<(), Failure> {
    firewall::remove(paths).map_err(|cause| Failure::failed(format!("unable to remove the firewall: {cause}")))
}

/// Fails if a network of this host or of k3s overlaps the mesh subnet. A node with an established mesh address
/// (`settled`) only warns if every overlapping host network is more specific than the mesh: only peers in those ranges
/// become unreachable.
fn check_overlap(node: &Node) -> Result<(), Failure> {
    let Networking { interface, .. } = &node.config.networking;
    let mesh = node.subnet;
    if let Some(clash) = k3s::overlap(&node.config, mesh) {
        return Err(Failure::configuration(format!(
            "unable to bring up {interface}: {clash}; choose another range there, or another one for the mesh with NODE_SUBNET, \
             the same on every node"
        )));
    }

    let holdings = network::wg::holdings(interface).unwrap_or_else(|cause| {
        log::warn!(
            "unable to read the addresses and routes of this host: {cause}; what overlaps the mesh is not found"
        );
        Vec::new()
    });
    let Some(clash) = overlap::overlap(mesh, &holdings) else { return Ok(()) };
    let cause = format!("the mesh {mesh} overlaps what this host has: {clash}");

    // The overlap appeared after this node joined the mesh, and must not exclude the node permanently.
    if node.settled && overlap::can_continue(mesh, &holdings) {
        log::warn!("{cause}; nodes there are not reached until that is gone; going on without them");
        return Ok(());
    }
    if node.settled {
        let text = format!("unable to bring up {interface}: {cause}; take that away; trying again");
        return Err(Failure::failed(text));
    }

    Err(Failure::configuration(format!(
        "unable to bring up {interface}: {cause}; choose another range for the mesh with NODE_SUBNET, the same on every node"
    )))
}
