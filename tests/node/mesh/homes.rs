//! Tests nodes behind NAT. `tests/sim/together/nat` checks the times, which a busy host would not keep.
//!
//! Tags: host, guest-slow

mod addresses;
mod congestion;
mod long;

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::internet::{Home, Internet, Nat, SERVER, nft, no_nat};
use crate::laptop::{Laptop, no_laptop};
use crate::namespaces::Node;
use crate::running_node::{Gossip, RunningNode};
use kit::need;
use kit::within;

/// The timeout for a path between two nodes. It allows for two rounds of hole punching, but ends before a session or
/// the reason of a refusal would expire by itself.
const PATH_TIMEOUT: Duration = Duration::from_secs(120);

/// A server, and two homes that use the same private addresses.
pub struct TwoHomes {
    pub internet: Internet,
    pub homes: [Home; 2],
    pub server: RunningNode,
    /// The nodes of the homes.
    pub inner: Vec<RunningNode>,
}

impl TwoHomes {
    /// Starts the server, and `count` nodes in each home.
    #[track_caller]
    pub fn start(nat: [Nat; 2], count: u8) -> TwoHomes {
        let internet = Internet::new();
        let homes = [internet.home(1, nat[0]), internet.home(2, nat[1])];
        let server = internet.server(Node::new(), 10);

        let mut inner = Vec::new();
        for home in &homes {
            for number in 10..10 + count {
                let node = home.start(Node::new(), number, SERVER);
                // A router keeps WireGuard's port only for the node that sends first.
                let is_first_of_several = number == 10 && count > 1;
                if is_first_of_several {
                    await_path(&node, &server, None);
                }
                inner.push(node);
            }
        }
        TwoHomes { internet, homes, server, inner }
    }

    /// Like [`TwoHomes::start`], for many nodes. They join one by one, because the first handshakes of 31 nodes
    /// together overload two cores.
    #[track_caller]
    pub fn start_in_turn(nat: [Nat; 2], count: u8) -> TwoHomes {
        let mut cluster = TwoHomes::start(nat, 0);
        for host in 10..10 + count {
            for home in &cluster.homes {
                let new = home.start(Node::new(), host, SERVER);
                for old in cluster.nodes() {
                    await_full_mesh(&[old, &new]);
                }
                cluster.inner.push(new);
            }
        }
        cluster
    }

    /// The server, then the nodes of the homes.
    pub fn nodes(&self) -> Vec<&RunningNode> {
        let mut nodes = vec![&self.server];
        nodes.extend(&self.inner);
        nodes
    }
}

/// The entry for `to` in the last report of `from`.
fn entry(from: &RunningNode, to: &RunningNode) -> Value {
    let text = fs::read(from.node.root.join("run/cluster-os/peers.json")).unwrap_or_default();
    let report: Value = serde_json::from_slice(&text).unwrap_or_default();
    let mut peers = report["peers"].as_array().into_iter().flatten();
    peers.find(|peer| peer["name"] == to.node.interface.as_str()).cloned().unwrap_or_default()
}

/// Waits for a condition. A failure shows the status and the log of each node.
#[track_caller]
pub fn eventually(what: &str, nodes: &[&RunningNode], mut holds: impl FnMut() -> bool) {
    let state = |node: &&RunningNode| format!("{}{}\n", node.cli(&["status"]).1, node.log());
    let started = Instant::now();
    let held = within(PATH_TIMEOUT, || {
        let held = holds();
        if !held {
            sleep(Duration::from_millis(200));
        }
        held
    });
    if started.elapsed().as_secs() > 0 {
        eprintln!("{what}: after {:.1?}", started.elapsed());
    }
    assert!(held, "not within {PATH_TIMEOUT:?}: {what}\n{}", nodes.iter().map(state).collect::<String>());
}

/// Waits until each node shows each other one as alive and connected, and reaches it.
#[track_caller]
pub fn await_full_mesh(nodes: &[&RunningNode]) {
    for from in nodes {
        for to in nodes.iter().filter(|to| to.node.key != from.node.key) {
            eventually(&format!("{} reaches {}", from.node.interface, to.node.interface), nodes, || {
                let entry = entry(from, to);
                entry["connected"] == true && entry["status"] == "alive" && from.node.reaches(&to.node)
            });
        }
    }
}

