//! Tests a cluster whose nodes leave, crash, move, and lose packets or the connection to others. Some nodes are left
//! alone: their tunnels must not be affected.
//!
//! `CHURN_NODES=20 CHURN_MINUTES=10` runs a larger test than the default. `CHURN_RESTS=50` sets how often all faults
//! end and all nodes must be connected. `CHURN_SEED` repeats the first decisions of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use clusteros_init::base::rng::{Rng, SplitMix64};
use clusteros_init::cluster::{Member, Status};
use clusteros_init::mesh::peers::WgKey;

use crate::collision::{agreed, join, own, report};
use crate::namespaces::{Node, no_wireguard, now};
use crate::roaming::try_members;
use crate::router::{Router, Traffic, await_connected, between};
use crate::running_node::{Gossip, RunningNode};
use kit::need;
use kit::{EVENTUALLY, SOON, within};

/// A subnet so small that 20 nodes almost always have an address collision.
const SUBNET: &str = "  subnet: 10.99.0.0/25\n";
/// The number of nodes that are left alone: the first ones of the fleet.
const UNDISTURBED_NODES: usize = 3;
/// A session is renewed after 120 s (WireGuard's Rekey-After-Time), and earlier only if the old one is lost.
const MIN_REKEY_SECS: u64 = 110;
/// The duration of each round after the first. All faults end between two rounds.
const ROUND_TIME: Duration = Duration::from_secs(5);
/// How long a ping is repeated after the faults. If only the peer has lost a session, WireGuard begins a handshake after
/// 15 s without an answer (Keepalive-Timeout plus Rekey-Timeout). It repeats that handshake after 5 s, and the echo gets
/// another 5 s.
const PING_TIMEOUT_SECS: &str = "25";
/// The probability that a packet is lost during [`Fault::Lose`].
const LOSS_PROBABILITY: &str = "0.2";

/// A fault of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    /// The node leaves, ends, and restarts.
    Stop,
    /// The node loses its power, and restarts.
    Kill,
    /// The node loses its power, and restarts with another host address.
    Move,
    /// Its gossip is killed, and PID 1 restarts it.
    KillGossip,
    /// Its agent is killed, and PID 1 restarts it.
    KillAgent,
    /// The node is cut off from all others for a while.
    Cut,
    /// Every fifth packet from and to the node is lost for a while.
    Lose,
    /// Its host gets another address while the node runs.
    Roam,
}

const FAULTS: [Fault; 8] =
    [Fault::Stop, Fault::Kill, Fault::Move, Fault::KillGossip, Fault::KillAgent, Fault::Cut, Fault::Lose, Fault::Roam];

/// One node of the fleet, with its connection and its current fault.
struct Slot {
    running: Option<RunningNode>,
    /// The node while it has no power.
    node: Option<Node>,
    /// The port of the router to which it is connected.
    port: u8,
    /// The current fault of the node, and its end.
    fault: Option<(Fault, Instant)>,
}

struct Fleet {
    router: Router,
    slots: Vec<Slot>,
    rng: SplitMix64,
    counts: BTreeMap<Fault, usize>,
}

/// Starts all programs of a node that is connected to this port.
#[track_caller]
fn start_node(node: Node, port: u8) -> RunningNode {
    RunningNode::start_with(node, &Router::address(port).to_string(), Gossip::Ours, SUBNET)
}

impl Fleet {
    /// A cluster of `count` nodes, with a tunnel between each pair.
    #[track_caller]
    fn new(count: u8, seed: u64) -> Fleet {
        let router = Router::new();
        let mut slots: Vec<Slot> = Vec::new();
        for port in 1..=count {
            let node = Node::new();
            router.plug(&node.namespace, port);
            let running = start_node(node, port);
            if port > 1 {
                join(&running, 1);
            }
            slots.push(Slot { running: Some(running), node: None, port, fault: None });
        }
        let mut fleet = Fleet { router, slots, rng: SplitMix64(seed), counts: BTreeMap::new() };
        fleet.wait_for_full_mesh();
        fleet
    }

    /// The nodes that run.
    fn running_nodes(&self) -> Vec<&RunningNode> {
        self.slots.iter().filter_map(|slot| slot.running.as_ref()).collect()
    }

    fn undisturbed_nodes(&self) -> Vec<&RunningNode> {
        self.running_nodes()[..UNDISTURBED_NODES].to_vec()
    }

