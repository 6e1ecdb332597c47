//! Models of routers with NAT, and of the WireGuard devices behind them. A packet arrives at once or never, except that
//! a message between agents waits in the queue of a slow uplink.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use clusteros_init::mesh::WgKey;
use clusteros_init::mesh::device_cache::apply_operations;
use clusteros_init::mesh::peers::{Observed, ObservedPeer, Operation};

use crate::agent::{GOSSIP_PORT, START_UNIX_SECS};
use base::UnixTime;

/// The port of every device.
pub const WIREGUARD_PORT: u16 = 51820;
/// The port from which endpoints are probed.
const PROBE_PORT: u16 = 40000;
/// Every router forgets an idle mapping after this time. Only outbound packets refresh it.
const MAPPING_MS: u64 = 30_000;
/// WireGuard's Rekey-Timeout, Rekey-After-Time and Reject-After-Time, and the time without an answer after which it
/// starts a new handshake.
const RETRY_MS: u64 = 5_000;
const REKEY_MS: u64 = 120_000;
const REJECT_MS: u64 = 180_000;
const SILENCE_MS: u64 = 15_000;
/// The bytes of Ethernet, IP and UDP, and those of a handshake and of an empty data packet.
const FRAME_BYTES: usize = 42;
const HANDSHAKE_BYTES: usize = 148;
const DATA_BYTES: usize = 32;

/// How a router translates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nat {
    /// A socket has one public port for all destinations: its own, if that is free.
    KeepsPorts,
    /// Each destination gets another port.
    RandomPorts,
    /// The address of its one host is replaced, and all packets pass.
    OneToOne,
}

pub struct Router {
    pub nat: Nat,
    pub public: IpAddr,
    /// For each inner socket and destination: the public port, and when it was last used.
    pub mappings: BTreeMap<(SocketAddr, SocketAddr), (u16, u64)>,
    pub uplink: Uplink,
}

/// The line from a router to the internet.
#[derive(Clone, Copy, Default)]
pub struct Uplink {
    /// `None` for a line without a limit.
    pub bytes_per_ms: Option<f64>,
    /// A packet is dropped if it would wait longer.
    pub queue_ms: f64,
    /// Whether all packets are lost, in both directions.
    pub is_down: bool,
    /// The bytes that the home has tried to send.
    pub offered_bytes: usize,
    /// When the queue is empty.
    idle_at_ms: f64,
}

impl Uplink {
    /// Queues a packet, and returns its delay; `None` if it is dropped.
    pub fn send(&mut self, now_ms: u64, bytes: usize) -> Option<u64> {
        self.offered_bytes += bytes;
        if self.is_down {
            return None;
        }
        let Some(rate) = self.bytes_per_ms else { return Some(0) };

        let delay_ms = (self.idle_at_ms - now_ms as f64).max(0.0) + bytes as f64 / rate;
        if delay_ms > self.queue_ms {
            return None;
        }
        self.idle_at_ms = now_ms as f64 + delay_ms;
        Some(delay_ms as u64)
    }
}

/// A machine and its WireGuard device.
pub struct Host {
    pub router: Option<usize>,
    pub address: IpAddr,
    /// The address of a second interface. Its /24 is a network without a router or a firewall.
    pub card: Option<Ipv4Addr>,
    pub mesh: Ipv4Addr,
    pub is_on: bool,
    /// Whether its kernel forwards between peers, and whether its firewall then drops the packets.
    pub forwards: bool,
    pub drops_forwarded: bool,
    pub device: Observed,
    pub tunnels: BTreeMap<WgKey, Tunnel>,
    pub sent_bytes: usize,
}

/// The timers of one peer of a device.
#[derive(Clone, Copy, Default)]
pub struct Tunnel {
    /// The number of the session, and when it began.
    session: Option<(u64, u64)>,
    initiated_ms: Option<u64>,
    sent_ms: Option<u64>,
    /// Since when data has been sent without arriving.
    lost_ms: Option<u64>,
}

#[derive(Default)]
pub struct Network {
    pub now_ms: u64,
    pub hosts: Vec<Host>,
    pub routers: Vec<Router>,
    /// Pairs of hosts between which a firewall drops UDP.
    pub blocked: Vec<[usize; 2]>,
    /// The same in one direction, from the first host to the second.
    pub blocked_one_way: Vec<[usize; 2]>,
    /// The time that the packets since the start of the last [`Network::send`] have spent in queues.
    pub delay_ms: u64,
    /// The source of port and session numbers.
    counter: u64,
}

impl Network {
    /// Changes the device of a host. A new keepalive makes it send at once.
    pub fn apply(&mut self, at: usize, operations: &[Operation]) {
        let host = &mut self.hosts[at];
        apply_operations(&mut host.device, operations);
        for operation in operations {
            match operation {
                Operation::Remove(key) => drop(host.tunnels.remove(key)),
                // When keepalives are turned on again, the first one is due at once.
                Operation::Update { key, keepalive: Some(0), .. } => {
                    host.tunnels.entry(*key).or_default().sent_ms = None
                }
                Operation::Add(_) | Operation::Update { .. } => {}
            }
        }
    }

