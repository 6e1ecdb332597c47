//! Tests that run with either implementation of WireGuard.
//!
//! Tags: host, guest

use std::process::Command;

use clusteros_init::mesh::Psk;
use clusteros_init::mesh::peers::{Operation, PeerSpec};
use clusteros_init::network::wg::{Links, Mode};

use crate::namespaces::{Node, block_on, no_wireguard};
use kit::need;
use kit::network::no_network;
use kit::{EVENTUALLY, SOON, wait_until};

/// Two nodes with a tunnel between them, their `wg0` processes, and the first one's sd_notify message.
pub fn pair() -> (Node, Node, [crate::namespaces::Agent; 2], String) {
    join(Node::new(), Node::new())
}

/// Connects two nodes by a wire, and makes them peers.
#[track_caller]
fn join(one: Node, two: Node) -> (Node, Node, [crate::namespaces::Agent; 2], String) {
    one.namespace.wire(&two.namespace);
    let (first, notification) = one.up();
    let (second, _) = two.up();
    assert_eq!(one.reconcile(&[two.peer("192.0.2.2:51820")]).len(), 1);
    assert_eq!(two.reconcile(&[one.peer("192.0.2.1:51820")]).len(), 1);
    (one, two, [first, second], notification)
}

#[test]
fn two_nodes_reach_each_other_and_nothing_is_done_twice() {
    need!(no_wireguard());
    let (one, two, [mut first, _second], notification) = pair();
    let mode = one.with_device(async |device| device.mode());
    match mode {
        Mode::Kernel => assert_eq!(notification, "READY=1\nSTATUS=kernel WireGuard"),
        Mode::Userspace => assert_eq!(notification, "READY=1\nSTATUS=USERSPACE WireGuard"),
    }
    assert!(one.reaches(&two), "no connectivity: {:?} {:?}", one.dump(), two.dump());
    assert!(two.reaches(&one), "no connectivity: {:?} {:?}", one.dump(), two.dump());
    assert!(one.reaches_by_ipv6(&two), "no connectivity by IPv6: {:?}", one.dump());
    assert!(two.reaches_by_ipv6(&one), "no connectivity by IPv6: {:?}", one.dump());
    pings(&one, &two);

    assert_eq!(one.reconcile(&[two.peer("192.0.2.2:51820")]), []);
    assert_eq!(two.reconcile(&[one.peer("192.0.2.1:51820")]), []);
    let seen = one.dump();
    assert_eq!(seen.public_key, Some(one.key));
    assert_eq!(seen.port, 51820);
    assert!(seen.peers[0].handshake.is_some(), "{seen:?}");
    assert!(seen.peers[0].rx > 0, "{seen:?}");
    assert!(seen.peers[0].tx > 0, "{seen:?}");
    wg_agrees(&one, &two);

    if mode == Mode::Kernel {
        assert!(first.await_exit().success(), "{}", first.log());
    }
}

/// Checks the connection by IPv6 with `ping`, if that is installed.
#[track_caller]
fn pings(one: &Node, two: &Node) {
    let ping = || Command::new("ping").args(["-6", "-c", "1", "-W", "5", &two.ula.to_string()]).output();
    match one.namespace.enter(ping) {
        Ok(output) => assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout)),
        Err(_) => kit::skip::skip("pings", "no ping(8)"),
    }
}

/// Tags: host
#[test]
fn a_preshared_key_changes_and_the_session_goes_on() {
    need!(no_wireguard());

    let (one, two, _agents, _) = pair();
    let to = |node: &Node, endpoint: &str, psk: &Psk| PeerSpec { psk: psk.clone(), ..node.peer(endpoint) };
    let to_two = |psk: &Psk| to(&two, "192.0.2.2:51820", psk);
    let to_one = |psk: &Psk| to(&one, "192.0.2.1:51820", psk);

    assert!(one.reaches(&two), "no connectivity without a preshared key");
    let handshake = || one.dump().peers[0].handshake;
    let first = handshake();

    let old = Psk::new([5; 32]);
    let new = Psk::new([6; 32]);

    for psk in [&old, &new] {
        // First only one side has the new key, then both. The session must continue in each case.
        for (node, wanted) in [(&one, to_two(psk)), (&two, to_one(psk))] {
            let done = node.reconcile(std::slice::from_ref(&wanted));
            assert!(
                matches!(done.as_slice(), [Operation::Update { psk: Some(set), endpoint: None, .. }] if set == psk),
                "{done:?}"
            );
            assert_eq!(node.reconcile(&[wanted]), []);
            assert_eq!(&node.dump().peers[0].psk, psk);
            assert!(one.reaches(&two), "the session was lost");
            assert!(two.reaches(&one), "the session was lost");
        }
        assert_eq!(handshake(), first, "there was another handshake");
    }

    // A new session can only start if both sides have the same preshared key.
    let reaches_in_new_session = |psk: &Psk| {
        assert_eq!(one.reconcile(&[]).len(), 1);
        assert_eq!(one.reconcile(&[to_two(psk)]).len(), 1);
        one.reaches(&two)
    };

    assert!(reaches_in_new_session(&new), "no connectivity with the new key: {:?} {:?}", one.dump(), two.dump());
    assert!(!reaches_in_new_session(&old), "a handshake with a key that only one side has");
    assert!(!reaches_in_new_session(&Psk::none()), "a handshake without the key that the other side has");
    assert!(reaches_in_new_session(&new), "no connectivity with the new key again: {:?} {:?}", one.dump(), two.dump());
}

