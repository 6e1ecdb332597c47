//! Releases from the channel. They are numbered from 1.

use clusteros_init::findings::Kind;
use clusteros_init::upkeep::upgrade::{INSTALL_NOW, install_only};

use crate::calendar::{ARCHITECTURES, Calendar, DAY, Defect, HOUR, Incident, MINUTE, Shape};
use crate::command::Answer;
use crate::release::{BROKEN, Flaw, Quality};
use crate::world::World;

fn cluster(shape: Shape) -> World {
    World::settled(Calendar::hurried(0, shape))
}

impl World {
    /// Publishes a release, and waits for the end of its window.
    fn release(&mut self, quality: Quality) {
        self.suffer(Incident::Release(quality));
        self.pass(8 * HOUR);
    }

    /// Publishes a release, and waits until a machine has booted it.
    fn begin_release(&mut self, quality: Quality) {
        self.suffer(Incident::Release(quality));
        self.pass_until(|world| world.versions().contains(&(world.releases.len() - 1)));
    }

    /// The number of the release that each machine has last booted. The first image has the number 0.
    fn versions(&self) -> Vec<usize> {
        let number = |at: usize| self.releases.keys().position(|it| Some(it) == self.machines[at].image.as_ref());
        self.all().filter_map(number).collect()
    }
}

#[test]
fn the_result_is_the_only_notice_of_a_good_release() {
    for shape in [(1, 0), (1, 1), (2, 1), (3, 0), (3, 3), (5, 3)] {
        let mut world = cluster(shape);
        world.release(Quality::Good);
        assert_eq!(world.versions(), vec![1; shape.0]);
        assert_eq!(world.notices(&Kind::Upgrade), vec!["done"]);
    }
}

#[test]
fn each_broken_release_reaches_one_machine_and_a_later_one_is_tried() {
    for quality in BROKEN {
        let mut world = cluster((3, 3));
        world.release(quality);
        assert_eq!(world.victims(), 1, "{quality:?}");
        assert_eq!(world.versions(), vec![0; 3], "{quality:?}");
        assert_eq!(world.notices(&Kind::Rollback).len(), 1, "{quality:?}");

        world.release(Quality::Good);
        assert_eq!(world.versions(), [2; 3], "{quality:?}");
    }
}

#[test]
fn a_broken_release_is_barred_after_a_second_try_on_the_same_machine() {
    for quality in [Quality::Broken(Flaw::Panic), Quality::Broken(Flaw::Mesh), Quality::Late(Flaw::Mesh, 8 * MINUTE)] {
        let mut world = cluster((3, 3));
        world.release(quality);
        let version = world.releases.keys().next_back().expect("a release").clone();
        let barred = |world: &World| world.all().filter(|at| world.machines[*at].disk.ledger.bars(&version)).count();
        assert_eq!(barred(&world), 0, "{quality:?}");

        world.pass(2 * DAY);
        assert_eq!(barred(&world), 3, "{quality:?}");
        assert_eq!(world.victims(), 1, "{quality:?}");
        assert_eq!(world.versions(), vec![0; 3], "{quality:?}");
    }
}

#[test]
fn one_outage_of_a_nas_delays_a_good_release_and_after_two_it_needs_the_owners_command() {
    for outages in [1, 2] {
        let mut world = cluster((3, 1));
        world.suffer(Incident::Release(Quality::Good));
        for _ in 0..outages {
            // After the first rollback, the second try comes only on the next day.
            world.pass(if world.notices(&Kind::Rollback).is_empty() { 0 } else { 20 * HOUR });
            world.pass_until(|world| world.versions().contains(&1));
            world.pass(10 * MINUTE);
            world.all().for_each(|at| world.suffer(Incident::Breaks(at, Defect::CrashingService)));
            world.pass(20 * MINUTE);
            world.all().for_each(|at| world.suffer(Incident::Repaired(at, Defect::CrashingService)));
            assert_eq!(world.versions(), [0; 3]);
        }

        world.pass(2 * DAY);
        if outages == 2 {
            assert_eq!(world.versions(), [0; 3]);
            world.type_command(&world.all().find_map(|at| world.advised_command(at)).expect("a command"));
            world.pass(HOUR);
            assert_eq!(world.versions().iter().filter(|version| **version == 1).count(), 1);

            world.type_command(INSTALL_NOW);
        }
        assert_eq!(world.versions(), [1; 3]);
    }
}

