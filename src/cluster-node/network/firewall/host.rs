//! The networks and ports of this node, from which the rules are made.

use config::Config;
use k3s_policy::ranges::Ranges;
use mesh::Subnet;
use mesh::firewall::Host;
use node::Node;

/// The facts about this node, without the addresses and routes of its host.
pub fn host(node: &Node) -> Host {
    let Config { networking, discovery, .. } = &node.config;
    Host {
        interface: networking.interface.clone(),
        address: node.address,
        mesh: node.subnet,
        ranges: ranges(&node.config, node.subnet),
        k3s: node.config.is_k3s_enabled(),
        wireguard_port: networking.listen_port,
        gossip_port: discovery.bind_port,
        host_networks: Vec::new(),
    }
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
