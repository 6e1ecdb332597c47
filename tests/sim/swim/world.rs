//! A simulated network and its nodes, with delay, loss, reordering and partitions. The time advances to the next event.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use clusteros_init::base::rng::{Rng, SplitMix64};
use clusteros_init::gossip::Name;
use clusteros_init::gossip::swim::{
    Action, Config, Delegate, Event, LAN, Local, Notice, Outcome, Profile, Record, State, Swim,
};
use clusteros_init::gossip::wire::message::{Addr, Message, VSN};
use clusteros_init::gossip::wire::push_pull::PushPull;
use clusteros_init::units::unit::Time;

use super::uplinks::Uplinks;

const PORT: u16 = 7946;

/// A change of a member that a node was notified of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Joined,
    Failed,
    Left,
    Updated,
    Conflict,
}

/// A membership notification: the node that received it, the member that it is about, and the time.
#[derive(Clone, Copy, Debug)]
pub struct LogEntry {
    pub at: Time,
    pub observer: usize,
    pub change: Change,
    pub subject: usize,
}

/// The memberlist delegate of each node. It only stores the notifications.
#[derive(Default)]
struct Recorder(Vec<(Change, usize)>);

impl Delegate for Recorder {
    fn user_message(&mut self, _: Time, _: &[u8]) {}

    fn broadcasts(&mut self, _: usize, _: usize) -> Vec<Vec<u8>> {
        Vec::new()
    }

    fn pending(&self) -> bool {
        false
    }

    fn local_state(&mut self, _: bool) -> Vec<u8> {
        Vec::new()
    }

    fn merge_state(&mut self, _: Time, _: &[u8], _: bool) {}

    fn ack_payload(&mut self) -> Vec<u8> {
        Vec::new()
    }

    fn ping_complete(&mut self, _: Time, _: &Name, _: Duration, _: &[u8]) {}

    fn notice(&mut self, _: Time, notice: &Notice) {
        self.0.push(match notice {
            Notice::Joined(member) => (Change::Joined, number(&member.name)),
            Notice::Left(member) if member.state == State::Left => (Change::Left, number(&member.name)),
            Notice::Left(member) => (Change::Failed, number(&member.name)),
            Notice::Updated(member) => (Change::Updated, number(&member.name)),
            Notice::Conflict { known, .. } => (Change::Conflict, number(&known.name)),
        });
    }
}

struct Node {
    swim: Swim,
    recorder: Recorder,
    rng: SplitMix64,
    up: bool,
    /// Whether its host is up, and refuses connections when the node is not running.
    answers: bool,
    departed: bool,
    /// Its process is stopped until this time. Meanwhile, what it receives waits in its sockets.
    resumes_at: Time,
    tick_at: Option<Time>,
    /// While the network is partitioned (`cut`), nodes on different sides cannot reach each other.
    side: usize,
    /// Number of other members that it considers alive.
    sees: usize,
    /// The members that it has lost, for reconnecting.
    failed: Vec<u32>,
}

enum SimEvent {
    Tick,
    Datagram {
        from: SocketAddr,
        parts: Vec<Vec<u8>>,
    },
    Inject(Event),
    /// The request of a push/pull, or with `answer` its reply.
    Half {
        from: usize,
        remote: PushPull,
        answer: bool,
    },
    Reconnect,
}

/// An event in the queue. The earliest entry compares as the greatest, because `BinaryHeap` is a max-heap.
struct Entry {
    at: Time,
    order: u64,
    node: usize,
    what: SimEvent,
}

impl PartialEq for Entry {
    fn eq(&self, other: &Entry) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Entry {}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Entry) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Entry) -> std::cmp::Ordering {
        (Reverse(self.at), Reverse(self.order)).cmp(&(Reverse(other.at), Reverse(other.order)))
    }
}

/// The total traffic.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    pub datagrams: u64,
    pub bytes: u64,
    pub streams: u64,
    pub stream_bytes: u64,
}

