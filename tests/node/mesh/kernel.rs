//! Tests that need the kernel's WireGuard.
//!
//! Tags: guest

use std::net::UdpSocket;
use std::process::Command;
use std::time::{Duration, Instant};

use clusteros_init::mesh::Identity;
use clusteros_init::network::wg::Links;
use zeroize::Zeroizing;

use crate::namespaces::{Node, block_on, no_kernel_wireguard, no_own_machine, now};
use crate::repair;
use crate::running_node::SETTLE_TIMEOUT;
use crate::tunnels::{many, pair};
use kit::need;
use kit::{EVENTUALLY, wait_until};

#[test]
fn running_it_again_changes_nothing() {
    need!(no_kernel_wireguard());

    let one = Node::new();
    let two = Node::new();
    one.namespace.wire(&two.namespace);

    for node in [&one, &two] {
        let (mut agent, _) = node.up();
        assert!(agent.await_exit().success(), "{}", agent.log());
    }

    one.reconcile(&[two.peer("192.0.2.2:51820")]);
    two.reconcile(&[one.peer("192.0.2.1:51820")]);
    assert!(one.reaches(&two));

    let before = one.dump();
    let index = one.index();
    let again = one.run(&["wg0"]);
    assert!(again.status.success(), "{}", String::from_utf8_lossy(&again.stderr));
    assert_eq!(one.index(), index);
    assert!(one.reaches(&two));
    assert_eq!(one.dump().peers[0].handshake, before.peers[0].handshake, "a new session");

    for node in [&one, &two] {
        assert!(node.run(&["wg0", "--down"]).status.success());
        assert_eq!(node.index(), None);
    }
}

#[test]
fn a_foreign_link_is_left_alone() {
    need!(no_kernel_wireguard());

    let node = Node::new();
    node.up_as(&node.stranger()).expect("a foreign link");
    let theirs = node.dump();

    for arguments in [["wg0"].as_slice(), &["wg0", "--down"]] {
        let output = node.run(arguments);
        let text = String::from_utf8_lossy_owned(output.stderr);
        assert_eq!(output.status.code(), Some(78), "{text}");
        assert!(text.contains("is there already and is not ours (wireguard, alias clusteros:a stranger)"), "{text}");
    }

    assert_eq!(node.dump(), theirs);
}

/// The kernel clamps a private key, so a comparison with the unclamped one would always show a difference.
#[test]
fn setting_the_clamped_private_key_again_keeps_the_session() {
    need!(no_kernel_wireguard());

    let (one, two, _agents, _) = pair();
    assert!(one.reaches(&two));

    let handshake = || one.dump().peers[0].handshake.expect("a handshake").secs();
    let before = handshake();

    let text = kit::read(one.root.join("var/lib/cluster-os/identity.json")).expect("an identity");
    let mut key: Zeroizing<[u8; 32]> = Identity::parse(&text).expect("an identity").wireguard_secret();
    // Clamps the key, as X25519 demands.
    key[0] &= 0b1111_1000;
    key[31] = key[31] & 0b0111_1111 | 0b0100_0000;
    wait_until("a later second", EVENTUALLY, || now() > before);

    let send = |key: &Zeroizing<[u8; 32]>| {
        one.with_device(async |device| device.configure(Some(key), None).await.expect("taken"));
        assert_eq!(one.dump().public_key, Some(one.key));
        assert!(one.reaches(&two));
    };

    send(&key);
    assert_eq!(handshake(), before, "a new session");

    // The same key, unclamped, does end the session.
    key[0] |= 0b0000_0111;
    send(&key);
    let latest = handshake();
    assert!(
        latest > before,
        "the unclamped key has kept the session, so clamping is not needed: {before}, then {latest}"
    );
}

#[test]
fn a_change_to_a_port_in_use_fails_and_keeps_the_old_port() {
    need!(no_kernel_wireguard());
    let node = Node::new();
    let (_agent, _) = node.up();
    let _taken = node.namespace.enter(|| UdpSocket::bind("0.0.0.0:51999")).expect("the port");
    let error = node.with_device(async |device| device.configure(None, Some(51999)).await.expect_err("taken"));
    let message = "UDP port 51999 is taken by another program; stop it, or choose another port with WIREGUARD_PORT";
    assert_eq!(error.to_string().as_str(), message);
    assert_eq!(node.dump().port, 51820);
}

