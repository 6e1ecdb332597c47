//! What the owner reads: one post for one cause, reminders, and nothing that is muted.

use super::{Event, Finding, House, Kind, MINUTE, News, Presence, SETTINGS, Settings, full_disk, name};
use crate::alerts::message::Message;

const DAY: u64 = 24 * 60 * MINUTE;

fn workloads(count: usize) -> Vec<Finding> {
    (0..count).map(|key| Finding::warning(Kind::Workload, "no ready pod").with_key(key.to_string())).collect()
}

#[test]
fn an_open_fault_hides_no_later_one() {
    let mut house = House::new(3, 0);
    for kind in [Kind::K3sFiles, Kind::DataDisks] {
        house.nodes[1].health.problem = Some("ill".to_owned());
        house.nodes[1].health.findings.push(Finding::error(kind.clone(), "broken"));
        house.run(10 * MINUTE);
        assert_eq!(house.news(), [(News::Fault, kind, 1)]);
    }
}

#[test]
fn a_dead_node_and_its_workloads_share_one_post_and_one_recovery() {
    for lag in (0..=3 * MINUTE).step_by(30_000) {
        let mut house = House::new(3, 0);
        house.nodes[1].health.inspected = Some(vec![Kind::Workload]);
        house.off(2, Presence::Lost);
        house.run(lag);
        house.nodes[1].health.findings = workloads(30);
        house.run(20 * MINUTE);
        assert_eq!((house.news().len(), house.posts), (31, 1), "{lag}");

        house.on(2);
        house.run(lag);
        house.nodes[1].health.findings.clear();
        house.run(20 * MINUTE);
        assert_eq!((house.news().len(), house.posts), (31, 2), "{lag}");
    }
}

#[test]
fn a_workload_recovers_only_when_a_server_has_looked() {
    let mut house = House::new(3, 0);
    house.nodes[1].health.findings = workloads(1);
    house.run(10 * MINUTE);
    (house.nodes[1].health.findings, house.nodes[1].health.inspected) = (Vec::new(), Some(Vec::new()));
    house.run(60 * MINUTE);
    assert_eq!(house.news(), [(News::Fault, Kind::Workload, 1)]);

    house.nodes[2].health.inspected = Some(vec![Kind::Workload]);
    house.run(10 * MINUTE);
    assert_eq!(house.news(), [(News::Recovery, Kind::Workload, 1)]);
}

#[test]
fn the_survivor_of_two_nodes_is_not_blamed() {
    let mut house = House::new(2, 0);
    house.off(0, Presence::Lost);
    house.nodes[1].health.findings = vec![Finding::error(Kind::Mesh, "alone").with_peers([name(0)])];
    house.run(60 * MINUTE);
    assert_eq!(house.news(), [(News::Fault, Kind::Missing, 0)]);
}

#[test]
fn a_power_cut_of_the_house_makes_one_post() {
    let mut house = House::new(6, 0);
    (0..6).for_each(|at| house.off(at, Presence::Lost));
    for at in 0..6 {
        house.nodes[at].health.findings = vec![Finding::event(Kind::Crash, "1", "no shutdown")];
        house.on(at);
        house.run(MINUTE);
    }
    house.run(60 * MINUTE);
    assert_eq!((house.news().len(), house.posts), (6, 1));
}

#[test]
fn one_reminder_a_day_lists_what_is_open_whichever_node_sends() {
    for count in [1, 3] {
        let mut house = House::new(count, 0);
        house.nodes[0].health.findings = vec![full_disk(), Finding::warning(Kind::Unit, "web")];
        for _ in 0..10 {
            house.run(DAY / 3);
            let sender = house.sender();
            house.off(sender, Presence::Left);
            house.run(MINUTE);
            house.on(sender);
        }
        let reminders = house.news().into_iter().filter(|(news, ..)| *news == News::Reminder).count();
        assert_eq!((reminders, house.posts), (3 * 2, 1 + 3), "{count}");
    }
}

#[test]
fn a_mute_on_any_node_outlasts_reboots_and_hides_nothing_else() {
    let mut house = House::new(3, 0);
    house.nodes[2].health.findings = vec![full_disk()];
    house.run(10 * MINUTE);
    house.news();
    let mute = |is_muted| Event::Message(name(1), Message::Mute("pc2/disk_full/var".to_owned(), is_muted));

    house.deliver(1, mute(true));
    house.run(2 * MINUTE);
    (0..3).for_each(|at| house.on(at));
    house.run(2 * DAY);
    house.nodes[1].health.findings = vec![full_disk()];
    house.run(10 * MINUTE);
    assert_eq!(house.news(), [(News::Fault, Kind::DiskFull, 1)]);

    house.deliver(1, mute(false));
    house.run(10 * MINUTE);
    assert_eq!(house.news(), [(News::Fault, Kind::DiskFull, 2)]);
}

#[test]
fn a_node_without_gossip_reports_itself_unless_another_one_can() {
    for (count, others_have_url) in [(1, false), (3, false), (3, true)] {
        let mut house = House::new(count, 0);
        (1..count).for_each(|at| house.configure(at, Settings { has_url: others_have_url, ..SETTINGS }));
        house.run(10 * MINUTE);

        (house.nodes[0].is_blind, house.nodes[0].side) = (true, 1);
        house.nodes[0].health.findings = vec![Finding::error(Kind::Mesh, "no gossip")];
        house.run(20 * MINUTE);
        assert_eq!(house.news(), [(News::Fault, if others_have_url { Kind::Missing } else { Kind::Mesh }, 0)]);
    }
}

#[test]
fn a_slow_node_is_not_called_old() {
    let mut house = House::new(3, 0);
    house.configure(1, Settings { has_url: false, ..SETTINGS });
    (house.nodes[1].ignores_polls, house.nodes[1].is_slow) = (true, true);
    house.run(10 * MINUTE);
    assert_eq!((house.news(), house.nodes[0].machine.as_ref().unwrap().status().findings()), (vec![], vec![]));
}
