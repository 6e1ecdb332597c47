//! Tests changes of the cluster's key while the cluster runs: no packet and no session may be lost.
//!
//! Tags: host, guest-slow

use std::collections::BTreeSet;
use std::fs;
use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use clusteros_init::mesh::Psk;
use clusteros_init::mesh::peers::{ObservedPeer, Operation, PeerSpec};
use serde_json::{Value, json};

use crate::namespaces::{Node, no_wireguard};
use crate::router;
use crate::running_node::{Gossip, Process, RunningNode, SETTLE_TIMEOUT, gossipd};
use kit::need;
use kit::{EVENTUALLY, wait_until, within};

/// The key of the nodes' configuration, and another one. Each is a pair: the fingerprint, and the key in base64.
pub const OLD: (&str, &str) = ("d5b1e8e8", "AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=");
pub const NEW: (&str, &str) = ("45e4cf33", "Hx4dHBsaGRgXFhUUExIREA8ODQwLCgkIBwYFBAMCAQA=");

/// The maximum round-trip time of a packet.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(5);

/// Why the tests cannot use `serf`.
pub fn no_serf() -> Option<String> {
    let found = Command::new("serf").arg("version").output();
    if found.is_ok_and(|output| output.status.success()) { None } else { Some("no serf(1)".to_owned()) }
}

/// A cluster of two nodes, with a tunnel between them.
#[track_caller]
fn cluster(second: Gossip) -> [RunningNode; 2] {
    let one = Node::new();
    let two = Node::new();
    one.namespace.wire(&two.namespace);
    let one = RunningNode::start(one, "192.0.2.1");
    let two = RunningNode::start_with(two, "192.0.2.2", second, "");
    let joined = || two.cli(&["join", "192.0.2.1"]).0 == Some(0);
    wait_until("a cluster", EVENTUALLY, joined);
    wait_until("peers", EVENTUALLY, || [&one, &two].iter().all(|running| running.node.dump().peers.len() == 1));
    wait_until("a tunnel", EVENTUALLY, || one.node.reaches(&two.node));
    [one, two]
}

/// Sends 20 packets a second from one node to the other and back while `task` runs. Returns the result of `task`, the
/// number of packets sent, and the number that came back.
fn with_traffic<T>(one: &Node, two: &Node, task: impl FnOnce() -> T) -> (T, u32, u32) {
    let mirror = two.namespace.enter(|| UdpSocket::bind((two.address, 0))).expect("a socket");
    let source = one.namespace.enter(|| UdpSocket::bind((one.address, 0))).expect("a socket");
    let to = mirror.local_addr().expect("an address");
    for socket in [&mirror, &source] {
        socket.set_read_timeout(Some(Duration::from_millis(50))).expect("a timeout");
    }

    let is_task_done = AtomicBool::new(false);
    let is_source_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut text = [0; 4];
            while !is_source_done.load(Ordering::Relaxed) {
                if let Ok((length, from)) = mirror.recv_from(&mut text) {
                    mirror.send_to(&text[..length], from).expect("sent back");
                }
            }
        });
        let traffic = scope.spawn(|| {
            let mut sent = 0_u32;
            let mut back = BTreeSet::new();
            let receive_reply = |back: &mut BTreeSet<[u8; 4]>| {
                let mut text = [0; 4];
                source.recv_from(&mut text).is_ok() && back.insert(text)
            };
            while !is_task_done.load(Ordering::Relaxed) {
                source.send_to(&sent.to_be_bytes(), to).expect("sent");
                sent += 1;
                // The 50 ms receive timeout also paces the packets.
                while receive_reply(&mut back) {}
            }
            // Waits for the last answers. The caller checks the number of lost packets.
            let _ = within(MAX_ROUND_TRIP, || {
                receive_reply(&mut back);
                back.len() == sent as usize
            });
            is_source_done.store(true, Ordering::Relaxed);
            (sent, u32::try_from(back.len()).expect("few"))
        });
        let done = catch_unwind(AssertUnwindSafe(task));
        is_task_done.store(true, Ordering::Relaxed);
        let (sent, back) = traffic.join().expect("traffic");
        (done.unwrap_or_else(|panic| resume_unwind(panic)), sent, back)
    })
}

/// The kernel's peer entry for the other node.
fn peer(of: &RunningNode) -> ObservedPeer {
    of.node.dump().peers.into_iter().next().expect("a peer")
}

