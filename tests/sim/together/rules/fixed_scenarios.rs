//! Fixed scenarios, for the cases that the random ones leave out or seldom reach.

use std::time::Duration;

use clusteros_init::cluster::KeyStep;
use clusteros_init::cluster::membership::{Configured, Standing};

use super::scenario::{Outcome, Scenario};
use crate::journal::Barrier;
use crate::{MINUTE, seed};
use kit::gossip_world::name;

const SECOND: Duration = Duration::from_secs(1);

fn run_scenario(nodes: usize, script: impl FnOnce(&mut Scenario) -> Outcome) {
    Scenario::run(seed(), nodes, script).unwrap();
}

fn has_tunnel(scenario: &Scenario, at: usize, other: usize) -> bool {
    scenario.cluster.agents[at].device.peer(&scenario.cluster.agents[other].key).is_some()
}

/// Waits until the node `at` reports that it is expelled.
fn await_notice(scenario: &mut Scenario, at: usize, limit: Duration) -> Outcome {
    let knows_expulsion = |scenario: &Scenario| matches!(scenario.status(at).standing, Standing::Expelled { .. });
    scenario.within(5, limit, |scenario| {
        (!knows_expulsion(scenario)).then(|| format!("n{at} has not heard of its expulsion"))
    })
}

/// Lets node 0 expel or rotate, while `victim` crashes after this many crash `points`. Returns whether the victim has
/// got that far.
fn change_with_crash(scenario: &mut Scenario, expels: bool, victim: usize, points: usize) -> Outcome<bool> {
    scenario.steal(3);
    scenario.record_step(format!("n{victim} will crash after {points} crash points"));
    scenario.cluster.world.hosts[victim].crash_in = Some(points);
    let is_recorded = if expels { scenario.expel(0, 3)? } else { scenario.rotate(0)? };

    scenario.pass(3 * SECOND)?;
    let has_crashed = !scenario.is_up(victim);
    scenario.repair();

    if is_recorded {
        // The owner does not repeat a command that was acknowledged.
        let is_old = |scenario: &Scenario| (0..3).any(|at| scenario.key(at) == scenario.used[0]);
        scenario.within(3, MINUTE, |scenario| is_old(scenario).then(|| "the old key is in use".to_owned()))?;
    }

    scenario.await_one_key(&[0, 1, 2])?;
    scenario.conclude()?;
    Ok(has_crashed)
}

#[test]
fn a_change_survives_a_crash_before_and_after_every_write() {
    let seed = seed();
    // Node 0 expels or rotates, and the node `victim` crashes.
    for (expels, victim) in [(true, 0), (true, 1), (false, 0), (false, 1)] {
        let mut crash_points = 0;
        while Scenario::run(seed, 4, |scenario| change_with_crash(scenario, expels, victim, crash_points)).unwrap() {
            crash_points += 1;
        }

        // Every node writes the statements, gossip's keyring and the settled key, and for an expulsion also its list of
        // expelled nodes. Each write has two crash points.
        let writes = if expels { 4 } else { 3 };
        assert!(crash_points >= 2 * writes, "{crash_points} for {writes} writes");
    }
}

#[test]
fn thirty_nodes_share_one_key_within_a_minute_of_concurrent_commands_and_a_power_loss() {
    run_scenario(30, |scenario| {
        scenario.steal_and_ignore_expulsion(29);
        scenario.steal(28);
        scenario.partition(&Vec::from_iter(10..20), 1);

        assert!(scenario.expel(0, 29)?);
        assert!(scenario.expel(10, 28)?);
        assert!(scenario.rotate(1)?);
        scenario.pass(SECOND / 5)?;

        [0, 10, 20].into_iter().for_each(|at| scenario.power_off(at));
        scenario.pass(20 * SECOND)?;
        scenario.conclude()
    });
}

#[test]
fn a_node_returns_after_many_changes_without_the_identities_that_it_has_met() {
    run_scenario(5, |scenario| {
        scenario.steal_and_ignore_expulsion(4);
        scenario.partition(&[3], 1);
        assert!(scenario.expel(0, 4)?);

        let fresh = scenario.take_fresh_identity(3);
        for at in [1, 2, 0, 1, 2] {
            scenario.pass(10 * SECOND)?;
            assert!(scenario.rotate(at)?);
        }
        assert!(has_tunnel(scenario, 3, fresh), "the absent node has met the fresh identity");

        scenario.conclude()?;
        (0..8).try_for_each(|_| scenario.configure_older(3))?;
        scenario.conclude()
    });
}

