//! Tests whole gossip nodes in a simulated network with a simulated clock.
//!
//! The byte strings that clients send and receive are RPC messages in msgpack. The command names are readable in them.

mod direct;
mod lan;
mod problems;

use std::time::Duration;

use clusteros_init::base::rng::{Rng, SplitMix64};
use clusteros_init::gossip::node::{Action, Event, MAX_INBOUND_STREAMS, Node, NodeConfig};
use clusteros_init::gossip::rpc::Secret;
use clusteros_init::gossip::serf::Status;
use clusteros_init::gossip::wire::message::{Alive, Message, Ping, VSN};
use clusteros_init::gossip::wire::stream::Request;
use clusteros_init::gossip::wire::{Layers, packet};
use kit::gossip_world::{World, address, keyring, name};
use zeroize::Zeroizing;

const MINUTE: Duration = Duration::from_secs(60);

/// Starts `count` nodes at the same time. The first one is the seed of all.
#[track_caller]
fn cluster(world: &mut World, count: usize, change: impl Fn(&mut NodeConfig)) {
    for _ in 0..count {
        world.start(|setup| {
            setup.seeds = vec!["10.0.0.0".to_owned()];
            change(setup);
        });
    }
    let took = world.until("all see all", MINUTE, |world| world.all_see(0..count, Status::Alive));
    assert!(took < Duration::from_secs(2), "{count} nodes took {took:?}");
}

#[test]
fn a_life_from_join_to_leave_with_and_without_a_key() {
    for (seed, loss, encrypted) in [(1, 0, false), (2, 0, true), (3, 20, true)] {
        let mut world = World::new(seed);
        let change = |setup: &mut NodeConfig| {
            setup.keyring = encrypted.then(|| keyring(7));
            setup.serf.encrypted = encrypted;
        };
        cluster(&mut world, 5, change);
        world.loss = loss;
        world.run(10 * MINUTE);
        assert!(world.all_see(0..5, Status::Alive), "{loss} % loss");

        world.kill(4);
        let took = world.until("a failure is seen", MINUTE, |world| world.all_see(4..5, Status::Failed));
        assert!(took < Duration::from_secs(if loss == 0 { 10 } else { 40 }), "{took:?}");
        world.restart(4, |setup| {
            setup.seeds = vec!["10.0.0.1".to_owned()];
            change(setup);
        });
        world.until("it is back", MINUTE, |world| world.all_see(0..5, Status::Alive));

        let client = world.client(3);
        world.client_send(3, client, b"\x82\xa7Command\xa5leave\xa3Seq\x02");
        let took = world.until("it has left", MINUTE, |world| world.hosts[3].exit == Some(true));
        assert!(took < Duration::from_secs(8), "{took:?}");
        assert!(world.client_received(3, client).ends_with(b"\x82\xa5Error\xa0\xa3Seq\x02"));
        world.kill(3);
        world.until("the leave is seen", MINUTE, |world| world.all_see(3..4, Status::Left));
    }
}

#[test]
fn a_node_keeps_trying_its_seeds_after_learning_of_a_member_by_gossip() {
    let mut world = World::new(6);
    world.start(|_| {});
    world.kill(0);
    world.start(|setup| setup.seeds = vec!["10.0.0.0".to_owned()]);

    let vsn = VSN.to_vec();
    let news = Alive { incarnation: 1, node: name(9), addr: address(9).ip().into(), port: 7946, meta: Vec::new(), vsn };

    world.handle(1, Event::Datagram { from: address(9), bytes: &Message::Alive(news).encode() });
    assert_eq!(world.status(1, 9), Some(Status::Alive));
    world.run(Duration::from_secs(4));
    assert_eq!(world.status(1, 9), Some(Status::Alive));

    // The attempts are made at once, and then after 0.25 s, 0.5 s, 1 s and so on.
    let tries = world.hosts[1].log.iter().filter(|line| line.contains("memberlist: Failed to join 10.0.0.0")).count();
    assert_eq!(tries, 5);
}

