//! Tests that a damaged or repeated state of one node harms no other node.

use std::fs;
use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::cluster::Cluster;
use crate::namespaces::{Node, no_wireguard};
use crate::running_node::Process;
use crate::slow_disk::no_strace;
use kit::need;
use kit::{EVENTUALLY, wait_until};

/// Powers a node off, and edits its `membership.json`.
#[track_caller]
fn damage(cluster: &mut Cluster, number: u8, edit: impl Fn(&str) -> String) -> Node {
    let path = cluster.path(number, "membership.json");
    let node = cluster.power_off(number);
    let text = kit::read(&path).expect("the file");
    assert_ne!(edit(&text), text);
    fs::write(path, edit(&text)).expect("the file");
    node
}

/// Changes one bit in the time of each barrier, the statement that an expulsion or a rotation signs.
fn change_barriers(text: &str) -> String {
    text.replace("\"at_ms\":1", "\"at_ms\":3")
}

#[test]
fn a_node_with_a_damaged_file_decides_nothing_until_a_peer_has_supplied_the_rest() {
    need!(no_wireguard());
    let mut cluster = Cluster::new(3);
    cluster.run(1, &["keys", "rotate"]);
    let key = cluster.converge(&[1, 2, 3], &[]);

    let name = format!("\"name\":\"{}\"", cluster.name(1));
    let node = damage(&mut cluster, 2, |text| change_barriers(text).replace(&name, "\"name\":\"other\""));
    cluster.cut(&[2]);
    cluster.power_on(2, node);

    cluster.await_status(2, "wrong      membership.json was damaged");
    cluster[2].restart_agent();
    cluster.await_status(2, "wrong      membership.json was damaged");
    kit::assert_contains(cluster.refused(2, &["invite"]), "was damaged");
    assert!(cluster.path(2, "membership.damaged").exists());

    cluster.heal();
    assert_eq!(cluster.converge(&[1, 2, 3], &[]), key);
    cluster.await_status(2, "membership.json was damaged, and is set aside");
    cluster.expel(2, 3);
    cluster.converge(&[1, 2], &[3]);
}

#[test]
fn an_expulsion_holds_if_its_statement_is_damaged_on_all_nodes() {
    need!(no_wireguard());
    let mut cluster = Cluster::new(3);
    cluster.expel(1, 3);
    cluster.converge(&[1, 2], &[3]);

    // Both nodes are off and damaged before either starts again.
    let damaged = [1, 2].map(|number| (number, damage(&mut cluster, number, change_barriers)));
    for (number, node) in damaged {
        cluster.power_on(number, node);
    }
    cluster.converge(&[1, 2], &[3]);
    cluster.run(2, &["keys", "rotate"]);
    cluster.converge(&[1, 2], &[3]);
}

/// A key that the agent derived from its memory would repeat after a virtual machine is reverted to a snapshot.
#[test]
fn a_new_key_comes_from_the_kernel_when_it_is_needed() {
    need!(no_wireguard().or_else(no_strace));

    let cluster = Cluster::new(1);
    let pid = cluster[1].agent.0.id().to_string();
    let trace = cluster[1].node.root.join("trace");

    let mut strace = Command::new("strace");
    // A statically linked program reads /dev/urandom.
    strace.args(["-qq", "-xx", "-e", "trace=getrandom,read,accept4", "-p", &pid, "-o"]).arg(&trace);
    let _strace = Process(strace.spawn().expect("strace"));
    let has = |text: &str| kit::read(&trace).is_ok_and(|calls| calls.contains(text));
    wait_until("strace is attached", EVENTUALLY, || cluster[1].cli(&["invite"]).0.is_some() && has("accept4"));

    cluster.run(1, &["keys", "rotate"]);
    let key = STANDARD.decode(&cluster.keyring(1)[0]).expect("a key");
    let key: String = key.iter().map(|byte| format!("\\x{byte:02x}")).collect();
    wait_until("the kernel has returned the key", EVENTUALLY, || has(&key));
}

#[test]
fn a_damaged_address_file_is_set_aside_and_shown() {
    need!(no_wireguard());
    let mut cluster = Cluster::new(1);
    let file = cluster.path(1, "address.json");
    let node = cluster.power_off(1);
    fs::write(&file, "{bad").expect("a file");

    cluster.power_on(1, node);
    cluster.await_status(1, "address.json was damaged, and is set aside");
    assert_eq!(kit::read(file.with_extension("damaged")).expect("the copy"), "{bad");
}