/// To delete an interface, the kernel needs about 12 ms for each peer that it still has.
#[test]
fn taking_a_link_down_costs_less_than_deleting_it() {
    need!(no_kernel_wireguard());
    const DELETED_PEERS: u32 = 100;

    let time_removal = |peers: u32, remove: &dyn Fn(&Node)| {
        let node = Node::new();
        let (_agent, _) = node.up();
        assert_eq!(node.reconcile(&many(peers)).len(), peers as usize);

        let started = Instant::now();
        remove(&node);
        let took = started.elapsed();
        assert_eq!(node.index(), None);
        took
    };

    let deleted = time_removal(DELETED_PEERS, &|node| {
        node.namespace.enter(|| {
            block_on(async {
                let links = Links::open().expect("rtnetlink");
                let link = links.find(&node.interface).await.expect("links").expect("it");
                links.delete(link.index).await.expect("deleted");
            });
        });
    });

    let time_down = |peers| {
        time_removal(peers, &|node| {
            let down = node.run(&["wg0", "--down"]);
            assert!(down.status.success(), "{}", String::from_utf8_lossy(&down.stderr));
        })
    };

    // A debug build starts slowly: in an emulated machine it takes seconds. The run without peers measures that time,
    // and the check subtracts it.
    let start = time_down(0);
    let whole = time_down(1000);
    eprintln!(
        "{DELETED_PEERS} peers deleted with their link: {deleted:?}; 1000 cleared before it: {whole:?}, {start:?} of it without any"
    );

    // Taking the link down must be six times as fast, per peer, as deleting it.
    let limit = deleted * (1000 / DELETED_PEERS) / 6;
    assert!(
        whole.saturating_sub(start) < limit.max(Duration::from_secs(1)),
        "1000 peers took {whole:?}, {DELETED_PEERS} {deleted:?}"
    );
}

/// The kernel's module, which a test removes for a while.
struct Module;

impl Module {
    /// Unloads the module, and prevents the kernel from loading it again.
    #[track_caller]
    fn remove() -> Module {
        // Without this the kernel loads the module again when an interface is created.
        std::fs::write("/proc/sys/kernel/modprobe", "/bin/false").expect("a sysctl");
        wait_until("the module is unloaded", EVENTUALLY, || modprobe(&["-r", "wireguard"]));
        Module
    }
}

impl Drop for Module {
    fn drop(&mut self) {
        assert!(modprobe(&["wireguard"]));
        std::fs::write("/proc/sys/kernel/modprobe", "/sbin/modprobe").expect("a sysctl");
    }
}

/// Runs `modprobe` with these arguments, and returns whether it succeeded.
fn modprobe(arguments: &[&str]) -> bool {
    Command::new("modprobe").args(arguments).status().is_ok_and(|status| status.success())
}

#[test]
fn a_kernel_that_learns_wireguard_takes_over_when_the_unit_restarts() {
    need!(no_kernel_wireguard().or_else(no_own_machine));

    let module = Module::remove();
    let (one, two) = repair::pair();
    let status_contains = |text: &str| one.cli(&["status"]).1.contains(text);

    assert!(
        status_contains("in USERSPACE: this kernel has no WireGuard, so it is slower"),
        "{}",
        one.cli(&["status"]).1
    );

    drop(module);
    assert!(status_contains("in USERSPACE"));

    // The same as `initctl restart wg0`.
    assert!(one.node.run(&["wg0", "--down"]).status.success());
    let (_agent, notification) = one.node.up();
    assert_eq!(notification, "READY=1\nSTATUS=kernel WireGuard");
    wait_until("its peer is back", SETTLE_TIMEOUT, || !one.node.dump().peers.is_empty());
    wait_until("connectivity", SETTLE_TIMEOUT, || repair::is_connected(&one, &two));
    assert!(status_contains(", in the kernel, MTU 1420"), "{}", one.cli(&["status"]).1);
}