#[test]
fn a_network_that_was_cut_in_two_is_one_again() {
    let mut world = World::new(12);
    cluster(&mut world, 8, |_| {});
    (0..8).for_each(|at| world.move_to_side(at, at % 2));
    let has_lost_other_half = |world: &World| {
        let sees_failed = |at: usize, other: usize| world.status(at, other) == Some(Status::Failed);
        let are_apart = |at: usize, other: usize| at % 2 != other % 2;
        (0..8).all(|at| (0..8).all(|other| sees_failed(at, other) == are_apart(at, other)))
    };
    world.until("each half has lost the other", MINUTE, has_lost_other_half);
    world.run(10 * MINUTE);
    (0..8).for_each(|at| world.move_to_side(at, 0));
    world.until("all see all again", 5 * MINUTE, |world| world.all_see(0..8, Status::Alive));
}

#[test]
fn a_network_that_was_cut_until_members_were_forgotten_is_one_again() {
    let mut world = World::new(13);
    cluster(&mut world, 4, |setup| setup.serf.reconnect_timeout = 10 * MINUTE);
    (0..4).for_each(|at| world.move_to_side(at, at / 2));
    world.run(15 * MINUTE);
    assert_eq!(world.status(0, 2), None);
    assert_eq!(world.status(2, 0), None);
    (0..4).for_each(|at| world.move_to_side(at, 0));
    world.until("all see all again", 6 * MINUTE, |world| world.all_see(0..4, Status::Alive));
}

#[test]
fn losing_the_seed_makes_no_node_exit() {
    let mut world = World::new(15);
    cluster(&mut world, 3, |setup| {
        setup.retry_max = 2;
        setup.serf.reconnect_timeout = 10 * MINUTE;
    });

    world.kill(0);
    world.run(30 * MINUTE);
    assert_eq!(world.status(1, 0), None);
    assert_eq!(world.status(1, 2), Some(Status::Alive));

    // A node with members does not try its seeds every few seconds.
    let join_count = |world: &World| world.hosts[1].log.iter().filter(|line| line.contains("agent: joining: ")).count();
    let before = join_count(&world);
    world.run(60 * MINUTE);
    assert!(join_count(&world) - before <= 13, "{}", join_count(&world) - before);

    // A node that has lost all other members does not end. It tries its seeds again soon.
    world.kill(2);
    world.until("it is alone", MINUTE, |world| world.status(1, 2) == Some(Status::Failed));
    let before = join_count(&world);
    world.run(2 * MINUTE);
    assert!(join_count(&world) - before >= 3, "{}", join_count(&world) - before);
    assert_eq!(world.hosts[1].exit, None);
    assert_eq!(world.hosts[2].exit, None);
}

#[test]
fn seeds_that_were_joined_are_not_asked_again() {
    for keep_joining in [false, true] {
        let mut world = World::new(16);
        cluster(&mut world, 3, |setup| {
            setup.keep_joining = keep_joining;
            setup.serf.reconnect_timeout = 10 * MINUTE;
        });
        let join_count =
            |world: &World| world.hosts[1].log.iter().filter(|line| line.contains("agent: joining: ")).count();
        let before = join_count(&world);

        // The node loses the seed, and then all other members, and forgets them.
        world.kill(0);
        world.run(30 * MINUTE);
        world.kill(2);
        world.run(30 * MINUTE);
        assert_eq!(world.status(1, 0), None);
        assert_eq!(world.status(1, 2), None);
        assert_eq!(join_count(&world) > before, keep_joining);
    }
}

#[test]
fn a_lost_event_arrives_when_the_seeds_are_joined_again() {
    let mut world = World::new(14);
    cluster(&mut world, 2, |setup| {
        // One seed never answers, so all seeds are tried again. No other push/pull can deliver the lost event.
        setup.seeds.push("10.0.0.9".to_owned());
        setup.profile.push_pull_interval = 1000 * MINUTE;
    });
    world.run(MINUTE);

    world.move_to_side(1, 1);
    let client = world.client(0);
    world.client_send(0, client, b"\x82\xa7Command\xa5event\xa3Seq\x02\x82\xa4Name\xa6deploy\xa7Payload\xc0");
    world.run(Duration::from_secs(2));

    world.move_to_side(1, 0);
    let has_event = |world: &World| world.hosts[1].log.iter().any(|line| line.contains("user-event: deploy"));
    world.until("it is heard", 10 * MINUTE, has_event);
}

