//! Tests a start of the agent alone: beside a running one, and with a changed key. tests/node/remedies.sh has the
//! restarts of whole nodes under their supervisors.

use std::fs;

use serde_json::Value;

use crate::cluster::Cluster;
use crate::internet::no_nat;
use crate::namespaces::{Node, no_wireguard};
use crate::router::await_connected;
use crate::running_node::{Gossip, RunningNode};
use kit::{EVENTUALLY, need, wait_until};

const OTHER_KEY: &str = "HxwdHhscGRoXGBUWExQREg8QDQ4LDAkKBwgFBgMEAQI=";

#[test]
fn a_second_agent_touches_nothing() {
    need!(no_wireguard());
    let node = RunningNode::start(Node::new(), "192.0.2.1");
    let socket = || {
        let file = fs::metadata(node.node.root.join("run/cluster-os/agent.sock"));
        file.and_then(|file| file.modified()).ok()
    };
    wait_until("the socket", EVENTUALLY, || socket().is_some());
    let before = socket();

    let (code, _, error) = node.cli(&["start"]);
    assert_eq!(code, Some(1), "{error}");
    assert!(error.contains("runs already"), "{error}");
    assert!(error.contains("'initctl restart "), "{error}");
    assert_eq!(socket(), before);
}

#[test]
fn a_new_key_outlasts_a_restart_of_the_agent_alone() {
    need!(no_nat());
    let mut cluster = Cluster::new(1);
    let new = cluster.add(Node::with_key(OTHER_KEY), Gossip::Ours);
    wait_until("its state", EVENTUALLY, || cluster.path(new, "membership.json").exists());

    cluster[new].node.auth_key = cluster[1].node.auth_key.clone();
    cluster[new].restart_agent();
    cluster.await_status(new, "these changes of node.yaml are not applied yet: key; run 'initctl restart ");

    let node = cluster.power_off(new);
    cluster.power_on(new, node);
    cluster.join(new, 1);
    await_connected(&[&cluster[1], &cluster[new]]);
    kit::assert_lacks(cluster.run(new, &["status"]), "not applied");
}

/// Up to 0.3.0, a restarted agent listed a newly configured key as a former one without ever using it, and the next
/// `init` recorded it as applied. The test recreates those files.
#[test]
fn a_key_that_was_recorded_but_never_used_is_applied() {
    need!(no_wireguard());
    let running = RunningNode::start(Node::new(), "192.0.2.1");
    let state = running.node.root.join("var/lib/cluster-os");
    wait_until("its state", EVENTUALLY, || state.join("membership.json").exists());
    let mut node = running.end();

    let read = |path| serde_json::from_slice::<Value>(&fs::read(path).expect("a file")).expect("JSON");
    let other = Node::with_key(OTHER_KEY);
    assert!(other.run(&["init"]).status.success());
    let fingerprint = read(other.root.join("var/lib/cluster-os/address.json"))["configured"].clone();

    let mut membership = read(state.join("membership.json"));
    membership["former"].as_array_mut().expect("a list").push(fingerprint.clone());
    membership.as_object_mut().expect("an object").remove("checksum");
    fs::write(state.join("membership.json"), membership.to_string()).expect("membership.json");
    let mut address = read(state.join("address.json"));
    address["configured"] = fingerprint;
    fs::write(state.join("address.json"), address.to_string()).expect("address.json");

    OTHER_KEY.clone_into(&mut node.auth_key);
    let output = node.run(&["init"]);
    assert_eq!(read(state.join("keyring"))[0], OTHER_KEY, "{output:?}");
    assert!(!state.join("membership.damaged").exists());
}
