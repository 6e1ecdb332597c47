//! Runs the reconcilers of nodes on the simulated routers. Gossip is ideal here: it shows every node that is on.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use clusteros_init::base::rng::{Rng, SplitMix64};
use clusteros_init::cluster::pathfinder::{Message, Note, Path, Route};
use clusteros_init::cluster::reconciler::{self, Action, Event, Now, socket};
use clusteros_init::cluster::{Member, Status, membership};
use clusteros_init::mesh::peers::Observed;
use clusteros_init::units::unit::Time;

use super::network::{Host, Nat, Network, Router, WIREGUARD_PORT};
use crate::agent::{Agent, Disk, GOSSIP_PORT, clocks};
use kit::gossip_world::{keyring, name};

/// The step of the simulation, and the time that a message between agents takes.
pub const STEP_MS: u64 = 50;
/// Gossip declares a node failed after this time.
const FAILURE_MS: u64 = 8_000;
/// The bytes of the IP and UDP headers of a message.
const HEADER_BYTES: usize = 28;
/// The address that all nodes join.
const FIRST_SERVER: [u8; 4] = [203, 0, 113, 10];

/// Bugs of version 0.1.0 that the simulation can inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Gossip uses the tunnel only to a peer that is behind NAT or forwarded.
    DetoursOnlyForNat,
    /// A node announces one address only.
    OneAddress,
}

/// Nodes at several sites.
pub struct Sites {
    pub network: Network,
    pub nodes: Vec<Node>,
    pub fault: Option<Fault>,
    /// The share of the messages between agents that is lost.
    pub loss: f64,
    /// The sender and the receiver of the next ping to be lost.
    pub lost_ping: Option<(usize, usize)>,
    /// Whether messages arrive within the step in which they are sent.
    pub is_fast: bool,
    /// The number of the messages between agents.
    pub messages: usize,
    /// The notes that were passed on: the carrier, the receiver and the message.
    carried: Vec<(usize, usize, Message)>,
    queue: VecDeque<(usize, Event)>,
    /// The messages in the queues of uplinks, with the times of their arrival.
    delayed: Vec<(u64, usize, Event)>,
    rng: SplitMix64,
}

pub struct Node {
    agent: Agent,
    /// Whether its agent neither sends nor answers path messages: it is stalled, or of a version without paths.
    pub skips_path_messages: bool,
    /// Whether it announces the tag for direct requests.
    has_tag: bool,
    /// The names of the members that its gossip reaches through the mesh.
    pub detours: Vec<String>,
    /// The address that it announces.
    announced: IpAddr,
    /// A further address on its first interface.
    floating: Option<IpAddr>,
    status: Status,
    /// When it last lost its power.
    off_ms: u64,
}

impl Sites {
    pub fn new(seed: u64) -> Sites {
        let network = Network::default();
        let rng = SplitMix64(seed);
        Sites {
            network,
            nodes: Vec::new(),
            fault: None,
            loss: 0.0,
            lost_ping: None,
            is_fast: false,
            messages: 0,
            carried: Vec::new(),
            queue: VecDeque::new(),
            delayed: Vec::new(),
            rng,
        }
    }

    /// Starts a node with the public address that ends in `number`.
    pub fn server(&mut self, number: u8) -> usize {
        self.start(None, [203, 0, 113, number].into(), None)
    }

    /// Starts a server that announces the second of its addresses, and sends from the first.
    pub fn server_with_two_addresses(&mut self, [first, second]: [u8; 2]) -> usize {
        self.start(None, [203, 0, 113, first].into(), Some([203, 0, 113, second].into()))
    }

    /// Starts `N` nodes behind a new router. All homes use the same private addresses.
    pub fn home<const N: usize>(&mut self, number: u8, nat: Nat) -> [usize; N] {
        let router = self.network.routers.len();
        let public = [203, 0, 113, number].into();
        self.network.routers.push(Router { nat, public, mappings: Default::default(), uplink: Default::default() });
        std::array::from_fn(|at| self.start(Some(router), [192, 168, 1, 10 + at as u8].into(), None))
    }

    /// Gives the router of a node the public address that ends in `number`.
    pub fn renumber(&mut self, node: usize, number: u8) {
        let router = &mut self.network.routers[self.network.hosts[node].router.expect("a router")];
        router.public = [203, 0, 113, number].into();
        router.mappings.clear();
    }

    /// Connects the second interface of a node to the network with this `number`.
    pub fn add_card(&mut self, at: usize, number: u8) {
        self.connect_card(at, number, false);
    }

    /// Like [`Self::add_card`], but gossip shows the node at the new address, while its record keeps its endpoint.
    pub fn add_card_with_gossip(&mut self, at: usize, number: u8) {
        self.connect_card(at, number, true);
    }