#[test]
fn a_seed_that_comes_late_and_one_that_is_lost_are_found() {
    let mut world = World::new(5);
    world.start(|_| {});
    world.kill(0);
    world.start(|setup| setup.seeds = vec!["10.0.0.0".to_owned()]);

    world.run(10 * MINUTE);
    // There are twenty attempts in this time. Their failure is logged once a minute.
    let log_count = world.hosts[1].log.iter().filter(|line| line.contains("[WARN] agent: error joining")).count();
    assert!((8..=11).contains(&log_count), "{log_count}");

    world.restart(0, |_| {});
    world.until("it is joined", Duration::from_secs(31), |world| world.all_see(0..2, Status::Alive));

    // The seed restarts without its state, and has no members.
    world.kill(0);
    world.until("it failed", MINUTE, |world| world.status(1, 0) == Some(Status::Failed));
    world.run(3 * MINUTE);
    world.restart(0, |_| {});
    world.until("it is joined again", Duration::from_secs(61), |world| world.all_see(0..2, Status::Alive));
}

#[test]
fn two_nodes_that_started_cut_off_find_the_others() {
    let mut world = World::new(7);
    cluster(&mut world, 3, |_| {});

    for at in [3, 4] {
        world.start(|_| {});
        world.kill(at);
        world.move_to_side(at, 1);
    }

    for at in [3, 4] {
        world.restart(at, |setup| setup.seeds = [0, 3, 4].map(|seed| format!("10.0.0.{seed}")).to_vec());
    }

    let have_met =
        |world: &World| [(3, 4), (4, 3)].iter().all(|(at, other)| world.status(*at, *other) == Some(Status::Alive));
    world.until("they have each other", MINUTE, have_met);
    world.run(20 * MINUTE);
    assert_eq!(world.status(3, 0), None);

    (3..5).for_each(|at| world.move_to_side(at, 0));
    world.until("all have all", 5 * MINUTE, |world| world.all_see(0..5, Status::Alive));

    // After that they make no further joins.
    world.run(10 * MINUTE);
    let log_count = world.hosts[3].log.iter().filter(|line| line.contains("[INFO] agent: Join completed")).count();
    assert_eq!(log_count, 2, "{:?}", world.hosts[3].log);
}

#[test]
fn a_join_at_the_start_that_fails_ends_the_node() {
    let mut world = World::new(6);
    world.start(|setup| setup.join = vec!["10.0.0.9".to_owned(), "nowhere".to_owned()]);
    world.until("it ends", MINUTE, |world| world.hosts[0].exit == Some(false));
    let log = world.hosts[0].log.join("\n");
    assert!(log.contains("Failed to join 10.0.0.9: dial tcp 10.0.0.9:7946: connect: connection refused"), "{log}");
    assert!(log.contains("Failed to resolve nowhere: lookup nowhere: no such host"), "{log}");
}

#[test]
fn a_flood_of_garbage_changes_nothing_and_is_answered_by_nothing() {
    for encrypted in [false, true] {
        let mut world = World::new(7);
        cluster(&mut world, 3, |setup| {
            setup.keyring = encrypted.then(|| keyring(7));
            setup.serf.encrypted = encrypted;
        });
        world.run(MINUTE);

        let sent = world.hosts[0].sent;
        let lines = world.hosts[0].log.len();
        let mut rng = SplitMix64(8);

        for _ in 0..20_000 {
            let mut bytes = vec![0; rng.below(1500)];
            rng.fill(&mut bytes);
            world.handle(0, Event::Datagram { from: address(99), bytes: &bytes });
        }

        let log_count = world.hosts[0].log.len() - lines;
        assert!(log_count <= 8, "{log_count}: {:?}", &world.hosts[0].log[lines..]);
        if encrypted {
            assert_eq!(world.hosts[0].sent, sent);
            assert_eq!(
                log_count,
                4,
                "one line for each kind of packet (plain, broken, of another key, of another cluster): {:?}",
                &world.hosts[0].log[lines..]
            );
        }

        world.run(MINUTE);
        assert!(world.all_see(0..3, Status::Alive));
    }
}

