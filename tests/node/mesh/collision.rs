//! Tests conflicts: three node ids that result in the same address, and two nodes with the same identity.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use clusteros_init::cluster::Status;
use clusteros_init::mesh::address::address;
use clusteros_init::mesh::{Identity, NodeId, Subnet};
use serde_json::Value;

use crate::namespaces::{Node, no_wireguard};
use crate::roaming::members;
use crate::router::{Router, Traffic, await_connected, peer};
use crate::running_node::{Gossip, RunningNode};
use kit::need;
use kit::{EVENTUALLY, wait_until, within};

/// A subnet so small that ids often share an address.
const SMALL_SUBNET: &str = "10.99.0.0/27";

/// The limit for three nodes to agree, once each one's gossip shows the others.
const MAX_AGREEMENT_TIME: Duration = Duration::from_secs(2);

/// Three identities whose ids result in the same address, and that address. Each round has different ones.
fn colliding_identities(round: u8) -> ([Identity; 3], Ipv4Addr) {
    let subnet: Subnet = SMALL_SUBNET.parse().expect("a subnet");
    let mut by_address: BTreeMap<Ipv4Addr, Vec<Identity>> = BTreeMap::new();
    for seed in 0_u32.. {
        let mut bytes = [0x33; 32];
        bytes[..4].copy_from_slice(&seed.to_be_bytes());
        bytes[4] = round;
        let identity = Identity::from_seed(&bytes);
        let at = address(identity.node_id(), subnet, 0);
        let same = by_address.entry(at).or_default();
        same.push(identity);
        if same.len() == 3 {
            let same = by_address.remove(&at).expect("three");
            return (same.try_into().unwrap_or_else(|_| unreachable!("three")), at);
        }
    }
    unreachable!("there are only thirty addresses")
}

/// Starts the node with this number, in the small subnet.
#[track_caller]
fn start_node(node: Node, number: u8) -> RunningNode {
    RunningNode::start_with(
        node,
        &Router::address(number).to_string(),
        Gossip::Ours,
        &format!("  subnet: {SMALL_SUBNET}\n"),
    )
}

/// The last report of the agent.
pub fn report(running: &RunningNode) -> Value {
    let text = kit::read(running.node.root.join("run/cluster-os/peers.json")).unwrap_or_default();
    serde_json::from_str(&kit::seen("peers.json", text)).unwrap_or_default()
}

/// The node's own address, by its report.
pub fn own(running: &RunningNode) -> String {
    report(running)["self"]["address"].as_str().unwrap_or_default().to_owned()
}

/// The node's own address in the field `which` of its report: `address` or `ula`.
fn own_address(running: &RunningNode, which: &str) -> IpAddr {
    report(running)["self"][which].as_str().and_then(|at| at.parse().ok()).expect("an address")
}

/// Each node's own address, if all addresses differ and all nodes agree on them.
pub fn agreed(running_nodes: &[&RunningNode]) -> Option<Vec<String>> {
    let all: Vec<String> = running_nodes.iter().map(|running| own(running)).collect();
    let all_differ = all.iter().enumerate().all(|(i, one)| !all[..i].contains(one));
    // Each node lists every other one as verified, and at the address that the other reports for itself.
    let all_agree = running_nodes.iter().all(|running| {
        let report = report(running);
        let lists_at = |other: &RunningNode, at: &str| {
            let peers = report["peers"].as_array().into_iter().flatten();
            peers
                .filter(|peer| peer["name"] == other.node.interface.as_str())
                .any(|peer| peer["verified"] == true && peer["address"] == at)
        };
        let mut others =
            running_nodes.iter().zip(&all).filter(|(other, _)| other.node.interface != running.node.interface);
        others.all(|(other, at)| lists_at(other, at))
    });
    (all_differ && all_agree).then_some(all)
}

fn as_refs(running_nodes: &[RunningNode]) -> Vec<&RunningNode> {
    running_nodes.iter().collect()
}

/// Makes the node join the one with this number.
#[track_caller]
pub fn join(running: &RunningNode, number: u8) {
    let mut result = Default::default();
    wait_until("its gossip is up", EVENTUALLY, || {
        result = running.cli(&["join", &Router::address(number).to_string()]);
        !result.2.contains("is the unit gossip up?")
    });
    assert_eq!(result.0, Some(0), "{result:?}");
}