/// Compares the state of the device with the output of `wg`, if that is installed.
#[track_caller]
fn wg_agrees(one: &Node, two: &Node) {
    let show = || Command::new("wg").args(["show", &one.interface, "dump"]).output();
    let Ok(output) = one.namespace.enter(show) else {
        kit::skip::skip("wg_agrees", "no wg(8)");
        return;
    };
    let text = String::from_utf8(output.stdout).expect("text");
    let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split('\t').collect()).collect();
    assert_eq!(lines.len(), 2, "{text}");
    assert_eq!(lines[0][1..3], [one.key.to_string(), "51820".to_owned()]);
    let allowed = format!("{}/32,{}/128", two.address, two.ula);
    let peer = [two.key.to_string(), "(none)".to_owned(), "192.0.2.2:51820".to_owned(), allowed];
    assert_eq!(lines[1][..4], peer);
    assert_ne!(lines[1][4], "0", "no handshake");
}

#[test]
fn a_changed_peer_keeps_its_session() {
    need!(no_wireguard());

    let (one, two, _agents, _) = pair();
    assert!(one.reaches(&two));

    let before = one.dump().peers.remove(0);
    let more = ("10.42.255.1".parse().expect("an address"), 32);
    let mut wanted = two.peer("192.0.2.2:51820");
    wanted.allowed.push(more);
    wanted.keepalive = 25;

    let done = one.reconcile(&[wanted]);
    assert!(matches!(done.as_slice(), [Operation::Update { allowed: Some(_), keepalive: Some(25), .. }]), "{done:?}");
    let after = one.dump().peers.remove(0);
    assert_eq!(after.keepalive, 25);
    assert!(after.allowed.contains(&more), "{after:?}");
    assert!(one.reaches(&two));

    let last = one.dump().peers.remove(0);
    assert!(last.rx >= after.rx, "made anew: {before:?} {after:?} {last:?}");
    assert!(after.rx >= before.rx, "made anew: {before:?} {after:?} {last:?}");
    assert!(before.rx > 0, "made anew: {before:?} {after:?} {last:?}");

    // In user space the time of the handshake is computed from its age, so it may differ by a second.
    let first = before.handshake.expect("a handshake").secs();
    let latest = last.handshake.expect("a handshake").secs();
    assert!(first.abs_diff(latest) <= 1, "a new session: {first} {latest}");
}

#[test]
fn reconciling_keeps_the_endpoint_of_a_peer_that_has_roamed() {
    need!(no_wireguard());

    let (one, two, _agents, _) = pair();
    assert!(one.reaches(&two));

    two.namespace.enter(|| {
        crate::namespaces::block_on(async {
            let links = clusteros_init::network::wg::Links::open().expect("rtnetlink");
            let far = links.find("far").await.expect("links").expect("the end of the wire").index;
            links.set_address(far, "192.0.2.3".parse().expect("an address"), 24).await.expect("another address");
        });
    });

    assert!(two.reaches(&one));
    let endpoint = || one.dump().peers[0].endpoint;
    assert_eq!(endpoint(), Some("192.0.2.3:51820".parse().expect("an endpoint")));
    assert_eq!(one.reconcile(&[two.peer("192.0.2.2:51820")]), []);
    assert!(one.reaches(&two));
    assert_eq!(endpoint(), Some("192.0.2.3:51820".parse().expect("an endpoint")));
}

