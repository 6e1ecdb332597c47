//! Tests on which nodes the ports of Kubernetes are closed, and that a host keeps those of its own programs.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use super::{DELIVERY_TIMEOUT, NODE, NODE_V6, POD, Site, arrives, at, bridged, connects};
use super::{mark_k3s, no_firewall, start_node};
use crate::namespaces::{Node, receive};
use crate::router::{Router, await_connected};
use crate::running_node::{Gossip, RunningNode};
use kit::{EVENTUALLY, need, wait_until};

#[test]
fn a_neighbour_reaches_only_the_ports_of_kubernetes_that_the_owner_opens() {
    need!(no_firewall());

    let open_api = "roles: {capabilities: {open_api: true}}\n";
    for (yaml, expected) in [
        (String::new(), [false, false, true]),
        (open_api.to_owned(), [true, false, true]),
        (format!("{open_api}firewall: {{allow: [22]}}\n"), [true, false, false]),
        ("firewall: {allow: [6443, 10250]}\n".to_owned(), [true, true, false]),
    ] {
        let site = Site::with_k3s(&yaml);
        assert_eq!([6443, 10250, 8080].map(|port| site.accepts(NODE, port)), expected, "{yaml}");
        assert_eq!(site.accepts(NODE_V6, 6443), expected[0], "{yaml}");

        let pod = bridged(site.host(), "cni0", "10.44.0");
        for port in [6443, 10250] {
            assert!(connects(&pod, at(NODE, port), site.host(), port), "a pod, at the LAN's address: {yaml}");
        }
    }
}

#[test]
fn the_ports_of_kubernetes_and_the_pods_stay_closed_until_the_node_ends() {
    need!(no_firewall());

    let site = Site::with_k3s("");
    let pod = bridged(site.host(), "cni0", "10.44.0");
    let stop = |reason| {
        let mut command = site.node.command(&["wg0", "--down"]);
        assert!(site.host().enter(|| command.env("CLUSTEROS_STOP", reason).status()).expect("wg0").success());
        [site.accepts(NODE, 6443), arrives(&site.neighbour, at(POD, 9), &pod)]
    };
    assert_eq!(stop("stop"), [false; 2]);
    assert_eq!(stop("shutdown"), [true; 2]);
}

#[test]
fn an_invitation_closes_no_port_of_a_host_with_its_own_kubernetes() {
    need!(no_firewall());

    let (inviter, _) = start_node("roles: {k3s: true}\nfirewall: {allow: [22]}\n");
    mark_k3s(&inviter.node);
    let (code, invitation, error) = inviter.cli(&["invite"]);
    assert_eq!(code, Some(0), "{error}");
    let site = Site::new();
    let file = site.node.root.join("etc/cluster-os/node.yaml");
    let interface = format!("networking:\n  interface: {}\n", site.node.interface);
    let invitation = invitation.replace("networking:\n", &interface);
    let is_open = || [site.accepts(NODE, 2222), site.accepts(NODE, 6443), site.receives(NODE, 8472)];
    // The host's k3s is not in the node's PATH.
    fs::create_dir(site.node.root.join("bin")).expect("a directory");

    // Without `init`, the file is like one that is mounted read-only.
    fs::write(&file, &invitation).expect("node.yaml");
    let link = site.node.up();
    assert_eq!(is_open(), [true; 3]);
    assert!(site.node.run(&["init"]).status.success());
    let stored = kit::read(&file).expect("node.yaml");
    assert!(!stored.contains("allow"), "{stored}");

    assert!(site.node.run(&["wg0", "--down"]).status.success());
    drop(link);
    assert!(invitation.contains("- 22\n"), "{invitation}");
    fs::write(&file, invitation.replace("- 22\n", "- 2222\n")).expect("node.yaml");
    assert!(site.node.run(&["init"]).status.success());
    let _link = site.node.up();
    assert_eq!(is_open(), [true, false, false], "the owner has edited the list");
}

/// Starts a node of k3s whose owner has opened both ports.
fn start_open(node: Node, number: u8) -> RunningNode {
    mark_k3s(&node);
    let yaml = "firewall: {allow: [22, 6443, 10250]}\n";
    RunningNode::start_with(node, &Router::address(number).to_string(), Gossip::Ours, yaml)
}

