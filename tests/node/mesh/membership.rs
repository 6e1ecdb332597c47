//! Tests that an expelled node stays out, and that the others end with one key, whatever happens to the command and to
//! the nodes. `tests/sim/together` simulates the same rules in many more orders.

use std::fs;
use std::thread;

use crate::cluster::{CONVERGENCE, Cluster};
use crate::keys::{NEW, OLD, no_serf};
use crate::namespaces::{Node, no_wireguard};
use crate::router::{Router, await_connected, peer};
use crate::running_node::{Gossip, SETTLE_TIMEOUT};
use kit::need;
use kit::{EVENTUALLY, wait_until};

/// The one secret of the invitation that the node `by` prints.
pub fn invitation(cluster: &Cluster, by: u8) -> String {
    let variables = cluster.run(by, &["invite", "--env"]);
    variables.lines().find_map(|line| line.strip_prefix("CLUSTER_AUTH_KEY=")).expect("a key").to_owned()
}

/// Restarts a node with another `CLUSTER_AUTH_KEY`.
#[track_caller]
pub fn restart_with(cluster: &mut Cluster, number: u8, key: &str) {
    let mut node = cluster.power_off(number);
    key.clone_into(&mut node.auth_key);
    cluster.power_on(number, node);
}

#[test]
fn an_expulsion_outlives_its_command_and_its_node() {
    need!(no_wireguard());

    let mut cluster = Cluster::new(4);
    // Only node 2 learns of the expulsion before node 1 loses power.
    cluster.cut(&[1, 2]);

    let mut command = cluster.spawn(1, &["expel", cluster.name(3)]);
    wait_until("the second node knows", SETTLE_TIMEOUT, || cluster.path(2, "expelled").exists());
    command.end();
    let first = cluster.power_off(1);
    assert_eq!(cluster.keyring(4), [OLD.1]);

    cluster.heal();
    let key = cluster.converge(&[2, 4], &[3]);
    cluster.power_on(1, first);
    assert_eq!(cluster.converge(&[1, 2, 4], &[3]), key);

    // Repeating the command succeeds: the node is already expelled.
    assert_eq!(cluster.expel(1, 3)["nodes"].as_array().map(Vec::len), Some(3));
    assert_eq!(cluster.keyring(1), [key]);
}

#[test]
fn commands_at_the_same_time_end_with_one_key_that_no_expelled_node_has() {
    need!(no_wireguard());

    let cluster = Cluster::new(5);
    // The partition hides the two expulsions from each other, so each sends its new key to the node that the other
    // expels.
    cluster.cut(&[1, 4]);

    thread::scope(|scope| {
        scope.spawn(|| cluster.run(1, &["expel", cluster.name(3), "--force"]));
        scope.spawn(|| cluster.expel(2, 4));
        scope.spawn(|| cluster.run(5, &["keys", "rotate"]));
    });

    assert_eq!(cluster.keyring(1), cluster.keyring(4));
    cluster.heal();
    cluster.converge(&[1, 2, 5], &[3, 4]);
}

#[test]
fn a_node_without_its_agent_is_named_and_catches_up() {
    need!(no_wireguard());
    let mut cluster = Cluster::new(4);
    cluster[2].agent.end();
    kit::assert_contains(cluster.refused(2, &["keys", "rotate"]), "node-agent does not run; ");
    let output = cluster.refused(1, &["expel", cluster.name(3)]);
    assert!(
        output.contains(&format!("goes on by itself, but waits for {}, where gossip runs", cluster.name(2))),
        "{output}"
    );
    cluster[2].restart_agent();
    cluster.converge(&[1, 2, 4], &[3]);

    // No later key reaches the expelled node, however it is chosen.
    cluster.run(2, &["keys", "rotate"]);
    cluster.converge(&[1, 2, 4], &[3]);
    for step in [["keys", "install", NEW.1], ["keys", "use", NEW.0]] {
        cluster.run(1, &step);
    }
    cluster.expel(2, 4);
    cluster.converge(&[1, 2], &[3, 4]);
    assert_eq!(cluster.keyring(3), [OLD.1]);
    // The cluster does not go back to a key that an expelled node has.
    let output = cluster.refused(1, &["keys", "install", OLD.1]);
    assert!(output.contains(" may know it; "), "{output}");
    assert!(output.contains(cluster.name(3)), "{output}");
    // The status gives no advice on reconnecting the expelled hosts.
    kit::assert_lacks(cluster.run(1, &["status"]), &Router::address(3).to_string());
}

