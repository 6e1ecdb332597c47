//! Which node sends, and that each fault is reported once.

use clusteros_init::base::rng::Rng;
use clusteros_init::cluster::alerts::journal::MAX_ENTRIES;

use super::{Finding, Kind, MINUTE, News, Outcome, Presence, SETTINGS, Settings, World, failed, full_disk, index};

#[test]
fn a_cluster_at_rest_sends_one_poll_a_minute_and_heartbeats() {
    let mut house = World::house(10, 0);
    house.inbox.messages = 0;
    house.inbox.heartbeats = Vec::new();
    house.play(60 * MINUTE);
    // A poll of nine nodes and its answer each minute, and a heartbeat every five minutes.
    assert_eq!(house.inbox.posts, 0);
    assert_eq!(house.inbox.messages, 60 * 9 * 2);
    assert_eq!(house.inbox.heartbeats.len(), 12);
}

#[test]
fn a_fault_and_its_end_are_told_once_whenever_the_sender_dies() {
    for seconds in (0..900).step_by(20) {
        let mut house = World::house(5, seconds);
        let sender = house.sender();
        let faulty = house.non_sender();
        let began = house.now;
        house.health(faulty).findings = vec![full_disk(), Finding::event(Kind::Rollback, "2", "back", "")];
        house.play(seconds);
        house.power_off(sender, Presence::Lost);
        house.play(10 * MINUTE);
        assert!(
            house.inbox.told.iter().all(|told| index(&told.item.node) == sender || told.time <= began + 10 * MINUTE),
            "{seconds}"
        );
        let mut news = house.take_news();
        news.sort();
        let faults = [(News::Fault, Kind::Missing, sender), (News::Fault, Kind::DiskFull, faulty)];
        assert_eq!(news, [faults[0].clone(), faults[1].clone(), (News::Event, Kind::Rollback, faulty)], "{seconds}");

        house.health(faulty).findings.remove(0);
        house.start(sender);
        house.play(seconds);
        let second = house.sender();
        house.power_off(second, Presence::Left);
        house.play(2 * MINUTE);
        house.start(second);
        house.play(60 * MINUTE);
        let mut news = house.take_news();
        news.sort();
        assert_eq!(news, faults.map(|(_, kind, node)| (News::Recovery, kind, node)), "{seconds}");
    }
}

#[test]
fn the_only_node_with_a_url_may_reboot_during_a_fault() {
    for seconds in (0..400).step_by(10) {
        let mut house = World::house(3, 0);
        [1, 2].into_iter().for_each(|at| house.configure(at, Settings { has_url: false, ..SETTINGS }));

        house.power_off(2, Presence::Left);
        house.play(seconds);
        house.power_off(0, Presence::Left);
        house.play(MINUTE);
        house.start(0);
        house.play(9 * MINUTE - seconds);

        assert_eq!(house.take_news(), [(News::Fault, Kind::Missing, 2)], "{seconds}");
    }
}

#[test]
fn rollouts_and_power_cuts_send_nothing() {
    for seed in 0..10 {
        let mut house = World::house(8, seed);
        house.loss_percent = 5;

        for at in 0..8 {
            house.power_off(at, Presence::Left);
            let span = house.rng.below(200) as u64;
            house.play(30 + span);
            house.start(at);
            house.all().for_each(|node| house.health(node).problem = Some("no API".to_owned()));
            house.play(MINUTE);
            house.all().for_each(|node| house.health(node).problem = None);
            house.play(2 * MINUTE);
        }

        (0..8).for_each(|at| house.power_off(at, Presence::Lost));
        house.play(600 * MINUTE);
        for at in 0..8 {
            house.start((at + seed as usize) % 8);
            house.play(50);
        }

        house.play(60 * MINUTE);
        assert_eq!(house.take_news(), vec![], "{seed}");
        assert_eq!(house.senders().len(), 1, "{seed}");
    }
}

#[test]
fn removed_ephemeral_and_slow_nodes_are_no_faults() {
    let mut house = World::house(6, 0);
    house.machines[1].script.is_removed = true;
    house.machines[2].script.is_ephemeral = true;
    house.power_off(2, Presence::Lost);
    for at in [3, 4] {
        house.configure(at, Settings { has_url: false, has_heartbeat: false, ..SETTINGS });
        house.machines[at].script.ignores_polls = true;
    }
    house.play(60 * MINUTE);
    assert_eq!(house.take_news(), []);

    house.health(4).problem = Some("ill".to_owned());
    house.power_off(5, Presence::Left);
    house.play(10 * MINUTE);
    assert_eq!(house.take_news(), [(News::Fault, Kind::Missing, 5), (News::Fault, Kind::Unhealthy, 4)]);
    house.machines[5].script.is_removed = true;
    house.play(60 * MINUTE);
    assert_eq!(house.take_news(), []);
}

#[test]
fn a_flapping_node_causes_one_message() {
    for seed in 0..30 {
        let mut house = World::house(4, seed);
        let at = seed as usize % 4;
        let longest_minutes = if seed % 2 == 0 { 2 } else { 8 };

        for _ in 0..30 {
            house.power_off(at, Presence::Lost);
            let off_minutes = 1 + house.rng.below(longest_minutes) as u64;
            let on_minutes = 1 + house.rng.below(3) as u64;
            house.play(off_minutes * MINUTE);
            house.start(at);
            house.play(on_minutes * MINUTE);
        }

        let news = house.take_news();
        assert!(matches!(news[..], [(News::Fault | News::Flapping, Kind::Missing, _)]), "{seed}: {news:?}");

        house.play(40 * MINUTE);
        assert_eq!(house.take_news(), [(News::Recovery, Kind::Missing, at)], "{seed}");
    }
}