pub struct World {
    pub now: Time,
    pub rng: SplitMix64,
    /// The packet loss rate, from 0 to 1.
    pub loss: f64,
    /// The shortest and the longest delay of a datagram.
    pub delay: [Duration; 2],
    /// Whether the network is partitioned.
    pub cut: bool,
    /// The slow uplinks; with `None`, no packet waits in a queue.
    pub uplinks: Option<Uplinks>,
    /// Whether nodes try to reach lost members, as in Serf.
    pub reconnect: bool,
    pub traffic: Traffic,
    pub log: Vec<LogEntry>,
    pub profile: Profile,
    nodes: Vec<Node>,
    queue: BinaryHeap<Entry>,
    order: u64,
    /// The sum of [`Node::sees`] over all running nodes.
    pairs: usize,
    /// The number of running nodes.
    up: usize,
}

/// The name of a node.
pub fn name(node: usize) -> Name {
    Name::from(format!("node{node}").as_str())
}

fn number(name: &Name) -> usize {
    name.to_string().trim_start_matches("node").parse().expect("a name of this world")
}

fn addr(node: usize) -> [u8; 4] {
    let node = node as u32 + 1;
    [10, (node >> 16) as u8, (node >> 8) as u8, node as u8]
}

/// The address of a node.
fn address_of(node: usize) -> SocketAddr {
    SocketAddr::from((addr(node), PORT))
}

/// The node with this address.
fn node_at(at: SocketAddr) -> Option<usize> {
    match at.ip() {
        IpAddr::V4(ip) => {
            (u32::from(ip) - u32::from(Ipv4Addr::new(10, 0, 0, 0))).checked_sub(1).map(|node| node as usize)
        }
        IpAddr::V6(_) => None,
    }
}

impl World {
    pub fn new(seed: u64) -> World {
        World {
            now: Time::from_nanos(1_000_000_000),
            rng: SplitMix64(seed),
            loss: 0.0,
            delay: [Duration::from_micros(200), Duration::from_millis(3)],
            cut: false,
            uplinks: None,
            reconnect: false,
            traffic: Traffic::default(),
            log: Vec::new(),
            profile: LAN,
            nodes: Vec::new(),
            queue: BinaryHeap::new(),
            order: 0,
            pairs: 0,
            up: 0,
        }
    }

    /// A cluster whose members already know each other.
    pub fn converged(seed: u64, nodes: usize) -> World {
        World::converged_with_meta(seed, nodes, b"tags")
    }

    /// Like [`World::converged`], with this metadata for each member.
    pub fn converged_with_meta(seed: u64, nodes: usize, meta: &[u8]) -> World {
        let mut world = World::new(seed);
        let record = |node| {
            let name = name(node);
            let addr = Addr(addr(node).to_vec());
            Arc::new(Record { name, addr, port: PORT, meta: meta.to_vec(), vsn: VSN })
        };
        let records: Vec<_> = (0..nodes).map(record).collect();
        for node in 0..nodes {
            world.start(node, meta);
            let now = world.now;
            if let Some(Node { swim, rng, sees, .. }) = world.nodes.get_mut(node) {
                swim.recall(&records, now, rng);
                *sees = nodes - 1;
                world.pairs += nodes - 1;
            }
            world.arm(node);
        }
        world.log.clear();
        world
    }

    /// Starts a new node, or restarts one without its state.
    pub fn start(&mut self, node: usize, meta: &[u8]) {
        let local =
            Local { name: name(node), addr: Addr(addr(node).to_vec()), port: PORT, meta: meta.to_vec(), vsn: VSN };
        let config = Config { profile: self.profile, members: 100_000, ..Config::default() };
        let mut rng = SplitMix64(self.rng.next());
        let mut recorder = Recorder::default();
        let swim = Swim::new(config, local, self.now, &mut rng, &mut recorder);
        recorder.0.clear();
        let side = self.nodes.get(node).map_or(0, |node| node.side);
        let started = Node {
            swim,
            recorder,
            rng,
            up: true,
            answers: true,
            departed: false,
            resumes_at: self.now,
            tick_at: None,
            side,
            sees: 0,
            failed: Vec::new(),
        };
        match self.nodes.get_mut(node) {
            Some(state) => *state = started,
            None => self.nodes.push(started),
        }
        self.up += 1;
        let first = self.rng.fraction();
        self.schedule(self.now + Duration::from_secs(30).mul_f64(first), node, SimEvent::Reconnect);
        self.arm(node);
    }

