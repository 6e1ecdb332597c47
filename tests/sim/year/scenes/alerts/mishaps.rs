//! Faults of the senders themselves, and of their view of the others.

use super::{Finding, Kind, MINUTE, News, Outcome, Presence, SETTINGS, Settings, World, failed, full_disk, name};

const NO_URLS: Settings = Settings { has_url: false, has_heartbeat: false, ..SETTINGS };

#[test]
fn an_unknown_kind_of_finding_keeps_its_name_and_a_failing_disk_is_posted_at_once() {
    let mut house = World::house(3, 0);
    let later = serde_json::from_str(r#"{"kind": "fan", "key": "", "text": "it stands"}"#).unwrap();
    house.health(1).findings = vec![later, Finding::warning(Kind::Smart, "sda", "it fails", "")];
    house.play(MINUTE);
    assert_eq!(house.take_news(), [(News::Fault, Kind::Smart, 1)]);
    house.play(5 * MINUTE);
    assert_eq!(house.take_news(), [(News::Fault, Kind::Other("fan".to_owned()), 1)]);
    kit::assert_contains(serde_json::to_string(&house.machines[2].disk.journal).unwrap(), r#""kind":"fan""#);
}

#[test]
fn a_sender_that_has_restarted_still_hands_over() {
    let mut house = World::house(3, 0);
    // Each takeover raises the election's term. A node that restarts counts from 0 again, so after these three
    // takeovers the sender that restarts below has a lower term than the others.
    for _ in 0..3 {
        let at = house.sender();
        house.power_off(at, Presence::Left);
        house.play(2 * MINUTE);
        house.start(at);
        house.play(20 * MINUTE);
    }

    let sender = house.sender();
    let faulty = house.non_sender();

    // The sender restarts just after a poll, so it is back before another node takes over.
    let messages = house.inbox.messages;
    house.pass_until(|house| house.inbox.messages > messages);
    house.start(sender);
    house.play(10 * MINUTE);
    assert_eq!(house.sender(), sender);

    house.machines[sender].script.outcome = Some(failed());
    house.health(faulty).findings = vec![full_disk()];
    house.play(10 * MINUTE);
    assert_eq!(house.take_news(), [(News::Fault, Kind::DiskFull, faulty)]);
}

#[test]
fn a_sender_whose_post_hangs_hands_over() {
    let mut house = World::house(3, 0);
    let sender = house.sender();
    house.machines[sender].script.hangs = true;
    house.health(sender).problem = Some("its disk hangs".to_owned());
    house.play(10 * MINUTE);
    assert_eq!(house.take_news(), [(News::Fault, Kind::Unhealthy, sender)]);
}

#[test]
fn a_node_without_tunnels_accuses_only_itself() {
    for at in 0..4 {
        let mut house = World::house(4, 0);
        // A takeover repeats the post.
        let posts = if house.sender() == at { 2 } else { 1 };
        let no_path = |peers: Vec<usize>| {
            Finding::error(Kind::Tunnel, "no-path", "no path", "").with_peers(peers.into_iter().map(name))
        };
        house.all().for_each(|node| house.health(node).findings = vec![no_path(vec![at])]);
        house.health(at).findings = vec![no_path((0..4).filter(|other| *other != at).collect())];
        house.set_tunnels(at, false);
        house.play(20 * MINUTE);
        assert_eq!(house.take_news(), vec![(News::Fault, Kind::Unhealthy, at); posts]);

        house.all().for_each(|node| house.health(node).findings.clear());
        house.set_tunnels(at, true);
        house.play(20 * MINUTE);
        assert_eq!(house.take_news(), [(News::Recovery, Kind::Unhealthy, at)]);
    }
}

#[test]
fn a_node_whose_network_returns_before_its_gossip_accuses_nobody() {
    let mut notices = 0;
    for seconds in (0..240).step_by(20) {
        let mut house = World::house(4, 0);
        house.partition(&[3]);
        house.machines[3].script.outcome = Some(failed());

        house.play(30 * MINUTE + seconds);
        house.machines[3].script.outcome = Some(Outcome::Delivered);
        house.play(90);
        house.end_outages();
        house.play(60 * MINUTE);

        assert_eq!(house.take_news(), [News::Fault, News::Recovery].map(|news| (news, Kind::Missing, 3)), "{seconds}");
        notices += house.inbox.posts - 2;
    }

    // In some runs, but not in all, the node posts a notice that it was cut off.
    assert!((1..12).contains(&notices), "{notices}");
}

#[test]
fn a_node_that_stays_cut_off_reports_the_others_when_it_is_online_again() {
    for seconds in (0..240).step_by(20) {
        let mut house = World::house(3, 0);
        house.set_outcome(&failed());
        [1, 2].into_iter().for_each(|at| house.power_off(at, Presence::Lost));
        house.play(30 * MINUTE + seconds);
        house.set_outcome(&Outcome::Delivered);
        house.play(8 * MINUTE);
        assert_eq!(house.take_news(), [1, 2].map(|at| (News::Fault, Kind::Missing, at)).to_vec());
        assert_eq!(house.inbox.posts, 2);
    }
}

#[test]
fn the_heartbeat_ends_with_the_only_node_that_has_a_url() {
    let mut house = World::house(2, 0);
    house.configure(0, Settings { has_heartbeat: false, ..SETTINGS });
    house.configure(1, Settings { has_url: false, ..SETTINGS });
    house.power_off(0, Presence::Lost);
    house.inbox.heartbeats.clear();

    house.play(30 * MINUTE);
    assert_eq!(house.inbox.heartbeats.len(), 0);

    house.configure(0, NO_URLS);
    house.start(0);
    house.play(30 * MINUTE);
    assert_eq!(house.inbox.heartbeats.len(), 6);
}

#[test]
fn the_heartbeat_ends_while_a_flapping_fault_cannot_be_posted() {
    let mut house = World::house(3, 0);
    house.inbox.is_revoked = true;

    for turn in 0..30 {
        if turn == 10 {
            house.inbox.heartbeats.clear();
        }
        house.health(1).problem = Some("ill".to_owned());
        house.play(2 * MINUTE);
        house.health(1).problem = None;
        house.play(2 * MINUTE);
    }
    assert_eq!(house.inbox.heartbeats.len(), 0);

    house.play(20 * MINUTE);
    assert!(!house.inbox.heartbeats.is_empty());
}

#[test]
fn a_summary_without_findings_ends_no_fault() {
    let mut house = World::house(3, 0);
    house.health(2).findings = vec![full_disk()];
    house.play(10 * MINUTE);

    house.configure(2, NO_URLS);
    house.health(2).findings.clear();
    house.machines[2].script.ignores_polls = true;
    house.play(60 * MINUTE);
    assert_eq!(house.take_news(), [(News::Fault, Kind::DiskFull, 2)]);

    house.machines[2].script.ignores_polls = false;
    house.play(10 * MINUTE);
    assert_eq!(house.take_news(), [(News::Recovery, Kind::DiskFull, 2)]);
}

#[test]
fn a_node_that_has_died_after_a_reboot_hides_no_flapping_of_another() {
    let mut house = World::house(4, 0);
    house.power_off(3, Presence::Left);
    house.play(2 * MINUTE);
    house.start(3);
    house.play(2 * MINUTE);

    house.power_off(3, Presence::Lost);
    house.play(60 * MINUTE);

    for problem in [Some("ill"), None].repeat(5) {
        house.health(1).problem = problem.map(str::to_owned);
        house.play(2 * MINUTE);
    }

    assert_eq!(house.take_news(), [(News::Fault, Kind::Missing, 3), (News::Flapping, Kind::Unhealthy, 1)]);
}

#[test]
fn a_reboot_and_an_idle_day_cost_at_most_five_writes_of_each_journal() {
    let mut house = World::house(3, 0);
    house.inbox.writes.fill(0);
    house.power_off(2, Presence::Left);
    house.play(2 * MINUTE);
    house.start(2);
    house.play(24 * 60 * MINUTE);
    let writes = &house.inbox.writes[..3];
    assert!(writes.iter().all(|count| (1..=5).contains(count)), "{writes:?}");
}
