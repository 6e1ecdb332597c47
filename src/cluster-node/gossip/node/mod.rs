//! One state machine for a whole node: memberlist's failure detection ([`swim`](crate::swim)), Serf's layer
//! ([`serf`](crate::serf)), the keyring, the streams to other nodes, and the RPC clients.
//!
//! The caller reports events by [`Node::handle`], and new connections by [`Node::accept`] and [`Node::client`]. Then it
//! performs every action that [`Node::next`] returns, and sleeps until [`Node::deadline`]. For each connection it
//! writes [`Node::output`], reads while [`Node::wants_input`], and closes it when [`Node::is_finished`]. The node reads
//! no clock, and takes its random generator from the caller.

mod clients;
mod direct;
mod discovery;
mod event;
mod join;
mod keys;
mod peer_connection;
mod problems;
mod refusals;
mod replay_filter;
mod seeds;
mod streams;
mod unknown_node;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

pub use direct::DIRECT_QUERY;
pub use discovery::discovery_port;
pub use event::{Action, ConnectionId, Event, Network};
pub use join::host;
pub use streams::MAX_INBOUND_STREAMS;

use crate::Name;
use crate::problem::{Cause, Problem};
use crate::rpc::{Level, Line, Secret, Session};
use crate::serf::{self, Output, Serf, SnapshotState};
use crate::swim::{self, Local, Profile, Swim};
use crate::wire::crypt::{Key, Keyring};
use crate::wire::message::Message;
use crate::wire::tags::Tags;
use crate::wire::{Layers, Refusal, packet};
use base::Time;
use base::rng::Rng;
use discovery::Discovery;
use join::{Joins, Origin};
use peer_connection::{PeerConnection, Purpose};
use refusals::{Refusals, kind, topic};
use replay_filter::ReplayFilter;
use seeds::Seeds;
use swim::Event as SwimEvent;
use unknown_node::UnknownNode;

/// Number of past log lines that a new monitor gets.
const LOG_HISTORY_LINES: usize = 512;

/// The name of the queries with which `node-agent upgrade --all` polls the other nodes.
pub const UPGRADE_QUERY: &str = "clusteros-upgrade";

