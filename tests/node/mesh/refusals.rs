//! Tests that impossible operations fail with one line, which tells the operator what to do.
//!
//! Tags: host, guest-slow

use std::net::{Ipv4Addr, UdpSocket};
use std::process::{Command, Output};

use crate::namespaces::{Node, no_kernel_wireguard, no_wireguard};
use kit::need;
use kit::network::no_network;
use kit::{EVENTUALLY, wait_until};

/// Checks the error and the exit code of `wg0`, which must have created nothing.
#[track_caller]
fn assert_refused(node: &Node, output: &Output, code: i32, cause: &str) {
    let expected = format!("node-agent: error: unable to bring up {}: {cause}\n", node.interface);
    assert_eq!(String::from_utf8_lossy(&output.stderr).as_ref(), expected.as_str());
    assert_eq!(output.status.code(), Some(code));
    assert_eq!(node.index(), None);
    assert!(!node.socket().exists());
}

/// Runs `node-agent wg0`, started by the command `before`.
fn run_wg0_through(node: &Node, before: &[&str]) -> Output {
    node.namespace.enter(|| node.command_through(before, &["wg0"]).output().expect("the program"))
}

/// Tags: host
#[test]
fn without_the_capability() {
    let before = ["setpriv", "--bounding-set=-net_admin", "--inh-caps=-net_admin"];
    let tried = Command::new(before[0]).args(&before[1..]).arg("true").output();
    let able = tried.is_ok_and(|output| output.status.success());
    need!(no_network());
    need!(if able { None } else { Some("no setpriv(1) that drops capabilities") });

    let node = Node::new();
    let output = run_wg0_through(&node, &before);
    let cause = "no permission to change the network; give the container CAP_NET_ADMIN (--cap-add NET_ADMIN)";
    assert_refused(&node, &output, 78, cause);
}

/// Tags: host
#[test]
fn without_a_tun_device() {
    need!(no_wireguard());
    let node = Node::new();
    for (options, cause) in [("ro", "No such file or directory"), ("nodev", "Permission denied")] {
        let run_without_tun = |flag: &str| {
            let script = format!("mount -t tmpfs -o {options} none /dev/net && exec \"$@\" {flag}");
            run_wg0_through(&node, &["unshare", "--mount", "sh", "-c", &script, "sh"])
        };
        let text = format!("/dev/net/tun cannot be used ({cause}); give the container --device /dev/net/tun");
        assert_refused(&node, &run_without_tun("--userspace"), 1, &text);

        if no_kernel_wireguard().is_some() {
            let text = format!(
                "this kernel has no WireGuard and /dev/net/tun cannot be used ({cause}); \
                 load the wireguard module on the host, or give the container --device /dev/net/tun"
            );
            assert_refused(&node, &run_without_tun(""), 1, &text);
        }
    }
}

#[test]
fn with_a_taken_port() {
    need!(no_wireguard());

    let node = Node::new();
    let taken = node.namespace.enter(|| UdpSocket::bind("0.0.0.0:51820")).expect("the port");

    let output = node.run(&["wg0"]);
    let expected = format!(
        "node-agent: error: unable to bring up {}: UDP port 51820 is taken by another program; \
         stop it, or choose another port with WIREGUARD_PORT\n",
        node.interface
    );
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(text.as_ref(), expected.as_str());
    assert_eq!(output.status.code(), Some(1));

    drop(taken);
    // A child that another test forks has a copy of the socket until its exec.
    let sockets = || std::fs::read_to_string("/proc/thread-self/net/udp").expect("the sockets");
    wait_until("the port is free", EVENTUALLY, || !node.namespace.enter(sockets).contains(&format!(":{:X} ", 51820)));

    let (mut agent, _) = node.up();
    assert!(node.run(&["wg0", "--down"]).status.success());
    agent.await_exit();
}

#[test]
fn a_link_that_is_not_ours() {
    need!(no_network());

    let node = Node::new();
    node.namespace.enter(|| {
        crate::namespaces::block_on(async {
            let (connection, handle, _) = rtnetlink::new_connection().expect("rtnetlink");
            let _connection = tokio::spawn(connection);
            let link = rtnetlink::LinkVeth::new(&node.interface, "other").build();
            handle.link().add(link).execute().await.expect("a link");
        });
    });

    for (arguments, verb) in [(["wg0"].as_slice(), "bring up"), (&["wg0", "--down"], "take down")] {
        let output = node.run(arguments);
        let expected = format!(
            "node-agent: error: unable to {verb} {0}: {0} is there already and is not ours (veth); \
             remove it, or choose another name with networking.interface in node.yaml, then restart this node\n",
            node.interface
        );
        let text = String::from_utf8_lossy(&output.stderr);

        assert_eq!(text.as_ref(), expected.as_str());
        assert_eq!(output.status.code(), Some(78));
        assert!(node.index().is_some());
    }
}

