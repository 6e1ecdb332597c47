//! A cluster of simulated agents on a simulated network.

use std::collections::{BTreeSet, HashMap};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use clusteros_init::base::rng::{Rng, SplitMix64};
use clusteros_init::cluster::membership::{Command, Refused, Secret};
use clusteros_init::cluster::reconciler;
use clusteros_init::gossip::Name;
use clusteros_init::gossip::node::Event;
use clusteros_init::gossip::serf::Status;
use clusteros_init::gossip::swim::{LAN, Profile};
use clusteros_init::mesh::record::Tags;
use clusteros_init::mesh::{Identity, Subnet};
use clusteros_init::units::unit::Time;

use super::agent::{Agent, Disk, START_UNIX_SECS, TURN_INTERVAL, clocks, ring_of};
use super::direct::InFlight;
use super::journal::JournalEntry;
use super::member_cache::MemberCache;
use super::regression::Regression;
use kit::gossip_world::{Host, World, address, keyring, name};

const MINUTE: Duration = Duration::from_secs(60);
/// The interval at which each tunnel carries a packet.
pub const KEEPALIVE: Duration = Duration::from_secs(25);
/// The timeout of every change: longer than a suspicion among 1,000 nodes, a reconnect and a push/pull.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// The cost of a change, over all nodes.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// The time until every device had converged.
    pub took: Duration,
    /// Operations on devices until then, and in the ten seconds after.
    pub operations: usize,
    /// Peers that were removed from devices, each with its session.
    pub dropped: usize,
    /// The bytes of the netlink messages that changed devices.
    pub netlink: usize,
    /// The bytes that gossip sent until then.
    pub sent_bytes: u64,
}

/// The simulated cluster.
pub struct Cluster {
    pub(super) world: World,
    pub(super) agents: Vec<Agent>,
    /// Whether the node is a member: it has not left, but may have been killed.
    pub(super) present: Vec<bool>,
    pub(super) rng: SplitMix64,
    subnet: Subnet,
    /// When the tunnels last carried packets.
    last_handshake: Time,
    /// When all agents last read the membership, which they do once a minute.
    last_full_read: Time,
    /// Parsed tags, which all agents share.
    parsed_tags: HashMap<Vec<u8>, Arc<Tags>>,
    /// The last membership that each agent got.
    pub(super) member_caches: Vec<MemberCache>,
    names: Vec<Name>,
    /// The node at which [`Cluster::first_error`] found the last error. Its next call checks that node first.
    suspect: usize,
    /// Copied disks: the machine with the copy, and the original.
    copies: Vec<(usize, usize)>,
    /// The direct requests and responses that are under way.
    pub(super) in_flight: Vec<InFlight>,
    /// The events since the oracles' last check; `None` without oracles.
    pub(super) journal: Option<Vec<JournalEntry>>,
    /// The bug to inject into the agents.
    pub(super) regression: Option<Regression>,
    profile: Profile,
    /// The minimum interval between reconcile passes of the agents.
    pace: Duration,
}

/// A fault of a machine.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The network is cut, and the machine is on the other side.
    Cut,
    /// The machine loses its power.
    Off,
}

impl Cluster {
    pub fn new(seed: u64, prefix: u8) -> Cluster {
        let subnet = format!("10.42.0.0/{prefix}").parse().expect("a subnet");
        let world = World::new(seed);
        let rng = SplitMix64(!seed);
        Cluster {
            world,
            agents: Vec::new(),
            present: Vec::new(),
            rng,
            subnet,
            last_handshake: Time::ZERO,
            last_full_read: Time::ZERO,
            parsed_tags: HashMap::new(),
            member_caches: Vec::new(),
            names: Vec::new(),
            suspect: 0,
            copies: Vec::new(),
            in_flight: Vec::new(),
            journal: None,
            regression: None,
            pace: TURN_INTERVAL,
            profile: LAN,
        }
    }