/// Whether the node's gossip shows this many members alive.
fn sees(running: &RunningNode, count: usize) -> bool {
    members(running).iter().filter(|member| member.status == Status::Alive).count() == count
}

#[test]
fn three_nodes_resolve_an_address_collision_and_keep_the_result_after_a_crash() {
    need!(no_wireguard());
    collide_and_restart();
}

/// tests/sim/together checks the same limit in simulated time.
///
/// Tags: benchmark
#[test]
#[ignore = "a benchmark"]
fn three_that_have_one_address_agree_within_two_seconds() {
    let took = collide_and_restart();
    eprintln!("three nodes with one address agree after {took:?}");
    assert!(took <= MAX_AGREEMENT_TIME, "{took:?}");
}

/// Connects three nodes with the same address, and checks that they keep their new addresses after a restart. Returns
/// the time in which they have agreed.
fn collide_and_restart() -> Duration {
    let (identities, shared) = colliding_identities(0);
    let router = Router::new();
    let ids: Vec<NodeId> = identities.iter().map(|identity| identity.node_id().clone()).collect();
    let mut running_nodes = Vec::new();
    for (identity, number) in identities.iter().zip(1..) {
        let node = Node::of(identity);
        router.plug(&node.namespace, number);
        running_nodes.push(start_node(node, number));
    }
    for running in &running_nodes {
        wait_until("each is alone at the same address", EVENTUALLY, || own(running) == shared.to_string());
    }

    // The agents are stopped until gossip shows all three nodes, because the smallest id keeps the address only if all
    // three meet at once. Otherwise a node may learn of a rival from the ledger before gossip shows the rival. It then
    // takes the rival for an absent member, and yields.
    running_nodes.iter_mut().for_each(|running| running.agent.end());
    join(&running_nodes[1], 1);
    join(&running_nodes[2], 1);
    wait_until("gossip shows all three", EVENTUALLY, || running_nodes.iter().all(|running| sees(running, 3)));
    let met = Instant::now();
    running_nodes.iter_mut().for_each(RunningNode::restart_agent);

    let mut settled = None;
    let holds = within(EVENTUALLY, || {
        settled = agreed(&as_refs(&running_nodes));
        settled.is_some()
    });
    let took = met.elapsed();
    let logs = || running_nodes.iter().map(RunningNode::log).collect::<String>();
    assert!(holds, "{:?}: {}", running_nodes.iter().map(report).collect::<Vec<_>>(), logs());

    let settled = settled.expect("addresses");
    let (_, address_of_smallest_id) = ids.iter().zip(&settled).min().expect("one of three");
    assert_eq!(*address_of_smallest_id, shared.to_string(), "{ids:?} {settled:?}");

    // After a crash of all nodes at once, each keeps its address.
    let nodes: Vec<Node> = running_nodes.into_iter().map(RunningNode::end).collect();
    let again: Vec<RunningNode> = nodes.into_iter().zip(1..).map(|(node, number)| start_node(node, number)).collect();
    join(&again[0], 3);
    join(&again[1], 3);
    wait_until("all know each other again", EVENTUALLY, || agreed(&as_refs(&again)).is_some());
    assert_eq!(agreed(&as_refs(&again)), Some(settled));
    for running in &again {
        assert!(!running.log().contains("another node has this node's mesh address"), "{}", running.log());
    }
    took
}

/// Of two nodes with the same address one has to move. Its IPv6 connections continue, since that address depends only
/// on its id. The other node keeps all connections.
#[test]
fn traffic_continues_while_an_address_collision_is_resolved() {
    need!(no_wireguard());
    for smaller_first in [true, false] {
        collide_under_traffic(smaller_first);
    }
}