/// While pc0 is off, pc2 is a keeper in its place.
#[test]
fn a_machine_that_is_off_in_each_window_is_named_with_a_command() {
    for (sleeper, versions) in [(2, [1, 1, 0]), (0, [0, 1, 1])] {
        let mut calendar = Calendar::weekly(0, (3, 0));
        calendar.add_sleeper(sleeper, 0..3);
        let mut world = World::settled(calendar.sorted());
        world.suffer(Incident::Release(Quality::Good));
        world.pass(13 * DAY);
        assert_eq!(world.versions(), versions.to_vec());
        assert_eq!(world.notices(&Kind::Upgrade), Vec::<&str>::new());

        world.pass(2 * DAY);
        world.type_command(&world.advised_command(sleeper).expect("a command"));
        assert_eq!(world.versions(), [1; 3]);
        assert_eq!(world.notices(&Kind::Upgrade), [&format!("behind/pc{sleeper}"), "done"]);
    }
}

#[test]
fn the_advice_for_a_laggard_brings_an_untried_release_only_to_that_machine() {
    let mut calendar = Calendar::weekly(0, (3, 0));
    calendar.add_sleeper(2, 0..3);
    let mut world = World::settled(calendar.sorted());
    world.suffer(Incident::Release(Quality::Good));
    world.pass(15 * DAY);
    assert_eq!(world.advised_command(2), Some(install_only("pc2")));

    world.suffer(Incident::Release(Quality::Late(Flaw::Service, 10 * MINUTE)));
    assert!(world.try_command(INSTALL_NOW, Answer::No).is_err_and(|doubt| doubt.contains("no machine has soaked")));
    world.follow_advice();
    world.pass(HOUR);
    assert_eq!(world.victims(), 1);
    assert_eq!(world.versions(), vec![1, 1, 0]);
}

#[test]
fn a_release_that_spoils_data_reaches_one_machine_whether_or_not_the_owner_gives_that_up() {
    for quality in [Quality::Broken(Flaw::SpoiltData), Quality::Late(Flaw::SpoiltData, 10 * MINUTE)] {
        for gives_up in [false, true] {
            let mut world = cluster((3, 0));
            world.release(quality);
            // The data stays spoilt.
            world.calendar.incidents.clear();
            assert_eq!(world.notices(&Kind::Upgrade), ["harm"], "{quality:?}");

            if gives_up {
                world.follow_advice();
            }
            world.pass(2 * DAY);
            assert_eq!(world.victims(), 1, "{quality:?}");
            assert_eq!(world.versions(), vec![0; 3], "{quality:?}");

            world.follow_advice();
            world.release(Quality::Good);
            assert_eq!(world.versions(), [2; 3], "{quality:?}");
        }
    }
}

#[test]
fn a_later_release_passes_on_the_harmed_machine_once_the_data_is_restored() {
    let mut world = cluster((3, 0));
    world.release(Quality::Broken(Flaw::SpoiltData));
    world.release(Quality::Good);
    assert_eq!(world.versions(), [0; 3]);

    world.pass(2 * DAY);
    assert_eq!(world.versions(), [2; 3]);
}

#[test]
fn a_release_that_disables_what_the_owners_service_needs_reaches_one_machine() {
    let mut world = cluster((3, 0));
    world.release(Quality::Broken(Flaw::DisabledUnit));
    assert_eq!(world.victims(), 1);
    assert_eq!(world.versions(), vec![0; 3]);
}