    /// Sends the keepalives that are due.
    pub fn keep_alive(&mut self, at: usize) {
        let host = &self.hosts[at];
        let is_due = |peer: &&ObservedPeer| {
            let sent_ms = host.tunnels.get(&peer.key).and_then(|tunnel| tunnel.sent_ms);
            peer.keepalive != 0 && sent_ms.is_none_or(|ms| self.now_ms >= ms + u64::from(peer.keepalive) * 1000)
        };
        for key in host.device.peers.iter().filter(is_due).map(|peer| peer.key).collect::<Vec<_>>() {
            self.through_tunnel(at, key, 0);
        }
    }

    /// Sends an IP packet of this length to a mesh address. Returns the host that it reaches.
    pub fn send(&mut self, from: usize, to: Ipv4Addr, bytes: usize) -> Option<usize> {
        let source = self.hosts[from].mesh;
        self.delay_ms = 0;
        let next = self.hop(from, source, to, bytes)?;
        let relay = &self.hosts[next];
        if relay.mesh == to {
            return Some(next);
        }
        if !relay.forwards || relay.drops_forwarded {
            return None;
        }
        self.hop(next, source, to, bytes).filter(|last| self.hosts[*last].mesh == to)
    }

    /// Sends a handshake from another socket than the device's. Returns whether the peer has answered.
    pub fn probe(&mut self, from: usize, key: WgKey, endpoint: SocketAddr) -> bool {
        self.exchange(from, PROBE_PORT, key, endpoint).is_some()
    }

    /// Whether a datagram to `address` reaches the host `to` outside of the tunnels.
    pub fn delivers(&mut self, from: usize, to: usize, address: IpAddr) -> bool {
        self.datagram(from, GOSSIP_PORT, (address, GOSSIP_PORT).into(), 0).is_some_and(|(host, _)| host == to)
    }

    /// Whether two hosts have a network in common.
    pub fn share_lan(&self, one: usize, other: usize) -> bool {
        self.hosts[one].router == self.hosts[other].router
            || self.hosts[other].card.is_some_and(|card| self.card_towards(one, card.into()).is_some())
    }

    /// The second address of a host, if `to` is in its network.
    fn card_towards(&self, from: usize, to: IpAddr) -> Option<Ipv4Addr> {
        let card = self.hosts[from].card?;
        let IpAddr::V4(to) = to else { return None };
        let is_in_same_24 = to.octets()[..3] == card.octets()[..3];
        is_in_same_24.then_some(card)
    }

    /// The key of the peer to which a host sends the packets for a mesh address.
    pub fn route(&self, at: usize, to: Ipv4Addr) -> Option<WgKey> {
        let mut peers = self.hosts[at].device.peers.iter();
        peers.find(|peer| peer.allowed.contains(&(to.into(), 32))).map(|peer| peer.key)
    }

    /// Sends a packet through one tunnel. The receiver drops it unless the sender has the source address there.
    fn hop(&mut self, from: usize, source: Ipv4Addr, to: Ipv4Addr, bytes: usize) -> Option<usize> {
        let next = self.through_tunnel(from, self.route(from, to)?, bytes)?;
        (self.route(next, source) == self.hosts[from].device.public_key).then_some(next)
    }

    /// Sends a packet to the peer with this key, after a handshake if one is due. Returns the host that accepts it.
    fn through_tunnel(&mut self, from: usize, key: WgKey, bytes: usize) -> Option<usize> {
        let now_ms = self.now_ms;
        let own = self.hosts[from].device.public_key?;
        let endpoint = self.peer(from, key)?.endpoint?;
        let tunnel = self.hosts[from].tunnels.entry(key).or_default();
        let is_old = tunnel.session.is_none_or(|(_, began_ms)| now_ms >= began_ms + REKEY_MS);
        let is_silent = tunnel.lost_ms.is_some_and(|lost_ms| now_ms >= lost_ms + SILENCE_MS);
        let may_initiate = tunnel.initiated_ms.is_none_or(|initiated_ms| now_ms >= initiated_ms + RETRY_MS);
        if (is_old || is_silent) && may_initiate {
            tunnel.initiated_ms = Some(now_ms);
            self.shake_hands(from, key, endpoint);
        }

        let tunnel = self.hosts[from].tunnels.entry(key).or_default();
        let session = tunnel.session.filter(|(_, began_ms)| now_ms < began_ms + REJECT_MS)?;
        tunnel.sent_ms = Some(now_ms);
        tunnel.lost_ms.get_or_insert(now_ms);
        self.peer(from, key)?.tx += 1;
        let (to, source) = self.datagram(from, WIREGUARD_PORT, endpoint, DATA_BYTES + bytes.next_multiple_of(16))?;
        if self.hosts[to].tunnels.get(&own)?.session != Some(session) {
            return None;
        }

        let peer = self.peer(to, own)?;
        peer.endpoint = Some(source);
        peer.rx += 1;
        self.hosts[from].tunnels.entry(key).or_default().lost_ms = None;
        Some(to)
    }

