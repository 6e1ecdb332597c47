//! Tests a host that gets another address while it runs, for example from DHCP or in another network. The node
//! recovers without an operator.
//!
//! Tags: host, guest-slow

use std::net::IpAddr;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clusteros_init::cluster::{Member, Status};
use clusteros_init::network::wg::Links;
use clusteros_init::node::rpc::Client;
use rtnetlink::LinkBridge;

use crate::churn::{loss, no_loss};
use crate::collision::{agreed, join, report};
use crate::insider::start_three_nodes;
use crate::namespaces::{Node, block_on, no_wireguard};
use crate::router::{Insider, Router, Traffic, await_connected};
use crate::running_node::{Gossip, RunningNode, SETTLE_TIMEOUT};
use kit::need;
use kit::{EVENTUALLY, wait_until, within};

/// The timeout of the recovery. A new address must be stable for two seconds. The announcement takes one or two more,
/// and the other nodes react at once.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);

/// The timeout if every fifth packet is lost.
const LOSSY_RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The members in the node's gossip.
pub fn members(running: &RunningNode) -> Vec<Member> {
    try_members(running).expect("gossip answers")
}

/// Like [`members`], but `None` while gossip does not answer.
pub fn try_members(running: &RunningNode) -> Option<Vec<Member>> {
    let text = kit::read(running.node.root.join("run/cluster-os/serf.json")).expect("serf.json");
    let file: serde_json::Value = serde_json::from_str(&text).expect("JSON");
    let rpc = file["rpc_addr"].as_str().expect("an address");
    let password = file["rpc_auth"].as_str().expect("a password");
    running.node.namespace.enter(|| {
        block_on(async {
            let mut client = Client::connect(rpc, password).await.ok()?;
            client.members().await.ok()
        })
    })
}

/// The address at which `running` shows the member; `None` if it is not alive.
fn gossip_address(running: &RunningNode, name: &str) -> Option<IpAddr> {
    let all = members(running);
    all.iter().find(|member| member.name == name && member.status == Status::Alive).map(|member| member.addr)
}

#[test]
fn a_host_at_another_address_is_back_by_itself_and_no_tunnel_is_made_anew() {
    need!(no_wireguard());
    a_host_moves(false);
}

/// Tags: host
#[test]
fn a_host_at_another_address_is_back_although_packets_are_lost() {
    need!(no_wireguard().or_else(no_loss));
    a_host_moves(true);
}

