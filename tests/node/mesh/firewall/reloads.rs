//! Tests that the rules stay applied while the agent loads them again.

use std::net::UdpSocket;
use std::thread;
use std::time::Duration;

use super::{DELIVERY_TIMEOUT, NEIGHBOUR, NODE, arrives, at, no_firewall, sh, start_node, tables};
use crate::namespaces::receive;
use crate::running_node::{Process, RunningNode, SETTLE_TIMEOUT};
use kit::need;
use kit::{EVENTUALLY, SOON, wait_until, within};

const RELOADS: usize = 10;
/// How long the agent runs between two checks of its tables. The steps grow, because the host may be slow.
const FIRST_STEP: Duration = Duration::from_millis(2);

#[test]
fn a_neighbour_cannot_slip_through_a_reload() {
    need!(no_firewall());

    let (running, neighbour) = start_node("firewall: {allow: [22]}\n");
    let host = &running.node.namespace;
    let sink = host.bind(|| UdpSocket::bind(at("0.0.0.0", 9)));
    sink.set_read_timeout(Some(DELIVERY_TIMEOUT)).expect("a timeout");
    let source = neighbour.enter(|| UdpSocket::bind(at(NEIGHBOUR, 0))).expect("a source");
    let target = at(NODE, 9);

    // Of the chains with the same priority, the newest runs first. If a reload created our chain again, this slow chain
    // would run between the new and the old one, and widen the race. It stands in for kube-proxy.
    let slow = format!(
        "add table ip slow; delete table ip slow; \
         table ip slow {{ chain ports {{ {} }}; chain input {{ type filter hook input priority 0; {} }}; }}",
        "udp dport 1 drop; ".repeat(100),
        "jump ports; ".repeat(100)
    );

    let handles = || sh(host, "nft -a list table inet clusteros | grep -E '^table|chain'");
    let before = handles();

    thread::scope(|scope| {
        let reloads = scope.spawn(|| {
            for _ in 0..RELOADS {
                // This deletion opens no port, and has the agent load all tables.
                sh(host, &format!("nft '{slow}; delete table arp clusteros'"));
                wait_until("a reload", SOON, || sh(host, "nft list tables").contains("arp clusteros"));
            }
        });
        while !reloads.is_finished() {
            source.send_to(b"hello", target).expect("sent");
        }
    });

    let mut arrived = 0;
    while receive(|| sink.recv(&mut [0; 8])).is_ok() {
        arrived += 1;
    }
    assert_eq!(arrived, 0, "datagrams have arrived in {RELOADS} reloads");
    // A datagram slips through only on a host with two free CPUs. The cause, chains that are created again, shows on
    // any host.
    assert_eq!(handles(), before, "the chains were created again");
    assert!(arrives(&neighbour, at(NODE, 22), host));
}

/// Makes the agent load its tables, and lets it run in short steps. Leaves it stopped after it has loaded the `inet`
/// table, and before the `arp` table.
#[track_caller]
fn stop_in_a_load(running: &RunningNode) {
    let host = &running.node.namespace;
    let mut step = FIRST_STEP;
    wait_until("the agent is in a load", SETTLE_TIMEOUT, || {
        running.agent.signal(libc::SIGCONT);
        thread::sleep(step);
        step += step / 4;
        running.agent.signal(libc::SIGSTOP);
        let listed = sh(host, "nft list tables");
        if listed.contains("arp clusteros\n") {
            // Both tables are loaded already, so the next attempt starts a new load.
            sh(host, "nft flush ruleset");
            step = FIRST_STEP;
            return false;
        }
        listed.contains("inet clusteros\n")
    });
}

#[test]
fn during_a_load_a_restart_keeps_the_tables_and_a_stop_removes_them() {
    need!(no_firewall());

    // Each interface is a rule in both tables, so their loads take a while.
    let trusted = Vec::from_iter((0..300).map(|number| format!("vm{number}"))).join(", ");

    for (reason, are_kept) in [("restart", true), ("stop", false)] {
        let (running, _neighbour) = start_node(&format!("firewall: {{trust: [{trusted}]}}\n"));
        let node = &running.node;
        stop_in_a_load(&running);
        let spawn_down = || node.command(&["wg0", "--down"]).env("CLUSTEROS_STOP", reason).spawn();
        let mut down = Process(node.namespace.enter(spawn_down).expect("wg0"));

        wait_until("the interface is gone", EVENTUALLY, || node.index().is_none());
        running.agent.signal(libc::SIGCONT);
        assert!(down.0.wait().expect("its status").success());
        wait_until("the agent sees no interface", SOON, || running.log().contains("there is no WireGuard link"));

        let status = || kit::read(node.root.join("run/cluster-os/firewall.json")).expect("the status");
        let exist = || [!tables(&node.namespace).is_empty(), status().contains(r#""mesh": "closed""#)];
        let was_ever_wrong = within(DELIVERY_TIMEOUT, || exist() != [are_kept; 2]);
        assert!(!was_ever_wrong, "{reason}: tables and status: {:?}", exist());
    }
}