/// While a node has traffic, a second one with the same address joins. With `smaller_first`, the node that was there
/// first has the smaller id.
fn collide_under_traffic(smaller_first: bool) {
    let round = if smaller_first { 101 } else { 100 };
    let (identities, shared) = colliding_identities(round);
    let [mut first, mut second, _] = identities;
    // The third identity is fixed: a random one would collide too, in one of thirty runs.
    let third = Identity::from_seed(&[0x35; 32]);
    assert_ne!(address(third.node_id(), SMALL_SUBNET.parse().expect("a subnet"), 0), shared);
    if (first.node_id() < second.node_id()) != smaller_first {
        std::mem::swap(&mut first, &mut second);
    }

    let router = Router::new();
    let nodes = [Node::of(&third), Node::of(&first), Node::of(&second)];
    let running_nodes: Vec<RunningNode> = nodes
        .into_iter()
        .zip(1..)
        .map(|(node, number)| {
            router.plug(&node.namespace, number);
            start_node(node, number)
        })
        .collect();

    let [third, first, second] = &running_nodes[..] else { unreachable!("three") };
    join(first, 1);
    await_connected(&[third, first]);
    // The IPv6 address (ULA) is derived from the node's id, and so does not change.
    let ula = |running: &RunningNode| own_address(running, "ula");
    let mut by_id =
        vec![("third to first", Traffic::by(third, first, ula)), ("first to third", Traffic::by(first, third, ula))];
    let by_address = Traffic::by(third, first, |running| own_address(running, "address"));

    join(second, 1);
    wait_until("all agree on the address of each node", EVENTUALLY, || agreed(&as_refs(&running_nodes)).is_some());
    await_connected(&as_refs(&running_nodes));
    by_id.push(("second to first", Traffic::by(second, first, ula)));

    let moved = own(first) != shared.to_string();
    eprintln!("the smaller id was first: {smaller_first}; the first moved: {moved}");
    let (sent, lost) = by_address.end();
    assert!(moved || lost == 0, "{lost} of {sent} packets to the node that kept its address");
    let logs = || running_nodes.iter().map(RunningNode::log).collect::<String>();
    for (path, traffic) in by_id {
        let (sent, lost) = traffic.end();
        assert!(
            sent > 0,
            "{path}: {lost} of {sent} packets by the address of the id; the first moved: {moved}; {}",
            logs()
        );
        assert_eq!(
            lost,
            0,
            "{path}: {lost} of {sent} packets by the address of the id; the first moved: {moved}; {}",
            logs()
        );
    }
    // If the larger id starts first, either node may move: an address becomes permanent after 10 s, and a join may take
    // that long on a slow host.
    if smaller_first {
        assert!(!moved, "the smaller id keeps its address: {}", logs());
    }
    assert_ne!(own(first), own(second));
}

#[test]
fn a_new_node_leaves_its_address_to_a_member_that_is_shut_down() {
    need!(no_wireguard());
    let ([member, newcomer, _], shared) = colliding_identities(100);
    let router = Router::new();
    let start = |identity: &Identity, number| {
        let node = Node::of(identity);
        router.plug(&node.namespace, number);
        start_node(node, number)
    };
    let first = start(&Identity::from_seed(&[0x35; 32]), 1);
    let member = start(&member, 2);
    join(&member, 1);
    wait_until("the member is settled", EVENTUALLY, || member.is_settled());
    let member = member.shut_down();

    let newcomer = start(&newcomer, 3);
    join(&newcomer, 1);
    wait_until("the new node is settled", EVENTUALLY, || newcomer.is_settled());

    let member = start_node(member, 2);
    wait_until("all agree on the addresses", EVENTUALLY, || agreed(&[&first, &member, &newcomer]).is_some());
    assert_eq!(own(&member), shared.to_string());
}

#[test]
fn a_cloned_identity_is_named_on_every_node() {
    need!(no_wireguard());

    let router = Router::new();
    let cloned = Identity::from_seed(&[0x44; 32]);
    let nodes = [Node::of(&cloned), Node::new(), Node::of(&cloned)];
    let mut running_nodes = Vec::new();
    for (node, number) in nodes.into_iter().zip(1..) {
        router.plug(&node.namespace, number);
        running_nodes.push(RunningNode::start(node, &Router::address(number).to_string()));
    }

    join(&running_nodes[1], 1);
    join(&running_nodes[2], 1);

    let name = |number: usize| running_nodes[number].node.interface.as_str();
    let reason_contains = |on: usize, of: usize, text: &str| {
        peer(&running_nodes[on], name(of))["reason"].as_str().is_some_and(|reason| reason.contains(text))
    };
    let same_identity = "it carries this node's own identity under another name (a copied disk?)";
    wait_until("each of the two names the other one", EVENTUALLY, || {
        reason_contains(0, 2, same_identity) && reason_contains(2, 0, same_identity)
    });
    wait_until("the third node names the older one", EVENTUALLY, || {
        reason_contains(1, 0, "its node id is held by member ")
            || reason_contains(1, 2, "its node id is held by member ")
    });
}