#[test]
fn replayed_messages_are_dropped_and_logged_with_their_sender() {
    let mut world = World::new(12);
    let ring = keyring(7);
    cluster(&mut world, 2, |setup| {
        setup.keyring = Some(ring.clone());
        setup.serf.encrypted = true;
    });
    let layers = Layers { keyring: Some(&ring), ..Layers::default() };
    let ping = Ping { seq: 7, node: name(0), source: None };
    let mut rng = SplitMix64(13);
    let datagram = packet::encode(&[Message::Ping(ping.clone()).encode()], None, &layers, &mut rng).remove(0);
    let stream = Request::Ping(ping).encode(&layers, &mut rng);

    let now = world.now;
    let host = &mut world.hosts[0];
    let node = host.node.as_mut().expect("it runs");
    let mut messages = Vec::new();
    // Passes an event to the node, collects its log lines, and returns the number of datagrams that it sends.
    let mut answers = |node: &mut Node, event| {
        node.handle(now, event, &mut rng);
        let mut sent = 0;
        while let Some(action) = node.next() {
            match action {
                Action::Send { .. } => sent += 1,
                Action::Log(_, line) => messages.push(line),
                _ => {}
            }
        }
        sent
    };
    let sent: Vec<_> =
        (0..1000).map(|_| answers(node, Event::Datagram { from: address(99), bytes: &datagram })).collect();
    assert_eq!(sent[0], 1, "a ping is answered once");
    assert_eq!(sent.iter().sum::<usize>(), 1, "a ping is answered once");
    let replies = [98, 97].map(|from| {
        let conn_id = node.accept(now, address(from)).expect("below the connection limit");
        answers(node, Event::Received { conn_id, bytes: &stream });
        node.output(conn_id).len()
    });
    assert!(replies[0] > 0, "{replies:?}");
    assert_eq!(replies[1], 0, "{replies:?}");
    let expected = [
        "memberlist: Packet heard before refused: it came before from=10.0.0.99:7946",
        "memberlist: Stream refused: it came before from=10.0.0.97:7946",
    ];
    assert_eq!(messages, expected);
}

#[test]
fn silent_connections_time_out() {
    let mut world = World::new(9);
    world.start(|_| {});
    let node = world.hosts[0].node.as_mut().expect("it runs");
    let conn_ids: Vec<_> = (0..MAX_INBOUND_STREAMS + 9).map(|_| node.accept(world.now, address(5))).collect();
    assert_eq!(conn_ids.iter().flatten().filter(|conn_id| !node.is_finished(**conn_id)).count(), MAX_INBOUND_STREAMS);
    world.run(Duration::from_secs(11));
    let node = world.hosts[0].node.as_mut().expect("it runs");
    assert!(conn_ids.iter().flatten().all(|conn_id| node.is_finished(*conn_id)));
    assert!(node.accept(world.now, address(5)).is_some());
}

#[test]
fn silent_connections_lock_no_node_out() {
    let mut world = World::new(9);
    world.start(|_| {});
    let now = world.now;
    let node = world.hosts[0].node.as_mut().expect("it runs");
    let slow = node.accept(now, address(6)).expect("below the connection limit");
    let silent: Vec<_> =
        (1..MAX_INBOUND_STREAMS).map(|_| node.accept(now, address(5)).expect("below the connection limit")).collect();

    // At the connection limit, the node closes the oldest connection of the host that has the most.
    world.start(|setup| setup.seeds = vec!["10.0.0.0".to_owned()]);
    world.until("it is joined", Duration::from_secs(1), |world| world.all_see(0..2, Status::Alive));
    let node = world.hosts[0].node.as_mut().expect("it runs");
    assert!(!node.is_finished(slow));
    assert!(node.is_finished(silent[0]));
    assert!(!node.is_finished(silent[MAX_INBOUND_STREAMS - 2]));

    // Connections that have sent a request are answered, and not evicted for a new one.
    let ping =
        Request::Ping(Ping { seq: 7, node: name(0), source: None }).encode(&Layers::default(), &mut SplitMix64(1));
    let mut answered = 0;
    while let Some(conn_id) = world.hosts[0].node.as_mut().expect("it runs").accept(now, address(7)) {
        world.handle(0, Event::Received { conn_id, bytes: &ping });
        answered += 1;
    }

    // A host with few connections keeps one that has not sent its request yet. Two seconds later that connection may be
    // closed for a new one.
    let now = world.now;
    let node = world.hosts[0].node.as_mut().expect("it runs");
    assert!((100..MAX_INBOUND_STREAMS).contains(&answered), "{answered} answered");
    assert!(!node.is_finished(slow));
    assert!(node.accept(now + Duration::from_secs(2), address(8)).is_some());
    assert!(node.is_finished(slow));
}

