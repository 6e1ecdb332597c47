//! Tests a node that has a copy of another node's disk, and so its private key, and joins the same gossip.
//!
//! Tags: host, guest-slow

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clusteros_init::mesh::{Identity, Record};

use crate::insider::{keyring, start_three_nodes, tags};
use crate::namespaces::{Node, no_wireguard};
use crate::router::{Insider, KEY, Router, Traffic, await_connected, peer};
use crate::running_node::RunningNode;
use kit::need;
use kit::{EVENTUALLY, wait_until};

/// Waits until `running` reports this reason for the member called `name`.
#[track_caller]
fn await_reason(running: &RunningNode, name: &str, text: &str) {
    let what = format!("{} says of {name}: {text}", running.node.interface);
    wait_until(&what, EVENTUALLY, || {
        peer(running, name)["reason"].as_str().is_some_and(|reason| reason.contains(text))
    });
}

#[test]
fn a_copied_disk_is_reported_on_every_node_and_takes_over_no_live_tunnel() {
    need!(no_wireguard());

    let router = Router::new();
    let identity = Identity::from_seed(&[0x45; 32]);
    let running_nodes = start_three_nodes(&router, Node::of(&identity));
    let [victim, others @ ..] = &running_nodes;
    let name = victim.node.interface.clone();
    let own = Record::decode(&name, &tags(victim), &keyring()).expect("its own record");

    let mut insider = Insider::new(&router, 4);
    let all = [1, 2, 3].map(Router::address);
    let key = STANDARD.encode(KEY);
    let endpoint_of = |running: &RunningNode| {
        let peers = running.node.dump().peers;
        peers.into_iter().find(|peer| peer.key == identity.wireguard_key()).and_then(|peer| peer.endpoint)
    };

    let before = [&others[0], &others[1]].map(endpoint_of);
    assert!(before.iter().all(|at| at.is_some_and(|at| at.ip() == Router::address(1))), "{before:?}");
    let traffic = [Traffic::begin(&others[0], victim), Traffic::begin(&others[1], victim)];
    let gossip = |running: &RunningNode| kit::read(running.node.root.join("gossip.log")).expect("a log");

    // The copy joins under the same name, with a newer record and another endpoint.
    let elsewhere = vec![format!("{}:51820", Router::address(4)).parse().expect("an endpoint")];
    let newer = Record { generation: own.generation + 3, endpoints: elsewhere, ..own.clone() };
    insider.join(&name, &newer.tags(&identity, &keyring()), &key, &all);
    for running in others {
        wait_until("every other node names the second one of that name", EVENTUALLY, || {
            gossip(running).contains(&format!("Name conflict for '{name}'"))
        });
    }
    wait_until("the victim says that another node has its name", EVENTUALLY, || {
        gossip(victim).contains("Node name conflicts with another node at ")
    });
    wait_until("the node that took the name gives up", EVENTUALLY, || {
        insider.log().contains("minority in name conflict resolution, quitting")
    });
    assert!(others.iter().all(|running| peer(running, &name)["verified"] == true), "{}", others[0].log());

    // The copy joins under another name, with the newer record. Every node keeps the existing peer without an operator.
    let copy = Record { name: "copy".to_owned(), ..newer };
    insider.join("copy", &copy.tags(&identity, &keyring()), &key, &all);
    await_reason(victim, "copy", "it carries this node's own identity under another name (a copied disk?)");
    for running in others {
        await_reason(running, "copy", &format!("its node id is held by member {name} (a copied disk?)"));
        assert_eq!(peer(running, &name)["verified"], true, "{}", running.log());
    }
    assert_eq!([&others[0], &others[1]].map(endpoint_of), before, "a session that lives was moved");

    for traffic in traffic {
        let (sent, lost) = traffic.end();
        assert_eq!(lost, 0, "of {sent} packets");
        assert!(sent > 10, "{sent} packets are no traffic");
    }

    insider.leave();
    await_connected(&running_nodes.iter().collect::<Vec<_>>());
}

#[test]
fn a_copied_disk_has_no_tunnels_until_it_has_an_identity_of_its_own() {
    need!(no_wireguard());

    let router = Router::new();
    let identity = Identity::from_seed(&[0x46; 32]);
    let running_nodes = start_three_nodes(&router, Node::of(&identity));
    let traffic = Traffic::begin(&running_nodes[1], &running_nodes[0]);
    let copy = Node::of(&identity);

    router.plug(&copy.namespace, 4);
    let copy = RunningNode::start(copy, &Router::address(4).to_string());
    assert_eq!(copy.cli(&["join", &Router::address(2).to_string()]).0, Some(0));

    let original = &running_nodes[0].node.interface;
    let wrong = format!("this node has the identity of {original}, which is up at {}", Router::address(1));
    wait_until("the copy knows what it is", EVENTUALLY, || {
        let (code, _, stderr) = copy.cli(&["status", "--check"]);
        code == Some(1)
            && stderr.contains(&wrong)
            && stderr.contains("identity.json.copied && initctl restart identity")
    });
    assert!(copy.node.dump().peers.is_empty(), "{:?}", copy.node.dump());

    for running in &running_nodes[1..] {
        await_reason(
            running,
            &copy.node.interface,
            &format!("its node id is held by member {original} (a copied disk?)"),
        );
    }

    let (sent, lost) = traffic.end();
    assert_eq!(lost, 0, "of {sent} packets");
    await_connected(&running_nodes.iter().collect::<Vec<_>>());
}