/// Waits until both nodes have the same preshared key, and not `last`. Returns it.
#[track_caller]
fn await_new_psk([one, two]: &[RunningNode; 2], last: &Psk) -> Psk {
    wait_until("another preshared key on both", SETTLE_TIMEOUT, || {
        peer(one).psk == peer(two).psk && peer(one).psk != *last
    });
    peer(one).psk
}

/// The output of `keys list --json`: each key, the number of nodes that hold it, and the number of nodes that use it.
/// Checks that both nodes have answered.
#[track_caller]
fn listed(of: &RunningNode) -> Vec<(String, u64, u64)> {
    let (code, out, err) = of.cli(&["keys", "list", "--json"]);
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    let listing: Value = serde_json::from_str(&out).expect("JSON");
    assert_eq!(listing["nodes"], 2, "{out}");
    assert_eq!(listing["answered"], 2, "{out}");
    let number = |value: &Value| value.as_u64().expect("a number");
    let row = |row: &Value| (row["key"].as_str().expect("text").to_owned(), number(&row["held"]), number(&row["used"]));
    listing["keys"].as_array().expect("keys").iter().map(row).collect()
}

/// Waits until `one` reports `two` as failed. The message shows whether gossip, the agent or the command is behind.
#[track_caller]
fn await_failure(one: &RunningNode, two: &RunningNode) {
    assert!(
        within(EVENTUALLY, || router::peer(one, &two.node.interface)["status"] == "failed"),
        "no failed member: {:?}\n{}{}",
        one.cli(&["peers", "--json"]),
        kit::read(one.node.root.join("gossip.log")).expect("a log"),
        router::between(one, two)
    );
}

/// A row of [`listed`].
fn row(key: &str, held: u64, used: u64) -> (String, u64, u64) {
    (key.to_owned(), held, used)
}

/// Runs `node-agent keys`, and checks that it succeeds with this output.
#[track_caller]
fn assert_keys_command(running: &RunningNode, arguments: &[&str], expected: &str) {
    let done = running.cli(&[&["keys"], arguments].concat());
    assert_eq!(done, (Some(0), format!("{expected}\n"), String::new()));
}

/// Changes the key step by step, and then by one command.
fn change_key_under_traffic(second: Gossip) {
    let cluster = cluster(second);
    let [one, two] = &cluster;
    let before = peer(one);
    let first = peer(one).psk;
    assert!(first.is_some());
    let file = one.node.root.join("new.key");
    fs::write(&file, NEW.1).expect("a key");
    let file = file.to_str().expect("a path");

    let ((new, last), sent, back) = with_traffic(&one.node, &two.node, || {
        wait_until("records with the old key", SETTLE_TIMEOUT, || listed(one) == [row(OLD.0, 2, 2)]);
        assert_keys_command(
            one,
            &["install", "--file", file],
            "key 45e4cf33 is on 2 of 2 nodes; 'node-agent keys use 45e4cf33' makes them use it",
        );
        wait_until("the new key on both", SETTLE_TIMEOUT, || listed(two) == [row(OLD.0, 2, 2), row(NEW.0, 2, 0)]);
        assert_eq!(peer(one).psk, first);

        // The command works on any node.
        assert_keys_command(
            two,
            &["use", NEW.0],
            "key 45e4cf33 is in use on 2 of 2 nodes; 'node-agent keys remove d5b1e8e8' removes the old one",
        );
        let new = await_new_psk(&cluster, &first);
        wait_until("the new key in use", SETTLE_TIMEOUT, || listed(one) == [row(NEW.0, 2, 2), row(OLD.0, 2, 0)]);
        assert_keys_command(one, &["remove", OLD.1], "key d5b1e8e8 is gone from 2 of 2 nodes");
        wait_until("the old key gone", SETTLE_TIMEOUT, || listed(two) == [row(NEW.0, 2, 2)]);
        assert_eq!(await_new_psk(&cluster, &first), new);

        let (code, out, err) = one.cli(&["keys", "rotate"]);
        let key = out.split(' ').nth(1).expect("a key");
        let expected = format!(
            "key {key} is on 2 of 2 nodes\nkey {key} is in use on 2 of 2 nodes\nkey 45e4cf33 is gone from 2 of 2 nodes\n\
             a new node needs the new key: 'node-agent invite' prints its configuration\n"
        );
        assert_eq!((code, &out), (Some(0), &expected), "{err}");
        wait_until("one key", SETTLE_TIMEOUT, || listed(two) == [row(key, 2, 2)]);
        (new.clone(), await_new_psk(&cluster, &new))
    });

    assert!(sent > 10, "{sent} packets");
    assert_eq!(back, sent, "packets were lost");
    let after = peer(one);
    assert_eq!(after.handshake, before.handshake, "there was another handshake");
    assert!(after.rx > before.rx, "the peer was recreated: {before:?} {after:?}");
    assert!(after.tx > before.tx, "the peer was recreated: {before:?} {after:?}");
    assert_ne!(first, new);
    assert_ne!(new, last);
    assert_ne!(first, last);

    // A new session uses the newest key.
    let again = PeerSpec { psk: last.clone(), ..two.node.peer("192.0.2.2:51820") };
    let anew = [Operation::Remove(two.node.key), Operation::Add(again)];
    one.node.with_device(async |device| device.apply(&anew).await.expect("made anew"));
    wait_until("another session", SETTLE_TIMEOUT, || one.node.reaches(&two.node));
    assert_ne!(peer(one).handshake, None);
    assert_eq!(peer(one).psk, last.clone());
    assert_eq!(peer(two).psk, last);

    let keyring = |running: &RunningNode| running.node.root.join("var/lib/cluster-os/keyring");
    let text = kit::read(keyring(one)).expect("a keyring");
    assert_eq!(kit::read(keyring(two)).expect("a keyring"), text);
    let secret = text.split('"').nth(1).expect("a key");
    for running in &cluster {
        assert_eq!(fs::metadata(keyring(running)).expect("a keyring").permissions().mode() & 0o777, 0o600);
        for log in ["gossip.log", "agent.log", "log", "run/cluster-os/peers.json", "run/cluster-os/serf.json"] {
            let text = kit::read(running.node.root.join(log)).expect("a file");
            assert!([OLD.1, NEW.1, secret].iter().all(|key| !text.contains(key)), "a key is in {log}");
        }
    }
}

