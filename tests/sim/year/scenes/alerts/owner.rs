//! What the owner reads: one post for one cause, reminders, and nothing that is muted.

use clusteros_init::cluster::alerts::message::Message;

use super::{Event, Finding, Kind, MINUTE, News, Presence, SETTINGS, Settings, World, full_disk, name};
use crate::calendar::DAY;

fn workloads(count: usize) -> Vec<Finding> {
    (0..count).map(|key| Finding::warning(Kind::Workload, key.to_string(), "no ready pod", "")).collect()
}

#[test]
fn muting_the_shutdown_of_a_node_does_not_mute_its_failure() {
    let mut house = World::house(3, 0);
    house.tell_alerts(0, Event::Message(name(0), Message::Mute("pc2/missing/shutdown".to_owned(), true)));
    for (absence, news) in [(Presence::Left, vec![]), (Presence::Lost, vec![News::Fault, News::Recovery])] {
        house.power_off(2, absence);
        house.play(60 * MINUTE);
        house.start(2);
        house.play(60 * MINUTE);
        assert_eq!(Vec::from_iter(house.take_news().into_iter().map(|(news, ..)| news)), news);
    }
}

#[test]
fn a_disk_that_takes_no_writes_is_told_once() {
    let mut house = World::house(1, 0);
    let unsaved = Finding::error(Kind::Membership, "unable-to-write-membership.json", "unsaved", "");
    house.health(0).findings = vec![Finding::error(Kind::Storage, "/var", "no writes", ""), unsaved, full_disk()];
    house.play(20 * MINUTE);
    assert_eq!(house.take_news(), [(News::Fault, Kind::Storage, 0)]);
}

#[test]
fn an_open_fault_hides_no_later_one() {
    let mut house = World::house(3, 0);
    for kind in [Kind::K3sFiles, Kind::DataDisks] {
        house.health(1).problem = Some("ill".to_owned());
        house.health(1).findings.push(Finding::error(kind.clone(), "broken", "broken", ""));
        house.play(10 * MINUTE);
        assert_eq!(house.take_news(), [(News::Fault, kind, 1)]);
    }
}

#[test]
fn a_dead_node_and_its_workloads_share_one_post_and_one_recovery() {
    for lag in (0..=3 * MINUTE).step_by(30) {
        let mut house = World::house(3, 0);
        house.health(1).inspected = Some(vec![Kind::Workload]);
        house.power_off(2, Presence::Lost);
        house.play(lag);
        house.health(1).findings = workloads(30);
        house.play(20 * MINUTE);
        assert_eq!(house.take_news().len(), 31, "{lag}");
        assert_eq!(house.inbox.posts, 1, "{lag}");

        house.start(2);
        house.play(lag);
        house.health(1).findings.clear();
        house.play(20 * MINUTE);
        assert_eq!(house.take_news().len(), 31, "{lag}");
        assert_eq!(house.inbox.posts, 2, "{lag}");
    }
}

#[test]
fn a_workload_recovers_only_when_a_server_has_looked() {
    let mut house = World::house(3, 0);
    house.health(1).findings = workloads(1);
    house.play(10 * MINUTE);
    house.health(1).findings = Vec::new();
    house.health(1).inspected = Some(Vec::new());
    house.play(60 * MINUTE);
    assert_eq!(house.take_news(), [(News::Fault, Kind::Workload, 1)]);

    house.health(2).inspected = Some(vec![Kind::Workload]);
    house.play(10 * MINUTE);
    assert_eq!(house.take_news(), [(News::Recovery, Kind::Workload, 1)]);
}

#[test]
fn the_survivor_of_two_nodes_is_not_blamed() {
    let mut house = World::house(2, 0);
    house.power_off(0, Presence::Lost);
    house.health(1).findings = vec![Finding::error(Kind::Mesh, "alone", "alone", "").with_peers([name(0)])];
    house.play(60 * MINUTE);
    assert_eq!(house.take_news(), [(News::Fault, Kind::Missing, 0)]);
}

#[test]
fn a_power_cut_of_the_house_makes_one_post() {
    let mut house = World::house(6, 0);
    (0..6).for_each(|at| house.power_off(at, Presence::Lost));
    for at in 0..6 {
        house.health(at).findings = vec![Finding::event(Kind::Crash, "1", "no shutdown", "")];
        house.start(at);
        house.play(MINUTE);
    }
    house.play(60 * MINUTE);
    assert_eq!(house.take_news().len(), 6);
    assert_eq!(house.inbox.posts, 1);
}

#[test]
fn one_reminder_a_day_lists_what_is_open_whichever_node_sends() {
    for count in [1, 3] {
        let mut house = World::house(count, 0);
        house.health(0).findings = vec![full_disk(), Finding::warning(Kind::Unit, "web", "web", "")];

        for _ in 0..10 {
            house.play(DAY / 3);
            let sender = house.sender();
            house.power_off(sender, Presence::Left);
            house.play(MINUTE);
            house.start(sender);
        }

        let reminders = house.take_news().into_iter().filter(|(news, ..)| *news == News::Reminder).count();
        // Three reminders of two lines each, after the first post.
        assert_eq!(reminders, 3 * 2, "{count}");
        assert_eq!(house.inbox.posts, 1 + 3, "{count}");
    }
}

#[test]
fn a_mute_on_any_node_outlasts_reboots_and_hides_nothing_else() {
    let mut house = World::house(3, 0);
    house.health(2).findings = vec![full_disk()];
    house.play(10 * MINUTE);
    house.take_news();
    let mute = |is_muted| Event::Message(name(1), Message::Mute("pc2/disk_full/var".to_owned(), is_muted));

    house.tell_alerts(1, mute(true));
    house.play(2 * MINUTE);
    (0..3).for_each(|at| house.start(at));
    house.play(2 * DAY);
    house.health(1).findings = vec![full_disk()];
    house.play(10 * MINUTE);
    assert_eq!(house.take_news(), [(News::Fault, Kind::DiskFull, 1)]);

    house.tell_alerts(1, mute(false));
    house.play(10 * MINUTE);
    assert_eq!(house.take_news(), [(News::Fault, Kind::DiskFull, 2)]);
}

#[test]
fn a_node_without_gossip_reports_itself_unless_another_one_can() {
    for (count, others_have_url) in [(1, false), (3, false), (3, true)] {
        let mut house = World::house(count, 0);
        (1..count).for_each(|at| house.configure(at, Settings { has_url: others_have_url, ..SETTINGS }));
        house.play(10 * MINUTE);

        house.machines[0].script.is_blind = true;
        house.partition(&[0]);
        house.health(0).findings = vec![Finding::error(Kind::Mesh, "no-gossip", "no gossip", "")];
        house.play(20 * MINUTE);
        assert_eq!(house.take_news(), [(News::Fault, if others_have_url { Kind::Missing } else { Kind::Mesh }, 0)]);
    }
}
