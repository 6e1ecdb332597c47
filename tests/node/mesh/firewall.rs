//! Tests the firewall with a node, a neighbour on its LAN, and pods and containers behind its bridges. `nft` stands in
//! for kube-proxy and Docker.

mod failed_starts;
mod kubernetes;
mod reloads;

use std::fs;
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::namespaces::{Agent, Node, no_wireguard, receive};
use crate::router::await_connected;
use crate::running_node::{Gossip, Process, RunningNode, SETTLE_TIMEOUT};
use kit::need;
use kit::network::Namespace;
use kit::{EVENTUALLY, SOON, wait_until, within};

/// The addresses of the node and of its neighbour on the LAN.
const NODE: &str = "192.0.2.1";
const NODE_V6: &str = "2001:db8::1";
const NEIGHBOUR: &str = "192.0.2.2";
const POD: &str = "10.44.0.2";

/// How long to wait for a packet. A veth normally delivers within the call that sends, but a host may defer that work.
const DELIVERY_TIMEOUT: Duration = Duration::from_millis(300);

/// Why this host cannot run these tests; `None` if it can.
pub fn no_firewall() -> Option<String> {
    if let Some(reason) = no_wireguard() {
        return Some(reason);
    }

    let listing = Namespace::new().enter(|| Command::new("nft").args(["list", "ruleset"]).output());
    if listing.is_ok_and(|nft| nft.status.success()) { None } else { Some("no nftables".to_owned()) }
}

/// Runs a shell script in the namespace, and returns its output. The script must succeed.
#[track_caller]
pub fn sh(namespace: &Namespace, script: &str) -> String {
    // The shell of busybox would run its own `ip`.
    let output = namespace.enter(|| Command::new("bash").args(["-ec", script]).output().expect("bash"));
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy_owned(output.stdout)
}

fn at(address: impl ToString, port: u16) -> SocketAddr {
    SocketAddr::new(address.to_string().parse().expect("an address"), port)
}

/// Whether a datagram from `source` in `from` to `target` arrives at `port` in `to`. No reply is needed.
#[track_caller]
fn arrives_from(from: &Namespace, source: &str, target: SocketAddr, to: &Namespace, port: u16) -> bool {
    let sink = to.bind(|| UdpSocket::bind(at("::", port)));
    sink.set_read_timeout(Some(DELIVERY_TIMEOUT)).expect("a timeout");
    let socket = from.enter(|| UdpSocket::bind(at(source, 0))).expect("a source");
    socket.set_broadcast(true).expect("broadcasts");
    socket.send_to(b"hello", target).expect("sent");
    receive(|| sink.recv(&mut [0; 8])).is_ok()
}

/// Whether a datagram from `from` arrives at `target`, which is in `to`.
#[track_caller]
fn arrives(from: &Namespace, target: SocketAddr, to: &Namespace) -> bool {
    arrives_from(from, if target.is_ipv4() { "0.0.0.0" } else { "::" }, target, to, target.port())
}

/// Whether a TCP connection from `from` to `target` is accepted at `port` in `to`.
#[track_caller]
fn connects(from: &Namespace, target: SocketAddr, to: &Namespace, port: u16) -> bool {
    let _listener = to.bind(|| TcpListener::bind(at("::", port)));
    from.enter(|| TcpStream::connect_timeout(&target, DELIVERY_TIMEOUT)).is_ok()
}

/// Creates a LAN host at `network`.2/24. Its default gateway is `network`.1, on the interface `name` of `host`.
fn lan(host: &Namespace, name: &str, network: &str) -> Namespace {
    let other = Namespace::new();
    host.connect(name, &other, "eth0");
    sh(host, &format!("ip address add {network}.1/24 dev {name}"));
    sh(&other, &format!("ip address add {network}.2/24 dev eth0; ip route add default via {network}.1"));
    other
}

/// Like [`lan`], for a pod or a container behind the bridge `name`.
#[track_caller]
fn bridged(host: &Namespace, name: &str, network: &str) -> Namespace {
    let other = Namespace::new();
    let port = format!("v{network}");
    host.connect(&port, &other, "eth0");
    sh(host, &format!("ip link add {name} up type bridge; ip link set {port} master {name}"));
    sh(host, &format!("ip address add {network}.1/24 dev {name}"));
    sh(&other, &format!("ip address add {network}.2/24 dev eth0; ip route add default via {network}.1"));
    wait_until("the bridge forwards", EVENTUALLY, || arrives(host, at(format!("{network}.2"), 9), &other));
    other
}