/// A node that shared a partition with a stolen node rejoins. The thief's new identity and its `expel` have no effect.
#[test]
fn a_node_that_was_away_returns_without_the_thief_and_the_thiefs_orders() {
    need!(no_wireguard());
    let mut cluster = Cluster::new(4);
    // The stolen node 3 shares a partition with node 4. There the attacker creates a new identity with the old key.
    cluster.cut(&[3, 4, 5]);
    let fresh = cluster.add(Node::new(), Gossip::Ours);
    cluster.join(fresh, 4);
    await_connected(&[&cluster[4], &cluster[fresh]]);

    let done = cluster.expel(1, 3);
    assert_eq!(done["away"], serde_json::json!([cluster.name(4)]));
    cluster.run(2, &["keys", "rotate"]);
    cluster.run(1, &["keys", "rotate"]);
    cluster.run(3, &["expel", cluster.name(2), "--force"]);
    assert_eq!(cluster.keyring(4), cluster.keyring(3));

    cluster.heal();
    cluster.converge(&[1, 2, 4], &[3, fresh]);

    let listed = |number| kit::read(cluster.path(number, "expelled")).expect("a list");
    wait_until("the void line is gone", SETTLE_TIMEOUT, || listed(4) == listed(1) && listed(1).lines().count() == 1);
    cluster.await_status(4, &format!("{} was shut out before it expelled {}", cluster.name(3), cluster.name(2)));
    cluster.await_status(3, &format!("{} has expelled this node", cluster.name(1)));
    cluster.await_status(fresh, "this node's key is superseded");
    for outsider in [3, fresh] {
        cluster.refused(outsider, &["expel", cluster.name(1)]);
        cluster.refused(outsider, &["invite"]);
    }
}

#[test]
fn a_node_that_was_off_returns_at_another_address_after_all_that_it_knew_are_gone() {
    need!(no_wireguard());

    let mut cluster = Cluster::new(2);
    let name = cluster.name(2).to_owned();
    let away = cluster.power_off(2);

    // While gossip has the node alive at its old address, its return is a name conflict, at which its gossipd exits. No
    // PID 1 is here to restart that gossipd, so the test waits.
    wait_until("gossip sees it down", EVENTUALLY, || peer(&cluster[1], &name)["status"] != "alive");

    cluster.run(1, &["keys", "rotate", "--force"]);
    let new = cluster.add(Node::with_key(&invitation(&cluster, 1)), Gossip::Ours);
    cluster.join(new, 1);
    await_connected(&[&cluster[1], &cluster[new]]);
    cluster.run(new, &["expel", cluster.name(1), "--force"]);

    cluster.router.unplug(2);
    let back = cluster.add(away, Gossip::Ours);
    cluster.run(back, &["join", &Router::address(new).to_string()]);
    cluster.converge(&[new, back], &[1]);
}

#[test]
fn two_sides_that_expel_each_other_say_so_and_the_owner_chooses_one() {
    need!(no_wireguard());
    let mut cluster = Cluster::new(4);
    cluster.cut(&[3, 4]);
    cluster.expel(1, 3);
    cluster.expel(3, 1);
    cluster.heal();
    // The columns: a node, the node on its side that has expelled, and the one on the other side.
    for (number, ours, theirs) in [(1, 1, 3), (2, 1, 3), (3, 3, 1), (4, 3, 1)] {
        let ours = cluster.name(ours);
        let theirs = cluster.name(theirs);
        cluster.await_status(number, &format!("wrong      {ours} and {theirs} have expelled each other"));
        kit::assert_contains(cluster.refused(number, &["status", "--check"]), "run 'node-agent invite' there");
    }
    assert_eq!(cluster.keyring(1), cluster.keyring(2));
    assert_ne!(cluster.keyring(2), cluster.keyring(4));

    let key = invitation(&cluster, 1);
    restart_with(&mut cluster, 4, &key);
    cluster.converge(&[1, 2, 4], &[3]);
}

