//! Runs five nodes without any change. Every health check, one per second, must succeed, and no packet may be lost.
//!
//! `REST_MINUTES=60` sets the duration. The default is longer than the lifetime of a WireGuard session.
//!
//! Tags: rest

mod cost;

use std::thread;
use std::time::{Duration, Instant};

use crate::collision::join;
use crate::namespaces::{Node, no_wireguard};
use crate::router::{Router, Traffic, connected};
use crate::running_node::RunningNode;
use kit::need;
use kit::{EVENTUALLY, within};

const NODES: u8 = 5;
const SECOND: Duration = Duration::from_secs(1);

/// Runs one health check per second until `end`. Returns the number of checks, and a line for each that failed.
fn watched(running: &RunningNode, began: Instant, end: Instant) -> (usize, Vec<String>) {
    let mut checks = 0;
    let mut failed = Vec::new();
    while Instant::now() < end {
        let next = Instant::now() + SECOND;
        let (code, out, err) = running.cli(&["status", "--check"]);
        checks += 1;
        if code != Some(0) {
            let after = began.elapsed().as_secs();
            failed.push(format!("{} after {after} s: {code:?}: {out}{err}", running.node.interface));
        }
        thread::sleep(next.saturating_duration_since(Instant::now()));
    }
    (checks, failed)
}

#[test]
fn nodes_at_rest_are_healthy_at_every_second() {
    need!(no_wireguard());
    let minutes = std::env::var("REST_MINUTES").map_or(4, |text| text.parse().expect("REST_MINUTES is a number"));
    let router = Router::new();
    let mut running_nodes = Vec::new();
    for number in 1..=NODES {
        let node = Node::new();
        router.plug(&node.namespace, number);
        let running = RunningNode::start(node, &Router::address(number).to_string());
        if number > 1 {
            join(&running, 1);
        }
        running_nodes.push(running);
    }
    let all: Vec<&RunningNode> = running_nodes.iter().collect();
    connected(&all);
    let healthy = || all.iter().all(|running| running.cli(&["status", "--check"]).0 == Some(0));
    assert!(within(EVENTUALLY, healthy), "{:?}", all[0].cli(&["status", "--check"]));

    // The tunnels between the other nodes carry nothing but keepalives.
    let traffic: Vec<Traffic> = all[1..].iter().map(|to| Traffic::begin(all[0], to)).collect();
    let began = Instant::now();
    let end = began + Duration::from_secs(60 * minutes);
    let watched = thread::scope(|scope| {
        let watchers: Vec<_> = all.iter().map(|running| scope.spawn(move || watched(running, began, end))).collect();
        watchers.into_iter().map(|one| one.join().expect("its checks")).collect::<Vec<_>>()
    });
    // The first packet through an idle tunnel must also arrive.
    let idle_pairs = (2..all.len()).flat_map(|to| all[1..to].iter().map(move |from| (*from, to)));
    let first = idle_pairs.map(|(from, to)| Traffic::begin(from, all[to]).end()).collect::<Vec<_>>();
    let all_packets = traffic.into_iter().map(Traffic::end).chain(first);
    let (sent, lost) = all_packets.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));

    let checks: usize = watched.iter().map(|(checks, _)| checks).sum();
    let failed: Vec<String> = watched.into_iter().flat_map(|(_, failed)| failed).collect();
    eprintln!(
        "{NODES} nodes, {minutes} min: {} of {checks} checks failed, {lost} of {sent} packets lost",
        failed.len()
    );
    assert!(failed.is_empty(), "{}\n{}", failed.join("\n"), all[0].log());
    assert_eq!(lost, 0, "packets");
}
