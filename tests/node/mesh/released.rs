//! Tests clusters of this version and the last release, and the way up from older ones. `$RELEASES/VERSION` has the
//! programs of each.
//!
//! Tags: released

use std::fs;
use std::path::PathBuf;

use clusteros_init::mesh::keyring::derive_hex;
use serde_json::{Value, json};

use crate::cluster::{CONVERGENCE, Cluster};
use crate::keys::OLD;
use crate::membership::{invitation, restart_with};
use crate::namespaces::{Node, no_wireguard};
use crate::router::{Traffic, await_connected, peer, report};
use crate::running_node::Gossip;
use kit::need;
use kit::{EVENTUALLY, wait_until, within};

const V0_1_0A: Option<&str> = Some("0.1.0a");
const V0_1_0B: Option<&str> = Some("0.1.0b");
/// The releases before the last one.
const OLDER: [Option<&str>; 6] = [V0_1_0A, V0_1_0B, Some("0.1.0c"), Some("0.2.0"), Some("0.3.0"), Some("0.4.0")];
pub const LAST: Option<&str> = Some("0.4.1");
/// The programs under test.
const THIS: Option<&str> = None;

/// The directory with the programs of a released version.
pub fn programs(version: &str) -> Option<PathBuf> {
    Some(PathBuf::from(std::env::var_os("RELEASES")?).join(version))
}

pub fn no_releases() -> Option<String> {
    if let Some(reason) = no_wireguard() {
        return Some(reason);
    }

    if std::env::var_os("RELEASES").is_some() {
        None
    } else {
        Some("RELEASES names no directory of releases".to_owned())
    }
}

#[track_caller]
fn cluster(versions: &[Option<&str>]) -> Cluster {
    Cluster::of(versions.iter().map(|version| {
        let mut node = Node::new();
        node.programs = version.and_then(programs);
        (node, Gossip::Ours)
    }))
}

/// Restarts a node with the programs of another version.
#[track_caller]
fn install(cluster: &mut Cluster, number: u8, version: Option<&str>) {
    let mut node = cluster.power_off(number);
    node.programs = version.and_then(programs);
    cluster.power_on(number, node);
}

/// Gives a node the files that a k3s server of the last release has after the `expel` with this result. Its token is
/// `a-token`.
fn record_leak(cluster: &Cluster, number: u8, expelled: &Value) {
    fs::write(cluster.path(number, "k3s-address"), format!("{}\n", cluster[number].node.address)).expect("a file");

    let digest = derive_hex(b"a-token", b"clusteros-init leaked k3s token 1");
    let leak = json!({"name": expelled["expelled"], "token_digest": *digest});
    let leaks = json!({expelled["node_id"].as_str().expect("an id"): leak});
    fs::write(cluster.path(number, "k3s-leaks.json"), leaks.to_string()).expect("a file");
}

/// Waits until `node-agent nodes` on the node `at` has a row for `name` with this value.
#[track_caller]
fn await_row(cluster: &Cluster, at: u8, name: &str, field: &str, value: bool) {
    let mut table = Value::Null;
    let is_listed = within(EVENTUALLY, || {
        table = serde_json::from_str(&cluster[at].cli(&["nodes", "--json"]).1).expect("JSON");
        table["nodes"].as_array().expect("nodes").iter().any(|row| row["name"] == name && row[field] == value)
    });
    assert!(is_listed, "node {at} lacks {name} with {field}={value}: {table}");
}

/// Tags: last-release
#[test]
fn this_version_and_the_last_release_carry_traffic_while_each_rotates_and_expels() {
    need!(no_releases());
    let cluster = cluster(&[THIS, LAST, THIS, LAST]);
    let traffic = Traffic::begin(&cluster[1], &cluster[2]);

    let mut keys = vec![OLD.1.to_owned()];
    let mut expect_new_key = |members: &[u8], outsiders: &[u8]| {
        let key = cluster.converge(members, outsiders);
        assert!(!keys.contains(&key), "{keys:?}");
        keys.push(key);
    };
    for by in [1, 2] {
        cluster.run(by, &["keys", "rotate"]);
        expect_new_key(&[1, 2, 3, 4], &[]);
    }
    cluster.expel(1, 4);
    expect_new_key(&[1, 2, 3], &[4]);
    cluster.expel(2, 3);
    expect_new_key(&[1, 2], &[3, 4]);

    assert_eq!(traffic.end().1, 0, "packets were lost");
    // The upgrade notes say to repeat an `expel` of the last release.
    cluster.expel(1, 3);
    let reopened = cluster.run(1, &["expel", "--reopen-despite-theft"]);
    assert!([3, 4].iter().all(|number| reopened.contains(cluster.name(*number))), "{reopened}");
}