#[test]
fn an_expulsion_shuts_kubernetes_on_every_node_until_the_owner_opens_it() {
    need!(no_firewall());

    let router = Router::new();
    let [first, absent, stolen] = [1, 2, 3].map(|number| {
        let node = Node::new();
        router.plug(&node.namespace, number);
        start_open(node, number)
    });
    let run = |node: &RunningNode, arguments: &[&str]| {
        let (code, out, error) = node.cli(arguments);
        assert_eq!(code, Some(0), "{arguments:?}: {out}{error}");
    };
    let join = |node: &RunningNode| {
        wait_until("it joins", EVENTUALLY, || node.cli(&["join", &Router::address(1).to_string()]).0 == Some(0));
    };
    let open_ports = |node: &Node, number| {
        [22, 6443, 10250]
            .map(|port| connects(router.namespace(), at(Router::address(number), port), &node.namespace, port))
    };
    join(&absent);
    join(&stolen);
    await_connected(&[&first, &absent, &stolen]);
    assert_eq!(open_ports(&first.node, 1), [true; 3]);

    let listener = first.node.namespace.bind(|| TcpListener::bind(at("::", 6443)));
    let mut client = router.namespace().enter(|| TcpStream::connect(at(Router::address(1), 6443))).expect("the API");
    let (mut server, _) = listener.accept().expect("a connection");
    drop(listener);

    let (absent, stolen) = (absent.end(), stolen.end());
    run(&first, &["expel", &stolen.interface, "--force"]);
    let shut = [true, false, false];
    wait_until("the ports are shut", EVENTUALLY, || open_ports(&first.node, 1) == shut);
    let line = "open ports: 22, gossip, WireGuard; Kubernetes is shut after an expulsion";
    wait_until("the status says so", EVENTUALLY, || first.cli(&["status"]).1.contains(line));
    for stream in [&mut client, &mut server] {
        stream.write_all(b"x").expect("sent");
        stream.set_read_timeout(Some(DELIVERY_TIMEOUT)).expect("a timeout");
    }
    for stream in [&mut client, &mut server] {
        assert!(receive(|| stream.read(&mut [0])).is_err(), "the open connection still carries data");
    }

    let absent = start_open(absent, 2);
    join(&absent);
    wait_until("a node that was off shuts them", EVENTUALLY, || open_ports(&absent.node, 2) == shut);
    await_connected(&[&first, &absent]);
    assert!(connects(&absent.node.namespace, at(first.node.address, 6443), &first.node.namespace, 6443), "the mesh");

    let rebooted = absent.end();
    let link = rebooted.up();
    assert_eq!(open_ports(&rebooted, 2), shut, "before the agent runs");
    drop(link);
    assert!(rebooted.run(&["wg0", "--down"]).status.success());

    let rebooted = start_open(rebooted, 2);
    join(&rebooted);
    run(&first, &["expel", "--reopen-despite-theft"]);
    for (running, number) in [(&first, 1), (&rebooted, 2)] {
        wait_until("the ports are open", EVENTUALLY, || open_ports(&running.node, number) == [true; 3]);
    }
}

#[test]
fn kubeconfig_names_the_setting_that_opens_the_api() {
    need!(no_firewall());

    for (yaml, remedy) in [
        ("", Some("set NODE_OPEN_API=true")),
        ("firewall: {allow: [22]}\n", Some("add 6443 to firewall.allow")),
        ("firewall: {allow: [6443]}\n", None),
    ] {
        let site = Site::with_k3s(&format!("roles: {{k3s: true, enabled: [server]}}\n{yaml}"));
        let [programs, settings] = ["bin", "etc/rancher/k3s"].map(|path| site.node.root.join(path));
        for directory in [&programs, &settings] {
            fs::create_dir_all(directory).expect("a directory");
        }
        kit::write_program(programs.join("k3s"), "#!/bin/sh\n");
        fs::write(settings.join("k3s.yaml"), kit::kubeconfig("admin")).expect("credentials");

        let mut command = site.node.command(&["kubeconfig"]);
        let output = site.host().enter(|| command.env("PATH", &programs).output()).expect("node-agent");

        let [out, error] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        assert!(out.contains(&format!("https://{NODE}:6443")), "{error}");
        assert_eq!(site.accepts(NODE, 6443), remedy.is_none(), "{yaml}");
        assert_eq!(error.contains(remedy.unwrap_or("the firewall closes")), remedy.is_some(), "{error}");
    }
}