/// Tags: host, guest
#[test]
fn the_clusters_key_changes_and_nothing_is_lost() {
    need!(no_wireguard());
    change_key_under_traffic(Gossip::Ours);
}

/// Tags: host
#[test]
fn the_clusters_key_changes_beside_serf() {
    need!(no_wireguard().or_else(no_serf));
    change_key_under_traffic(Gossip::Serf);
}

/// Tags: host
#[test]
fn a_key_change_that_would_lock_a_node_out_is_refused() {
    need!(no_wireguard());
    let cluster = cluster(Gossip::Ours);
    let [one, two] = &cluster;
    let run_keys = |arguments: &[&str]| {
        let (code, out, err) = one.cli(&[&["keys"], arguments].concat());
        (code, (out + &err).replace(&two.node.interface, "node2").replace(&one.node.interface, "node1"))
    };
    let text = kit::read(one.node.root.join("var/lib/cluster-os/keyring")).expect("a keyring");
    wait_until("records with the key", EVENTUALLY, || listed(one) == [row(OLD.0, 2, 2)]);

    let refused = |cause: &str| (Some(1), format!("node-agent: error: unable to {cause} (nothing was changed)\n"));
    assert_eq!(
        run_keys(&["use", NEW.1]),
        refused(
            "use key 45e4cf33: 0 of 2 nodes hold it; 'node-agent keys install 45e4cf33' first: nodes without it would be lost"
        )
    );
    assert_eq!(
        run_keys(&["install", NEW.0]),
        refused("install key 45e4cf33: no node holds it; 'node-agent keys list' shows those that are there")
    );
    let (code, text_of_remove) = run_keys(&["remove", OLD.0]);
    assert_eq!(code, Some(1));
    assert!(text_of_remove.contains("use it; run 'node-agent keys use' with another key first"), "{text_of_remove}");

    // The gossip of a node hangs.
    two.gossip.signal(libc::SIGSTOP);
    await_failure(one, two);
    let (code, list) = run_keys(&["list"]);
    assert_eq!(code, Some(0));
    assert_eq!(
        list.as_str(),
        "KEY       HELD BY         USED BY\nd5b1e8e8  1 of 1          1\nnode2 does not answer gossip: what is held there is not known\n"
    );
    assert_eq!(kit::read(one.node.root.join("var/lib/cluster-os/keyring")).expect("a keyring"), text);

    two.gossip.signal(libc::SIGCONT);
}

