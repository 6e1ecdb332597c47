//! Checks the state machine against packets of real agents (`tests/data/golden/serf`): it must answer with the same
//! bytes.

use std::time::Duration;

use crate::serf::config::Config;
use crate::serf::coordinate::Coordinate;
use crate::serf::machine::tests::{at, drain, known, queued};
use crate::serf::member::Status;
use crate::serf::output::{KeyChange, Output};
use crate::serf::{Event, KeyOutcome, Serf, SnapshotState};
use crate::swim::{Delegate, Member, Notice, Record};
use crate::wire::crypt::{Key, Keyring};
use crate::wire::message::{Addr, Message};
use crate::wire::serf::{LeaveIntent, QueryResponse, SerfMessage};
use crate::wire::{Layers, packet, tags};
use base::rng::SplitMix64;

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).expect("hex")).collect()
}

/// Returns the bytes of a captured packet or stream, and the keyring that decrypts them.
fn vector(name: &str) -> (Vec<u8>, Option<Keyring>) {
    let table = include_str!("../../../../../tests/data/golden/serf/vectors.tsv");
    let line = table.lines().find(|line| line.split('\t').next() == Some(name)).expect("a vector");
    let [_, _, key, _, bytes] = line.split('\t').collect::<Vec<_>>().try_into().expect("five columns");
    let ring = (key != "-").then(|| Keyring::new(Key::from_base64(key).expect("a key")).expect("a ring"));
    (unhex(bytes), ring)
}

/// Decodes the messages of a captured datagram.
fn messages(name: &str) -> Vec<Message> {
    let (bytes, ring) = vector(name);
    let layers = Layers { keyring: ring.as_ref(), ..Layers::default() };
    packet::decode(&bytes, &layers).expect("a packet").messages
}

/// Returns Serf's messages in a captured datagram, still encoded.
fn serf_messages(name: &str) -> Vec<Vec<u8>> {
    let user = |message| if let Message::User(bytes) = message { Some(bytes) } else { None };
    messages(name).into_iter().filter_map(user).collect()
}

/// Creates a node with the tag `role`, which knows the `others`, each given by its name and port. All nodes of the
/// captures ran on one machine.
fn node(name: &str, role: &str, others: &[(&str, u16)]) -> Serf {
    let config = Config {
        coalesce: false,
        encrypted: true,
        tags: [("role".into(), role.into())].into(),
        ..Config::new(name.into(), Addr(vec![127, 0, 0, 1]), 17946)
    };

    let mut serf = Serf::new(config, SnapshotState::default(), at(0), &mut SplitMix64(1)).expect("a node");
    for (name, port) in [(name, 17946)].iter().chain(others) {
        let record = Record {
            addr: Addr(vec![127, 0, 0, 1]),
            port: *port,
            meta: tags::encode(&tags::Tags::new()),
            ..(*known(name, 1).record).clone()
        };
        serf.notice(at(0), &Notice::Joined(Member { record: record.into(), ..known(name, 1) }));
    }

    drain(&mut serf);
    serf
}

/// Returns the messages that the node sends directly to other nodes.
fn sent(serf: &mut Serf) -> Vec<Vec<u8>> {
    let bytes = |output| if let Output::Send { bytes, .. } = output { Some(bytes) } else { None };
    drain(serf).into_iter().filter_map(bytes).collect()
}

#[test]
fn an_ack_and_its_relayed_copy_match_the_capture() {
    // In the capture, the node that sent the query also received it and relayed its own ack.
    let mut serf = node("a1", "web", &[("a2", 17947)]);
    serf_messages("udp-query-relayfactor").iter().for_each(|message| serf.user_message(at(0), message));
    assert_eq!(sent(&mut serf), [serf_messages("udp-query-ack"), serf_messages("udp-query-relay")].concat());
}

#[test]
fn a_relay_forwards_the_inner_message() {
    let mut serf = node("a2", "db", &[]);
    serf_messages("udp-query-relay").iter().for_each(|message| serf.user_message(at(0), message));
    let to = "127.0.0.1:17946".parse().expect("an address");
    assert_eq!(drain(&mut serf), [Output::Send { to, bytes: serf_messages("udp-query-ack").remove(0) }]);
}

