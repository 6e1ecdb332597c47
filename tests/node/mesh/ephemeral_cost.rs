//! Measures what ephemeral nodes leave behind on a permanent one. `EPHEMERAL_NODES` is their number.

use std::collections::HashSet;
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, thread};

use crate::cluster::Cluster;
use crate::namespaces::{Node, no_wireguard};
use crate::router::{Router, peer};
use crate::running_node::RunningNode;
use kit::need;
use kit::{EVENTUALLY, wait_until};

/// The limit for the traffic and the writes. The memory is only reported.
const MAX_RATIO: f64 = 1.5;
/// The number of ephemeral nodes that run at once.
const PARALLEL_NODES: u8 = 8;
/// Traffic is counted for four of gossip's push/pulls.
const REST: Duration = Duration::from_secs(120);
/// The number of ephemeral nodes, run one after the other, over which the written bytes are averaged.
const SAMPLES: usize = 5;
/// The timeout for gossip to forget an ephemeral node, which takes at most 75 s after its leave.
const TOMBSTONE_TIMEOUT: Duration = Duration::from_secs(150);

/// Only one node is plugged in at a time, because each new veth has the same name while it is in the router's
/// namespace.
static PLUGGING: Mutex<()> = Mutex::new(());

/// Starts an ephemeral node at the router's port `number`, and shuts it down once it is a member.
#[track_caller]
fn join_and_leave(cluster: &Cluster, number: u8) {
    let mut node = Node::new();
    node.ephemeral = "true";
    // This is the address of node 1.
    node.join = "198.51.100.6";
    {
        let _guard = PLUGGING.lock().expect("no node has failed");
        cluster.router.plug(&node.namespace, number);
    }
    let running = RunningNode::start(node, &Router::address(number).to_string());

    let name = running.node.interface.clone();
    // The text by which membership.json lists the node as a member.
    let member_entry = || peer(&cluster[1], &name)["node_id"].as_str().map(|id| format!("\"{id}\":{{\"number\""));
    let both_store = |entry: &str| stored(cluster, 1).contains(entry) && stored(cluster, 2).contains(entry);
    wait_until("it is a member", EVENTUALLY, || member_entry().is_some_and(|entry| both_store(&entry)));

    let _node = running.shut_down();
    cluster.router.unplug(number);
    wait_until("it is forgotten", EVENTUALLY, || !stored(cluster, 1).contains(&format!("{name:?}")));
}

fn stored(cluster: &Cluster, number: u8) -> String {
    kit::read(cluster.path(number, "membership.json")).expect("its members")
}

/// The number of members that gossip has logged, and has not reaped.
fn count_gossip_members(running: &RunningNode) -> usize {
    let log = kit::read(running.node.root.join("gossip.log")).expect("its log");
    let names = |event: &'static str| log.lines().filter_map(move |line| line.split_once(event)?.1.split(' ').next());
    let reaped: HashSet<&str> = names("EventMemberReap: ").collect();
    names("EventMemberJoin: ").filter(|name| !reaped.contains(name)).collect::<HashSet<_>>().len()
}

/// The sum of a field of `/proc/PID/FILE` over the agent and gossipd.
fn sum(running: &RunningNode, file: &str, field: &str) -> f64 {
    let of = |pid: u32| -> f64 {
        let text = fs::read_to_string(format!("/proc/{pid}/{file}")).expect("its counters");
        let line = text.lines().find_map(|line| line.strip_prefix(field)).expect("a counter");
        line.trim().trim_end_matches(" kB").parse().expect("a number")
    };
    of(running.agent.0.id()) + of(running.gossip.0.id())
}

fn sent_bytes(running: &RunningNode) -> f64 {
    let text = running.node.namespace.enter(|| fs::read_to_string("/proc/thread-self/net/dev")).expect("counters");
    let counters = text.lines().find_map(|line| line.trim().strip_prefix("wire:")).expect("its interface");
    // The ninth counter is the number of bytes sent.
    counters.split_whitespace().nth(8).and_then(|bytes| bytes.parse().ok()).expect("a number")
}

/// Measures three costs on node 1: the bytes a second that it sends at rest, its memory in kB, and the kB that it
/// writes for one more ephemeral node.
#[track_caller]
fn costs(cluster: &Cluster) -> [f64; 3] {
    let node = &cluster[1];
    wait_until("gossip lists only the permanent nodes", TOMBSTONE_TIMEOUT, || count_gossip_members(node) == 2);

    let sent = sent_bytes(node);
    thread::sleep(REST);
    let rate = (sent_bytes(node) - sent) / REST.as_secs_f64();
    let memory = sum(node, "status", "RssAnon:");

    let written = sum(node, "io", "write_bytes:");
    (0..SAMPLES).for_each(|_| join_and_leave(cluster, 3));
    let bytes_per_node = (sum(node, "io", "write_bytes:") - written) / SAMPLES as f64;
    [rate, memory, bytes_per_node / 1000.0]
}

/// Tags: benchmark
#[test]
#[ignore = "it takes a quarter of an hour"]
fn a_thousand_ephemeral_nodes_leave_nothing_behind() {
    need!(no_wireguard());
    let count: usize = std::env::var("EPHEMERAL_NODES").map_or(1000, |text| text.parse().expect("a number"));
    let cluster = Cluster::new(2);
    let before = costs(&cluster);

    thread::scope(|scope| {
        for number in 3..3 + PARALLEL_NODES {
            let cluster = &cluster;
            scope.spawn(move || (0..count / usize::from(PARALLEL_NODES)).for_each(|_| join_and_leave(cluster, number)));
        }
    });
    let after = costs(&cluster);

    eprintln!("\n| a permanent node | at the start | after {count} nodes | ratio |\n|---|---|---|---|");
    let titles = ["sent at rest, bytes a second", "anonymous memory, kB", "written for one more node, kB"];
    for (title, (before, after)) in titles.iter().zip(before.iter().zip(after)) {
        eprintln!("| {title} | {before:.0} | {after:.0} | {:.2} |", after / before);
    }
    let [sent, _memory, written] = [0, 1, 2].map(|at| after[at] / before[at]);
    assert!(sent <= MAX_RATIO, "the ratio of sent bytes is {sent}");
    assert!(written <= MAX_RATIO, "the ratio of written bytes is {written}");
}
