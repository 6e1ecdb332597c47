//! Targets that send arbitrary input to a gossip node: as a client, as other nodes, and as both in any order.

use std::net::SocketAddr;
use std::time::Duration;

use clusteros_init::base::rng::Rng;
use clusteros_init::gossip::node::{Action, ConnectionId, Event, Node, NodeConfig};
use clusteros_init::gossip::rpc::Secret;
use clusteros_init::gossip::serf::{Config, SnapshotState};
use clusteros_init::gossip::swim::LAN;
use clusteros_init::gossip::wire::message::Addr;
use clusteros_init::gossip::wire::tags::Tags;
use clusteros_init::units::unit::Time;

/// A seeded linear congruential generator.
struct Lcg(u64);

impl Rng for Lcg {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        self.0.rotate_left(23)
    }
}

/// A new node without members.
fn node(now: Time, rng: &mut Lcg) -> Node {
    let setup = NodeConfig {
        serf: Config::new("a1".into(), Addr(vec![127, 0, 0, 1]), 17946),
        profile: LAN,
        keyring: None,
        compress: false,
        secret: Secret::default(),
        join: Vec::new(),
        seeds: Vec::new(),
        keep_joining: false,
        port: 7946,
        validate_names: false,
        retry_interval: Duration::from_secs(30),
        retry_max: 0,
        replay: false,
        broadcast_timeout: Duration::from_secs(5),
        runtime: Vec::new(),
        event_handlers: Tags::new(),
    };
    Node::new(setup, SnapshotState::default(), now, rng).expect("a node")
}

/// Sends these bytes as a client after its handshake, in pieces. The node must answer each request,
/// and must not loop for ever.
pub fn clients(bytes: &[u8]) {
    let mut rng = Lcg(1);
    let now = Time::ZERO + Duration::from_secs(1);
    let mut node = node(now, &mut rng);
    let conn_id = node.client(now).expect("below the connection limit");
    // msgpack for the handshake request.
    let hello = b"\x82\xa7Command\xa9handshake\xa3Seq\x01\x81\xa7Version\x01";
    for piece in std::iter::once(&hello[..]).chain(bytes.chunks(97)) {
        node.handle(now, Event::Received { conn_id, bytes: piece }, &mut rng);
        drain(&mut node, &mut rng, now, &mut Vec::new());
    }
    read_output(&mut node, conn_id);
    node.handle(now + Duration::from_secs(60), Event::Tick, &mut rng);
    read_output(&mut node, conn_id);
}

/// Feeds arbitrary events to a node. Each event has a four-byte header with its kind, the delay before it, and the
/// number of data bytes that follow.
pub fn nodes(bytes: &[u8]) {
    let mut rng = Lcg(2);
    let mut now = Time::ZERO + Duration::from_secs(1);
    let mut node = node(now, &mut rng);
    let mut conn_ids: Vec<ConnectionId> = Vec::new();
    let from = |at: u8| SocketAddr::from(([127, 0, 0, at % 4 + 1], 17946));
    let mut rest = bytes;
    while let Some(([kind, wait, low, high], behind)) = rest.split_first_chunk() {
        let count = usize::from(u16::from_le_bytes([*low, *high])).min(behind.len());
        let (bytes, behind) = behind.split_at(count);
        rest = behind;
        now += Duration::from_millis(u64::from(*wait) * 10);
        // The low three bits of the kind select the event. The other bits select the connection or the sender.
        let selector = *kind / 8;
        let conn_id = if conn_ids.is_empty() { None } else { Some(conn_ids[usize::from(selector) % conn_ids.len()]) };
        match (kind % 8, conn_id) {
            (0 | 1, _) => node.handle(now, Event::Datagram { from: from(selector), bytes }, &mut rng),
            (2, _) => conn_ids.extend(node.accept(now, from(selector))),
            (3, _) => conn_ids.extend(node.client(now)),
            (4 | 5, Some(conn_id)) => node.handle(now, Event::Received { conn_id, bytes }, &mut rng),
            (6, Some(conn_id)) => {
                node.handle(now, Event::Disconnected { conn_id, why: None, refused: count % 2 == 1 }, &mut rng)
            }
            (6, None) => node.handle(now, Event::PortUnreachable { to: from(selector) }, &mut rng),
            (7, Some(conn_id)) => node.handle(now, Event::Connected(conn_id), &mut rng),
            _ => {}
        }
        drain(&mut node, &mut rng, now, &mut conn_ids);
        // After a long pause a newly armed timeout may already have expired, so several ticks may be needed.
        let mut ticks = 0;
        while ticks == 0 || node.deadline().is_some_and(|due| due <= now) {
            node.handle(now, Event::Tick, &mut rng);
            drain(&mut node, &mut rng, now, &mut conn_ids);
            conn_ids.iter().for_each(|conn_id| read_output(&mut node, *conn_id));
            ticks += 1;
            assert!(ticks < 5, "the deadline stays in the past after {ticks} ticks: a busy loop");
        }
    }
    assert!(node.serf().member(node.name()).is_some(), "a node is a member of its own cluster");
}

/// Performs all actions of the node that need no network.
fn drain(node: &mut Node, rng: &mut Lcg, now: Time, conn_ids: &mut Vec<ConnectionId>) {
    let mut count = 0;
    while let Some(action) = node.next() {
        count += 1;
        assert!(count < 100_000, "no end after {count} actions");
        match action {
            Action::Send { bytes, .. } => {
                assert!(!bytes.is_empty());
                assert!(bytes.len() <= 65_507, "{}", bytes.len());
            }
            Action::Connect { conn_id, .. } => conn_ids.push(conn_id),
            Action::Close(conn_id) => conn_ids.retain(|open| *open != conn_id),
            Action::Resolve { lookup, host, port } => {
                let found = host.parse().map(|ip| vec![SocketAddr::new(ip, port)]).map_err(|_| "no such host".into());
                node.handle(now, Event::Resolved { lookup, found }, rng);
            }
            Action::Tags(_) => node.handle(now, Event::TagsSaved { why: None }, rng),
            Action::Keyring { key, .. } => node.handle(now, Event::KeysSaved { key, why: None }, rng),
            Action::Networks => node.handle(now, Event::Networks(&[]), rng),
            Action::RunHandlers(_) | Action::Snapshot(_) | Action::Log(..) | Action::Exit { .. } => {}
        }
    }
}

/// Reads all output of a connection.
fn read_output(node: &mut Node, conn_id: ConnectionId) {
    let mut rounds = 0;
    while !node.output(conn_id).is_empty() {
        let count = node.output(conn_id).len();
        node.wrote(conn_id, count);
        rounds += 1;
        assert!(rounds < 1_000_000, "no end after {rounds} rounds");
    }
}