    fn connect_card(&mut self, at: usize, number: u8, takes_gossip: bool) {
        let card = Ipv4Addr::new(172, 16, number, 10 + at as u8);
        self.network.hosts[at].card = Some(card);
        if takes_gossip {
            self.nodes[at].announced = card.into();
            self.show_members();
        }
        self.handle(at, Event::LinkChanged);
    }

    /// Moves a node to the home of `neighbour`, where its address ends in `number`.
    pub fn move_beside(&mut self, at: usize, neighbour: usize, number: u8) {
        self.network.hosts[at].router = self.network.hosts[neighbour].router;
        self.network.hosts[at].address = [192, 168, 1, number].into();
        self.handle(at, Event::LinkChanged);
    }

    pub fn power_off(&mut self, at: usize) {
        self.network.hosts[at].is_on = false;
        self.nodes[at].off_ms = self.network.now_ms;
    }

    /// Shuts a node down, which tells gossip.
    pub fn leave(&mut self, at: usize) {
        self.power_off(at);
        self.nodes[at].status = Status::Left;
        self.show_members();
    }

    /// Boots a node again, with an empty device.
    pub fn reboot(&mut self, at: usize) {
        let host = &mut self.network.hosts[at];
        host.is_on = true;
        host.forwards = false;
        host.device.peers = Vec::new();
        host.tunnels = Default::default();
        let own = &mut self.nodes[at].agent.disk.own;
        own.boot_id = own.boot_id.map(|boot_id| boot_id + 1);
        self.restart_agent(at);
    }

    /// Restarts the agent of a node. Its device stays.
    pub fn restart_agent(&mut self, at: usize) {
        self.nodes[at].agent = Agent::new(self.nodes[at].agent.disk.clone(), self.time(), &mut self.rng);
        self.nodes[at].status = Status::Alive;
        self.handle(at, Event::GossipConnected);
        self.show_members();
    }

    /// Makes `from` pass on a note that `author` has not written, and that names `from` as the relay.
    pub fn forge_note(&mut self, from: usize, author: usize, to: usize) {
        let peer = self.mesh(author);
        let route = Route { epoch: 9, via: Some(self.mesh(from)) };
        let note = Note { peer, route, asks: true, punches: false, has_session: false, tag: [0; 16], seen_at: None };
        self.handle(to, Event::PathMessage(self.mesh(from), Message::Carried(note)));
    }

    /// Makes `carrier` resend all notes that it has ever passed on. Returns their number.
    pub fn replay_notes(&mut self, carrier: usize) -> usize {
        let notes: Vec<_> = self.carried.iter().filter(|(from, ..)| *from == carrier).copied().collect();
        for (_, to, message) in &notes {
            self.handle(*to, Event::PathMessage(self.mesh(carrier), *message));
        }
        notes.len()
    }

    /// Sends a packet that gets no answer.
    pub fn send(&mut self, from: usize, to: usize) {
        self.network.send(from, self.mesh(to), 0);
    }

    /// Replaces the agent of a node by one of a released version, which lacks the tag for direct requests.
    pub fn roll_back(&mut self, at: usize) {
        self.nodes[at].skips_path_messages = true;
        self.nodes[at].has_tag = false;
        self.show_members();
    }

    /// The nodes that `at` would not make the gateway of a guest.
    pub fn unreached(&self, at: usize) -> Vec<usize> {
        let keys = self.nodes[at].agent.reconciler.pathfinder().unreached(Time::from_millis(self.network.now_ms));
        (0..self.nodes.len()).filter(|other| keys.contains(&self.nodes[*other].agent.key)).collect()
    }

    /// Lets time pass.
    pub fn run(&mut self, duration_ms: u64) {
        (0..duration_ms / STEP_MS).for_each(|_| self.step());
    }

    /// Lets time pass while two nodes send to each other. Returns for how long packets were lost.
    pub fn lost_ms(&mut self, one: usize, other: usize, duration_ms: u64) -> u64 {
        let mut lost_ms = 0;
        for _ in 0..duration_ms / STEP_MS {
            self.step();
            if !self.reaches(one, other) {
                lost_ms += STEP_MS;
            }
        }
        lost_ms
    }

    /// Whether packets pass in both directions.
    pub fn reaches(&mut self, one: usize, other: usize) -> bool {
        let passes_forth = self.network.send(one, self.mesh(other), 0) == Some(other);
        let passes_back = self.network.send(other, self.mesh(one), 0) == Some(one);
        passes_forth && passes_back
    }

    /// The pairs of running nodes between which packets do not pass.
    pub fn unreachable(&mut self) -> Vec<(usize, usize)> {
        self.pairs().into_iter().filter(|(one, other)| one < other && !self.reaches(*one, *other)).collect()
    }

