//! A whole node as one machine: memberlist's failure detection ([`swim`](super::swim)), Serf's additions
//! ([`serf`](super::serf)), the keyring, the connections with other nodes, and the clients.
//!
//! The caller reports events by [`Node::handle`], and new connections by [`Node::accept`] and [`Node::client`]. Then it
//! performs every action that [`Node::next`] returns, and sleeps until [`Node::deadline`]. For each connection it
//! writes [`Node::output`], reads while [`Node::is_hungry`], and closes it when [`Node::is_over`]. The node reads no
//! clock, and takes its random numbers from the caller.

mod clients;
mod direct;
mod event;
mod join;
mod keys;
mod lan;
mod peer;
mod refusals;
mod replay_filter;
mod seeds;
mod stranger;
mod streams;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

pub use direct::DIRECT_QUERY;
pub use event::{Action, Event, Link};
pub use join::host;
pub use lan::{Network, all};
pub use streams::PEERS;

use self::join::{Joins, Origin};
use self::lan::NetworkSearch;
use self::peer::{Peer, Purpose};
use self::refusals::{Refusals, kind, topic};
use self::replay_filter::ReplayFilter;
use self::seeds::Seeds;
use self::stranger::UnknownNode;
use super::rpc::{Level, Line, Secret, Session};
use super::serf::{self, Output, Past, Serf};
use super::swim::{self, Local, Profile, Swim};
use super::wire::crypt::{Key, Keyring};
use super::wire::message::Message;
use super::wire::packet;
use super::wire::tags::Tags;
use super::wire::{Layers, Refusal};
use super::{Dice, Name};
use crate::unit::Time;
use swim::Event as swim_event;

/// Number of past log lines that a new monitor gets.
const LINES: usize = 512;

/// The name of the queries with which `node-agent upgrade --all` follows the other nodes.
pub const UPGRADE_QUERY: &str = "clusteros-upgrade";

/// The configuration of a node.
#[derive(Debug)]
pub struct Setup {
    /// Serf's part, with the name, the address and the tags.
    pub serf: serf::Config,
    /// The timing of the failure detection.
    pub profile: Profile,
    /// The keys; `None` for a cluster without encryption.
    pub keyring: Option<Keyring>,
    /// Whether sent messages are compressed.
    pub compress: bool,
    /// The secret for clients to authenticate with.
    pub secret: Secret,
    /// Targets to join at the start. If none can be joined, the node ends.
    pub join: Vec<String>,
    /// Targets to join with retries. If [`all`] returns a port for one, it stands for the nodes of this host's
    /// networks.
    pub seeds: Vec<String>,
    /// Whether the node keeps joining its seeds after a success. Otherwise it stops once it has other members.
    pub keep_joining: bool,
    /// The port on which this node listens, and the default port of targets.
    pub port: u16,
    /// Whether nodes whose names are not valid host names are ignored.
    pub validate_names: bool,
    /// The longest pause after a failed join through the seeds.
    pub retry_interval: Duration,
    /// Maximum number of tries before the first success; 0: no limit.
    pub retry_max: usize,
    /// Whether user events from before a join are reported.
    pub replay: bool,
    /// The time limit for the broadcast of a leave.
    pub broadcast_timeout: Duration,
    /// Facts about the program and its system, for `serf info`.
    pub runtime: Vec<(&'static str, String)>,
    /// Events and the scripts for them, for `serf info`.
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
    sessions: BTreeMap<Link, Session>,
    peers: BTreeMap<Link, Peer>,
    joins: Joins,
    seeds: Seeds,
    lan: NetworkSearch,
    stranger: Option<UnknownNode>,
    refusals: Refusals,
    replay_filter: ReplayFilter,
    /// Clients that wait for the node to leave.
    leavers: Vec<Link>,
    /// Clients whose last request was answered or whose output was written: their next requests can be served.
    answered: Vec<Link>,
    /// Clients that wait for new tags of this node to be saved, with the tags.
    taggers: VecDeque<(Link, Tags)>,
    /// Clients that wait for an operation on keys, by Serf's key of the operation.
    key_askers: BTreeMap<u64, Link>,
    /// New keys that are being written to the keyring file, by Serf's key of the operation.
    unkept: BTreeMap<u64, Key>,
    /// Keys that decrypt packets, but are neither saved nor listed by `list-keys`.
    quiet: Vec<Key>,
    /// The change of this node's keys that is being saved: the client that requested it, and the keyring and the quiet
    /// keys that count if it cannot be saved.
    own_keys: Option<(Link, Keyring, Vec<Key>)>,
    lines: VecDeque<Line>,
    actions: VecDeque<Action>,
    last_link: u64,
    ended: bool,
}

impl Node {
    /// Creates a node that knows no other member yet, and begins its joins. `past` comes from its snapshot.
    pub fn new(setup: Setup, past: Past, now: Time, dice: &mut dyn Dice) -> Result<Node, serf::Refusal> {
        let name = setup.serf.name.clone();
        let (addr, port) = (setup.serf.addr.clone(), setup.serf.port);
        let keeps = setup.keep_joining;
        let tombstone = setup.serf.tombstone_timeout;
        let mut serf = Serf::new(setup.serf, past, now, dice)?;
        let local = Local { name: name.clone(), addr, port, meta: serf.meta(), vsn: serf.versions() };
        let (profile, encrypted) = (setup.profile, setup.keyring.is_some());
        let config =
            swim::Config { profile, encrypted, tombstone, validate_names: setup.validate_names, ..Default::default() };
        let swim = Swim::new(config, local, now, dice, &mut serf);
        let searched = setup.seeds.iter().find_map(|target| all(target)).filter(|_| encrypted);
        let seeds = setup.seeds.into_iter().filter(|target| all(target).is_none()).collect();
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
            seeds: Seeds::new(seeds, keeps, setup.retry_interval, setup.retry_max, setup.replay, now),
            lan: NetworkSearch::new(searched, setup.replay, now),
            stranger: None,
            refusals: Refusals::default(),
            replay_filter: ReplayFilter::default(),
            leavers: Vec::new(),
            answered: Vec::new(),
            taggers: VecDeque::new(),
            key_askers: BTreeMap::new(),
            unkept: BTreeMap::new(),
            quiet: Vec::new(),
            own_keys: None,
            lines: VecDeque::new(),
            actions: VecDeque::new(),
            last_link: 0,
            ended: false,
        };
        if !setup.join.is_empty() {
            node.join(now, Origin::Start, &setup.join, setup.replay);
        }
        node.seed(now);
        node.search(now);
        node.settle(now, dice);
        Ok(node)
    }

