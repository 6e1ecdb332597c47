//! Tests when a machine tries a version, and what it then demands.

use std::collections::BTreeMap;

use clusteros_init::appliance::config::change::State;
use clusteros_init::appliance::config::shared_config::follower::{Facts, Follower, K3S_TIMEOUT_SECS, Step};
use clusteros_init::appliance::config::shared_config::history::Chain;
use clusteros_init::appliance::config::shared_config::peers::{Peer, Phase, Report, TURN_TIMEOUT_SECS};

use super::world::{FATAL_K3S, World, cluster, file, node_yaml};
use super::{handover, having};

#[test]
fn an_upgrade_holds_up_a_restart_for_at_most_six_hours_and_never_a_login() {
    let mut world = World::new(3, 2);
    world.is_upgrade_running = true;
    world.publish(0, 'A', &file("AB", ""));
    world.converge(&file("AB", ""), 120);
    world.publish(0, 'A', &file("AB", FATAL_K3S));
    world.run(6 * 3600 - 60);
    assert!(
        world.machines.iter().all(|it| !it.has("fatal") && it.view.findings()[0].to_string().contains("are upgraded"))
    );
    world.converge(&file("AB", FATAL_K3S), 300);
}

#[test]
fn a_machine_that_was_off_rolls_back_what_costs_it_its_k3s() {
    let mut world = World::new(7, 2);
    world.publish(0, 'A', &file("A", ""));
    world.converge(&file("A", ""), 120);
    (world.machines[1].is_on, world.machines[1].is_fragile) = (false, true);
    world.publish(0, 'A', &file("A", FATAL_K3S));
    world.converge(&file("A", FATAL_K3S), 120);
    // All simulated machines count their time from the same boot.
    assert!(world.now + 60 < K3S_TIMEOUT_SECS);
    world.boot(1);
    world.machines[1].k3s_up = world.now + 60;
    world.run(K3S_TIMEOUT_SECS + 60);
    assert!(world.machines[1].view.failure().is_some() && !world.machines[1].has("fatal"));
}

#[test]
fn the_owner_learns_of_a_peer_that_may_have_begun_its_turn() {
    let mut world = World::new(8, 2);
    world.machines[1].forged = Some((Phase::Waiting, Chain::default()));
    world.publish(0, 'A', &file("A", ""));
    world.run(10);
    assert_eq!(world.machines[0].view.busy.as_deref(), Some("pc1"));
    world.machines[1].is_on = false;
    world.run(10);
    assert_eq!(world.machines[0].view.busy.as_deref(), Some("pc1"));
    world.run(TURN_TIMEOUT_SECS + 300);
    assert_eq!(world.machines[0].view.busy, None);
}

#[test]
fn ever_new_members_hold_a_machine_up_only_for_a_while() {
    let (mut history, mut state) = (having(&handover().0), State::booted(&node_yaml("A", "")));
    let (mut follower, cluster) = (Follower::default(), cluster("home"));
    let begins = (0..7 * 3600).step_by(600).any(|now| {
        let peer = Peer { name: "pc".to_owned(), is_alive: true, is_connected: true };
        let peers = BTreeMap::from([(now.to_string(), peer)]);
        let facts = Facts {
            now,
            id: "own",
            cluster: &cluster,
            peers: &peers,
            may_roll_back: false,
            is_upgrade_running: false,
            is_k3s_ready: None,
        };
        if let Step::Poll(polled) = follower.step(&facts, &mut history, &mut state) {
            polled.iter().for_each(|id| follower.polled(now, id, Some(Report::default())));
        }
        state.deadline().is_some()
    });
    assert!(begins);
}
