//! Tests nodes that have the same key, and do not have each other's addresses.

use std::time::Duration;

use clusteros_init::base::rng::{Rng, SplitMix64};
use clusteros_init::gossip::node::NodeConfig;
use clusteros_init::gossip::serf::Status;

use kit::gossip_world::{World, keyring, name};

const MINUTE: Duration = Duration::from_secs(60);

/// Configures a node for LAN discovery, with a key that consists of this byte.
fn searching(byte: u8) -> impl Fn(&mut NodeConfig) {
    move |setup| {
        setup.keyring = Some(keyring(byte));
        setup.serf.encrypted = true;
        setup.seeds.push("255.255.255.255".to_owned());
    }
}

/// Starts `count` nodes at random times within `span`.
fn start_staggered(seed: u64, count: usize, span: Duration, loss: usize) -> World {
    let mut world = World::new(seed);
    let mut rng = SplitMix64(!seed);
    world.loss = loss;
    for _ in 0..count {
        world.start(searching(7));
        world.run(span.mul_f64(rng.fraction() / count as f64));
    }
    world
}

#[test]
fn nodes_with_one_key_find_each_other_without_an_address() {
    // Each row: the number of nodes, the loss in percent, the number of runs, and the time limit in seconds.
    for (count, loss, runs, seconds) in [(2, 0, 5, 2), (10, 0, 8, 10), (10, 30, 4, 20), (40, 0, 1, 10)] {
        for seed in 0..runs {
            for span in [0, 2, 300] {
                let mut world = start_staggered(seed, count, Duration::from_secs(span), loss);
                let took = world.until("all see all", MINUTE, |world| world.all_see(0..count, Status::Alive));
                assert!(took < Duration::from_secs(seconds), "{count} nodes, {loss} % lost, {span} s: {took:?}");
            }
        }
    }
}

#[test]
fn nodes_of_another_key_are_not_joined() {
    let mut world = World::new(3);
    for at in 0..6 {
        world.start(searching(at % 2));
    }

    world.run(10 * MINUTE);
    for at in 0..6 {
        for other in 0..6 {
            let seen = world.status(at, other) == Some(Status::Alive);
            assert_eq!(seen, at % 2 == other % 2, "{} sees {}", name(at), name(other));
        }
    }
}

#[test]
fn groups_that_began_apart_meet() {
    let mut world = World::new(4);
    for at in 0..6 {
        world.start(searching(7));
        world.move_to_side(at, at / 3);
    }

    world.run(10 * MINUTE);
    // Each node knows only the nodes on its side.
    for at in 0..6 {
        for other in 0..6 {
            let is_same_side = at / 3 == other / 3;
            assert_eq!(world.status(at, other).is_some(), is_same_side, "{at} and {other}");
        }
    }

    (0..6).for_each(|at| world.move_to_side(at, 0));
    let took = world.until("the groups are one", 10 * MINUTE, |world| world.all_see(0..6, Status::Alive));
    assert!(took < 6 * MINUTE, "{took:?}");

    // In the steady state only one of the nodes sends discovery pings.
    let search_count = |world: &World| {
        let lines = world.hosts.iter().flat_map(|host| &host.log);
        lines.filter(|line| line.contains("looking for nodes")).count()
    };
    let before = search_count(&world);
    world.run(60 * MINUTE);
    assert!((10..=13).contains(&(search_count(&world) - before)), "{}", search_count(&world) - before);
}

#[test]
fn a_node_that_has_lost_its_only_peer_finds_a_new_node() {
    let mut world = World::new(5);
    world.start(searching(7));
    world.start(searching(7));
    world.until("both are there", MINUTE, |world| world.all_see(0..2, Status::Alive));
    world.run(20 * MINUTE);
    world.kill(1);
    world.run(20 * MINUTE);
    world.start(searching(7));
    let took = world.until("it has company", MINUTE, |world| world.status(0, 2) == Some(Status::Alive));
    assert!(took < Duration::from_secs(2), "{took:?}");
}
