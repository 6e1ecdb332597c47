//! The networks and ports of this node, from which the rules are made.

use config::Config;
use findings::advice::Supervisor;
use k3s_policy::ranges::Ranges;
use mesh::Subnet;
use mesh::firewall::{Host, Kubernetes};
use node::state::thefts;
use node::{Node, Paths};

/// The facts about this node, without the addresses and routes of its host.
pub fn host(paths: &Paths, node: &Node) -> Host {
    Host { address: Some(node.address), ..without_mesh(paths, &node.config) }
}

/// Like [`host`], for a node that has no WireGuard interface, and may have no identity.
pub(super) fn without_mesh(paths: &Paths, config: &Config) -> Host {
    let Config { networking, discovery, .. } = config;
    Host {
        interface: networking.interface.clone(),
        address: None,
        mesh: networking.subnet,
        ranges: ranges(config, networking.subnet),
        k3s: runs_k3s(paths, config),
        kubernetes: kubernetes(paths),
        wireguard_port: networking.listen_port,
        gossip_port: discovery.bind_port,
        host_networks: Vec::new(),
    }
}

/// Whether this node starts k3s, or has done so and is not told to stop. `roles.k3s` alone does not show that: every
/// invitation of a cluster with k3s has it. A machine may still have to fetch the program, and systemd has no unit for it.
pub(super) fn runs_k3s(paths: &Paths, config: &Config) -> bool {
    let has_run = paths.k3s_address().exists();
    let can_run =
        || paths.is_machine() || (paths.supervisor() == Supervisor::Init && node::run::k3s_program().is_some());
    match config.roles.k3s {
        Some(true) => has_run || can_run(),
        Some(false) => false,
        None => has_run,
    }
}

/// Whether the cluster has shut Kubernetes. It is read from the disk, because the first rules precede the agent.
pub(super) fn kubernetes(paths: &Paths) -> Kubernetes {
    if thefts::shuts_kubernetes(paths) { Kubernetes::Shut } else { Kubernetes::AsConfigured }
}

/// The networks of pods and services. Only servers take them as options, so `k3s.server` is used on every node.
fn ranges(config: &Config, mesh: Subnet) -> Vec<Subnet> {
    let ranges = Ranges::configured(mesh, &config.k3s.server).or_else(|_| Ranges::choose(mesh, None, None));
    ranges.iter().flat_map(Ranges::both).filter_map(|range| range.to_string().parse().ok()).collect()
}

/// The network of Kubernetes's Services. It is the last one of `ranges`.
pub fn service_network(config: &Config, mesh: Subnet) -> Option<Subnet> {
    ranges(config, mesh).pop()
}

/// The networks whose traffic must stay in the tunnels: the mesh, and those of pods and services if k3s is enabled.
pub fn cluster_networks(config: &Config) -> Vec<(std::net::IpAddr, u8)> {
    let mesh = config.networking.subnet;
    let mut networks = vec![mesh];
    if config.is_k3s_enabled() {
        networks.extend(ranges(config, mesh));
    }
    networks.into_iter().map(|subnet| (subnet.network().into(), subnet.length())).collect()
}
