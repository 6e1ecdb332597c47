//! The firewall of a node: computes the rules that close the mesh, Kubernetes, and optionally all other ports, to the
//! outer interfaces.
//!
//! An interface is *inner* if only this host, its pods, its containers or members of the mesh can send on it. Every
//! other interface is *outer*, so one that appears later is closed without a new rule.

pub mod guests;
pub mod ports;
pub mod reserved;
pub mod rule;
pub mod unblocking;

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::overlap::HostNetwork;
use crate::{Subnet, ula};
use ports::{Ports, Protocol};
use rule::{Chain, ChainName, Interface, Match, Network, Rule, Verdict};

pub const SSH_PORT: u16 = 22;
/// The TCP port of Kubernetes's API.
pub const API_PORT: u16 = 6443;
/// The TCP ports of the API and of kubelet. k3s binds them on every address.
pub const KUBERNETES_PORTS: [u16; 2] = [API_PORT, 10250];
/// The UDP port of flannel's VXLAN. The kernel binds it on every address, and does not authenticate the packets.
const VXLAN_PORT: u16 = 8472;
/// The UDP ports of the clients of DHCP and DHCPv6. Conntrack does not match an answer with a request that was
/// broadcast or multicast.
const DHCP_PORTS: [u16; 2] = [68, 546];

/// The interfaces of flannel, behind which the pods are.
const POD_INTERFACES: [&str; 2] = ["cni0", "flannel*"];
/// The interfaces of Calico and Cilium, which may replace flannel in k3s.
const OTHER_POD_INTERFACES: [&str; 5] = ["cali*", "vxlan.calico", "tunl0", "cilium_*", "lxc*"];
/// The bridges of Docker and Podman that have fixed names.
const CONTAINER_INTERFACES: [&str; 3] = ["docker*", "podman*", "cni-podman*"];

/// The settings of `firewall:` in node.yaml, unless it is `false`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// The only ports that are open on the outer interfaces; `None` if only those of Kubernetes are closed.
    pub allow: Option<Vec<Ports>>,
    /// Additional inner interfaces.
    pub trust: Vec<Interface>,
    /// Whether the owner has opened the API, whatever `allow` lists.
    pub open_api: bool,
}

impl Policy {
    /// The only open ports of this host, besides those of the mesh; `None` without `allow`.
    pub fn listed(&self, host: &Host) -> Option<Vec<Ports>> {
        let mut listed = self.allow.clone()?;
        if host.k3s && self.open_api && !self.lists(API_PORT) {
            listed.push(Ports::one(API_PORT, Some(Protocol::Tcp)));
        }
        Some(listed)
    }

    /// The entries of `trust`, as the owner has written them.
    pub fn trusted(&self) -> Vec<String> {
        self.trust.iter().map(ToString::to_string).collect()
    }

    /// Whether `allow` has this TCP port.
    pub fn lists(&self, port: u16) -> bool {
        self.allow.iter().flatten().any(|ports| ports.includes(port, Protocol::Tcp))
    }

    /// Adds the port of SSH to `allow`, if there is such a list.
    pub fn open_ssh(&mut self) {
        if !self.lists(SSH_PORT)
            && let Some(allow) = &mut self.allow
        {
            allow.push(Ports::SSH);
        }
    }

    /// The ports of Kubernetes that the owner has not opened. On a host without our k3s they are another program's.
    pub fn closed_kubernetes_ports(&self, host: &Host) -> Vec<u16> {
        let is_opened = |port| self.lists(port) || (port == API_PORT && self.open_api);
        KUBERNETES_PORTS.into_iter().filter(|port| host.k3s && !is_opened(*port)).collect()
    }
}

/// Whether the owner's settings decide on the ports of Kubernetes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kubernetes {
    #[default]
    AsConfigured,
    /// An expelled node has credentials, so no setting opens them.
    Shut,
}

/// The facts about a node from which its rules follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    /// The name of the WireGuard interface.
    pub interface: String,
    /// The node's address in the mesh; `None` while the node has no WireGuard interface. The name of that interface and
    /// the subnet may then be those of another network.
    pub address: Option<Ipv4Addr>,
    pub mesh: Subnet,
    /// The networks of pods and services.
    pub ranges: Vec<Subnet>,
    /// Whether this node runs k3s. A k3s that the host runs by itself does not count.
    pub k3s: bool,
    pub kubernetes: Kubernetes,
    pub wireguard_port: u16,
    pub gossip_port: u16,
    /// The addresses and routes of the other interfaces.
    pub host_networks: Vec<HostNetwork>,
}