#[test]
fn a_key_that_a_node_could_not_store_is_not_used() {
    need!(no_wireguard());
    let [one, two] = &cluster(Gossip::Ours);
    wait_until("records with the key", EVENTUALLY, || listed(one) == [row(OLD.0, 2, 2)]);
    // The new keyring file cannot be created, as on a full disk.
    let draft = two.node.root.join("var/lib/cluster-os/keyring.new");
    fs::create_dir_all(draft.join("full")).expect("a directory");
    let run_keys = |arguments: &[&str]| {
        let (code, out, err) = one.cli(&[&["keys"], arguments].concat());
        (code, (out + &err).replace(&two.node.interface, "node2"))
    };
    let (code, text) = run_keys(&["install", NEW.1]);
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains("(node2: Failed to write keyring file: "), "{text}");
    assert_eq!(listed(one), [row(OLD.0, 2, 2), row(NEW.0, 1, 0)]);
    for arguments in [["use", NEW.0], ["use", NEW.1]] {
        let refused = "node-agent: error: unable to use key 45e4cf33: node2 does not hold it; 'node-agent keys install 45e4cf33' \
                       first: nodes without it would be lost (nothing was changed)\n";
        assert_eq!(run_keys(&arguments), (Some(1), refused.to_owned()));
    }

    fs::remove_dir_all(&draft).expect("free space");
    assert_eq!(run_keys(&["install", NEW.1]).0, Some(0));
    // The command waits for the records of the nodes, so it succeeds at once.
    assert_eq!(run_keys(&["use", NEW.0]).0, Some(0));
    wait_until("the new key in use", SETTLE_TIMEOUT, || listed(two).contains(&row(NEW.0, 2, 2)));
}

#[test]
fn an_unknown_member_gets_no_key() {
    need!(no_wireguard());
    let [one, two] = &cluster(Gossip::Ours);
    wait_until("records with the key", EVENTUALLY, || listed(one) == [row(OLD.0, 2, 2)]);
    // This member has the cluster's key but runs no node-agent.
    let file = two.node.root.join("printer.json");
    let settings = json!({
        "node_name": "printer",
        "bind": "192.0.2.2:7947",
        "rpc_addr": "127.0.0.1:7374",
        "encrypt_key": OLD.1,
        "retry_join": ["192.0.2.1:7946"],
    });
    fs::write(&file, settings.to_string()).expect("its settings");
    let mut command = gossipd(&file);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let _printer = Process(two.node.namespace.enter(|| command.spawn().expect("a process")));
    wait_until("a member without a record", EVENTUALLY, || one.cli(&["peers"]).1.contains("\nprinter "));

    for arguments in [&["keys", "rotate"][..], &["keys", "install", NEW.1], &["keys", "use", OLD.0]] {
        let (code, out, err) = one.cli(arguments);
        assert_eq!((code, out.as_str()), (Some(1), ""), "{err}");
        assert!(err.contains(": printer has no valid record"), "{err}");
        assert!(err.contains("nothing was changed"), "{err}");
    }
    let (code, out, err) = one.cli(&["keys", "rotate", "--serf-agent", "printer"]);
    assert_eq!((code, out.matches(" 3 of 3 nodes\n").count()), (Some(0), 3), "{out}{err}");
}

#[test]
fn a_rotation_that_a_node_sleeps_through_ends_by_itself_and_loses_nothing() {
    need!(no_wireguard());

    let [one, two] = &cluster(Gossip::Ours);
    let keyring =
        |running: &RunningNode| kit::read(running.node.root.join("var/lib/cluster-os/keyring")).expect("a keyring");
    let before = peer(one);

    let ((), sent, back) = with_traffic(&one.node, &two.node, || {
        two.gossip.signal(libc::SIGSTOP);
        let mut command = one.node.command(&["keys", "rotate", "--force"]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut command = Process(one.node.namespace.enter(|| command.spawn().expect("a process")));
        wait_until("the first node has changed", EVENTUALLY, || keyring(one) != keyring(two));
        command.end();
        await_failure(one, two);
        two.gossip.signal(libc::SIGCONT);
        wait_until("one key and one preshared key", SETTLE_TIMEOUT, || {
            keyring(one) == keyring(two) && peer(one).psk == peer(two).psk && peer(one).psk != before.psk
        });
    });

    assert!(sent > 40, "{sent} packets");
    assert_eq!(back, sent, "packets were lost");
    assert_eq!(peer(one).handshake, before.handshake, "there was another handshake");
}