#[test]
fn tunnels_work_on_hosts_with_ipv6_disabled() {
    need!(no_wireguard());

    let one = Node::new();
    let two = Node::new();

    for node in [&one, &two] {
        let off = node.namespace.enter(|| std::fs::write("/proc/sys/net/ipv6/conf/all/disable_ipv6", "1"));
        need!(off.err().map(|error| format!("no way to switch IPv6 off: {error}")));
    }

    let (one, two, agents, _) = join(one, two);
    assert!(one.reaches(&two));
    assert!(two.reaches(&one));

    let message = format!(
        "node-agent: info: {} has no IPv6 address: IPv6 is switched off here (disable_ipv6=1); the other nodes are reached by IPv4\n",
        one.interface
    );
    assert_eq!(agents[0].log().matches(&message).count(), 1, "{}", agents[0].log());
    assert_eq!(one.dump().peers[0].endpoint, Some("192.0.2.2:51820".parse().expect("an address")));
}

#[test]
fn the_mtu_is_capped_only_in_user_space() {
    need!(no_wireguard());

    let node = Node::new();
    let file = node.root.join("etc/cluster-os/node.yaml");
    let text = kit::read(&file).expect("node.yaml");
    std::fs::write(&file, text.replace("networking:\n", "networking:\n  mtu: 8900\n")).expect("node.yaml");

    let (agent, notification) = node.up();
    let in_user_space = notification.contains("USERSPACE");
    let find = async || Links::open().expect("rtnetlink").find(&node.interface).await.expect("links");
    let link = node.namespace.enter(|| block_on(find())).expect("the link");

    assert_eq!(link.mtu, Some(if in_user_space { 4064 } else { 8900 }));
    assert_eq!(agent.log().contains("the MTU 8900: "), in_user_space, "{}", agent.log());
}

#[test]
fn an_address_moves_between_peers_and_stays() {
    need!(no_wireguard());

    let node = Node::new();
    let (_agent, _) = node.up();
    let peer = |n: u8, allowed: &[&str]| PeerSpec {
        key: clusteros_init::mesh::WgKey([n; 32]),
        endpoint: None,
        allowed: allowed.iter().map(|one| (one.parse().expect("an address"), 32)).collect(),
        keepalive: 0,
        psk: Psk::none(),
    };
    let wanted_states = [
        vec![peer(1, &["10.42.0.1", "10.42.0.9"]), peer(2, &["10.42.0.2"])],
        vec![peer(1, &["10.42.0.1"]), peer(2, &["10.42.0.2", "10.42.0.9"])],
        vec![peer(1, &["10.42.0.2"]), peer(2, &["10.42.0.1"])],
        vec![peer(3, &["10.42.0.1"]), peer(2, &["10.42.0.9"])],
        vec![],
    ];

    for wanted in wanted_states {
        assert_ne!(node.reconcile(&wanted), []);
        assert_eq!(node.reconcile(&wanted), [], "twice: {wanted:?}");
    }
}

/// Peers that do not exist, with different keys and addresses.
pub fn many(count: u32) -> Vec<PeerSpec> {
    let peer = |n: u32| {
        let mut key = [9; 32];
        key[..4].copy_from_slice(&n.to_be_bytes());
        PeerSpec {
            key: clusteros_init::mesh::WgKey(key),
            endpoint: Some("192.0.2.2:51820".parse().expect("an address")),
            // The addresses begin at 10.42.128.0.
            allowed: vec![(std::net::Ipv4Addr::from_bits(0x0a2a_8000 + n).into(), 32)],
            keepalive: 0,
            psk: Psk::none(),
        }
    };
    (1..=count).map(peer).collect()
}

#[test]
fn many_peers_come_and_go() {
    need!(no_wireguard());

    let node = Node::new();
    let (_agent, _) = node.up();
    let wanted = many(1000);

    assert_eq!(node.reconcile(&wanted).len(), 1000);
    assert_eq!(node.dump().peers.len(), 1000);
    assert_eq!(node.reconcile(&wanted), []);

    assert_eq!(node.reconcile(&wanted[..1]).len(), 999);
    assert_eq!(node.dump().peers.len(), 1);

    node.reconcile(&wanted);
    let started = std::time::Instant::now();
    assert!(node.run(&["wg0", "--down"]).status.success());
    assert!(started.elapsed() < SOON, "a link with 1000 peers took {:?}", started.elapsed());
    assert_eq!(node.index(), None);
}

#[test]
fn down_leaves_nothing_and_has_nothing_to_say() {
    need!(no_wireguard());

    let node = Node::new();
    let (mut agent, _) = node.up();
    assert!(node.index().is_some());

    for _ in 0..2 {
        let down = node.run(&["wg0", "--down"]);
        assert!(down.status.success(), "{}", String::from_utf8_lossy(&down.stderr));
        assert_eq!(down.stderr, b"");
        assert_eq!(node.index(), None);
    }

    assert!(agent.await_exit().success(), "{}", agent.log());
    assert!(!node.socket().exists());
}

