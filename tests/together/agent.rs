//! The shell of a simulated `node-agent start`: performs the actions of its [`Reconciler`] on a simulated disk, device
//! and gossip.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use clusteros_init::cluster::Reconciler;
use clusteros_init::cluster::reconciler::{Action, Discovery, Event, Host, Now, OwnRecord};
use clusteros_init::gossip::wire::crypt::{self, Key};
use clusteros_init::gossip::wire::tags;
use clusteros_init::gossip::{Name, node};
use clusteros_init::mesh::peers::{OFTEN, Operation};
use clusteros_init::mesh::record::Tags;
use clusteros_init::mesh::{Expelled, Identity, Keyring, Subnet, WgKey, ula};
use clusteros_init::unit::Time;

use super::device::Device;
use super::village::Village;
use super::world::address;

/// In clusters up to this size, each update of the device is compared with a complete one.
const SMALL: usize = 100;

/// The start of the simulation, in seconds since 1970.
pub const EPOCH: u64 = 1_800_000_000;

/// Minimum interval between turns while the membership keeps changing.
pub const TURN: Duration = Duration::from_millis(100);

/// The port of every gossip.
const GOSSIP_PORT: u16 = 7946;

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
            run: None,
            set_back: 0,
            generation: 0,
            first: None,
            keyring: keyring(&ring),
            expelled: Expelled::default(),
        };
        Disk { keyring: own.keyring.clone(), own, ring, seeds: Vec::new() }
    }

    /// A copy of this disk in a machine called `name`. Under another name the node is neither settled nor has a first
    /// record.
    pub fn copy(&self, name: &Name) -> Disk {
        let mut copy = self.clone();
        if copy.own.name != name.to_string() {
            (copy.own.name, copy.own.settled, copy.own.first) = (name.to_string(), false, None);
        }
        copy
    }

    /// Takes the keyring that gossip has written.
    pub fn store_ring(&mut self, ring: &crypt::Keyring) {
        (self.ring, self.keyring) = (ring.clone(), keyring(ring));
    }

    /// Starts a reconciler with these files. As in the program, the record gets a new generation first.
    fn load(&mut self, now: Now) -> Reconciler {
        self.own.keyring = self.keyring.clone();
        self.own.renew(now.unix_secs());
        reconciler(self.own.clone(), now)
    }
}

impl Agent {
    /// Starts an agent on a machine with an empty device.
    pub fn new(mut disk: Disk, now: Time) -> Agent {
        let reconciler = disk.load(clocks(now));
        let key = reconciler.local().record.key;
        let ula = ula::address(disk.own.identity.node_id(), disk.own.subnet);
        let mut device = Device::default();
        device.seen.public_key = Some(key);
        Agent { reconciler, disk, device, key, ula, moves: 0 }
    }

    /// Restarts the agent. Its files and its device stay.
    pub fn restart(&mut self, now: Time) {
        self.reconciler = self.disk.load(clocks(now));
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

    /// The keyring as the mesh represents it.
    pub fn keyring(&self) -> &Keyring {
        &self.reconciler.own().keyring
    }

    /// Checks that a comparison of all peers finds nothing to do for those that `operations` have just changed. For
    /// other peers another endpoint may be due.
    fn assert_complete(&self, operations: &[Operation], now: Now) {
        let members = self.reconciler.members().map_or(0, <[_]>::len);
        if members > SMALL {
            return;
        }
        let mut whole = self.reconciler.peering().clone();
        whole.widen();
        let known = self.reconciler.observed().expect("the device is open");
        let again = whole.difference(known, self.reconciler.roster(), OFTEN, members < 2, now.unix_secs()).operations;
        let twice = again.iter().find(|again| operations.iter().any(|done| done.key() == again.key()));
        assert!(twice.is_none(), "what was done need not be done again: {twice:?}");
    }
}

impl Village {
    /// Passes an event to the agent `at`, and performs the actions that follow.
    pub(super) fn handle(&mut self, at: usize, event: Event) {
        // A new reconciler has its first turn before its first event.
        self.drain(at);
        self.agents[at].reconciler.handle(clocks(self.world.now), event);
        self.drain(at);
    }

