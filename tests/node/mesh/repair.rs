//! Tests manual changes to `wg0` while the nodes run: each one is repaired.
//!
//! Tags: host, guest-slow

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use clusteros_init::mesh::Psk;
use clusteros_init::mesh::peers::{ObservedPeer, Operation, PeerSpec, WgKey};
use clusteros_init::network::wg::{Links, Mode};
use zeroize::Zeroizing;

use crate::namespaces::{Node, block_on, no_wireguard};
use crate::running_node::{RunningNode, SETTLE_TIMEOUT};
use kit::need;
use kit::network::{Namespace, no_network};
use kit::{EVENTUALLY, wait_until};

/// Changes inside the device cause no event. The agent finds them when it reads the device, once a minute.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(75);

/// Two nodes with a tunnel between them.
#[track_caller]
pub fn pair() -> (RunningNode, RunningNode) {
    let one = Node::new();
    let two = Node::new();
    one.namespace.wire(&two.namespace);
    let one = RunningNode::start(one, "192.0.2.1");
    let two = RunningNode::start(two, "192.0.2.2");
    assert_eq!(two.cli(&["join", "192.0.2.1"]).0, Some(0));
    wait_until("each is the other's peer", SETTLE_TIMEOUT, || {
        !one.node.dump().peers.is_empty() && !two.node.dump().peers.is_empty()
    });
    assert!(one.node.reaches(&two.node));
    assert!(two.node.reaches_by_ipv6(&one.node));
    (one, two)
}

/// Runs `task` in the node's namespace, with its interfaces and the index of its own.
fn with_links<T: Send>(node: &Node, task: impl AsyncFnOnce(&Links, u32) -> T + Send) -> T {
    node.namespace.enter(|| {
        block_on(async {
            let links = Links::open().expect("rtnetlink");
            let link = links.find(&node.interface).await.expect("links").expect("the link");
            task(&links, link.index).await
        })
    })
}

/// Changes the device of the node directly.
fn apply_directly(node: &Node, operation: Operation) {
    node.with_device(async |device| device.apply(&[operation]).await.expect("changed"));
}

/// Stops the agent while `change` makes a change and checks it: the agent could undo it within a millisecond.
fn with_agent_stopped(one: &RunningNode, change: impl FnOnce()) {
    one.agent.signal(libc::SIGSTOP);
    change();
    one.agent.signal(libc::SIGCONT);
}

/// Whether the node's interface has this address.
fn has_address(node: &Node, address: IpAddr) -> bool {
    with_links(node, async |links, index| links.has(index, address).await.expect("addresses"))
}

/// Whether both nodes have both addresses, and packets arrive in both directions by IPv4 and IPv6.
#[track_caller]
pub fn is_connected(one: &RunningNode, two: &RunningNode) -> bool {
    let has_addresses = |node: &Node| has_address(node, node.address.into()) && has_address(node, node.ula.into());
    has_addresses(&one.node)
        && has_addresses(&two.node)
        && one.node.reaches(&two.node)
        && two.node.reaches_by_ipv6(&one.node)
}

#[test]
fn a_secondary_address_survives_the_removal_of_the_primary() {
    need!(no_network());

    let one = Namespace::new();
    let two = Namespace::new();
    one.wire(&two);
    let ours = Ipv4Addr::new(192, 0, 2, 9);
    let (changed, there) = one.enter(|| {
        block_on(async {
            let links = Links::open().expect("rtnetlink");
            let index = links.find("wire").await.expect("links").expect("the wire").index;
            links.add_address(index, ours.into(), 24).await.expect("a second one");
            let changed = links.set_address(index, ours, 24).await.expect("the only one");
            (changed, links.has(index, ours.into()).await.expect("addresses"))
        })
    });

    assert!(changed, "the address has not changed");
    assert!(there, "the address is missing");
}

#[test]
fn what_is_changed_by_hand_is_put_right() {
    need!(no_wireguard());
    let (one, two) = pair();
    assert_repairs_link(&one, &two);
    assert_follows_underlay_mtu(&one);
    assert_repairs_peers(&one, &two);
    assert_repairs_device(&one, &two);
    if one.node.with_device(async |device| device.mode()) == Mode::Kernel {
        assert_repairs_endpoint(&one, &two);
        assert_recreates_link(&one, &two);
    }
}

