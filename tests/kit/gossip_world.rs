//! A simulated network with its own clock. It delivers datagrams, connections and name lookups to nodes, which can
//! start, stop and fail.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use base::rng::{Rng, SplitMix64};
use gossip::Name;
use gossip::node::{Action, ConnectionId, Event, Network, Node, NodeConfig};
use gossip::rpc::{Line, Secret};
use gossip::serf::{self, Config, SnapshotState, Status};
use gossip::swim::LAN;
use gossip::wire::crypt::{Key, Keyring};
use gossip::wire::message::Addr;
use gossip::wire::tags::Tags;
use units::unit::Time;

/// One end of a connection: the number of the host, and the connection on it.
type End = (usize, ConnectionId);

/// An event that is still on its way to a node.
enum Delivery {
    Datagram { from: SocketAddr, to: SocketAddr, bytes: Vec<u8> },
    Connect { from: End, to: SocketAddr },
    Connected { end: End },
    Bytes { end: End, bytes: Vec<u8> },
    Closed { end: End, why: Option<String> },
    PortUnreachable { node: usize, to: SocketAddr },
    Found { node: usize, lookup: u64, found: Result<Vec<SocketAddr>, String> },
}

/// A host, its node, and a record of what the node did.
pub struct Host {
    pub node: Option<Node>,
    rng: SplitMix64,
    pub log: Vec<String>,
    pub sent: usize,
    /// Number of bytes sent, in datagrams and streams.
    pub sent_bytes: u64,
    /// Whether the node exited with success; `None` if it has not asked to exit.
    pub exit: Option<bool>,
    /// Whether the members or the keyring have changed since the last time this was read.
    pub news: bool,
    /// The keyring file, once the node has written it.
    pub keyring: Option<Keyring>,
    /// Whether every write to its disk fails.
    pub disk_full: bool,
    /// The number of crash points that the host passes before it crashes. Each write has two: before and after the file
    /// is replaced.
    pub crash_in: Option<usize>,
    /// Whether the host has crashed at a crash point.
    pub has_crashed: bool,
    /// Its side of a network partition. Hosts on different sides cannot reach each other.
    pub side: usize,
    /// Whether the host is in the home network, which is behind the simulation's only router with NAT.
    pub is_at_home: bool,
    /// Whether a host at home has connected to this host since its start. Only then does it have a tunnel into the home
    /// network.
    has_tunnel_home: bool,
    /// The time of its next scheduled tick, as entered in `ticks`.
    due: Option<Time>,
    /// Its connections with their other ends.
    connections: BTreeMap<ConnectionId, End>,
}

impl Host {
    /// Passes the two crash points around a write. Returns whether the file was replaced.
    pub fn try_write(&mut self) -> bool {
        let crashes_before = self.crash_in == Some(0);
        let crashes_after = self.crash_in == Some(1);
        if crashes_before || crashes_after {
            self.has_crashed = true;
            self.crash_in = None;
        } else if let Some(points) = &mut self.crash_in {
            *points -= 2;
        }

        !self.disk_full && !crashes_before
    }
}

pub struct World {
    pub now: Time,
    pub hosts: Vec<Host>,
    rng: SplitMix64,
    /// Percentage of datagrams that are lost.
    pub loss: usize,
    /// The host of each DNS name.
    pub dns: BTreeMap<String, usize>,
    /// The datagrams that were sent, each with its sender; `None` unless a test reads them.
    pub tap: Option<Vec<(usize, Vec<u8>)>>,
    deliveries: BTreeMap<(Time, u64), Delivery>,
    /// The number of deliveries so far. It orders deliveries with the same time.
    count: u64,
    /// The next deadline of each host.
    ticks: BTreeSet<(Time, usize)>,
    /// The bytes that each client has received.
    pub client_received: BTreeMap<End, Vec<u8>>,
}

/// The address of a host.
pub fn address(at: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, (at >> 8) as u8, at as u8], 7946))
}