/// One of four nodes gets another address. If `lossy`, the network loses packets from then on.
fn a_host_moves(lossy: bool) {
    let limit = if lossy { LOSSY_RECOVERY_TIMEOUT } else { RECOVERY_TIMEOUT };
    let router = Router::new();
    let mut running_nodes = Vec::new();
    for port in 1..=4 {
        let node = Node::new();
        router.plug(&node.namespace, port);
        let running = RunningNode::start_with(node, "", Gossip::Ours, "");
        if port > 1 {
            join(&running, 1);
        }
        running_nodes.push(running);
    }
    let all: Vec<&RunningNode> = running_nodes.iter().collect();
    wait_until("all know all", EVENTUALLY, || agreed(&all).is_some());
    await_connected(&all);
    let [one, two, three, moved] = all[..] else { panic!("four nodes") };
    let name = &moved.node.interface;
    assert_eq!(gossip_address(one, name), Some(Router::address(4).into()));
    let id = report(moved)["self"]["node_id"].clone();
    let traffic = [Traffic::begin(one, two), Traffic::begin(two, three)];
    let moved_peer =
        |running: &RunningNode| running.node.dump().peers.into_iter().find(|peer| peer.key == moved.node.key);
    let before: Vec<_> = [one, two, three].map(|running| moved_peer(running).expect("a peer")).into();

    if lossy {
        router.rule(&format!("-A FORWARD {}-j DROP\n", loss())).expect("a rule");
    }
    router.unplug(4);
    router.plug(&moved.node.namespace, 9);
    let began = Instant::now();
    let there: IpAddr = Router::address(9).into();
    let back = within(limit, || all.iter().all(|running| gossip_address(running, name) == Some(there)));
    let seen = began.elapsed();
    assert!(back, "not all see it at {there}: {}\n{}", moved.log(), gossip_log(moved));
    // The other nodes send first, before the moved node has any data to send.
    let reaches = |running: &&RunningNode| running.node.reaches(&moved.node);
    let all_reach = || [one, two, three].iter().all(reaches);
    let is_reached = if lossy { within(limit, all_reach) } else { all_reach() };
    assert!(is_reached, "{}", moved.log());
    let reached = began.elapsed();
    eprintln!("all see it at its new address after {seen:.1?}, and reach it through the mesh after {reached:.1?}");
    assert!(reached <= limit, "{reached:?}");

    for (running, before) in [one, two, three].iter().zip(before) {
        wait_until("its signed record names the new address", limit, || {
            running.log().contains(&format!("{there}:51820"))
        });
        let after = moved_peer(running).expect("it stayed a peer");
        assert!(after.rx >= before.rx, "its tunnel was recreated: {}", running.log());
        assert_eq!(after.endpoint.map(|at| at.ip()), Some(there));
        assert!(!running.log().contains(&format!("node {name} left")), "{}", running.log());
    }
    assert!(try_members(moved).is_some(), "its gossip has exited: {}", gossip_log(moved));
    assert!(!gossip_log(moved).contains("shutdown"), "{}", gossip_log(moved));
    assert_eq!(report(moved)["self"]["node_id"], id);

    let all_agree = || agreed(&all).is_some();
    let is_agreed = if lossy { within(limit, all_agree) } else { all_agree() };
    assert!(is_agreed, "the nodes disagree about their mesh addresses");
    for traffic in traffic {
        let (sent, lost) = traffic.end();
        assert!(lossy || lost == 0, "{lost} of {sent} packets between others");
    }
}

#[test]
fn a_host_whose_uplink_is_away_for_a_moment_stays_where_it_is() {
    need!(no_wireguard());

    let router = Router::new();
    let [one, away] = [1, 2].map(|port| {
        let node = Node::new();
        router.plug(&node.namespace, port);
        RunningNode::start_with(node, "", Gossip::Ours, "")
    });

    join(&away, 1);
    let name = &away.node.interface;
    let there = Some(Router::address(2).into());
    wait_until("it is there", EVENTUALLY, || gossip_address(&one, name) == there);

    // The bridge keeps this address when the uplink is lost. The node must not announce it.
    bridge(&away.node, "172.17.0.1", 16);
    router.unplug(2);
    wait_until("it is missed", EVENTUALLY, || gossip_address(&one, name).is_none());

    router.plug(&away.node.namespace, 2);
    wait_until("it is back", SETTLE_TIMEOUT, || gossip_address(&one, name) == there);
    assert!(!away.log().contains("this host is at"), "{}", away.log());
}

/// A router may announce its IPv6 network before the DHCP lease for IPv4 arrives.
#[test]
fn a_host_that_has_only_ipv6_at_first_is_shown_where_its_gossip_listens_later() {
    need!(no_wireguard());

    let node = Node::new();
    bridge(&node, "2001:db8::1", 64);

    let running = RunningNode::start_with(node, "", Gossip::Ours, "");
    let name = &running.node.interface;
    assert_eq!(gossip_address(&running, name), "2001:db8::1".parse().ok());

    let router = Router::new();
    router.plug(&running.node.namespace, 1);
    wait_until("it is at its IPv4 address", SETTLE_TIMEOUT, || {
        gossip_address(&running, name) == Some(Router::address(1).into())
    });
}

