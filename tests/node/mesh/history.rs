//! Tests that a node brings no history of a former cluster into a new one, and that `membership.json` does not grow
//! without bound.

use std::fs;

use crate::cluster::{CONVERGENCE, Cluster};
use crate::keys::NEW;
use crate::membership::{invitation, restart_with};
use crate::namespaces::{Node, no_wireguard};
use crate::router::Router;
use crate::running_node::Gossip;
use kit::need;
use kit::wait_until;

/// Restarts a node with the invitation of the node `by`.
#[track_caller]
fn move_to(cluster: &mut Cluster, number: u8, by: u8) {
    let key = invitation(cluster, by);
    restart_with(cluster, number, &key);
    cluster.join(number, by);
}

fn expelled(cluster: &Cluster, number: u8) -> String {
    kit::read(cluster.path(number, "expelled")).unwrap_or_default()
}

/// Rotates the key on a node until its `membership.json` is compacted to less than half its size.
#[track_caller]
pub fn compact(cluster: &Cluster, number: u8) {
    let bytes = || fs::metadata(cluster.path(number, "membership.json")).expect("the record").len();
    for _ in 0..20 {
        let before = bytes();
        cluster.run(number, &["keys", "rotate", "--force"]);
        if bytes() < before / 2 {
            return;
        }
    }
    panic!("no compaction in 20 rotations: {}", cluster[number].log());
}

#[test]
fn the_rotations_of_a_cluster_with_the_same_first_key_do_not_follow_its_nodes() {
    need!(no_wireguard());

    let mut cluster = Cluster::new(1);
    let [first, second, last] = [(); 3].map(|()| cluster.add(Node::new(), Gossip::Ours));
    cluster.join(second, first);
    cluster.join(last, first);
    cluster.converge(&[first, second, last], &[]);
    cluster.run(first, &["keys", "rotate"]);
    cluster.run(1, &["keys", "rotate"]);
    let key = cluster.keyring(1).remove(0);

    move_to(&mut cluster, first, 1);
    move_to(&mut cluster, second, 1);
    cluster.converge(&[1, first, second], &[]);

    // This command sends all statements of the former cluster to the two nodes that have moved.
    cluster[last].cli(&["keys", "rotate", "--force"]);
    move_to(&mut cluster, last, 1);
    assert_eq!(cluster.converge(&[1, first, second, last], &[]), key);
}

#[test]
fn expulsions_do_not_follow_an_invited_node() {
    need!(no_wireguard());
    let mut cluster = Cluster::new(2);
    let inviter = cluster.add(Node::with_key(NEW.1), Gossip::Ours);
    cluster.expel(1, 2);
    cluster.await_status(2, "has expelled this node");
    move_to(&mut cluster, 2, inviter);
    move_to(&mut cluster, 1, inviter);
    assert_eq!(cluster.converge(&[1, 2, inviter], &[]), NEW.1);
    wait_until("no node lists it", CONVERGENCE, || (1..=3).all(|number| expelled(&cluster, number).is_empty()));
}

#[test]
fn expulsions_follow_a_cluster_to_a_new_configured_key() {
    need!(no_wireguard());
    let mut cluster = Cluster::new(3);
    cluster.expel(1, 3);
    restart_with(&mut cluster, 1, NEW.1);
    move_to(&mut cluster, 2, 1);
    let new = cluster.add(Node::with_key(NEW.1), Gossip::Ours);
    cluster.join(new, 2);
    wait_until("a new node refuses it", CONVERGENCE, || expelled(&cluster, new).contains(cluster.name(3)));
}

#[test]
fn a_compacted_record_serves_a_node_that_was_off_a_new_node_and_an_expelled_one() {
    need!(no_wireguard());

    let mut cluster = Cluster::new(4);
    let name = cluster.name(3).to_owned();
    cluster.run(1, &["keys", "rotate"]);
    let file = cluster.path(4, "membership.json");
    let [away, lost, emptied] = [2, 3, 4].map(|number| cluster.power_off(number));
    fs::write(file, "").expect("the record");

    cluster.run(1, &["expel", &name, "--force"]);
    compact(&cluster, 1);

    let new = cluster.add(Node::with_key(&invitation(&cluster, 1)), Gossip::Ours);
    cluster.join(new, 1);
    cluster.power_on(4, emptied);
    cluster.converge(&[1, 4, new], &[]);

    cluster.power_on(2, away);
    cluster.power_on(3, lost);
    cluster.await_status(3, "has expelled this node");

    cluster.run(new, &["keys", "rotate"]);
    cluster.converge(&[1, 2, 4, new], &[3]);
}

#[test]
fn a_cluster_that_still_uses_the_common_first_key_survives_its_invited_nodes_and_says_what_to_do() {
    need!(no_wireguard());

    let mut cluster = Cluster::new(2);
    let inviter = cluster.add(Node::new(), Gossip::Ours);

    cluster.expel(1, 2);
    cluster.await_status(2, "has expelled this node");

    move_to(&mut cluster, 2, inviter);
    cluster.refused(1, &["join", &Router::address(inviter).to_string()]);
    cluster.await_status(inviter, "'node-agent keys rotate' in the inviting cluster");

    // The command cannot end, because node 2 takes no key before its new invitation.
    let _command = cluster.spawn(inviter, &["keys", "rotate", "--force"]);
    let has_rotated = || cluster[inviter].cli(&["invite"]).1.contains("clusteros1.");
    wait_until("the inviter has a key of its own", CONVERGENCE, has_rotated);

    move_to(&mut cluster, 2, inviter);
    move_to(&mut cluster, 1, inviter);
    cluster.converge(&[1, 2, inviter], &[]);
}
