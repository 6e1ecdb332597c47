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
use crate::router::{Router, Traffic, await_connected};
use crate::running_node::RunningNode;
use kit::need;
use kit::{EVENTUALLY, within};

const NODES: u8 = 5;
const SECOND: Duration = Duration::from_secs(1);

/// Runs one health check per second until `end`. Returns the number of checks, and a line for each that failed.
fn check_health_until(running: &RunningNode, began: Instant, end: Instant) -> (usize, Vec<String>) {
    let mut checks = 0;
    let mut failed = Vec::new();
    while Instant::now() < end {
        let next = Instant::now() + SECOND;
        checks += 1;
        if let Err(output) = running.check_health_and_tunnels() {
            let after = began.elapsed().as_secs();
            failed.push(format!("{} after {after} s: {output}", running.node.interface));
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
    await_connected(&all);
    let healthy = || all.iter().all(|running| running.check_health_and_tunnels().is_ok());
    assert!(within(EVENTUALLY, healthy), "{:?}", all[0].cli(&["status", "--check"]));

    // The tunnels between the other nodes carry nothing but keepalives.
    let traffic: Vec<Traffic> = all[1..].iter().map(|to| Traffic::begin(all[0], to)).collect();
    let began = Instant::now();
    let end = began + Duration::from_secs(60 * minutes);
    let results = thread::scope(|scope| {
        let watchers: Vec<_> =
            all.iter().map(|running| scope.spawn(move || check_health_until(running, began, end))).collect();
        watchers.into_iter().map(|one| one.join().expect("its checks")).collect::<Vec<_>>()
    });

    // The first packet through an idle tunnel must also arrive. This tries each pair without the first node.
    let mut counts = Vec::new();
    for (index, to) in all.iter().enumerate().skip(2) {
        for from in &all[1..index] {
            counts.push(Traffic::begin(from, to).end());
        }
    }
    counts.extend(traffic.into_iter().map(Traffic::end));
    let sent: u32 = counts.iter().map(|(sent, _)| sent).sum();
    let lost: u32 = counts.iter().map(|(_, lost)| lost).sum();

    let checks: usize = results.iter().map(|(checks, _)| checks).sum();
    let failed: Vec<String> = results.into_iter().flat_map(|(_, failed)| failed).collect();
    eprintln!(
        "{NODES} nodes, {minutes} min: {} of {checks} checks failed, {lost} of {sent} packets lost",
        failed.len()
    );
    assert!(failed.is_empty(), "{}\n{}", failed.join("\n"), all[0].log());
    assert_eq!(lost, 0, "packets");
}