#[test]
fn a_planted_identity_is_listed_and_a_member_until_it_is_expelled_too() {
    run_scenario(4, |scenario| {
        scenario.steal(3);
        let planted = scenario.take_fresh_identity(0);
        scenario.pass(10 * SECOND)?;
        assert!(scenario.expel(0, 3)?);
        let nodes = scenario.cluster.agents[0].reconciler.membership().progress().nodes;
        let node_ids: Vec<_> = nodes.iter().map(|node| &node.node_id).collect();
        assert!(node_ids.contains(&scenario.id(planted)), "{node_ids:?}");
        scenario.await_one_key(&[0, 1, 2, planted])?;
        scenario.conclude()
    });
}

#[test]
fn a_node_that_gossip_has_forgotten_can_be_expelled() {
    run_scenario(4, |scenario| {
        scenario.steal(3);
        scenario.power_off(3);
        scenario.pass(MINUTE)?;

        scenario.cluster.forget(0, "n3");
        scenario.pass(10 * SECOND)?;

        (0..3).for_each(|at| scenario.power_off(at));
        scenario.repair();
        scenario.pass(20 * SECOND)?;

        let gossip = scenario.cluster.world.hosts[0].node.as_ref().expect("it runs");
        assert_eq!(gossip.serf().member(&name(3)), None);
        assert!(scenario.expel(0, 3)?);

        scenario.boot(3);
        scenario.conclude()
    });
}

#[test]
fn nodes_whose_writes_fail_take_the_new_key_and_say_that_it_is_not_saved() {
    run_scenario(4, |scenario| {
        scenario.steal(3);
        (0..2).for_each(|at| scenario.cluster.world.hosts[at].disk_full = true);

        assert!(scenario.expel(0, 3)?);
        scenario.await_one_key(&[0, 1, 2])?;
        assert!((0..2).all(|at| scenario.status(at).unsaved.is_some()));

        scenario.cluster.stop_gossip(0);
        scenario.power_off(1);
        scenario.pass(SECOND)?;
        (0..2).for_each(|at| scenario.boot(at));
        scenario.await_one_key(&[0, 1, 2])?;
        scenario.conclude()
    });
}

#[test]
fn both_sides_show_a_mutual_expulsion_and_the_key_of_one_side_ends_it() {
    run_scenario(5, |scenario| {
        scenario.partition(&[3, 4], 1);

        assert!(scenario.expel(0, 4)?);
        assert!(scenario.expel(4, 0)?);
        scenario.pass(20 * SECOND)?;
        scenario.repair();

        let names_remedy = |scenario: &Scenario, at: usize| {
            let status = scenario.status(at);
            status
                .problems()
                .iter()
                .map(ToString::to_string)
                .any(|line| line.contains("expelled each other") && line.contains("invite"))
        };

        let first_silent = |scenario: &mut Scenario| (0..5).find(|at| !names_remedy(scenario, *at));
        scenario.within(5, MINUTE, |scenario| {
            first_silent(scenario).map(|at| format!("n{at} has {:?}", scenario.status(at)))
        })?;
        scenario.pass(3 * MINUTE)?;
        assert_eq!(first_silent(scenario), None, "the dispute is shown for as long as it lasts");

        let key = scenario.key(0);
        assert_eq!(scenario.configure(3, &key), Configured::New);

        // The expelled node loses its files, and so gets a new identity.
        scenario.power_off(4);
        scenario.keepers.retain(|at| *at != 4);
        scenario.invite(0);
        scenario.conclude()
    });
}

#[test]
fn an_expulsion_is_upheld_if_it_was_accepted_before_its_author_was_expelled() {
    run_scenario(5, |scenario| {
        scenario.steal(1);
        scenario.partition(&[4], 1);
        assert!(scenario.expel(0, 1)?);
        scenario.pass(10 * SECOND)?;
        scenario.keepers.retain(|at| *at != 0);
        assert!(scenario.expel(4, 0)?);
        scenario.conclude()
    });
}

#[test]
fn an_expulsion_is_void_if_its_author_was_expelled_before() {
    run_scenario(5, |scenario| {
        scenario.steal(0);
        scenario.partition(&[4], 1);
        assert!(scenario.expel(4, 0)?);
        scenario.pass(SECOND)?;
        assert!(scenario.expel(0, 1)?);
        await_notice(scenario, 1, MINUTE)?;
        scenario.pass(10 * SECOND)?;
        scenario.conclude()
    });
}