#[test]
fn a_machine_takes_a_release_that_lacks_a_unit_of_its_old_image() {
    let mut world = World::settled(Calendar::weekly(0, (2, 0)));
    world.pass(31 * DAY);
    world.suffer(Incident::Release(Quality::Good));
    world.pass(14 * DAY);
    assert_eq!(world.versions(), vec![1; 2]);
    assert_eq!(world.notices(&Kind::Rollback), Vec::<&str>::new());
}

#[test]
fn a_machine_with_a_fault_goes_last() {
    for defect in [Defect::NoInodes, Defect::CrashingService] {
        let mut world = cluster((3, 0));
        world.suffer(Incident::Breaks(1, defect));
        world.suffer(Incident::Release(Quality::Good));
        for versions in [[0, 0, 1], [1, 0, 1], [1; 3]] {
            world.pass_until(|world| world.versions() == versions);
        }
    }
}

#[test]
fn a_machine_keeps_its_own_window_whether_or_not_it_is_a_keeper() {
    for (latecomer, versions) in [(0, [0, 1, 1]), (2, [1, 1, 0])] {
        let mut calendar = Calendar::weekly(0, (3, 0));
        calendar.latecomer = Some(latecomer);
        let mut world = World::settled(calendar);
        world.suffer(Incident::Release(Quality::Good));
        world.pass(6 * DAY + 12 * HOUR);
        assert_eq!(world.versions(), versions);

        world.pass(8 * HOUR);
        assert_eq!(world.versions(), vec![1; 3]);
        assert_eq!(world.notices(&Kind::Upgrade), vec!["done"]);
    }
}

#[test]
fn an_old_error_does_not_hold_up_the_owners_command() {
    let mut world = World::settled(Calendar::weekly(0, (2, 0)));
    world.suffer(Incident::Breaks(0, Defect::NoInodes));
    world.suffer(Incident::Release(Quality::Good));
    world.pass(2 * HOUR);
    world.type_command(INSTALL_NOW);
    world.pass(4 * HOUR);
    assert_eq!(world.versions(), vec![1; 2]);
    assert_eq!(world.notices(&Kind::Upgrade), vec!["done"]);
}

#[test]
fn the_wrong_clock_of_a_peer_blocks_no_upgrade() {
    let mut world = cluster((3, 1));
    world.suffer(Incident::Breaks(2, Defect::WrongClock));
    world.release(Quality::Good);
    assert_eq!(world.versions(), vec![1; 3]);
    assert_eq!(world.notices(&Kind::Upgrade), vec!["done"]);
}

#[test]
fn a_machine_with_an_error_takes_the_fix() {
    let mut world = cluster((3, 1));
    world.release(Quality::Late(Flaw::DroppedUnits, 2 * HOUR));
    assert!(world.all().all(|at| world.shows(at, Flaw::DroppedUnits)));

    world.release(Quality::Good);
    assert_eq!(world.versions(), [2; 3]);
}

#[test]
fn a_flaw_after_the_soak_is_reported_and_a_fix_is_taken() {
    let mut world = cluster((3, 1));
    world.release(Quality::Late(Flaw::Service, 2 * HOUR));
    assert_eq!(world.notices(&Kind::Unit), ["web"; 3]);

    world.release(Quality::Good);
    assert_eq!(world.versions(), [2; 3]);
}

#[test]
fn a_broken_kubernetes_takes_a_fix() {
    let mut world = cluster((4, 3));
    world.release(Quality::Late(Flaw::K3s, 2 * HOUR));
    assert!(world.all().all(|at| !world.is_ready(at)));

    world.release(Quality::Good);
    assert_eq!(world.versions(), [2; 4]);
}

#[test]
fn a_machine_that_dies_in_its_turn_holds_all_releases_until_its_removal() {
    let mut world = cluster((4, 3));
    world.begin_release(Quality::Broken(Flaw::Panic));
    world.cut_power(&[3]);
    world.pass(8 * HOUR);
    assert_eq!(world.notices(&Kind::Upgrade), ["blocked"]);

    world.audit.skips_alerts = true;
    world.machines[3].script.is_removed = true;
    world.pass(14 * HOUR);
    assert_eq!(world.versions(), vec![0, 0, 0, 1]);
    assert_eq!(world.notices(&Kind::Upgrade), vec!["blocked", "stopped"]);

    world.release(Quality::Good);
    assert_eq!(world.versions(), [2, 2, 2, 1]);
}