/// The configuration of a node; `change` can modify it.
pub fn setup(at: usize, change: impl FnOnce(&mut NodeConfig)) -> NodeConfig {
    let mut config = NodeConfig {
        serf: Config::new(name(at), Addr::from(address(at).ip()), 7946),
        profile: LAN,
        keyring: None,
        compress: true,
        secret: Secret::default(),
        join: Vec::new(),
        seeds: Vec::new(),
        keep_joining: true,
        port: 7946,
        validate_names: false,
        retry_interval: Duration::from_secs(30),
        retry_max: 0,
        replay: false,
        broadcast_timeout: Duration::from_secs(5),
        runtime: Vec::new(),
        event_handlers: Tags::new(),
    };
    change(&mut config);
    config
}

/// The broadcast address of a host's network, which has 256 addresses.
fn broadcast(at: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, (at >> 8) as u8, 255], 7946))
}

/// The number of the host with this address.
fn host_of(target: SocketAddr) -> Option<usize> {
    let std::net::IpAddr::V4(ip) = target.ip() else { return None };
    let [10, 0, high, low] = ip.octets() else { return None };
    Some(usize::from(high) << 8 | usize::from(low))
}

pub fn name(at: usize) -> Name {
    Name::from(format!("n{at}").as_str())
}

pub fn keyring(byte: u8) -> Keyring {
    Keyring::new(Key::new(&[byte; 32]).expect("a key")).expect("a ring")
}

impl World {
    pub fn new(seed: u64) -> World {
        World {
            now: Time::ZERO + Duration::from_secs(1),
            hosts: Vec::new(),
            rng: SplitMix64(seed),
            loss: 0,
            dns: BTreeMap::new(),
            tap: None,
            deliveries: BTreeMap::new(),
            count: 0,
            ticks: BTreeSet::new(),
            client_received: BTreeMap::new(),
        }
    }

    /// Starts a node on a new host. Returns its number.
    pub fn start(&mut self, change: impl FnOnce(&mut NodeConfig)) -> usize {
        let at = self.hosts.len();
        let rng = SplitMix64(self.rng.next());
        self.hosts.push(Host {
            node: None,
            rng,
            log: Vec::new(),
            sent: 0,
            sent_bytes: 0,
            exit: None,
            news: false,
            keyring: None,
            disk_full: false,
            crash_in: None,
            has_crashed: false,
            side: 0,
            is_at_home: false,
            has_tunnel_home: false,
            due: None,
            connections: BTreeMap::new(),
        });

        self.restart(at, change);
        at
    }

    /// Restarts the node on an existing host, with its keyring file.
    pub fn restart(&mut self, at: usize, change: impl FnOnce(&mut NodeConfig)) {
        let host = &mut self.hosts[at];
        let mut config = setup(at, change);
        config.keyring = host.keyring.clone().or(config.keyring);
        let node = Node::new(config, SnapshotState::default(), self.now, &mut host.rng);
        host.node = Some(node.expect("a node"));
        host.exit = None;
        self.drain(at);
    }

    /// Stops a node without a leave, as in a crash.
    pub fn kill(&mut self, at: usize) {
        self.hosts[at].node = None;
        self.hosts[at].has_tunnel_home = false;
        self.schedule_tick(at);
        for (_, other) in std::mem::take(&mut self.hosts[at].connections) {
            self.hosts[other.0].connections.remove(&other.1);
            self.send(Delivery::Closed { end: other, why: Some("connection reset by peer".to_owned()) });
        }
    }

    /// Moves a host to a side of the partition, and breaks its connections to the other sides.
    pub fn move_to_side(&mut self, at: usize, side: usize) {
        self.hosts[at].side = side;
        let is_cut_off = |other: &End| self.hosts[other.0].side != side;
        let crossing: Vec<_> = self.hosts[at]
            .connections
            .iter()
            .filter(|(_, other)| is_cut_off(other))
            .map(|(conn_id, other)| (*conn_id, *other))
            .collect();
        for (conn_id, other) in crossing {
            self.hosts[at].connections.remove(&conn_id);
            self.hosts[other.0].connections.remove(&other.1);
            for end in [(at, conn_id), other] {
                self.send(Delivery::Closed { end, why: Some("no route to host".to_owned()) });
            }
        }
    }

    /// Schedules the delivery of an event after a delay.
    fn send(&mut self, delivery: Delivery) {
        // Datagrams have random delays and may overtake each other. Events of connections have a fixed delay and stay
        // in order.
        let delay = if matches!(delivery, Delivery::Datagram { .. }) { 200 + self.rng.below(800) as u64 } else { 600 };
        let delay = Duration::from_micros(delay);
        self.count += 1;
        self.deliveries.insert((self.now + delay, self.count), delivery);
    }

