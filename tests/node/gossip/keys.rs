//! Tests key changes, started by `gossipd` or by `serf agent`.

use std::fs;

use crate::cluster::{Program, cluster, no_serf};
use kit::need;
use kit::{EVENTUALLY, directory, wait_until};

const OLD_KEY: &str = "Vk/hxhubMAAPFe+bEcR5FGmiRas2bpzCs5FfX1eQpTM=";
const SHORT_KEY: &str = "dGVzdGtleTE2Ynl0ZXMhIQ==";
const LONG_KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

#[test]
fn keys_are_rotated_from_either_side() {
    need!(no_serf());
    use Program::{Ours, Serf};

    let dir = directory("keys");
    let agents = cluster(&dir, &[Ours, Serf, Ours], |configuration| {
        let file = dir.join(format!("keyring-{}", configuration["node_name"].as_str().expect("a name")));
        fs::write(&file, format!("[\"{OLD_KEY}\"]")).expect("a keyring");
        configuration["keyring_file"] = file.display().to_string().into();
    });
    let mut old = OLD_KEY;

    // The columns: the index of the agent that gets the commands, and the new key.
    for (asked, new) in [(0, SHORT_KEY), (1, LONG_KEY)] {
        let agent = &agents[asked];
        let output = agent.serf(&["keys", "-install", new]);
        assert!(output.contains("Successfully installed key"), "{output}");

        let output = agent.serf(&["keys", "-use", new]);
        assert!(output.contains("Successfully changed primary key"), "{output}");

        let (success, output) = agent.try_serf(&["keys", "-remove", new]);
        assert!(!success, "{output}");
        assert!(output.contains("Removing the primary key is not allowed"), "{output}");
        assert!(output.contains("3/3 nodes reported failure"), "{output}");

        let output = agent.serf(&["keys", "-remove", old]);
        assert!(output.contains("Successfully removed key"), "{output}");

        for agent in &agents {
            let listed = agent.serf(&["keys", "-list"]);
            assert!(listed.contains(&format!("{new}  [3/3]")), "{listed}");
            assert!(!listed.contains(old), "{listed}");
            let file = dir.join(format!("keyring-{}", agent.name));
            wait_until("the keyring is kept", EVENTUALLY, || {
                fs::read_to_string(&file).is_ok_and(|text| text == format!("[\n  \"{new}\"\n]"))
            });
        }

        let (success, output) = agent.try_serf(&["keys", "-use", old]);
        assert!(!success, "{output}");
        assert!(output.contains("Requested key is not in the keyring"), "{output}");
        old = new;
    }

    for agent in &agents {
        agents.iter().for_each(|other| agent.wait_for_status(&other.name, "alive"));
    }
}

#[test]
fn a_failed_write_of_the_keyring_is_reported() {
    need!(no_serf());
    use Program::{Ours, Serf};

    let root = directory("unkept");
    let dir_of = |name: &str| root.join(format!("of-{name}"));
    let agents = cluster(&root, &[Ours, Serf], |configuration| {
        let dir = dir_of(configuration["node_name"].as_str().expect("a name"));
        fs::create_dir(&dir).expect("a directory");
        let file = dir.join("keyring");
        fs::write(&file, format!("[\"{OLD_KEY}\"]")).expect("a keyring");
        configuration["keyring_file"] = file.display().to_string().into();
    });

    for (victim, new) in [(0, SHORT_KEY), (1, LONG_KEY)] {
        let dir = dir_of(&agents[victim].name);
        fs::remove_dir_all(&dir).expect("its directory is removed");

        for asked in &agents {
            let (success, output) = asked.try_serf(&["keys", "-install", new]);
            assert!(!success, "{output}");
            assert!(output.contains("1/2 nodes reported failure"), "{output}");
            assert!(output.contains("Failed to write keyring file"), "{output}");
        }

        fs::create_dir(&dir).expect("a directory");
        let output = agents[victim].serf(&["keys", "-install", new]);
        assert!(output.contains("Successfully installed key"), "{output}");
        kit::assert_contains(fs::read_to_string(dir.join("keyring")).expect("it is kept"), new);
    }
}

#[test]
fn nodes_without_the_key_cannot_join() {
    need!(no_serf());
    use Program::{Ours, Serf};

    let dir = directory("stranger");
    let agents = cluster(&dir, &[Ours, Serf], |configuration| configuration["encrypt_key"] = OLD_KEY.into());

    for (name, key) in [("plain", ""), ("other", LONG_KEY)] {
        for program in [Ours, Serf] {
            let stranger = crate::cluster::Agent::start(&dir, program, name, |configuration| {
                configuration["encrypt_key"] = key.into();
            });

            for agent in &agents {
                assert!(!stranger.try_serf(&["join", &agent.gossip]).0);
                assert!(!agent.try_serf(&["join", &stranger.gossip]).0);
            }
            assert_eq!(stranger.statuses().len(), 1);
        }
    }

    for agent in &agents {
        assert_eq!(agent.statuses().len(), 2);
        agents.iter().for_each(|other| agent.wait_for_status(&other.name, "alive"));
    }

    if std::env::var_os("UNDER_TEST").is_none() {
        // The many refusals are of at most two kinds. The log has one line for each kind, with the sender.
        let log = agents[0].log();
        let refusals = log.lines().filter(|line| line.contains("Stream refused")).count();
        assert!((1..=2).contains(&refusals), "{refusals}: {log}");
        assert!(log.contains("from=127.0.0.1:"), "{refusals}: {log}");
    }
}