    /// The pairs in which the gossip of the first node sends to an address that does not lead to the second.
    pub fn without_gossip(&mut self) -> Vec<(usize, usize)> {
        let mut pairs = self.pairs();
        pairs.retain(|&(from, to)| {
            let is_dropped = self.fault == Some(Fault::DetoursOnlyForNat) && self.path(from, to).other_address;
            let has_detour = !is_dropped && self.nodes[from].detours.contains(&name(to).to_string());
            !has_detour && !self.network.delivers(from, to, self.nodes[to].announced)
        });
        pairs
    }

    /// The pairs that use a relay although they have a network in common.
    pub fn forwarded_neighbours(&self) -> Vec<(usize, usize)> {
        let is_forwarded = |&(one, other): &(usize, usize)| self.next_hop(one, other) != Some(other);
        self.pairs()
            .into_iter()
            .filter(|&(one, other)| self.network.share_lan(one, other))
            .filter(is_forwarded)
            .collect()
    }

    /// All pairs of running nodes, in both orders.
    fn pairs(&self) -> Vec<(usize, usize)> {
        let on = || (0..self.nodes.len()).filter(|at| self.network.hosts[*at].is_on);
        on().flat_map(|one| on().map(move |other| (one, other))).filter(|(one, other)| one != other).collect()
    }

    /// The node to which `from` sends its packets for `to`: that one itself, or a relay.
    pub fn next_hop(&self, from: usize, to: usize) -> Option<usize> {
        let key = self.network.route(from, self.mesh(to))?;
        self.nodes.iter().position(|node| node.agent.key == key)
    }

    /// The path to `to` in the report of `from`.
    pub fn path(&self, from: usize, to: usize) -> Path {
        self.nodes[from].agent.reconciler.pathfinder().paths().remove(&name(to).to_string()).unwrap_or_default()
    }

    /// The address behind NAT in the report of a node.
    pub fn public_address(&self, at: usize) -> Option<IpAddr> {
        self.nodes[at].agent.reconciler.public_address()
    }

    fn start(&mut self, router: Option<usize>, address: IpAddr, second: Option<IpAddr>) -> usize {
        let at = self.nodes.len();
        let mut seed = [0; 32];
        self.rng.fill(&mut seed);
        let mut disk = Disk::new(&name(at), seed, "10.0.0.0/8".parse().expect("a subnet"), keyring(7));
        disk.own.boot_id = Some(1);
        disk.own.settled = true;
        disk.join = vec![IpAddr::from(FIRST_SERVER).to_string()];
        let announced = second.unwrap_or(address);
        disk.own.endpoints = vec![(announced, WIREGUARD_PORT).into()];
        let agent = Agent::new(disk, self.time(), &mut self.rng);
        self.network.hosts.push(Host {
            router,
            address,
            card: None,
            mesh: agent.address(),
            is_on: true,
            forwards: false,
            drops_forwarded: false,
            device: Observed { public_key: Some(agent.key), ..Observed::default() },
            tunnels: Default::default(),
            sent_bytes: 0,
        });
        self.nodes.push(Node {
            agent,
            skips_path_messages: false,
            has_tag: true,
            detours: Vec::new(),
            announced,
            floating: second,
            status: Status::Alive,
            off_ms: 0,
        });
        self.handle(at, Event::GossipConnected);
        self.show_members();
        at
    }

    fn step(&mut self) {
        self.network.now_ms += STEP_MS;
        let now_ms = self.network.now_ms;
        let arrived = self.delayed.extract_if(.., |(due_ms, ..)| *due_ms <= now_ms);
        self.queue.extend(arrived.map(|(_, at, event)| (at, event)));
        for (at, event) in std::mem::take(&mut self.queue) {
            self.handle(at, event);
        }

        for at in 0..self.nodes.len() {
            let node = &mut self.nodes[at];
            if !self.network.hosts[at].is_on {
                if node.status == Status::Alive && now_ms >= node.off_ms + FAILURE_MS {
                    node.status = Status::Failed;
                    self.show_members();
                }
                continue;
            }
            if node.agent.reconciler.deadline().millis() <= now_ms {
                self.handle(at, Event::Wake);
            }
            let is_due = |node: &Node| {
                !node.skips_path_messages
                    && node.agent.reconciler.path_deadline().is_some_and(|at| at.millis() <= now_ms)
            };
            let mut ticks = 0;
            while is_due(&self.nodes[at]) {
                assert!(ticks < 5, "node {at} is in a busy loop");
                self.handle(at, Event::PathTimer);
                ticks += 1;
            }
            self.network.keep_alive(at);
        }

        while self.is_fast
            && let Some((at, event)) = self.queue.pop_front()
        {
            self.handle(at, event);
        }
    }

