//! Tests hosts whose clock is behind. The agent sets it forward to the time saved on disk. If that file is missing, the
//! other nodes must still accept the host's packets. Also tests that the status shows a clock that differs.
//!
//! Tags: guest

use std::fs;
use std::net::UdpSocket;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clusteros_init::cluster::clocks::{self, Reading, Source};
use clusteros_init::mesh::peers::{ObservedPeer, Operation, PeerSpec};
use nix::sys::time::TimeSpec;
use nix::time::{ClockId, clock_settime};

use crate::internet::nft;
use crate::namespaces::{Node, no_kernel_wireguard, no_own_machine, no_wireguard, now};
use crate::repair::pair;
use crate::running_node::RunningNode;
use kit::need;
use kit::{EVENTUALLY, SOON, wait_until, within};

const DAY: u64 = 86_400;

/// The file in which the node saves the time.
fn clock_file(node: &Node) -> std::path::PathBuf {
    node.root.join("var/lib/cluster-os/clock")
}

/// Sets the machine's clock, and restores it when dropped.
struct Clock {
    /// When the test began.
    began: Instant,
    /// The real time when the test began, in seconds since 1970.
    at: u64,
}

impl Clock {
    fn new() -> Clock {
        Clock { began: Instant::now(), at: now() }
    }

    /// Sets the clock this many seconds ahead of the real time.
    fn set(&self, ahead: u64) {
        let to = self.at + self.began.elapsed().as_secs() + ahead;
        clock_settime(ClockId::CLOCK_REALTIME, TimeSpec::new(to.cast_signed(), 0)).expect("the right to set the clock");
    }
}