/// Tags: last-release
#[test]
fn this_version_and_the_last_release_list_each_other_and_notice_dead_nodes() {
    need!(no_releases());
    let mut cluster = cluster(&[THIS, LAST, THIS, LAST]);
    await_row(&cluster, 1, cluster.name(4), "healthy", true);
    await_row(&cluster, 2, cluster.name(3), "healthy", true);

    for dead in [3, 4].map(|number| cluster.power_off(number)) {
        let name = dead.interface.as_str();
        for at in [1, 2] {
            wait_until("it is missing", EVENTUALLY, || {
                report(&cluster[at])["missing"].as_array().is_some_and(|all| all.iter().any(|one| one["name"] == name))
            });
            await_row(&cluster, at, name, "answered", false);
        }
    }
}

/// Tags: last-release
#[test]
fn a_node_of_the_last_release_is_upgraded_and_rolled_back_with_its_files() {
    need!(no_releases());
    let mut cluster = cluster(&[LAST, LAST, LAST]);
    let expelled = cluster.expel(1, 3);
    record_leak(&cluster, 1, &expelled);

    let mut guests = Vec::new();
    for (version, guest) in [(THIS, "laptop"), (LAST, "phone")] {
        cluster.run(1, &["guest", "add", guest]);
        guests.push(format!("\n{guest} "));
        cluster.run(1, &["keys", "rotate"]);
        let key = cluster.converge(&[1, 2], &[3]);

        // The other member is switched off. Otherwise it would supply whatever this node cannot read from its own
        // files.
        let other = cluster.power_off(2);
        install(&mut cluster, 1, version);
        assert!(!cluster.path(1, "membership.damaged").exists(), "{}", cluster[1].log());
        cluster.await_status(1, &format!("{} is missing, last seen 2", other.interface));
        if version == THIS {
            // k3s starts after the agent.
            fs::write(cluster[1].node.root.join("run/cluster-os/k3s-token"), "a-token\n").expect("a token");
            cluster.await_status(1, "Kubernetes is shut after an expulsion");
        }
        let listed = cluster.run(1, &["guest", "list"]);
        assert!(guests.iter().all(|guest| listed.contains(guest)), "{listed}");

        cluster.power_on(2, other);
        assert_eq!(cluster.converge(&[1, 2], &[3]), key);
        assert!(cluster[1].node.reaches(&cluster[2].node));
    }
}

/// Tags: last-release
#[test]
fn a_node_that_the_last_release_has_brought_back_after_a_leave_stays_a_member() {
    need!(no_releases());
    let mut cluster = cluster(&[THIS, THIS]);
    cluster.run(2, &["leave"]);

    for version in [LAST, THIS] {
        let mut node = cluster.shut_down(2);
        node.programs = version.and_then(programs);
        cluster.power_on(2, node);
        await_connected(&[&cluster[1], &cluster[2]]);
    }
    assert!(cluster[1].node.reaches(&cluster[2].node));
}

#[test]
fn one_warning_names_the_older_nodes_until_each_is_upgraded() {
    need!(no_releases());
    let mut cluster = cluster(&[&[THIS, LAST][..], &OLDER].concat());
    let traffic = Traffic::begin(&cluster[1], &cluster[2]);

    for oldest in 3..=8 {
        let mut names = Vec::from_iter((oldest..=8).map(|number| cluster.name(number)));
        names.sort_unstable();
        cluster.await_status(1, &format!("a version before 0.4.1 runs on {}; upgrade", names.join(", ")));
        cluster.run(1, &["status", "--check"]);

        install(&mut cluster, oldest, THIS);
        cluster.converge(&[1, 2, 3, 4, 5, 6, 7, 8], &[]);
    }
    wait_until("the warning is gone", EVENTUALLY, || !cluster[1].cli(&["status"]).1.contains("before 0.4.1"));

    cluster.expel(3, 8);
    assert_ne!(cluster.converge(&[1, 2, 3, 4, 5, 6, 7], &[8]), OLD.1);
    assert_eq!(traffic.end().1, 0, "packets were lost");
}