    /// The name of this node.
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// Serf's state.
    pub fn serf(&self) -> &Serf {
        &self.serf
    }

    /// Handles an event.
    pub fn handle(&mut self, now: Time, event: Event<'_>, dice: &mut dyn Dice) {
        match event {
            Event::Tick => {
                self.close_late(now, dice);
                self.seed(now);
                self.search(now);
                self.join_unknown_node(now);
                self.swim.handle(now, swim_event::Tick, dice, &mut self.serf);
                self.serf.tick(now);
            }
            Event::Datagram { from, bytes } => self.datagram(now, from, bytes, dice),
            Event::Connected(link) => self.connected(link, dice),
            Event::Received { link, bytes } => {
                if let Some(session) = self.sessions.get_mut(&link) {
                    session.receive(bytes);
                    self.serve(now, link);
                } else {
                    self.heard(now, link, bytes, dice);
                }
            }
            Event::PortUnreachable { to } => {
                self.swim.handle(now, swim_event::PortUnreachable { to }, dice, &mut self.serf);
            }
            Event::Gone { link, why, refused } => {
                if self.sessions.contains_key(&link) {
                    self.client_gone(link);
                } else {
                    self.peers.entry(link).and_modify(|peer| peer.refused = refused);
                    self.drop_peer(now, link, why.as_deref().unwrap_or("EOF"), dice);
                }
            }
            Event::Found { lookup, found } => {
                if let Some(join) = self.joins.found(lookup, found) {
                    self.go_on_joining(now, join);
                }
            }
            Event::Networks(networks) => self.ask_all(networks, dice),
            Event::Respond { key, payload } => {
                if let Err(refusal) = self.serf.respond(now, key, payload) {
                    self.log(Level::Warn, format!("agent: Failed to respond to query: {refusal}"));
                }
            }
            Event::TagsKept { why } => self.tags_kept(why),
            Event::Kept { key, why } => self.keys_kept(now, key, why),
            Event::Said(line) => self.said(line),
            Event::Tags(tags) if tags == *self.serf.tags() => {}
            Event::Tags(tags) => {
                if let Err(refusal) = self.serf.set_tags(tags) {
                    self.log(Level::Err, format!("agent: Failed to update tags: {refusal}"));
                }
            }
            Event::Leave => self.serf.leave(now),
        }
        self.settle(now, dice);
    }