#[test]
fn a_node_that_gossip_has_forgotten_is_expelled_by_one_that_never_met_it() {
    need!(no_wireguard());

    let mut cluster = Cluster::new(2);
    let name = cluster.name(2).to_owned();
    let lost = cluster.power_off(2);
    let first = cluster.power_off(1);

    cluster.power_on(1, first);
    let new = cluster.add(Node::new(), Gossip::Ours);
    cluster.join(new, 1);
    assert!(peer(&cluster[new], &name).is_null());

    let output = cluster.run(new, &["expel", &name]);
    assert!(output.contains("refuse its identity for good"), "{output}");
    assert!(output.ends_with("'node-agent invite' prints its configuration\n"), "{output}");

    cluster.power_on(2, lost);
    cluster.await_status(2, &format!("{} has expelled this node", cluster.name(new)));
    cluster.converge(&[1, new], &[2]);
}

#[test]
fn a_configured_key_replaces_the_stored_one_only_if_it_is_new() {
    need!(no_wireguard());

    let mut cluster = Cluster::new(1);
    cluster.run(1, &["keys", "rotate"]);
    let invited = invitation(&cluster, 1);

    let new = cluster.add(Node::with_key(&invited), Gossip::Ours);
    cluster.join(new, 1);
    cluster.run(new, &["keys", "rotate"]);
    let key = cluster.converge(&[1, new], &[]);

    // The node is configured with the cluster's original key, which it has never had.
    restart_with(&mut cluster, new, OLD.1);
    assert_eq!(cluster.keyring(new), [key.as_str()]);

    // A mistyped key, and its correction.
    restart_with(&mut cluster, new, NEW.1);
    assert_eq!(cluster.keyring(new), [NEW.1]);

    restart_with(&mut cluster, new, &invited);
    assert_eq!(cluster.keyring(new), [key.as_str()]);

    // The keyring is deleted, and then the file of membership statements is corrupted.
    for (file, text) in [("keyring", None), ("membership.json", Some("{\"version\":"))] {
        let path = cluster.path(new, file);
        let node = cluster.power_off(new);
        match text {
            Some(text) => fs::write(&path, text).expect("the file"),
            None => fs::remove_file(&path).expect("the file"),
        }
        cluster.power_on(new, node);
        assert_eq!(cluster.converge(&[1, new], &[]), key);
    }
}

#[test]
fn a_thief_of_the_key_is_shut_out_by_a_rotation_and_its_node_says_why() {
    need!(no_wireguard());

    let mut cluster = Cluster::new(2);
    cluster.run(1, &["keys", "rotate"]);

    let mut node = Node::new();
    // This is the address of node 1.
    node.join = "198.51.100.6";
    let thief = cluster.add(node, Gossip::Ours);
    cluster.await_status(thief, "this node's key is superseded");

    kit::assert_contains(
        cluster.refused(thief, &["status", "--check"]),
        "run 'node-agent invite --env' on a node of the cluster",
    );
    cluster.refused(thief, &["join", &Router::address(2).to_string()]);
    cluster.converge(&[1, 2], &[thief]);

    // A node of another cluster does not even learn that a key is superseded.
    let neighbour = cluster.add(Node::with_key(NEW.1), Gossip::Ours);
    cluster.refused(neighbour, &["join", &Router::address(2).to_string()]);
    kit::assert_lacks(cluster.run(neighbour, &["status"]), "key is superseded");
    cluster.converge(&[1, 2], &[thief, neighbour]);
}