    /// The node and its host fail.
    pub fn cut_off(&mut self, node: usize) {
        self.kill(node);
        self.nodes[node].answers = false;
    }

    /// Kills the node, without a leave. Its host refuses connections.
    pub fn kill(&mut self, node: usize) {
        let state = &mut self.nodes[node];
        state.up = false;
        state.tick_at = None;
        self.pairs -= state.sees;
        self.up -= 1;
    }

    /// Stops the node's process for the time `span`, as SIGSTOP and SIGCONT do.
    pub fn hang(&mut self, node: usize, span: Duration) {
        self.nodes[node].resumes_at = self.now + span;
    }

    /// Starts a leave of the node.
    pub fn leave(&mut self, node: usize) {
        self.inject(node, Event::Leave { within: Duration::from_secs(5) });
    }

    /// Whether the node has left, so that its process may exit.
    pub fn has_departed(&self, node: usize) -> bool {
        self.nodes[node].departed
    }

    /// Moves a node to a side of the network, for `cut`.
    pub fn move_to_side(&mut self, node: usize, side: usize) {
        self.nodes[node].side = side;
    }

    /// The state, the incarnation and the metadata of `node`, as `observer` knows them.
    pub fn seen(&self, observer: usize, node: usize) -> Option<(State, u32, Vec<u8>)> {
        let member = self.nodes[observer].swim.member(&name(node))?;
        Some((member.state, member.incarnation, member.meta.clone()))
    }

    /// A fast check for convergence: whether the total number of members that the nodes consider alive is right.
    pub fn is_settled(&self) -> bool {
        self.pairs == self.up * (self.up - 1)
    }

    /// Whether each running node considers exactly the running nodes alive.
    pub fn is_consistent(&self) -> bool {
        let up: Vec<_> = self.nodes.iter().map(|node| node.up).collect();
        self.nodes.iter().filter(|node| node.up).all(|node| {
            let mut present = node.swim.members().filter(|member| !member.state.is_gone());
            // Compares addresses, because parsing the names of a large cluster takes longer than simulating it.
            let are_all_running =
                present.all(|member| member.socket().and_then(node_at).is_some_and(|other| up[other]));
            are_all_running && node.swim.present_others() == self.up - 1
        })
    }

    /// Simulates until `met` holds, and returns the time that took; `None` if it took longer than `limit`.
    pub fn until(&mut self, limit: Duration, met: impl Fn(&World) -> bool) -> Option<Duration> {
        let start = self.now;
        let end = self.now + limit;
        while !met(self) {
            match self.queue.peek() {
                Some(entry) if entry.at <= end => self.step(),
                Some(_) | None => {
                    self.now = end;
                    return None;
                }
            }
        }
        Some(self.now.since(start))
    }

    /// Simulates the time `span`.
    pub fn pass(&mut self, span: Duration) {
        self.until(span, |_| false);
    }

    /// Starts a push/pull with another node, as a join does.
    pub fn join(&mut self, node: usize, other: usize) {
        self.connect(node, other, true);
    }

    /// Processes the next event.
    fn step(&mut self) {
        let Some(Entry { at, node, what, .. }) = self.queue.pop() else { return };
        self.now = at;
        if !self.nodes[node].up {
            return;
        }
        // An event for a stopped process waits until that resumes.
        let Node { resumes_at, tick_at, .. } = &mut self.nodes[node];
        if at < *resumes_at {
            let resumes_at = *resumes_at;
            *tick_at = tick_at.map(|at| at.max(resumes_at));
            return self.schedule(resumes_at, node, what);
        }
        match what {
            SimEvent::Tick => {
                // The event is stale if the node's tick has been rescheduled since.
                if self.nodes[node].tick_at != Some(at) {
                    return;
                }
                self.nodes[node].tick_at = None;
                if self.deadline(node).is_some_and(|due| due <= at) {
                    self.inject(node, Event::Tick);
                } else {
                    self.arm(node);
                }
            }
            SimEvent::Datagram { from, parts } => {
                for part in parts {
                    let message = Message::decode(&part).expect("a node sends what a node understands");
                    let Node { swim, recorder, rng, .. } = &mut self.nodes[node];
                    swim.handle(at, Event::Message { from, message }, rng, recorder);
                }
                self.perform(node);
            }
            SimEvent::Inject(event) => self.inject(node, event),
            SimEvent::Half { from, remote, answer } => {
                let Node { swim, recorder, rng, .. } = &mut self.nodes[node];
                let reply = if answer { None } else { Some(swim.local_state(remote.join, recorder)) };
                swim.merge(at, remote, rng, recorder).expect("all are of one version");
                if let Some(reply) = reply {
                    self.send_half(node, from, reply, true);
                }
                self.perform(node);
            }
            SimEvent::Reconnect => self.reconnect(node),
        }
    }

