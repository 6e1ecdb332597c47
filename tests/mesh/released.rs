//! Tests clusters of this version and the released ones. `tests/mesh/released.sh` builds those, and runs this.

use std::fs;
use std::path::PathBuf;

use crate::cluster::{CONVERGENCE, Cluster};
use crate::keys::OLD;
use crate::kit::wait_until;
use crate::namespaces::{Node, no_wireguard};
use crate::need;
use crate::router::{Traffic, connected, peer};
use crate::running_node::{Gossip, SETTLE_TIMEOUT};

const FIRST: Option<&str> = Some("4729dd7");
const SECOND: Option<&str> = Some("7fafa6c");
const THIS: Option<&str> = None;

/// The directory with the programs of a released version.
fn programs(version: &str) -> Option<PathBuf> {
    Some(PathBuf::from(std::env::var_os("RELEASES")?).join(version))
}

fn no_releases() -> Option<String> {
    no_wireguard().or_else(|| programs("").is_none().then(|| "run it by tests/mesh/released.sh".to_owned()))
}

fn cluster(versions: &[Option<&str>]) -> Cluster {
    Cluster::of(versions.iter().map(|version| {
        let mut node = Node::new();
        node.programs = version.and_then(programs);
        (node, Gossip::Ours)
    }))
}

/// Restarts a node with the programs of another version.
fn install(cluster: &mut Cluster, number: u8, version: Option<&str>) {
    let mut node = cluster.power_off(number);
    node.programs = version.and_then(programs);
    cluster.power_on(number, node);
}

#[test]
fn nodes_of_every_version_take_part_in_a_rotation_by_any_of_them() {
    need!("nodes_of_every_version_take_part_in_a_rotation_by_any_of_them", no_releases());
    let mut cluster = cluster(&[THIS, FIRST, SECOND, THIS]);
    let traffic = Traffic::begin(&cluster[1], &cluster[2]);
    let mut keys = vec![OLD.1.to_owned()];
    for by in [1, 2, 3, 4] {
        cluster.run(by, &["keys", "rotate"]);
        let key = cluster.converge(&[1, 2, 3, 4], &[]);
        assert!(!keys.contains(&key));
        keys.push(key);
    }
    assert_eq!(traffic.end().1, 0, "packets were lost");

    let name = cluster.name(2).to_owned();
    drop(cluster.power_off(2));
    wait_until("it has failed", SETTLE_TIMEOUT, || peer(&cluster[1], &name)["status"] == "failed");
    let stderr = cluster.refused(1, &["keys", "rotate"]);
    assert!(stderr.contains(&format!("{name} is away")) && stderr.contains("upgrade it"), "{stderr}");
}

#[test]
fn a_node_of_7fafa6c_takes_part_in_an_expulsion_and_makes_one() {
    need!("a_node_of_7fafa6c_takes_part_in_an_expulsion_and_makes_one", no_releases());
    let cluster = cluster(&[THIS, SECOND, THIS, SECOND, THIS, SECOND]);
    cluster.expel(1, 3);
    cluster.converge(&[1, 2, 4, 5, 6], &[3]);
    cluster.expel(2, 4);
    let key = cluster.converge(&[1, 2, 5, 6], &[3, 4]);
    let lines = |number| fs::read_to_string(cluster.path(number, "expelled")).expect("a list").lines().count();
    assert_eq!([1, 2, 5, 6].map(lines), [2; 4]);
    cluster.run(5, &["keys", "rotate"]);
    assert_ne!(cluster.converge(&[1, 2, 5, 6], &[3, 4]), key);
}

#[test]
fn a_node_of_4729dd7_holds_up_an_expulsion_until_it_is_upgraded() {
    need!("a_node_of_4729dd7_holds_up_an_expulsion_until_it_is_upgraded", no_releases());
    let mut cluster = cluster(&[THIS, FIRST, THIS, THIS]);
    let stderr = cluster.refused(1, &["expel", cluster.name(3)]);
    assert!(stderr.contains(&format!("waits for {}, ", cluster.name(2))) && stderr.contains("upgrade it"), "{stderr}");
    assert!([1, 2, 3, 4].iter().all(|number| cluster.keyring(*number) == [OLD.1]));
    install(&mut cluster, 2, THIS);
    cluster.converge(&[1, 2, 4], &[3]);
}

#[test]
fn an_expulsion_that_7fafa6c_left_half_done_ends_after_the_upgrade_and_lasts_through_a_roll_back() {
    need!("an_expulsion_that_7fafa6c_left_half_done_ends_after_the_upgrade", no_releases());
    let mut cluster = cluster(&[SECOND, SECOND, SECOND]);
    cluster[2].agent.end();
    cluster.refused(1, &["expel", cluster.name(3)]);
    let listed = fs::read_to_string(cluster.path(1, "expelled")).expect("a list");
    for number in [1, 2] {
        install(&mut cluster, number, THIS);
    }
    wait_until("the key changes by itself", CONVERGENCE, || cluster.keyring(1) != [OLD.1]);
    let key = cluster.converge(&[1, 2], &[3]);
    install(&mut cluster, 2, SECOND);
    connected(&[&cluster[1], &cluster[2]]);
    assert_eq!(cluster.keyring(2), [key]);
    assert_eq!(
        [1, 2].map(|number| fs::read_to_string(cluster.path(number, "expelled")).expect("a list")),
        [listed.clone(), listed]
    );
}

#[test]
fn a_node_of_7fafa6c_that_missed_an_expulsion_after_a_rotation_returns_by_its_upgrade() {
    need!("a_node_of_7fafa6c_that_missed_an_expulsion_after_a_rotation", no_releases());
    let mut cluster = cluster(&[THIS, SECOND, THIS, THIS]);
    cluster.run(1, &["keys", "rotate"]);
    let (name, mut away) = (cluster.name(2).to_owned(), cluster.power_off(2));
    wait_until("it has failed", SETTLE_TIMEOUT, || peer(&cluster[1], &name)["status"] == "failed");
    cluster.expel(1, 3);
    let key = cluster.converge(&[1, 4], &[3]);
    away.programs = None;
    cluster.power_on(2, away);
    assert_eq!(cluster.converge(&[1, 2, 4], &[3]), key);
}
