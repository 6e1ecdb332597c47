//! Tests nodes with several addresses, and a node that moves to another network.
//!
//! Tags: host, guest-slow

use std::fs;
use std::net::UdpSocket;

use super::{TwoHomes, await_full_mesh, await_healthy, await_path, block, entry, eventually};
use crate::internet::{Internet, Nat, SERVER, nft, no_nat};
use crate::namespaces::Node;
use crate::roaming::try_members;
use crate::running_node::RunningNode;
use kit::need;
use kit::network::Namespace;

/// Connects two hosts by a cable. Both ends are called `name`.
fn cable(name: &str, ends: [(&Namespace, &str); 2]) {
    ends[0].0.connect(name, ends[1].0, name);
    for (host, address) in ends {
        host.run(&format!("ip address add dev {name} {address}"));
    }
}

#[track_caller]
fn start(mut node: Node, join: &'static str, advertise: &str) -> RunningNode {
    node.join = join;
    RunningNode::start(node, advertise)
}

/// Waits until the gossip of `on` shows `node` at `address`, and with `others` in its tag `alt`, which lists its other
/// addresses.
#[track_caller]
fn await_announcement(on: &RunningNode, node: &RunningNode, address: &str, others: Option<&str>) {
    eventually(&format!("gossip shows {address} and {others:?}"), &[on, node], || {
        try_members(on).unwrap_or_default().iter().any(|member| {
            member.name == node.node.interface
                && member.addr.to_canonical().to_string() == address
                && member.tags.get("alt").map(String::as_str) == others
        })
    });
}

/// Waits until a datagram of gossip that matches `rule` arrives at the node.
#[track_caller]
fn await_gossip(node: &RunningNode, rule: &str) {
    let host = &node.node.namespace;
    let chain = format!("chain input {{ type filter hook input priority 0; {rule} udp dport 7946 counter; }}");
    nft(host, &format!("table inet count {{ {chain}; }}"));
    eventually(&format!("gossip with {rule}"), &[node], || !nft(host, "list table inet count").contains("packets 0 "));
    nft(host, "delete table inet count");
}

#[test]
fn a_server_replies_from_its_floating_address() {
    need!(no_nat());

    let internet = Internet::new();
    let server = Node::new();
    let public = Node::new();

    internet.plug(&server.namespace, 7);
    server.namespace.run(&format!("ip address add {SERVER}/24 dev wire"));
    internet.plug(&public.namespace, 11);
    let server = start(server, "", SERVER);
    let home = internet.home(1, Nat::KeepsPorts);

    // Only the floating address is open, so no peer can fall back to the first one.
    block(&server, "ip daddr 203.0.113.7 meta l4proto udp");

    // A node remembers the local address at which each sender has reached it. Datagrams without a key, from more ports
    // than it can remember, must not displace the entries of its peers.
    public.namespace.enter(|| {
        for socket in (10_000..20_000).map(|port| UdpSocket::bind(("0.0.0.0", port)).expect("a port")) {
            for port in [7946, 51820] {
                socket.send_to(b"stray", (SERVER, port)).expect("a route");
            }
        }
    });

    // Counts the handshake responses, which begin with the byte 2, that are sent from the wrong address.
    let rule = "ip saddr 203.0.113.7 udp sport 51820 @th,64,8 2 counter";
    nft(
        &server.node.namespace,
        &format!("table ip wrong {{ chain out {{ type filter hook output priority 0; {rule}; }}; }}"),
    );

    let inner = home.start(Node::new(), 10, SERVER);
    let public = start(public, SERVER, "");

    await_path(&inner, &server, None);
    assert_eq!(entry(&inner, &server)["endpoint"], format!("{SERVER}:51820"));
    await_gossip(&public, &format!("ip saddr {SERVER}"));
    kit::assert_contains(nft(&server.node.namespace, "list table ip wrong"), "packets 0 ");
}

#[test]
fn gossip_moves_to_the_first_card_after_a_late_lease() {
    need!(no_nat());
    a_lease_comes_late(true);
}

#[test]
fn gossip_moves_after_a_late_lease_without_a_default_route() {
    need!(no_nat());
    a_lease_comes_late(false);
}

