//! The files of a machine's upgrades and of its `cluster.yaml`.

use clusteros_init::agent::machine::{shared_config, upgrade_state};
use clusteros_init::upkeep::settings::shared_config::history::History;
use clusteros_init::upkeep::settings::shared_config::link::{Link, NAMESPACE};
use clusteros_init::upkeep::upgrade::manifest::Claim;
use clusteros_init::upkeep::upgrade::ssh_signature::{self, SshSignature};
use clusteros_init::upkeep::upgrade::{Manifest, TrustedKeys, channel};
use sha2::{Digest, Sha256, Sha512};

use super::{Release, assert_keeps};

const PRODUCT: &str = "cluster-os x86_64";

fn trusted(release: &Release) -> TrustedKeys {
    TrustedKeys::parse(&release.text("upgrade.pub")).expect("a key")
}

/// Splits a file into its content and its appended signature.
fn split_signed(file: &str) -> (&str, &str) {
    file.split_at(ssh_signature::find(file.as_bytes()).expect("a signature"))
}

#[test]
fn an_upgrade_file_is_verified() {
    let release = Release("0.1.0b");
    let file = release.text("clusteros.upgrade");
    let manifest = Manifest::parse(file.as_bytes(), PRODUCT, &trusted(&release)).expect("a manifest");
    assert_eq!(manifest.version.to_string(), "0.1.0-20261225.120000");
    assert_eq!(manifest.architecture, "x86_64".into());

    let image = &file[manifest.length..];
    assert_eq!((image, manifest.size), ("an image\n", 9));
    assert_eq!(manifest.sha256[..], Sha256::digest(image)[..]);
}

#[test]
fn a_channel_lists_the_release_that_was_downloaded_from_it() {
    for release in Release::since("0.2.0") {
        let file = std::fs::read_to_string(release.paths().channel_files().join("2-amd64.upgrade")).expect("a file");
        let (content, signature) = split_signed(&file);
        assert_eq!(ssh_signature::verify(signature.as_bytes(), &Sha512::digest(content), &trusted(&release)), Ok(()));

        let claim = Claim::parse(file.as_bytes()).expect("a manifest");
        let listing = channel::Listing { claim, file: "two.upgrade".to_owned() };
        assert_eq!(channel::parse_index(release.text("channel.txt").as_bytes()), Ok(vec![listing]));
    }
}

#[test]
fn an_upgrade_that_has_begun_keeps_its_state() {
    for release in Release::since("0.2.0") {
        let paths = release.paths();
        assert_keeps(&upgrade_state::ledger(&paths), &release.json("upgrade-ledger.json")["state"]);
        // The next reading of the channel finds the versions of the machines, and so how far the rollout is.
        let mut schedule = release.json("upgrade-schedule.json")["state"].take();
        schedule.as_object_mut().expect("a schedule").retain(|key, _| !["oldest", "rolling"].contains(&key.as_str()));
        assert_keeps(&upgrade_state::scheduler(&paths), &schedule);
        assert_keeps(&upgrade_state::stored_baseline(&paths), &release.json("trial.json"));
    }
}

#[test]
fn a_signed_cluster_yaml_stays_in_force_and_a_new_machine_accepts_it() {
    for release in Release::since("0.2.0") {
        let history = shared_config::history(&release.paths());
        assert_keeps(&history, &release.json("cluster-config.json"));

        let file = release.text("cluster.yaml");
        let (content, signature) = split_signed(&file);
        let signature = SshSignature::parse(signature.as_bytes(), NAMESPACE).expect("a signature");
        assert!(Link::new(history.in_force().expect("a version").statement.clone(), signature).is_authentic());
        assert_eq!(history.chain().file, content);

        let cluster = shared_config::cluster(&release.paths()).expect("a cluster");
        assert!(History::default().accept(history.chain().clone(), &cluster, content.as_bytes()).is_ok());
    }
}
