//! The files of a machine: its upgrades, its `cluster.yaml`, its disks, and the stick that has installed it.

use std::time::Duration;

use base::UnixTime;
use clusteros_init::config::NodeYaml;
use clusteros_init::config::install::Permission;
use clusteros_init::node::machine::{shared_config, soak_state, upgrade_state};
use clusteros_init::node::paths::Paths;
use clusteros_init::upkeep::checks::Check;
use clusteros_init::upkeep::disk_takeover;
use clusteros_init::upkeep::settings::checked_trial::{CheckedTrial, Subject, Unproven};
use clusteros_init::upkeep::settings::shared_config::history::History;
use clusteros_init::upkeep::settings::shared_config::link::{Link, NAMESPACE};
use clusteros_init::upkeep::settings::stick;
use clusteros_init::upkeep::upgrade::ledger::Ledger;
use clusteros_init::upkeep::upgrade::manifest::Claim;
use clusteros_init::upkeep::upgrade::soak::{RETRY_DELAY, Soak, Stage, Standing};
use clusteros_init::upkeep::upgrade::ssh_signature::{self, SshSignature};
use clusteros_init::upkeep::upgrade::{Manifest, TrustedKeys, Version, channel};
use network::removed;
use node::state::stored;
use sha2::{Digest, Sha256, Sha512};

use super::{Release, assert_keeps, json_at, read_whole};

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
    assert_eq!(image, "an image\n");
    assert_eq!(manifest.size, 9);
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
        // `oldest` and `rolling` need not be kept. The next reading of the channel finds the versions of the machines,
        // and so how far the rollout is.
        let mut schedule = release.json("upgrade-schedule.json")["state"].take();
        schedule.as_object_mut().expect("a schedule").retain(|key, _| !["oldest", "rolling"].contains(&key.as_str()));
        assert_keeps(&upgrade_state::scheduler(&paths, removed::names), &schedule);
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
        assert_eq!(History::default().accept(history.chain().clone(), &cluster, content.as_bytes()), Ok(()));
    }
}

fn version(text: &str) -> Version {
    text.parse().expect("a version")
}

/// Reads the soak, and checks that no value is lost.
#[track_caller]
fn read_soak(paths: &Paths) -> Soak {
    let record = soak_state::FILE.read(paths).expect("an intact file").expect("a file");

    // Only 0.3.0 has this field. Later releases decide by the number of failures alone.
    let mut stored = json_at(&soak_state::FILE.path(paths));
    stored["soak"].as_object_mut().expect("a soak").remove("was_unexplained");
    assert_keeps(&record, &stored);

    record.soak
}

/// Reads the ledger, and checks that no value is lost.
#[track_caller]
fn read_ledger(paths: &Paths) -> Ledger {
    let own = upgrade_state::ledger(paths);
    assert_keeps(&own, &json_at(&paths.upgrade_ledger())["state"]);
    own.ledger
}

#[test]
fn a_running_soak_keeps_the_time_that_it_has_run() {
    for release in Release::since("0.3.0") {
        let soak = read_soak(&release.paths());

        let standing = soak.standing(&version("2"), Duration::from_secs(50), UnixTime::EPOCH);

        let left = Duration::from_secs(if release.0 == "0.4.1" { 50 } else { 47 });
        assert_eq!(standing, Some(Standing::Soaking(left)), "{release:?}");
    }
}

#[test]
fn a_failed_soak_keeps_its_fault() {
    for release in Release::since("0.3.0") {
        let soak = read_soak(&release.paths_in("failed-soak"));

        let Stage::Failed { late_fault, .. } = soak.stage else { panic!("{release:?}: {soak:?}") };
        assert_eq!(late_fault.as_deref(), Some("the unit sync keeps restarting: it exited with status 1"));
    }
}