    /// Queues the current membership for every node.
    fn show_members(&mut self) {
        let tags = |node: &Node| {
            let mut tags = node.agent.reconciler.tags().clone();
            if !node.has_tag {
                tags.remove(membership::TAG);
            }
            Arc::new(tags)
        };
        let member = |(at, node): (usize, &Node)| Member {
            name: name(at).to_string(),
            addr: node.announced,
            port: GOSSIP_PORT,
            tags: tags(node),
            status: node.status,
        };
        let members: Vec<Member> = self.nodes.iter().enumerate().map(member).collect();
        self.queue.retain(|(_, event)| !matches!(event, Event::Members(_)));
        self.queue.extend((0..self.nodes.len()).map(|at| (at, Event::Members(members.clone()))));
    }

    fn handle(&mut self, at: usize, event: Event) {
        let is_ignored = self.nodes[at].skips_path_messages && matches!(event, Event::PathMessage(..));
        let mut event = if is_ignored { None } else { Some(event) };
        while self.network.hosts[at].is_on {
            let now = self.now();
            let reconciler = &mut self.nodes[at].agent.reconciler;
            if let Some(event) = event {
                reconciler.handle(now, event);
            }
            let Some(action) = reconciler.next() else { return };
            event = self.perform(at, action);
        }
    }

    /// Performs an action, and returns its answer.
    fn perform(&mut self, at: usize, action: Action) -> Option<Event> {
        let host = &mut self.network.hosts[at];
        match action {
            Action::InspectHost => {
                let all = [Some(host.address), self.nodes[at].floating, host.card.map(IpAddr::from)];
                let addresses: Vec<_> = all.into_iter().flatten().collect();
                let routed = Some(host.address);
                let lans = if self.fault == Some(Fault::OneAddress) { Vec::new() } else { addresses.clone() };
                return Some(Event::Host(reconciler::Host { addresses, routed, lans, ..Default::default() }));
            }
            Action::Advertise(address) => {
                self.nodes[at].announced = address;
                self.show_members();
            }
            Action::Announce(_) => self.show_members(),
            Action::CheckDevice => {
                return Some(Event::DeviceChecked { observed: host.device.clone(), userspace: false });
            }
            Action::ReadDevice => return Some(Event::DeviceRead(host.device.clone())),
            Action::WriteDevice(operations) => {
                self.network.apply(at, &operations);
                return Some(Event::DeviceWritten);
            }
            Action::Membership(membership::Action::Store(_)) => {
                return Some(Event::Membership(membership::Event::Stored(Ok(()))));
            }
            Action::ResolveJoinTargets(targets) => {
                let addresses = targets.iter().filter_map(|target| socket(target, 0)).map(|target| target.ip());
                self.queue.push_back((at, Event::JoinAddresses(addresses.collect())));
            }
            Action::Probe(probes) => {
                for probe in probes {
                    let answered = probe.endpoints.into_iter().find(|to| self.network.probe(at, probe.key, *to));
                    self.queue.extend(answered.map(|endpoint| (at, Event::ProbeAnswered(probe.key, endpoint))));
                }
            }
            Action::SendPathMessage(to, message) => {
                self.messages += 1;
                let bytes = message.encode();
                let from = host.mesh;
                let mut receiver = self.network.send(at, to, HEADER_BYTES + bytes.len());
                if let Some(to) = receiver
                    && matches!(message, Message::Ping(_))
                    && self.lost_ping == Some((at, to))
                {
                    self.lost_ping = None;
                    receiver = None;
                }
                if let Some(to) = receiver
                    && matches!(message, Message::Carried(_))
                {
                    self.carried.push((at, to, message));
                }

                let event = Event::PathMessage(from, Message::decode(&bytes).expect("a message"));
                if let Some(to) = receiver
                    && self.rng.fraction() >= self.loss
                {
                    match self.network.delay_ms {
                        0 => self.queue.push_back((to, event)),
                        delay_ms => self.delayed.push((self.network.now_ms + delay_ms, to, event)),
                    }
                }
            }
            Action::Forward => host.forwards = true,
            Action::Detour(detours) => self.nodes[at].detours = detours.into_keys().collect(),
            Action::StoreRecord(own) => self.nodes[at].agent.disk.own = *own,
            _ => {}
        }
        None
    }

    fn mesh(&self, at: usize) -> Ipv4Addr {
        self.network.hosts[at].mesh
    }

    fn time(&self) -> Time {
        Time::from_nanos(self.network.now_ms * 1_000_000)
    }

    fn now(&self) -> Now {
        clocks(self.time())
    }
}