/// Checks that `wg0` is refused because of this overlap, and has created nothing.
#[track_caller]
fn assert_overlap(node: &Node, clash: &str) {
    let output = node.run(&["wg0"]);
    let expected = format!("node-agent: error: unable to bring up {}: {clash}\n", node.interface);
    assert_eq!(String::from_utf8_lossy(&output.stderr).as_ref(), expected.as_str());
    assert_eq!(output.status.code(), Some(78));
    assert_eq!(node.index(), None);
    assert!(!node.socket().exists());
}

#[test]
fn a_mesh_that_overlaps_the_host() {
    need!(no_wireguard());
    let node = Node::new();
    let other = kit::network::Namespace::new();
    node.namespace.wire(&other);

    // Adds a route over the wire, or deletes it.
    let set_route = |network: &str, length: u8, add: bool| {
        let network: Ipv4Addr = network.parse().expect("a network");
        node.namespace.enter(|| {
            crate::namespaces::block_on(async {
                let (connection, handle, _) = rtnetlink::new_connection().expect("rtnetlink");
                let _connection = tokio::spawn(connection);
                let gateway = Ipv4Addr::new(192, 0, 2, 2);
                let route = rtnetlink::RouteMessageBuilder::<Ipv4Addr>::new_static()
                    .destination_prefix(network, length)
                    .gateway(gateway)
                    .build();
                if add {
                    handle.route().add(route).execute().await.expect("a route");
                } else {
                    handle.route().del(route).execute().await.expect("no route");
                }
            });
        });
    };

    let add_route = |network: &str, length: u8| set_route(network, length, true);
    let delete_route = |network: &str, length: u8| set_route(network, length, false);

    let advice = "choose another range for the mesh with NODE_SUBNET, the same on every node";
    add_route("10.42.3.0", 24);
    assert_overlap(
        &node,
        &format!("the mesh 10.42.0.0/16 overlaps what this host has: 10.42.3.0/24 is routed over wire; {advice}"),
    );
    delete_route("10.42.3.0", 24);

    // A less specific route is not an overlap, and neither is the node's own interface.
    add_route("10.0.0.0", 8);
    add_route("0.0.0.0", 0);
    let (mut agent, _) = node.up();
    if no_kernel_wireguard().is_none() {
        assert!(agent.await_exit().success(), "{}", agent.log());
        assert!(node.run(&["wg0"]).status.success());
    }
    assert!(node.run(&["wg0", "--down"]).status.success());
    drop(agent);

    node.namespace.enter(|| {
        crate::namespaces::block_on(async {
            let links = clusteros_init::network::wg::Links::open().expect("rtnetlink");
            let link = links.find("wire").await.expect("links").expect("the wire");
            links.add_address(link.index, Ipv4Addr::new(10, 42, 7, 5).into(), 24).await.expect("an address");
        });
    });
    assert_overlap(
        &node,
        &format!(
            "the mesh 10.42.0.0/16 overlaps what this host has: wire has 10.42.7.5/24, and 1 more like it; {advice}"
        ),
    );

    // A node that has joined before still starts if a route shadows some peers. A route that shadows the whole mesh is
    // still an error.
    let file = node.root.join("var/lib/cluster-os/address.json");
    let text = kit::read(&file).expect("its address");
    assert!(text.contains("\"settled\": false"), "{text}");
    std::fs::write(&file, text.replace("\"settled\": false", "\"settled\": true")).expect("its address");
    let (agent, _) = node.up();
    assert!(
        agent.log().contains("wire has 10.42.7.5/24, and 1 more like it; nodes there are not reached"),
        "{}",
        agent.log()
    );
    assert!(node.run(&["wg0", "--down"]).status.success());
    drop(agent);

    add_route("10.42.0.0", 16);
    let refused = node.run(&["wg0"]);
    let text = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(1), "{text}");
    assert!(text.ends_with("take that away; trying again\n"), "{text}");

    let moved = node.namespace.enter(|| {
        let mut command = node.command(&["info"]);
        command.env("NODE_SUBNET", "10.99.0.0/16").output().expect("node-agent")
    });
    assert!(moved.status.success());
}

#[test]
fn a_mesh_that_overlaps_what_k3s_gives_to_pods() {
    need!(no_network());

    let node = Node::new();
    let path = node.root.join("etc/cluster-os/node.yaml");
    let text = format!(
        "networking:\n  interface: {}\nroles:\n  k3s: true\n  enabled: [server]\nk3s:\n  server:\n    cluster-cidr: 10.42.128.0/17\n",
        node.interface
    );
    std::fs::write(&path, text).expect("node.yaml");

    assert_overlap(
        &node,
        "k3s.server.cluster-cidr: 10.42.128.0/17 overlaps the mesh, 10.42.0.0/16; choose another range there, or another one \
         for the mesh with NODE_SUBNET, the same on every node",
    );
}
