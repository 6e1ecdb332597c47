//! Tests a node whose every fsync takes a minute.

use std::process::Command;
use std::time::{Duration, Instant};

use crate::cluster::Cluster;
use crate::namespaces::{Node, no_wireguard};
use crate::running_node::{Gossip, Process, RunningNode};
use kit::{EVENTUALLY, need, wait_until};

/// Half of one fsync: what happens within this time has not waited for the disk.
const WITHOUT_DISK: Duration = Duration::from_secs(30);

pub fn no_strace() -> Option<String> {
    Command::new("strace").arg("-V").output().err().map(|_| "no strace".to_owned())
}

/// Delays each fsync of a process, until the result is dropped.
fn slow_down(process: &Process) -> Process {
    let pid = process.0.id().to_string();
    let mut strace = Command::new("strace");
    strace.args([
        "-f",
        "-qq",
        "-o",
        "/dev/null",
        "-e",
        "trace=fsync",
        "-e",
        "inject=fsync:delay_enter=60s",
        "-p",
        &pid,
    ]);
    let strace = Process(strace.spawn().expect("strace"));

    let is_traced = |task: std::fs::DirEntry| {
        !kit::read(task.path().join("status")).is_ok_and(|status| status.contains("TracerPid:\t0\n"))
    };
    wait_until("strace is attached", EVENTUALLY, || {
        std::fs::read_dir(format!("/proc/{pid}/task")).expect("it runs").flatten().all(is_traced)
    });
    strace
}

fn has_peer(running: &RunningNode, other: &RunningNode) -> bool {
    running.node.dump().peers.iter().any(|peer| peer.key == other.node.key)
}

#[test]
fn tunnels_close_and_open_while_the_disk_hangs_and_the_status_names_it() {
    need!(no_wireguard().or_else(no_strace));
    let mut cluster = Cluster::new(3);
    let old_keyring = cluster.keyring(2);
    let slow_disk = [slow_down(&cluster[2].agent), slow_down(&cluster[2].gossip)];

    let began = Instant::now();
    let new = cluster.add(Node::new(), Gossip::Ours);
    cluster.join(new, 1);
    wait_until("the new node has a tunnel", WITHOUT_DISK, || has_peer(&cluster[2], &cluster[new]));
    eprintln!("a new node after {:?}", began.elapsed());
    cluster.converge(&[1, 3, new], &[]);

    let began = Instant::now();
    let mut expel = cluster.spawn(1, &["expel", cluster.name(3)]);
    wait_until("the expelled node has none", WITHOUT_DISK, || !has_peer(&cluster[2], &cluster[3]));
    eprintln!("no expelled node after {:?}", began.elapsed());

    // The answer needs the new key, which the disk does not have.
    cluster.converge(&[1, new], &[3]);
    wait_until("another node shows the slow disk", EVENTUALLY, || cluster[1].cli(&["nodes"]).1.contains(" is slow"));
    assert_eq!(cluster.keyring(2), old_keyring);
    let has_succeeded = expel.0.try_wait().expect("its status").is_some_and(|status| status.success());
    assert!(!has_succeeded, "expel has promised a key that is not stored");

    drop(slow_disk);
    let key = cluster.converge(&[1, 2, new], &[3]);
    kit::assert_contains(kit::read(cluster.path(2, "membership.json")).expect("its state"), &key);
}

#[test]
fn a_slow_disk_of_gossip_alone_delays_no_change_of_the_key() {
    need!(no_wireguard().or_else(no_strace));
    let cluster = Cluster::new(2);
    let old_keyring = cluster.keyring(2);
    let slow_disk = slow_down(&cluster[2].gossip);

    let _rotation = cluster.spawn(1, &["keys", "rotate"]);
    for number in [1, 2] {
        wait_until("it uses the new key", WITHOUT_DISK, || {
            cluster[number].log().contains("the key of the cluster is ")
        });
    }
    wait_until("its commands use that key", WITHOUT_DISK, || {
        let nodes = cluster[2].cli(&["nodes"]).1;
        nodes.contains(cluster.name(1)) && !nodes.contains("did not answer")
    });
    assert_eq!(cluster.keyring(2), old_keyring);

    drop(slow_disk);
    cluster.converge(&[1, 2], &[]);
}