impl Host {
    /// Whether the rules of [`shut_chains`] apply.
    pub fn is_shut(&self) -> bool {
        self.k3s && self.kubernetes == Kubernetes::Shut
    }

    /// Whether the host has a network of the cluster. Pods outlive the WireGuard interface.
    fn has_inner_networks(&self) -> bool {
        self.address.is_some() || self.k3s
    }
}

/// The chains of the family `inet`. A chain comes before those that refer to it.
pub fn chains(policy: &Policy, host: &Host) -> Vec<Chain> {
    let Some(listed) = policy.listed(host) else { return untracked_chains(policy, host) };

    // A NodePort, a hostPort or a port of Docker is allowed by the number that the client used, not by its target.
    let conntrack_rules =
        vec![rule([Match::Established], Verdict::Accept), rule([Match::Dnat], Verdict::Goto(ChainName::Published))];
    let drop_all_ports = Protocol::ALL.map(|protocol| rule([Match::Protocol(protocol)], Verdict::Drop)).to_vec();
    let dhcp = DHCP_PORTS.map(|port| Ports::one(port, Some(Protocol::Udp)));
    let mut input = fixed_port_rules(host);
    input.extend_from_slice(&conntrack_rules);
    input.extend(accept_ports(&dhcp, Match::Port));
    input.extend(accept_ports(&listed, Match::Port));
    input.extend_from_slice(&drop_all_ports);

    let inner = inner_interfaces(policy, host);
    let published = [accept_ports(&listed, Match::OriginalPort), drop_all_ports].concat();
    let mut chains = vec![Chain { name: ChainName::Published, rules: published }];
    chains.extend(prerouting_chain(host, &inner));
    chains.push(outer_chain(ChainName::Input, &inner, input));
    chains.push(outer_chain(ChainName::Forward, &inner, conntrack_rules));
    chains
}

/// The chains that close only the networks and the ports of the cluster. They use no conntrack, so the default does
/// not make a host track its connections.
pub fn untracked_chains(policy: &Policy, host: &Host) -> Vec<Chain> {
    let inner = inner_interfaces(policy, host);
    let Some(prerouting) = prerouting_chain(host, &inner) else { return Vec::new() };
    let mut input = fixed_port_rules(host);
    input.extend(policy.closed_kubernetes_ports(host).into_iter().map(|port| drop_port(Protocol::Tcp, port)));
    vec![prerouting, outer_chain(ChainName::Input, &inner, input)]
}

/// The chains of the family `inet` that shut Kubernetes, whatever the [`Policy`] is; none unless [`Host::is_shut`]. They
/// ignore conntrack and drop in both directions, which also ends the open connections.
pub fn shut_chains(host: &Host) -> Vec<Chain> {
    if !host.is_shut() {
        return Vec::new();
    }

    let inner = inner_interfaces(&Policy::default(), host);
    let input = KUBERNETES_PORTS.map(|port| drop_port(Protocol::Tcp, port));
    let mut output: Vec<_> = inner.iter().map(|it| rule([Match::To(it.clone())], Verdict::Accept)).collect();
    let mut forward = Vec::new();
    for port in KUBERNETES_PORTS {
        let tcp = Match::Protocol(Protocol::Tcp);
        output.push(rule([tcp.clone(), Match::SourcePort(port)], Verdict::Drop));
        // A Service may lead to the API of another node.
        let into_mesh = Match::To(Interface::Named(host.interface.clone()));
        forward.push(rule([into_mesh, tcp, Match::Port(port..=port)], Verdict::Drop));
    }
    vec![
        outer_chain(ChainName::BeforeInput, &inner, input.into()),
        outer_chain(ChainName::BeforeForward, &inner, forward),
        Chain { name: ChainName::Output, rules: output },
    ]
}

/// The chain of the family `arp`, which drops requests from outer interfaces for the host's addresses in the mesh and
/// among the pods. Without it, Linux answers a request for any address of the host on every interface, and `arp_ignore`
/// cannot be set where `/proc/sys` is read-only.
pub fn arp_chain(policy: &Policy, host: &Host) -> Option<Chain> {
    let hidden = hidden_addresses(host).into_iter().map(|address| rule([Match::ArpRequest(address)], Verdict::Drop));
    host.has_inner_networks().then(|| outer_chain(ChainName::Arp, &inner_interfaces(policy, host), hidden.collect()))
}