#[test]
fn the_query_filters_of_a_real_agent_are_applied() {
    let outputs = |name: &str, role: &str| {
        let mut serf = node(name, role, &[]);
        serf_messages("udp-query-filters").iter().for_each(|message| serf.user_message(at(0), message));
        (drain(&mut serf).len(), queued(&mut serf).len())
    };
    // Each pair counts the node's outputs and its queued rebroadcasts. Only a2 with the role db passes the filters, but
    // every node rebroadcasts the query.
    assert_eq!(outputs("a2", "db"), (2, 1));
    assert_eq!(outputs("a2", "web"), (0, 1));
    assert_eq!(outputs("a1", "db"), (0, 1));
}

#[test]
fn user_events_of_a_real_agent() {
    let mut serf = node("a1", "web", &[]);
    serf_messages("udp-user-events").iter().for_each(|message| serf.user_message(at(0), message));
    let user = |ltime, name: &str, payload: &[u8], coalesce| {
        Output::Event(Event::User { ltime, name: name.into(), payload: payload.to_vec(), coalesce })
    };
    assert_eq!(drain(&mut serf), [user(1, "deploy", b"v1.2.3", true), user(2, "nopayload", b"", false)]);
}

#[test]
fn the_same_event_makes_the_same_bytes() {
    let mut serf = node("a1", "web", &[("a2", 17947)]);
    serf.user_event(at(0), "deploy".into(), b"v1.2.3".to_vec(), true).expect("an event");
    serf.user_event(at(0), "nopayload".into(), vec![], false).expect("an event");
    let ours: Vec<Vec<u8>> = queued(&mut serf).iter().map(SerfMessage::encode).collect();
    let theirs = serf_messages("udp-user-events");
    assert!(theirs[1..].iter().all(|bytes| ours.contains(bytes)), "{ours:?}");
}

#[test]
fn a_conflict_response_of_serf_is_read() {
    let mut serf = node("k1", "", &[("k2", 17947), ("k3", 17948)]);
    serf_messages("udp-conflict-query").iter().for_each(|message| serf.user_message(at(0), message));
    assert_eq!(sent(&mut serf), serf_messages("udp-conflict-response"));
}

#[test]
fn a_leave_makes_the_same_bytes() {
    let mut serf = node("a3", "", &[("a1", 17947)]);
    serf.clock.witness(2);
    serf.leave(at(0));

    let ours: Vec<Vec<u8>> = queued(&mut serf).iter().map(SerfMessage::encode).collect();
    assert_eq!(ours, serf_messages("udp-leave-intent"));

    // Another node decodes it.
    let mut other = node("a1", "", &[("a3", 17948)]);
    ours.iter().for_each(|message| other.user_message(at(0), message));
    assert_eq!(other.member(&"a3".into()).map(|member| member.status), Some(Status::Leaving));
    let intent = LeaveIntent { ltime: 3, node: "a3".into(), prune: false };
    assert_eq!(queued(&mut other), [SerfMessage::Leave(intent)]);
}

#[test]
fn the_key_queries_of_a_real_agent_are_answered() {
    let mut serf = node("b1", "", &[("b2", 17947)]);
    serf_messages("udp-enc-install-key").iter().for_each(|message| serf.user_message(at(0), message));
    let outputs = drain(&mut serf);

    let [
        Output::Ring { key: install, change: KeyChange::Install(key) },
        Output::Ring { key: list, change: KeyChange::List },
    ] = &outputs[..]
    else {
        panic!("{outputs:?}")
    };

    assert_eq!(key.as_slice(), b"testkey16bytes!!");
    serf.key_changed(at(0), *install, KeyOutcome::Done);
    assert_eq!(sent(&mut serf).len(), 1);

    let keys = vec!["Vk/hxhubMAAPFe+bEcR5FGmiRas2bpzCs5FfX1eQpTM=".into()];
    serf.key_changed(at(0), *list, KeyOutcome::Keys(keys));
    assert_eq!(sent(&mut serf), serf_messages("udp-enc-key-response"));
}