/// Removes the addresses and routes of the interface; each one is restored.
#[track_caller]
fn assert_repairs_link(one: &RunningNode, two: &RunningNode) {
    let node = &one.node;
    for (address, length) in [(IpAddr::V4(node.address), 16), (IpAddr::V6(node.ula), 64)] {
        with_links(node, async |links, index| links.remove_address(index, address).await.expect("taken off"));
        wait_until("the address is back", SETTLE_TIMEOUT, || has_address(node, address));

        with_links(node, async |links, index| {
            let route = links.route(index, address, length).await.expect("routes").expect("the mesh's");
            links.remove_route(route).await.expect("taken away");
        });
        let routed =
            async |links: &Links, index: u32| links.route(index, address, length).await.expect("routes").is_some();
        wait_until("the route is back", SETTLE_TIMEOUT, || with_links(node, routed));
        wait_until("and back again", SETTLE_TIMEOUT, || is_connected(one, two));
    }
    with_links(node, async |links, index| links.set_down(index).await.expect("down"));
    wait_until("the link is up", SETTLE_TIMEOUT, || {
        node.namespace.enter(|| {
            block_on(async {
                let found = Links::open().expect("rtnetlink").find(&node.interface).await.expect("links");
                found.is_some_and(|link| link.up)
            })
        })
    });
    wait_until("connectivity", SETTLE_TIMEOUT, || is_connected(one, two));
}

/// Changes the MTU of the underlay: that of the mesh interface follows.
#[track_caller]
fn assert_follows_underlay_mtu(one: &RunningNode) {
    // The columns: the MTU of the underlay, and the resulting MTU of the mesh.
    for (below, inside) in [(1400, 1320), (1500, 1420)] {
        with_links(&one.node, async |links, _| {
            let wire = links.find("wire").await.expect("links").expect("the wire").index;
            links.set_mtu(wire, below).await.expect("another size");
        });
        let follows = async |links: &Links, _| {
            let link = links.find(&one.node.interface).await.expect("links").expect("the link");
            link.mtu == Some(inside)
        };
        wait_until("the link follows the wire", SETTLE_TIMEOUT, || with_links(&one.node, follows));
    }
}

/// Removes, changes and adds peers; the agent restores the right ones.
#[track_caller]
fn assert_repairs_peers(one: &RunningNode, two: &RunningNode) {
    let node = &one.node;
    let right = node.dump().peers.remove(0);
    let is_right = || {
        let peers = node.dump().peers;
        let same = |peer: &ObservedPeer| {
            let ObservedPeer { key, allowed, keepalive, psk, .. } = peer;
            (*key, allowed.len(), *keepalive, psk) == (right.key, right.allowed.len(), right.keepalive, &right.psk)
        };
        peers.len() == 1 && peers.iter().all(same)
    };

    let stranger = PeerSpec {
        key: WgKey([9; 32]),
        allowed: vec![("10.42.9.9".parse().expect("an address"), 32)],
        ..two.node.peer("192.0.2.9:9")
    };
    with_agent_stopped(one, || {
        apply_directly(node, Operation::Add(stranger));
        apply_directly(node, Operation::Remove(right.key));
        assert!(!is_right());
    });
    wait_until("the member is the only peer", REPAIR_TIMEOUT, is_right);

    let changed = Operation::Update {
        key: right.key,
        endpoint: None,
        allowed: Some(vec![("10.42.9.9".parse().expect("an address"), 32)]),
        keepalive: Some(7),
        psk: Some(Psk::new([5; 32])),
    };
    with_agent_stopped(one, || {
        apply_directly(node, changed);
        assert!(!is_right());
    });
    wait_until("the peer as it was", REPAIR_TIMEOUT, is_right);
    wait_until("connectivity", SETTLE_TIMEOUT, || is_connected(one, two));
}

/// Changes the private key and the port of the device; both are restored.
#[track_caller]
fn assert_repairs_device(one: &RunningNode, two: &RunningNode) {
    let node = &one.node;
    let mut stranger = Zeroizing::new([0x70; 32]);
    stranger[31] = 0x40;
    let seen = || {
        let seen = node.dump();
        (seen.public_key, seen.port)
    };
    with_agent_stopped(one, || {
        node.with_device(async |device| device.configure(Some(&stranger), Some(51999)).await.expect("changed"));
        assert_ne!(seen(), (Some(node.key), 51820));
    });
    wait_until("key and port as they were", REPAIR_TIMEOUT, || seen() == (Some(node.key), 51820));
    wait_until("connectivity", SETTLE_TIMEOUT, || is_connected(one, two));
    let message = "was changed by another program; restored: its private key, its port";
    wait_until("it says so", EVENTUALLY, || one.log().contains(message));
    assert_eq!(one.log().matches(message).count(), 1, "{}", one.log());
}