    fn drain(&mut self, at: usize) {
        while let Some(action) = self.agents[at].reconciler.next() {
            self.perform(at, action);
        }
    }

    /// Performs one action of the agent `at`, and passes its answer to the reconciler.
    fn perform(&mut self, at: usize, action: Action) {
        let (now, agent) = (clocks(self.world.now), &mut self.agents[at]);
        match action {
            Action::ReadKeys => {
                let keyring = Some(agent.disk.keyring.clone());
                agent.reconciler.handle(now, Event::Keys { keyring, expelled: None });
            }
            Action::InspectHost => {
                let own = address(at).ip();
                agent
                    .reconciler
                    .handle(now, Event::Host(Host { addresses: vec![own], routed: Some(own), has_etcd: false }));
            }
            Action::ReadSeeds => agent.reconciler.handle(now, Event::Seeds(agent.disk.seeds.clone())),
            Action::StoreSeeds(seeds) => {
                agent.disk.seeds.clone_from(&seeds);
                agent.reconciler.handle(now, Event::Seeds(seeds));
            }
            Action::ReadK3sTag => agent.reconciler.handle(now, Event::K3sTag(None)),
            Action::StoreRecord(own) => agent.disk.own = *own,
            Action::Announce(tags) => self.world.handle(at, node::Event::Tags(gossip_tags(&tags))),
            Action::Move(moved) => {
                (agent.disk.own, agent.moves) = (*moved, agent.moves + 1);
                agent.reconciler = reconciler(agent.disk.own.clone(), now);
                self.introduce(at);
            }
            Action::Join(targets) => targets.iter().for_each(|target| self.ask(at, target)),
            Action::Seek(target) => self.ask(at, &target),
            Action::CheckDevice => {
                // The simulated tunnels carry a packet every 25 s, as those of a device in user space do.
                let observed = agent.device.seen.clone();
                agent.reconciler.handle(now, Event::DeviceChecked { observed, userspace: true });
            }
            Action::ReadDevice => agent.reconciler.handle(now, Event::DeviceRead(agent.device.seen.clone())),
            Action::WriteDevice(operations) => {
                agent.device.apply(&operations);
                agent.reconciler.handle(now, Event::DeviceWritten);
                agent.assert_complete(&operations, now);
            }
            Action::Report { .. } => agent.reconciler.handle(now, Event::Reported),
            // Probes get no answer, so the reconciler tries the endpoints in turn.
            Action::Log(_) | Action::Probe(_) => {}
            Action::SubnetFull => panic!("node {at}: there are more addresses than nodes"),
            // A simulated machine keeps its address, its clock and its link while it runs, and no node is expelled.
            Action::Advertise(_) | Action::WakePeers | Action::ReviveLink | Action::FetchExpelled(_) => {
                panic!("node {at} has no reason for {action:?}")
            }
        }
    }

    /// Has gossip show the record of an agent that has just started, and send it the membership.
    pub(super) fn introduce(&mut self, at: usize) {
        self.world.handle(at, node::Event::Tags(self.agents[at].tags()));
        self.world.hosts[at].news = true;
    }
}

/// Both clocks of a machine at the time `now` of the simulation.
pub fn clocks(now: Time) -> Now {
    let boot_ms = now.nanos() / 1_000_000;
    Now { boot_ms, unix_ms: EPOCH * 1000 + boot_ms }
}

/// A reconciler without configured join targets. It is connected: a simulated gossip runs whenever its agent does.
fn reconciler(own: OwnRecord, now: Now) -> Reconciler {
    let mut reconciler = Reconciler::new(now, own, None, Discovery { port: GOSSIP_PORT, ..Discovery::default() });
    reconciler.handle(now, Event::GossipConnected);
    reconciler
}

/// Converts the agent's tags to those of gossip.
fn gossip_tags(tags: &Tags) -> tags::Tags {
    tags.iter().map(|(key, value)| (Name::from(key.as_str()), Name::from(value.as_str()))).collect()
}

/// Converts gossip's keyring to that of the mesh.
fn keyring(ring: &crypt::Keyring) -> Keyring {
    Keyring::new(ring.keys().map(Key::bytes))
}
