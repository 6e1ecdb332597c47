//! Tests guests with the stock `wg-quick`, in a cluster whose nodes all have public addresses.
//!
//! Tags: host, guest-slow

use std::net::Ipv4Addr;

use clusteros_init::network::wg::{Settings, forwarding};
use netlink_sys::Socket;
use serde_json::{Value, json};

use crate::cluster::{CONVERGENCE, Cluster};
use crate::firewall::{no_firewall, sh};
use crate::laptop::{Laptop, no_laptop};
use crate::namespaces::{Node, block_on};
use crate::router::Router;
use crate::running_node::Gossip;
use kit::need;
use kit::network::no_network;
use kit::{EVENTUALLY, wait_until};

/// An address in the default network of Services.
const SERVICE: (Ipv4Addr, u16) = (Ipv4Addr::new(10, 43, 0, 10), 5353);

fn start_laptop(cluster: &Cluster, file: &str) -> Laptop {
    let laptop = Laptop::new();
    cluster.router.plug(&laptop.namespace, 20);
    laptop.up(file);
    laptop
}

fn guest_list(cluster: &Cluster, number: u8) -> Value {
    serde_json::from_str(&cluster.run(number, &["guest", "list", "--json"])).expect("JSON")
}

/// The number of guests on the device of a node. Only their peers have no preshared key.
fn admitted(cluster: &Cluster, number: u8) -> usize {
    cluster[number].node.dump().peers.iter().filter(|peer| !peer.psk.is_some()).count()
}

/// A guest reaches the mesh addresses, but not the ports of gossip and VXLAN, and Services only with `--services`.
#[test]
fn a_guest_reaches_the_nodes_and_nothing_of_their_own() {
    need!(no_laptop().or_else(no_firewall));
    let mut cluster = Cluster::new(1);
    let file = cluster.run(1, &["guest", "add", "laptop"]);
    assert!(!file.contains(&cluster.keyring(1)[0]), "{file}");
    assert!(!file.contains("PresharedKey"), "{file}");
    // The guest widens the networks in its file, so that they include the Services and the host address of node 2.
    let laptop = start_laptop(&cluster, &file.replace("10.42.0.0/16", "10.42.0.0/15, 198.51.100.10/32"));
    cluster.add(Node::new(), Gossip::Ours);
    cluster.join(2, 1);
    let gateway = &cluster[1].node;
    let later = &cluster[2].node;
    assert!(laptop.reaches(gateway));
    assert!(laptop.reaches(later));

    // This rule stands in for kube-proxy.
    let service = format!(
        "echo 1 >/proc/sys/net/ipv4/ip_forward; nft 'add table proxy; add chain proxy to \
         {{ type nat hook prerouting priority dstnat; }}; add rule proxy to ip daddr {} dnat to {}'",
        SERVICE.0, later.address
    );
    sh(&gateway.namespace, &format!("nft flush ruleset; {service}"));
    wait_until("the rules are restored", CONVERGENCE, || laptop.delivers((later.address, 9), &later.namespace));
    kit::assert_contains(sh(&gateway.namespace, "nft list ruleset"), " masquerade");
    for node in [gateway, later] {
        assert!(!laptop.connects((node.address, 7946)));
        assert!(!laptop.connects((node.address, 7373)));
        assert!(!laptop.delivers((node.address, 8472), &node.namespace));
    }
    assert!(!laptop.delivers(SERVICE, &later.namespace));
    assert!(!laptop.delivers((Router::address(2), 9), &later.namespace));

    wait_until("another node shows the handshake", CONVERGENCE, || {
        guest_list(&cluster, 2)["guests"][0]["handshake"].is_u64()
    });
    let hosts = cluster.run(2, &["guest", "hosts"]);
    assert!(hosts.contains(&format!("\n{}\t{}.mesh\n", gateway.address, gateway.interface)), "{hosts}");
    let ssh = cluster.run(2, &["guest", "hosts", "--ssh"]);
    assert!(ssh.contains(&format!("Host {}.mesh\n  HostName {}\n", later.interface, later.address)), "{ssh}");

    // The owner adds the guest again by its public key, now with access to Services. The new file lacks the private
    // key.
    let key = sh(&laptop.namespace, &format!("wg show {} public-key", laptop.interface));
    let new = cluster.run(1, &["guest", "add", "laptop", "--services", "--public-key", key.trim()]);
    let private = file.lines().find(|line| line.starts_with("PrivateKey = ")).expect("a private key");
    laptop.up(&new.replace("# PrivateKey =", private));
    wait_until("the Service is reached", CONVERGENCE, || laptop.delivers(SERVICE, &later.namespace));

    cluster[2].cli(&["guest", "remove", "laptop"]);
    wait_until("no node admits it", CONVERGENCE, || (admitted(&cluster, 1), admitted(&cluster, 2)) == (0, 0));
    assert!(!laptop.delivers((gateway.address, 9), &gateway.namespace));
    wait_until("the rules are gone", CONVERGENCE, || !sh(&gateway.namespace, "nft list tables").contains("guests"));
}

