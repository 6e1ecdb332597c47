//! Chooses the path to each peer: the direct tunnel, or a common peer that forwards.
//!
//! A *plain* tunnel, which has a session at an announced endpoint, gets a ping now and then. Other paths are *watched*
//! with frequent pings (`watch.rs`).
//!
//! If a path is down, the node sends *notes* to the other end through its other peers, the *carriers*. The first
//! carrier that brings an answer becomes the *relay*, which forwards the packets (`notes.rs`). A relay that stops is
//! replaced (`failover.rs`). While a path is forwarded, both nodes try to open a direct tunnel. That tunnel gets the
//! peer's mesh addresses only when both have seen its handshake (`punch.rs`).
//!
//! A peer with several addresses is probed at all of them (`addresses.rs`). All paths share one budget for their
//! messages (`budget.rs`).

mod addresses;
mod budget;
mod failover;
mod link;
mod message;
mod notes;
mod punch;
mod watch;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::now::Now;
use crate::{Member, Roster, membership};
use base::Time;
use budget::Budget;
use link::Link;
pub use link::is_private;
use mesh::endpoints::has_live_session;
use mesh::peers::Observed;
use mesh::{Identity, Subnet, WgKey, other_addresses};
pub use message::{Heartbeat, MAX_MESSAGE_BYTES, Message, Note, PORT, Route};

#[derive(Debug, PartialEq, Eq)]
pub enum Output {
    /// Send a message to the agent at this mesh address.
    Send(Ipv4Addr, Message),
    /// Read the device, and pass the result to [`Pathfinder::observe`].
    ReadDevice,
    /// Give the addresses of the first peer to the second one; with `None`, back to the first.
    Redirect(WgKey, Option<WgKey>),
    /// Drop the session of a redirected peer, and send handshakes to this endpoint; with `None`, send nothing.
    /// [`Pathfinder::device_matches`] confirms it.
    Reset(WgKey, Option<SocketAddr>),
    /// Probe a peer at these endpoints.
    Probe(WgKey, Vec<SocketAddr>),
    /// Make the kernel forward packets between peers.
    Forward,
    /// Have gossip reach the members with these names at these mesh addresses.
    Detours(BTreeMap<String, (WgKey, Ipv4Addr)>),
    /// Have gossip join this address, if it accepts connections.
    Rejoin(SocketAddr),
    /// Look up the configured join targets, and pass the result to [`Pathfinder::set_join_addresses`].
    ResolveJoinTargets,
    /// The path to the first node is now through the second one, or direct.
    Changed(String, Option<String>),
    /// The result of [`Pathfinder::paths`] has changed.
    Report,
}

/// The path to one peer, for the report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Path {
    /// The name of the node that forwards; `None` for the direct tunnel.
    pub via: Option<String>,
    /// Whether a forwarded path answers.
    pub answers: bool,
    /// Whether the peer's packets come from another address than it announces.
    pub nat: bool,
    /// Whether the direct tunnel uses another of its addresses than the one that gossip shows.
    pub other_address: bool,
    /// Why a living peer has not been reached for a while.
    pub outage: Option<Outage>,
}

/// Why there is no path to a living peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outage {
    /// No peer of this node has brought an answer from it.
    NoCommonPeer,
    /// The relay's agent passes on notes, but the relay's kernel forwards no packets.
    NotForwarded,
}

/// The paths to all peers.
#[derive(Debug)]
pub struct Pathfinder {
    identity: Arc<Identity>,
    /// This node's mesh address.
    own: Ipv4Addr,
    /// Whether this node's gossip listens on its mesh address.
    takes_gossip: bool,
    /// The state of the path to each peer, by the peer's mesh address.
    links: BTreeMap<Ipv4Addr, Link>,
    /// The addresses of the configured join targets, and when they were last looked up.
    join_addresses: Vec<IpAddr>,
    resolved_at: Option<Time>,
    /// No join is requested before this time.
    rejoin_at: Time,
    /// When the device was last read.
    read_at: Option<Time>,
    /// Notes that wait for a read of the device, with their authors.
    held: Vec<(Ipv4Addr, Note)>,
    /// The last detours and paths that the caller was told of.
    detours: BTreeMap<String, (WgKey, Ipv4Addr)>,
    reported: BTreeMap<String, Path>,
    budget: Budget,
    due: Option<Time>,
    outputs: VecDeque<Output>,
}