    /// Passes an event to a node, and performs its actions.
    pub fn handle(&mut self, at: usize, event: Event<'_>) {
        let host = &mut self.hosts[at];
        let Some(node) = &mut host.node else { return };
        node.handle(self.now, event, &mut host.rng);
        self.drain(at);
    }

    /// Performs the actions that a node has requested.
    fn drain(&mut self, at: usize) {
        let mut lines = VecDeque::new();
        loop {
            let host = &mut self.hosts[at];
            let Some(node) = &mut host.node else { return };
            match node.next() {
                None => break,
                Some(Action::Send { to, bytes }) => {
                    host.sent += 1;
                    host.sent_bytes += bytes.len() as u64;
                    if let Some(tap) = &mut self.tap {
                        tap.push((at, bytes.clone()));
                    }
                    if self.rng.below(100) >= self.loss {
                        self.send(Delivery::Datagram { from: address(at), to, bytes });
                    }
                }
                Some(Action::Connect { conn_id, to }) => self.send(Delivery::Connect { from: (at, conn_id), to }),
                Some(Action::Close(conn_id)) => self.close((at, conn_id)),
                Some(Action::Networks) => {
                    let networks = [Network { own: address(at).ip(), length: 24, all: broadcast(at) }];
                    node.handle(self.now, Event::Networks(&networks), &mut host.rng);
                }
                Some(Action::Resolve { lookup, host, port }) => {
                    let ip = match self.dns.get(&host) {
                        Some(target) => Ok(address(*target).ip()),
                        None => host.parse(),
                    };
                    let found = ip.map(|ip| vec![SocketAddr::new(ip, port)]);
                    let found = found.map_err(|_| format!("lookup {host}: no such host"));
                    self.send(Delivery::Found { node: at, lookup, found });
                }
                Some(Action::Log(level, text)) => {
                    let text = format!("[{level}] {text}");
                    host.log.push(text.clone());
                    lines.push_back(Line { level, text: text.into() });
                }
                Some(Action::Exit { success }) => host.exit = Some(success),
                Some(Action::Keyring { key, keys }) => {
                    let mut keys = keys.iter().map(|key| Key::from_base64(key).expect("a key"));
                    let mut ring = Keyring::new(keys.next().expect("a primary key")).expect("a ring");
                    keys.for_each(|key| assert_eq!(ring.install(key), Ok(true)));

                    let is_written = host.try_write();
                    if is_written {
                        host.keyring = Some(ring);
                        host.news = true;
                    }
                    if host.has_crashed {
                        return self.kill(at);
                    }
                    let Some(node) = host.node.as_mut() else { return self.kill(at) };
                    let why = (!is_written).then(|| "no space left on device".to_owned());
                    node.handle(self.now, Event::KeysSaved { key, why }, &mut host.rng);
                }
                Some(Action::RunHandlers(event)) => host.news |= matches!(event, serf::Event::Members { .. }),
                Some(Action::Tags(_)) => {
                    node.handle(self.now, Event::TagsSaved { why: None }, &mut host.rng);
                }
                Some(Action::Snapshot(_)) => {}
            }

            if let Some(line) = lines.pop_front() {
                let host = &mut self.hosts[at];
                if let Some(node) = &mut host.node {
                    node.handle(self.now, Event::Logged(line), &mut host.rng);
                }
            }
        }

        self.write(at);
        self.schedule_tick(at);
    }

    /// Updates the time at which a node must be called.
    fn schedule_tick(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        let due = host.node.as_ref().and_then(Node::deadline);
        if let Some(before) = host.due {
            self.ticks.remove(&(before, at));
        }
        host.due = due;
        if let Some(due) = due {
            self.ticks.insert((due, at));
        }
    }