#[test]
fn releases_that_come_faster_than_the_wait_are_reported() {
    let mut world = World::settled(Calendar::weekly(0, (1, 1)));
    (0..5).for_each(|_| world.release(Quality::Good));
    assert_eq!(world.versions(), vec![0]);
    assert_eq!(world.notices(&Kind::Upgrade), vec!["replaced"]);
}

#[test]
fn servers_without_a_spare_wait_for_30_days_each_time() {
    let mut world = cluster((4, 3));
    world.cut_power(&[2]);
    world.release(Quality::Good);
    assert_eq!(world.versions(), [0, 0, 0, 1]);
    assert!(world.notices(&Kind::Upgrade).contains(&"blocked"), "{:?}", world.notices(&Kind::Upgrade));

    world.pass(31 * DAY);
    assert_eq!(world.versions(), [1, 1, 0, 1]);

    world.end_outages();
    world.pass(8 * HOUR);
    world.cut_power(&[2]);
    world.release(Quality::Good);
    assert_eq!(world.versions(), [1, 1, 1, 2]);
}

#[test]
fn neither_a_minority_nor_a_majority_without_servers_takes_a_release() {
    let mut world = cluster((5, 3));
    world.partition(&[0, 1]);
    world.release(Quality::Broken(Flaw::Pods));
    assert_eq!(world.victims(), 0);
    assert_eq!(world.notices(&Kind::Upgrade), vec!["blocked"; 2]);
}

#[test]
fn a_rollout_has_its_result_after_a_power_cut_of_days() {
    for (quality, kind) in [(Quality::Good, Kind::Upgrade), (Quality::Broken(Flaw::Logins), Kind::Rollback)] {
        let mut world = cluster((3, 1));
        world.begin_release(quality);
        world.cut_power(&[0, 1, 2]);
        world.pass(2 * DAY);
        world.end_outages();
        world.pass(4 * HOUR);
        assert_eq!(world.notices(&Kind::Upgrade).len() + world.notices(&Kind::Rollback).len(), 1);
        assert_eq!(world.notices(&kind).len(), 1, "{quality:?}");
    }
}

#[test]
fn power_cuts_in_each_trial_boot_bar_no_good_release() {
    let mut world = cluster((2, 1));
    world.begin_release(Quality::Good);
    while world.versions() != [0, 0] {
        world.cut_power(&[1]);
        world.end_outages();
        world.pass_until(|world| world.machines[1].system.is_some());
    }
    world.pass(DAY + 90 * MINUTE);
    assert_eq!(world.versions(), [1, 1]);
}

/// Of two halves, only the one with the first name takes a release, since the other may be alive behind a partition.
#[test]
fn the_survivor_of_two_takes_a_release_or_says_why_not() {
    for (dead, versions) in [(1, [1, 0]), (0, [0, 0])] {
        let mut world = cluster((2, 0));
        world.cut_power(&[dead]);
        world.release(Quality::Good);
        world.pass(3 * DAY);
        assert_eq!(world.versions(), versions);
        if dead == 0 {
            assert_eq!(world.notices(&Kind::Upgrade), ["blocked"]);
        }
        assert_eq!(world.notices(&Kind::Missing).len(), 1);

        world.end_outages();
        world.pass(8 * HOUR);
        assert_eq!(world.versions(), [1, 1]);
    }
}

#[test]
fn an_agent_of_each_architecture_is_first_and_then_come_the_servers() {
    let mut world = cluster((6, 3));
    world.suffer(Incident::Release(Quality::Good));
    for versions in [[0, 0, 0, 1, 0, 0], [0, 0, 0, 1, 1, 0], [1, 1, 1, 1, 1, 0], [1; 6]] {
        world.pass_until(|world| world.versions() == versions);
    }
    world.pass(HOUR);
    assert_eq!(world.notices(&Kind::Upgrade), ["done"]);
}

