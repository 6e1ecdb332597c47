//! The tests of nodes behind NAT that take too long for CI, or need an idle host.

use std::fs;
use std::net::UdpSocket;
use std::sync::mpsc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{TwoHomes, await_full_mesh, await_healthy, await_path, block, entry, eventually};
use crate::internet::{Internet, Nat, nft};
use crate::namespaces::Node;
use crate::running_node::{Gossip, RunningNode};

/// This takes a minute, most of it for gossip to notice the failures.
///
/// Tags: long
#[test]
#[ignore = "takes a minute"]
fn reboots_and_an_expulsion_behind_nat() {
    let TwoHomes { internet: _internet, homes: _homes, server, mut inner } = TwoHomes::start([Nat::RandomPorts; 2], 2);
    await_full_mesh(&[&server, &inner[0], &inner[1], &inner[2], &inner[3]]);

    let reboot = |running: RunningNode| {
        let mut node = running.end();
        node.boot_id = Some("0b1e5f0c-7a57-4c1e-9d55-3f6f0c2b8a11");
        RunningNode::start_with(node, "", Gossip::Ours, "firewall:\n  allow: [22]\n")
    };
    let timed = |what: &str, nodes: &[&RunningNode]| {
        let started = Instant::now();
        await_full_mesh(nodes);
        eprintln!("{what}: all pairs reach each other after {:?}", started.elapsed());
    };

    let mut server = reboot(server);
    timed("the server has rebooted", &[&inner[0], &inner[1], &inner[2], &inner[3], &server]);

    let first = reboot(inner.remove(0));
    timed("a node has rebooted", &[&first, &inner[0], &inner[1], &inner[2], &server]);

    server.restart_gossip();
    sleep(Duration::from_secs(2));
    timed("the server's gossip has restarted", &[&server, &first, &inner[0], &inner[1], &inner[2]]);

    let expelled = inner.remove(2);
    let (code, out, err) = first.cli(&["expel", &expelled.node.interface]);
    assert_eq!(code, Some(0), "{out}{err}");
    let nodes = [&server, &first, &inner[0], &inner[1]];
    timed("a node was expelled", &nodes);
    await_healthy(&nodes);
    assert!(!expelled.node.reaches(&first.node));
    eventually("the node knows", &[&expelled], || expelled.cli(&["status"]).1.contains("has expelled this node"));
}

/// Sends a datagram every 20 ms while `meanwhile` runs. Returns for how long they were lost.
fn loss(from: &RunningNode, to: &RunningNode, meanwhile: impl FnOnce()) -> Duration {
    const INTERVAL: Duration = Duration::from_millis(20);
    let bind = |at: &RunningNode| at.node.namespace.enter(|| UdpSocket::bind((at.node.address, 0))).expect("a socket");
    let source = bind(from);
    let sink = bind(to);
    sink.set_nonblocking(true).expect("a socket");
    let (stop, stopped) = mpsc::channel::<()>();
    let sender = std::thread::spawn(move || {
        let drain = || {
            let mut count = 0_u32;
            while sink.recv(&mut [0]).is_ok() {
                count += 1;
            }
            count
        };
        let mut sent = 0;
        let mut received = 0;
        while stopped.recv_timeout(INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
            drop(source.send_to(&[0], sink.local_addr().expect("an address")));
            sent += 1;
            received += drain();
        }
        sleep(Duration::from_secs(1));
        sent - received - drain()
    });
    meanwhile();
    drop(stop);
    INTERVAL * sender.join().expect("the sender")
}

/// Tags: idle-host
#[test]
#[ignore = "measures a time"]
fn a_crashed_relay_loses_at_most_a_second_of_packets() {
    let TwoHomes { internet, homes: _homes, server, inner } = TwoHomes::start([Nat::RandomPorts; 2], 1);
    let [one, other] = &inner[..] else { unreachable!() };
    await_path(one, other, Some(&server));
    let mut relay = server;

    for number in 11..16 {
        let node = Node::new();
        internet.plug(&node.namespace, number);
        let next = RunningNode::start(node, "");
        relay.cli(&["join", &format!("203.0.113.{number}")]);

        await_full_mesh(&[&next, &relay, one, other]);
        assert_eq!(loss(one, other, || sleep(Duration::from_secs(5))), Duration::ZERO);
        assert_eq!(entry(one, other)["via"], relay.node.interface.as_str());

        let lost = loss(one, other, || {
            drop(relay.end());
            await_path(one, other, Some(&next));
        });
        eprintln!("packets were lost for {lost:?}");
        assert!(lost <= Duration::from_secs(1), "{lost:?}");
        relay = next;
    }
}

/// Tags: long
#[test]
#[ignore = "takes minutes"]
fn without_nat_a_blocked_tunnel_is_forwarded_and_closed_ports_are_named() {
    let internet = Internet::new();
    let [first, one, other] = [10, 11, 12].map(|number| internet.server(Node::new(), number));
    let nodes = [&first, &one, &other];
    await_full_mesh(&nodes);
    block(&other, "ip saddr 203.0.113.11 udp dport 51820");
    await_path(&one, &other, Some(&first));
    await_healthy(&nodes);
    nft(&other.node.namespace, "delete table ip provider");
    await_path(&one, &other, None);

    block(&other, "udp dport 51820");
    eventually("the closed UDP port", &nodes, || {
        one.cli(&["status", "--check"]).1.contains("is UDP open to 203.0.113.12:51820")
    });
    nft(&other.node.namespace, "delete table ip provider");
    await_healthy(&nodes);

    block(&other, "tcp dport 7946");
    let is_named = || nodes.iter().any(|node| node.cli(&["status"]).1.contains("no connection at 203.0.113.12:7946"));
    eventually("the closed TCP port", &nodes, is_named);
    nft(&other.node.namespace, "delete table ip provider");
    eventually("the advice ends", &nodes, || !is_named());
}