    /// Waits until all nodes have different addresses, know each other's, and have tunnels. Returns the time that took.
    #[track_caller]
    fn wait_for_full_mesh(&mut self) -> Duration {
        let began = Instant::now();
        let mut addresses = None;
        let is_agreed = within(EVENTUALLY, || {
            self.supervise();
            addresses = if gossip_agrees(&self.running_nodes()) { agreed(&self.running_nodes()) } else { None };
            addresses.is_some()
        });
        assert!(is_agreed, "not all know all: {}", unknown_peers(&self.running_nodes()));
        await_connected(&self.running_nodes());
        let took = began.elapsed();
        for (slot, address) in self.slots.iter_mut().zip(addresses.expect("addresses")) {
            slot.running.as_mut().expect("it is there").node.address = address.parse().expect("an address");
        }
        took
    }

    /// Starts a random fault on a random idle node.
    fn inject_fault(&mut self) {
        let idle: Vec<usize> =
            (UNDISTURBED_NODES..self.slots.len()).filter(|slot| self.slots[*slot].fault.is_none()).collect();
        if idle.is_empty() {
            return;
        }
        let at = idle[self.rng.below(idle.len())];
        let fault = FAULTS[self.rng.below(FAULTS.len())];
        let until = Instant::now() + Duration::from_millis(1000 + self.rng.below(15_000) as u64);
        *self.counts.entry(fault).or_default() += 1;
        let slot = &mut self.slots[at];
        slot.fault = Some((fault, until));
        match fault {
            Fault::Stop | Fault::Kill | Fault::Move => {
                let running = slot.running.take().expect("it runs");
                if fault == Fault::Stop {
                    // Gossip that has just started does not listen yet.
                    let output = running.try_leave();
                    let error = String::from_utf8_lossy(&output.stderr);
                    assert!(output.status.success() || error.contains("connection refused"), "{error}");
                }
                let node = running.end();
                if fault == Fault::Move {
                    self.replug(at, &node);
                }
                self.slots[at].node = Some(node);
            }
            Fault::KillGossip => slot.running.as_mut().expect("it runs").restart_gossip(),
            Fault::KillAgent => slot.running.as_mut().expect("it runs").restart_agent(),
            Fault::Cut | Fault::Lose => self.apply_network_faults(),
            Fault::Roam => {
                let mut running = slot.running.take().expect("it runs");
                self.replug(at, &running.node);
                running.roam(&Router::address(self.slots[at].port).to_string(), SUBNET);
                self.slots[at].running = Some(running);
            }
        }
    }

    /// Moves a node to its other port of the router. With N nodes, each has the ports P and P + N.
    fn replug(&mut self, at: usize, node: &Node) {
        let count = u8::try_from(self.slots.len()).expect("few");
        let slot = &mut self.slots[at];
        let port = if slot.port > count { slot.port - count } else { slot.port + count };
        self.router.unplug(slot.port);
        self.router.plug(&node.namespace, port);
        slot.port = port;
    }

    /// Ends the faults that have lasted long enough, or all of them.
    #[track_caller]
    fn end_faults(&mut self, all: bool) {
        let over = |slot: &Slot| slot.fault.is_some_and(|(_, until)| all || until <= Instant::now());
        let mut had_network_fault = false;
        for slot in self.slots.iter_mut().filter(|slot| over(slot)) {
            if matches!(slot.fault, Some((Fault::Cut | Fault::Lose, _))) {
                had_network_fault = true;
            }
            slot.fault = None;
            if let Some(node) = slot.node.take() {
                slot.running = Some(start_node(node, slot.port));
            }
        }
        self.supervise();
        if had_network_fault {
            self.apply_network_faults();
        }
    }

    /// Restarts programs that have exited. gossipd exits if it loses a name conflict, which can happen after a node has
    /// changed its address.
    fn supervise(&mut self) {
        self.slots.iter_mut().filter_map(|slot| slot.running.as_mut()).for_each(RunningNode::supervise);
    }

    /// Sets the router's firewall rules for the current faults.
    fn apply_network_faults(&self) {
        let mut rules = String::new();
        for slot in &self.slots {
            let address = Router::address(slot.port);
            let how = match slot.fault {
                Some((Fault::Cut, _)) => String::new(),
                Some((Fault::Lose, _)) => loss(),
                _ => continue,
            };
            for end in ["-s", "-d"] {
                writeln!(rules, "-A FORWARD {end} {address} {how}-j DROP").expect("a string");
            }
        }
        self.router.rule(&rules).expect("rules");
    }

