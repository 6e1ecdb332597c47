//! The I/O layer of a simulated `node-agent start`: performs the actions of its [`Reconciler`] on a simulated disk,
//! device and gossip.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use clusteros_init::base::rng::{Rng, SplitMix64};
use clusteros_init::cluster::Reconciler;
use clusteros_init::cluster::membership::{self, Configured, Generator, Reply, Secret, Setup, Stored};
use clusteros_init::cluster::reconciler::{Action, Discovery, Event, Host, Now, OwnRecord};
use clusteros_init::gossip::wire::crypt::{self, Key};
use clusteros_init::gossip::wire::tags;
use clusteros_init::gossip::{Name, node};
use clusteros_init::mesh::peers::{NAT_KEEPALIVE_SECS, Operation};
use clusteros_init::mesh::record::Tags;
use clusteros_init::mesh::{Expelled, Identity, Keyring, Subnet, WgKey, ula};
use clusteros_init::units::unit::Time;

use super::client::Call;
use super::cluster::Cluster;
use super::device::Device;
use super::regression::Regression;
use kit::gossip_world::address;

/// In clusters up to this size, each update of the device is compared with a complete one.
const MAX_FULLY_CHECKED_NODES: usize = 100;

/// The start of the simulation, in seconds since 1970.
pub const START_UNIX_SECS: u64 = 1_800_000_000;

/// The minimum interval between reconcile passes while the membership keeps changing.
pub const TURN_INTERVAL: Duration = Duration::from_millis(100);

/// The port of every gossip.
pub const GOSSIP_PORT: u16 = 7946;

/// The agent of one machine, with its files and its device.
pub struct Agent {
    pub reconciler: Reconciler,
    pub disk: Disk,
    pub device: Device,
    /// The WireGuard key of the identity. Stored, because deriving it takes as long as a handshake.
    pub key: WgKey,
    ula: Ipv6Addr,
    /// Number of moves to another mesh address.
    pub moves: usize,
    pub is_running: bool,
    /// Incremented at each restart of the reconciler. Answers to an earlier run are dropped.
    pub run: u64,
    /// Whether the agent is connected to its gossip.
    pub is_connected: bool,
    /// Whether the agent has written a file that it watches.
    pub files_changed: bool,
    /// Its requests to gossip.
    pub calls: Vec<Call>,
    /// Its response to the last direct request, and its reply to the last command.
    pub response: Option<Vec<u8>>,
    pub reply: Option<Reply>,
    /// The value of `run` when the last command arrived.
    pub commanded_run: Option<u64>,
    /// The number of its membership statements at the last journal entry.
    pub noted: Option<usize>,
    /// If the node is stolen: the node id whose expulsion its agent ignores.
    pub ignores: Option<String>,
    /// Whether a stolen node falsely reports that it keeps the old key for older nodes, so that the others wait for it.
    pub stalls: bool,
}

/// The files of a node, which outlive its agent.
#[derive(Clone)]
pub struct Disk {
    /// The record as it was last stored.
    pub own: OwnRecord,
    /// The keyring file, as gossip and as the mesh represent it.
    pub ring: crypt::Keyring,
    keyring: Keyring,
    seeds: Vec<String>,
    /// The file `last-seen.json`.
    last_seen: Vec<u8>,
    /// The files `membership.json` and `expelled`.
    pub stored: Option<Stored>,
    pub expelled: Expelled,
    /// The key and the join targets in the configuration.
    pub configured: Secret,
    pub join: Vec<String>,
    /// Whether the node is of version 0.1.0a: its record follows gossip's keyring, and it knows no statements.
    pub is_older: bool,
    /// The value of `NODE_EPHEMERAL`.
    pub is_ephemeral: bool,
}

impl Disk {
    /// The disk of a new node whose identity is derived from `seed`.
    pub fn new(name: &Name, seed: [u8; 32], subnet: Subnet, ring: crypt::Keyring) -> Disk {
        let own = OwnRecord {
            identity: Arc::new(Identity::from_seed(&seed)),
            name: name.to_string(),
            subnet,
            attempt: 0,
            port: 51820,
            endpoints: Vec::new(),
            settled: false,
            boot_id: None,
            set_back: 0,
            generation: 0,
            first: None,
            keyring: keyring(&ring),
            expelled: Expelled::default(),
            version: None,
            commit: None,
        };
        let configured = primary(&ring);
        let expelled = Expelled::default();
        let keyring = own.keyring.clone();
        let seeds = Vec::new();
        let join = Vec::new();
        Disk {
            keyring,
            own,
            ring,
            seeds,
            last_seen: Vec::new(),
            stored: None,
            expelled,
            configured,
            join,
            is_older: false,
            is_ephemeral: false,
        }
    }