#[test]
fn a_device_that_went_away_is_absent() {
    need!(no_wireguard());
    let node = Node::new();
    let (mut agent, _) = node.up();
    let error = node.with_device(async |device| {
        assert!(node.run(&["wg0", "--down"]).status.success());
        device.dump().await.expect_err("gone").to_string()
    });
    agent.await_exit();
    assert_eq!(error, format!("there is no WireGuard link {}; is `node-agent wg0` up?", node.interface));
}

#[test]
fn creating_the_link_wakes_a_subscriber() {
    need!(no_wireguard());
    let node = Node::new();
    let woken = node.namespace.enter(|| {
        crate::namespaces::block_on(async {
            let mut changes = clusteros_init::network::wg::changes(&node.interface).await.expect("a subscription");
            let (_agent, _) = node.up();
            tokio::time::timeout(SOON, changes.next()).await
        })
    });
    assert_eq!(woken, Ok(true));
}

/// Tags: host
#[test]
fn the_process_in_user_space_ends_when_told_and_when_it_lost_its_link() {
    need!(no_wireguard());
    let node = Node::new();
    for signal in [libc::SIGTERM, libc::SIGINT] {
        let (mut agent, _) = node.up_in_user_space();
        agent.signal(signal);
        assert_eq!(agent.await_exit().code(), Some(0), "{}", agent.log());
        assert_eq!(node.index(), None);
        assert!(!node.socket().exists());
    }

    let (mut agent, _) = node.up_in_user_space();
    node.namespace.enter(|| {
        crate::namespaces::block_on(async {
            let links = clusteros_init::network::wg::Links::open().expect("rtnetlink");
            let link = links.find(&node.interface).await.expect("links").expect("the link");
            links.delete(link.index).await.expect("deleted");
        });
    });
    assert_eq!(agent.await_exit().code(), Some(1));
    let line = format!(
        "node-agent: error: unable to bring up {}: the link is gone: it was deleted; run the same command again to \
         continue\n",
        node.interface
    );
    assert!(agent.log().ends_with(&line), "{}", agent.log());

    // A killed process leaves its socket, which the next one takes over.
    let (agent, _) = node.up_in_user_space();
    agent.signal(libc::SIGKILL);
    drop(agent);
    wait_until("the end of the link", EVENTUALLY, || node.index().is_none());
    assert!(node.socket().exists(), "a leftover to be taken over");
    let (mut agent, _) = node.up_in_user_space();
    let again = node.run(&["wg0", "--userspace"]);
    assert_eq!(again.status.code(), Some(1));
    let text = String::from_utf8_lossy(&again.stderr);
    assert!(text.contains("another process serves it already"), "{text}");
    agent.signal(libc::SIGTERM);
    agent.await_exit();
}

#[test]
fn down_removes_the_mesh_names_also_from_a_mounted_hosts_file() {
    need!(no_network());
    let node = Node::new();
    let path = node.root.join("etc/hosts");
    let theirs = b"127.0.0.1 localhost\n\xff of others\n";
    let names = b"# begin of the mesh: node-agent keeps these lines\n10.42.0.1\tnode1.mesh\n# end of the mesh\n";
    let text = [&theirs[..], names].concat();
    std::fs::write(&path, &text).expect("hosts");
    assert!(node.run(&["wg0", "--down"]).status.success());
    assert_eq!(std::fs::read(&path).expect("hosts"), theirs);

    // Runs `wg0 --down` while /etc/hosts is a mount point. Returns its stderr, and the contents of the file.
    let down_while_mounted = |preparation: &str| {
        std::fs::write(&path, &text).expect("hosts");
        let script = format!("mount --bind '{0}' '{0}' && {preparation} exec \"$@\"", path.display());
        let output = node.namespace.enter(|| {
            let before = ["unshare", "--mount", "sh", "-c", &script, "sh"];
            node.command_through(&before, &["wg0", "--down"]).output().expect("unshare")
        });
        assert!(output.status.success(), "{output:?}");
        (String::from_utf8_lossy_owned(output.stderr), std::fs::read(&path).expect("hosts"))
    };
    assert_eq!(down_while_mounted(""), (String::new(), theirs.to_vec()));
    let (stderr, left) = down_while_mounted(&format!("mount -o remount,bind,ro '{}' &&", path.display()));
    assert!(
        stderr.contains("warning: unable to take the names of the mesh out of /etc/hosts: Read-only file system"),
        "{stderr}"
    );
    assert_eq!(left, text);
}
