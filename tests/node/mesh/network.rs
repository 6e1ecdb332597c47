//! Tests `node-agent network` on a machine whose network is still down.
//!
//! Tags: host, guest-slow

use std::io::{BufRead, BufReader};
use std::net::UdpSocket;
use std::process::{Output, Stdio};

use crate::namespaces::Node;
use kit::need;
use kit::network::{Namespace, no_network};

/// Runs `node-agent network` with these environment variables.
fn network(node: &Node, variables: &[(&str, &str)]) -> Output {
    node.namespace.enter(|| node.command(&["network"]).envs(variables.iter().copied()).output().expect("node-agent"))
}

/// The errors and the exit code of a command.
fn stderr_and_code(output: &Output) -> (String, Option<i32>) {
    (String::from_utf8_lossy(&output.stderr).into_owned(), output.status.code())
}

#[test]
fn it_waits_for_the_interface_and_does_nothing_twice() {
    need!(no_network());

    let node = Node::new();
    let other = Namespace::new();
    let wanted = [("NODE_ADDRESS", "198.51.100.7/24"), ("NODE_GATEWAY", "198.51.100.1"), ("NODE_INTERFACE", "wire")];

    let first = std::thread::scope(|scope| {
        let waiting = scope.spawn(|| network(&node, &wanted));
        node.namespace.wire(&other);
        waiting.join().expect("node-agent")
    });

    let line = "node-agent: info: wire is up: 198.51.100.7/24, default route over 198.51.100.1\n";
    assert_eq!(stderr_and_code(&first), (line.to_owned(), Some(0)));
    assert_eq!(stderr_and_code(&network(&node, &wanted)), (line.to_owned(), Some(0)));

    let source = node.namespace.enter(|| {
        let socket = UdpSocket::bind("0.0.0.0:0").expect("a socket");
        socket.connect("203.0.113.9:9").expect("a route");
        socket.local_addr().expect("an address").ip()
    });
    assert_eq!(source.to_string(), "198.51.100.7");
}

#[test]
fn a_gateway_outside_the_subnet_is_refused() {
    need!(no_network());
    let node = Node::new();
    let other = Namespace::new();
    node.namespace.wire(&other);
    let wanted = [("NODE_ADDRESS", "198.51.100.7/24"), ("NODE_GATEWAY", "203.0.113.1")];
    let line = "node-agent: error: unable to set the default route over 203.0.113.1 on wire: it is not in the network of \
                198.51.100.7/24; correct NODE_GATEWAY or NODE_ADDRESS\n";
    assert_eq!(stderr_and_code(&network(&node, &wanted)), (line.to_owned(), Some(78)));
}

#[test]
fn the_gateway_of_a_rented_server_is_in_another_network() {
    need!(no_network());

    let node = Node::new();
    let other = Namespace::new();
    node.namespace.wire(&other);
    let text = "network: {links: {wire: {address: 203.0.113.7/32, gateway: 172.31.1.1}}}\n";
    std::fs::write(node.root.join("etc/cluster-os/node.yaml"), text).expect("node.yaml");

    let variables = [("NODE_ADDRESS", "203.0.113.7/32"), ("NODE_GATEWAY", "172.31.1.1")];
    let line = "node-agent: info: wire is up: 203.0.113.7/32, default route over 172.31.1.1\n";
    for wanted in [&[][..], &variables] {
        assert_eq!(stderr_and_code(&network(&node, wanted)), (line.to_owned(), Some(0)));
        node.namespace.enter(|| {
            let socket = UdpSocket::bind("0.0.0.0:0").expect("a socket");
            socket.connect("198.51.100.9:9").expect("a route");
        });
    }
}

#[test]
fn without_an_address_only_lo_comes_up() {
    need!(no_network());
    assert_eq!(stderr_and_code(&network(&Node::new(), &[])), (String::new(), Some(0)));
}

#[test]
fn an_address_to_announce_may_come_late() {
    need!(no_network());

    let node = Node::new();
    let other = Namespace::new();
    std::fs::write(node.root.join("etc/cluster-os/node.yaml"), "discovery: {}\n").expect("node.yaml");
    let identity = || std::fs::read(node.root.join("var/lib/cluster-os/identity.json")).expect("an identity");
    let before = identity();

    let (text, code) = stderr_and_code(&node.run(&["init"]));
    assert_eq!(code, Some(70), "{text}");
    let line = "node-agent: error: unable to find an address that other nodes can reach: no interface has one yet; trying \
                again, or set NODE_ADVERTISE\n";
    assert!(text.ends_with(line), "{text}");

    let mut late = node.namespace.enter(|| node.command(&["init"]).stderr(Stdio::piped()).spawn().expect("node-agent"));
    let mut lines = BufReader::new(late.stderr.take().expect("its messages")).lines().map(|line| line.expect("text"));
    let waits = "node-agent: info: waiting for an address: no interface has one that other nodes can reach";
    let mut earlier = Vec::new();
    let is_waiting = lines.by_ref().inspect(|line| earlier.push(line.clone())).any(|line| line == waits);
    assert!(is_waiting, "it does not wait: {earlier:?}");

    node.namespace.wire(&other);
    let rest: Vec<String> = lines.collect();
    assert!(late.wait().expect("its end").success(), "{rest:?}");
    assert!(rest.iter().any(|line| line.ends_with("announcing 192.0.2.1 to the other nodes")), "{rest:?}");
    assert_eq!(identity(), before);
}