    /// Starts `nodes` within a second; each joins one of the first three.
    pub fn start_all(&mut self, nodes: usize) -> Cost {
        let mut starts: Vec<_> = (0..nodes).map(|_| Duration::from_secs(1).mul_f64(self.rng.fraction())).collect();
        starts.sort();
        let began = self.world.now;
        for (at, start) in starts.into_iter().enumerate() {
            self.pass((began + start).since(self.world.now));
            let identity = self.identity();
            let seed_candidates = at.min(3);
            self.start_new(identity, Some(seed_candidates));
        }
        self.settle(began)
    }

    /// Starts `count` nodes whose identities have the same mesh address. None of them joins another one.
    pub fn forge(&mut self, count: usize) {
        let mut found: HashMap<Ipv4Addr, Vec<[u8; 32]>> = HashMap::new();
        let forged = loop {
            let seed = self.identity();
            let identity = Identity::from_seed(&seed);
            let mesh_address = clusteros_init::mesh::address::address(identity.node_id(), self.subnet, 0);
            let same = found.entry(mesh_address).or_default();
            same.push(seed);
            if same.len() == count {
                break std::mem::take(same);
            }
        };
        forged.into_iter().for_each(|identity| self.start_new(identity, None));
        self.pass(MINUTE);
    }

    /// Connects the nodes that started alone.
    pub fn meet(&mut self) -> Cost {
        let began = self.world.now;
        (1..self.agents.len()).for_each(|at| self.join(at, address(0).ip().to_string()));
        self.settle(began)
    }

    /// Kills all nodes, and restarts them at the same time.
    pub fn restart_all(&mut self) {
        let all = 0..self.agents.len();
        all.clone().for_each(|at| self.kill(at));
        self.pass(MINUTE);
        let began = self.world.now;
        let count = self.agents.len();
        all.for_each(|at| self.start(at, Some(count)));
        self.settle(began);
    }

    /// Performs a change, and returns its cost.
    pub fn change(&mut self, what: &str, act: impl FnOnce(&mut Cluster)) -> Cost {
        eprintln!("{what}");
        self.reset_counters();
        let began = self.world.now;
        act(self);
        self.settle(began)
    }

    /// Starts a new node.
    pub fn start_one(&mut self, at: usize) {
        assert_eq!(at, self.agents.len());
        let identity = self.identity();
        self.start_new(identity, Some(at));
    }

    /// Starts a new node with `key` on the side of the node `near`, which is its join target. Returns its number.
    pub fn add(&mut self, key: &Secret, near: usize) -> usize {
        self.add_node(key, near, false)
    }

    /// Like [`Self::add`], but the node only follows Serf's key commands, as an older version does.
    pub fn add_older(&mut self, key: &Secret, near: usize) -> usize {
        self.add_node(key, near, true)
    }

    fn add_node(&mut self, key: &Secret, near: usize, is_older: bool) -> usize {
        let at = self.agents.len();
        let mut disk = Disk::new(&name(at), self.identity(), self.subnet, ring_of(key));
        disk.join = vec![address(near).ip().to_string()];
        disk.is_older = is_older;
        self.add_machine(disk, name(at), Vec::new());
        self.world.move_to_side(at, self.world.hosts[near].side);
        at
    }

    /// Changes the WireGuard port of a node.
    pub fn change_port(&mut self, at: usize, port: u16) {
        self.agents[at].disk.own.port = port;
        self.restart_agent(at);
    }

    /// Stops a node without a leave.
    pub fn kill(&mut self, at: usize) {
        self.stop_gossip(at);
        self.stop_agent(at);
    }

    /// Ends the gossip of a node without a leave.
    pub(super) fn stop_gossip(&mut self, at: usize) {
        self.world.kill(at);
        self.world.client_received.retain(|(host, _), _| *host != at);
        self.agents[at].calls.iter_mut().for_each(|call| call.link = None);
    }

    /// Restarts a node.
    pub fn restart(&mut self, at: usize) {
        self.start(at, Some(self.agents.len()));
    }

    /// Makes the node leave, and ends its process.
    #[track_caller]
    pub fn leave(&mut self, at: usize) {
        self.world.handle(at, Event::Leave);
        let limit = self.world.now + MINUTE;
        while self.world.hosts[at].exit.is_none() {
            assert!(self.world.now < limit, "a leave takes seconds, but node {at} still runs at {:?}", self.world.now);
            self.pass(TURN_INTERVAL);
        }
        self.kill(at);
        self.present[at] = false;
    }

