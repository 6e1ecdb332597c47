//! The files of `node-agent` and `gossipd`.

use std::time::Duration;

use clusteros_init::cluster::alerts::machine::{self as alerts, Alerts};
use clusteros_init::cluster::alerts::message::{Delivery, Message};
use clusteros_init::cluster::alerts::url_owners::{Owner, UrlOwners};
use clusteros_init::cluster::alerts::view::Settings;
use clusteros_init::cluster::membership::{Generator, Membership, Secret, Setup, Stored};
use clusteros_init::cluster::reconciler::Now;
use clusteros_init::config::{Advertise, NodeYaml};
use clusteros_init::gossip::serf::SnapshotState;
use node::state::{config_file, expelled, seeds, stored};
use serde_json::{Value, json};

use super::{Release, assert_keeps, read_whole};
use crate::{ADDRESS, IDENTITY, KEYRING, Node, YAML};
use base::Time;

#[test]
fn a_node_keeps_its_identity_address_and_key() {
    for release in Release::since("0.1.0a") {
        let node = release.copy("identity");
        let init = node.run(&["init"], &[]);
        assert_eq!(init.code, Some(0), "{release:?}: {}", init.err);

        let info = node.run(&["info"], &[]).out;
        for fact in release.text("info.txt").lines().filter(|line| !line.starts_with("versions")) {
            assert!(info.lines().any(|line| line == fact), "{release:?}: no {fact:?} in {info}");
        }
        for file in [IDENTITY, KEYRING] {
            assert_eq!(node.text(file), release.text(file));
        }

        // The fields `generation` and `run` change with each boot.
        let mut stored = release.json("address.json");
        let address: Value = serde_json::from_str(&node.text(ADDRESS)).expect("JSON");
        let generation = stored["generation"].as_u64().expect("a generation");
        assert!(address["generation"].as_u64() >= Some(generation), "{release:?}");
        assert_eq!(address["address"], stored["address"], "{release:?}");
        assert_eq!(address["settled"], true, "{release:?}");

        stored.as_object_mut().expect("fields").retain(|name, _| name != "generation" && name != "run");
        assert_keeps(&address, &stored);
    }
}

#[test]
fn node_yaml_keeps_every_value() {
    for release in Release::since("0.1.0a") {
        let text = release.text(YAML);
        let parsed = NodeYaml::parse(text.as_bytes());
        assert_eq!(parsed.mistakes_alone(), []);

        let written = parsed.config.text().expect("a text");
        for line in text.lines().filter(|line| !line.starts_with('#') && !line.ends_with("{}")) {
            assert!(written.lines().any(|own| own == line), "{release:?}: no {line:?} in {}", *written);
        }
    }
}

#[test]
fn the_seeds_and_the_clock_are_read() {
    for release in Release::since("0.1.0a") {
        assert_eq!(seeds::read(&release.paths()), ["198.51.100.10:7946"], "{release:?}");

        let clock = release.state("clock");
        assert_eq!(
            node::clock::read(&clock, None).map(base::UnixTime::secs),
            Ok(clock.trim().parse().expect("seconds"))
        );
    }
}

#[test]
fn gossip_finds_its_members_in_the_snapshot() {
    let text = Release("0.1.0a").text("gossip.snapshot");
    let state = SnapshotState::read(text.as_bytes(), false);
    let alive: Vec<String> = state.alive.iter().map(|(name, address)| format!("{name} {address}")).collect();
    assert_eq!(alive, ["node1 127.0.0.1:7946", "node2 127.0.0.2:7946"]);
    assert_eq!(state.clock, 1);
    assert_eq!(state.length, text.len());
}

#[test]
fn an_expelled_node_stays_expelled() {
    for release in Release::since("0.1.0b") {
        let all = expelled::Reader::new(&release.paths()).read().expect("a list");
        let [one] = all.iter().collect::<Vec<_>>()[..] else { panic!("{release:?}: {all:?}") };
        assert_eq!(one.name.as_str(), "node3");
        assert_eq!(one.by.as_str(), "node1");
        assert_eq!(format!("{one}\n"), release.state("expelled"));
    }
}

#[test]
fn a_server_announces_its_stored_vote() {
    let node = Release("0.1.0b").copy("vote");
    k3s::Election::new(&node::Paths::new(node.0.clone()), "another", "node1", 3).expect("an election");
    assert_eq!(node.text("var/lib/cluster-os/k3s-tag"), "3CfJAFyGB\n");
}

/// Loads `membership.json`, and checks that it is intact.
fn membership(release: &Release) -> Stored {
    let key = release.json("keyring")[0].as_str().and_then(Secret::parse).expect("a key");
    let (stored, damage) = Stored::load(release.state("membership.json").as_bytes(), &key);
    assert_eq!(damage, None, "{release:?}");
    assert_eq!(&stored.key, &key, "{release:?}");
    stored
}

#[test]
fn the_membership_has_its_members_its_expulsion_and_its_key() {
    for release in Release::since("0.1.0c") {
        let stored = membership(&release);
        let mut file = release.json("membership.json");
        file.as_object_mut().expect("fields").remove("checksum");
        assert_keeps(&stored, &file);

        let ledger = stored.ledger();
        assert_eq!(Vec::from_iter(stored.member_names()), ["node1", "node2"]);
        assert_eq!(Some(ledger.expelled()), expelled::Reader::new(&release.paths()).read().as_ref());
        assert_eq!(ledger.target().map(|(_, new)| &new.key), Some(stored.key.id()));

        let has_summary = ledger.barriers().any(|(_, barrier)| barrier.is_summary());
        assert_eq!(has_summary, release.0 != "0.1.0c");
    }
}