impl Pathfinder {
    /// Creates the state of the node with the mesh address `own`.
    pub fn new(identity: Arc<Identity>, own: Ipv4Addr, takes_gossip: bool) -> Pathfinder {
        Pathfinder {
            identity,
            own,
            takes_gossip,
            links: BTreeMap::new(),
            join_addresses: Vec::new(),
            resolved_at: None,
            rejoin_at: Time::ZERO,
            read_at: None,
            held: Vec::new(),
            detours: BTreeMap::new(),
            reported: BTreeMap::new(),
            budget: Budget::default(),
            due: None,
            outputs: VecDeque::new(),
        }
    }

    /// Takes the peers of the roster. A new peer keeps the path that an earlier agent has left on the `device`.
    pub fn set_peers(
        &mut self,
        now: Now,
        roster: &Roster,
        subnet: Subnet,
        members: &[Member],
        device: Option<&Observed>,
    ) {
        let keys: HashMap<Ipv4Addr, WgKey> =
            roster.verified().map(|peer| (peer.record().address, peer.record().key)).collect();
        for (_, gone) in self.links.extract_if(.., |address, link| keys.get(address) != Some(&link.key())) {
            if !gone.is_direct() {
                self.outputs.push_back(Output::Redirect(gone.key(), None));
            }
        }

        let members: HashMap<&str, &Member> = members.iter().map(|member| (member.name.as_str(), member)).collect();
        let mut new = Vec::new();
        for peer in roster.verified() {
            let mesh_address = peer.record().address;
            if !self.links.contains_key(&mesh_address) {
                new.push(mesh_address);
            }
            let link = self.links.entry(mesh_address).or_insert_with(|| Link::new(peer.clone(), now.boot()));

            let known = link.endpoints();
            let announcements_before = link.session_announcements();
            let has_rebooted = link.peer.boot_id() != peer.boot_id();
            link.peer = peer.clone();
            // The pings that a peer has missed while it rebooted say nothing about its new tunnel.
            if has_rebooted && !link.is_watched() {
                link.pings = 0;
                link.search = None;
            }

            if let Some(member) = members.get(link.name()) {
                link.gossip_port = member.port;
                link.answers_pings = member.tags.contains_key(membership::TAG);
                let others = other_addresses::read(&member.tags, subnet).into_iter();
                link.other_endpoints = others.map(|address| SocketAddr::new(address, peer.record().port)).collect();
            }

            if link.endpoints().iter().any(|endpoint| !known.contains(endpoint)) {
                link.retry_direct(now.boot());
            }
            // The peer has withdrawn an announcement of its session's endpoint, so it has moved. The pings that it has
            // missed at its old address say nothing about the new one.
            if link.is_direct() && link.answers_pings && link.session_announcements() < announcements_before {
                link.moved_at = Some(now.boot());
                link.pings = 0;
                link.recheck = None;
            }
        }

        if let Some(device) = device {
            self.inherit(now, &new, device);
        }
        self.drop_lost_relays(now.boot());
        self.due = Some(now.boot());
    }

    /// Takes the state of the device, which was just read.
    pub fn observe(&mut self, now: Now, device: &Observed) {
        let live = device.peers.iter().filter(|peer| has_live_session(peer, now.whole_seconds().unix()));
        let sessions: BTreeMap<WgKey, SocketAddr> = live.filter_map(|peer| Some((peer.key, peer.endpoint?))).collect();
        let counters: HashMap<WgKey, _> = device.peers.iter().map(|peer| (peer.key, (peer.rx, peer.tx))).collect();

        let mut has_new_session = false;
        for link in self.links.values_mut().filter(|link| !link.punch.is_resetting) {
            let (rx, tx) = counters.get(&link.key()).copied().unwrap_or_default();
            link.flow.count(rx, tx);
            let session = sessions.get(&link.key()).map(|at| SocketAddr::new(at.ip().to_canonical(), at.port()));
            let is_new = link.session.is_none() && session.is_some();
            link.session = session;
            if is_new {
                link.punch.due = now.boot();
                has_new_session = true;
                if link.search.is_some() {
                    self.outputs.push_back(Output::Report);
                }
            }
            link.last_endpoint = session.or(link.last_endpoint);
        }

        if has_new_session {
            self.hasten_searches(now.boot());
        }

        self.read_at = Some(now.boot());
        self.due = Some(now.boot());
        for (author, note) in std::mem::take(&mut self.held) {
            self.pass_on(author, note);
        }
    }