#[test]
fn a_node_that_cannot_write_takes_the_key_and_stores_it_later() {
    need!(no_wireguard());

    let cluster = Cluster::new(4);

    // Each file is first written under another name, so a directory with that name makes the write fail.
    let agent = cluster[4].agent.0.id();
    let drafts = [cluster.path(2, "keyring.new"), cluster.path(4, &format!(".membership.json.{agent}.new"))];
    drafts.iter().for_each(|draft| fs::create_dir(draft).expect("a directory"));

    let output = cluster.refused(1, &["expel", cluster.name(3)]);
    assert!(output.contains(" to store the new key, which it uses: unable to write "), "{output}");

    for (number, file) in [(2, "keyring"), (4, "membership.json")] {
        // The keyring must not be written without the statements: after a restart the node would hand the key to the
        // expelled node.
        assert_eq!(cluster.keyring(number), [OLD.1]);
        let output = cluster.refused(number, &["status", "--check"]);
        assert!(output.contains(&format!("{file}: ")), "{output}");
        assert!(output.contains("repair the disk"), "{output}");
        assert_eq!(peer(&cluster[1], cluster.name(number))["status"], "alive");
    }

    drafts.iter().for_each(|draft| fs::remove_dir(draft).expect("the directory"));
    cluster.converge(&[1, 2, 4], &[3]);
}

#[test]
fn a_serf_agent_holds_up_the_new_key_and_the_status_names_it() {
    need!(no_wireguard().or_else(no_serf));
    let mut cluster = Cluster::of([Gossip::Ours, Gossip::Serf, Gossip::Ours].map(|gossip| (Node::new(), gossip)));
    let blocked = format!("{}, which cannot be given the key in secret", cluster.name(2));
    let output = cluster.refused(1, &["expel", cluster.name(3)]);
    assert!(output.contains(&blocked), "{output}");
    assert!(output.contains("upgrade it"), "{output}");

    let output = cluster.refused(1, &["status", "--check"]);
    assert!(
        output.contains(&format!("the expelled {} may know the key in use: waiting for {blocked}", cluster.name(3))),
        "{output}"
    );
    assert!(cluster[1].has_finding("may know the key in use"));
    // The node with `serf agent` refuses the expelled one all the same, and sooner than by the exchanges at rest.
    wait_until("it has no tunnel to the expelled node", CONVERGENCE, || cluster[2].node.dump().peers.len() == 1);

    // Serf's key commands would send the key to the expelled node, which is still a gossip member.
    kit::assert_contains(cluster.refused(1, &["keys", "install", NEW.1]), "could read it on its way");
    cluster.refused(1, &["keys", "rotate"]);
    cluster.refused(1, &["invite"]);
    assert_eq!(cluster.keyring(3), [OLD.1]);

    let node = cluster.power_off(2);
    wait_until("the key changes by itself", CONVERGENCE, || cluster.keyring(1) != [OLD.1]);
    cluster.power_on(2, node);
    cluster.converge(&[1, 2], &[3]);
}

#[test]
fn a_node_that_was_off_during_a_manual_key_change_returns() {
    need!(no_wireguard());

    let mut cluster = Cluster::new(3);
    let name = cluster.name(3).to_owned();
    let away = cluster.power_off(3);

    for number in [1, 2] {
        wait_until("it has failed", EVENTUALLY, || peer(&cluster[number], &name)["status"] == "failed");
    }

    for step in [["keys", "install", NEW.1], ["keys", "use", NEW.0], ["keys", "remove", OLD.0]] {
        wait_until("the next step", EVENTUALLY, || cluster[1].cli(&step).0 == Some(0));
    }

    cluster.power_on(3, away);
    assert_eq!(cluster.converge(&[1, 2, 3], &[]), NEW.1);
}

#[test]
fn a_new_configured_key_is_not_undone_by_a_node_that_keeps_the_old_one() {
    need!(no_wireguard());
    let mut cluster = Cluster::new(3);
    cluster.run(1, &["keys", "rotate"]);
    for number in [1, 2] {
        restart_with(&mut cluster, number, NEW.1);
    }
    // The node with the old key starts a rotation, and can reach both other nodes. It must have no effect.
    cluster[3].cli(&["keys", "rotate", "--force"]);
    assert_eq!(cluster.converge(&[1, 2], &[3]), NEW.1);
}

#[test]
fn a_first_node_with_an_empty_disk_learns_that_its_key_is_superseded() {
    need!(no_wireguard());
    let mut cluster = Cluster::new(2);
    cluster.run(1, &["keys", "rotate"]);
    let node = cluster.power_off(1);
    fs::remove_dir_all(node.root.join("var/lib/cluster-os")).expect("an empty disk");
    cluster.power_on(1, node);
    cluster.await_status(1, "this node's key is superseded");
    cluster.refused(1, &["invite"]);
}