impl Drop for Clock {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Makes `node` initiate a handshake with `other`. WireGuard stores the peer's timestamp only on the responder's side.
#[track_caller]
fn initiate_session(node: &Node, other: &Node) {
    let ObservedPeer { key, endpoint, allowed, keepalive, psk, .. } = node.dump().peers.remove(0);
    let before = other.dump().peers[0].handshake.expect("a session").secs();
    wait_until("a later second", EVENTUALLY, || now() > before);
    let spec = PeerSpec { key, endpoint, allowed, keepalive, psk };
    let anew = [Operation::Remove(key), Operation::Add(spec)];
    node.with_device(async |device| device.apply(&anew).await.expect("changed"));
    wait_until("another session", SOON, || other.dump().peers[0].handshake.is_some_and(|at| at.secs() > before));
}

/// Kills all programs of the node, and deletes the saved time.
fn kill_and_delete_clock_file(two: RunningNode) -> Node {
    let node = two.end();
    fs::remove_file(clock_file(&node)).expect("the time that was kept");
    node
}

/// The kernel refuses a handshake with an older timestamp than the last one of the same key.
#[test]
fn a_node_whose_clock_is_a_day_back_is_connected_within_ten_seconds() {
    need!(no_kernel_wireguard().or_else(no_own_machine));
    let clock = Clock::new();
    clock.set(DAY);
    let (one, two) = pair();
    initiate_session(&two.node, &one.node);

    let text = kit::read(clock_file(&two.node)).expect("the time is kept");
    let saved_time: u64 = text.trim().parse().expect("seconds");
    assert!(now() - saved_time < 600, "{text}");
    let recreations = || one.log().matches("is recreated: it was dead, or its host has rebooted").count();

    // The clock of the whole machine is a day behind, and the boot id is unchanged.
    let node = kill_and_delete_clock_file(two);
    clock.set(0);
    // After 15 s without an answer the peer would begin a handshake itself. The rule drops those initiations, whose
    // first byte is 1.
    let chain = "chain in { type filter hook input priority 0; udp dport 51820 @th,64,8 1 drop; }";
    nft(&node.namespace, &format!("table ip own {{ {chain}; }}"));
    let two = RunningNode::start(node, "192.0.2.2");
    wait_until("it knows its peer", EVENTUALLY, || !two.node.dump().peers.is_empty());
    assert!(!two.node.reaches(&one.node), "the peer has accepted a handshake with an older timestamp");
    assert_eq!(recreations(), 0);
    assert_eq!(two.node.dump().peers[0].handshake, None);

    // A new boot id simulates a reboot.
    let mut node = kill_and_delete_clock_file(two);
    nft(&node.namespace, "delete table ip own");
    node.boot_id = Some("0badcafe-0000-4000-8000-000000000000\n");
    let two = RunningNode::start(node, "192.0.2.2");
    let began = Instant::now();
    // The kernel refuses a packet with ENOKEY until the agent has added the peer.
    wait_until("it knows its peer", EVENTUALLY, || !two.node.dump().peers.is_empty());
    assert!(two.node.reaches(&one.node), "{:?} {:?}", two.node.dump(), one.node.dump());
    eprintln!("connected {:?} after it was up", began.elapsed());
    assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
    assert!(one.node.reaches(&two.node));
    wait_until("the peer says so", SOON, || recreations() > 0);
    assert_eq!(recreations(), 1, "{}", one.log());

    // With the saved time back on the disk, the next start sets the clock forward.
    fs::write(clock_file(&two.node), text).expect("the time");
    let node = two.end();
    let log = node.up().0.log();
    assert!(now() >= saved_time, "{} {saved_time}", now());
    let message = "node-agent: info: the clock was behind: it is set forward from ";
    assert!(log.starts_with(message), "{log}");
    assert!(log.contains(", when this node was up last\n"), "{log}");
}

/// The clock of a running node is set back so far that the saved time is behind, too.
#[test]
fn a_node_that_runs_while_its_clock_is_a_day_back_is_connected_within_ten_seconds() {
    need!(no_kernel_wireguard().or_else(no_own_machine));

    let clock = Clock::new();
    clock.set(DAY);
    let (one, two) = pair();

    initiate_session(&two.node, &one.node);
    clock.set(0);
    fs::remove_file(clock_file(&two.node)).expect("the time that was kept");

    // The same as `initctl restart wg0`.
    assert!(two.node.run(&["wg0", "--down"]).status.success());
    let _agent = two.node.up();
    let began = Instant::now();
    wait_until("its peer is back", EVENTUALLY, || !two.node.dump().peers.is_empty());
    assert!(two.node.reaches(&one.node), "{:?} {:?}", two.node.dump(), one.node.dump());

    eprintln!("connected {:?} after it was up", began.elapsed());
    assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
    assert_eq!(two.log().matches("info: the clock was set back").count(), 1, "{}", two.log());

    let saved_time = || kit::read(clock_file(&two.node)).ok()?.trim().parse::<u64>().ok();
    wait_until("the corrected time is saved", SOON, || saved_time().is_some_and(|saved| saved <= now()));
}

/// Tags: host
#[test]
fn a_rebooted_host_is_reached_with_user_space_wireguard_too() {
    need!(no_wireguard());
    let (one, two) = pair();
    let mut node = two.end();
    node.boot_id = Some("0badcafe-0000-4000-8000-000000000000\n");
    let two = RunningNode::start(node, "192.0.2.2");
    wait_until("it knows its peer", EVENTUALLY, || !two.node.dump().peers.is_empty());
    assert!(two.node.reaches(&one.node), "{}", one.log());
    assert!(one.node.reaches(&two.node), "{}", one.log());
    assert!(one.log().matches("is recreated: ").count() <= 1, "{}", one.log());
}

/// Tags: host
#[test]
fn an_invalid_saved_time_is_a_warning_and_a_container_never_sets_the_clock() {
    need!(no_wireguard());

    // Starts a container's node with this saved time, and returns its warning, if any.
    let warning_for_clock_file = |text: &str| {
        let node = Node::new();
        fs::write(clock_file(&node), text).expect("the time");
        let before = now();
        let (agent, _) = node.up_with(&[("container", "test")]);

        assert!(now() - before < 3600, "the clock was set from {before} to {}", now());
        assert!(node.run(&["wg0", "--down"]).status.success());
        let log = agent.log();
        let path = clock_file(&node).display().to_string();
        let warning =
            log.lines().find(|line| line.contains("warning: unable to ")).map(|line| line.replace(&path, "FILE"));
        warning.unwrap_or_default()
    };

    let unable = "node-agent: warning: unable to use the time in FILE: ";
    let left = "; it is ignored, and written again";
    assert_eq!(
        warning_for_clock_file("soon\n"),
        format!("{unable}it is damaged: not a number of seconds since 1970{left}")
    );

    let far = "4294967295 seconds since 1970 are more than ten years after this program was built";
    assert_eq!(warning_for_clock_file("4294967295\n"), format!("{unable}{far}{left}"));

    let behind = warning_for_clock_file(&format!("{}\n", now() + DAY));
    if clusteros_init::sys::clock::is_synchronized() {
        assert_eq!(behind, "", "a synchronized clock is left alone");
    } else {
        assert!(behind.starts_with("node-agent: warning: unable to set the clock forward from "), "{behind}");
        let suffix = ", when this node was up last: this is a container, and the clock is its host's; set it on the \
                      host, or other nodes may not hear this one at once";
        assert!(behind.ends_with(suffix), "{behind}");
    }

    assert_eq!(warning_for_clock_file(&format!("{}\n", now() - DAY)), "");
}

/// Tags: host
#[test]
fn a_restart_of_wg0_does_not_undo_a_correction_of_the_clock() {
    need!(no_wireguard());
    let mut running = RunningNode::start(Node::new(), "192.0.2.1");
    running.agent.end();
    fs::write(clock_file(&running.node), format!("{}\n", now() + DAY)).expect("the time before the correction");

    assert!(running.node.run(&["wg0", "--down"]).status.success());
    let log = running.node.up_with(&[("container", "test")]).0.log();

    assert!(!log.contains("clock"), "{log}");
}

/// Namespaces share the clock, so no node can have a different time. The test therefore binds the clock port of the
/// second node, and answers in its place.
///
/// Tags: host, guest
#[test]
fn a_peer_whose_clock_is_hours_ahead_is_a_warning_in_the_status() {
    need!(no_wireguard());
    let one = Node::new();
    let two = Node::new();
    one.namespace.wire(&two.namespace);

    let socket = two.namespace.enter(|| UdpSocket::bind(("0.0.0.0", clocks::PORT))).expect("the port");
    socket.set_read_timeout(Some(Duration::from_secs(1))).expect("a timeout");

    let one = RunningNode::start(one, "192.0.2.1");
    let two = RunningNode::start(two, "192.0.2.2");
    assert_eq!(two.cli(&["join", "192.0.2.1"]).0, Some(0));
    let is_healthy = || one.check_health_and_tunnels().is_ok() && two.check_health_and_tunnels().is_ok();
    wait_until("both are healthy", EVENTUALLY, is_healthy);

    let mut buffer = [0; 64];
    wait_until("the first node answers with the host's time", EVENTUALLY, || {
        let asking = two.node.namespace.enter(|| UdpSocket::bind((two.node.address, 0))).expect("a socket");
        asking.set_read_timeout(Some(Duration::from_secs(1))).expect("a timeout");
        let before = now();
        let sent = asking.send_to(&clocks::request([7; 8]), (one.node.address, clocks::PORT));
        let Ok(length) = sent.and_then(|_| asking.recv(&mut buffer)) else { return false };
        let Some((nonce, reading)) = clocks::parse_reply(&buffer[..length]) else { return false };
        nonce == [7; 8] && (before..=now()).contains(&(reading.unix_ms / 1000))
    });

    let is_done = AtomicBool::new(false);
    let is_shown = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let Ok((length, from)) = socket.recv_from(&mut buffer) else { continue };
                let ahead = Reading { unix_ms: (now() + 7200) * 1000, source: Source::Guess, is_established: false };
                drop(socket.send_to(&clocks::reply(&buffer[..length], ahead).unwrap_or_default(), from));
            }
        });
        let warning = " is 2 h ahead of that of this node; check the time server there\n";
        let is_shown = within(EVENTUALLY, || one.cli(&["status"]).1.contains(warning) && is_healthy());
        is_done.store(true, Ordering::Relaxed);
        is_shown
    });
    assert!(is_shown, "{:?}", one.cli(&["status"]));
    // Now the peer does not answer about its clock, like a node of an older version.
    for running in [&one, &two] {
        let (code, status, _) = running.cli(&["status"]);
        assert_eq!(code, Some(0), "{status}");
        assert!(!status.contains("the clock of"), "{status}");
    }
}