    /// The next action to perform.
    #[expect(clippy::should_implement_trait, reason = "after an end there may be more, once something else happens")]
    pub fn next(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// When [`Event::Tick`] is due, unless another event comes first.
    pub fn deadline(&self) -> Option<Time> {
        let late = self.peers.values().map(|peer| peer.until).min();
        let own = [self.seeds.deadline(), self.lan.deadline(), self.unknown_node_deadline(), late];
        [self.swim.deadline(&self.serf), self.serf.deadline()].into_iter().chain(own).flatten().min()
    }

    /// The bytes to write next on a connection; may be empty.
    pub fn output(&self, link: Link) -> &[u8] {
        let peer = self.peers.get(&link).map(Peer::output);
        peer.or_else(|| self.sessions.get(&link).map(Session::output)).unwrap_or_default()
    }

    /// Removes `count` written bytes from [`Node::output`]. If a client's requests waited for this, they are served
    /// with the next event.
    pub fn wrote(&mut self, link: Link, count: usize) {
        if let Some(peer) = self.peers.get_mut(&link) {
            peer.wrote(count);
        } else if let Some(session) = self.sessions.get_mut(&link) {
            session.wrote(count);
            self.answered.push(link);
        }
    }

    /// Whether to read from a connection.
    pub fn is_hungry(&self, link: Link) -> bool {
        self.sessions.get(&link).is_none_or(Session::is_hungry)
    }

    /// Whether a connection has served its purpose: the caller closes it and reports [`Event::Gone`].
    pub fn is_over(&self, link: Link) -> bool {
        match (self.peers.get(&link), self.sessions.get(&link)) {
            (Some(peer), _) => peer.is_over(),
            (None, Some(session)) => session.is_over(),
            (None, None) => true,
        }
    }

    /// Creates the id of a new connection.
    fn link(&mut self) -> Link {
        self.last_link += 1;
        Link(self.last_link)
    }

    fn log(&mut self, level: Level, text: String) {
        self.actions.push_back(Action::Log(level, text));
    }

    /// Counts a refused packet or request. Each kind is logged at most once a minute.
    fn refuse(&mut self, now: Time, what: &'static str, from: Option<SocketAddr>, why: &str) {
        if let Some(line) = self.refusals.count(now, what, from, why) {
            self.log(Level::Warn, line);
        }
    }

    /// Decodes a datagram and handles its messages. This node's own broadcasts and repeated packets are ignored.
    fn datagram(&mut self, now: Time, from: SocketAddr, bytes: &[u8], dice: &mut dyn Dice) {
        let layers = Layers { keyring: self.keyring.as_ref(), compress: self.compress };
        let packet = match packet::decode(bytes, &layers) {
            Ok(packet) => packet,
            Err(refusal) => return self.refuse(now, kind(refusal), Some(from), &refusal.to_string()),
        };
        let seal = self.keyring.as_ref().and_then(|_| bytes.last_chunk());
        if seal.is_some_and(|seal| self.lan.is_own(seal)) {
            return;
        }
        if seal.is_some_and(|seal| !self.replay_filter.is_new(seal)) {
            return self.refuse(now, kind(Refusal::Again), Some(from), &Refusal::Again.to_string());
        }
        for message in packet.messages {
            match message {
                Message::Ack(ack) if self.lan.is_answer(ack.seq) => self.found(now, from),
                Message::Ping(ping) if ping.node.is_empty() && !self.answers_all(from, dice) => {}
                message => {
                    if let Message::Ping(ping) = &message {
                        self.note_unknown_sender(now, ping);
                    }
                    self.swim.handle(now, swim_event::Message { from, message }, dice, &mut self.serf);
                }
            }
        }
        if let Some(reason) = packet.reason {
            self.refuse(now, "Packet in part refused", Some(from), reason.0);
        }
    }

    /// Performs the outputs of the inner state machines, until there are none left.
    fn settle(&mut self, now: Time, dice: &mut dyn Dice) {
        loop {
            if let Some(action) = self.swim.next() {
                self.act(now, action, dice);
            } else if let Some(output) = self.serf.next() {
                self.perform(now, output, dice);
            } else if let Some(link) = self.answered.pop() {
                self.serve(now, link);
            } else {
                return;
            }
        }
    }

    /// Performs an action of memberlist's failure detection.
    fn act(&mut self, now: Time, action: swim::Action, dice: &mut dyn Dice) {
        match action {
            swim::Action::Send { to, node_pmax, parts } => self.send(to, node_pmax, &parts, dice),
            swim::Action::StreamPing { probe, to, ping, deadline } => self.ping(now, probe, to, ping, deadline),
            swim::Action::PushPull { to, node } => {
                self.log(Level::Debug, format!("memberlist: Initiating push/pull sync with: {node} {to}"));
                self.connect(now, to, Purpose::PushPull(node), None, None);
            }
            swim::Action::Departed { told } => {
                if !told {
                    self.log(Level::Warn, "memberlist: timeout waiting for leave broadcast".to_owned());
                }
                self.serf.departed(now);
            }
            swim::Action::Warn(warning) => self.refuse(now, topic(&warning), None, &warning.to_string()),
        }
    }

    /// Encodes messages as datagrams, and sends them.
    fn send(&mut self, to: SocketAddr, pmax: Option<u8>, parts: &[Vec<u8>], dice: &mut dyn Dice) {
        let layers = Layers { keyring: self.keyring.as_ref(), compress: self.compress };
        let packets = packet::encode(parts, pmax, &layers, dice);
        self.actions.extend(packets.into_iter().map(|bytes| Action::Send { to, bytes }));
    }

    /// Performs an output of Serf's state machine.
    fn perform(&mut self, now: Time, output: Output, dice: &mut dyn Dice) {
        let within = self.broadcast_timeout;
        match output {
            Output::Send { to, bytes } => self.send(to, None, &[Message::User(bytes).encode()], dice),
            Output::Join { node, to } => self.connect(now, to, Purpose::Rejoin(node), None, None),
            Output::Meta(meta) => self.swim.handle(now, swim_event::UpdateMeta(meta), dice, &mut self.serf),
            Output::Relocate(to) => {
                self.swim.handle(now, swim_event::Relocate { to, within }, dice, &mut self.serf);
            }
            Output::Leave => self.swim.handle(now, swim_event::Leave { within }, dice, &mut self.serf),
            Output::Left => self.left(),
            Output::Event(event) => {
                let level = if is_own(&event) { Level::Debug } else { Level::Info };
                self.log(level, format!("agent: Received event: {}", called(&event)));
                self.sessions.values_mut().for_each(|session| session.event(now, &event));
                self.look_for_company(now, &event);
                self.actions.push_back(Action::Happened(event));
            }
            Output::Reply { key, reply } => {
                self.sessions.values_mut().for_each(|session| session.reply(key, &reply));
            }
            Output::Keys { key, report } => self.keys_reported(key, report),
            Output::Ring { key, change } => self.change_keys(now, key, change),
            Output::Shutdown { why } => {
                self.log(Level::Err, format!("serf: {why}"));
                self.log(Level::Warn, "agent: Serf shutdown detected, quitting".to_owned());
                self.exit(false);
            }
            Output::Snapshot(record) => self.actions.push_back(Action::Snapshot(record)),
            Output::Log { level, text } => self.log(level, text),
        }
    }

    /// Ends the node; `well` tells whether this is intended. Only the first call has an effect.
    fn exit(&mut self, well: bool) {
        if !std::mem::replace(&mut self.ended, true) {
            self.actions.push_back(Action::Exit { well });
        }
    }

    /// Stores a log line, and sends it to the clients' monitors.
    fn said(&mut self, line: Line) {
        self.sessions.values_mut().for_each(|session| session.line(&line));
        if self.lines.len() >= LINES {
            self.lines.pop_front();
        }
        self.lines.push_back(line);
    }
}

/// Whether the event is a question of `node-agent`. It asks every two seconds, and logs itself what comes of it.
fn is_own(event: &serf::Event) -> bool {
    matches!(event, serf::Event::Query { name, .. } if name.bytes() == UPGRADE_QUERY.as_bytes())
}

/// The name of an event in the log.
fn called(event: &serf::Event) -> String {
    match event {
        serf::Event::Members { kind, .. } => kind.word().to_owned(),
        serf::Event::User { name, .. } => format!("user-event: {name}"),
        serf::Event::Query { name, .. } => format!("query: {name}"),
    }
}