#[test]
fn a_node_of_0_1_0a_holds_up_an_expulsion_until_it_is_upgraded() {
    need!(no_releases());
    let mut cluster = cluster(&[THIS, V0_1_0A, THIS, THIS]);
    let stderr = cluster.refused(1, &["expel", cluster.name(3)]);
    assert!(stderr.contains(&format!("waits for {}, ", cluster.name(2))), "{stderr}");
    assert!(stderr.contains("upgrade it"), "{stderr}");
    for number in 1..=4 {
        assert_eq!(cluster.keyring(number), [OLD.1], "node {number}");
    }
    install(&mut cluster, 2, THIS);
    cluster.converge(&[1, 2, 4], &[3]);
}

#[test]
fn an_expulsion_that_0_1_0b_left_half_done_ends_after_the_upgrade() {
    need!(no_releases());

    let mut cluster = cluster(&[V0_1_0B, V0_1_0B, V0_1_0B]);
    cluster[2].agent.end();
    cluster.refused(1, &["expel", cluster.name(3)]);
    let listed = kit::read(cluster.path(1, "expelled")).expect("a list");

    for number in [1, 2] {
        install(&mut cluster, number, THIS);
    }
    wait_until("the key changes by itself", CONVERGENCE, || cluster.keyring(1) != [OLD.1]);
    cluster.converge(&[1, 2], &[3]);
    assert_eq!(
        [1, 2].map(|number| kit::read(cluster.path(number, "expelled")).expect("a list")),
        [listed.clone(), listed]
    );
}

#[test]
fn a_node_of_0_1_0b_that_missed_an_expulsion_after_a_rotation_returns_by_its_upgrade() {
    need!(no_releases());

    let mut cluster = cluster(&[THIS, V0_1_0B, THIS, THIS]);
    cluster.run(1, &["keys", "rotate"]);
    let name = cluster.name(2).to_owned();
    let mut away = cluster.power_off(2);
    wait_until("it has failed", EVENTUALLY, || peer(&cluster[1], &name)["status"] == "failed");

    cluster.expel(1, 3);
    let key = cluster.converge(&[1, 4], &[3]);

    away.programs = None;
    cluster.power_on(2, away);
    assert_eq!(cluster.converge(&[1, 2, 4], &[3]), key);
}

#[test]
fn a_key_and_a_node_from_before_the_upgrade_stay_out() {
    need!(no_releases());
    let mut cluster = cluster(&[V0_1_0B, V0_1_0B]);
    cluster.run(1, &["keys", "rotate"]);
    let lost = cluster.power_off(2);
    install(&mut cluster, 1, THIS);
    kit::assert_contains(cluster.refused(1, &["expel", &lost.interface]), "'node-agent keys rotate'");
    cluster.run(1, &["keys", "rotate"]);
    cluster.power_on(2, lost);

    let new = cluster.add(Node::with_key(&invitation(&cluster, 1)), Gossip::Ours);
    cluster.join(new, 1);
    cluster.run(new, &["keys", "rotate"]);
    let key = cluster.converge(&[1, new], &[2]);
    restart_with(&mut cluster, new, OLD.1);
    assert_eq!(cluster.keyring(new), [key]);
}

#[test]
fn an_older_node_that_is_off_holds_up_a_rotation_also_on_a_node_that_never_met_it() {
    need!(no_releases());

    let mut cluster = cluster(&[THIS, V0_1_0B]);
    let mut older = cluster.power_off(2);
    // Node 1 has this version already. The installation only restarts it, so that its gossip forgets the older node.
    install(&mut cluster, 1, THIS);
    let new = cluster.add(Node::new(), Gossip::Ours);

    cluster.join(new, 1);
    await_connected(&[&cluster[1], &cluster[new]]);
    for number in [1, new] {
        kit::assert_contains(cluster.refused(number, &["keys", "rotate"]), &format!("{} is away", older.interface));
    }

    older.programs = None;
    cluster.power_on(2, older);
    cluster.converge(&[1, 2, new], &[]);

    drop(cluster.power_off(2));
    cluster.run(new, &["keys", "rotate"]);
}
