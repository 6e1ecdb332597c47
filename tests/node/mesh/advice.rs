//! Tests that the status names the cause of a fault, and stops naming it when the fault is gone.

use std::fs;
use std::net::UdpSocket;
use std::process::Command;

use crate::cluster::Cluster;
use crate::homes::{TwoHomes, await_full_mesh, eventually};
use crate::internet::{Internet, Nat, SERVER, nft, no_nat};
use crate::namespaces::{Node, no_wireguard};
use crate::running_node::{Gossip, RunningNode};
use kit::need;

fn status(node: &RunningNode) -> String {
    node.cli(&["status"]).1
}

#[track_caller]
fn await_failed_check(node: &RunningNode, cause: &str) {
    eventually(cause, &[node], || matches!(node.cli(&["status", "--check"]), (Some(1), _, err) if err.contains(cause)));
}

fn drop_input(node: &RunningNode, rule: &str) {
    nft(
        &node.node.namespace,
        &format!("table ip own {{ chain in {{ type filter hook input priority 0; {rule} drop; }}; }}"),
    );
}

#[test]
fn a_host_firewall_is_named_on_both_sides_and_the_advice_opens_it() {
    need!(no_nat());

    let mut cluster = TwoHomes::start([Nat::RandomPorts; 2], 1);
    await_full_mesh(&cluster.nodes());
    let server = &cluster.server;
    let pc = &cluster.inner[0];

    pc.cli(&["nodes"]);
    assert!(!status(server).contains("a firewall of this host"), "{}", status(server));

    // As with ufw, pings pass.
    for rule in ["INPUT -p udp --dport 7125", "INPUT -p tcp --dport 7125", "FORWARD ! -p icmp"] {
        server.node.namespace.run(&format!("iptables -A {rule} -j DROP"));
    }

    eventually("nodes names it", &[pc], || pc.cli(&["nodes"]).1.contains("only pings pass: a firewall there drops"));
    // The fault is the server's, so the PC passes its check.
    eventually("the check of the PC warns", &[pc], || {
        let (code, stdout, _) = pc.cli(&["status", "--check"]);
        code == Some(0) && stdout.contains("ufw route allow in on ")
    });
    let mut text = String::new();
    eventually("the server names it", &[server], || {
        text = status(server);
        text.contains("\nwarning    a firewall of this host drops input and forwarding on ")
    });

    let advice = text.split("with iptables: '").nth(1).and_then(|rest| rest.split('\'').next()).expect("commands");
    assert!(server.node.namespace.enter(|| Command::new("sh").args(["-c", advice]).status()).expect("sh").success());
    // An agent at rest reads the counters only once a minute.
    cluster.server.restart_agent();
    eventually("all is well", &cluster.nodes(), || {
        cluster.inner[0].cli(&["nodes"]).0 == Some(0) && !status(&cluster.server).contains("a firewall of this host")
    });
}

/// Tags: long
#[test]
#[ignore = "takes a minute"]
fn the_routing_table_of_a_vpn_is_named() {
    need!(no_nat());
    let cluster = Cluster::new(2);
    for command in ["link add vpn0 up type bridge", "route add 10.0.0.0/8 dev vpn0 table 52", "rule add lookup 52"] {
        cluster[2].node.namespace.run(&format!("ip {command}"));
    }
    cluster.await_status(2, "a rule for table 52 routes the mesh over vpn0, which hides ");
    let text = status(&cluster[2]);
    assert!(!text.contains("\nwrong "), "{text}");
    assert!(!text.to_lowercase().contains("udp open"), "{text}");
    await_failed_check(&cluster[2], "vpn0");

    cluster[2].node.namespace.run("ip rule add to 10.42.0.0/16 lookup main pref 100");
    cluster.converge(&[1, 2], &[]);
}

#[test]
fn the_advice_about_udp_ends_when_udp_passes() {
    need!(no_nat());
    let cluster = Cluster::new(2);
    let advice = "answers gossip over TCP, but not over UDP";
    drop_input(&cluster[2], "udp dport 7946");
    cluster.await_status(1, advice);
    nft(&cluster[2].node.namespace, "delete table ip own");
    // This wait is shorter than the time after which the advice would expire by itself.
    eventually("the advice ends", &[&cluster[1]], || !status(&cluster[1]).contains(advice));
}

