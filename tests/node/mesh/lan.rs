//! Tests nodes on one network that do not have each other's addresses.
//!
//! Tags: host, guest-slow

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use clusteros_init::cluster::{Member, Status};
use clusteros_init::network::wg::Links;

use crate::namespaces::{Node, block_on, no_wireguard};
use crate::roaming::try_members;
use crate::router::await_connected;
use crate::running_node::{Gossip, RunningNode};
use kit::need;
use kit::network::Namespace;
use kit::{EVENTUALLY, wait_until};

/// The manual promises this time after all addresses have changed.
const RECONNECT_TIME: Duration = Duration::from_secs(120);

/// A switch with a router. Broadcasts reach every node.
pub struct Switch(pub Namespace);

impl Switch {
    /// A switch whose router has the address `gateway`.
    pub fn new(gateway: Ipv4Addr) -> Switch {
        let switch = Namespace::with_switch();
        switch.run(&format!("ip address add {gateway}/24 dev switch"));
        Switch(switch)
    }

    /// Connects `node` to port `number`, at `address`.
    pub fn plug(&self, node: &Node, number: u8, address: Ipv4Addr, gateway: Ipv4Addr) {
        self.0.plug(&format!("port{number}"), &node.namespace, &format!("{address}/24"));
        lease(node, address, gateway);
    }
}

/// Gives the host of `node` this address and this router, and removes the old ones.
fn lease(node: &Node, address: Ipv4Addr, gateway: Ipv4Addr) {
    node.namespace.enter(|| {
        block_on(async {
            let links = Links::open().expect("rtnetlink");
            let wire = links.find("wire").await.expect("links").expect("the wire").index;
            links.set_address(wire, address, 24).await.expect("an address");
            links
                .set_route(wire, (Ipv4Addr::UNSPECIFIED.into(), 0), Some(gateway.into()), 0, false)
                .await
                .expect("a route");
        });
    });
}

const ROUTER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);

/// Starts a node at port `number` of the switch, with this `NODE_JOIN` and without an address in its configuration.
#[track_caller]
fn start_node(switch: &Switch, number: u8, join: &'static str) -> RunningNode {
    let mut node = Node::new();
    node.join = join;
    switch.plug(&node, number, Ipv4Addr::new(198, 51, 100, 10 + number), ROUTER);
    RunningNode::start_with(node, "", Gossip::Ours, "")
}

#[test]
fn the_first_node_of_a_network_says_that_it_searches_and_is_healthy() {
    need!(no_wireguard());

    let switch = Switch::new(ROUTER);
    let first = start_node(&switch, 1, "lan");

    let searches = "\nalone      searching the networks of this host for nodes with the same cluster key, for ";
    let status = first.cli(&["status"]);
    assert!(status.1.contains(searches), "{status:?}");
    let (code, out, err) = first.cli(&["status", "--check"]);
    assert_eq!(code, Some(0), "{out}{err}");
    assert!(out.contains("; searching for other nodes for "), "{out}{err}");

    let second = start_node(&switch, 2, "lan");
    await_connected(&[&first, &second]);

    for running in [&first, &second] {
        let status = running.cli(&["status"]).1;
        assert!(!status.contains("\nalone "), "{status}");
        wait_until("it is healthy", EVENTUALLY, || running.check_health_and_tunnels().is_ok());
    }
}

/// Connects three nodes with this `NODE_JOIN`, and then renumbers the network: all get a new address and gateway at
/// once.
#[track_caller]
fn renumbered(join: &'static str) -> (Switch, [RunningNode; 3]) {
    let switch = Switch::new(ROUTER);
    let running_nodes = [1, 2, 3].map(|number| start_node(&switch, number, join));
    if join.is_empty() {
        for running in &running_nodes[1..] {
            assert_eq!(running.cli(&["join", "198.51.100.11"]).0, Some(0));
        }
    }
    await_connected(&running_nodes.iter().collect::<Vec<_>>());

    let router = Ipv4Addr::new(203, 0, 113, 1);
    switch.0.run(&format!("ip address add {router}/24 dev switch"));
    for (running, number) in running_nodes.iter().zip(101..) {
        lease(&running.node, Ipv4Addr::new(203, 0, 113, number), router);
    }
    (switch, running_nodes)
}

/// Whether each of the nodes shows all three alive at their new addresses.
fn all_reconnected(running_nodes: &[RunningNode]) -> bool {
    running_nodes.iter().all(|running| {
        let has_moved =
            |member: &&Member| member.status == Status::Alive && member.addr.to_string().starts_with("203.");
        try_members(running).is_some_and(|members| members.iter().filter(has_moved).count() == 3)
    })
}

#[test]
fn nodes_whose_addresses_all_change_at_once_find_each_other_on_their_network() {
    need!(no_wireguard());
    let (_switch, running_nodes) = renumbered("lan");
    let began = Instant::now();
    // Gossip accepts a failed node at a new address only after 30 s. If discovery runs before that, its next round is a
    // minute later.
    wait_until("they are together again", RECONNECT_TIME, || all_reconnected(&running_nodes));
    eprintln!("together after {:.1?}", began.elapsed());
    await_connected(&running_nodes.iter().collect::<Vec<_>>());
    assert!(running_nodes[0].node.reaches(&running_nodes[2].node));
}

#[test]
fn nodes_whose_addresses_all_change_at_once_say_what_to_type() {
    need!(no_wireguard());

    let (_switch, running_nodes) = renumbered("");
    let advice = "; if they have other addresses now: 'node-agent join ADDRESS', or NODE_JOIN=lan on one network\n";

    for running in &running_nodes {
        wait_until("it says what to type", EVENTUALLY, || running.cli(&["status"]).1.contains(advice));
    }

    for running in &running_nodes[1..] {
        let result = running.cli(&["join", "203.0.113.101"]);
        assert_eq!(result.0, Some(0), "{result:?}");
    }
    wait_until("they are together again", EVENTUALLY, || all_reconnected(&running_nodes));
    await_connected(&running_nodes.iter().collect::<Vec<_>>());
}