/// The configuration of a node.
#[derive(Debug)]
pub struct NodeConfig {
    /// Serf's configuration, which includes the name, the address and the tags.
    pub serf: serf::Config,
    pub profile: Profile,
    /// The keys; `None` for a cluster without encryption.
    pub keyring: Option<Keyring>,
    /// Whether sent messages are compressed.
    pub compress: bool,
    /// The secret for clients to authenticate with.
    pub secret: Secret,
    /// Targets to join at startup. If none can be joined, the node exits.
    pub join: Vec<String>,
    /// Targets to join with retries. A target for which [`discovery_port`] returns a port turns on discovery.
    pub seeds: Vec<String>,
    /// Whether the node keeps joining its seeds after a success. Otherwise it stops once it has other members.
    pub keep_joining: bool,
    /// The port on which this node listens, and the default port of targets.
    pub port: u16,
    /// Whether nodes whose names are not valid host names are ignored.
    pub validate_names: bool,
    /// The maximum delay after a failed join through the seeds.
    pub retry_interval: Duration,
    /// Maximum number of attempts before the first success; 0: no limit.
    pub retry_max: usize,
    /// Whether user events from before a join are reported.
    pub replay: bool,
    /// The timeout for the broadcast of a leave.
    pub broadcast_timeout: Duration,
    /// The section `runtime` of `serf info`.
    pub runtime: Vec<(&'static str, String)>,
    /// The section `event_handlers` of `serf info`.
    pub event_handlers: Tags,
}

/// This node with all its state machines, connections and clients.
#[derive(Debug)]
pub struct Node {
    swim: Swim,
    serf: Serf,
    name: Name,
    port: u16,
    profile: Profile,
    keyring: Option<Keyring>,
    compress: bool,
    secret: Secret,
    broadcast_timeout: Duration,
    runtime: Vec<(&'static str, String)>,
    event_handlers: Tags,
    sessions: BTreeMap<ConnectionId, Session>,
    peers: BTreeMap<ConnectionId, PeerConnection>,
    joins: Joins,
    seeds: Seeds,
    lan: Discovery,
    unknown_node: Option<UnknownNode>,
    refusals: Refusals,
    replay_filter: ReplayFilter,
    /// Clients that wait for the node to leave.
    leave_waiters: Vec<ConnectionId>,
    /// Clients whose last request was answered or whose output was written: their next requests can be served.
    answered: Vec<ConnectionId>,
    /// Clients that wait for new tags of this node to be saved, with the tags.
    tag_requests: VecDeque<(ConnectionId, Tags)>,
    /// Clients that wait for a cluster-wide key operation, by operation id.
    key_requests: BTreeMap<u64, ConnectionId>,
    /// New keys that are being written to the keyring file, by operation id.
    unsaved_keys: BTreeMap<u64, Key>,
    /// The client whose change of the local keyring is being saved.
    key_client: Option<ConnectionId>,
    /// The latest lines of the log, for new monitors.
    lines: VecDeque<Line>,
    /// The latest problems with their times, for new subscribers.
    problems: VecDeque<(Time, Problem)>,
    actions: VecDeque<Action>,
    last_conn_id: u64,
    /// Whether [`Action::Exit`] has been requested.
    ended: bool,
}

impl Node {
    /// Creates a node that knows no other member yet, and begins its joins. `past` comes from its snapshot.
    pub fn new(setup: NodeConfig, past: SnapshotState, now: Time, rng: &mut dyn Rng) -> Result<Node, serf::Refusal> {
        let name = setup.serf.name.clone();
        let addr = setup.serf.addr.clone();
        let port = setup.serf.port;
        let keep_joining = setup.keep_joining;
        let tombstone = setup.serf.tombstone_timeout;

        let mut serf = Serf::new(setup.serf, past, now, rng)?;
        let local = Local { name: name.clone(), addr, port, meta: serf.meta(), vsn: serf.versions() };
        let profile = setup.profile;
        let encrypted = setup.keyring.is_some();
        let config =
            swim::Config { profile, encrypted, tombstone, validate_names: setup.validate_names, ..Default::default() };
        let swim = Swim::new(config, local, now, rng, &mut serf);

        // Discovery needs encryption: only the key tells this cluster's nodes from others in the network.
        let lan_port = if encrypted { setup.seeds.iter().find_map(|target| discovery_port(target)) } else { None };
        let seeds = setup.seeds.into_iter().filter(|target| discovery_port(target).is_none()).collect();

        let mut node = Node {
            swim,
            serf,
            name,
            port: setup.port,
            profile: setup.profile,
            keyring: setup.keyring,
            compress: setup.compress,
            secret: setup.secret,
            broadcast_timeout: setup.broadcast_timeout,
            runtime: setup.runtime,
            event_handlers: setup.event_handlers,
            sessions: BTreeMap::new(),
            peers: BTreeMap::new(),
            joins: Joins::default(),
            seeds: Seeds::new(seeds, keep_joining, setup.retry_interval, setup.retry_max, setup.replay, now),
            lan: Discovery::new(lan_port, setup.replay, now),
            unknown_node: None,
            refusals: Refusals::default(),
            replay_filter: ReplayFilter::default(),
            leave_waiters: Vec::new(),
            answered: Vec::new(),
            tag_requests: VecDeque::new(),
            key_requests: BTreeMap::new(),
            unsaved_keys: BTreeMap::new(),
            key_client: None,
            lines: VecDeque::new(),
            problems: VecDeque::new(),
            actions: VecDeque::new(),
            last_conn_id: 0,
            ended: false,
        };

        if !setup.join.is_empty() {
            node.join(now, Origin::Start, &setup.join, setup.replay);
        }
        node.join_seeds_if_due(now);
        node.discover_if_due(now);
        node.drain_outputs(now, rng);
        Ok(node)
    }

    pub fn name(&self) -> &Name {
        &self.name
    }