#[test]
fn the_file_of_a_guest_still_fits_its_gateway() {
    for release in Release::since("0.1.0c") {
        let identity = node::Node::load(&node::Paths::new(release.copy("guest").0.clone())).expect("a node").identity;
        let file = release.text("laptop.conf");
        assert!(file.contains(&format!("# node1\nPublicKey = {}\n", identity.wireguard_key())), "{file}");

        let setup = Setup {
            identity,
            name: "node1".to_owned(),
            port: 7946,
            stored: membership(&release),
            configured: Vec::new(),
            ephemeral: false,
            generator: Generator::new(|bytes| bytes.fill(1)),
        };
        let gateway = Membership::new(Now::from_millis(0, 1_900_000_000_000), setup);
        let [guest] = gateway.guests()[..] else { panic!("{release:?} has not one guest") };
        assert_eq!(guest.name, "laptop");
        assert!(file.contains(&format!("\nAddress = {}/32\n", guest.address)), "{file}");
    }
}

#[test]
fn an_invitation_gives_a_new_node_the_key_and_the_seeds() {
    for release in Release::since("0.1.0c") {
        let lines = release.text("invitation.env");
        let variables: Vec<_> = lines.lines().filter_map(|line| line.split_once('=')).collect();

        for (yaml, mut variables) in [(release.text("invitation.yaml"), Vec::new()), (String::new(), variables)] {
            let node = Node::new("stored-invited");
            node.write(YAML, &yaml);
            variables.extend([("NODE_NAME", "new"), ("NODE_ADVERTISE", "192.0.2.1")]);
            let init = node.run(&["init"], &variables);
            assert_eq!(init.code, Some(0), "{release:?}: {}", init.err);

            assert_eq!(node.text(KEYRING), release.text(KEYRING));
            let config = NodeYaml::parse(node.text(YAML).as_bytes()).config;
            assert_eq!(config.discovery.bootstrap_peers[..2], ["198.51.100.6:7946", "198.51.100.10:7946"]);
            assert!(
                lines.contains(&format!("\nNODE_JOIN={}\n", config.discovery.bootstrap_peers.join(","))),
                "{lines}"
            );
        }
    }
}

/// The alerts of node1 after a restart.
fn restarted_alerts(release: &Release) -> Alerts {
    let settings = Settings { has_url: true, has_heartbeat: false, after: Duration::from_secs(10), urls_digest: 0 };
    Alerts::new(Time::ZERO, "node1".to_owned(), settings, stored::ALERTS.intact(&release.paths()))
}

#[test]
fn a_missing_member_keeps_its_time_and_its_alert() {
    for release in Release::since("0.2.0") {
        assert_keeps(&stored::LAST_SEEN.read(&release.paths()).unwrap(), &release.json("last-seen.json"));

        // A node answers with its whole journal if the poll shows that the sender has a different one.
        let mut node = restarted_alerts(&release);
        node.handle(Time::ZERO, alerts::Event::Message("node2".to_owned(), Message::Poll(1, 0, Delivery::Ok)));
        let Some(alerts::Action::Send(_, Message::Entries(entries))) = node.next_action() else { panic!("no journal") };
        assert_keeps(&entries, &release.json("alerts.json")["entries"]);
    }
}

#[test]
fn a_muted_fault_stays_muted() {
    for release in Release::since("0.3.0") {
        let status = restarted_alerts(&release).status();

        assert_eq!(Vec::from_iter(status.muted), ["node1/job/report"], "{release:?}");
    }
}

#[test]
fn a_failed_job_keeps_its_cause() {
    for release in Release::since("0.3.0") {
        let jobs = read_whole(&stored::FAILED_JOBS, &release.paths());

        assert_eq!(json!(jobs), json!({"report": "it exited with status 1"}), "{release:?}");
    }
}

#[test]
fn the_url_of_alerts_still_belongs_to_its_cluster() {
    for release in Release::since("0.3.0") {
        let url = NodeYaml::parse(release.text(YAML).as_bytes()).config.alerts().url.expect("a URL");
        let own = Owner { keys: membership(&release).lineage().1, members: [].into() };
        let other = Owner { keys: ["another key".to_owned()].into(), members: ["another node".to_owned()].into() };

        let owners: UrlOwners = serde_json::from_str(&release.state("alert-urls.json")).expect("the owners");

        assert_keeps(&owners, &release.json("alert-urls.json"));
        assert!(!owners.is_foreign(&url, &own), "{release:?}");
        assert!(owners.is_foreign(&url, &other), "{release:?}");
    }
}

#[test]
fn an_advertised_name_keeps_its_address() {
    for release in Release::since("0.3.0") {
        let text = release.text(YAML).replace("198.51.100.6", "node1.example.org");

        let loaded = config_file::effective(&release.paths_in("advertised"), NodeYaml::parse(text.as_bytes()));

        let Ok((file, _)) = loaded else { panic!("{release:?}: no configuration") };
        let Some(Advertise::Name { address, .. }) = file.config.discovery.advertise else { panic!("{release:?}") };
        assert_eq!(address, Some([198, 51, 100, 6].into()), "{release:?}");
    }
}