#[test]
fn a_node_that_its_peer_keeps_declaring_failed_fails_the_check() {
    need!(no_nat());

    let mut cluster = Cluster::new(2);
    cluster[2].agent.end();
    drop_input(&cluster[2], "meta l4proto { tcp, udp } th dport 7946");

    // The test needs node 1 to declare node 2 failed, and not the reverse, for which node 2 would only warn. Node 2
    // receives no refutation by UDP, so one late ack could make it declare node 1 failed. With the profile `wan` it
    // merely suspects node 1 until the next join.
    let path = cluster[2].node.root.join("run/cluster-os/serf.json");
    let mut settings: serde_json::Value = serde_json::from_slice(&fs::read(&path).expect("serf.json")).expect("JSON");
    settings["profile"] = "wan".into();
    fs::write(&path, settings.to_string()).expect("serf.json");

    cluster[2].restart_gossip();
    cluster.join(2, 1);
    cluster[2].restart_agent();

    let target = crate::router::Router::address(1).to_string();
    eventually("the check fails", &[&cluster[1], &cluster[2]], || {
        // The join only spares the wait for the next push/pull.
        if crate::router::peer(&cluster[1], cluster.name(2))["status"] == "failed" {
            cluster[2].cli(&["join", &target]);
        }
        std::thread::sleep(std::time::Duration::from_secs(1));
        cluster[2].cli(&["status", "--check"]).2.contains("the other nodes keep declaring this one failed")
    });
    assert!(!status(&cluster[1]).contains("keep declaring"), "{}", status(&cluster[1]));
}

#[test]
fn a_node_that_refuses_all_members_fails_the_check() {
    need!(no_wireguard());
    let one = Node::new();
    let mut two = Node::new();
    one.namespace.wire(&two.namespace);
    two.join = "192.0.2.1";
    let _one = RunningNode::start(one, "192.0.2.1");
    let two = RunningNode::start_with(two, "192.0.2.2", Gossip::Ours, "  subnet: 10.99.0.0/16\n");
    await_failed_check(&two, "set the same NODE_SUBNET on all nodes");
}

#[test]
fn two_homes_with_the_same_name_and_address_are_told_so() {
    need!(no_nat());

    let internet = Internet::new();
    let homes = [1, 2].map(|number| internet.home(number, Nat::KeepsPorts));
    let server = internet.server(Node::new(), 10);
    let pcs = homes.each_ref().map(|home| {
        let mut node = Node::new();
        node.name = Some("debian");
        home.start(node, 10, SERVER)
    });

    eventually("the name is the cause", &[&server, &pcs[0], &pcs[1]], || {
        std::thread::sleep(std::time::Duration::from_secs(1));
        pcs.iter().map(status).any(|text| text.contains("has the same name as this one") && !text.contains("for UDP"))
    });
}

#[test]
fn the_status_says_why_the_node_has_not_come_up() {
    need!(no_wireguard());

    let node = Node::new();
    // Runs a command that must fail, and checks that `status` then names the cause.
    let assert_status_names = |command: &str, cause: &str| {
        assert!(!node.run(&[command]).status.success());
        let text = String::from_utf8(node.run(&["status"]).stderr).expect("text");
        assert!(text.contains(cause), "{text}");
    };

    let taken = node.namespace.enter(|| UdpSocket::bind("0.0.0.0:51820")).expect("the port");
    assert_status_names("wg0", "UDP port 51820 is taken");

    drop(node.run(&["wg0", "--down"]));
    drop(taken);
    node.namespace.run(&format!("ip link add {} type veth peer name lan", node.interface));
    assert_status_names("wg0", "choose another name with networking.interface");

    node.namespace.run("ip address add 10.42.0.57/24 dev lan");
    for file in ["etc/cluster-os/node.yaml", "var/lib/cluster-os/kept-node.yaml"] {
        fs::remove_file(node.root.join(file)).expect("its configuration");
    }
    assert_status_names(
        "init",
        "lan has 10.42.0.57/24; give that network another range, or choose another one for the mesh with NODE_SUBNET",
    );
}