/// Enables forwarding on the node, and creates a LAN neighbour whose default gateway is the node.
#[track_caller]
fn neighbour_of(node: &Node) -> Namespace {
    let host = &node.namespace;
    sh(host, "cd /proc/sys/net/ipv4; echo 1 >ip_forward; for all in conf/*/rp_filter; do echo 0 >$all; done");
    // Duplicate address detection would delay the first packets by a second.
    sh(host, "echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad");
    let neighbour = lan(host, "lan0", "192.0.2");
    sh(host, &format!("ip address add {NODE_V6}/64 dev lan0; ip route add default via {NEIGHBOUR}"));
    sh(&neighbour, &format!("ip address add 2001:db8::2/64 dev eth0 nodad; ip route add default via {NODE_V6}"));
    wait_until("IPv6 on the LAN", EVENTUALLY, || arrives(&neighbour, at(NODE_V6, 9), host));
    neighbour
}

/// Adds a DNAT rule as kube-proxy and Docker do.
fn dnat(host: &Namespace, condition: &str, target: &str) {
    let chain = "type nat hook prerouting priority -100";
    sh(host, &format!("nft 'table ip nat {{ chain pre {{ {chain}; {condition} dnat to {target}; }}; }}'"));
}

/// The node's nftables tables as `nft` lists them, but with sorted chains; empty if there are none.
fn tables(host: &Namespace) -> String {
    let sorted = |family| {
        let listed = sh(host, &format!("nft list table {family} clusteros || true"));
        let mut parts =
            Vec::from_iter(listed.strip_suffix("}\n").unwrap_or_default().split("\tchain ").map(str::trim_end));
        parts[1..].sort_unstable();
        parts.join("\n\tchain ")
    };
    ["inet", "arp"].map(sorted).concat()
}

/// Makes the node one on which k3s has run.
fn mark_k3s(node: &Node) {
    fs::write(node.root.join("var/lib/cluster-os/k3s-address"), format!("{}\n", node.address)).expect("a file");
}

/// A node whose `wg0` is up, without `node-agent start`, and its neighbour.
struct Site {
    node: Node,
    neighbour: Namespace,
    /// The process that holds `wg0`, once it is up.
    link: Option<Agent>,
}

/// A probe from the neighbour: its description, and a function that returns whether its packet gets through.
type Probe<'a> = (&'a str, &'a dyn Fn() -> bool);

impl Site {
    #[track_caller]
    fn new() -> Site {
        let node = Node::new();
        Site { neighbour: neighbour_of(&node), node, link: None }
    }

    /// Brings `wg0` up. `yaml` is appended to node.yaml, after the key `interface` in `networking`.
    fn up(&mut self, yaml: &str) {
        let text =
            format!("discovery:\n  advertise: {NODE}\nnetworking:\n  interface: {}\n{yaml}", self.node.interface);
        fs::write(self.node.root.join("etc/cluster-os/node.yaml"), text).expect("node.yaml");
        self.link = Some(self.node.up().0);
    }

    fn with(yaml: &str) -> Site {
        let mut site = Site::new();
        site.up(yaml);
        site
    }

    fn with_k3s(yaml: &str) -> Site {
        let mut site = Site::new();
        mark_k3s(&site.node);
        site.up(yaml);
        site
    }

    fn host(&self) -> &Namespace {
        &self.node.namespace
    }

    /// Whether a datagram of the neighbour arrives at the node.
    #[track_caller]
    fn receives(&self, address: impl ToString, port: u16) -> bool {
        arrives(&self.neighbour, at(address, port), self.host())
    }

    /// Whether the node accepts a connection of the neighbour.
    #[track_caller]
    fn accepts(&self, address: &str, port: u16) -> bool {
        connects(&self.neighbour, at(address, port), self.host(), port)
    }

