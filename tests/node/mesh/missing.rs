//! Tests that a node names its missing members, and finds them again.

use std::fs;
use std::path::Path;
use std::process::Command;

use nix::sched::{CloneFlags, unshare};

use crate::cluster::Cluster;
use crate::homes::{await_full_mesh, eventually};
use crate::internet::{Internet, Nat, SERVER, no_nat};
use crate::namespaces::{Node, no_wireguard, now};
use crate::router::{Router, await_connected, report};
use crate::running_node::RunningNode;
use kit::need;

/// Runs `test` in a thread whose processes have the given file as `/etc/hosts`.
fn with_own_hosts(test: fn(&Path)) {
    let thread = std::thread::spawn(move || {
        let hosts = kit::directory("hosts").join("hosts");
        fs::write(&hosts, "").expect("a file");
        unshare(CloneFlags::CLONE_NEWNS).expect("a mount namespace");
        let script = "mount --make-rprivate / && mount --bind \"$0\" /etc/hosts";
        assert!(Command::new("sh").args(["-c", script]).arg(&hosts).status().expect("sh").success());
        test(&hosts);
        if let Some(directory) = hosts.parent() {
            drop(fs::remove_dir_all(directory));
        }
    });
    thread.join().expect("the test passes");
}

#[test]
fn a_home_finds_its_server_after_a_reboot_and_at_a_new_address_after_a_key_rotation() {
    need!(no_nat());
    with_own_hosts(|hosts| {
        fs::write(hosts, format!("{SERVER} server.example\n")).expect("a name");
        let internet = Internet::new();
        let home = internet.home(1, Nat::KeepsPorts);
        let server = internet.server(Node::new(), 10);
        let pcs = [10, 11].map(|number| home.start(Node::new(), number, ""));
        for pc in &pcs {
            eventually("it joins", &[pc], || pc.cli(&["join", "server.example"]).0 == Some(0));
        }
        let [one, other] = &pcs;
        // Waits for all tunnels, shuts the server down, and waits until both PCs miss it.
        let shut_down = |server: RunningNode| {
            await_full_mesh(&[&server, one, other]);
            server.leave();
            let node = server.end();
            let misses = |pc| report(pc)["missing"][0]["name"] == node.interface.as_str();
            eventually("the server is missing", &[one, other], || pcs.iter().all(misses));
            node
        };

        let node = shut_down(server);
        let rebooted = RunningNode::start(node, "");
        let node = shut_down(rebooted);

        eventually("a new key", &[one], || one.cli(&["keys", "rotate"]).0 == Some(0));
        // The server moves to another address.
        for line in
            ["-4 address flush dev wire", "address add 203.0.113.11/24 dev wire", "route replace default dev wire"]
        {
            node.namespace.run(&format!("ip {line}"));
        }
        let server = RunningNode::start(node, "");
        fs::write(hosts, "203.0.113.11 server.example\n").expect("a name");
        await_full_mesh(&[&server, one, other]);
    });
}

#[test]
fn a_missing_member_is_a_warning_with_its_time_until_it_is_removed() {
    need!(no_wireguard());
    let mut cluster = Cluster::new(3);
    kit::assert_contains(cluster.run(1, &["metrics"]), "\nclusteros_mesh_missing_members 0\n");
    let name = cluster.name(3).to_owned();
    let began = now();
    cluster[3].leave();
    let _off = cluster.power_off(3);
    let warning = format!("{name} is missing, last seen 2");
    cluster.await_status(1, &format!("\nwarning    {warning}"));
    let seen = report(&cluster[1])["missing"][0]["last_seen"].as_u64().expect("a time");
    assert!((began..=now()).contains(&seen), "seen at {seen}, began at {began}");

    // After a reboot gossip does not know the member any more.
    let node = cluster.power_off(1);
    cluster.power_on(1, node);
    cluster.converge(&[1, 2], &[]);
    kit::assert_contains(cluster[1].cli(&["status", "--check"]).1, &format!("; warning: {warning}"));
    let metrics = cluster.run(1, &["metrics"]);
    let sample = format!("_last_seen_time_seconds{{peer=\"{name}\",");
    assert!(metrics.lines().any(|line| line.contains(&sample) && line.ends_with(&format!(" {seen}"))), "{metrics}");

    let nodes = [&cluster[1], &cluster[2]];
    cluster.run(2, &["remove", &name]);
    eventually("no member is missing", &nodes, || nodes.iter().all(|node| report(node)["missing"].is_null()));
}

#[test]
fn two_nodes_meet_again_after_they_have_swapped_addresses() {
    need!(no_wireguard());
    let one = Node::new();
    let two = Node::new();
    one.namespace.wire(&two.namespace);
    let one = RunningNode::start(one, "192.0.2.1");
    let two = RunningNode::start(two, "192.0.2.2");
    eventually("it joins", &[&two], || two.cli(&["join", "192.0.2.1"]).0 == Some(0));
    await_connected(&[&one, &two]);
    for (running, other) in [(&one, "192.0.2.2"), (&two, "192.0.2.1")] {
        let path = running.node.root.join("var/lib/cluster-os/last-seen.json");
        eventually("it stores the other", &[running], || kit::read(&path).is_ok_and(|text| text.contains(other)));
    }

    let (one, two) = (one.end(), two.end());
    for (node, link, address) in [(&one, "wire", "192.0.2.2"), (&two, "far", "192.0.2.1")] {
        node.namespace.run(&format!("ip -4 address flush dev {link}"));
        node.namespace.run(&format!("ip address add {address}/24 dev {link}"));
    }
    let one = RunningNode::start(one, "192.0.2.2");
    let two = RunningNode::start(two, "192.0.2.1");

    await_connected(&[&one, &two]);
}

#[test]
fn the_last_member_is_healthy_although_its_seed_is_gone() {
    need!(no_wireguard());
    let mut cluster = Cluster::new(2);
    let name = cluster.name(1).to_owned();
    let _off = cluster.shut_down(1);
    let config = cluster[2].node.root.join("etc/cluster-os/node.yaml");
    let text = kit::read(&config).expect("node.yaml").replace("[]", &format!("[{}]", Router::address(1)));
    fs::write(&config, text).expect("a seed");
    cluster[2].restart_agent();
    cluster.await_status(2, "no verified peer is alive");

    cluster.run(2, &["remove", &name, "--force"]);

    eventually("it is healthy", &[&cluster[2]], || cluster[2].cli(&["status", "--check"]).0 == Some(0));
}

#[test]
fn a_leave_that_no_node_hears_closes_the_tunnels() {
    need!(no_wireguard());
    let mut cluster = Cluster::new(2);
    cluster.cut(&[2]);
    cluster[2].agent.end();

    cluster.run(2, &["leave"]);
    assert!(cluster[2].node.dump().peers.is_empty());

    cluster.heal();
    cluster[2].restart_gossip();
    cluster[2].restart_agent();
    kit::wait_until("the agent ends gossip", kit::EVENTUALLY, || matches!(cluster[2].gossip.0.try_wait(), Ok(Some(_))));
    assert!(cluster[2].node.dump().peers.is_empty());
    cluster.await_status(2, "this node has left the cluster");
}
