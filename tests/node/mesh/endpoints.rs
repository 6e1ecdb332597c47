//! Tests a silent peer that can be reached at only one of its endpoints.
//!
//! Tags: host, guest-slow

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use clusteros_init::mesh::endpoints::ATTEMPT_SECS;
use clusteros_init::mesh::peers::{Operation, PeerSpec};
use clusteros_init::mesh::{Identity, Psk};
use clusteros_init::network::wg::{EndpointProber, ProbeTarget};
use tokio::time::timeout;

use crate::collision::join;
use crate::namespaces::{Node, block_on, no_wireguard};
use crate::router::{Router, peer};
use crate::running_node::{Gossip, RunningNode};
use kit::need;
use kit::{EVENTUALLY, wait_until};

/// WireGuard retransmits a handshake initiation after this time. If no handshake is in progress, it starts one sooner.
const HANDSHAKE_RETRY: Duration = Duration::from_secs(5);

#[test]
fn a_handshake_to_all_endpoints_finds_the_peer() {
    need!(no_wireguard());
    let one = Node::new();
    let two = Node::new();
    one.namespace.wire(&two.namespace);
    let _agents = [one.up(), two.up()];
    // This node has no endpoint for the other one, so it can only answer.
    two.reconcile(&[PeerSpec { endpoint: None, ..one.peer("192.0.2.1:51820") }]);
    one.reconcile(&[PeerSpec { keepalive: 25, ..two.peer("192.0.2.77:51820") }]);

    let text = kit::read(one.root.join("var/lib/cluster-os/identity.json")).expect("an identity");
    let own = Identity::parse(&text).expect("an identity").wireguard_secret();
    let there: SocketAddr = "192.0.2.2:51820".parse().expect("an endpoint");
    let candidates =
        || vec!["192.0.2.77:51820".parse().expect("an endpoint"), "192.0.2.2:9".parse().expect("one"), there];
    let mode = one.with_device(async |device| device.mode());
    let probe_with = |psk: Psk, limit: Duration| {
        let answer = async {
            let mut prober = EndpointProber::default();
            prober.probe(&own, mode, vec![ProbeTarget { key: two.key, psk, endpoints: candidates() }]);
            timeout(limit, prober.answer()).await.ok()
        };
        one.namespace.enter(|| block_on(answer))
    };
    assert_eq!(probe_with(Psk::new([5; 32]), Duration::from_secs(3)), None, "it has another preshared key");
    assert_eq!(probe_with(Psk::none(), EVENTUALLY), Some((two.key, there)));

    let anew = [Operation::Remove(two.key), Operation::Add(PeerSpec { keepalive: 25, ..two.peer("192.0.2.2:51820") })];
    one.with_device(async |device| device.apply(&anew).await.expect("changed"));
    let started = Instant::now();
    wait_until("a session", EVENTUALLY, || one.dump().peers[0].handshake.is_some());
    assert!(started.elapsed() < HANDSHAKE_RETRY, "the first handshake was refused: {:?}", started.elapsed());
    assert!(one.reaches(&two));
    assert!(two.reaches(&one));
}

/// The firewall rules of a router in front of the second node: only packets to its public
/// address are forwarded, by DNAT.
fn dnat_rules() -> String {
    let behind = Router::address(2);
    format!(
        "-A FORWARD -m conntrack --ctorigdst 203.0.113.7 -j ACCEPT\n-A FORWARD -p udp --dport 51820 -j DROP\nCOMMIT\n\
         *nat\n:PREROUTING ACCEPT [0:0]\n-A PREROUTING -d 203.0.113.7 -p udp --dport 51820 -j DNAT --to-destination {behind}\n"
    )
}

/// Why this host cannot run such a router; `None` if it can.
fn no_dnat() -> Option<String> {
    let tried = Router::new().rule(&dnat_rules());
    tried.err().map(|error| format!("iptables-restore(8) passes nothing on: {error}"))
}

/// Tags: host
#[test]
fn a_node_behind_port_forwarding_is_found_before_its_last_endpoint_is_tried() {
    need!(no_wireguard().or_else(no_dnat));

    let router = Router::new();
    router.rule(&dnat_rules()).expect("rules");

    // Neither the node's own address nor its first endpoint can be reached.
    let others = "  endpoints: [\"203.0.113.8:51820\", \"203.0.113.7:51820\"]\n";
    let mut running_nodes = Vec::new();
    for (number, networking) in [(1, ""), (2, others)] {
        let node = Node::new();
        router.plug(&node.namespace, number);
        running_nodes.push(RunningNode::start_with(
            node,
            &Router::address(number).to_string(),
            Gossip::Ours,
            networking,
        ));
    }

    let started = Instant::now();
    join(&running_nodes[1], 1);
    let name = running_nodes[1].node.interface.clone();
    wait_until("a tunnel", EVENTUALLY, || peer(&running_nodes[0], &name)["connected"] == true);

    let took = started.elapsed();
    eprintln!("found at the third of its endpoints after {took:.1?}");
    assert!(took < Duration::from_secs(2 * ATTEMPT_SECS), "{took:?}: {}", running_nodes[0].log());
    assert_eq!(peer(&running_nodes[0], &name)["endpoint"], "203.0.113.7:51820");
    assert!(running_nodes[0].node.reaches(&running_nodes[1].node));
    assert!(running_nodes[1].node.reaches(&running_nodes[0].node));
}