    fn shake_hands(&mut self, from: usize, key: WgKey, endpoint: SocketAddr) -> Option<()> {
        let to = self.exchange(from, WIREGUARD_PORT, key, endpoint)?;
        self.counter += 1;
        for (at, other) in [(from, to), (to, from)] {
            let key = self.hosts[other].device.public_key?;
            self.peer(at, key)?.handshake = Some(UnixTime::from_secs(START_UNIX_SECS + self.now_ms / 1000));
            let tunnel = self.hosts[at].tunnels.entry(key).or_default();
            tunnel.session = Some((self.counter, self.now_ms));
            tunnel.lost_ms = None;
        }
        Some(())
    }

    /// Sends an initiation, and the response to it. The responder takes the source as the peer's endpoint.
    fn exchange(&mut self, from: usize, port: u16, key: WgKey, endpoint: SocketAddr) -> Option<usize> {
        let (to, source) = self.datagram(from, port, endpoint, HANDSHAKE_BYTES)?;
        if self.hosts[to].device.public_key != Some(key) {
            return None;
        }

        self.peer(to, self.hosts[from].device.public_key?)?.endpoint = Some(source);
        self.datagram(to, WIREGUARD_PORT, source, HANDSHAKE_BYTES)?;
        Some(to)
    }

    fn peer(&mut self, at: usize, key: WgKey) -> Option<&mut ObservedPeer> {
        self.hosts[at].device.peers.iter_mut().find(|peer| peer.key == key)
    }

    /// Sends a UDP datagram. Returns the host that gets it, and the source address that it has there.
    fn datagram(&mut self, from: usize, port: u16, to: SocketAddr, bytes: usize) -> Option<(usize, SocketAddr)> {
        self.hosts[from].sent_bytes += FRAME_BYTES + bytes;
        if let Some(card) = self.card_towards(from, to.ip()) {
            let host =
                self.hosts.iter().position(|host| host.is_on && host.card.is_some_and(|card| to.ip() == card))?;
            return Some((host, (card, port).into()));
        }

        let home = self.hosts[from].router;
        let inner = SocketAddr::new(self.hosts[from].address, port);
        let find =
            |hosts: &[Host], router, address| hosts.iter().position(|at| (at.router, at.address) == (router, address));
        let (host, source) = match find(&self.hosts, home, to.ip()) {
            Some(neighbour) => (neighbour, inner),
            None => {
                let mut source = inner;
                if let Some(router) = home {
                    source = self.translate(router, inner, to);
                    self.delay_ms += self.routers[router].uplink.send(self.now_ms, FRAME_BYTES + bytes)?;
                }
                // No router sends a packet from inside back inside.
                match self.routers.iter().position(|router| router.public == to.ip()).filter(|at| Some(*at) != home) {
                    Some(at) if self.routers[at].uplink.is_down => return None,
                    Some(at) if self.routers[at].nat == Nat::OneToOne => {
                        (self.hosts.iter().position(|host| host.router == Some(at))?, source)
                    }
                    Some(at) => {
                        // The router lets the datagram in only through a live mapping to its source.
                        let is_open =
                            |(port, used_ms): (u16, u64)| port == to.port() && self.now_ms < used_ms + MAPPING_MS;
                        let mut mappings = self.routers[at].mappings.iter();
                        let ((inner, _), _) =
                            mappings.find(|((_, remote), open)| *remote == source && is_open(**open))?;
                        (find(&self.hosts, Some(at), inner.ip())?, source)
                    }
                    None => (find(&self.hosts, None, to.ip())?, source),
                }
            }
        };

        let is_blocked = self.blocked.iter().any(|pair| pair.contains(&from) && pair.contains(&host))
            || self.blocked_one_way.contains(&[from, host]);
        (self.hosts[host].is_on && !is_blocked).then_some((host, source))
    }

    /// The public source of an outbound datagram.
    fn translate(&mut self, router: usize, inner: SocketAddr, to: SocketAddr) -> SocketAddr {
        let router = &mut self.routers[router];
        let now_ms = self.now_ms;
        router.mappings.retain(|_, (_, used_ms)| now_ms < *used_ms + MAPPING_MS);
        self.counter += 1;
        let unused = 1024 + (self.counter % 30_000) as u16;
        let mut ports = router.mappings.iter().map(|((socket, _), (port, _))| (*socket, *port));
        let port = match router.nat {
            Nat::OneToOne => inner.port(),
            Nat::RandomPorts => router.mappings.get(&(inner, to)).map_or(unused, |(port, _)| *port),
            Nat::KeepsPorts => match ports.clone().find(|(socket, _)| *socket == inner) {
                Some((_, port)) => port,
                None if ports.any(|(_, port)| port == inner.port()) => unused,
                None => inner.port(),
            },
        };
        router.mappings.insert((inner, to), (port, now_ms));
        SocketAddr::new(router.public, port)
    }
}