    /// Partitions the network in two for the time `span`.
    pub fn split(&mut self, span: Duration) -> Cost {
        self.reset_counters();
        (0..self.agents.len()).for_each(|at| self.world.move_to_side(at, at % 2));
        self.pass(span);
        let began = self.world.now;
        (0..self.agents.len()).for_each(|at| self.world.move_to_side(at, 0));
        self.settle(began)
    }

    /// Lets random events happen to all nodes for the time `span`, while datagrams are lost. Then waits until the
    /// cluster has converged.
    pub fn churn(&mut self, span: Duration, loss: f64) {
        let end = self.world.now + span;
        let nodes = self.agents.len();
        self.world.loss = (100.0 * loss) as usize;
        while self.world.now < end {
            let at = self.rng.below(nodes);
            let up = self.world.hosts[at].node.is_some();
            match (self.rng.below(6), up) {
                (0, true) => self.kill(at),
                (1, true) => self.world.handle(at, Event::Leave),
                (2, true) => {
                    let port = 1024 + self.rng.below(1000) as u16;
                    self.change_port(at, port);
                }
                (3, _) => self.world.move_to_side(at, 1),
                (4, _) => self.world.move_to_side(at, 0),
                (_, false) => self.start(at, Some(nodes)),
                (_, true) => {}
            }
            if self.world.hosts[at].exit.is_some() {
                self.kill(at);
            }
            let wait = Duration::from_secs(5).mul_f64(self.rng.fraction());
            self.pass(wait);
        }
        self.world.loss = 0;
        (0..nodes).for_each(|at| self.world.move_to_side(at, 0));
        // After this time every node that has announced its leave has left.
        self.pass(MINUTE);
        for at in 0..nodes {
            if self.world.hosts[at].exit.is_some() {
                self.kill(at);
            }
            if self.world.hosts[at].node.is_none() {
                self.start(at, Some(nodes));
            }
        }
        let began = self.world.now;
        self.settle(began);
    }

    /// Slows gossip down to one probe in ten seconds, which speeds up long simulations. Push/pull keeps its interval:
    /// the first node with a new key broadcasts its record while no other can read it, and only push/pull repairs that.
    pub fn with_slow_gossip(mut self) -> Cluster {
        self.profile = Profile { probe_interval: Duration::from_secs(10), ..LAN };
        self
    }