    /// Records that the device has taken all [`Output::Reset`]s so far.
    pub fn device_matches(&mut self) {
        self.links.values_mut().for_each(|link| link.punch.is_resetting = false);
    }

    /// Takes the addresses of the configured join targets.
    pub fn set_join_addresses(&mut self, addresses: Vec<IpAddr>) {
        self.join_addresses = addresses;
    }

    /// The addresses of the configured join targets, if they were looked up.
    pub fn join_addresses(&self) -> &[IpAddr] {
        &self.join_addresses
    }

    /// Handles a message from the agent at the mesh address `from`.
    pub fn receive(&mut self, now: Now, from: Ipv4Addr, message: Message) {
        if !self.links.contains_key(&from) {
            return;
        }
        self.budget.refill(now.boot());
        match message {
            Message::Ping(heartbeat) => self.hear(now.boot(), from, heartbeat, true),
            Message::Pong(heartbeat) => self.hear(now.boot(), from, heartbeat, false),
            Message::Carry(note) => self.carry(now.boot(), from, note),
            Message::Carried(note) => self.take_note(now.boot(), from, note),
        }
        self.due = Some(now.boot());
    }

    /// Does all work that is due.
    pub fn tick(&mut self, now: Now) {
        let now = now.boot();
        self.due = None;
        self.mark_relays();
        let pace = self.pace();
        self.budget.refill(now);

        // Begins with the peer that the budget held back first in the last tick, so that every peer gets its turn.
        let first = self.budget.first_waiting.take().unwrap_or(Ipv4Addr::UNSPECIFIED);
        let in_turn = self.links.range(first..).chain(self.links.range(..first));
        for address in Vec::from_iter(in_turn.map(|(address, _)| *address)) {
            self.await_move(now, address);
            self.watch(now, address, pace);
            self.watch_relay(now, address);
            self.continue_recheck(now, address);
            self.scan(now, address);
            self.search(now, address, pace);
            self.punch(now, address, pace);
        }

        let detoured = self.links.iter().filter(|(_, link)| self.takes_gossip && link.needs_detour());
        let detours = detoured.map(|(address, link)| (link.name().to_owned(), (link.key(), *address))).collect();
        if detours != self.detours {
            self.detours = detours;
            self.outputs.push_back(Output::Detours(self.detours.clone()));
        }

        let paths = self.paths();
        if paths != self.reported {
            self.reported = paths;
            self.outputs.push_back(Output::Report);
        }
    }

