//! Stores the record of this node, and writes the serf.json with which gossip announces it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use log::{info, warn};

use cluster::reconciler::{Discovery, OwnRecord};
use config::{Advertise, Config};
use k3s_policy::TagValues;
use node::failure::unwritable;
use node::files::{self, Location};
use node::state::host_address::{has_fixed_address, reachable};
use node::state::{config_file, seeds, serf_config};
use node::{Failure, Node, Paths, underlay};

/// Loads the node for `node-agent start`. Gives its record a higher generation than any announced before, even if its
/// files come from a backup, and stores the record before it is announced.
pub(super) fn load_for_start(paths: &Paths) -> Result<Node, Failure> {
    let mut node = Node::load(paths)?;
    node.renew();
    announce(paths, &node, &node.config);
    Ok(node)
}

/// Writes serf.json, with the k3s tags of the `present` configuration. Fails if this node has no address to announce.
pub(super) fn write_serf_json(paths: &Paths, node: &Node, present: &Config) -> Result<(), Failure> {
    let advertise = advertised(node)?;
    let own: Vec<IpAddr> = underlay::own().into_iter().chain([advertise]).collect();
    let mut join = discovery(node).targets(&seeds::read(paths), &own);
    if node.config.discovery.lan == Some(true) {
        join.push(Ipv4Addr::BROADCAST.to_string());
    }
    if join.is_empty() && node.config.discovery.bootstrap != Some(true) {
        info!("no other node to join (NODE_JOIN is not set): this node is alone until another one joins it");
    }

    let tags = node.own().tags(&k3s_tags(paths, present));
    let path = paths.serf_json();
    let bind = gossip_bind(&node.config, advertise);
    let unusable = |cause: base::Error| Failure::configuration(format!("unable to make {}: {cause}", path.display()));

    let password = node.rpc_password().map_err(unusable)?;
    let text =
        serf_config::text(&node.config, &password, &paths.keyring(), &node.name, (bind, advertise), &join, &tags)
            .map_err(unusable)?;
    files::replace(&path, &text, true, Location::Run).map_err(|error| unwritable(&path, &error))
}

/// The address on which gossip listens. The default, 0.0.0.0, includes IPv6 if this node announces an IPv6 address, or
/// if its host has one through which a node without IPv4 may join.
fn gossip_bind(config: &Config, announced: IpAddr) -> IpAddr {
    let bind = config.discovery.bind_addr;
    if !bind.is_unspecified() {
        return bind;
    }
    if announced.is_ipv6() {
        return Ipv6Addr::UNSPECIFIED.into();
    }

    let is_pinned = matches!(config.discovery.advertise, Some(Advertise::Address(_)));
    let serves_both = !is_pinned && underlay::has_lan_address(IpAddr::is_ipv6) && underlay::has_dual_stack_sockets();
    if serves_both { Ipv6Addr::UNSPECIFIED.into() } else { bind }
}

/// Stores `moved`, the node's record with a new mesh address, and updates the files that contain the address. Fails if
/// the record cannot be stored: after a restart the node would return to the address that it lost.
pub(super) fn relocate(paths: &Paths, node: &mut Node, moved: OwnRecord) -> Result<(), Failure> {
    // An earlier write must not undo this one, and the next reconciler reads its state from the disk.
    files::writer::flush();
    node.set_own(moved);
    node.store(paths).map_err(|error| relocation_failure(paths, &error.to_string()))?;
    warn!(
        "another node has this node's mesh address, and had it first or has the smaller id: it is {} from now on",
        node.address
    );
    let present = config_file::or_warn(config_file::load(paths));
    // If gossip restarts, it must not announce the old address.
    if let Err(failure) = write_serf_json(paths, node, present.as_ref().unwrap_or(&node.config)) {
        warn!("{}", failure.text);
    }
    Ok(())
}

/// The error of a node that has lost its mesh address and cannot take another one.
pub(super) fn relocation_failure(paths: &Paths, cause: &str) -> Failure {
    Failure::internal(format!(
        "unable to move to another mesh address and keep it in {}: {cause}; trying again",
        paths.address_json().display()
    ))
}

/// Updates address.json and serf.json after a change of the node's record.
pub(super) fn announce(paths: &Paths, node: &Node, present: &Config) {
    node.queue_store(paths);
    // If gossip restarts, it must not announce the old record.
    if let Err(failure) = write_serf_json(paths, node, present) {
        warn!("{}", failure.text);
    }
}

/// The settings by which this node finds other nodes, and is found by them.
pub(super) fn discovery(node: &Node) -> Discovery {
    let config = &node.config;
    Discovery {
        join: config.discovery.bootstrap_peers.clone(),
        port: config.discovery.bind_port,
        advertise: config.discovery.advertised_address(),
        is_pinned: has_fixed_address(config, node.subnet),
        is_bound: !config.discovery.bind_addr.is_unspecified(),
        has_ipv6: config.discovery.bind_addr.is_ipv6(),
        endpoints: config.networking.endpoints.clone(),
    }
}

/// The address to announce: the configured one, unless it is in the mesh, otherwise a detected one. Fails if there is
/// none: gossip would not start, or would announce an unreachable address. The supervisor then tries again, because an
/// interface may get its address late.
fn advertised(node: &Node) -> Result<IpAddr, Failure> {
    if let Some(address) = node.config.discovery.advertised_address() {
        if !node.subnet.contains(address) {
            return Ok(address);
        }
        warn!("unable to announce {address}: it is inside the mesh's own subnet {}; choosing another one", node.subnet);
    }

    let address = reachable(&node.config, node.subnet).ok_or_else(|| no_address(node))?;

    info!("announcing {address} to the other nodes");
    Ok(address)
}

/// The error of a node that has no address to announce.
fn no_address(node: &Node) -> Failure {
    let holdings = network::wg::holdings(&node.config.networking.interface).unwrap_or_default();
    if let Some(clash) = mesh::overlap::overlap(node.subnet, &holdings) {
        return Failure::internal(format!(
            "unable to find an address outside of the mesh {}: {clash}; give that network another range, or choose \
             another one for the mesh with NODE_SUBNET, the same on every node",
            node.subnet
        ));
    }
    Failure::internal(
        "unable to find an address that other nodes can reach: no interface has one yet; trying again, or set \
         NODE_ADVERTISE"
            .to_owned(),
    )
}

/// The k3s tags of this node, by the present configuration.
pub(crate) fn k3s_tags(paths: &Paths, config: &Config) -> TagValues {
    TagValues { role: k3s::gossip_tag(paths, config), etcd: k3s::etcd::gossip_tag(paths, config) }
}
