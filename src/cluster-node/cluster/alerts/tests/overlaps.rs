//! One fault beside another: neither may hide, end or hasten the other.

use super::{Finding, Health, House, Kind, MINUTE, News, Presence, full_disk};
use crate::alerts::health::MAX_FINDINGS;
use crate::alerts::journal::Journal;

fn with(findings: impl IntoIterator<Item = Finding>) -> Health {
    Health::new(&findings.into_iter().collect(), Some(Vec::new()))
}

fn not_ready() -> Finding {
    Finding::error(Kind::K3s, "not ready").with_key("")
}

#[test]
fn each_silence_of_a_node_with_a_lasting_error_is_told() {
    let mut house = House::new(4, 0);
    // With a URL it would be the sender after its first silence, and the takeover would repeat the second post.
    house.configure(2, super::Settings { has_url: false, ..super::SETTINGS });
    house.nodes[2].health = with([not_ready()]);
    house.run(10 * MINUTE);
    house.news();

    for news in [News::Fault, News::Recovery, News::Fault] {
        house.nodes[2].has_tunnels = news == News::Recovery;
        house.run(30 * MINUTE);
        assert_eq!(house.news(), [(news, Kind::Unhealthy, 2)]);
    }
}

#[test]
fn an_agent_recovers_neither_by_losing_its_servers_nor_keeps_their_fault_open() {
    let mut house = House::new(3, 0);
    for finding in [not_ready(), not_ready().with_key("servers").cluster_wide()] {
        house.nodes[2].health = with([finding]);
        house.run(20 * MINUTE);
        assert_eq!(house.news(), [(News::Fault, Kind::K3s, 2)]);
    }

    house.off(2, Presence::Lost);
    house.run(20 * MINUTE);
    house.nodes[0].health.inspected = Some(vec![Kind::Kubernetes]);
    house.run(20 * MINUTE);
    assert_eq!(house.news(), [(News::Fault, Kind::Missing, 2), (News::Recovery, Kind::K3s, 2)]);
}

#[test]
fn a_dead_node_brings_no_short_restart_and_no_old_deployment_into_its_post() {
    for seconds in (0..360).step_by(30) {
        let mut house = House::new(3, 0);
        house.nodes[1].health = with([Finding::warning(Kind::Workload, "no ready pod")]);
        house.run(3 * MINUTE);
        house.nodes[1].health = with([]);
        house.run(60 * MINUTE);

        house.off(2, Presence::Lost);
        house.run(seconds * 1000);
        house.nodes[1].health = with([not_ready()]);
        house.run(2 * MINUTE);
        house.nodes[1].health = with([]);
        house.run(20 * MINUTE);
        assert_eq!(house.news(), [(News::Fault, Kind::Missing, 2)], "{seconds}");
    }
}

#[test]
fn a_finding_that_gives_way_to_others_has_not_ended() {
    let mut house = House::new(2, 0);
    for count in [0, MAX_FINDINGS] {
        let units = (0..count).map(|key| Finding::warning(Kind::Unit, "failed").with_key(key.to_string()));
        house.nodes[1].health = with(units.chain([full_disk()]));
        house.run(10 * MINUTE);
    }
    assert!(house.news().iter().all(|(news, ..)| *news == News::Fault));
}

#[test]
fn an_open_fault_costs_four_datagrams_an_hour_for_each_node() {
    let mut house = House::new(3, 0);
    house.nodes[1].health = with([full_disk()]);
    house.run(10 * MINUTE);

    house.messages = 0;
    house.run(60 * MINUTE);
    assert_eq!(house.messages, 2 * (2 * 60 + 4));
}

#[test]
fn the_digest_of_a_changed_entry_is_that_of_its_released_json() {
    let mut journal = Journal::default();
    journal.set_muted("pc1/missing", true);
    journal.set_muted("pc1/missing", false);

    let json = concat!(
        r#"[{"kind":"mute","node":"","key":"pc1/missing"},{"posts":2,"version":2,"is_event":true,"#,
        r#""is_present":false,"for_ms":0,"flaps":0,"node":"","text":""}]"#
    );
    assert_eq!(journal.digest().to_be_bytes(), <sha2::Sha256 as sha2::Digest>::digest(json)[..4]);
}
