//! Stories with a fixed plot, for the cases that random ones leave out or seldom reach.

use std::time::Duration;

use clusteros_init::cluster::KeyStep;
use clusteros_init::cluster::membership::{Configured, Standing};

use super::trial::{Outcome, Trial};
use crate::journal::Barrier;
use crate::world::name;
use crate::{MINUTE, seed};

const SECOND: Duration = Duration::from_secs(1);

fn scene(nodes: usize, story: impl FnOnce(&mut Trial) -> Outcome) {
    Trial::run(seed(), nodes, story).unwrap();
}

fn has_tunnel(trial: &Trial, at: usize, other: usize) -> bool {
    trial.village.agents[at].device.peer(&trial.village.agents[other].key).is_some()
}

/// Waits until the node `at` says that it is expelled.
fn await_notice(trial: &mut Trial, at: usize, limit: Duration) -> Outcome {
    let is_told = |trial: &Trial| matches!(trial.status(at).standing, Standing::Expelled { .. });
    trial.within(5, limit, |trial| (!is_told(trial)).then(|| format!("n{at} has not heard of its expulsion")))
}

#[test]
fn a_change_survives_a_crash_before_and_after_every_write() {
    let seed = seed();
    for (expels, victim) in [(true, 0), (true, 1), (false, 0), (false, 1)] {
        let crashes = |points: &usize| {
            let story = |trial: &mut Trial| {
                trial.steal(3, false);
                trial.tell(format!("n{victim} will crash after {points} crash points"));
                trial.village.world.hosts[victim].crash_in = Some(*points);
                let is_recorded = if expels { trial.expel(0, 3)? } else { trial.rotate(0)? };
                trial.pass(3 * SECOND)?;
                let has_crashed = !trial.is_up(victim);
                trial.repair();
                if is_recorded {
                    // The owner does not repeat a command that was acknowledged.
                    let is_old = |trial: &Trial| (0..3).any(|at| trial.key(at) == trial.used[0]);
                    trial.within(3, MINUTE, |trial| is_old(trial).then(|| "the old key is in use".to_owned()))?;
                }
                trial.await_one_key(&[0, 1, 2])?;
                trial.conclude().map(|()| has_crashed)
            };
            Trial::run(seed, 4, story).unwrap()
        };
        // Every node writes the statements, gossip's keyring and the settled key, and for an expulsion also its list.
        assert!((0..).take_while(crashes).count() >= 2 * (3 + usize::from(expels)));
    }
}

#[test]
fn thirty_nodes_share_one_key_within_a_minute_of_concurrent_commands_and_a_power_loss() {
    scene(30, |trial| {
        trial.steal(29, true);
        trial.steal(28, false);
        trial.partition(&Vec::from_iter(10..20), 1);
        assert!(trial.expel(0, 29)? && trial.expel(10, 28)? && trial.rotate(1)?);
        trial.pass(SECOND / 5)?;
        [0, 10, 20].into_iter().for_each(|at| trial.power_off(at));
        trial.pass(20 * SECOND)?;
        trial.conclude()
    });
}

#[test]
fn a_node_returns_after_many_changes_without_the_identities_that_it_has_met() {
    scene(5, |trial| {
        trial.steal(4, true);
        trial.partition(&[3], 1);
        assert!(trial.expel(0, 4)?);
        let fresh = trial.take_fresh_identity(3);
        for at in [1, 2, 0, 1, 2] {
            trial.pass(10 * SECOND)?;
            assert!(trial.rotate(at)?);
        }
        assert!(has_tunnel(trial, 3, fresh), "the absent node has met the fresh identity");
        trial.conclude()?;
        (0..8).try_for_each(|_| trial.configure_older(3))?;
        trial.conclude()
    });
}