#[test]
fn what_a_failed_release_has_broken_stays_expected() {
    for release in Release::since("0.4.1") {
        let paths = release.paths_in("failed-soak");

        let harm = upgrade_state::harm(&paths).expect("a record");

        assert_keeps(&harm, &json_at(&release.path("failed-soak/var/lib/cluster-os/upgrade-harm.json")));
        assert!(harm.expected(&version("3")).contains(&Check::Unit("sync".into())), "{harm:?}");
        kit::assert_contains(harm.finding().expect("a finding").to_string(), "before 2 still fails: the unit sync");
    }
}

#[test]
fn a_release_that_0_3_0_has_barred_gets_no_second_try() {
    let paths = Release("0.3.0").paths_in("failed-soak");

    let standing = read_soak(&paths).standing(&version("1"), Duration::ZERO, UnixTime::EPOCH);

    assert_eq!(standing, None);
    assert!(read_ledger(&paths).bars(&version("2")));
}

#[test]
fn a_release_that_has_failed_once_gets_its_second_try_after_a_day() {
    for release in Release::since("0.4.0") {
        let paths = release.paths_in("failed-soak");
        let soak = read_soak(&paths);
        let Stage::Failed { at, .. } = soak.stage else { panic!("{release:?}: {soak:?}") };

        let standing = |now| soak.standing(&version("1"), Duration::ZERO, now);
        let ledger = read_ledger(&paths);

        assert_eq!(standing(at), Some(Standing::Suspended(version("2"))));
        assert_eq!(standing(at + RETRY_DELAY), Some(Standing::Retry(version("2"))));
        assert!(!ledger.bars(&version("2")));
        assert_eq!(ledger.open_attempt().map(|attempt| attempt.serial), Some(1));
    }
}

#[test]
fn the_ledger_keeps_a_second_try_that_has_succeeded() {
    for release in Release::since("0.4.0") {
        let ledger = read_ledger(&release.paths_in("second-try"));

        let attempt = ledger.attempt().expect("an attempt");
        assert_eq!(attempt.serial, 2);
        assert_eq!(attempt.node, "node1");
        assert_eq!(attempt.version, version("2"));
        assert_eq!(ledger.open_attempt(), None);
    }
}

#[test]
fn a_used_stick_erases_no_disk_and_only_an_edit_counts_as_a_correction() {
    for release in Release::since("0.4.0") {
        let file = release.text("stick/node.yaml");
        let edited = file.replace("node1", "node2");
        let path = release.path("stick").join(stick::RECORD);

        let record: stick::Record = serde_json::from_value(json_at(&path)).expect("a record");

        assert_keeps(&record, &json_at(&path));
        assert_eq!(NodeYaml::parse(file.as_bytes()).config.install.expect("a value").permission, Permission::IfEmpty);
        assert!(!record.is_outdated(file.as_bytes()));
        assert!(record.is_outdated(edited.as_bytes()));
    }
}

#[cfg(feature = "machine")]
#[test]
fn the_marker_and_the_record_of_a_used_stick_name_the_same_disk() {
    use appliance::facts::Marker;
    use appliance::layout::Guid;

    for release in Release::since("0.4.0") {
        let marker = release.text(&format!("stick/var/{}", Marker::Prepared.file_name()));
        let record: stick::Record =
            serde_json::from_value(json_at(&release.path("stick").join(stick::RECORD))).expect("a record");

        let prepared = Guid::parse(&marker).expect("a GUID");

        assert_eq!(Guid::parse(&record.node), Some(prepared));
    }
}

#[test]
fn a_data_disk_keeps_its_mount_point() {
    let wanted = NodeYaml::parse(b"disks: {/mnt/media: {label: media}}").config.disks;

    for release in Release::since("0.3.0") {
        let takeovers = read_whole(&stored::DISK_TAKEOVERS, &release.paths_in("disks"));

        assert_eq!(takeovers.stage("/mnt/media", &wanted["/mnt/media"]), disk_takeover::Stage::Established);
    }
}