/// A chain whose `rules` see only the packets from outer interfaces.
fn outer_chain(name: ChainName, inner: &[Interface], rules: Vec<Rule>) -> Chain {
    Chain { name, rules: [accept_from(inner), rules].concat() }
}

/// The rules for the ports that no setting opens or closes.
fn fixed_port_rules(host: &Host) -> Vec<Rule> {
    let cluster_ports = [Ports::one(host.wireguard_port, Some(Protocol::Udp)), Ports::one(host.gossip_port, None)];
    let mut rules = accept_ports(&cluster_ports, Match::Port);
    if host.k3s {
        rules.push(drop_port(Protocol::Udp, VXLAN_PORT));
    }
    rules
}

/// The chain on the addresses of a packet from an outer interface. It applies before DNAT. So a packet to a NodePort on
/// the address of that interface passes, and a packet to the address of a service is dropped.
fn prerouting_chain(host: &Host, inner: &[Interface]) -> Option<Chain> {
    if !host.has_inner_networks() {
        return None;
    }

    let ula = Network { address: ula::network(host.mesh).into(), length: ula::PREFIX_LENGTH };
    let mesh = host.address.map(|_| host.mesh);
    let closed_networks: Vec<_> = mesh.iter().chain(&host.ranges).copied().map(Network::from).collect();

    let mut rules = vec![rule([Match::Source(ula)], Verdict::Drop), rule([Match::Destination(ula)], Verdict::Drop)];
    // A LAN may overlap these networks. Packets of its hosts pass the reverse-path check; those with the spoofed
    // address of a member or a pod do not.
    rules.extend(
        closed_networks.iter().map(|network| rule([Match::Source(*network), Match::NoReversePath], Verdict::Drop)),
    );
    let hidden = hidden_addresses(host).into_iter();
    rules.extend(hidden.map(|address| rule([Match::Destination(address.into())], Verdict::Drop)));
    rules.extend([Match::ToInterfaceAddress, Match::ToInterfaceBroadcast].map(|own| rule([own], Verdict::Accept)));
    if host.k3s {
        // An agent of k3s may not know the network of the pods, but it has routes to them.
        rules.extend(POD_INTERFACES.map(|name| rule([Match::RoutedTo(Interface::pattern(name))], Verdict::Drop)));
    }
    rules.extend(routed_lans(host, inner).into_iter().map(|lan| rule([Match::Destination(lan)], Verdict::Accept)));
    rules.extend(closed_networks.iter().map(|network| rule([Match::Destination(*network)], Verdict::Drop)));
    Some(outer_chain(ChainName::Prerouting, inner, rules))
}

/// The outer networks within the ranges of pods and services, on a host without k3s. Such a host may be their router or
/// their bridge.
fn routed_lans(host: &Host, inner: &[Interface]) -> Vec<Network> {
    if host.k3s {
        return Vec::new();
    }

    let mut lans = Vec::new();
    for host_network in &host.host_networks {
        let (HostNetwork::Address(address, length, name) | HostNetwork::Route(address, length, Some(name))) =
            host_network
        else {
            continue;
        };
        let Some(range) = host.ranges.iter().find(|range| host_network.overlaps(**range)) else { continue };
        // A LAN that is wider than the range is narrowed to it. Otherwise its rule might open the mesh, too.
        let length = range.length().max(*length);
        let mask = u32::MAX << 32u8.saturating_sub(length);
        let address = Ipv4Addr::from_bits(address.to_bits() & mask);
        let lan = Network { address: address.into(), length };
        if !inner.iter().any(|interface| interface.matches(name)) && !lans.contains(&lan) {
            lans.push(lan);
        }
    }
    lans
}

/// The host's own addresses in the mesh and among the pods. An address that another interface has too is left out,
/// because the owner may reach the host by it.
fn hidden_addresses(host: &Host) -> Vec<Ipv4Addr> {
    let is_pod_interface = |name: &str| POD_INTERFACES.iter().any(|pattern| Interface::pattern(pattern).matches(name));

    let mut of_pods = Vec::new();
    let mut of_others = Vec::new();
    for host_network in &host.host_networks {
        match host_network {
            HostNetwork::Address(address, _, name) if host.k3s && is_pod_interface(name) => of_pods.push(*address),
            HostNetwork::Address(address, ..) => of_others.push(*address),
            HostNetwork::Route(..) => {}
        }
    }

    let mut hidden = Vec::from_iter(host.address);
    hidden.extend(of_pods.into_iter().filter(|address| !of_others.contains(address)));
    hidden
}