    /// Simulates `days` days, with a network partition, moved and restarted nodes, copied disks and key rotations on
    /// each. Returns the longest time until all nodes were connected again after a fault.
    pub fn simulate_days(&mut self, days: usize) -> Duration {
        let nodes = self.agents.len();
        let mut longest = Duration::ZERO;
        // For each node: the machine on which it runs now. A node that moves gets a new machine.
        let mut homes: Vec<usize> = (0..nodes).collect();
        for day in 0..days {
            // On some days longer than 24 hours: gossip then forgets the lost members.
            let hours = if day % 3 == 1 { 25 } else { 1 + self.rng.below(12) };
            // `cut` consecutive nodes will be on the other side of the partition.
            let cut = 1 + self.rng.below(nodes - 1);
            let first = self.rng.below(nodes);
            let away: Vec<usize> = (first..first + cut).map(|at| at % nodes).collect();
            let operator = homes[self.rng.below(nodes)];

            let off = homes[self.rng.below(nodes)];
            if off != operator {
                // Changes the key while a node loses its power.
                let changed = self.rotate_through(operator, Fault::Off, &[off]);
                self.rest(MINUTE);
                let began = self.world.now;
                self.start(off, None);
                longest = longest.max(self.settle(began).took);
                eprintln!("day {day}: {off} lost its power during a rotation by {operator}: {changed:?}");
            }

            // Changes the key while the network is cut.
            let lost: Vec<usize> = away.iter().map(|at| homes[*at]).collect();
            let changed = self.rotate_through(operator, Fault::Cut, &lost);
            eprintln!("day {day}: {lost:?} were cut off during a rotation by {operator}: {changed:?}");
            self.rest(Duration::from_secs(1800));

            // On half of the days, a copy of a node's disk runs on another machine.
            let copied = self.rng.below(nodes);
            let copy = if self.rng.below(2) == 0 { Some(self.copy(homes[copied])) } else { None };
            if let Some(copy) = copy {
                // The copy is on the other side of the cut than its original.
                self.world.move_to_side(copy, 1 - self.world.hosts[homes[copied]].side);
            }
            self.rest(Duration::from_secs(1800 + 3600 * (hours as u64 - 1)));

            // One of the nodes that are cut off gets another address, or loses its power.
            let moved = away[self.rng.below(away.len())];
            match self.rng.below(3) {
                0 => homes[moved] = self.relocate(homes[moved]),
                1 => {
                    self.kill(homes[moved]);
                    self.rest(MINUTE);
                    self.start(homes[moved], None);
                }
                _ => {}
            }
            let jitter = MINUTE.mul_f64(self.rng.fraction());
            self.rest(5 * MINUTE + jitter);
            eprintln!(
                "day {day}: {cut} of {nodes} were away for {hours} h, {moved} at {}, copy {copy:?} of {copied}",
                homes[moved]
            );

            // A rotation during the partition must succeed if the operator's side has the majority.
            let operator = homes[self.rng.below(nodes)];
            // Gossip forgets failed members after 24 hours, or earlier if the node restarts in isolation.
            let node = self.world.hosts[operator].node.as_ref().expect("it runs");
            let forgotten = node.serf().members().all(|member| member.status == Status::Alive);
            assert!(forgotten || hours < 24, "gossip has not forgotten after {hours} hours");
            let changed = self.rotate(operator);
            let is_apart = |at: &&usize| self.world.hosts[**at].side != self.world.hosts[operator].side;
            let has_majority = 2 * homes.iter().filter(is_apart).count() < nodes;
            assert!(changed.is_ok() || !has_majority, "a few absent nodes are no obstacle: {changed:?}");
            assert!(matches!(changed, Ok(()) | Err(Refused::Isolated(_))), "{changed:?}");

            // Heals the partition, and removes the copy.
            self.pass(MINUTE);
            let began = self.world.now;
            (0..self.agents.len()).for_each(|at| self.world.move_to_side(at, 0));
            longest = longest.max(self.settle(began).took);
            if let Some(copy) = copy {
                self.world.handle(copy, Event::Leave);
                self.rest(MINUTE);
                self.kill(copy);
                self.copies.clear();
                self.forget(operator, &name(copy).to_string());
            }

            // With all nodes present, a rotation reaches each of them.
            let before = self.keyrings();
            assert_eq!(self.rotate(operator), Ok(()), "all are there");
            self.pass(MINUTE);
            assert_eq!(self.keyrings().len(), 1, "all have the new key");
            assert_ne!(self.keyrings(), before, "all have the new key");
            self.rest(Duration::from_secs(3600 * (24 - hours.min(23)) as u64));
            assert_eq!(self.first_error(), None, "an error has appeared during the quiet rest of the day");
        }
        longest
    }

    /// Makes the node `at` record a rotation of the key. Like the command, it retries for 15 s while the answer is
    /// `NotYet`.
    pub(super) fn rotate(&mut self, at: usize) -> Result<(), Refused> {
        let end = self.world.now + Duration::from_secs(15);
        loop {
            let rotation = Command::Rotate { serf_agents: Vec::new(), force: false };
            let outcome = self.command(at, rotation).expect("the agent runs").outcome.map(drop);
            if outcome != Err(Refused::NotYet) || self.world.now >= end {
                return outcome;
            }
            self.pass(TURN_INTERVAL);
        }
    }

    /// Like [`Cluster::rotate`], while `fault` hits the machines `hit` at a random moment of the rotation.
    fn rotate_through(&mut self, at: usize, fault: Fault, hit: &[usize]) -> Result<(), Refused> {
        let recorded = self.rotate(at);
        let delay = Duration::from_secs(1).mul_f64(self.rng.fraction());
        self.pass(delay);
        for other in hit {
            match fault {
                Fault::Cut => self.world.move_to_side(*other, 1),
                Fault::Off => self.kill(*other),
            }
        }
        recorded
    }

