//! Tests the RPC extension `problems`: whole nodes meet each problem, and a client gets it as a typed record.

use std::time::Duration;

use clusteros_init::gossip::node::{ConnectionId, Event};
use clusteros_init::gossip::problem::{Cause, JoinFailure, Problem, ProblemRecord};
use clusteros_init::gossip::wire::msgpack::Reader;

use kit::gossip_world::{World, address, keyring, name};

fn subscribe(world: &mut World, at: usize) -> ConnectionId {
    let client = world.client(at);
    world.client_send(at, client, b"\x82\xa7Command\xa8problems\xa3Seq\x02");
    client
}

/// The problems that a client has received. The header of each answer has no kind of problem, so it is skipped.
fn received(world: &World, at: usize, client: ConnectionId) -> Vec<Problem> {
    let mut reader = Reader::new(world.client_received(at, client));
    std::iter::from_fn(|| reader.get::<ProblemRecord>().ok()).filter_map(ProblemRecord::problem).collect()
}

#[test]
fn both_sides_of_a_join_with_another_key_report_it_also_to_a_later_subscriber() {
    let mut world = World::new(1);
    world.start(|setup| setup.keyring = Some(keyring(7)));
    let early = subscribe(&mut world, 0);
    let other = world.client(0);
    world.start(|setup| {
        setup.keyring = Some(keyring(8));
        setup.seeds = vec!["10.0.0.0".to_owned()];
    });

    world.run(Duration::from_secs(30));
    let [Problem::UnknownKey(Some(from))] = received(&world, 0, early)[..] else { panic!("not one unknown key") };
    assert_eq!(from.ip(), address(1).ip());
    assert_eq!(received(&world, 0, other), vec![]);

    let late = subscribe(&mut world, 1);
    let failure = JoinFailure { target: "10.0.0.0".to_owned(), connected: true, cause: Cause::Closed };
    assert_eq!(received(&world, 1, late), [Problem::JoinFailed(failure)]);

    world.kill(1);
    world.run(Duration::from_secs(120));
    let too_late = subscribe(&mut world, 0);
    assert_eq!(received(&world, 0, too_late), []);
}

#[test]
fn a_flood_of_plain_packets_is_one_problem_a_minute() {
    let mut world = World::new(2);
    world.start(|setup| setup.keyring = Some(keyring(7)));
    let client = subscribe(&mut world, 0);
    for _ in 0..900 {
        world.handle(0, Event::Datagram { from: address(9), bytes: b"\x0c plain" });
        world.run(Duration::from_millis(100));
    }
    assert_eq!(received(&world, 0, client), vec![Problem::EncryptionMismatch(Some(address(9))); 2]);
}

#[test]
fn a_second_node_with_the_same_name_is_reported() {
    let mut world = World::new(3);
    world.start(|_| {});
    let client = subscribe(&mut world, 0);
    world.start(|setup| {
        setup.serf.name = name(0);
        setup.seeds = vec!["10.0.0.0".to_owned()];
    });
    world.run(Duration::from_secs(1));
    assert_eq!(received(&world, 0, client), [Problem::NameConflict(address(1))]);
}