/// Changes the endpoint of the peer; it is restored.
#[track_caller]
fn assert_repairs_endpoint(one: &RunningNode, two: &RunningNode) {
    let node = &one.node;
    let right = node.dump().peers.remove(0);
    let key = right.key;
    let nowhere = Some("192.0.2.77:1".parse().expect("an endpoint"));
    let moved = Operation::Update { key, endpoint: nowhere, allowed: None, keepalive: None, psk: None };
    with_agent_stopped(one, || {
        apply_directly(node, moved);
        assert_eq!(node.dump().peers[0].endpoint, nowhere);
    });
    wait_until("the endpoint as it was", REPAIR_TIMEOUT, || node.dump().peers[0].endpoint == right.endpoint);
    wait_until("connectivity", SETTLE_TIMEOUT, || is_connected(one, two));
}

/// Deletes the interface: it is created again with its peer.
#[track_caller]
fn assert_recreates_link(one: &RunningNode, two: &RunningNode) {
    let node = &one.node;
    let before = node.index();
    with_links(node, async |links, index| links.delete(index).await.expect("deleted"));
    wait_until("the link is made anew", SETTLE_TIMEOUT, || node.index().is_some_and(|index| Some(index) != before));
    wait_until("it has its peer", SETTLE_TIMEOUT, || !node.dump().peers.is_empty());
    wait_until("connectivity", SETTLE_TIMEOUT, || is_connected(one, two));
    assert!(one.log().contains(" was deleted: "), "{}", one.log());

    // The interface is not restored after `node-agent wg0 --down`.
    assert!(node.run(&["wg0", "--down"]).status.success());
    wait_until("the agent waits", SETTLE_TIMEOUT, || {
        one.log().matches("there is no WireGuard link of that name yet").count() > 1
    });
    let began = std::time::Instant::now();
    wait_until("longer than a deleted link takes", EVENTUALLY, || began.elapsed() > Duration::from_secs(4));
    assert_eq!(node.index(), None);
    assert_eq!(one.log().matches(" was deleted: ").count(), 1, "{}", one.log());
}

#[test]
fn a_new_route_that_shadows_a_peer_is_reported() {
    need!(no_wireguard());

    let (one, two) = pair();
    let healthy = || one.check_health_and_tunnels().is_ok();
    wait_until("a tunnel", SETTLE_TIMEOUT, healthy);

    let [first, second, third, _] = two.node.address.octets();
    let hidden = Ipv4Addr::new(first, second, third, 0);
    let set_route = |add: bool| {
        one.node.namespace.enter(|| {
            block_on(async {
                let (connection, handle, _) = rtnetlink::new_connection().expect("rtnetlink");
                let _connection = tokio::spawn(connection);
                let gateway = Ipv4Addr::new(192, 0, 2, 2);
                let message = rtnetlink::RouteMessageBuilder::<Ipv4Addr>::new_static();
                let message = message.destination_prefix(hidden, 24).gateway(gateway).build();
                if add {
                    handle.route().add(message).execute().await.expect("a route");
                } else {
                    handle.route().del(message).execute().await.expect("no route");
                }
            });
        });
    };

    let add_route = || set_route(true);
    let delete_route = || set_route(false);

    add_route();
    let expected = format!("{hidden}/24 is routed over wire, which hides {}: take that away\n", two.node.interface);
    wait_until("it is named", REPAIR_TIMEOUT, || one.cli(&["status"]).1.contains(&expected));
    let (code, _, err) = one.cli(&["status", "--check"]);
    assert_eq!(code, Some(1), "{err}");
    assert!(err.contains(&expected), "{err}");
    assert!(one.log().contains(&expected), "{err}");

    delete_route();
    wait_until("it is healthy again", REPAIR_TIMEOUT, healthy);
    assert!(one.node.reaches(&two.node));
}