#[test]
fn the_state_of_a_node_that_is_alone_makes_the_same_bytes() {
    let mut serf = node("a2", "db", &[]);
    let (stream, _) = vector("tcp-pushpull-join-req");
    assert!(stream.ends_with(&serf.local_state(true)));
    assert_eq!(serf.local_state(true).len(), 586);
}

#[test]
fn the_state_of_three_nodes_makes_the_same_bytes() {
    let (stream, _) = vector("tcp-pushpull-periodic");
    // Serf's state is the last 677 bytes of the captured stream.
    let state = &stream[stream.len() - 677..];
    let mut serf = node("a1", "web", &[("a2", 17947), ("a3", 17948)]);
    serf.merge_state(at(0), state, false);
    assert_eq!(drain(&mut serf).len(), 2);
    assert_eq!(serf.stats().event_time, 3);
    // The clocks of the node have advanced to those of the merged state.
    assert_eq!(serf.local_state(false), state);
}

#[test]
fn the_state_of_a_real_agent_has_members_that_left() {
    let (stream, _) = vector("tcp-pushpull-dead");
    let mut serf = node("d1", "", &[("d3", 17948)]);
    // memberlist's part of the stream is handled first. Serf's state is the last 601 bytes.
    serf.notice(at(0), &Notice::Left(known("d3", 1)));
    serf.merge_state(at(0), &stream[stream.len() - 601..], false);
    let entry = serf.members.get(&"d3".into()).map(|entry| (entry.member.status, entry.status_ltime));
    assert_eq!(entry, Some((Status::Left, 6)));
    assert_eq!(serf.intents.len(), 2);
}

#[test]
fn the_coordinate_of_a_real_agent() {
    let [Message::Ack(ack)] = &messages("udp-ack-coord")[..] else { panic!("no ack") };
    let mut serf = node("a1", "", &[("a2", 17947)]);
    serf.ping_complete(at(0), &"a2".into(), Duration::from_micros(300), &ack.payload);
    let coordinate = serf.coordinate(&"a2".into()).expect("a coordinate");
    let deviation = (coordinate.error - 1.431_449_397_602_025_3).abs();
    assert!(deviation < 1e-15, "{deviation}");
    assert_eq!(crate::wire::coordinate::Coordinate::from(&coordinate).encode(), ack.payload);
    assert_ne!(serf.coordinate(&"a1".into()), Some(Coordinate::default()));
}

#[test]
fn a_response_of_a_real_agent_reaches_the_client() {
    let mut serf = node("a1", "web", &[("a2", 17947)]);
    let request = crate::serf::QueryParams { name: "load".into(), ack: true, ..crate::serf::QueryParams::default() };
    let key = serf.query(at(0), request).expect("a query");

    let [SerfMessage::Query(query)] = &queued(&mut serf)[..] else { panic!("no query") };
    drain(&mut serf);
    let Ok(SerfMessage::Response(ack)) = SerfMessage::decode(&serf_messages("udp-query-ack")[0]) else {
        panic!("no ack")
    };
    let ack = QueryResponse { ltime: query.ltime, id: query.id, from: "a2".into(), ..ack };
    serf.user_message(at(0), &SerfMessage::Response(ack).encode());

    assert_eq!(drain(&mut serf), [Output::Reply { key, reply: crate::serf::Reply::Ack("a2".into()) }]);
}

#[test]
fn the_tags_of_older_protocols_are_read() {
    for (vector, protocol) in [("udp-proto2-alive", 2), ("udp-proto4-alive", 4)] {
        let alive =
            messages(vector).into_iter().find_map(|m| if let Message::Alive(alive) = m { Some(alive) } else { None });
        let alive = alive.expect("an alive message");
        let tags = tags::decode(&alive.meta);
        let config = Config { protocol, tags, ..Config::new("a".into(), Addr(vec![127, 0, 0, 1]), 17946) };
        let serf = Serf::new(config, SnapshotState::default(), at(0), &mut SplitMix64(1)).expect("a node");
        assert_eq!(&serf.versions()[..], &alive.vsn[..], "{vector}");
        assert_eq!(serf.meta(), alive.meta, "{vector}");
    }
}