    /// The different keyrings of the running nodes.
    pub(super) fn keyrings(&self) -> BTreeSet<String> {
        let running = self.agents.iter().filter(|agent| agent.is_running);
        running.map(|agent| agent.reconciler.own().keyring.to_string()).collect()
    }

    /// Simulates a quiet period, with fewer reconcile passes to save time.
    pub(super) fn rest(&mut self, span: Duration) {
        // Each poll of an absent node costs a key exchange, so the agents skip most of them until the last minutes.
        let coarse_span = span.saturating_sub(10 * MINUTE);
        for (pace, span) in [(5 * MINUTE, coarse_span), (Duration::from_secs(1), span - coarse_span)] {
            self.pace = pace;
            self.pass(span);
        }
        self.pace = TURN_INTERVAL;
    }

    /// Starts a machine with a copy of a running node's disk, under another name.
    pub(super) fn copy(&mut self, of: usize) -> usize {
        let at = self.agents.len();
        let disk = self.agents[of].disk.copy(&name(at));
        self.add_machine(disk, name(at), Vec::new());
        self.present[at] = false;
        self.copies.push((at, of));
        at
    }

    /// Stops the node, and restarts it at another address.
    pub(super) fn relocate(&mut self, from: usize) -> usize {
        let at = self.agents.len();
        let side = self.world.hosts[from].side;
        let name = self.names[from].clone();
        self.kill(from);
        self.present[from] = false;
        self.rest(MINUTE);
        let disk = self.agents[from].disk.copy(&name);
        self.add_machine(disk, name, Vec::new());
        self.world.move_to_side(at, side);
        for (_, original) in &mut self.copies {
            if *original == from {
                *original = at;
            }
        }
        at
    }

    /// The number of times that agents have moved to another mesh address.
    pub fn moved(&self) -> usize {
        self.agents.iter().map(|agent| agent.moves).sum()
    }

    pub fn addresses(&self) -> Vec<Ipv4Addr> {
        self.agents.iter().map(Agent::address).collect()
    }

    /// A random seed for the identity of a new node.
    fn identity(&mut self) -> [u8; 32] {
        let mut seed = [0; 32];
        self.rng.fill(&mut seed);
        seed
    }

    /// Starts a new node. Its seeds are among the first `through` nodes; with `None` it has no seeds.
    fn start_new(&mut self, identity: [u8; 32], through: Option<usize>) {
        let at = self.agents.len();
        let disk = Disk::new(&name(at), identity, self.subnet, keyring(7));
        let seeds = self.seeds(at, through);
        self.add_machine(disk, name(at), seeds);
    }

    /// Starts an agent on a new machine.
    fn add_machine(&mut self, disk: Disk, name: Name, seeds: Vec<String>) {
        let at = self.agents.len();
        let agent = Agent::new(disk, self.world.now, &mut self.rng);
        let tags = agent.tags();
        let ring = agent.disk.ring.clone();
        self.agents.push(agent);
        self.present.push(true);
        self.member_caches.push(MemberCache::default());
        self.names.push(name.clone());
        let profile = self.profile;
        let host_index = self.world.start(|setup| {
            setup.serf.name = name;
            setup.serf.tags = tags;
            setup.seeds = seeds;
            setup.keyring = Some(ring);
            setup.profile = profile;
            setup.serf.encrypted = true;
        });
        assert_eq!(host_index, at);
    }

    /// Restarts a node with the files on its disk. For `through`, see [`Cluster::seeds`].
    pub(super) fn start(&mut self, at: usize, through: Option<usize>) {
        self.restart_agent(at);
        self.present[at] = true;
        self.start_gossip(at, through);
    }

    /// Restarts the gossip of a node with the files on its disk.
    pub(super) fn start_gossip(&mut self, at: usize, through: Option<usize>) {
        let tags = self.agents[at].tags();
        let seeds = self.seeds(at, through);
        let name = self.names[at].clone();
        let profile = self.profile;
        let ring = self.agents[at].disk.ring.clone();
        self.world.restart(at, |setup| {
            setup.serf.name = name;
            setup.serf.tags = tags;
            setup.seeds = seeds;
            setup.keyring = Some(ring);
            setup.profile = profile;
            setup.serf.encrypted = true;
        });
    }