#[test]
fn a_planted_identity_is_listed_and_a_member_until_it_is_expelled_too() {
    scene(4, |trial| {
        trial.steal(3, false);
        let planted = trial.take_fresh_identity(0);
        trial.pass(10 * SECOND)?;
        assert!(trial.expel(0, 3)?);
        let nodes = trial.village.agents[0].reconciler.membership().progress().nodes;
        assert!(nodes.iter().any(|node| node.node_id == *trial.id(planted)));
        trial.await_one_key(&[0, 1, 2, planted])?;
        trial.conclude()
    });
}

#[test]
fn a_node_that_gossip_has_forgotten_can_be_expelled() {
    scene(4, |trial| {
        trial.steal(3, false);
        trial.power_off(3);
        trial.pass(MINUTE)?;
        trial.village.forget(0, "n3");
        trial.pass(10 * SECOND)?;
        (0..3).for_each(|at| trial.power_off(at));
        trial.repair();
        trial.pass(20 * SECOND)?;
        assert!(trial.village.world.hosts[0].node.as_ref().is_some_and(|node| node.serf().member(&name(3)).is_none()));
        assert!(trial.expel(0, 3)?);
        trial.boot(3);
        trial.conclude()
    });
}

#[test]
fn nodes_whose_writes_fail_take_the_new_key_and_say_that_it_is_not_saved() {
    scene(4, |trial| {
        trial.steal(3, false);
        (0..2).for_each(|at| trial.village.world.hosts[at].disk_full = true);
        assert!(trial.expel(0, 3)?);
        trial.await_one_key(&[0, 1, 2])?;
        assert!((0..2).all(|at| trial.status(at).unsaved.is_some()));
        trial.village.stop_gossip(0);
        trial.power_off(1);
        trial.pass(SECOND)?;
        (0..2).for_each(|at| trial.boot(at));
        trial.await_one_key(&[0, 1, 2])?;
        trial.conclude()
    });
}

#[test]
fn both_sides_show_a_mutual_expulsion_and_the_key_of_one_side_ends_it() {
    scene(5, |trial| {
        trial.partition(&[3, 4], 1);
        assert!(trial.expel(0, 4)? && trial.expel(4, 0)?);
        trial.pass(20 * SECOND)?;
        trial.repair();
        let names_way_out = |trial: &Trial, at: usize| {
            let status = trial.status(at);
            status.problems().iter().any(|line| line.contains("expelled each other") && line.contains("invite"))
        };
        let silent = |trial: &mut Trial| (0..5).find(|at| !names_way_out(trial, *at));
        trial.within(5, MINUTE, |trial| silent(trial).map(|at| format!("n{at} has {:?}", trial.status(at))))?;
        trial.pass(3 * MINUTE)?;
        assert_eq!(silent(trial), None, "the dispute is shown for as long as it lasts");
        let key = trial.key(0);
        assert_eq!(trial.configure(3, &key), Configured::New);
        // The expelled node loses its files, and so gets a new identity.
        trial.power_off(4);
        trial.keepers.retain(|at| *at != 4);
        trial.invite(0);
        trial.conclude()
    });
}

#[test]
fn an_expulsion_is_upheld_if_it_was_accepted_before_its_author_was_expelled() {
    scene(5, |trial| {
        trial.steal(1, false);
        trial.partition(&[4], 1);
        assert!(trial.expel(0, 1)?);
        trial.pass(10 * SECOND)?;
        trial.keepers.retain(|at| *at != 0);
        assert!(trial.expel(4, 0)?);
        trial.conclude()
    });
}

#[test]
fn an_expulsion_is_void_if_its_author_was_expelled_before() {
    scene(5, |trial| {
        trial.steal(0, false);
        trial.partition(&[4], 1);
        assert!(trial.expel(4, 0)?);
        trial.pass(SECOND)?;
        assert!(trial.expel(0, 1)?);
        await_notice(trial, 1, MINUTE)?;
        trial.pass(10 * SECOND)?;
        trial.conclude()
    });
}