    /// A copy of this disk in a machine called `name`. Under a different name, the node's address is not settled and it
    /// has no first record.
    pub fn copy(&self, name: &Name) -> Disk {
        let mut copy = self.clone();
        if copy.own.name != name.to_string() {
            copy.own.name = name.to_string();
            copy.own.settled = false;
            copy.own.first = None;
        }
        copy
    }

    /// Takes the keyring that gossip has written.
    pub fn store_ring(&mut self, ring: &crypt::Keyring) {
        self.ring = ring.clone();
        self.keyring = keyring(ring);
    }

    /// Starts a reconciler with these files. As in the program, the record gets a new generation first.
    fn load(&mut self, now: Now, rng: &mut dyn Rng) -> Reconciler {
        self.own.keyring = self.keyring.clone();
        self.own.expelled = self.expelled.clone();
        self.own.renew(now.unix_secs());
        let parsed = self.stored.as_ref().map(|stored| Stored::parse(stored.text().as_bytes()).expect("a valid file"));
        let setup = Setup {
            identity: Arc::clone(&self.own.identity),
            name: self.own.name.clone(),
            port: GOSSIP_PORT,
            stored: parsed.unwrap_or_else(|| Stored::new(primary(&self.ring))),
            configured: vec![self.configured.fingerprint()],
            ephemeral: self.is_ephemeral,
            generator: {
                let mut own = SplitMix64(rng.next());
                Generator::new(move |bytes| own.fill(bytes))
            },
        };
        let discovery = Discovery { join: self.join.clone(), port: GOSSIP_PORT, ..Discovery::default() };
        let mut reconciler = Reconciler::new(now, self.own.clone(), Default::default(), discovery, setup);
        reconciler.handle(now, Event::Membership(membership::Event::Direct(!self.is_older)));
        reconciler.handle(now, Event::Sightings(serde_json::from_slice(&self.last_seen).unwrap_or_default()));
        reconciler
    }
}

impl Agent {
    /// Starts an agent on a machine with an empty device.
    pub fn new(mut disk: Disk, now: Time, rng: &mut dyn Rng) -> Agent {
        let reconciler = disk.load(clocks(now), rng);
        let key = reconciler.local().record.key;
        let ula = ula::address(disk.own.identity.node_id(), disk.own.subnet);
        let mut device = Device::default();
        device.seen.public_key = Some(key);
        Agent {
            reconciler,
            disk,
            device,
            key,
            ula,
            moves: 0,
            is_running: true,
            run: 0,
            is_connected: false,
            files_changed: false,
            calls: Vec::new(),
            response: None,
            reply: None,
            commanded_run: None,
            noted: None,
            ignores: None,
            stalls: false,
        }
    }

    pub fn address(&self) -> Ipv4Addr {
        self.reconciler.local().record.address
    }

    /// The WireGuard port.
    pub fn port(&self) -> u16 {
        self.disk.own.port
    }

    /// The mesh addresses, as other devices list them.
    pub fn networks(&self) -> [(IpAddr, u8); 2] {
        [(self.address().into(), 32), (self.ula.into(), 128)]
    }

    /// The signed record as gossip tags.
    pub fn tags(&self) -> tags::Tags {
        gossip_tags(self.reconciler.tags())
    }

    /// Checks that a full diff finds nothing left to do for the peers that `operations` have just changed. The diff may
    /// have operations for other peers, whose next endpoint is due.
    fn assert_complete(&self, operations: &[Operation], now: Now) {
        let members = self.reconciler.members().map_or(0, <[_]>::len);
        if members > MAX_FULLY_CHECKED_NODES {
            return;
        }
        let mut whole = self.reconciler.peering().clone();
        whole.compare_all_next();
        let known = self.reconciler.observed().expect("the device is open");
        let remaining = whole
            .difference(known, self.reconciler.roster(), NAT_KEEPALIVE_SECS, members < 2, now.whole_seconds().unix())
            .operations;
        let twice = remaining.iter().find(|left| operations.iter().any(|done| done.key() == left.key()));
        assert!(twice.is_none(), "a peer that was just changed needs another operation: {twice:?}");
    }
}