#[test]
fn each_architecture_has_its_own_soak_whose_failure_stops_both() {
    for (architecture, versions) in ARCHITECTURES.into_iter().zip([[0, 0, 0, 1, 0, 0], [0; 6]]) {
        let mut world = cluster((6, 3));
        world.release(Quality::OnArchitecture(Flaw::Logins, architecture));
        assert_eq!(world.victims(), 1, "{architecture}");
        assert_eq!(world.versions(), versions.to_vec(), "{architecture}");

        world.release(Quality::Good);
        assert_eq!(world.versions(), [2; 6], "{architecture}");
    }
}

#[test]
fn two_servers_that_cannot_count_etcd_are_left_out() {
    let mut world = cluster((3, 2));
    world.machines.iter_mut().for_each(|machine| machine.script.cannot_count_etcd = true);
    world.release(Quality::Good);
    assert_eq!(world.versions(), [0, 0, 1]);
    for machine in &world.machines[..2] {
        assert_eq!(machine.disk.soak, None);
    }
}

#[test]
fn the_advised_commands_upgrade_both_of_two_servers_before_the_next_window() {
    let mut world = World::settled(Calendar::weekly(0, (3, 2)));
    world.suffer(Incident::Release(Quality::Good));
    world.pass(7 * DAY);
    assert_eq!(world.versions(), [0, 0, 1]);

    for _ in 0..2 {
        let mut lacking = (0..2).filter(|at| world.versions()[*at] == 0);
        let command = lacking.find_map(|at| world.advised_command(at)).expect("an alert with a command");
        world.type_command(&command);
        // The alert stays open, and its daily reminder has the next command.
        world.pass(DAY + HOUR);
    }
    assert_eq!(world.versions(), [1; 3]);
    assert_eq!(world.notices(&Kind::Upgrade), ["blocked", "done"]);
}

#[test]
fn a_failed_trial_boot_waits_for_a_missing_server_but_not_for_ever() {
    for returns in [true, false] {
        let mut world = cluster((3, 3));
        world.begin_release(Quality::Broken(Flaw::Logins));
        let first = world.versions().iter().position(|version| *version == 1).expect("a trial");
        world.cut_power(&[(first + 1) % 3]);
        world.pass(40 * MINUTE);
        assert_eq!(world.uptime(first), 40 * MINUTE);

        if returns {
            world.end_outages();
        }
        world.pass(if returns { 40 * MINUTE } else { 3 * HOUR });
        assert_eq!(world.versions(), [0; 3]);
    }
}

#[test]
fn what_keeps_an_upgrade_from_happening_is_reported() {
    for notice in ["available", "channel", "clock"] {
        let mut calendar = Calendar::hurried(0, (1, 1));
        if notice == "available" {
            calendar.window = None;
        }
        let mut world = World::settled(calendar);
        world.audit.skips_alerts = true;
        world.machines[0].flaw = (notice == "channel").then_some(Flaw::Channel);
        world.machines[0].script.doubts_clock = notice == "clock";

        world.release(Quality::Good);
        assert_eq!(world.versions(), vec![0]);
        assert_eq!(world.notices(&Kind::Upgrade), vec![notice]);
    }
}

#[test]
fn a_channel_that_alternates_old_releases_is_reported_after_60_days() {
    let mut world = cluster((1, 0));
    world.audit.skips_alerts = true;
    world.release(Quality::Good);
    for day in 1..=60 {
        assert_eq!(world.notices(&Kind::Upgrade), ["done"]);
        world.machines[0].script.offered = world.releases.keys().nth(day % 2).cloned();
        world.pass(DAY);
    }
    assert_eq!(world.notices(&Kind::Upgrade), ["done", "stale"]);
}