#[test]
fn a_node_that_was_expelled_in_vain_takes_no_older_key_that_it_has_missed() {
    scene(4, |trial| {
        trial.steal(3, true);
        trial.partition(&[1], 1);
        assert!(trial.rotate(0)?);
        trial.pass(5 * SECOND)?;
        let missed = trial.key(0);
        assert!(trial.rotate(0)?);
        trial.repair();
        trial.await_one_key(&[0, 1, 2, 3])?;
        trial.partition(&[1, 3], 1);
        assert!(trial.expel(0, 3)? && trial.expel(3, 1)?);
        await_notice(trial, 1, MINUTE)?;
        trial.conclude()?;
        assert_eq!(trial.configure(1, &missed), Configured::Older);
        trial.conclude()
    });
}

#[test]
fn a_node_is_told_of_its_expulsion_although_it_has_answered_before() {
    scene(3, |trial| {
        trial.steal(2, false);
        for at in 0..2 {
            assert!(trial.rotate(at)?);
            trial.pass(10 * SECOND)?;
        }
        trial.power_off(0);
        assert!(trial.expel(1, 2)?);
        await_notice(trial, 2, SECOND)
    });
}

#[test]
fn the_last_report_of_an_expelled_node_holds_up_no_change() {
    scene(4, |trial| {
        trial.steal(3, false);
        trial.village.agents[3].stalls = true;
        assert!(trial.rotate(3)?);
        trial.pass(10 * SECOND)?;
        assert!(trial.status(0).waiting.is_some(), "a member can hold up a change");
        trial.power_off(3);
        assert!(trial.expel(0, 3)?);
        trial.conclude()
    });
}

#[test]
fn a_node_with_a_superseded_key_says_so_although_it_is_not_alone() {
    scene(3, |trial| {
        let old = trial.key(0);
        let first = trial.village.add(&old, 0, false);
        trial.partition(&[2, first], 1);
        trial.approach(first, 2);
        let second = trial.village.add(&old, first, false);
        assert!(trial.rotate(0)?);
        trial.pass(20 * SECOND)?;
        trial.power_off(2);
        trial.partition(&[first, second], 0);
        trial.pass(MINUTE)?;
        assert!(matches!(trial.status(first).standing, Standing::Superseded { .. }));
        Ok(())
    });
}

#[test]
fn an_identity_under_a_key_of_the_thief_gets_no_grace_period() {
    scene(3, |trial| {
        trial.steal(2, false);
        let planted = trial.install_own_key(2);
        trial.pass(2 * SECOND)?;
        trial.serf_step(2, KeyStep::Use, &planted);
        trial.pass(SECOND)?;
        let fresh = trial.take_fresh_identity(0);
        trial.pass(2 * SECOND)?;
        assert!(has_tunnel(trial, 0, fresh) && trial.expel(0, 2)?);
        trial.conclude()
    });
}

#[test]
fn a_tunnel_from_before_a_restart_gets_no_grace_period_unless_it_is_to_a_member() {
    scene(3, |trial| {
        trial.steal(2, false);
        trial.partition(&[1], 1);
        trial.village.world.hosts[1].disk_full = true;
        let fresh = trial.take_fresh_identity(1);
        trial.pass(5 * SECOND)?;
        trial.power_off(fresh);
        trial.village.kill(1);
        assert!(has_tunnel(trial, 1, fresh) && trial.expel(0, 2)?);
        trial.conclude()
    });
}

#[test]
fn a_thief_cannot_have_an_absent_node_uphold_its_expulsions() {
    scene(4, |trial| {
        trial.steal(3, true);
        trial.partition(&[2], 1);
        trial.partition(&[3], 2);
        assert!(trial.expel(0, 3)? && trial.rotate(3)?);
        let fresh = trial.take_fresh_identity(2);
        trial.pass(10 * SECOND)?;
        assert!(trial.expel(fresh, 1)?);
        trial.pass(5 * SECOND)?;
        // The rotation voids the statement of the fresh identity, and the absent node signs it again.
        trial.approach(3, 2);
        trial.pass(MINUTE)?;
        let is_upheld = |one: &Barrier| one.author == *trial.id(2) && one.expels == [trial.id(1).clone()];
        assert!(trial.oracle.barriers.values().any(is_upheld));
        trial.conclude()
    });
}

