//! Faults of the senders themselves, and of their view of the others.

use super::{Finding, House, Kind, MINUTE, News, Outcome, Presence, SETTINGS, Settings, failed, full_disk, name};

const NO_URLS: Settings = Settings { has_url: false, has_heartbeat: false, ..SETTINGS };

#[test]
fn a_kind_of_a_later_version_keeps_its_name_and_a_failing_disk_does_not_wait() {
    let mut house = House::new(3, 0);
    let later = serde_json::from_str(r#"{"kind": "fan", "key": "", "text": "it stands"}"#).unwrap();
    house.nodes[1].health.findings = vec![later, Finding::warning(Kind::Smart, "it fails").with_key("sda")];
    house.run(MINUTE);
    assert_eq!(house.news(), [(News::Fault, Kind::Smart, 1)]);
    house.run(5 * MINUTE);
    assert_eq!(house.news(), [(News::Fault, Kind::Other("fan".to_owned()), 1)]);
    assert!(serde_json::to_string(&house.nodes[2].stored).unwrap().contains(r#""kind":"fan""#));
}

#[test]
fn a_sender_that_has_restarted_still_hands_over() {
    let mut house = House::new(3, 0);
    for _ in 0..3 {
        let at = house.sender();
        house.off(at, Presence::Left);
        house.run(2 * MINUTE);
        house.on(at);
        house.run(20 * MINUTE);
    }
    let (sender, faulty) = (house.sender(), house.other());
    // Just after a poll, the sender resumes before another node takes over.
    let node = &house.nodes[sender];
    house.advance(node.booted + node.machine.as_ref().unwrap().deadline().unwrap());
    house.on(sender);
    house.run(10 * MINUTE);
    assert_eq!(house.sender(), sender);
    house.nodes[sender].outcome = failed();
    house.nodes[faulty].health.findings = vec![full_disk()];
    house.run(10 * MINUTE);
    assert_eq!(house.news(), [(News::Fault, Kind::DiskFull, faulty)]);
}

#[test]
fn a_sender_whose_post_hangs_hands_over() {
    let mut house = House::new(3, 0);
    let sender = house.sender();
    house.nodes[sender].hangs = true;
    house.nodes[sender].health.problem = Some("its disk hangs".to_owned());
    house.run(10 * MINUTE);
    assert_eq!(house.news(), [(News::Fault, Kind::Unhealthy, sender)]);
}

#[test]
fn a_node_without_tunnels_accuses_only_itself() {
    for at in 0..4 {
        let mut house = House::new(4, 0);
        // A takeover repeats the post.
        let posts = if house.sender() == at { 2 } else { 1 };
        let no_path =
            |peers: Vec<usize>| Finding::error(Kind::Tunnel, "no path").with_peers(peers.into_iter().map(name));
        house.nodes.iter_mut().for_each(|node| node.health.findings = vec![no_path(vec![at])]);
        house.nodes[at].health.findings = vec![no_path((0..4).filter(|other| *other != at).collect())];
        house.nodes[at].has_tunnels = false;
        house.run(20 * MINUTE);
        assert_eq!(house.news(), vec![(News::Fault, Kind::Unhealthy, at); posts]);

        house.nodes.iter_mut().for_each(|node| node.health.findings.clear());
        house.nodes[at].has_tunnels = true;
        house.run(20 * MINUTE);
        assert_eq!(house.news(), [(News::Recovery, Kind::Unhealthy, at)]);
    }
}

#[test]
fn a_node_whose_network_returns_before_its_gossip_accuses_nobody() {
    let mut notices = 0;
    for seconds in (0..240).step_by(20) {
        let mut house = House::new(4, 0);
        (house.nodes[3].side, house.nodes[3].outcome) = (1, failed());
        house.run(30 * MINUTE + seconds * 1000);
        house.nodes[3].outcome = Outcome::Delivered;
        house.run(90_000);
        house.nodes[3].side = 0;
        house.run(60 * MINUTE);
        assert_eq!(house.news(), [News::Fault, News::Recovery].map(|news| (news, Kind::Missing, 3)), "{seconds}");
        notices += house.posts - 2;
    }
    assert!((1..12).contains(&notices), "{notices}");
}

#[test]
fn a_node_that_stays_cut_off_reports_the_others_when_it_is_online_again() {
    for seconds in (0..240).step_by(20) {
        let mut house = House::new(3, 0);
        house.set_outcome(&failed());
        [1, 2].into_iter().for_each(|at| house.off(at, Presence::Lost));
        house.run(30 * MINUTE + seconds * 1000);
        house.set_outcome(&Outcome::Delivered);
        house.run(8 * MINUTE);
        assert_eq!((house.news(), house.posts), ([1, 2].map(|at| (News::Fault, Kind::Missing, at)).to_vec(), 2));
    }
}

#[test]
fn the_heartbeat_ends_with_the_only_node_that_has_a_url() {
    let mut house = House::new(2, 0);
    house.configure(0, Settings { has_heartbeat: false, ..SETTINGS });
    house.configure(1, Settings { has_url: false, ..SETTINGS });
    house.off(0, Presence::Lost);
    house.heartbeats.clear();
    house.run(30 * MINUTE);
    assert_eq!(house.heartbeats.len(), 0);
    house.configure(0, NO_URLS);
    house.on(0);
    house.run(30 * MINUTE);
    assert_eq!(house.heartbeats.len(), 6);
}

#[test]
fn the_heartbeat_ends_while_a_flapping_fault_cannot_be_posted() {
    let mut house = House::new(3, 0);
    house.is_revoked = true;
    for turn in 0..30 {
        if turn == 10 {
            house.heartbeats.clear();
        }
        house.nodes[1].health.problem = Some("ill".to_owned());
        house.run(2 * MINUTE);
        house.nodes[1].health.problem = None;
        house.run(2 * MINUTE);
    }
    assert_eq!(house.heartbeats.len(), 0);
    house.run(20 * MINUTE);
    assert!(!house.heartbeats.is_empty());
}

#[test]
fn a_rollback_to_a_version_without_findings_ends_no_fault() {
    for presence in [Presence::Alive, Presence::Mute] {
        let mut house = House::new(3, 0);
        house.nodes[2].health.findings = vec![full_disk()];
        house.run(10 * MINUTE);
        house.configure(2, NO_URLS);
        house.nodes[2].health.findings.clear();
        (house.nodes[2].ignores_polls, house.nodes[2].presence) = (true, presence);
        house.run(60 * MINUTE);
        assert_eq!(house.news(), [(News::Fault, Kind::DiskFull, 2)]);
        (house.nodes[2].ignores_polls, house.nodes[2].presence) = (false, Presence::Alive);
        house.run(10 * MINUTE);
        assert_eq!(house.news(), [(News::Recovery, Kind::DiskFull, 2)]);
    }
}

#[test]
fn a_node_that_has_died_after_a_reboot_hides_no_flapping_of_another() {
    let mut house = House::new(4, 0);
    house.off(3, Presence::Left);
    house.run(2 * MINUTE);
    house.on(3);
    house.run(2 * MINUTE);
    house.off(3, Presence::Lost);
    house.run(60 * MINUTE);
    for problem in [Some("ill"), None].repeat(5) {
        house.nodes[1].health.problem = problem.map(str::to_owned);
        house.run(2 * MINUTE);
    }
    assert_eq!(house.news(), [(News::Fault, Kind::Missing, 3), (News::Flapping, Kind::Unhealthy, 1)]);
}

#[test]
fn a_reboot_costs_a_few_writes_and_rest_none() {
    let mut house = House::new(3, 0);
    house.nodes.iter_mut().for_each(|node| node.writes = 0);
    house.off(2, Presence::Left);
    house.run(2 * MINUTE);
    house.on(2);
    house.run(24 * 60 * MINUTE);
    let writes: Vec<usize> = house.nodes.iter().map(|node| node.writes).collect();
    assert!(writes.iter().all(|count| (1..=5).contains(count)), "{writes:?}");
}