    /// Passes an event to a node.
    fn inject(&mut self, node: usize, event: Event) {
        let Node { swim, recorder, rng, .. } = &mut self.nodes[node];
        swim.handle(self.now, event, rng, recorder);
        self.perform(node);
    }

    fn deadline(&self, node: usize) -> Option<Time> {
        self.nodes[node].swim.deadline(&self.nodes[node].recorder)
    }

    /// Schedules the next tick of the node.
    fn arm(&mut self, node: usize) {
        let due = self.deadline(node).map(|due| due.max(self.now));
        let state = &mut self.nodes[node];
        if let Some(due) = due
            && state.tick_at.is_none_or(|at| due < at)
        {
            state.tick_at = Some(due);
            self.schedule(due, node, SimEvent::Tick);
        }
    }

    /// Schedules an event for a node.
    fn schedule(&mut self, at: Time, node: usize, what: SimEvent) {
        self.order += 1;
        self.queue.push(Entry { at, order: self.order, node, what });
    }

    /// Performs the actions that a node has requested.
    fn perform(&mut self, node: usize) {
        while let Some(action) = self.nodes[node].swim.next() {
            match action {
                Action::Send { to, parts, .. } => self.send(node, to, parts),
                Action::StreamPing { probe, to, deadline, .. } => {
                    let Some(to) = node_at(to) else { continue };
                    self.traffic.streams += 1;
                    if self.nodes.get(to).is_some_and(|there| there.resumes_at >= deadline) {
                        continue;
                    }
                    let Some(queued) = self.enqueue_stream_ping(node, to) else { continue };
                    let back = self.now + self.stream_trip() + self.stream_trip() + queued;
                    let outcome = if self.reaches(node, to) { Outcome::Answered } else { Outcome::Refused };
                    if (outcome == Outcome::Answered || self.is_refused(node, to)) && back < deadline {
                        self.schedule(back, node, SimEvent::Inject(Event::StreamPinged { probe, outcome }));
                    }
                }
                Action::PushPull { to, .. } => {
                    if let Some(to) = node_at(to) {
                        self.connect(node, to, false);
                    }
                }
                Action::Departed { disseminated } => {
                    assert!(disseminated, "leaving is told in time");
                    self.nodes[node].departed = true;
                }
                Action::Warn(_) => {}
            }
        }
        for (change, subject) in std::mem::take(&mut self.nodes[node].recorder.0) {
            self.log.push(LogEntry { at: self.now, observer: node, change, subject });
            if subject == node {
                continue;
            }
            let state = &mut self.nodes[node];
            match change {
                Change::Joined => {
                    state.failed.retain(|other| *other as usize != subject);
                    state.sees += 1;
                    self.pairs += 1;
                }
                Change::Failed | Change::Left => {
                    if change == Change::Failed {
                        state.failed.push(subject as u32);
                    }
                    state.sees -= 1;
                    self.pairs -= 1;
                }
                Change::Updated | Change::Conflict => {}
            }
        }
        self.arm(node);
    }

    /// Whether a packet from `node` can reach `other`.
    fn reaches(&self, node: usize, other: usize) -> bool {
        let Some(there) = self.nodes.get(other) else { return false };
        there.up && !(self.cut && self.nodes[node].side != there.side)
    }

    /// Whether the other node's host refuses the connection.
    fn is_refused(&self, node: usize, other: usize) -> bool {
        let Some(there) = self.nodes.get(other) else { return false };
        !there.up && there.answers && !(self.cut && self.nodes[node].side != there.side)
    }