#[test]
fn a_guest_survives_changes_of_the_cluster_until_it_is_removed() {
    need!(no_laptop().or_else(no_firewall));
    let mut cluster = Cluster::new(3);
    // The guest's file lists only the nodes that have answered.
    let is_complete = |list: Value| list["waiting"] == json!([]) && list["away"] == json!([]);
    wait_until("all nodes answer", EVENTUALLY, || is_complete(guest_list(&cluster, 1)));
    let file = cluster.run(1, &["guest", "add", "laptop"]);
    let mistake = cluster.refused(3, &["guest", "add", "phone", "--endpoint", &Router::address(1).to_string()]);
    assert!(mistake.contains(&format!("not to this node; add --via {}", cluster.name(1))), "{mistake}");
    cluster.run(3, &["guest", "add", "phone"]);
    let laptop = start_laptop(&cluster, &file);

    wait_until("the second node has both", CONVERGENCE, || admitted(&cluster, 2) == 2);
    let name = cluster.name(3).to_owned();
    let reviews = &cluster.expel(2, 3)["guests_to_review"];
    let phone = json!({ "guest": "phone", "concern": { "reason": "key-known", "node": name } });
    assert!(reviews.as_array().is_some_and(|all| all.contains(&phone)), "{reviews}");
    cluster.await_status(1, &format!("review the guest phone: the expelled {name} made its private key"));
    drop(cluster.power_off(3));
    cluster.run(1, &["keys", "rotate"]);
    assert!(laptop.reaches(&cluster[1].node));

    // The owner gets in while the gateway is down, and removes a guest.
    let gateway = cluster.power_off(1);
    wait_until("the gateway is away", EVENTUALLY, || guest_list(&cluster, 2)["away"] == json!([gateway.interface]));
    assert!(laptop.reaches(&cluster[2].node));
    kit::assert_contains(cluster.run(2, &["guest", "remove", "phone"]), "\naway: ");
    cluster.power_on(1, gateway);
    wait_until("it has only the laptop", CONVERGENCE, || {
        guest_list(&cluster, 1)["guests"].as_array().is_some_and(|guests| guests.len() == 1)
            && admitted(&cluster, 1) == 1
    });
    assert!(laptop.reaches(&cluster[1].node));
}

#[test]
fn a_guest_whose_gateway_is_gone_is_reported_and_the_advice_renews_it() {
    need!(no_laptop().or_else(no_firewall));
    let mut cluster = Cluster::new(2);
    let file = cluster.run(1, &["guest", "add", "laptop"]);
    cluster.run(1, &["leave"]);
    let gateway = cluster.power_off(1);
    cluster.await_status(2, &format!("its gateway {} is down", gateway.interface));
    std::fs::remove_dir_all(gateway.root.join("var/lib/cluster-os")).expect("an empty disk");
    cluster.power_on(1, gateway);
    cluster.join(1, 2);
    cluster.await_status(2, "before it was reinstalled");

    let list = cluster.run(2, &["guest", "list"]);
    let advice = list.split('\'').find_map(|part| part.strip_prefix("node-agent ")).expect("a command");
    let new = cluster.run(2, &advice.split(' ').collect::<Vec<_>>());
    let private = file.lines().find(|line| line.starts_with("PrivateKey = ")).expect("a private key");
    assert!(start_laptop(&cluster, &new.replace("# PrivateKey =", private)).reaches(&cluster[2].node));
    kit::assert_lacks(cluster.run(2, &["guest", "list"]), "review");
}

/// The agent checks the device at each link event, and turns forwarding on at each check. If that caused a link event,
/// the checks would never end.
#[test]
fn enabling_forwarding_again_causes_no_link_event() {
    need!(no_network());
    let node = Node::new();
    let settings = Settings { interface: "lo".to_owned(), ..node.stranger() };
    node.namespace.enter(|| {
        block_on(forwarding::enable(&settings)).expect("forwarding");
        let events = Socket::new(libc::NETLINK_ROUTE).expect("a socket");
        events.bind_auto().expect("an address");
        events.add_membership(libc::RTNLGRP_LINK).expect("a subscription");
        block_on(forwarding::enable(&settings)).expect("forwarding");
        let event_bytes = events.recv(&mut [0; 4096], libc::MSG_DONTWAIT);
        assert!(event_bytes.is_err(), "{event_bytes:?}");
    });
}