    pub fn serf(&self) -> &Serf {
        &self.serf
    }

    /// The number of the packets and requests that this node has refused.
    pub fn refused(&self) -> u64 {
        self.refusals.total()
    }

    pub fn handle(&mut self, now: Time, event: Event<'_>, rng: &mut dyn Rng) {
        match event {
            Event::Tick => {
                self.close_timed_out(now, rng);
                self.join_seeds_if_due(now);
                self.discover_if_due(now);
                self.join_unknown_node(now);
                self.swim.handle(now, SwimEvent::Tick, rng, &mut self.serf);
                self.serf.tick(now);
            }
            Event::Datagram { from, bytes } => self.datagram(now, from, bytes, rng),
            Event::Connected(conn_id) => self.connected(conn_id, rng),
            Event::Received { conn_id, bytes } => {
                if let Some(session) = self.sessions.get_mut(&conn_id) {
                    session.receive(bytes);
                    self.serve(now, conn_id);
                } else {
                    self.receive_stream(now, conn_id, bytes, rng);
                }
            }
            Event::PortUnreachable { to } => {
                self.swim.handle(now, SwimEvent::PortUnreachable { to }, rng, &mut self.serf);
            }
            Event::Disconnected { conn_id, why, refused } => {
                if self.sessions.contains_key(&conn_id) {
                    self.client_gone(conn_id);
                } else {
                    if let Some(peer) = self.peers.get_mut(&conn_id) {
                        peer.refused = refused;
                    }
                    let cause = why.as_deref().map_or(Cause::Closed, Cause::from);
                    self.drop_peer(now, conn_id, cause, None, rng);
                }
            }
            Event::Resolved { lookup, found } => {
                if let Some(join) = self.joins.found(lookup, found) {
                    self.advance_join(now, join);
                }
            }
            Event::Networks(networks) => self.broadcast_discovery_ping(networks, rng),
            Event::Respond { key, payload } => {
                if let Err(refusal) = self.serf.respond(now, key, payload) {
                    self.log(Level::Warn, format!("agent: Failed to respond to query: {refusal}"));
                }
            }
            Event::TagsSaved { why } => self.tags_saved(why),
            Event::KeysSaved { key, why } => self.keys_saved(now, key, why),
            Event::Logged(line) => self.record_log_line(line),
            Event::Tags(tags) if tags == *self.serf.tags() => {}
            Event::Tags(tags) => {
                if let Err(refusal) = self.serf.set_tags(tags) {
                    self.log(Level::Err, format!("agent: Failed to update tags: {refusal}"));
                }
            }
            Event::Leave => self.serf.leave(now),
        }

        self.drain_outputs(now, rng);
    }