#[test]
fn a_node_whose_expulsion_is_invalid_takes_no_older_key_that_it_has_missed() {
    run_scenario(4, |scenario| {
        scenario.steal_and_ignore_expulsion(3);
        scenario.partition(&[1], 1);

        assert!(scenario.rotate(0)?);
        scenario.pass(5 * SECOND)?;
        let missed = scenario.key(0);
        assert!(scenario.rotate(0)?);

        scenario.repair();
        scenario.await_one_key(&[0, 1, 2, 3])?;

        scenario.partition(&[1, 3], 1);
        assert!(scenario.expel(0, 3)?);
        assert!(scenario.expel(3, 1)?);

        await_notice(scenario, 1, MINUTE)?;
        scenario.conclude()?;
        assert_eq!(scenario.configure(1, &missed), Configured::Older);
        scenario.conclude()
    });
}

#[test]
fn a_node_is_told_of_its_expulsion_although_it_has_answered_before() {
    run_scenario(3, |scenario| {
        scenario.steal(2);
        for at in 0..2 {
            assert!(scenario.rotate(at)?);
            scenario.pass(10 * SECOND)?;
        }
        scenario.power_off(0);
        assert!(scenario.expel(1, 2)?);
        await_notice(scenario, 2, SECOND)
    });
}

#[test]
fn the_last_report_of_an_expelled_node_holds_up_no_change() {
    run_scenario(4, |scenario| {
        scenario.steal(3);
        scenario.cluster.agents[3].stalls = true;
        assert!(scenario.rotate(3)?);
        scenario.pass(10 * SECOND)?;
        assert!(scenario.status(0).waiting.is_some(), "a member can hold up a change");
        scenario.power_off(3);
        assert!(scenario.expel(0, 3)?);
        scenario.conclude()
    });
}

#[test]
fn a_node_with_a_superseded_key_says_so_although_it_is_not_alone() {
    run_scenario(3, |scenario| {
        let old = scenario.key(0);
        let first = scenario.cluster.add(&old, 0);
        scenario.partition(&[2, first], 1);
        scenario.approach(first, 2);
        let second = scenario.cluster.add(&old, first);

        assert!(scenario.rotate(0)?);
        scenario.pass(20 * SECOND)?;

        scenario.power_off(2);
        scenario.partition(&[first, second], 0);
        scenario.pass(MINUTE)?;
        let standing = scenario.status(first).standing;
        assert!(matches!(standing, Standing::Superseded { .. }), "{standing:?}");
        Ok(())
    });
}

#[test]
fn an_identity_under_a_key_of_the_thief_gets_no_grace_period() {
    run_scenario(3, |scenario| {
        scenario.steal(2);
        let planted = scenario.install_own_key(2);
        scenario.pass(2 * SECOND)?;
        scenario.serf_step(2, KeyStep::Use, &planted);
        scenario.pass(SECOND)?;

        let fresh = scenario.take_fresh_identity(0);
        scenario.pass(2 * SECOND)?;

        assert!(has_tunnel(scenario, 0, fresh));
        assert!(scenario.expel(0, 2)?);
        scenario.conclude()
    });
}

#[test]
fn a_tunnel_from_before_a_restart_gets_no_grace_period_unless_it_is_to_a_member() {
    run_scenario(3, |scenario| {
        scenario.steal(2);
        scenario.partition(&[1], 1);
        scenario.cluster.world.hosts[1].disk_full = true;

        let fresh = scenario.take_fresh_identity(1);
        scenario.pass(5 * SECOND)?;
        scenario.power_off(fresh);
        scenario.cluster.kill(1);

        assert!(has_tunnel(scenario, 1, fresh));
        assert!(scenario.expel(0, 2)?);
        scenario.conclude()
    });
}

#[test]
fn a_thief_cannot_have_an_absent_node_uphold_its_expulsions() {
    run_scenario(4, |scenario| {
        scenario.steal_and_ignore_expulsion(3);
        scenario.partition(&[2], 1);
        scenario.partition(&[3], 2);

        assert!(scenario.expel(0, 3)?);
        assert!(scenario.rotate(3)?);

        let fresh = scenario.take_fresh_identity(2);
        scenario.pass(10 * SECOND)?;
        assert!(scenario.expel(fresh, 1)?);
        scenario.pass(5 * SECOND)?;

        // The rotation invalidates the new identity's statement, and the absent node signs it again.
        scenario.approach(3, 2);
        scenario.pass(MINUTE)?;
        let is_upheld = |one: &Barrier| one.author == *scenario.id(2) && one.expels == [scenario.id(1).clone()];
        assert!(scenario.oracle.barriers.values().any(is_upheld));
        scenario.conclude()
    });
}

