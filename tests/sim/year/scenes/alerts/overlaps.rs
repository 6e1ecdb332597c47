//! One fault beside another: neither may hide, end or hasten the other.

use super::{Finding, Health, Kind, MINUTE, News, Presence, World, full_disk};

/// The limit of the findings in one answer.
const MAX_FINDINGS: usize = 200;

fn health_with(findings: impl IntoIterator<Item = Finding>) -> Health {
    Health::new(&findings.into_iter().collect(), Some(Vec::new()))
}

fn not_ready() -> Finding {
    Finding::error(Kind::K3s, "", "not ready", "")
}

#[test]
fn each_silence_of_a_node_with_a_lasting_error_is_told() {
    let mut house = World::house(4, 0);
    // With a URL it would be the sender after its first silence, and the takeover would repeat the second post.
    house.configure(2, super::Settings { has_url: false, ..super::SETTINGS });
    *house.health(2) = health_with([not_ready()]);
    house.play(10 * MINUTE);
    house.take_news();

    for news in [News::Fault, News::Recovery, News::Fault] {
        house.set_tunnels(2, news == News::Recovery);
        house.play(30 * MINUTE);
        assert_eq!(house.take_news(), [(news, Kind::Unhealthy, 2)]);
    }
}

#[test]
fn an_agents_fault_outlasts_the_loss_of_its_servers_and_theirs_ends_without_the_agent() {
    let mut house = World::house(3, 0);
    for finding in [not_ready(), Finding { key: "servers".to_owned(), ..not_ready() }.cluster_wide()] {
        *house.health(2) = health_with([finding]);
        house.play(20 * MINUTE);
        assert_eq!(house.take_news(), [(News::Fault, Kind::K3s, 2)]);
    }

    house.power_off(2, Presence::Lost);
    house.play(20 * MINUTE);
    house.health(0).inspected = Some(vec![Kind::Kubernetes]);
    house.play(20 * MINUTE);
    assert_eq!(house.take_news(), [(News::Fault, Kind::Missing, 2), (News::Recovery, Kind::K3s, 2)]);
}

#[test]
fn the_post_about_a_dead_node_omits_short_faults_of_another_node() {
    for seconds in (0..360).step_by(30) {
        let mut house = World::house(3, 0);
        *house.health(1) = health_with([Finding::warning(Kind::Workload, "no-ready-pod", "no ready pod", "")]);
        house.play(3 * MINUTE);
        *house.health(1) = health_with([]);
        house.play(60 * MINUTE);

        house.power_off(2, Presence::Lost);
        house.play(seconds);
        *house.health(1) = health_with([not_ready()]);
        house.play(2 * MINUTE);
        *house.health(1) = health_with([]);
        house.play(20 * MINUTE);
        assert_eq!(house.take_news(), [(News::Fault, Kind::Missing, 2)], "{seconds}");
    }
}

#[test]
fn a_finding_that_is_crowded_out_of_a_full_answer_gets_no_recovery() {
    let mut house = World::house(2, 0);
    for count in [0, MAX_FINDINGS] {
        let units = (0..count).map(|key| Finding::warning(Kind::Unit, key.to_string(), "failed", ""));
        *house.health(1) = health_with(units.chain([full_disk()]));
        house.play(10 * MINUTE);
    }
    for (news, kind, at) in house.take_news() {
        assert_eq!(news, News::Fault, "{kind:?} of machine {at}");
    }
}

#[test]
fn an_open_fault_costs_four_datagrams_an_hour_for_each_node() {
    let mut house = World::house(3, 0);
    *house.health(1) = health_with([full_disk()]);
    house.play(10 * MINUTE);

    house.inbox.messages = 0;
    house.play(60 * MINUTE);
    // For each of the two other nodes: a poll and its answer each minute, and the four datagrams.
    assert_eq!(house.inbox.messages, 2 * (2 * 60 + 4));
}