#[test]
fn an_expulsion_by_a_node_that_joined_after_an_earlier_one_is_upheld_too() {
    scene(5, |trial| {
        trial.power_off(3);
        trial.keepers.retain(|at| *at != 3);
        assert!(trial.expel(0, 3)?);
        trial.pass(5 * SECOND)?;
        let key = trial.key(0);
        let author = trial.village.add(&key, 0, false);
        trial.pass(10 * SECOND)?;
        trial.partition(&[4], 1);
        assert!(trial.expel(author, 1)?);
        trial.pass(10 * SECOND)?;
        assert!(trial.expel(4, author)?);
        trial.keepers.retain(|at| *at != 1);
        trial.conclude()
    });
}

#[test]
fn a_node_gets_the_key_after_a_copy_of_its_disk_has_run_under_another_name() {
    scene(3, |trial| {
        let copy = trial.village.copy(2);
        trial.pass(20 * SECOND)?;
        trial.village.leave(copy);
        assert!(trial.rotate(0)?);
        trial.pass(SECOND)?;
        assert_eq!(trial.key(2), trial.key(0));
        Ok(())
    });
}

#[test]
fn a_thief_gains_no_identity_by_passing_on_only_the_later_of_two_expulsions() {
    scene(4, |trial| {
        trial.steal(3, true);
        let planted = trial.take_fresh_identity(0);
        trial.pass(10 * SECOND)?;
        trial.partition(&[2], 1);
        assert!(trial.expel(0, 3)? && trial.expel(0, planted)?);
        trial.pass(SECOND)?;
        trial.partition(&[3, planted], 1);
        trial.power_off(3);
        trial.boot(3);
        let is_old = |trial: &Trial| trial.key(2) == trial.used[0] || trial.key(2) != trial.key(3);
        trial.within(3, 6 * MINUTE, |trial| is_old(trial).then(|| "the absent node has no new key".to_owned()))?;
        let fresh = trial.take_fresh_identity(2);
        trial.pass(10 * SECOND)?;
        assert!(has_tunnel(trial, 2, fresh));
        trial.conclude()
    });
}

#[test]
fn a_node_that_joined_by_a_void_key_is_shown_the_expulsion_that_voids_it() {
    scene(4, |trial| {
        trial.steal(3, true);
        assert!(trial.rotate(0)?);
        trial.pass(5 * SECOND)?;
        trial.partition(&[2, 3], 1);
        assert!(trial.expel(0, 3)? && trial.rotate(3)?);
        trial.pass(5 * SECOND)?;
        let newcomer = trial.invite(2);
        trial.pass(10 * SECOND)?;
        trial.partition(&[3, newcomer], 2);
        trial.partition(&[2], 0);
        trial.await_one_key(&[0, 1, 2])?;
        trial.conclude()
    });
}

#[test]
fn a_node_that_only_follows_the_steps_of_serf_takes_part_in_a_rotation() {
    scene(4, |trial| {
        let first = trial.key(0);
        let older = trial.village.add(&first, 0, true);
        trial.pass(20 * SECOND)?;
        for at in [0, 1] {
            let before = trial.key(0);
            assert!(trial.rotate(at)?);
            trial.within(3, MINUTE, |trial| {
                let rings = trial.village.keyrings();
                (rings.len() > 1
                    || trial.key(older) == before
                    || trial.village.agents[older].disk.ring.keys().count() > 1)
                    .then(|| format!("the keyrings are {rings:?}"))
            })?;
            trial.pass(10 * SECOND)?;
        }
        trial.keepers.push(older);
        trial.conclude()
    });
}