#[test]
fn an_expulsion_by_a_node_that_joined_after_an_earlier_one_is_upheld_too() {
    run_scenario(5, |scenario| {
        scenario.power_off(3);
        scenario.keepers.retain(|at| *at != 3);
        assert!(scenario.expel(0, 3)?);

        scenario.pass(5 * SECOND)?;
        let key = scenario.key(0);
        let author = scenario.cluster.add(&key, 0);
        scenario.pass(10 * SECOND)?;

        scenario.partition(&[4], 1);
        assert!(scenario.expel(author, 1)?);

        scenario.pass(10 * SECOND)?;
        assert!(scenario.expel(4, author)?);
        scenario.keepers.retain(|at| *at != 1);
        scenario.conclude()
    });
}

#[test]
fn a_node_gets_the_key_after_a_copy_of_its_disk_has_run_under_another_name() {
    run_scenario(3, |scenario| {
        let copy = scenario.cluster.copy(2);
        scenario.pass(20 * SECOND)?;
        scenario.cluster.leave(copy);
        assert!(scenario.rotate(0)?);
        scenario.pass(SECOND)?;
        assert_eq!(scenario.key(2), scenario.key(0));
        Ok(())
    });
}

#[test]
fn a_thief_gains_no_identity_by_passing_on_only_the_later_of_two_expulsions() {
    run_scenario(4, |scenario| {
        scenario.steal_and_ignore_expulsion(3);
        let planted = scenario.take_fresh_identity(0);
        scenario.pass(10 * SECOND)?;

        scenario.partition(&[2], 1);
        assert!(scenario.expel(0, 3)?);
        assert!(scenario.expel(0, planted)?);
        scenario.pass(SECOND)?;

        scenario.partition(&[3, planted], 1);
        scenario.power_off(3);
        scenario.boot(3);

        let has_thiefs_new_key =
            |scenario: &Scenario| scenario.key(2) != scenario.used[0] && scenario.key(2) == scenario.key(3);
        scenario.within(3, 6 * MINUTE, |scenario| {
            (!has_thiefs_new_key(scenario)).then(|| "the absent node has no new key".to_owned())
        })?;

        let fresh = scenario.take_fresh_identity(2);
        scenario.pass(10 * SECOND)?;
        assert!(has_tunnel(scenario, 2, fresh));
        scenario.conclude()
    });
}

#[test]
fn a_node_that_joined_by_a_void_key_is_shown_the_expulsion_that_voids_it() {
    run_scenario(4, |scenario| {
        scenario.steal_and_ignore_expulsion(3);
        assert!(scenario.rotate(0)?);
        scenario.pass(5 * SECOND)?;

        scenario.partition(&[2, 3], 1);
        assert!(scenario.expel(0, 3)?);
        assert!(scenario.rotate(3)?);
        scenario.pass(5 * SECOND)?;

        let newcomer = scenario.invite(2);
        scenario.pass(10 * SECOND)?;

        scenario.partition(&[3, newcomer], 2);
        scenario.partition(&[2], 0);
        scenario.await_one_key(&[0, 1, 2])?;
        scenario.conclude()
    });
}

#[test]
fn a_node_that_only_follows_the_steps_of_serf_takes_part_in_a_rotation() {
    run_scenario(4, |scenario| {
        let first = scenario.key(0);
        let older = scenario.cluster.add_older(&first, 0);
        scenario.pass(20 * SECOND)?;

        for at in [0, 1] {
            let before = scenario.key(0);
            assert!(scenario.rotate(at)?);
            scenario.within(3, MINUTE, |scenario| {
                let rings = scenario.cluster.keyrings();
                let has_old_key = scenario.key(older) == before;
                let has_spare_keys = scenario.cluster.agents[older].disk.ring.keys().count() > 1;
                (rings.len() > 1 || has_old_key || has_spare_keys).then(|| format!("the keyrings are {rings:?}"))
            })?;
            scenario.pass(10 * SECOND)?;
        }

        scenario.keepers.push(older);
        scenario.conclude()
    });
}