fn inner_interfaces(policy: &Policy, host: &Host) -> Vec<Interface> {
    let mut fixed = vec!["lo"];
    fixed.extend(POD_INTERFACES);
    if host.k3s {
        fixed.extend(OTHER_POD_INTERFACES);
    }
    fixed.extend(CONTAINER_INTERFACES);

    let bridges = host.host_networks.iter().filter_map(|host_network| match host_network {
        HostNetwork::Address(_, _, name) if is_docker_bridge(name) => Some(Interface::Named(name.clone())),
        HostNetwork::Address(..) | HostNetwork::Route(..) => None,
    });
    let mut inner = Vec::from_iter(host.address.map(|_| Interface::Named(host.interface.clone())));
    inner.extend(fixed.into_iter().map(Interface::pattern));
    inner.extend(bridges);
    inner.extend_from_slice(&policy.trust);
    inner
}

/// Whether only pods or containers of this host are behind the interface.
pub fn is_container_interface(name: &str) -> bool {
    let mut patterns = POD_INTERFACES.into_iter().chain(OTHER_POD_INTERFACES).chain(CONTAINER_INTERFACES);
    is_docker_bridge(name) || patterns.any(|pattern| Interface::pattern(pattern).matches(name))
}

/// Whether Docker has named this bridge: `br-` and 12 digits of a network's id. The prefix alone would include a bridge
/// such as `br-lan`.
fn is_docker_bridge(name: &str) -> bool {
    name.strip_prefix("br-").is_some_and(|id| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

fn accept_from(interfaces: &[Interface]) -> Vec<Rule> {
    interfaces.iter().map(|interface| rule([Match::From(interface.clone())], Verdict::Accept)).collect()
}

/// One rule for each protocol of each range in `all`. `port` makes the condition: on the port after DNAT, or before it.
fn accept_ports(all: &[Ports], port: fn(std::ops::RangeInclusive<u16>) -> Match) -> Vec<Rule> {
    let mut rules = Vec::new();
    for ports in all {
        for protocol in ports.protocols() {
            rules.push(rule([Match::Protocol(protocol), port(ports.range.clone())], Verdict::Accept));
        }
    }
    rules
}

fn drop_port(protocol: Protocol, port: u16) -> Rule {
    rule([Match::Protocol(protocol), Match::Port(port..=port)], Verdict::Drop)
}

fn rule<const N: usize>(matches: [Match; N], verdict: Verdict) -> Rule {
    Rule { matches: matches.into(), verdict }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::ports::Protocol;
    use super::rule::{ChainName, Interface, Match, Verdict};
    use super::{Host, Kubernetes, Policy, chains, hidden_addresses, inner_interfaces, routed_lans};
    use crate::Subnet;
    use crate::overlap::HostNetwork;

    /// A node without k3s that has these addresses, each as `INTERFACE ADDRESS/LENGTH`.
    fn host(addresses: &[&str]) -> Host {
        let host_network = |text: &&str| {
            let parts: Vec<&str> = text.split([' ', '/']).collect();
            HostNetwork::Address(parts[1].parse().unwrap(), parts[2].parse().unwrap(), parts[0].to_owned())
        };
        Host {
            interface: "mesh0".to_owned(),
            address: Some(Ipv4Addr::new(10, 42, 0, 7)),
            mesh: Subnet::DEFAULT,
            ranges: vec!["10.44.0.0/16".parse().unwrap(), "10.43.0.0/16".parse().unwrap()],
            k3s: false,
            kubernetes: Kubernetes::AsConfigured,
            wireguard_port: 51000,
            gossip_port: 7000,
            host_networks: addresses.iter().map(host_network).collect(),
        }
    }

    #[test]
    fn only_what_kube_proxy_blocks_is_untracked() {
        let host = host(&[]);
        // The last column has the expected numbers of inbound and outbound rules.
        for (chain, address, protocol, port, expected) in [
            ("KUBE-EXTERNAL-SERVICES", "-d 192.0.2.1/32", "udp", host.wireguard_port, Some([1, 0])),
            ("KUBE-EXTERNAL-SERVICES", "-d 2001:db8::1/128", "tcp", host.gossip_port, Some([1, 1])),
            ("KUBE-EXTERNAL-SERVICES", "-m addrtype --dst-type LOCAL", "tcp", host.gossip_port, Some([1, 1])),
            ("KUBE-PROXY-FIREWALL", "-d 192.0.2.1/32", "udp", host.gossip_port, Some([2, 2])),
            ("KUBE-EXTERNAL-SERVICES", "-d 192.0.2.1/32", "tcp", host.wireguard_port, None),
            ("KUBE-SERVICES", "-d 10.43.0.9/32", "udp", host.wireguard_port, None),
            ("ufw-user-input", "-d 192.0.2.1/32", "udp", host.wireguard_port, None),
        ] {
            let saved = format!("*filter\n-A {chain} {address} -p {protocol} -m {protocol} --dport {port} -j DROP\n");
            let counts = super::unblocking::chains(&host, &saved).map(|chains| chains.map(|chain| chain.rules.len()));
            assert_eq!(counts, expected, "{saved}");
        }
    }

    #[test]
    fn an_interface_is_outer_unless_it_is_known() {
        let host = host(&["br-0123456789ab 172.18.0.1/16", "br-lan 192.168.1.2/24", "br-office-second 10.0.0.1/8"]);
        let policy = Policy { trust: vec![Interface::pattern("virbr*")], ..Policy::default() };
        let is_inner = |host: &Host, name| inner_interfaces(&policy, host).iter().any(|one| one.matches(name));
        for name in ["lo", "mesh0", "cni0", "flannel.1", "docker0", "br-0123456789ab", "virbr1"] {
            assert!(is_inner(&host, name), "{name}");
        }
        for name in ["eth0", "wg0", "mesh01", "lowpan0", "br-lan", "br-office-second", "tunl0"] {
            assert!(!is_inner(&host, name), "{name}");
        }
        assert!(is_inner(&Host { k3s: true, ..host }, "tunl0"));
    }

    #[test]
    fn only_a_host_without_k3s_routes_a_lan_within_the_ranges() {
        let host = host(&["eth0 10.43.7.2/24", "eth1 10.44.9.2/8", "eth2 192.168.1.2/24", "cni0 10.44.0.1/24"]);
        let lans = |host: &Host| -> Vec<String> {
            let lans = routed_lans(host, &inner_interfaces(&Policy::default(), host));
            lans.iter().map(|lan| format!("{}/{}", lan.address, lan.length)).collect()
        };
        assert_eq!(lans(&host), ["10.43.7.0/24", "10.44.0.0/16"]);
        assert_eq!(lans(&Host { k3s: true, ..host }), Vec::<String>::new());
    }

    #[test]
    fn an_address_of_the_lan_is_never_hidden_for_the_pods() {
        let host = host(&["eth0 10.44.0.1/16", "cni0 10.44.0.1/24", "flannel.1 10.44.0.0/32", "docker0 172.17.0.1/16"]);
        let hidden = hidden_addresses(&Host { k3s: true, ..host });
        assert_eq!(hidden, [Ipv4Addr::new(10, 42, 0, 7), Ipv4Addr::new(10, 44, 0, 0)]);
    }

    #[test]
    fn the_default_needs_no_conntrack() {
        let tracks = |policy: &Policy| {
            let mut all =
                chains(policy, &host(&[])).into_iter().flat_map(|chain| chain.rules).flat_map(|one| one.matches);
            all.any(|one| matches!(one, Match::Established | Match::Dnat | Match::OriginalPort(_)))
        };
        assert!(!tracks(&Policy::default()));
        assert!(tracks(&Policy { allow: Some(Vec::new()), ..Policy::default() }));
    }

    #[test]
    fn no_list_opens_vxlan_or_closes_the_ports_of_the_cluster() {
        // The verdict on a UDP packet to `port`, if the list has only the entry `allow`.
        let verdict = |allow: &str, port: u16| {
            let policy = Policy { allow: Some(vec![allow.parse().unwrap()]), ..Policy::default() };
            let host = Host { k3s: true, ..host(&[]) };
            let input = chains(&policy, &host).into_iter().find(|chain| chain.name == ChainName::Input).unwrap();
            let holds = |one: &Match| {
                *one == Match::Protocol(Protocol::Udp) || matches!(one, Match::Port(range) if range.contains(&port))
            };
            input.rules.into_iter().find(|rule| rule.matches.iter().all(holds)).map(|rule| rule.verdict)
        };

        assert_eq!(verdict("1-65535", 8472), Some(Verdict::Drop));
        assert_eq!(verdict("53/tcp", 53), Some(Verdict::Drop));
        for port in [22, 51000, 7000, 68, 546] {
            assert_eq!(verdict("22", port), Some(Verdict::Accept), "{port}");
        }
    }
}