    /// Lets each node ping each other. Returns the pairs of sender and receiver that get no answer.
    fn ping_all_pairs(&self) -> Vec<(usize, usize)> {
        let running_nodes = &self.running_nodes();
        thread::scope(|scope| {
            let all: Vec<_> =
                (0..running_nodes.len()).map(|from| scope.spawn(move || unanswered(running_nodes, from))).collect();
            all.into_iter().flat_map(|one| one.join().expect("pings")).collect()
        })
    }
}

/// Whether every gossip daemon shows each node as that node's own daemon does. The reports of the agents do not suffice
/// when a node has left and restarted at another address: nodes that saw only the leave do not have it as a peer.
fn gossip_agrees(running_nodes: &[&RunningNode]) -> bool {
    let all: Vec<Vec<Member>> = running_nodes.iter().map(|running| try_members(running).unwrap_or_default()).collect();
    running_nodes.iter().zip(&all).all(|(running, own)| {
        let entry_in = |members: &[Member]| {
            let member = members.iter().find(|member| member.name == running.node.interface);
            member.filter(|member| member.status != Status::Left).map(|it| (it.addr, it.port, it.tags.clone()))
        };
        let truth = entry_in(own);
        truth.is_some() && all.iter().all(|members| entry_in(members) == truth)
    })
}

/// For each node: the peers that it lacks or has at a wrong address, and its logs.
fn unknown_peers(running_nodes: &[&RunningNode]) -> String {
    let mut text = String::new();
    for running in running_nodes {
        let describe_if_unknown = |other: &RunningNode| {
            let name = &other.node.interface;
            let at = own(other);
            let report = report(running);
            let mut all = report["peers"].as_array().into_iter().flatten();
            let seen = all.find(|peer| peer["name"] == name.as_str()).cloned().unwrap_or_default();
            let known = seen["verified"] == true && seen["address"] == at.as_str();
            if known { None } else { Some(format!("{name} at {at:?}: {seen}")) }
        };
        let others = running_nodes.iter().filter(|other| other.node.interface != running.node.interface);
        let unknown: Vec<String> = others.copied().filter_map(describe_if_unknown).collect();
        if !unknown.is_empty() {
            let gossip = kit::read(running.node.root.join("gossip.log")).unwrap_or_default();
            let name = &running.node.interface;
            let log = running.log();
            writeln!(text, "{name} does not know {}\n{log}{gossip}", unknown.join(", ")).expect("a string");
        }
    }
    text
}

/// Pings all other nodes from the node `from`. Returns the pairs without an answer.
fn unanswered(running_nodes: &[&RunningNode], from: usize) -> Vec<(usize, usize)> {
    let answers = |to: &usize| {
        let mut ping = Command::new("ping");
        // With `-w`, ping repeats its request until one is answered.
        ping.args(["-q", "-c", "1", "-w", PING_TIMEOUT_SECS]);
        ping.arg(running_nodes[*to].node.address.to_string()).stdout(Stdio::null());
        running_nodes[from].node.namespace.enter(|| ping.status().expect("ping")).success()
    };
    let others = (0..running_nodes.len()).filter(|to| *to != from);
    others.filter(|to| !answers(to)).map(|to| (from, to)).collect()
}

/// The observed sessions between the undisturbed nodes, by the index of a node and the key of its peer.
#[derive(Default)]
struct Sessions(BTreeMap<(usize, WgKey), Session>);

#[derive(Clone, Copy)]
struct Session {
    handshake: u64,
    rx: u64,
}

impl Sessions {
    /// Checks that no session between these nodes was lost since the last call.
    #[track_caller]
    fn check(&mut self, undisturbed: &[&RunningNode]) {
        let keys: BTreeSet<WgKey> = undisturbed.iter().map(|running| running.node.key).collect();
        for (at, running) in undisturbed.iter().enumerate() {
            let held: Vec<_> = running.node.dump().peers.into_iter().filter(|peer| keys.contains(&peer.key)).collect();
            assert_eq!(held.len(), undisturbed.len() - 1, "a peer was removed: {}", running.log());
            for peer in held {
                let new = Session { handshake: peer.handshake.expect("a session").secs(), rx: peer.rx };
                let old = self.0.insert((at, peer.key), new).unwrap_or(new);
                assert!(new.rx >= old.rx, "a peer was recreated: {}", running.log());
                let apart = new.handshake.abs_diff(old.handshake);
                assert!(apart == 0 || apart >= MIN_REKEY_SECS, "a session was lost after {apart} s: {}", running.log());
                // WireGuard rejects a session that is older than 180 s.
                assert!(now().abs_diff(new.handshake) <= 180, "a session is dead: {}", running.log());
            }
        }
    }
}