    /// Sends the bytes that a node has written to its connections, and closes the finished ones.
    fn write(&mut self, at: usize) {
        let ends: Vec<_> = self.hosts[at].connections.iter().map(|(conn_id, other)| (*conn_id, *other)).collect();
        for (conn_id, other) in ends {
            let host = &mut self.hosts[at];
            let Some(node) = &mut host.node else { return };
            let bytes = node.output(conn_id).to_vec();
            node.wrote(conn_id, bytes.len());
            host.sent_bytes += bytes.len() as u64;
            let is_finished = node.is_finished(conn_id);

            if !bytes.is_empty() {
                self.send(Delivery::Bytes { end: other, bytes });
            }
            if is_finished {
                self.close((at, conn_id));
                self.handle(at, Event::Disconnected { conn_id, why: None, refused: false });
            }
        }

        let clients: Vec<_> = self.client_received.keys().filter(|end| end.0 == at).copied().collect();
        for end in clients {
            let Some(node) = &mut self.hosts[at].node else { return };
            while !node.output(end.1).is_empty() {
                let bytes = node.output(end.1).to_vec();
                node.wrote(end.1, bytes.len());
                self.client_received.entry(end).or_default().extend(bytes);
            }
        }
    }

    /// Closes a connection, and informs the other end.
    fn close(&mut self, end: End) {
        if let Some(other) = self.hosts[end.0].connections.remove(&end.1) {
            self.hosts[other.0].connections.remove(&other.1);
            self.send(Delivery::Closed { end: other, why: None });
        }
    }

    /// The running node at the address `target`, if `side` can reach it.
    fn running_node_at(&self, target: SocketAddr, side: usize) -> Option<usize> {
        self.host_at(target, side).filter(|at| self.hosts[*at].node.is_some())
    }

    /// The host at the address `target`, if `side` can reach it. A host without a running node refuses packets.
    fn host_at(&self, target: SocketAddr, side: usize) -> Option<usize> {
        let at = host_of(target)?;
        (self.hosts.get(at)?.side == side && target.port() == 7946).then_some(at)
    }

    /// Whether the NAT router of the home network drops what `from` sends to `to`.
    pub fn nat_drops(&self, from: SocketAddr, to: SocketAddr) -> bool {
        let [from, to] = [from, to].map(|address| self.hosts.get(host_of(address)?));
        let (Some(from), Some(to)) = (from, to) else { return false };
        to.is_at_home && !from.is_at_home && !from.has_tunnel_home
    }

    /// Lets the node at `to` accept a connection of the host `from`. Returns its end of the connection.
    fn accept(&mut self, from: usize, to: SocketAddr) -> Option<End> {
        let at = self.running_node_at(to, self.hosts[from].side)?;
        let conn_id = self.hosts[at].node.as_mut()?.accept(self.now, address(from))?;
        Some((at, conn_id))
    }

    /// Delivers an event that has arrived.
    fn deliver(&mut self, delivery: Delivery) {
        match delivery {
            Delivery::Datagram { from, to, .. } if self.nat_drops(from, to) => {}
            Delivery::Connect { from, to } if self.nat_drops(address(from.0), to) => {
                self.send(Delivery::Closed { end: from, why: Some("no route to host".to_owned()) });
            }
            Delivery::Datagram { from, to, bytes } => {
                // Senders that are not hosts count as on side 0.
                let side = host_of(from).and_then(|at| self.hosts.get(at)).map_or(0, |host| host.side);
                if host_of(to).is_some_and(|at| to == broadcast(at)) {
                    let is_in_network = |at: &usize| broadcast(*at) == to && self.hosts[*at].side == side;
                    for at in (0..self.hosts.len()).filter(is_in_network).collect::<Vec<_>>() {
                        self.handle(at, Event::Datagram { from, bytes: &bytes });
                    }
                    return;
                }

                if let Some(at) = self.running_node_at(to, side) {
                    self.handle(at, Event::Datagram { from, bytes: &bytes });
                } else if self.host_at(to, side).is_some()
                    && let Some(at) = self.running_node_at(from, side)
                {
                    self.send(Delivery::PortUnreachable { node: at, to });
                }
            }
            Delivery::Connect { from, to } => {
                let accepted_end = self.accept(from.0, to);

                match accepted_end {
                    Some(end) => {
                        self.hosts[end.0].has_tunnel_home |= self.hosts[from.0].is_at_home;
                        self.hosts[from.0].connections.insert(from.1, end);
                        self.hosts[end.0].connections.insert(end.1, from);
                        self.send(Delivery::Connected { end: from });
                    }
                    None => {
                        let side = host_of(to).and_then(|at| self.hosts.get(at)).map(|host| host.side);
                        let is_cut_off = side.is_some_and(|side| side != self.hosts[from.0].side);
                        let why = if is_cut_off { "no route to host" } else { "connection refused" };
                        self.send(Delivery::Closed { end: from, why: Some(why.to_owned()) });
                    }
                }
            }
            Delivery::Connected { end } => self.handle(end.0, Event::Connected(end.1)),
            Delivery::Bytes { end, bytes } => self.handle(end.0, Event::Received { conn_id: end.1, bytes: &bytes }),
            Delivery::Closed { end, why } => {
                let refused = why.as_deref() == Some("connection refused");
                self.handle(end.0, Event::Disconnected { conn_id: end.1, why, refused });
            }
            Delivery::PortUnreachable { node, to } => self.handle(node, Event::PortUnreachable { to }),
            Delivery::Found { node, lookup, found } => {
                self.handle(node, Event::Resolved { lookup, found });
            }
        }
    }