    /// The next action to perform.
    #[expect(clippy::should_implement_trait, reason = "unlike an iterator, it yields more after `None`")]
    pub fn next(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// When [`Event::Tick`] is due, unless another event comes first.
    pub fn deadline(&self) -> Option<Time> {
        let stream_timeout = self.peers.values().map(|peer| peer.until).min();
        let deadlines = [
            self.swim.deadline(&self.serf),
            self.serf.deadline(),
            self.seeds.deadline(),
            self.lan.deadline(),
            self.unknown_node_deadline(),
            stream_timeout,
        ];
        deadlines.into_iter().flatten().min()
    }

    /// The bytes to write next on a connection; may be empty.
    pub fn output(&self, conn_id: ConnectionId) -> &[u8] {
        match (self.peers.get(&conn_id), self.sessions.get(&conn_id)) {
            (Some(peer), _) => peer.output(),
            (None, Some(session)) => session.output(),
            (None, None) => &[],
        }
    }

    /// Removes `count` written bytes from [`Node::output`]. If a client's requests were held back by its unwritten
    /// output, they are served with the next event.
    pub fn wrote(&mut self, conn_id: ConnectionId, count: usize) {
        if let Some(peer) = self.peers.get_mut(&conn_id) {
            peer.wrote(count);
        } else if let Some(session) = self.sessions.get_mut(&conn_id) {
            session.wrote(count);
            self.answered.push(conn_id);
        }
    }

    /// Whether to read from a connection.
    pub fn wants_input(&self, conn_id: ConnectionId) -> bool {
        self.sessions.get(&conn_id).is_none_or(Session::wants_input)
    }

    /// Whether a connection is finished: the caller closes it and reports [`Event::Disconnected`].
    pub fn is_finished(&self, conn_id: ConnectionId) -> bool {
        match (self.peers.get(&conn_id), self.sessions.get(&conn_id)) {
            (Some(peer), _) => peer.is_finished(),
            (None, Some(session)) => session.is_finished(),
            (None, None) => true,
        }
    }

    fn next_conn_id(&mut self) -> ConnectionId {
        self.last_conn_id += 1;
        ConnectionId(self.last_conn_id)
    }

    fn log(&mut self, level: Level, text: String) {
        self.actions.push_back(Action::Log(level, text));
    }

    /// Counts a refused packet or request. Each kind is logged at most once a minute.
    fn refuse(&mut self, now: Time, what: &'static str, from: Option<SocketAddr>, why: &str) {
        self.refuse_and_report(now, what, from, why, None);
    }

    /// Like [`Node::refuse`], and reports `problem` whenever the refusal is logged.
    fn refuse_and_report(
        &mut self,
        now: Time,
        what: &'static str,
        from: Option<SocketAddr>,
        why: &str,
        problem: Option<Problem>,
    ) {
        if let Some(line) = self.refusals.count(now, what, from, why) {
            self.log(Level::Warn, line);
            if let Some(problem) = problem {
                self.report(now, problem);
            }
        }
    }

    /// Decodes a datagram and handles its messages. This node's own broadcasts and replayed packets are ignored.
    fn datagram(&mut self, now: Time, from: SocketAddr, bytes: &[u8], rng: &mut dyn Rng) {
        let layers = Layers { keyring: self.keyring.as_ref(), compress: self.compress };
        let packet = match packet::decode(bytes, &layers) {
            Ok(packet) => packet,
            Err(refusal) => {
                let problem = Problem::of_refusal(refusal, Some(from));
                return self.refuse_and_report(now, kind(refusal), Some(from), &refusal.to_string(), problem);
            }
        };

        // An encrypted packet ends with its authentication tag, which identifies the packet.
        if self.keyring.is_some()
            && let Some(auth_tag) = bytes.last_chunk()
        {
            if self.lan.is_own(auth_tag) {
                return;
            }
            if !self.replay_filter.insert(auth_tag) {
                return self.refuse(now, kind(Refusal::Replayed), Some(from), &Refusal::Replayed.to_string());
            }
        }

        for message in packet.messages {
            match message {
                Message::Ack(ack) if self.lan.is_answer(ack.seq) => self.queue_discovered(now, from),
                Message::Ping(ping) if ping.node.is_empty() && !self.should_ack_discovery_ping(from, rng) => {}
                message => {
                    if let Message::Ping(ping) = &message {
                        self.record_unknown_sender(now, ping);
                    }
                    self.swim.handle(now, SwimEvent::Message { from, message }, rng, &mut self.serf);
                }
            }
        }

        if let Some(reason) = packet.reason {
            self.refuse(now, "Packet in part refused", Some(from), reason.0);
        }
    }

    /// Performs the outputs of the inner state machines, until there are none left.
    fn drain_outputs(&mut self, now: Time, rng: &mut dyn Rng) {
        loop {
            if let Some(action) = self.swim.next() {
                self.perform_swim(now, action, rng);
            } else if let Some(problem) = self.swim.evidence.pop() {
                self.report(now, problem);
            } else if let Some(output) = self.serf.next() {
                self.perform_serf(now, output, rng);
            } else if let Some(conn_id) = self.answered.pop() {
                self.serve(now, conn_id);
            } else {
                return;
            }
        }
    }

    /// Performs an action of memberlist's failure detection.
    fn perform_swim(&mut self, now: Time, action: swim::Action, rng: &mut dyn Rng) {
        match action {
            swim::Action::Send { to, node_pmax, parts } => self.send(to, node_pmax, &parts, rng),
            swim::Action::StreamPing { probe, to, ping, deadline } => self.ping(now, probe, to, ping, deadline),
            swim::Action::PushPull { to, node } => {
                self.log(Level::Debug, format!("memberlist: Initiating push/pull sync with: {node} {to}"));
                self.connect(now, to, Purpose::PushPull(node), None, None);
            }
            swim::Action::Departed { disseminated } => {
                if !disseminated {
                    self.log(Level::Warn, "memberlist: timeout waiting for leave broadcast".to_owned());
                }
                self.serf.departed(now);
            }
            swim::Action::Warn(warning) => self.refuse(now, topic(&warning), None, &warning.to_string()),
        }
    }

    /// Encodes messages as datagrams, and sends them.
    fn send(&mut self, to: SocketAddr, pmax: Option<u8>, parts: &[Vec<u8>], rng: &mut dyn Rng) {
        let layers = Layers { keyring: self.keyring.as_ref(), compress: self.compress };
        let packets = packet::encode(parts, pmax, &layers, rng);
        self.actions.extend(packets.into_iter().map(|bytes| Action::Send { to, bytes }));
    }

    /// Performs an output of Serf's state machine.
    fn perform_serf(&mut self, now: Time, output: Output, rng: &mut dyn Rng) {
        let within = self.broadcast_timeout;
        match output {
            Output::Send { to, bytes } => self.send(to, None, &[Message::User(bytes).encode()], rng),
            Output::Join { node, to } => self.connect(now, to, Purpose::Rejoin(node), None, None),
            Output::Meta(meta) => self.swim.handle(now, SwimEvent::UpdateMeta(meta), rng, &mut self.serf),
            Output::Relocate(to) => {
                self.swim.handle(now, SwimEvent::Relocate { to, within }, rng, &mut self.serf);
            }
            Output::Leave => self.swim.handle(now, SwimEvent::Leave { within }, rng, &mut self.serf),
            Output::Left => self.left(),
            Output::Event(event) => {
                self.log(Level::Debug, format!("agent: Received event: {}", event_label(&event)));
                self.sessions.values_mut().for_each(|session| session.event(now, &event));
                self.reschedule_seeds(now, &event);
                self.actions.push_back(Action::RunHandlers(event));
            }
            Output::Reply { key, reply } => {
                self.sessions.values_mut().for_each(|session| session.reply(key, &reply));
            }
            Output::Keys { key, report } => self.keys_reported(key, report),
            Output::Ring { key, change } => self.change_keys(now, key, change),
            Output::NameConflict(other) => self.report(now, Problem::NameConflict(other)),
            Output::Shutdown { why } => {
                self.log(Level::Err, format!("serf: {why}"));
                self.log(Level::Warn, "agent: Serf shutdown detected, quitting".to_owned());
                self.exit(false);
            }
            Output::Snapshot(record) => self.actions.push_back(Action::Snapshot(record)),
            Output::Log { level, text } => self.log(level, text),
        }
    }

    /// Requests the exit of the program. Only the first call has an effect.
    fn exit(&mut self, success: bool) {
        if !self.ended {
            self.ended = true;
            self.actions.push_back(Action::Exit { success });
        }
    }

    /// Stores a log line, and sends it to the clients' monitors.
    fn record_log_line(&mut self, line: Line) {
        self.sessions.values_mut().for_each(|session| session.line(&line));
        if self.lines.len() >= LOG_HISTORY_LINES {
            self.lines.pop_front();
        }
        self.lines.push_back(line);
    }
}

/// The name of an event in the log.
fn event_label(event: &serf::Event) -> String {
    match event {
        serf::Event::Members { kind, .. } => kind.as_str().to_owned(),
        serf::Event::User { name, .. } => format!("user-event: {name}"),
        serf::Event::Query { name, .. } => format!("query: {name}"),
    }
}