    /// Passes a packet through the sender's uplink. Returns its time in the queue; `None` if it is dropped.
    fn enqueue(&mut self, node: usize, other: usize, bytes: usize) -> Option<Duration> {
        match &mut self.uplinks {
            Some(uplinks) => uplinks.send(self.now, node, other, bytes),
            None => Some(Duration::ZERO),
        }
    }

    /// Like [`World::enqueue`], for the two round trips of a ping on a stream: the handshake, and the ping itself.
    fn enqueue_stream_ping(&mut self, node: usize, other: usize) -> Option<Duration> {
        let mut queued = Duration::ZERO;
        for _ in 0..2 {
            queued += self.enqueue(node, other, 0)?;
            queued += self.enqueue(other, node, 0)?;
        }
        Some(queued)
    }

    /// Whether a datagram is lost, at random.
    fn lost(&mut self) -> bool {
        self.loss > 0.0 && self.rng.fraction() < self.loss
    }

    /// A random delay for one datagram.
    fn trip(&mut self) -> Duration {
        let [shortest, longest] = self.delay;
        shortest + (longest - shortest).mul_f64(self.rng.fraction())
    }

    /// The delay of a stream segment. Lost segments are retransmitted with exponential backoff.
    fn stream_trip(&mut self) -> Duration {
        let mut trip = self.trip() * 2;
        let mut again = Duration::from_millis(200);
        while self.lost() {
            trip += again;
            again *= 2;
        }
        trip
    }

    /// Sends a datagram, which may be lost or refused.
    fn send(&mut self, node: usize, to: SocketAddr, parts: Vec<Vec<u8>>) {
        self.traffic.datagrams += 1;
        // A compound message has a header of two bytes, and two bytes of length for each part. A single message has
        // neither.
        let size: usize = parts.iter().map(|part| part.len() + 2).sum();
        let size = if parts.len() == 1 { size - 2 } else { size + 2 };
        assert!(!parts.is_empty());
        assert_eq!(parts.iter().position(|part| part.is_empty()), None, "an empty part");
        assert!(size <= 1400, "{size} bytes");
        self.traffic.bytes += size as u64;
        let lost = self.lost();
        let trip = self.trip();
        if lost {
            return;
        }

        let Some(other) = node_at(to) else { return };
        let Some(queued) = self.enqueue(node, other, size) else { return };
        if self.reaches(node, other) {
            self.schedule(self.now + trip + queued, other, SimEvent::Datagram { from: address_of(node), parts });
        } else if self.is_refused(node, other) && !self.lost() {
            let back = self.trip();
            self.schedule(self.now + trip + back, node, SimEvent::Inject(Event::PortUnreachable { to }));
        }
    }

    /// Opens a stream for a push/pull.
    fn connect(&mut self, node: usize, to: usize, join: bool) {
        if self.reaches(node, to) {
            let Node { swim, recorder, .. } = &mut self.nodes[node];
            let half = swim.local_state(join, recorder);
            self.traffic.streams += 1;
            self.send_half(node, to, half, false);
        }
    }

    /// Sends the request or the reply of a push/pull.
    fn send_half(&mut self, node: usize, to: usize, remote: PushPull, answer: bool) {
        let bytes = remote.encode().len();
        self.traffic.stream_bytes += bytes as u64;
        let trip = self.stream_trip();
        if self.reaches(node, to)
            && let Some(queued) = self.enqueue(node, to, bytes)
        {
            self.schedule(self.now + trip + queued, to, SimEvent::Half { from: node, remote, answer });
        }
    }

    /// Schedules the next reconnect attempt, and may contact a random failed member. The probability grows with the
    /// number of failed members.
    fn reconnect(&mut self, node: usize) {
        self.schedule(self.now + Duration::from_secs(30), node, SimEvent::Reconnect);
        let Node { failed, sees, rng, .. } = &mut self.nodes[node];
        if !self.reconnect || failed.is_empty() {
            return;
        }
        if rng.fraction() < failed.len() as f64 / (*sees + 1) as f64 {
            let other = failed[rng.below(failed.len())];
            self.connect(node, other as usize, true);
        }
    }
}