#[test]
fn a_failing_disk_is_reported() {
    for release in Release::since("0.3.0") {
        let findings = read_whole(&stored::SMART, &release.paths_in("disks")).findings();

        let [finding] = &findings[..] else { panic!("{release:?}: {findings:?}") };
        assert!(finding.to_string().contains("/dev/sdb (WD 7) fails its SMART check"), "{finding}");
    }
}

#[test]
fn a_rollout_is_remembered() {
    for release in Release::since("0.3.0") {
        let runs = read_whole(&stored::ROLLOUTS, &release.paths_in("from-source"));

        assert_eq!(runs, ["node2 5f0c1e7a9b3d2468"]);
    }
}

#[test]
fn a_node_yaml_on_trial_keeps_its_checks_and_its_predecessor() {
    for release in Release::since("0.3.0") {
        let stored = json_at(&release.path("from-source/var/lib/cluster-os/config-unproven.json"));

        let unproven: Unproven = serde_json::from_value(stored.clone()).expect("a record");
        let trial: CheckedTrial = serde_json::from_value(stored["probation"].clone()).expect("a trial");

        assert_keeps(&unproven, &stored);
        assert_eq!(trial.checks, [Check::Address, Check::Unit("gossipd".into()), Check::Peer].into());
        let Subject::Own(Some(former)) = trial.subject else { panic!("{release:?}: no former node.yaml") };
        assert_eq!(former, b"discovery: {node_name: node1}\n");
    }
}

#[cfg(feature = "machine")]
#[test]
fn an_applied_volume_cidata_does_not_undo_an_edit() {
    use appliance::nocloud::{self, Applied, Files, Seed};

    let name_after = |applied: &Applied| {
        let mut seed = Seed::read(Files { meta_data: b"local-hostname: node1\n", ..Files::default() });
        let merged = nocloud::merge(b"discovery:\n  node_name: edited\n", applied, &mut seed).expect("a node.yaml");
        NodeYaml::parse(&merged).config.discovery.node_name.expect("a name")
    };
    assert_eq!(name_after(&Applied::default()), "node1");

    for release in Release::since("0.3.0") {
        let stored = json_at(&release.path("from-source/config/cidata.json"));

        let applied: Applied = serde_json::from_value(stored.clone()).expect("a record");

        assert_keeps(&applied, &stored);
        assert_eq!(name_after(&applied), "edited", "{release:?}");
    }
}

#[cfg(feature = "machine")]
#[test]
fn a_rebooted_stick_names_its_disk_and_its_machine() {
    use appliance::facts::Marker;
    use appliance::layout::Guid;

    let disk = Guid::parse("5deee920-fda2-45ac-8215-527fc051e756").expect("a GUID");

    for release in Release::since("0.3.0") {
        let read = |stick: &str, marker: Marker| release.text(&format!("from-source/{stick}/{}", marker.file_name()));

        assert_eq!(Guid::parse(&read("stick", Marker::Installed)), Some(disk));
        assert_eq!(Guid::parse(&read("failed-stick", Marker::Failed)), Some(disk));
        assert_eq!(read("stick", Marker::Machine), "52:54:00:12:34:56\n52:54:00:12:34:57\n");
    }
}

#[cfg(feature = "machine")]
#[test]
fn the_marker_of_an_install_before_a_reset_keeps_its_name() {
    for release in Release::since("0.3.0") {
        let marker = release.path("from-source/config").join(appliance::reset::WAS_INSTALLED);

        assert!(marker.exists(), "{release:?}");
    }
}

/// These markers tell the next boot of a step that has begun. That boot may run a later image.
#[cfg(feature = "machine")]
#[test]
fn the_markers_of_an_unfinished_install_or_reset_keep_their_names() {
    use appliance::facts::Marker;

    assert_eq!(Marker::Preparing.file_name(), "install-on.new");
    assert_eq!(Marker::ResetDraft.file_name(), "reset.new");
    assert_eq!(Marker::Reset.file_name(), "reset");
    assert_eq!(Marker::Wiping.file_name(), "reset-wiping");
}