/// The test waits for minutes, because the server's sessions last for up to three minutes after its port is closed.
///
/// Tags: long
#[test]
#[ignore = "takes five minutes"]
fn no_node_fails_when_the_server_closes_its_wireguard_port() {
    let cluster = TwoHomes::start([Nat::RandomPorts; 2], 2);
    let nodes = cluster.nodes();
    await_full_mesh(&nodes);

    // This wait gives each node the time to ping the server before the port is closed.
    sleep(Duration::from_secs(10));
    let failed_at_start = failures(&nodes);

    block(&cluster.server, "udp dport 51820");
    sleep(Duration::from_secs(260));
    assert_eq!(failures(&nodes), failed_at_start, "gossip has lost a node");

    let shows = |node: &RunningNode, text: &str| node.cli(&["status"]).1.contains(text);
    assert!(shows(&cluster.server, "is the WireGuard port of this node open to UDP"));
    assert!(cluster.inner.iter().all(|node| shows(node, "is UDP open to 203.0.113.10:51820")));

    nft(&cluster.server.node.namespace, "delete table ip provider");
    await_full_mesh(&nodes);
    await_healthy(&nodes);
}

/// How often gossip on these nodes has declared a member failed.
pub(super) fn failures(nodes: &[&RunningNode]) -> usize {
    let log = |node: &&RunningNode| kit::read(node.node.root.join("gossip.log")).expect("its log");
    nodes.iter().map(|node| log(node).matches("EventMemberFailed").count()).sum()
}

/// `REST_MINUTES` sets the duration, and `REST_NODES` the number of nodes in each home. With `REST_NODES=15` this is
/// the benchmark of the traffic. The first minute does not count, since the cluster is not yet at rest.
///
/// Tags: long
#[test]
#[ignore = "takes minutes"]
fn at_rest_no_node_fails_and_little_is_sent() {
    const MAX_BYTES_PER_SECOND: u64 = 1800;

    let number = |name: &str, default: u8| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let cluster = TwoHomes::start_in_turn([Nat::KeepsPorts, Nat::RandomPorts], number("REST_NODES", 2));
    let nodes = cluster.nodes();
    await_full_mesh(&nodes);

    let sent = |node: &&RunningNode| -> u64 {
        let text = node.node.namespace.enter(|| fs::read_to_string("/proc/thread-self/net/dev")).expect("counters");
        let counters = text.lines().find_map(|line| line.trim().strip_prefix("wire:")).expect("its interface");
        // The ninth counter is the number of bytes sent.
        counters.split_whitespace().nth(8).and_then(|bytes| bytes.parse().ok()).expect("the bytes sent")
    };

    let failed_at_start = failures(&nodes);
    let mut means = Vec::new();
    for minute in 0..number("REST_MINUTES", 5) {
        let before: Vec<u64> = nodes.iter().map(sent).collect();
        sleep(Duration::from_secs(60));
        let rates: Vec<u64> = nodes.iter().map(sent).zip(before).map(|(after, before)| (after - before) / 60).collect();
        let mean = rates.iter().sum::<u64>() / rates.len() as u64;
        eprintln!("minute {minute}: {mean} bytes sent per node and second; the server first: {rates:?}");
        if minute > 0 {
            means.push(mean);
        }
    }

    assert!(means.iter().sum::<u64>() <= MAX_BYTES_PER_SECOND * means.len() as u64, "{means:?}");
    assert_eq!(failures(&nodes), failed_at_start, "gossip has lost a node");
    await_healthy(&nodes);
}

/// Prints the throughput of TCP on a direct and on a forwarded path. It needs `iperf3`, and `--release` or `LAB_BIN`.
///
/// Tags: benchmark
#[test]
#[ignore = "a benchmark"]
fn a_forwarded_path_carries_two_fifths_of_a_direct_one() {
    let cluster = TwoHomes::start([Nat::RandomPorts; 2], 1);
    let [one, other] = &cluster.inner[..] else { unreachable!() };
    await_path(one, other, Some(&cluster.server));

    let megabits = |to: &RunningNode| {
        let iperf = |node: &RunningNode, arguments: &[&str]| {
            node.node.namespace.enter(|| std::process::Command::new("iperf3").args(arguments).output()).expect("iperf3")
        };

        std::thread::scope(|scope| {
            scope.spawn(|| iperf(to, &["-s", "-1"]));
            let mut rate = None;
            eventually("a transfer", &[one, to], || {
                let output = iperf(one, &["-J", "-t", "3", "-c", &to.node.address.to_string()]);
                let result: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
                rate = result["end"]["sum_received"]["bits_per_second"].as_f64();
                rate.is_some()
            });
            rate.unwrap_or_default() / 1e6
        })
    };

    let mut ratios: Vec<f64> = Vec::new();
    for _ in 0..5 {
        let direct = megabits(&cluster.server);
        let forwarded = megabits(other);
        eprintln!("direct {direct:.0} Mbit/s, forwarded {forwarded:.0} Mbit/s");
        ratios.push(forwarded / direct);
    }

    ratios.sort_by(f64::total_cmp);
    // The median of the five rounds.
    assert!(ratios[2] >= 0.4, "{ratios:?}");
}