    /// Checks that every probe is blocked, and that each gets through once our tables are deleted.
    #[track_caller]
    fn assert_blocks(&self, probes: &[Probe<'_>]) {
        for (path, passes) in probes {
            assert!(!passes(), "open: {path}\n{}", tables(self.host()));
        }
        sh(self.host(), "nft delete table inet clusteros; nft delete table arp clusteros");
        for (path, passes) in probes {
            wait_until(&format!("without the firewall: {path}"), EVENTUALLY, passes);
        }
    }
}

/// Starts a node with all its programs, and creates its neighbour. `yaml` is appended to node.yaml, after the key
/// `interface` in `networking`.
#[track_caller]
fn start_node(yaml: &str) -> (RunningNode, Namespace) {
    let node = Node::new();
    let neighbour = neighbour_of(&node);
    (RunningNode::start_with(node, NODE, Gossip::Ours, yaml), neighbour)
}

fn firewall_status(running: &RunningNode) -> Value {
    serde_json::from_str::<Value>(&running.cli(&["status", "--json"]).1).expect("JSON")["firewall"].take()
}

/// Tags: host, guest
#[test]
fn a_neighbour_cannot_reach_the_mesh_addresses() {
    need!(no_firewall());

    let site = Site::with("");
    let address = site.node.address;
    let ula = site.node.ula;

    // This interface is created after the rules were loaded.
    let second = lan(site.host(), "lan1", "198.51.100");
    assert!(site.accepts(NODE, 8080), "the default closes no other port");
    assert!(site.accepts(NODE_V6, 8080), "the default closes no other port");
    assert!(arrives(site.host(), at(address, 9), site.host()));
    assert!(arrives(site.host(), at(ula, 9), site.host()));

    site.assert_blocks(&[
        ("UDP", &|| site.receives(address, 9)),
        ("TCP", &|| site.accepts(&address.to_string(), 6443)),
        ("IPv6", &|| site.receives(ula, 9)),
        ("a second interface", &|| arrives(&second, at(address, 9), site.host())),
    ]);
}

/// Tags: host, guest-slow
#[test]
fn a_neighbour_cannot_send_through_a_node_into_the_mesh() {
    need!(no_firewall());
    let site = Site::with("");
    // A veth stands in for the tunnel, whose far end would drop the packet for its source address.
    let member = lan(site.host(), "tunnel", "198.51.100");
    // Another address in the subnet of the mesh.
    let address = Ipv4Addr::from_bits(site.node.address.to_bits() ^ 0x100);
    sh(&member, &format!("ip address add {address}/32 dev eth0"));
    sh(site.host(), &format!("ip route add {address} via 198.51.100.2"));
    site.assert_blocks(&[("another member", &|| arrives(&site.neighbour, at(address, 9), &member))]);
}

/// Tags: host, guest-slow
#[test]
fn a_neighbour_cannot_resolve_the_mesh_address_by_arp() {
    need!(no_firewall());

    let mut site = Site::new();
    let _pod = bridged(site.host(), "cni0", "10.44.0");
    mark_k3s(&site.node);
    site.up("");
    let resolves = |address: String| {
        sh(&site.neighbour, &format!("ip route replace {address} dev eth0; ip neighbour flush dev eth0"));
        site.receives(&address, 9);
        sh(&site.neighbour, &format!("ip neighbour show {address}")).contains("lladdr")
    };

    assert!(resolves(NODE.to_owned()));
    site.assert_blocks(&[
        ("wg0", &|| resolves(site.node.address.to_string())),
        ("cni0", &|| resolves("10.44.0.1".into())),
    ]);
}

/// Tags: host, guest-slow
#[test]
fn a_neighbour_cannot_forge_the_address_of_a_member_or_a_pod() {
    need!(no_firewall());

    let site = Site::with("");
    let _pod = bridged(site.host(), "cni0", "10.44.0");
    // Other addresses in the subnets of the mesh.
    let member = Ipv4Addr::from_bits(site.node.address.to_bits() ^ 0x100).to_string();
    let ula = std::net::Ipv6Addr::from_bits(site.node.ula.to_bits() ^ 1).to_string();

    sh(&site.neighbour, &format!("for own in {member} {POD} '{ula} nodad'; do ip address add $own dev lo; done"));
    let forges = |source: &str, target| arrives_from(&site.neighbour, source, at(target, 9), site.host(), 9);
    assert!(forges(NEIGHBOUR, NODE));

    site.assert_blocks(&[
        ("a member", &|| forges(&member, NODE)),
        ("a member by IPv6", &|| forges(&ula, NODE_V6)),
        ("a pod", &|| forges(POD, NODE)),
    ]);
}

/// Tags: host, guest-slow
#[test]
fn a_neighbour_cannot_reach_pods_services_or_vxlan() {
    need!(no_firewall());

    let site = Site::with_k3s("");
    let host = site.host();
    let neighbour = &site.neighbour;
    let pod = bridged(host, "cni0", "10.44.0");
    dnat(host, "ip daddr 10.43.0.10 udp dport 53", &format!("{POD}:5353"));
    dnat(host, "fib daddr type local tcp dport 30080", &format!("{POD}:80"));

    assert!(connects(neighbour, at(NODE, 30080), &pod, 80), "a NodePort answers on the LAN");
    assert!(connects(&pod, at(site.node.address, 6443), host, 6443), "a pod reaches the API");

    site.assert_blocks(&[
        ("a pod", &|| arrives(neighbour, at(POD, 9), &pod)),
        ("the bridge of the pods", &|| site.receives("10.44.0.1", 9)),
        ("a service", &|| arrives_from(neighbour, NEIGHBOUR, at("10.43.0.10", 53), &pod, 5353)),
        ("a NodePort on the mesh address", &|| connects(neighbour, at(site.node.address, 30080), &pod, 80)),
        ("VXLAN", &|| site.receives(NODE, 8472)),
        ("VXLAN by IPv6", &|| site.receives(NODE_V6, 8472)),
    ]);
}

#[test]
fn a_neighbour_cannot_reach_configured_ranges() {
    need!(no_firewall());

    let site = Site::with_k3s("  subnet: 172.20.0.0/14\nk3s:\n  server: {service-cidr: 10.96.0.0/12}\n");
    let info: Value = serde_json::from_slice(&site.node.run(&["info", "--json"]).stdout).expect("JSON");
    let host = site.host();
    let neighbour = &site.neighbour;

    // node.yaml of a k3s agent may omit `cluster-cidr`: pods behind cni0 must be protected anyway.
    let pod = bridged(host, "cni0", "10.200.0");
    dnat(host, "ip daddr 10.111.0.10 udp dport 53", "10.200.0.2:5353");

    site.assert_blocks(&[
        ("the mesh", &|| site.receives(info["address"].as_str().expect("an address"), 9)),
        ("the mesh by IPv6", &|| site.receives(info["ula"].as_str().expect("an address"), 9)),
        ("a pod", &|| arrives(neighbour, at("10.200.0.2", 9), &pod)),
        ("a service", &|| arrives_from(neighbour, NEIGHBOUR, at("10.111.0.10", 53), &pod, 5353)),
    ]);
}

/// Tags: host, guest-slow
#[test]
fn a_neighbour_cannot_reach_a_port_that_is_not_allowed() {
    need!(no_firewall());

    let site = Site::with_k3s("firewall: {allow: [22, 53/udp, 80, 8000-8999, 30000-30099]}\n");
    let host = site.host();
    let neighbour = &site.neighbour;
    let pod = bridged(host, "cni0", "10.44.0");

    for (port, target) in [(30099, format!("{POD}:81")), (30100, format!("{POD}:80"))] {
        dnat(host, &format!("tcp dport {port}"), &target);
    }
    // These two NodePorts lead to a hostNetwork pod.
    for (port, target) in [(30000, 81), (30101, 80)] {
        dnat(host, &format!("tcp dport {port}"), &format!("{}:{target}", site.node.address));
    }

    assert!(site.accepts(NODE, 22));
    assert!(site.accepts(NODE_V6, 22));
    assert!(site.accepts(NODE, 8999));
    assert!(site.receives(NODE, 53));
    assert!(connects(neighbour, at(NODE, 30099), &pod, 81));
    assert!(connects(neighbour, at(NODE, 30000), host, 81));
    assert!(connects(&pod, at(NODE, 10250), host, 10250), "the list does not apply to pods");

    site.assert_blocks(&[
        ("the API", &|| site.accepts(NODE, 6443)),
        ("the kubelet by IPv6", &|| site.accepts(NODE_V6, 10250)),
        ("the other protocol", &|| site.accepts(NODE, 53)),
        ("below a range", &|| site.receives(NODE, 7999)),
        ("above a range", &|| site.receives(NODE, 9000)),
        ("a NodePort", &|| connects(neighbour, at(NODE, 30100), &pod, 80)),
        ("a NodePort of this host", &|| connects(neighbour, at(NODE, 30101), host, 80)),
        ("VXLAN within an allowed range", &|| site.receives(NODE, 8472)),
        ("an allowed port of the mesh address", &|| site.receives(site.node.address, 22)),
    ]);
}

/// Tags: host, guest-slow
#[test]
fn an_empty_list_passes_dhcp_icmp_discovery_and_replies() {
    need!(no_firewall());

    let site = Site::with("firewall: {allow: []}\n");
    let host = site.host();
    let neighbour = &site.neighbour;

    for namespace in [host, neighbour] {
        sh(namespace, "ip neighbour flush all");
    }

    sh(neighbour, &format!("ping -c 1 -W 5 {NODE}; ping -c 1 -W 5 {NODE_V6}"));
    // DHCP, DHCPv6, and the broadcast by which gossip discovers nodes.
    for (address, port) in [("255.255.255.255", 68), (NODE, 68), (NODE_V6, 546), ("192.0.2.255", 7946)] {
        assert!(site.receives(address, port), "{address} {port}");
    }
    assert!(site.accepts(NODE, 7946));
    assert!(connects(host, at(NEIGHBOUR, 443), neighbour, 443));
    assert!(connects(host, at("2001:db8::2", 443), neighbour, 443));

    assert!(site.accepts(NODE, 22), "the mesh does not work without the agent");
    site.assert_blocks(&[("another port", &|| site.accepts(NODE, 23))]);
}

/// Tags: host, guest-slow
#[test]
fn nodes_with_an_empty_list_form_a_mesh_in_which_every_port_is_open() {
    need!(no_firewall());

    let one = Node::new();
    let two = Node::new();
    one.namespace.wire(&two.namespace);
    let start = |node, address, port: u16| {
        let yaml = format!("  listen_port: {port}\nfirewall: {{allow: []}}\n");
        RunningNode::start_with(node, address, Gossip::Ours, &yaml)
    };

    let one = start(one, NODE, 4500);
    let two = start(two, NEIGHBOUR, 4501);

    wait_until("the join", EVENTUALLY, || two.cli(&["join", NODE]).0 == Some(0));
    await_connected(&[&one, &two]);
    assert!(one.node.reaches(&two.node));
    assert!(two.node.reaches_by_ipv6(&one.node));

    let from = &two.node.namespace;
    let to = &one.node.namespace;
    wait_until("VXLAN in the mesh", SOON, || arrives(from, at(one.node.address, 8472), to));
    assert!(!arrives(from, at(NODE, 9), to));
    assert!(!connects(from, at(NODE, 22), to, 22));
    kit::assert_contains(one.cli(&["status"]).1, "\nfirewall   the mesh is closed; open ports: gossip, WireGuard\n");
}

#[test]
fn containers_and_trusted_interfaces_keep_working() {
    need!(no_firewall());

    let (running, neighbour) = start_node("firewall: {allow: 8080, trust: virbr*}\n");
    let host = &running.node.namespace;
    let mesh = at(running.node.address, 9);
    wait_until("the status names them", EVENTUALLY, || running.cli(&["status"]).1.contains("; not filtered on virbr*"));

    for (name, network) in [("docker0", "172.17.0"), ("br-0123456789ab", "172.18.0"), ("virbr0", "172.19.0")] {
        let container = bridged(host, name, network);
        wait_until(name, SOON, || arrives(&container, mesh, host));
        assert!(connects(&container, at(NEIGHBOUR, 443), &neighbour, 443), "{name} reaches the LAN");
        sh(host, "nft 'add table ip nat; delete table ip nat'");
        dnat(host, "tcp dport 8080", &format!("{network}.2:80"));
        assert!(connects(&neighbour, at(NODE, 8080), &container, 80), "{name} publishes a port");
    }

    assert!(!arrives(&bridged(host, "br-lan", "172.20.0"), mesh, host));
}

#[test]
fn a_lan_within_the_ranges_of_kubernetes_does_not_lock_the_owner_out() {
    need!(no_firewall());

    let site = Site::with_k3s("roles: {k3s: true}\nfirewall: {allow: [22]}\n");
    let host = site.host();
    let pod = bridged(host, "cni0", "10.44.0");
    dnat(host, "ip daddr 10.43.7.10 udp dport 22", POD);

    // These addresses are added after the rules were loaded, and no `node-agent start` runs to update the rules.
    let owners = [("lan1", "10.43.7"), ("lan2", "10.44.7")].map(|(name, network)| {
        let owner = lan(host, name, network);
        assert!(connects(&owner, at(format!("{network}.1"), 22), host, 22), "{network}");
        assert!(arrives(&owner, at(format!("{network}.255"), 7946), host), "discovery in {network}");
        owner
    });

    sh(&site.neighbour, "ip address add 10.43.200.1 dev lo");
    assert!(arrives_from(&site.neighbour, "10.43.200.1", at(NODE, 22), host, 22), "an owner behind the router");
    sh(&owners[0], "ip route add 10.43.7.10 via 10.43.7.1");

    site.assert_blocks(&[
        ("a service within the LAN", &|| arrives(&owners[0], at("10.43.7.10", 22), &pod)),
        ("a pod", &|| arrives(&owners[1], at(POD, 9), &pod)),
    ]);
}

#[test]
fn a_router_without_k3s_still_forwards_to_a_lan_within_the_ranges() {
    need!(no_firewall());
    let (running, neighbour) = start_node("");
    let behind = lan(&running.node.namespace, "lan1", "10.43.7");
    wait_until("the route", EVENTUALLY, || connects(&neighbour, at("10.43.7.2", 80), &behind, 80));
    assert!(!arrives(&neighbour, at(running.node.address, 9), &running.node.namespace));
}

#[test]
fn the_tables_are_restored_after_every_change_and_the_list_outlives_the_interface() {
    need!(no_firewall());
    let (mut running, neighbour) = start_node("firewall: {allow: [22, 30000-32767]}\n");
    let host = &running.node.namespace;
    let original = tables(host);
    assert!(original.contains("udp dport 546 accept"), "{original}");
    assert!(original.contains("table arp clusteros"), "{original}");

    let flood = "for n in $(seq 3000); do echo \"add rule ip other c tcp dport $n accept\"; done";
    for change in [
        "nft flush ruleset",
        "nft flush chain inet clusteros prerouting",
        "nft 'flush chain inet clusteros input; delete chain inet clusteros input'",
        "nft delete rule inet clusteros input handle $(nft -a list ruleset | sed -n 's/.*dport 546 accept # handle //p')",
        "nft insert rule inet clusteros prerouting accept",
        "nft 'add chain inet clusteros input { policy drop; }'",
        "nft 'add table inet clusteros { flags dormant; }'",
        "nft 'table inet clusteros { chain more { type filter hook input priority 5; policy drop; }; }'",
        "nft 'add chain inet clusteros more; insert rule inet clusteros input jump more'",
        "nft 'flush ruleset; table inet clusteros { chain input { type filter hook output priority 0; }; }'",
        "nft 'flush ruleset; table inet clusteros { chain input { type filter hook input priority 7; }; }'",
        "nft 'flush ruleset; table inet clusteros { chain input { }; }'",
        "nft delete table arp clusteros",
        // The firewall service of a distribution saves the rule set, and loads it again.
        "saved=$(nft list ruleset); printf 'flush ruleset\\n%s\\n' \"$saved\" | nft -f -",
        // So many other events come first that the notification of the deletion is dropped.
        &format!(
            "{{ echo 'table ip other {{ chain c {{ }}; }}'; {flood}; echo 'delete table inet clusteros'; }} | nft -f -"
        ),
    ] {
        sh(host, change);
        wait_until(change, SOON, || tables(host) == original);
    }

    assert!(!arrives(&neighbour, at(running.node.address, 9), host));

    // A change of another table causes no load. The handle of a rule shows that, since it changes with every load.
    let handle = || sh(host, "nft -a list table inet clusteros | grep 'dport 546'");
    wait_until("no load for a change of another table", SOON, || {
        let before = handle();
        sh(host, "nft add rule ip other c accept");
        !within(DELIVERY_TIMEOUT, || handle() != before)
    });

    assert_eq!(running.cli(&["wg0", "--down"]).0, Some(0));
    wait_until("the agent sees no interface", SETTLE_TIMEOUT, || running.log().contains("there is no WireGuard link"));
    assert_eq!(firewall_status(&running)["mesh"], "absent");
    assert_eq!(sh(host, "nft list tables | sort"), "table inet clusteros\ntable ip other\n");
    let only_ports = tables(host);
    sh(host, "nft flush ruleset");
    wait_until("the list is restored without a mesh", SOON, || tables(host) == only_ports);
    assert!(connects(&neighbour, at(NODE, 30000), host, 30000));
    assert!(!connects(&neighbour, at(NODE, 80), host, 80));

    running.agent.end();
    let _link = running.node.up();
    sh(&running.node.namespace, "nft flush chain inet clusteros prerouting");
    assert_eq!(firewall_status(&running)["mesh"], "open");
    running.restart_agent();
    wait_until("a new agent restores the tables", SETTLE_TIMEOUT, || tables(&running.node.namespace) == original);
}

#[test]
fn a_neighbour_cannot_slip_through_a_restart() {
    need!(no_firewall());

    let (mut running, neighbour) = start_node("firewall: {allow: [22]}\n");
    let sink = running.node.namespace.bind(|| UdpSocket::bind(at("0.0.0.0", 9)));
    sink.set_read_timeout(Some(DELIVERY_TIMEOUT)).expect("a timeout");
    let source = neighbour.enter(|| UdpSocket::bind(at(NEIGHBOUR, 0))).expect("a source");
    let targets = [IpAddr::V4(running.node.address), NODE.parse().expect("an address")].map(|address| at(address, 9));
    let send = || targets.iter().for_each(|target| drop(source.send_to(b"hello", target)));
    let done = AtomicBool::new(false);
    let mut links = Vec::new();

    // The neighbour sends without a pause, while the agent and wg0 restart twice.
    thread::scope(|scope| {
        scope.spawn(|| {
            within(EVENTUALLY, || {
                send();
                done.load(Ordering::Relaxed)
            })
        });

        for _ in 0..2 {
            running.restart_agent();
            wait_until("a report", EVENTUALLY, || running.node.root.join("run/cluster-os/peers.json").exists());
            let mut stop = running.node.command(&["wg0", "--down"]);
            stop.env("CLUSTEROS_STOP", "restart");
            let status = running.node.namespace.enter(|| stop.status()).expect("wg0");
            assert!(status.success());
            links.push(running.node.up());
        }
        done.store(true, Ordering::Relaxed);
    });

    let arrived = receive(|| sink.recv(&mut [0; 8]));
    assert!(arrived.is_err(), "a datagram has arrived: {arrived:?}");
    kit::assert_contains(running.cli(&["wg0", "--remove-firewall"]).2, "the mesh is up");
    assert_eq!(running.cli(&["wg0", "--down"]).0, Some(0));
    assert_eq!(running.cli(&["wg0", "--remove-firewall"]).0, Some(0));
    assert_eq!(sh(&running.node.namespace, "nft list tables"), "");
    wait_until("a datagram without the firewall", EVENTUALLY, || {
        send();
        receive(|| sink.recv(&mut [0; 8])).is_ok()
    });
}

#[test]
fn disabling_the_firewall_removes_the_tables() {
    need!(no_firewall());
    let (mut running, neighbour) = start_node("");
    assert_eq!(firewall_status(&running)["mesh"], "closed");
    running.reconfigure(NODE, "firewall: false\n");
    let host = &running.node.namespace;
    wait_until("the status", EVENTUALLY, || running.cli(&["status"]).1.contains("\nfirewall   off in node.yaml: "));
    assert!(tables(host).is_empty(), "{:?}", tables(host));
    assert!(arrives(&neighbour, at(running.node.address, 9), host));
    assert_eq!(running.cli(&["status", "--check"]).0, Some(0));
}

#[test]
fn a_mistake_is_shown_and_neither_opens_the_mesh_nor_closes_ssh() {
    need!(no_firewall());

    let (running, neighbour) = start_node("firewall:\n  allow: [80, 22/tpc]\n");
    let host = &running.node.namespace;
    let accepts = |port| connects(&neighbour, at(NODE, port), host, port);

    assert!(accepts(22));
    assert!(accepts(80));
    assert!(!accepts(6443));
    assert!(!arrives(&neighbour, at(running.node.address, 80), host));

    let text = kit::read(running.node.root.join("etc/cluster-os/node.yaml")).expect("node.yaml");
    let line = text.lines().position(|line| line.contains("22/tpc")).expect("the entry") + 1;
    let message = format!("line {line}: firewall.allow: 22/tpc has an unknown protocol; write /tcp, ");
    let (code, _, error) = running.cli(&["config"]);
    assert_eq!(code, Some(78), "{error}");
    assert!(error.contains(&message), "{error}");
    kit::assert_contains(running.cli(&["status"]).1, &format!("\nmistake    node.yaml, {message}"));
    assert_eq!(firewall_status(&running)["allow"], json!(["80", "22/tcp"]));
}

#[test]
fn a_long_list_is_loaded() {
    need!(no_firewall());
    let ports: Vec<String> = (0..500).map(|index| (10_000 + 2 * index).to_string()).collect();
    let site = Site::with(&format!("firewall: {{allow: [{}]}}\n", ports.join(", ")));
    assert!(site.accepts(NODE, 10_998));
    assert!(!site.accepts(NODE, 10_997));
}

#[test]
fn status_says_that_the_mesh_is_open_if_the_kernel_refuses() {
    need!(no_firewall());
    let node = Node::new();
    let _neighbour = neighbour_of(&node);
    // Only the process that owns a table may change it.
    let mut nft = Command::new("nft");
    nft.arg("-i").stdin(Stdio::piped()).stdout(Stdio::null());
    let mut owner = Process(node.namespace.enter(|| nft.spawn()).expect("nft"));
    let input = owner.0.stdin.as_mut().expect("its input");
    input.write_all(b"add table inet clusteros { flags owner; }\n").expect("a command");
    wait_until("the foreign table", SOON, || !tables(&node.namespace).is_empty());

    let mut running = RunningNode::start(node, NODE);
    let open = "the mesh is OPEN to the neighbours of this host";
    let cause = "nftables refuses the table clusteros: operation not permitted\n";
    kit::assert_contains(running.cli(&["status"]).1, &format!("\nfirewall   {open}: {cause}"));
    assert_eq!(firewall_status(&running)["mesh"], "open");
    let (code, line, _) = running.cli(&["status", "--check"]);
    assert_eq!(code, Some(0), "a default fails no health check: {line}");
    assert!(line.contains(open), "a default fails no health check: {line}");

    running.reconfigure(NODE, "firewall: {allow: [22]}\n");
    let error = format!("unable to apply firewall.allow: {open}, and so is every port: {cause}");
    wait_until(
        &error,
        SETTLE_TIMEOUT,
        || matches!(running.cli(&["status", "--check"]), (Some(1), _, stderr) if stderr.contains(&error)),
    );
    assert!(running.has_finding("and so is every port"));
}

/// Tags: host, guest-slow
#[test]
fn no_service_takes_a_port_of_the_node() {
    need!(no_firewall());

    for firewall in ["false", "{allow: [22]}"] {
        let mut site = Site::new();
        // The status document makes the node a machine, which has SSH.
        fs::create_dir_all(site.node.root.join("run/appliance")).expect("a directory");
        fs::write(site.node.root.join("run/appliance/status.json"), "{}").expect("a file");
        site.up(&format!("roles: {{k3s: true}}\nfirewall: {firewall}\n"));
        let host = site.host();
        let neighbour = &site.neighbour;
        let pod = bridged(host, "cni0", "10.44.0");

        // kube-proxy redirects the port of a Service, or rejects it while the Service has no pod.
        let ports = "meta l4proto { tcp, udp } th dport { 22, 7946 }";
        let redirect = format!("priority -100; {ports} dnat ip to {POD}; {ports} dnat ip6 to 2001:db8::9;");
        sh(
            host,
            &format!(
                "nft 'table inet proxy {{ chain pre {{ type nat hook prerouting {redirect} }}; \
             chain out {{ type nat hook output {redirect} }}; \
             chain in {{ type filter hook input priority 0; ct state new {ports} reject; }}; }}'"
            ),
        );

        for (own, other) in [(NODE, NEIGHBOUR), (NODE_V6, "2001:db8::2")] {
            wait_until("SSH", SOON, || site.accepts(own, 22));
            wait_until("gossip to the node", SOON, || site.accepts(own, 7946) && site.receives(own, 7946));
            wait_until("gossip from the node", SOON, || connects(host, at(other, 7946), neighbour, 7946));
        }

        wait_until("a Service with its own address", SOON, || connects(neighbour, at("198.51.100.9", 22), &pod, 22));
        sh(host, "nft delete table inet clusteros-ports");
        assert!(!site.accepts(NODE, 22));
        assert!(!site.receives(NODE_V6, 7946));
        assert!(!connects(host, at(NEIGHBOUR, 7946), neighbour, 7946));
    }
}

/// Tags: host, guest-slow
#[test]
fn reserved_ports_pass_a_stateful_firewall() {
    need!(no_firewall());

    for firewall in ["false", "{allow: [7946]}"] {
        let site = Site::with_k3s(&format!("roles: {{k3s: true}}\nfirewall: {firewall}\n"));
        let host = site.host();
        let neighbour = &site.neighbour;
        let pod = bridged(host, "cni0", "10.44.0");

        let ports = "meta l4proto { tcp, udp } th dport 7946";
        let redirect = format!("priority -100; {ports} dnat ip to {POD}; {ports} dnat ip6 to 2001:db8::9;");
        // The host's firewall admits no untracked packet, in either direction.
        let filter = format!(
            "priority 0; ct state established accept; ct state new {ports} accept; meta l4proto {{ tcp, udp }} drop;"
        );

        sh(
            host,
            &format!(
                "nft 'table inet other {{ chain pre {{ type nat hook prerouting {redirect} }}; \
                 chain out {{ type nat hook output {redirect} }}; \
                 chain in {{ type filter hook input {filter} }}; chain sent {{ type filter hook output {filter} }}; }}'"
            ),
        );

        for (own, other) in [(NODE, NEIGHBOUR), (NODE_V6, "2001:db8::2")] {
            wait_until("gossip to the node", SOON, || site.accepts(own, 7946) && site.receives(own, 7946));
            wait_until("gossip from the node", SOON, || connects(host, at(other, 7946), neighbour, 7946));
        }

        wait_until("a Service's own address", SOON, || connects(neighbour, at("198.51.100.9", 7946), &pod, 7946));
        sh(host, "nft delete table inet clusteros-ports");
        assert!(!site.accepts(NODE, 7946));
    }
}