#[test]
fn both_halves_of_a_partition_send_and_every_fault_gets_its_recovery() {
    for is_online in [true, false] {
        let mut house = World::house(4, 0);
        house.partition(&[2, 3]);
        if !is_online {
            for at in [2, 3] {
                house.machines[at].script.outcome = Some(failed());
            }
        }
        house.play(10 * MINUTE);
        let is_in_first_half = |at: usize| at < 2;
        for told in &house.inbox.told {
            assert_ne!(
                is_in_first_half(index(&told.item.node)),
                is_in_first_half(told.sender),
                "a sender reports its own half"
            );
        }

        let mut faults = house.take_news();
        faults.sort();
        assert_eq!(faults.len(), if is_online { 4 } else { 2 });
        assert_eq!(house.inbox.posts, if is_online { 2 } else { 1 });

        house.end_outages();
        house.play(MINUTE);
        house.set_outcome(&Outcome::Delivered);
        house.play(60 * MINUTE);
        let recoveries: Vec<_> = faults.into_iter().map(|(_, kind, node)| (News::Recovery, kind, node)).collect();
        assert_eq!(house.take_news(), recoveries);
        assert_eq!(house.senders().len(), 1);
    }
}

#[test]
fn the_one_node_that_is_able_to_post_takes_over() {
    for able in 0..9 {
        let mut house = World::house(10, 0);
        house.set_outcome(&failed());
        house.machines[able].script.outcome = Some(Outcome::Delivered);
        house.inbox.heartbeats.clear();
        house.play(12 * MINUTE);
        assert!(!house.inbox.heartbeats.is_empty());

        house.power_off(9, Presence::Lost);
        house.play(10 * MINUTE);
        assert_eq!(house.take_news(), vec![(News::Fault, Kind::Missing, 9)]);
        assert_eq!(house.sender(), able);
        assert_eq!(house.alerts(0).status().post_failure.is_some(), able != 0);
    }
}

#[test]
fn failed_posts_are_retried_with_backoff_and_stop_the_heartbeat() {
    let mut house = World::house(3, 0);
    house.set_outcome(&failed());
    house.health(1).findings = vec![Finding::event(Kind::Upgrade, "2", "done", "")];
    house.play(2 * MINUTE);
    house.health(1).findings.clear();

    let statuses = |house: &World| house.all().map(|at| house.alerts(at).status()).collect::<Vec<_>>();
    house.play(120 * MINUTE);
    assert!((30..=3 * 40).contains(&house.inbox.attempts.len()), "{}", house.inbox.attempts.len());
    assert!(statuses(&house).iter().all(|status| status.findings()[0].text.contains("fail: no route")));
    // No node has tried to send a heartbeat: it would have failed like the posts.
    for status in statuses(&house) {
        assert_eq!(status.heartbeat_failure, None);
    }

    house.set_outcome(&Outcome::Delivered);
    house.inbox.heartbeats.clear();
    house.play(6 * MINUTE);
    assert_eq!(house.take_news(), vec![(News::Event, Kind::Upgrade, 1)]);
    assert!(!house.inbox.heartbeats.is_empty());

    house.play(61 * MINUTE);
    for status in statuses(&house) {
        assert_eq!(status.findings(), []);
    }
}

#[test]
fn the_next_sender_keeps_the_pause_that_the_service_has_asked_for() {
    let mut house = World::house(3, 0);
    house.set_outcome(&Outcome::Limited(1800));
    house.guests.insert("new".to_owned(), "pc98".to_owned());
    house.play(90);

    house.set_outcome(&Outcome::Delivered);
    house.power_off(house.sender(), Presence::Lost);
    house.play(40 * MINUTE);

    assert!(
        matches!(house.inbox.attempts[..], [first, second] if second >= first + 30 * MINUTE),
        "{:?}",
        house.inbox.attempts
    );
    assert_eq!(house.take_news(), [(News::Fault, Kind::Missing, 0), (News::Event, Kind::NewGuest, 98)]);
}

#[test]
fn only_later_members_are_new_and_the_journal_stays_bounded() {
    let mut house = World::founded(4, 0);
    house.machines[3].script.is_removed = true;
    house.play(10 * MINUTE);
    house.machines[3].script.is_removed = false;
    house.play(10 * MINUTE);
    assert_eq!(house.take_news(), [(News::Event, Kind::NewMember, 3)]);

    let lasting = Finding::event(Kind::Rollback, "for ever", "x", "");
    for batch in 0..25 {
        let events = (0..50).map(|key| Finding::event(Kind::Upgrade, format!("{batch} {key}"), "x", ""));
        house.health(1).findings = events.chain([lasting.clone()]).collect();
        house.play(MINUTE);
    }

    house.power_off(house.sender(), Presence::Left);
    house.play(4 * MINUTE);
    assert_eq!(house.take_news().len(), 25 * 50 + 1);

    let stored = serde_json::to_value(&house.machines[2].disk.journal).unwrap();
    assert_eq!(stored["entries"].as_array().unwrap().len(), MAX_ENTRIES);
}