impl Cluster {
    /// Passes an event to the agent `at` if it runs, and performs the actions that follow.
    pub(super) fn handle(&mut self, at: usize, event: Event) {
        // A new reconciler has pending actions before its first event.
        self.drain(at);
        if self.runs(at) {
            self.agents[at].reconciler.handle(clocks(self.world.now), event);
            self.drain(at);
        }
    }

    /// Passes the answer to an action of the reconciler `run`, unless the agent has restarted since.
    pub(super) fn answer(&mut self, at: usize, run: u64, event: Event) {
        if self.agents[at].run == run {
            self.handle(at, event);
        }
    }

    fn drain(&mut self, at: usize) {
        while self.runs(at) {
            let action = self.agents[at].reconciler.next();
            self.record_statements(at);
            let Some(action) = action else { return };
            self.perform(at, action);
        }
    }

    /// Whether the agent `at` runs. A crash at a write ends both the agent and gossip.
    pub(super) fn runs(&mut self, at: usize) -> bool {
        if self.world.hosts[at].has_crashed {
            self.world.hosts[at].has_crashed = false;
            self.kill(at);
        }
        self.agents[at].is_running
    }

    /// Gives a machine that is powered off another configured key, and changes its files as `node-agent init` would.
    pub(super) fn configure(&mut self, at: usize, key: &Secret) -> Configured {
        self.sync_keyring(at);
        let disk = &mut self.agents[at].disk;
        disk.configured = key.clone();
        let verdict = match &disk.stored {
            _ if disk.ring.keys().any(|held| held.bytes() == key.bytes()) => Configured::Older,
            Some(stored) => stored.classify(key, None),
            None => Configured::New,
        };
        if verdict == Configured::New {
            let former = disk.stored.take();
            disk.stored = former.as_ref().map(|former| Stored::arriving(key.clone(), &former.ledger()));
            if self.regression == Some(Regression::CarriesExpulsions) {
                disk.stored = None;
            }
            if former.is_some_and(|stored| stored.contested) {
                disk.expelled = Expelled::default();
            }
            disk.own.settled = false;
            disk.store_ring(&ring_of(key));
            self.world.hosts[at].keyring = None;
        }
        verdict
    }

    /// Reads the keyring and the expelled identities from the disk.
    pub(super) fn read_keys(&mut self, at: usize) -> Event {
        self.sync_keyring(at);
        let disk = &self.agents[at].disk;
        Event::Keys { keyring: Some(disk.keyring.clone()), expelled: Some(disk.expelled.clone()) }
    }

    /// Copies the keyring that the node's gossip has written to the agent's disk.
    pub(super) fn sync_keyring(&mut self, at: usize) {
        let disk = &mut self.agents[at].disk;
        if let Some(ring) = &self.world.hosts[at].keyring
            && ring.keys().ne(disk.ring.keys())
        {
            disk.store_ring(ring);
        }
    }

    /// Ends the agent `at`. Its files, its device and its gossip stay.
    pub(super) fn stop_agent(&mut self, at: usize) {
        let agent = &mut self.agents[at];
        agent.is_running = false;
        agent.is_connected = false;
        agent.run += 1;
        for link in std::mem::take(&mut agent.calls).into_iter().filter_map(|call| call.link) {
            self.hang_up(at, link);
        }
    }

    /// Restarts the agent `at` with the files on its disk.
    pub(super) fn restart_agent(&mut self, at: usize) {
        self.stop_agent(at);
        self.sync_keyring(at);
        let agent = &mut self.agents[at];
        agent.reconciler = agent.disk.load(clocks(self.world.now), &mut self.rng);
        agent.is_running = true;
        agent.noted = None;
        self.record_statements(at);
    }

    /// Connects the agent `at` to its gossip, which then shows the agent's record and sends it the membership.
    pub(super) fn connect(&mut self, at: usize) {
        self.agents[at].is_connected = true;
        self.handle(at, Event::GossipConnected);
        self.world.handle(at, node::Event::Tags(self.agents[at].tags()));
        self.world.hosts[at].news = true;
    }