    /// The addresses that the node `at` joins: up to three other nodes among the first `through` nodes, or none for
    /// `None`. With a single seed that is down, the node would stay isolated until its next retry.
    fn seeds(&mut self, at: usize, through: Option<usize>) -> Vec<String> {
        let Some(others) = through.filter(|others| *others > 0) else { return Vec::new() };
        let first = self.rng.below(others);
        let some = (first..first + others).map(|other| other % others).filter(|other| *other != at);
        some.take(3).map(|other| address(other).ip().to_string()).collect()
    }

    /// Simulates the time `span`. Agents react to changes of the membership.
    pub fn pass(&mut self, span: Duration) {
        let end = self.world.now + span;
        while self.world.now < end {
            self.world.run(self.pace.min(end.since(self.world.now)));
            self.deliver();
            // Without a change, an agent reads the membership once a minute.
            let is_full_read_due = self.world.now >= self.last_full_read + MINUTE;
            if is_full_read_due {
                self.last_full_read = self.world.now;
            }
            for at in 0..self.agents.len() {
                self.turn(at, is_full_read_due);
            }
            if self.world.now >= self.last_handshake + KEEPALIVE {
                self.last_handshake = self.world.now;
                self.handshake();
            }
        }
    }

    /// Passes pending events to the agent `at`. With `must_read`, it reads the membership even if that is unchanged.
    fn turn(&mut self, at: usize, must_read: bool) {
        if !self.runs(at) {
            return;
        }
        match (self.agents[at].is_connected, self.world.hosts[at].node.is_some()) {
            (false, true) => self.connect(at),
            (true, false) => {
                self.agents[at].is_connected = false;
                self.handle(at, reconciler::Event::GossipLost);
            }
            (true, true) | (false, false) => {}
        }
        self.collect_answers(at);
        if self.agents[at].files_changed {
            self.agents[at].files_changed = false;
            self.handle(at, reconciler::Event::FilesChanged);
        }
        if self.agents[at].is_connected && (self.world.hosts[at].news || must_read) {
            self.world.hosts[at].news = false;
            self.send_members(at);
        } else if self.agents[at].reconciler.deadline() <= clocks(self.world.now).boot() {
            self.handle(at, reconciler::Event::Wake);
        }
    }

    /// Simulates handshakes: if one end of a tunnel knows the endpoint of the other, both know it afterwards.
    fn handshake(&mut self) {
        let now = START_UNIX_SECS + self.world.now.since(Time::ZERO).as_secs();
        // The side of the partition of each machine whose gossip runs.
        let side_if_up = |host: &Host| host.node.is_some().then_some(host.side);
        let sides: Vec<_> = self.world.hosts.iter().map(side_if_up).collect();
        for one in 0..self.agents.len() {
            let (before, after) = self.agents.split_at_mut(one);
            let Some(here) = after.first_mut() else { break };
            for (other, there) in before.iter_mut().enumerate() {
                let here_key = here.key;
                let there_key = there.key;
                let ends = here.device.peer(&there_key).zip(there.device.peer(&here_key));
                let share_psk = ends.is_some_and(|(one, other)| one.psk == other.psk);
                let has_endpoint =
                    here.device.reaches(&there_key, there.port()) || there.device.reaches(&here_key, here.port());
                let is_same_side = sides[one].is_some() && sides[one] == sides[other];
                if is_same_side && share_psk && has_endpoint {
                    here.device.receive_packet(&there_key, there.port(), now);
                    there.device.receive_packet(&here_key, here.port(), now);
                }
            }
        }
    }

    /// Passes the current membership to an agent.
    fn send_members(&mut self, at: usize) {
        let Some(node) = &self.world.hosts[at].node else { return };
        self.member_caches[at].update(node.serf().members(), &mut self.parsed_tags);
        self.handle(at, reconciler::Event::Members(self.member_caches[at].members.clone()));
    }