    pub fn pop(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// When [`Pathfinder::tick`] is due.
    pub fn deadline(&self) -> Option<Time> {
        self.due
    }

    /// The paths that are not plain direct tunnels, by the name of the peer.
    pub fn paths(&self) -> BTreeMap<String, Path> {
        let mut paths = BTreeMap::new();
        for link in self.links.values() {
            let path = self.path_of(link);
            if path != Path::default() {
                paths.insert(link.name().to_owned(), path);
            }
        }
        paths
    }

    fn path_of(&self, link: &Link) -> Path {
        // An older version answers no ping, so its session is all that is known of the path.
        let is_mute = link.is_direct() && link.session.is_some() && link.heartbeat.is_none() && !link.answers_pings;
        let is_overdue = link.search.is_some_and(|search| search.is_overdue);
        let outage = if !is_overdue || is_mute {
            None
        } else if link.is_relay_avoided() {
            Some(Outage::NotForwarded)
        } else {
            Some(Outage::NoCommonPeer)
        };

        Path {
            via: link.route.via.and_then(|via| Some(self.links.get(&via)?.name().to_owned())),
            answers: !link.is_direct() && link.heard_at.is_some() && !link.is_broken(),
            nat: link.translated().is_some(),
            other_address: link.is_direct() && link.diverted().is_some() && link.translated().is_none(),
            outage,
        }
    }

    /// This node's address behind NAT, as the most recently heard peer sees it. An address that this node announces, or
    /// that is among the host's addresses `own`, does not count.
    pub fn public_address(&self, own: &[IpAddr]) -> Option<IpAddr> {
        let heard = self.links.values().filter_map(|link| Some((link.heard_at?, link.heartbeat?.seen_at?.ip())));
        heard.filter(|(_, address)| !own.contains(address)).max().map(|(_, address)| address)
    }

    /// The keys of the living peers to which this node has no direct tunnel. This node's own key is included if its
    /// WireGuard port seems closed: it sees no NAT, although it needs a relay for a peer with a private address.
    pub fn unreached(&self, now: Time) -> BTreeSet<WgKey> {
        let living = || self.links.values().filter(|link| link.is_alive());
        let sees_nat = living().any(|link| link.is_direct() && (link.is_outside() || link.translated().is_some()));
        let is_inside = |link: &Link| link.announced().all(|endpoint| is_private(endpoint.ip()));
        let is_closed = !sees_nat && living().any(|link| !link.is_direct() && is_inside(link));

        let mut unreached: BTreeSet<WgKey> = living().filter(|link| !link.can_carry(now)).map(Link::key).collect();
        if is_closed {
            unreached.insert(self.identity.wireguard_key());
        }
        unreached
    }

    /// Whether there are living peers, and the search for a path is overdue for each.
    pub(crate) fn is_cut_off(&self) -> bool {
        let mut living = self.links.values().filter(|link| link.is_alive()).peekable();
        living.peek().is_some() && living.all(|link| link.search.is_some_and(|search| search.is_overdue))
    }

    /// The addresses at which living peers are reached although gossip does not show them there.
    pub fn translated_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.links.values().filter(|link| link.is_alive()).filter_map(|link| Some(link.diverted()?.ip()))
    }

    /// Adopts the routes that the device has for these new peers.
    fn inherit(&mut self, now: Now, new: &[Ipv4Addr], device: &Observed) {
        // Only a relay has more than the two addresses of its own.
        for relay in device.peers.iter().filter(|peer| peer.allowed.len() > 2) {
            let Some((&via, _)) = self.links.iter().find(|(_, link)| link.key() == relay.key) else { continue };
            for &address in new {
                if address != via && relay.allowed.contains(&(address.into(), 32)) {
                    self.set_route(now.boot(), address, Route { epoch: 0, via: Some(via) });
                }
            }
        }
    }

    /// Whether `due` has come. If not, the next tick is no later than that.
    fn poll_deadline(&mut self, now: Time, due: Time) -> bool {
        self.wake_at(now, due);
        now >= due
    }

    /// Schedules a tick for the time `due`, if that is in the future.
    fn wake_at(&mut self, now: Time, due: Time) {
        if now < due {
            self.due = Some(self.due.map_or(due, |earlier| earlier.min(due)));
        }
    }

    /// Asks for a read of the device, unless one is queued.
    fn read_device(&mut self) {
        if !self.outputs.contains(&Output::ReadDevice) {
            self.outputs.push_back(Output::ReadDevice);
        }
    }

    /// Keeps the known state of the device at most `max_age` old.
    fn poll_device(&mut self, now: Time, max_age: Duration) {
        if self.poll_deadline(now, self.read_at.map_or(Time::ZERO, |read_at| read_at + max_age)) {
            self.read_device();
        }
    }
}

/// A delay that doubles with each attempt, up to a limit.
fn backoff(first: Duration, attempts: u32, max: Duration) -> Duration {
    // The limit of the exponent only prevents an overflow.
    let doublings = attempts.min(16);
    first.saturating_mul(1 << doublings).min(max)
}
