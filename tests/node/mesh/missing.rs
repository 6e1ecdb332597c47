//! Tests that a node names its missing members, and finds them again.

use std::fs;
use std::path::Path;
use std::process::Command;

use nix::sched::{CloneFlags, unshare};

use crate::cluster::Cluster;
use crate::homes::{await_full_mesh, eventually};
use crate::internet::{Internet, Nat, SERVER, no_nat};
use crate::namespaces::{Node, no_wireguard, now};
use crate::router::report;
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