/// Checks that `running` and its verified peers all have different addresses.
#[track_caller]
fn assert_distinct_addresses(running: &RunningNode) {
    let report = report(running);
    let peers = report["peers"].as_array().into_iter().flatten().filter(|peer| peer["verified"] == true);
    let mut all: Vec<String> = peers.map(|peer| peer["address"].to_string()).collect();
    all.push(format!("{:?}", own(running)));
    let different: BTreeSet<&String> = all.iter().collect();
    assert_eq!(different.len(), all.len(), "an address is held twice: {all:?}");
}

/// The iptables condition that selects packets at random.
pub fn loss() -> String {
    format!("-m statistic --mode random --probability {LOSS_PROBABILITY} ")
}

/// Why this host cannot simulate lost packets; `None` if it can.
pub fn no_loss() -> Option<String> {
    let tried = Router::new().rule(&format!("-A FORWARD {}-j DROP\n", loss()));
    tried.err().map(|error| format!("iptables-restore(8) loses no packets: {error}"))
}

/// The environment variable `name` as a number.
fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}

#[test]
fn nodes_without_changes_lose_no_packet_and_in_the_end_all_reach_all() {
    need!(no_wireguard().or_else(no_loss));
    let seed = number("CHURN_SEED", now());
    let nodes = u8::try_from(number("CHURN_NODES", 6)).expect("at most 31 nodes, since each needs two ports");
    let span = Duration::from_secs(30).max(Duration::from_secs(60 * number("CHURN_MINUTES", 0)));
    eprintln!("seed {seed}; decide the same with CHURN_SEED={seed}");
    let mut fleet = Fleet::new(nodes, seed);

    let mut traffic = Vec::new();
    let undisturbed = fleet.undisturbed_nodes();
    for (at, from) in undisturbed.iter().enumerate() {
        traffic.extend(undisturbed[..at].iter().map(|to| Traffic::begin(from, to)));
    }

    let mut sessions = Sessions::default();
    let mut took = Duration::ZERO;
    let mut pings_took = Duration::ZERO;
    let mut silent = Vec::new();
    for round in 0..number("CHURN_RESTS", 1).max(1) {
        let end = Instant::now() + if round == 0 { span } else { ROUND_TIME };
        while Instant::now() < end {
            fleet.inject_fault();
            // The fault rate per node is constant: one fault per second with twenty nodes.
            let pause = Duration::from_secs(20) / u32::from(nodes);
            let next = Instant::now() + pause;
            let _ = within(SOON, || {
                fleet.end_faults(false);
                let undisturbed = fleet.undisturbed_nodes();
                sessions.check(&undisturbed);
                for running in undisturbed {
                    assert_distinct_addresses(running);
                }
                Instant::now() >= next
            });
        }

        fleet.end_faults(true);
        took = took.max(fleet.wait_for_full_mesh());
        sessions.check(&fleet.undisturbed_nodes());
        let began = Instant::now();
        silent = fleet.ping_all_pairs();
        pings_took = pings_took.max(began.elapsed());
        if !silent.is_empty() {
            break;
        }
    }

    let counts = Vec::from_iter(traffic.into_iter().map(Traffic::end));
    let sent: u32 = counts.iter().map(|(sent, _)| sent).sum();
    let lost: u32 = counts.iter().map(|(_, lost)| lost).sum();
    eprintln!(
        "{nodes} nodes, {} s: {:?}; all had tunnels to all at most {took:.1?} after the end; {} pings not answered; \
         a round of pings took at most {pings_took:.1?}; {sent} packets between {UNDISTURBED_NODES} left alone, {lost} lost",
        span.as_secs(),
        fleet.counts,
        silent.len()
    );

    let running_nodes = fleet.running_nodes();
    let describe = |(from, to): &(usize, usize)| {
        format!("{from} does not reach {to}: {}", between(running_nodes[*from], running_nodes[*to]))
    };
    assert!(silent.is_empty(), "{}", silent.iter().map(describe).collect::<Vec<_>>().join("\n"));
    assert_eq!(lost, 0);
}