/// Waits until both nodes use this relay, or the direct tunnel, and packets pass.
#[track_caller]
fn await_path(one: &RunningNode, other: &RunningNode, via: Option<&RunningNode>) {
    let name = Value::from(via.map(|via| via.node.interface.as_str()));
    let has_path = |from, to| entry(from, to)["via"] == name && entry(from, to)["connected"] == true;
    eventually(&format!("the path via {name}"), &[one, other], || {
        has_path(one, other) && has_path(other, one) && one.node.reaches(&other.node) && other.node.reaches(&one.node)
    });
}

/// Waits until `from` reports `to` at this endpoint. A probe of the peer replaces the endpoint for a moment.
#[track_caller]
fn await_endpoint(from: &RunningNode, to: &RunningNode, endpoint: &str) {
    eventually(&format!("the endpoint {endpoint}"), &[from, to], || entry(from, to)["endpoint"] == endpoint);
}

#[track_caller]
fn await_healthy(nodes: &[&RunningNode]) {
    eventually("all are healthy", nodes, || nodes.iter().all(|node| node.check_health_and_tunnels().is_ok()));
}

/// Drops the packets that arrive at the host's outer interface and match `rule`, in the table `provider`.
fn block(node: &RunningNode, rule: &str) {
    let chain = format!("chain input {{ type filter hook input priority 0; iifname wire {rule} drop; }}");
    nft(&node.node.namespace, &format!("table ip provider {{ {chain}; }}"));
}

/// Adds the guest `laptop` on `node` with the server as its gateway, and returns its file.
#[track_caller]
fn guest_file(node: &RunningNode, nodes: &[&RunningNode]) -> String {
    let mut file = String::new();
    // On a busy host the server may answer too late to be chosen.
    eventually("a file with the server's public address", nodes, || {
        file = node.cli(&["guest", "add", "laptop"]).1;
        let is_right = file.contains(&format!("\nEndpoint = {SERVER}:51820\nAllowedIPs = 10.42.0.0/16\n"));
        if !is_right {
            node.cli(&["guest", "remove", "laptop"]);
        }
        is_right
    });
    file
}

#[test]
fn a_server_and_two_homes_reach_each_other_and_follow_a_new_public_address() {
    need!(no_nat().or_else(no_laptop));

    let cluster = TwoHomes::start([Nat::KeepsPorts; 2], 2);
    let started = Instant::now();
    let nodes = cluster.nodes();
    await_full_mesh(&nodes);
    eprintln!("all pairs reach each other {:?} after the last start", started.elapsed());

    let [one, neighbour, other, _] = &cluster.inner[..] else { unreachable!() };
    await_path(one, neighbour, None);
    await_endpoint(one, neighbour, "192.168.1.11:51820");

    // These two have the same private address.
    await_path(one, other, None);
    await_endpoint(one, other, "203.0.113.2:51820");
    await_healthy(&nodes);

    // The address comes with a peer's heartbeat, which may be later than the tunnel.
    let mut status = String::new();
    eventually("the public address is shown", &[one], || {
        status = one.cli(&["status"]).1;
        status.contains("\nnat        other nodes see this one at 203.0.113.1\n")
    });
    assert!(!status.contains("NODE_ADVERTISE"), "{status}");

    // The owner adds the laptop at home, and uses it in a cafe.
    let cafe = cluster.internet.home(4, Nat::RandomPorts);
    let laptop = Laptop::new();
    cafe.plug(&laptop.namespace, 10);
    laptop.up(&guest_file(one, &nodes));
    assert!(nodes.iter().all(|node| laptop.reaches(&node.node)));

    cluster.homes[0].renumber(3);
    let has_followed = || entry(other, one)["endpoint"].as_str().is_some_and(|at| at.starts_with("203.0.113.3:"));
    eventually("the other home follows", &nodes, has_followed);
    await_full_mesh(&nodes);
    assert!(laptop.reaches(&one.node));
    let (_, _, err) = other.cli(&["guest", "remove", "laptop"]);
    // Only the peer of a guest has no preshared key.
    let is_gone = |node: &&RunningNode| node.node.dump().peers.iter().all(|peer| peer.psk.is_some());
    eventually(&format!("no node admits the laptop; {err}"), &nodes, || nodes.iter().all(is_gone));
}