#[test]
fn unauthenticated_streams_share_a_memory_limit() {
    let mut world = World::new(11);
    world.start(|setup| {
        setup.keyring = Some(keyring(7));
        setup.serf.encrypted = true;
    });

    let now = world.now;
    let node = world.hosts[0].node.as_mut().expect("it runs");
    let conn_ids: Vec<_> = (0..MAX_INBOUND_STREAMS).filter_map(|at| node.accept(now, address(at))).collect();

    // Each stream announces 20 MB, and sends 2 MB of them.
    let chunk = vec![7; 64 << 10];
    for conn_id in &conn_ids {
        world.handle(0, Event::Received { conn_id: *conn_id, bytes: b"\x0a\x01\x31\x2d\x00" });
        (0..32).for_each(|_| world.handle(0, Event::Received { conn_id: *conn_id, bytes: &chunk }));
    }

    let node = world.hosts[0].node.as_ref().expect("it runs");
    let open = conn_ids.iter().filter(|conn_id| !node.is_finished(**conn_id)).count();
    assert!((1..=9).contains(&open), "{open} of 2 MB");
    let log_count = world.hosts[0].log.iter().filter(|line| line.contains("Too much at once")).count();
    assert_eq!(log_count, 1);
}

#[test]
fn clients_without_the_secret_lock_no_other_client_out() {
    let mut world = World::new(10);
    world.start(|setup| setup.secret = Secret::new(Zeroizing::new(b"sesame".to_vec())));
    let auth = b"\x82\xa7Command\xa4auth\xa3Seq\x02\x81\xa7AuthKey\xa6sesame";
    let stats = b"\x82\xa7Command\xa5stats\xa3Seq\x03";

    let first = world.client(0);
    world.client_send(0, first, auth);
    let silent: Vec<_> = (0..300).map(|_| world.client(0)).collect();
    let last = world.client(0);
    world.client_send(0, last, auth);

    for client in [first, last] {
        world.client_send(0, client, stats);
        kit::assert_contains(String::from_utf8_lossy(world.client_received(0, client)), "health_score");
    }

    let node = world.hosts[0].node.as_ref().expect("it runs");
    // The limit is 256 clients, and the two authenticated ones are among them.
    assert_eq!(silent.iter().filter(|client| !node.is_finished(**client)).count(), 254);

    // An authenticated client is not disconnected for a new one.
    for client in silent {
        world.client_send(0, client, auth);
    }
    let now = world.now;
    assert_eq!(world.hosts[0].node.as_mut().expect("it runs").client(now), None);
}

#[test]
fn pipelined_requests_are_answered_in_order() {
    let mut world = World::new(10);
    world.start(|_| {});
    let client = world.client(0);

    let mut bytes = Vec::new();
    for _ in 0..20_000 {
        bytes.extend(b"\x82\xa7Command\xa4join\xa3Seq\x02\x82\xa8Existing\x91\xa1:\xa6Replay\xc2");
    }
    bytes.extend(b"\x82\xa7Command\xa5stats\xa3Seq\x03");

    world.client_send(0, client, &bytes);
    world.run(MINUTE);

    let received = world.client_received(0, client);
    assert_eq!(received.windows(4).filter(|window| window == b"\xa3Num").count(), 20_000);
    assert!(received.windows(12).any(|window| window == b"health_score"), "{}", received.escape_ascii());
    assert!(
        received.windows(name(0).bytes().len()).any(|window| window == name(0).bytes()),
        "{}",
        received.escape_ascii()
    );
}