    /// Simulates the time `span`.
    pub fn run(&mut self, span: Duration) {
        let end = self.now + span;
        while self.step(end) {}
        self.now = end;
    }

    /// Simulates until `holds` returns true, and returns the time that took. Fails after `limit`.
    #[track_caller]
    pub fn until(&mut self, what: &str, limit: Duration, holds: impl Fn(&World) -> bool) -> Duration {
        let begin = self.now;
        let end = self.now + limit;
        while !holds(self) {
            assert!(self.step(end), "not within {limit:?}: {what}\n{}", self.last_log_lines());
        }
        self.now.since(begin)
    }

    /// The last line that each host has logged.
    fn last_log_lines(&self) -> String {
        let last_line = |(at, host): (usize, &Host)| Some(format!("--- last logged by n{at}: {}\n", host.log.last()?));
        self.hosts.iter().enumerate().filter_map(last_line).collect()
    }

    /// Processes the next event before `end`. Returns false if there is none.
    fn step(&mut self, end: Time) -> bool {
        let delivery = self.deliveries.keys().next().copied();
        let tick = self.ticks.first().copied();
        let next = [delivery.map(|(time, _)| time), tick.map(|(time, _)| time)].into_iter().flatten().min();
        let Some(next) = next.filter(|next| *next < end) else { return false };
        self.now = self.now.max(next);
        match delivery {
            Some(key) if key.0 <= next => {
                let delivery = self.deliveries.remove(&key).expect("it is there");
                self.deliver(delivery);
            }
            _ => {
                let (_, at) = tick.expect("one of both");
                self.handle(at, Event::Tick);
            }
        }
        true
    }

    /// The status of the member `other`, as seen by the node `at`.
    pub fn status(&self, at: usize, other: usize) -> Option<Status> {
        self.hosts[at].node.as_ref()?.serf().member(&name(other)).map(|member| member.status)
    }

    /// Whether all running nodes see the members `others` with this status.
    pub fn all_see(&self, others: impl Iterator<Item = usize>, status: Status) -> bool {
        let others: Vec<_> = others.collect();
        let mut running = (0..self.hosts.len()).filter(|at| self.hosts[*at].node.is_some());
        running.all(|at| others.iter().all(|other| self.status(at, *other) == Some(status)))
    }

    /// Connects an RPC client to a node, and performs the handshake.
    pub fn client(&mut self, at: usize) -> ConnectionId {
        let conn_id =
            self.hosts[at].node.as_mut().expect("it runs").client(self.now).expect("below the connection limit");
        self.client_received.insert((at, conn_id), Vec::new());
        // msgpack for `{"Command": "handshake", "Seq": 1}` and `{"Version": 1}`.
        self.client_send(at, conn_id, b"\x82\xa7Command\xa9handshake\xa3Seq\x01\x81\xa7Version\x01");
        conn_id
    }

    /// Sends bytes from a client.
    pub fn client_send(&mut self, at: usize, conn_id: ConnectionId, bytes: &[u8]) {
        self.handle(at, Event::Received { conn_id, bytes });
    }

    /// The bytes that a client has received so far.
    pub fn client_received(&self, at: usize, conn_id: ConnectionId) -> &[u8] {
        &self.client_received[&(at, conn_id)]
    }
}