#[test]
fn a_relay_carries_key_changes_and_is_replaced_when_it_fails() {
    need!(no_nat());
    let TwoHomes { internet, homes: _homes, server, mut inner } = TwoHomes::start([Nat::RandomPorts; 2], 1);
    await_path(&inner[0], &inner[1], Some(&server));
    inner[0].restart_agent();
    let [one, other] = &inner[..] else { unreachable!() };
    await_path(one, other, Some(&server));
    eventually("IPv6 is forwarded", &[one, other, &server], || one.node.reaches_by_ipv6(&other.node));
    let through = format!("through {}", server.node.interface);
    let shows = |arguments: &[&str], text: &str| one.cli(arguments).1.contains(text);
    eventually("the path is shown", &[one], || {
        shows(&["peers"], &format!("connected {through}\n")) && shows(&["mesh", "--svg"], &format!(">{through}<"))
    });

    // This node closes all other ports, and must forward all the same.
    let mut second = Node::new();
    internet.plug(&second.namespace, 11);
    second.join = SERVER;
    let second = RunningNode::start_with(second, "", Gossip::Ours, "firewall:\n  allow: [22]\n");
    let nodes = [&server, &second, one, other];
    await_full_mesh(&nodes);

    let keyring = |node: &RunningNode| kit::read(node.node.root.join("var/lib/cluster-os/keyring")).ok();
    let before = keyring(one);
    eventually("a rotation", &nodes, || keyring(one) != before || one.cli(&["keys", "rotate"]).0 == Some(0));
    eventually("one new key", &nodes, || nodes.iter().all(|node| keyring(node) == keyring(one)));
    assert_ne!(keyring(one), before);
    await_full_mesh(&nodes);

    drop(server.end());
    await_path(one, other, Some(&second));
    await_healthy(&[&second, one, other]);
}

#[test]
fn a_server_behind_one_to_one_nat_needs_no_setting_and_is_blamed_if_it_drops_packets() {
    need!(no_nat());

    let internet = Internet::new();
    let cloud = internet.home(10, Nat::OneToOne);
    let homes = [1, 2].map(|number| internet.home(number, Nat::RandomPorts));
    let server = cloud.start(Node::new(), 10, "");

    // Docker sets this policy.
    nft(
        &server.node.namespace,
        "table ip docker { chain forward { type filter hook forward priority 0; policy drop; }; }",
    );
    let [one, other] = homes.each_ref().map(|home| home.start(Node::new(), 10, SERVER));
    await_full_mesh(&[&server, &one]);

    let nodes = [&server, &one, &other];
    let advice = format!("no path to {}: {} does not forward", other.node.interface, server.node.interface);
    eventually("the advice", &nodes, || !entry(&one, &other)["outage"].is_null());
    eventually("the health check warns", &nodes, || one.cli(&["status", "--check"]).1.contains(&advice));

    nft(&server.node.namespace, "delete table ip docker");
    await_path(&one, &other, Some(&server));
    await_healthy(&nodes);

    guest_file(&server, &nodes);
    eventually("invitations have the public address", &nodes, || {
        nodes.iter().all(|node| node.cli(&["invite", "--env"]).1.contains(&format!("NODE_JOIN={SERVER}:7946,")))
    });

    // Packets still pass when only the agent at the other end is silent.
    other.agent.signal(libc::SIGSTOP);
    eventually("the agent's outage", &[&one], || !entry(&one, &other)["outage"].is_null());
    await_healthy(&[&one]);
}

#[test]
fn a_closed_port_of_wireguard_is_named_on_both_sides_of_the_router() {
    need!(no_nat());

    let internet = Internet::new();
    let home = internet.home(1, Nat::KeepsPorts);
    let server = internet.server(Node::new(), 10);

    block(&server, "udp dport 51820");
    let inner = home.start(Node::new(), 10, SERVER);
    eventually("the advice", &[&server, &inner], || {
        inner.cli(&["status"]).1.contains("does not answer at 203.0.113.10:51820: open that port for UDP\n")
            && server.cli(&["status"]).1.contains("open the port 51820 of this node for UDP\n")
    });

    nft(&server.node.namespace, "delete table ip provider");
    await_full_mesh(&[&server, &inner]);
}