#[test]
fn peers_learn_a_reconfigured_address_as_soon_as_the_agent_runs() {
    need!(no_wireguard());

    let router = Router::new();
    let [one, mut moved] = [1, 2].map(|port| {
        let node = Node::new();
        router.plug(&node.namespace, port);
        RunningNode::start(node, &Router::address(port).to_string())
    });

    join(&moved, 1);
    await_connected(&[&one, &moved]);
    let peer_address = |running: &RunningNode| {
        let endpoint = running.node.dump().peers.into_iter().find_map(|peer| peer.endpoint);
        endpoint.map(|endpoint| endpoint.ip())
    };
    assert_eq!(peer_address(&one), Some(Router::address(2).into()));

    router.unplug(2);
    router.plug(&moved.node.namespace, 3);
    moved.reconfigure(&Router::address(3).to_string(), "");

    // The tunnel is idle. Unless the agent sends a packet, the peers learn the new address only from the next
    // keepalive, 25 to 58 s after the last one.
    let began = Instant::now();
    wait_until("it is heard at its new address", RECOVERY_TIMEOUT / 2, || {
        peer_address(&one) == Some(Router::address(3).into())
    });
    eprintln!("heard after {:.1?}", began.elapsed());
}

/// Creates a bridge for containers with this address.
fn bridge(node: &Node, address: &str, prefix: u8) {
    node.namespace.enter(|| {
        block_on(async {
            let (connection, handle, _) = rtnetlink::new_connection().expect("rtnetlink");
            let _connection = tokio::spawn(connection);
            handle.link().add(LinkBridge::new("docker0").up().build()).execute().await.expect("a bridge");
            let link = Links::open().expect("rtnetlink").find("docker0").await.expect("links").expect("the bridge");
            let address = address.parse().expect("an address");
            handle.address().add_ip(link.index, address, prefix).execute().await.expect("its address");
        });
    });
}

fn gossip_log(running: &RunningNode) -> String {
    kit::read(running.node.root.join("gossip.log")).expect("its log")
}

#[test]
fn a_configured_address_is_kept_when_the_host_moves() {
    need!(no_wireguard());

    let router = Router::new();
    let node = Node::new();
    router.plug(&node.namespace, 1);
    let running = RunningNode::start(node, &Router::address(1).to_string());
    let name = &running.node.interface;
    wait_until("its gossip is there", EVENTUALLY, || gossip_address(&running, name) == Some(Router::address(1).into()));

    router.unplug(1);
    router.plug(&running.node.namespace, 2);

    let line = format!(
        "unable to follow this host away from {}: its address is set in the configuration; set the new one",
        Router::address(1)
    );
    wait_until("it is said", RECOVERY_TIMEOUT, || running.log().contains(&line));
    assert_eq!(gossip_address(&running, name), Some(Router::address(1).into()));
    assert_eq!(running.log().matches("unable to follow this host").count(), 1, "{}", running.log());
}

/// The address of a lost node now belongs to a node of another cluster.
#[test]
fn joins_back_off_from_an_address_that_now_belongs_to_another_cluster() {
    need!(no_wireguard());

    let router = Router::new();
    let [one, two, third] = start_three_nodes(&router, Node::new());
    let address = Router::address(3);
    let name = third.node.interface.clone();

    let _off = third.end();
    router.unplug(3);

    let mut stranger = Insider::new(&router, 3);
    stranger.port = 7946;
    stranger.join("stranger", &Default::default(), &STANDARD.encode([9; 32]), &[]);
    for running in [&one, &two] {
        wait_until("it is missed", EVENTUALLY, || crate::router::peer(running, &name)["status"] == "failed");
    }

    let join_attempts =
        |running: &RunningNode| gossip_log(running).matches(&format!("agent: joining: [{address}:7946]")).count();
    // Attempts before the foreign node starts fail with a different error, so only the refusals are counted.
    let refused =
        |running: &RunningNode| gossip_log(running).matches(&format!("Failed to join {address}: EOF")).count();
    wait_until("each was refused three times", EVENTUALLY, || [&one, &two].iter().all(|running| refused(running) >= 3));

    let before = [join_attempts(&one), join_attempts(&two)];
    let since = Instant::now();
    // Without a backoff after refusals, the two nodes together would try the address every ten seconds.
    wait_until("a while", EVENTUALLY, || since.elapsed() > Duration::from_secs(25));
    assert_eq!([join_attempts(&one), join_attempts(&two)], before, "{}", gossip_log(&one));
}
