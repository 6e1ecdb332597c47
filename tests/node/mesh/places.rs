//! Tests that a member keeps its membership and identity: when the key changes, when a node of its former cluster
//! contacts it, while it is shut down, and after a restore.

use std::fs;

use clusteros_init::mesh::Identity;
use serde_json::Value;

use crate::cluster::{CONVERGENCE, Cluster};
use crate::keys::OLD;
use crate::namespaces::{Node, no_wireguard, now};
use crate::router::{await_connected, report};
use crate::running_node::Gossip;
use kit::need;
use kit::{EVENTUALLY, wait_until};

#[test]
fn an_isolated_node_changes_the_key_only_by_force_and_an_excluded_member_is_listed_as_missing() {
    need!(no_wireguard());
    let mut cluster = Cluster::new(3);
    let [returning, dead] = [2, 3].map(|number| cluster.power_off(number));
    let new = cluster.add(Node::new(), Gossip::Ours);
    cluster.join(new, 1);
    await_connected(&[&cluster[1], &cluster[new]]);
    cluster.cut(&[2]);
    cluster.power_on(2, returning);

    let first = cluster.name(1);
    let newer = cluster.name(new);
    let dead = dead.interface.as_str();
    for command in [&["remove", dead][..], &["expel", dead], &["keys", "rotate"]] {
        let refusal = cluster.refused(2, command);
        assert!(refusal.contains(first), "{refusal}");
        assert!(refusal.contains("--force"), "{refusal}");
    }
    assert_eq!(cluster.keyring(2), [OLD.1]);

    let done = cluster.run(2, &["remove", dead, "--force"]);
    assert!(done.contains(&format!("away: {first};")), "{done}");
    assert!(!done.contains("the other nodes refuse"), "{done}");
    cluster.heal();
    cluster.converge(&[1, 2], &[new]);
    cluster.await_status(1, &format!("{newer} is missing"));
    cluster.await_status(1, "a node that did not know it");
    kit::assert_contains(cluster[1].cli(&["nodes"]).1, newer);

    cluster.run(1, &["remove", newer]);
    wait_until("no member is missing", CONVERGENCE, || report(&cluster[1])["missing"].is_null());
    cluster.converge(&[1, 2], &[new]);
}

#[test]
fn a_node_without_its_files_stays_in_a_rebuilt_cluster_when_its_former_one_contacts_it() {
    need!(no_wireguard());
    let mut cluster = Cluster::new(2);
    cluster.run(2, &["keys", "rotate"]);
    let rebuilt = cluster.add(Node::new(), Gossip::Ours);

    let files = ["keyring", "membership.json"].map(|file| cluster.path(1, file));
    let mut node = cluster.power_off(1);
    files.iter().for_each(|file| fs::remove_file(file).expect("a file"));
    let address_of_rebuilt = "198.51.100.14";
    node.join = address_of_rebuilt;
    cluster.power_on(1, node);

    let has_called = || cluster[1].log().contains("former cluster") || cluster.keyring(1) != [OLD.1];
    wait_until("the former cluster has called", EVENTUALLY, has_called);
    assert_eq!(cluster.converge(&[1, rebuilt], &[2]), OLD.1);
    assert!(report(&cluster[rebuilt])["missing"].is_null());
}

#[test]
fn an_original_that_was_shut_down_takes_its_identity_back_from_a_copy() {
    need!(no_wireguard());
    let identity = Identity::from_seed(&[0x47; 32]);
    let mut cluster = Cluster::of([Node::new(), Node::of(&identity)].map(|node| (node, Gossip::Ours)));
    wait_until("the original is settled", EVENTUALLY, || cluster[2].is_settled());
    let original = cluster.shut_down(2);

    let copy = cluster.add(Node::of(&identity), Gossip::Ours);
    cluster.join(copy, 1);
    wait_until("the copy is settled", EVENTUALLY, || cluster[copy].is_settled());

    cluster.power_on(2, original);
    cluster.await_status(copy, &format!("this node has the identity of {}", cluster.name(2)));
    await_connected(&[&cluster[1], &cluster[2]]);
}

#[test]
fn a_node_that_is_restored_from_a_backup_is_back_although_its_clock_is_behind_its_last_record() {
    need!(no_wireguard());
    let mut cluster = Cluster::new(2);
    let file = cluster.path(2, "address.json");

    // The first generation is far ahead of the clock. The second is that of an old backup.
    for generation in [now() + 1_000_000, 1] {
        let node = cluster.shut_down(2);
        wait_until("the tunnel is closed", CONVERGENCE, || cluster[1].node.dump().peers.is_empty());
        let mut stored: Value = serde_json::from_slice(&fs::read(&file).expect("its address")).expect("JSON");
        stored["generation"] = generation.into();
        fs::write(&file, stored.to_string()).expect("its address");

        cluster.power_on(2, node);
        await_connected(&[&cluster[1], &cluster[2]]);
    }
}