    /// Performs one action of the agent `at`, and passes its answer to the reconciler.
    fn perform(&mut self, at: usize, action: Action) {
        let now = clocks(self.world.now);
        let agent = &mut self.agents[at];
        match action {
            Action::ReadKeys => {
                let keys = self.read_keys(at);
                self.agents[at].reconciler.handle(now, keys);
            }
            Action::Membership(action) => {
                if let Some(answer) = self.perform_membership(at, action) {
                    self.agents[at].reconciler.handle(now, Event::Membership(answer));
                }
            }
            Action::InspectHost => {
                let own = address(at).ip();
                agent
                    .reconciler
                    .handle(now, Event::Host(Host { addresses: vec![own], routed: Some(own), ..Host::default() }));
            }
            Action::ReadSeeds => agent.reconciler.handle(now, Event::Seeds(agent.disk.seeds.clone())),
            Action::StoreSeeds(seeds) => {
                agent.disk.seeds.clone_from(&seeds);
                agent.reconciler.handle(now, Event::Seeds(seeds));
            }
            Action::ReadK3sTag => agent.reconciler.handle(now, Event::K3sTag(Default::default())),
            Action::StoreRecord(own) => agent.disk.own = *own,
            Action::Announce(tags) => self.world.handle(at, node::Event::Tags(gossip_tags(&tags))),
            Action::Move(moved) => {
                agent.disk.own = *moved;
                agent.moves += 1;
                self.restart_agent(at);
                self.world.handle(at, node::Event::Tags(self.agents[at].tags()));
            }
            Action::Join(targets) => targets.into_iter().for_each(|target| self.join(at, target)),
            Action::Seek(target) => self.seek(at, target),
            Action::LookUp(name) => self.look_up(at, name),
            Action::StoreSightings => {
                agent.disk.last_seen = serde_json::to_vec(agent.reconciler.sightings()).expect("JSON")
            }
            Action::CheckDevice => {
                // The simulated tunnels carry a packet every 25 s, as those of a device in user space do.
                let observed = agent.device.seen.clone();
                agent.reconciler.handle(now, Event::DeviceChecked { observed, userspace: true });
            }
            Action::ReadDevice => agent.reconciler.handle(now, Event::DeviceRead(agent.device.seen.clone())),
            Action::WriteDevice(mut operations) => {
                self.regress_operations(&mut operations);
                let agent = &mut self.agents[at];
                agent.device.apply(&operations);
                agent.reconciler.handle(now, Event::DeviceWritten);
                agent.assert_complete(&operations, now);
            }
            Action::Report { .. } => agent.reconciler.handle(now, Event::Reported),
            // Probes get no answer, so the reconciler tries the endpoints in turn.
            Action::Log(_) | Action::Probe(_) => {}
            Action::FilterGuests(_) | Action::WriteGuests(_) => panic!("node {at}: the simulation has no guests"),
            // These tunnels carry no datagrams, so the timer of the paths never runs here. `nat` simulates the paths.
            Action::SendPathMessage(..) | Action::Forward | Action::Detour(_) | Action::ResolveJoinTargets(_) => {
                panic!("node {at} has no reason for {action:?}")
            }
            Action::SubnetFull => panic!("node {at}: there are more addresses than nodes"),
            // A simulated machine never changes its address, clock or interface while it runs.
            Action::Advertise(_) | Action::WakePeers | Action::ReviveLink => {
                panic!("node {at} has no reason for {action:?}")
            }
        }
    }
}

/// Both clocks of a machine at the time `now` of the simulation.
pub fn clocks(now: Time) -> Now {
    let boot_ms = now.nanos() / 1_000_000;
    Now::from_millis(boot_ms, START_UNIX_SECS * 1000 + boot_ms)
}

/// The key that a gossip with this keyring uses.
pub fn primary(ring: &crypt::Keyring) -> Secret {
    ring.keys().find_map(|key| Secret::new(key.bytes())).expect("a keyring has a key")
}

/// Gossip's keyring with this key alone.
pub fn ring_of(key: &Secret) -> crypt::Keyring {
    crypt::Keyring::new(Key::new(key.bytes()).expect("a key")).expect("a ring")
}

/// Converts the agent's tags to those of gossip.
fn gossip_tags(tags: &Tags) -> tags::Tags {
    tags.iter().map(|(key, value)| (Name::from(key.as_str()), Name::from(value.as_str()))).collect()
}

/// Converts gossip's keyring to that of the mesh.
fn keyring(ring: &crypt::Keyring) -> Keyring {
    Keyring::new(ring.keys().map(Key::bytes))
}
