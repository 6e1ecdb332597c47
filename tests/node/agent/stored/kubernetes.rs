//! What `node-agent` stores about k3s.

use std::time::Duration;

use base::UnixTime;
use clusteros_init::config::NodeYaml;
use findings::Kind;
use findings::boot::Boot;
use k3s_policy::restore::{Intent, Source};
use k3s_policy::version::Version;
use node::state::{boots, stored};
use upkeep::checks::Check;
use upkeep::k3s_binary::trial::Phase;

use super::{Release, assert_keeps, json_at, read_whole};
use crate::YAML;

/// A boot whose id is in none of the stored files.
fn later_boot() -> Boot {
    Boot { id: "later".to_owned(), age: Duration::ZERO }
}

#[test]
fn the_data_of_k3s_keeps_its_version_and_its_options() {
    for release in Release::since("0.3.0") {
        let setup = read_whole(&stored::K3S_SETUP, &release.paths_in("k3s"));

        assert_eq!(setup.version, Some(Version { minor: 34, patch: 2, revision: 1 }), "{release:?}");
        assert_eq!(setup.secrets_encryption, release.0 != "0.4.1", "{release:?}");
    }
}

/// `tests/node/k3s/transition.rs` migrates these files.
#[test]
fn the_seal_is_a_copy_of_kubelets_certificate() {
    let read = |file: &str| Release("0.4.1").text(&format!("k3s{file}"));

    assert_eq!(read("/var/lib/rancher/k3s/clusteros-setup.seal"), read(k3s_policy::rename::KUBELET_CERTIFICATE));
}

#[test]
fn a_k3s_that_has_failed_its_trial_stays_failed() {
    for release in Release::since("0.3.0") {
        let paths = release.paths_in("k3s");

        let trial = read_whole(&stored::K3S_TRIAL, &paths).expect("a trial");
        let failed = read_whole(&stored::K3S_FAILED, &paths);

        assert!(matches!(&trial.phase, Phase::Failed(cause) if cause.contains("keeps restarting")), "{trial:?}");
        assert!(trial.previous.is_some(), "{release:?}");
        assert!(trial.before.contains(&Check::Unit("k3s".to_owned())), "{trial:?}");
        assert_eq!(failed, Some(Version { minor: 34, patch: 13, revision: 1 }));
    }
}

#[test]
fn a_server_knows_its_restores_of_etcd() {
    for release in Release::since("0.3.0") {
        let history = read_whole(&stored::K3S_ETCD, &release.paths_in("k3s"));

        let completed = history.current.expect("a completed restore");
        let (failed, cause) = history.failed.expect("a failed restore");
        assert!(completed.after.is_some(), "{release:?}");
        assert!(failed > completed.epoch, "{release:?}");
        assert!(cause.ends_with("no space left on device"), "{cause}");
    }
}

#[test]
fn an_interrupted_restore_of_etcd_keeps_its_step() {
    for release in Release::since("0.3.0") {
        let stored = json_at(&release.paths_in("k3s-restoring").k3s_restore());

        let intent: Intent = serde_json::from_value(stored.clone()).expect("an intent");

        assert_keeps(&intent, &stored);
        assert_eq!(intent.source, Source::OwnData);
        assert!(intent.is_set_aside, "{release:?}");
    }
}

#[test]
fn the_token_that_an_expelled_node_knows_is_reported() {
    for release in Release::since("0.3.0") {
        let config = NodeYaml::parse(release.text(YAML).as_bytes()).config;
        let token = config.cluster.auth_key.and_then(|key| key.token()).expect("a token");
        let leaks = read_whole(&stored::K3S_LEAKS, &release.paths_in("k3s"));

        let holders = leaks.iter().filter(|(_, leak)| leak.has(&token)).map(|(_, leak)| leak.name.as_str());
        assert_eq!(Vec::from_iter(holders), ["node2"], "{release:?}");
    }
}

#[test]
fn a_killed_pod_is_reported() {
    for release in Release::since("0.3.0") {
        let paths = release.paths_in(if release.0 == "0.4.1" { "from-source" } else { "k3s" });
        let killed = json_at(&stored::KILLED_PODS.path(&paths))["stops"][0]["at"].as_u64().expect("a time");

        let record = read_whole(&stored::KILLED_PODS, &paths);
        let findings = record.findings(&later_boot(), UnixTime::from_secs(killed), node::clock::date);

        let [finding] = &findings[..] else { panic!("{release:?}: {findings:?}") };
        assert!(finding.to_string().contains("default/db-0"), "{finding}");
        assert!(finding.to_string().contains("at the end of their grace period"), "{finding}");
    }
}

#[test]
fn a_power_cut_is_reported() {
    for release in Release::since("0.3.0") {
        let paths = release.paths_in("k3s");
        let crashed = json_at(&boots::FILE.path(&paths))["crashes"][0]["at"].as_u64().expect("a time");

        let record = read_whole(&boots::FILE, &paths);
        let findings = record.findings(&later_boot(), UnixTime::from_secs(crashed), node::clock::date);

        assert_eq!(Vec::from_iter(findings.iter().map(|finding| &finding.kind)), [&Kind::Crash], "{release:?}");
    }
}

#[test]
fn a_renewal_of_the_certificates_keeps_its_attempts() {
    for release in Release::since("0.3.0") {
        let attempt = read_whole(&stored::K3S_RENEWAL, &release.paths_in("from-source"));

        assert_eq!(attempt.at, UnixTime::from_secs(1_798_943_309));
        assert_eq!(attempt.expiry, UnixTime::from_secs(1_801_535_309));
        assert_eq!(attempt.count, 2);
    }
}