/// A node starts with only its second card. When its first card gets an address, gossip must move there.
#[track_caller]
fn a_lease_comes_late(has_router: bool) {
    let internet = Internet::new();
    let node = Node::new();
    let storage = Namespace::new();
    cable("second", [(&node.namespace, "10.9.9.9/24"), (&storage, "10.9.9.1/24")]);
    let first = internet.server(Node::new(), 10);
    let node = start(node, "lan", "");
    await_announcement(&node, &node, "10.9.9.9", None);
    internet.plug(&node.node.namespace, 11);
    if has_router {
        node.node.namespace.run("ip route add default dev wire");
    }
    await_announcement(&first, &node, "203.0.113.11", Some("10.9.9.9"));
    await_full_mesh(&[&first, &node]);
}

#[test]
fn two_nodes_move_to_their_second_network_when_the_first_fails() {
    need!(no_nat());

    let internet = Internet::new();
    let one = Node::new();
    let other = Node::new();
    cable("second", [(&one.namespace, "10.9.9.1/24"), (&other.namespace, "10.9.9.2/24")]);
    let one = internet.server(one, 10);
    let other = internet.server(other, 11);

    await_announcement(&one, &other, "203.0.113.11", Some("10.9.9.2"));
    await_path(&one, &other, None);

    [&one, &other].into_iter().for_each(|node| block(node, ""));
    await_gossip(&one, &format!("ip saddr {}", other.node.address));
    await_full_mesh(&[&one, &other]);
    eventually("the report", &[&one], || entry(&one, &other)["other_address"] == true);
    assert_ne!(entry(&one, &other)["nat"], true);
    await_healthy(&[&one, &other]);
}

#[test]
fn a_node_with_both_ip_versions_connects_nodes_with_one_and_no_temporary_address_is_announced() {
    need!(no_nat());

    let internet = Internet::new();
    let both = Node::new();
    let six = Node::new();

    for node in [&both, &six] {
        for (name, value) in [("use_tempaddr", "2"), ("accept_dad", "0")] {
            let path = format!("/proc/sys/net/ipv6/conf/default/{name}");
            node.namespace.enter(|| fs::write(path, value)).expect("a setting");
        }
    }

    cable("six", [(&both.namespace, "fe80::1/64"), (&six.namespace, "fe80::2/64")]);
    for (node, number) in [(&both, 1), (&six, 2)] {
        node.namespace.run(&format!("ip address add 2001:db8::{number}/64 dev six nodad mngtmpaddr"));
        eventually("a temporary address", &[], || {
            !node.namespace.run("ip -6 address show temporary -tentative").is_empty()
        });
    }

    let both = internet.server(both, 10);
    let four = internet.server(Node::new(), 11);
    let six = start(six, "2001:db8::1", "");

    await_announcement(&both, &six, "2001:db8::2", None);
    await_announcement(&six, &both, SERVER, Some("2001:db8::1"));
    await_full_mesh(&[&both, &four, &six]);
    await_path(&four, &six, Some(&both));
    await_gossip(&both, &format!("ip saddr {}", six.node.address));
}

#[test]
fn a_node_that_moves_to_the_lan_of_a_peer_gets_a_direct_tunnel() {
    need!(no_nat());
    let cluster = TwoHomes::start([Nat::RandomPorts; 2], 1);
    let [one, other] = &cluster.inner[..] else { unreachable!() };
    await_path(one, other, Some(&cluster.server));
    other.node.namespace.run("ip link delete wire");
    cluster.homes[0].plug(&other.node.namespace, 66);
    await_path(one, other, None);
}

/// The node is back before gossip has declared it failed at its former address, and the gossip of the others reaches it
/// through the mesh.
#[test]
fn a_node_behind_nat_that_restarts_at_once_at_another_address_is_listed_there() {
    need!(no_nat());

    let TwoHomes { internet: _internet, homes: _homes, server, mut inner } = TwoHomes::start([Nat::KeepsPorts; 2], 1);
    await_full_mesh(&[&server, &inner[0], &inner[1]]);
    await_gossip(&inner[1], &format!("ip saddr {}", server.node.address));

    let node = inner.remove(1).end();
    node.namespace.run("ip -4 address flush dev wire");
    node.namespace.run("ip address add 192.168.1.77/24 dev wire");
    node.namespace.run("ip route add default via 192.168.1.1");
    let moved = RunningNode::start(node, "");

    for other in [&server, &inner[0]] {
        await_announcement(other, &moved, "192.168.1.77", None);
    }
    await_full_mesh(&[&server, &inner[0], &moved]);
}
