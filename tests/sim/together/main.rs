//! Simulated clusters of whole nodes: gossip, roster, addresses and devices together, with the code of the programs.
//!
//! `SWIM_SEED` replays a run. `MESH_NODES=1000` simulates a cluster of that size instead of a small one.
//! `MESH_PREFIX=24` takes the addresses from a network of that size: of 100 nodes in 254 addresses a third must move.
//! `RULES_RUNS=2000` runs that many random scenarios of expulsions and key changes instead of a sample. With
//! `--nocapture`, the first test prints the table of costs for `tests/bench/README.md`.
//! `LOSS_RUNS` is the number of scenarios with damaged files. `WEEK_NODES` and `WEEK_DAYS` enlarge the cluster that has
//! long network failures, and must be connected within a minute after each. A day of nine nodes takes about a minute.

mod agent;
mod client;
mod cluster;
mod device;
mod direct;
mod figures;
mod journal;
mod leaves;
mod member_cache;
mod membership;
mod nat;
mod regression;
mod returns;
mod rules;

use std::time::{Duration, Instant};

use cluster::{Cluster, KEEPALIVE};
use clusteros_init::gossip::node::Event;
use clusteros_init::gossip::serf::Status;
use figures::Figures;
use kit::gossip_world::World;

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn a_cluster_converges_and_each_change_touches_only_the_necessary_peers() {
    let seed = seed();
    let nodes = number("MESH_NODES", 25);
    let prefix = number("MESH_PREFIX", if nodes <= 100 { 24 } else { 16 });
    let began = Instant::now();
    let figures = Figures::new(seed, nodes, prefix);
    let mut cluster = Cluster::new(seed, prefix as u8);

    // All nodes start within a second.
    let cost = cluster.start_all(nodes);
    figures.add("all join within a second", cost);
    assert!(
        cost.dropped <= cluster.moved() * nodes,
        "{} peers were made anew, not only those that moved",
        cost.dropped
    );

    let cost = cluster.change("it joins", |cluster| cluster.start_one(nodes));
    // The old nodes add the new one as a peer, and the new one adds them.
    assert!(cost.operations >= 2 * nodes, "{} operations", cost.operations);
    figures.add("one more joins", cost);

    // Waits until all tunnels have a session.
    cluster.pass(KEEPALIVE);
    let cost = cluster.change("it listens on another port", |cluster| cluster.change_port(3, 4242));
    // Packets arrive from the new port, and WireGuard changes the endpoint by itself.
    assert_eq!(cost.operations, 0, "nothing is written over a session that lives");
    assert_eq!(cost.dropped, 0, "nothing is written over a session that lives");
    figures.add("one listens on another port", cost);

    let cost = cluster.change("it is killed", |cluster| cluster.kill(5));
    assert_eq!(cost.operations, 0, "its tunnels stay");
    figures.add("one is killed", cost);

    let cost = cluster.change("it is back", |cluster| cluster.restart(5));
    // The device is unchanged: it belongs to the kernel and outlives the agent.
    assert_eq!(cost.operations, 0, "no peer is changed");
    assert_eq!(cost.dropped, 0, "no peer is removed");
    figures.add("it is back", cost);

    let cost = cluster.change("it leaves", |cluster| cluster.leave(7));
    assert_eq!(cost.operations, nodes, "every node closes one tunnel");
    assert_eq!(cost.dropped, nodes, "every node closes one tunnel");
    figures.add("one leaves", cost);

    let cost = cluster.split(2 * MINUTE);
    assert_eq!(cost.operations, 0, "no tunnel is touched by a gossip that is cut in two");
    figures.add("cut in two for two minutes, and healed", cost);

    eprintln!("seed {seed}, {} moved, {:.1} s", cluster.moved(), began.elapsed().as_secs_f64());
}

#[test]
fn all_are_together_within_a_minute_of_each_heal_in_a_week_of_a_cluster() {
    let began = Instant::now();
    let mut cluster = Cluster::new(seed(), 24).with_slow_gossip();
    cluster.start_all(number("WEEK_NODES", 5));
    let longest = cluster.simulate_days(number("WEEK_DAYS", 7));
    eprintln!("together again after {longest:?} at the latest; {:.1} s", began.elapsed().as_secs_f64());
    assert!(longest <= MINUTE, "{longest:?}");
}

#[test]
fn many_nodes_forged_to_one_address_converge() {
    let seed = seed();
    for round in 0..5 {
        let mut cluster = Cluster::new(seed.wrapping_add(round), 24);
        cluster.forge(3);

        let cost = cluster.meet();
        assert!(cost.took <= Duration::from_secs(2), "{:?} after they met", cost.took);
        assert_eq!(cluster.moved(), 2, "one of the three nodes keeps the address");

        let held = cluster.addresses();
        cluster.restart_all();
        assert_eq!(cluster.addresses(), held, "a restart changes no address");
    }
}

#[test]
fn every_address_has_one_holder_during_churn() {
    let seed = seed();
    let mut cluster = Cluster::new(seed, 27);
    cluster.start_all(16);
    cluster.churn(5 * MINUTE, 0.1);
}

#[test]
fn a_first_node_that_lost_its_disk_is_found_again() {
    let mut world = World::new(seed());
    world.start(|_| {});
    for _ in 1..3 {
        world.start(|setup| setup.seeds = vec!["10.0.0.0".to_owned()]);
    }
    world.until("all see all", MINUTE, |world| world.all_see(0..3, Status::Alive));
    world.run(20 * MINUTE);

    world.handle(0, Event::Leave);
    world.until("it has left", MINUTE, |world| world.hosts[0].exit == Some(true));
    world.kill(0);
    world.run(MINUTE);
    assert!(world.all_see(0..1, Status::Left));

    // The node has no join targets: the other nodes must find it through their seeds.
    world.restart(0, |_| {});
    world.until("all see all again", 6 * MINUTE, |world| world.all_see(0..3, Status::Alive));
}

#[test]
fn the_nodes_of_a_cluster_that_stops_at_once_do_not_wait() {
    let seed = seed();
    for round in 0..20 {
        let mut world = World::new(seed.wrapping_add(round));
        for _ in 0..5 {
            world.start(|setup| setup.seeds = vec!["10.0.0.0".to_owned()]);
        }
        world.until("all see all", MINUTE, |world| world.all_see(0..5, Status::Alive));

        (0..5).for_each(|at| world.handle(at, Event::Leave));
        let gone = |world: &World| world.hosts.iter().all(|host| host.exit == Some(true));
        world.until("all have left", Duration::from_secs(4), gone);

        let unable = world.hosts.iter().flat_map(|host| &host.log).find(|line| line.contains("unable"));
        assert_eq!(unable, None, "round {round}");
    }
}

fn number(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

fn seed() -> u64 {
    let given = std::env::var("SWIM_SEED").ok().and_then(|text| text.parse().ok());
    let seed = given.unwrap_or_else(|| u64::from(std::process::id()) << 32);
    eprintln!("seed {seed}; replay it with SWIM_SEED={seed}");
    seed
}
