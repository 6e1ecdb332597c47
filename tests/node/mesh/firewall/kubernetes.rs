//! Tests on which nodes the ports of Kubernetes are closed, and that a host keeps those of its own programs.

use std::fs;

use super::{NODE, NODE_V6, POD, Site, arrives, at, bridged, connects, mark_k3s, no_firewall, start_node};
use kit::need;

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
