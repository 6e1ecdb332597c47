//! The messages of the last release, with every field. A node must read each, and write the same again: the last
//! release misjudges a peer that leaves a field out, or drops the whole message. Never change the files. The messages
//! of the membership are private to the crate `cluster`, which has their test.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use clusteros_init::cluster::{alerts, summary};
use clusteros_init::k3s_policy::removal;
use clusteros_init::upkeep::settings::shared_config;
use clusteros_init::upkeep::upgrade::rollout;
use kit::golden::golden;

#[track_caller]
fn assert_round_trip<T: DeserializeOwned + Serialize>(name: &str) {
    let lines = golden(&format!("messages-0.4.1/{name}.jsonl"));
    assert!(!lines.is_empty());

    for line in lines.lines() {
        let message: T = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        let released: Value = serde_json::from_str(line).expect("JSON");
        assert_eq!(serde_json::to_value(message).expect("JSON"), released);
    }
}

#[test]
fn those_of_upgrades_and_the_lease_keep_every_field() {
    assert_round_trip::<rollout::Request>("upgrade-request");
    assert_round_trip::<rollout::Report>("upgrade-report");
}

#[test]
fn those_of_cluster_yaml_keep_every_field() {
    assert_round_trip::<shared_config::peers::Request>("shared-config-request");
    assert_round_trip::<shared_config::peers::Response>("shared-config-response");
}

#[test]
fn those_of_removals_keep_every_field() {
    assert_round_trip::<removal::messages::Request>("removal-request");
    assert_round_trip::<removal::messages::Answer>("removal-answer");
}

#[test]
fn alerts_and_summaries_keep_every_field() {
    assert_round_trip::<alerts::message::Message>("alert");
    assert_round_trip::<summary::Summary>("summary");
}