    /// Waits until [`Cluster::first_error`] finds no error, and checks that none appears later. The returned cost is
    /// measured from `began`.
    #[track_caller]
    fn settle(&mut self, began: Time) -> Cost {
        let limit = self.world.now + SETTLE_TIMEOUT;
        while let Some(first_error) = self.first_error() {
            assert!(self.world.now < limit, "{first_error}");
            self.pass(TURN_INTERVAL);
        }
        let took = self.world.now.since(began);
        let sent_bytes = self.world.hosts.iter().map(|host| host.sent_bytes).sum();
        // WireGuard completes a handshake as soon as an endpoint is right. Without that the agent would try the next
        // endpoint.
        self.handshake();
        self.pass(Duration::from_secs(10));
        assert_eq!(self.first_error(), None, "an error has appeared after the cluster had converged");
        let sum = |count: fn(&Agent) -> usize| self.agents.iter().map(count).sum();
        Cost {
            took,
            operations: sum(|agent| agent.device.operations),
            dropped: sum(|agent| agent.device.dropped),
            netlink: sum(|agent| agent.device.bytes),
            sent_bytes,
        }
    }

    /// Resets the counters for [`Cost`].
    fn reset_counters(&mut self) {
        for agent in &mut self.agents {
            agent.device.operations = 0;
            agent.device.dropped = 0;
            agent.device.bytes = 0;
        }
        self.world.hosts.iter_mut().for_each(|host| host.sent_bytes = 0);
    }

    /// The first error, if there is any. Gossip must show the right members, no address may be held twice, and every
    /// running device must have exactly the nodes that have not left, with their addresses and ports.
    pub(super) fn first_error(&mut self) -> Option<String> {
        let mut present: Vec<_> = (0..self.agents.len()).filter(|at| self.present[*at]).collect();
        let addresses: BTreeSet<_> = present.iter().map(|at| self.agents[*at].address()).collect();
        if addresses.len() != present.len() {
            return Some(format!("{} addresses for {} nodes", addresses.len(), present.len()));
        }

        for (copy, original) in &self.copies {
            let are_both_up = [copy, original].iter().all(|at| self.world.hosts[**at].node.is_some());
            if are_both_up && !self.agents[*copy].device.seen.peers.is_empty() {
                return Some(format!("node {copy}, a copy of {original}, has peers"));
            }
        }

        // Moves the suspect to the front.
        present.sort_by_key(|at| *at != self.suspect);
        for at in &present {
            self.suspect = *at;
            let Some(node) = &self.world.hosts[*at].node else { continue };
            let device = &self.agents[*at].device;
            if device.seen.peers.len() != present.len() - 1 {
                return Some(format!("node {at} has {} peers of {}", device.seen.peers.len(), present.len() - 1));
            }
            for other in present.iter().filter(|other| *other != at) {
                let seen = node.serf().member(&self.names[*other]).map(|member| member.status);
                // `Leaving` counts as alive. As in Serf, a node keeps that status if it rejoined across a partition
                // that its leave intent never crossed: it has then never refuted that intent.
                let has_right_status = match self.world.hosts[*other].node {
                    Some(_) => matches!(seen, Some(Status::Alive | Status::Leaving)),
                    None => seen == Some(Status::Failed),
                };
                if !has_right_status {
                    return Some(format!("node {at} sees {other} as {seen:?}"));
                }

                let peer = device.peer(&self.agents[*other].key);
                let is_right_peer = peer.is_some_and(|peer| {
                    peer.allowed == self.agents[*other].networks()
                        && peer.endpoint.is_some_and(|endpoint| endpoint.port() == self.agents[*other].port())
                });
                if !is_right_peer {
                    return Some(format!("node {at} has {other} as {peer:?}"));
                }

                let reverse_psk = self.agents[*other].device.peer(&self.agents[*at].key).map(|peer| &peer.psk);
                if self.world.hosts[*other].node.is_some() && reverse_psk != peer.map(|peer| &peer.psk) {
                    return Some(format!("nodes {at} and {other} have two preshared keys"));
                }
            }
        }
        None
    }
}
