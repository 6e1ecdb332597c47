//! Tests how the cluster gets rid of nodes that do not return.

use serde_json::{Value, json};

use crate::cluster::{CONVERGENCE, Cluster};
use crate::keys::OLD;
use crate::namespaces::{Node, no_wireguard};
use crate::router::{peer, report};
use crate::running_node::Gossip;
use kit::need;
use kit::{EVENTUALLY, wait_until};

#[test]
fn one_command_expels_the_nodes_that_left_and_none_that_failed() {
    need!(no_wireguard());
    let mut cluster = Cluster::new(4);
    kit::assert_contains(cluster.run(1, &["expel", "--left"]), "no member has left");
    let left = [3, 4].map(|number| cluster.shut_down(number));
    let failed = cluster.power_off(2);
    let mut names = left.each_ref().map(|node| node.interface.clone());
    names.sort();
    wait_until("both are listed", CONVERGENCE, || {
        cluster.run(1, &["expel", "--left", "--dry-run"]).contains(&names.join(", "))
    });
    // Gossip forgets all three nodes at a reboot.
    let first = cluster.power_off(1);
    cluster.power_on(1, first);
    assert_eq!(cluster.keyring(1), [OLD.1]);

    // A node that reboots has left, too.
    let refusal = cluster.refused(1, &["expel", "--left", "--force"]);
    kit::assert_contains(&refusal, &names.join(", "));
    kit::assert_contains(&refusal, "repeat the command with --yes");
    assert_eq!(cluster.keyring(1), [OLD.1]);

    let output = cluster.run(1, &["expel", "--left", "--force", "--yes", "--json"]);
    let done: Value = serde_json::from_str(&output).expect("JSON");

    assert_eq!(&done["left"], &json!(names));
    assert_eq!(&done["away"], &json!([failed.interface]));
    let [third, _] = left;
    cluster.power_on(2, failed);
    cluster.power_on(3, third);
    cluster.converge(&[1, 2], &[3]);
    assert_eq!(cluster[1].log().matches("the key of the cluster is").count(), 1);

    // A node counts as stolen only if the owner names it.
    let reopen = ["expel", "--reopen-despite-theft"];
    kit::assert_contains(cluster.run(1, &reopen), "no 'expel' has shut the ports");
    cluster.expel(1, 3);
    kit::assert_contains(cluster.run(1, &reopen), &format!("the disk of {} makes", cluster.name(3)));
}

#[test]
fn an_ephemeral_node_is_forgotten_when_it_leaves_and_can_join_again() {
    need!(no_wireguard());

    let mut worker = Node::new();
    worker.ephemeral = "true";
    let mut cluster = Cluster::of([Node::new(), Node::new(), worker].map(|node| (node, Gossip::Ours)));

    kit::assert_contains(cluster.run(1, &["invite", "--env", "--ephemeral"]), "\nNODE_EPHEMERAL=true\n");
    let stores = |cluster: &Cluster, number, text: &str| {
        kit::read(cluster.path(number, "membership.json")).is_ok_and(|file| file.contains(text))
    };
    wait_until("both know its setting", CONVERGENCE, || [1, 2].iter().all(|at| stores(&cluster, *at, "ephemeral")));

    let worker = cluster.shut_down(3);
    for number in [1, 2] {
        wait_until("it is forgotten", CONVERGENCE, || {
            let (code, nodes, _) = cluster[number].cli(&["nodes"]);
            // The heading, and the two remaining nodes.
            code == Some(0)
                && nodes.lines().count() == 3
                && !stores(&cluster, number, &format!("{:?}", worker.interface))
        });
    }

    kit::assert_lacks(cluster.run(1, &["keys", "list"]), "has left");
    cluster.power_on(3, worker);
    assert_eq!(cluster.converge(&[1, 2, 3], &[]), OLD.1);

    // A node that has signed a statement is forgotten too. The file then lists it as dormant.
    cluster.run(3, &["keys", "rotate"]);
    cluster.converge(&[1, 2, 3], &[]);
    let worker = cluster.shut_down(3);

    for number in [1, 2] {
        wait_until("the signer is forgotten", CONVERGENCE, || {
            let (code, nodes, _) = cluster[number].cli(&["nodes"]);
            code == Some(0) && !nodes.contains(&worker.interface) && stores(&cluster, number, "dormant")
        });
    }

    cluster.run(1, &["keys", "rotate"]);
    cluster.power_on(3, worker);
    cluster.converge(&[1, 2], &[3]);
}

#[test]
fn a_killed_ephemeral_node_is_no_fault_and_only_its_expulsion_changes_the_key() {
    need!(no_wireguard());
    let nodes = ["", "true", "true"].map(|ephemeral| {
        let mut node = Node::new();
        node.ephemeral = ephemeral;
        (node, Gossip::Ours)
    });
    let mut cluster = Cluster::of(nodes);
    let stored = || kit::read(cluster.path(1, "membership.json")).expect("its members");
    wait_until("it knows their setting", CONVERGENCE, || stored().matches("\"ephemeral\":true").count() == 2);

    let names = [2, 3].map(|number| cluster.power_off(number).interface.clone());
    wait_until("they have failed", EVENTUALLY, || names.iter().all(|it| peer(&cluster[1], it)["status"] == "failed"));
    assert!(report(&cluster[1])["missing"].is_null());
    kit::assert_lacks(cluster.run(1, &["status"]), "node-agent remove");
    assert_eq!(cluster.run(1, &["nodes"]).lines().count(), 2);

    kit::assert_contains(cluster.run(1, &["remove", &names[0]]), "keeps its key");
    wait_until("its tunnel is closed", CONVERGENCE, || cluster[1].node.dump().peers.len() == 1);
    let next = cluster.add(Node::new(), Gossip::Ours);
    cluster.join(next, 1);
    assert_eq!(cluster.converge(&[1, next], &[]), OLD.1);

    kit::assert_lacks(cluster.run(1, &["expel", &names[1]]), &format!("away: {}", names[0]));
    assert_ne!(cluster.converge(&[1, next], &[]), OLD.1);
}
