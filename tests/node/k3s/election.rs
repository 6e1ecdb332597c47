//! Tests the vote of the first servers, in every order of starts, disconnections and power failures. Two of them must
//! never create separate clusters, and one cluster must exist as soon as all servers are connected.

use std::collections::BTreeSet;

use clusteros_init::base::rng::{Rng, SplitMix64};
use clusteros_init::k3s_policy::election::{Ballot, Server, Step, step};

use crate::Sandbox;
use kit::need;

/// One server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Node {
    up: bool,
    /// The vote on its disk, which survives a power failure.
    stored: Option<usize>,
    /// The vote that it announces in gossip.
    announced: Option<usize>,
    /// This server's gossip view of each server: whether it is alive, and its vote. `None` for an unknown server.
    view: Vec<Option<(bool, Option<usize>)>>,
}

/// All servers, and those that have ever created a cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct World {
    /// The number of votes that a server needs to create the cluster.
    expect: u8,
    nodes: Vec<Node>,
    /// The servers that have created a cluster.
    began: BTreeSet<usize>,
}

/// An event that can happen to a server at any time.
#[derive(Clone, Copy, Debug)]
enum Event {
    Start,
    /// The power fails. Data that is not synced is lost.
    Crash,
    /// The server evaluates the votes, and acts on the result.
    Evaluate,
    /// The power fails before the vote is on the disk.
    EvaluateAndLoseVote,
    /// The power fails after the vote is on the disk, and before it is announced.
    EvaluateAndCrash,
    /// Gossip receives the current state of another server.
    Receive(usize),
    /// Gossip detects that another server does not answer.
    Miss(usize),
    /// Gossip removes another server.
    Forget(usize),
}

/// The node id of a server.
fn id(at: usize) -> String {
    format!("{at}2345678-node")
}

impl World {
    /// `count` stopped servers that expect `expect` votes.
    fn new(expect: u8, count: usize) -> World {
        let node = Node { up: false, stored: None, announced: None, view: vec![None; count] };
        World { expect, nodes: vec![node; count], began: BTreeSet::new() }
    }

    /// The server `at` as the election code sees it.
    fn server(&self, at: usize, alive: bool, vote: Option<usize>) -> Server {
        let vote = vote.map(|vote| id(vote)[..8].to_owned());
        Server { id: id(at), name: at.to_string(), alive, ballot: Ballot { expect: self.expect, vote } }
    }

    /// The events that can happen to the server `at` now.
    fn events(&self, at: usize) -> Vec<Event> {
        if !self.nodes[at].up {
            return vec![Event::Start];
        }

        let mut events = vec![Event::Crash, Event::Evaluate, Event::EvaluateAndLoseVote, Event::EvaluateAndCrash];
        for other in (0..self.nodes.len()).filter(|other| *other != at) {
            if self.nodes[other].up {
                events.push(Event::Receive(other));
            }
            if let Some((is_alive, _)) = self.nodes[at].view[other] {
                if is_alive {
                    events.push(Event::Miss(other));
                }
                events.push(Event::Forget(other));
            }
        }
        events
    }

    /// Applies an event to the server `at`.
    fn apply(&mut self, at: usize, event: Event) {
        match event {
            Event::Start => {
                let node = &mut self.nodes[at];
                node.up = true;
                node.announced = node.stored;
            }
            Event::Crash => self.crash(at),
            Event::Receive(other) => self.nodes[at].view[other] = Some((true, self.nodes[other].announced)),
            Event::Miss(other) => {
                if let Some((alive, _)) = &mut self.nodes[at].view[other] {
                    *alive = false;
                }
            }
            Event::Forget(other) => self.nodes[at].view[other] = None,
            Event::Evaluate | Event::EvaluateAndLoseVote | Event::EvaluateAndCrash => match self.evaluate(at) {
                Step::Wait(_) => {}
                Step::Begin => {
                    self.began.insert(at);
                }
                Step::Vote(mark) => {
                    let vote = (0..self.nodes.len()).find(|other| id(*other).starts_with(&mark));
                    assert!(vote.is_some(), "a vote is for a server");
                    assert_eq!(self.nodes[at].stored, None, "each node has one vote");
                    if !matches!(event, Event::EvaluateAndLoseVote) {
                        self.nodes[at].stored = vote;
                    }
                    if matches!(event, Event::Evaluate) {
                        self.nodes[at].announced = vote;
                    } else {
                        self.crash(at);
                    }
                }
            },
        }
        assert!(self.began.len() <= 1, "two clusters: {self:?}");
    }

    /// Stops a server. Only the vote on its disk remains.
    fn crash(&mut self, at: usize) {
        let count = self.nodes.len();
        let stored = self.nodes[at].stored;
        self.nodes[at] = Node { up: false, stored, announced: None, view: vec![None; count] };
    }

    /// The next step of the server `at`, as the election code decides it.
    fn evaluate(&self, at: usize) -> Step {
        let node = &self.nodes[at];
        let mut others = Vec::new();
        for (other, entry) in node.view.iter().enumerate() {
            if let Some((alive, vote)) = *entry {
                others.push(self.server(other, alive, vote));
            }
        }
        step(&self.server(at, true, node.stored), &others, true)
    }

    /// Starts and connects all servers, and lets them evaluate the votes until one creates a cluster.
    fn heal(&mut self) {
        let count = self.nodes.len();
        for _ in 0..4 {
            if !self.began.is_empty() {
                return;
            }
            for at in 0..count {
                if !self.nodes[at].up {
                    self.apply(at, Event::Start);
                }
            }
            for at in 0..count {
                (0..count).filter(|other| *other != at).for_each(|other| self.apply(at, Event::Receive(other)));
            }
            (0..count).for_each(|at| self.apply(at, Event::Evaluate));
        }
    }
}

#[test]
fn three_servers_create_one_cluster_in_every_order_of_events() {
    let mut known = BTreeSet::from([World::new(3, 3)]);
    let mut open: Vec<World> = known.iter().cloned().collect();

    while let Some(world) = open.pop() {
        let mut healed = world.clone();
        healed.heal();
        assert_eq!(healed.began.len(), 1, "no server creates a cluster: {world:?}");

        for at in 0..3 {
            for event in world.events(at) {
                let mut next = world.clone();
                next.apply(at, event);
                if known.insert(next.clone()) {
                    open.push(next);
                }
            }
        }
    }

    eprintln!("{} states", known.len());
    assert!(known.len() > 1000, "{}", known.len());
}

#[test]
fn three_to_seven_servers_create_one_cluster_under_random_faults() {
    // If there are more servers than expected, their votes may be split. Then they wait, but never create two clusters.
    for (expect, count) in [(3, 3), (4, 4), (5, 5), (6, 6), (7, 7), (2, 3), (3, 4), (3, 5), (4, 7)] {
        let mut began = 0;
        for seed in 0..200 {
            let mut world = World::new(expect, count);
            let mut rng = SplitMix64(seed);

            // The number of disconnections and power failures differs from seed to seed: most of those drawn are
            // skipped.
            let faults_skipped_per_fault = rng.below(400);
            for _ in 0..60 * count * count {
                let at = rng.below(count);
                let events = world.events(at);
                let evaluates = world.nodes[at].up && rng.below(3) == 0;
                let event = if evaluates { Event::Evaluate } else { events[rng.below(events.len())] };
                let is_fault = !matches!(event, Event::Start | Event::Evaluate | Event::Receive(_));
                if !is_fault || rng.below(faults_skipped_per_fault + 1) == 0 {
                    world.apply(at, event);
                }
            }

            began += world.began.len();
            world.heal();
            let votes_may_split = count > usize::from(expect);
            if !votes_may_split {
                assert_eq!(world.began.len(), 1, "no server creates a cluster, seed {seed}: {world:?}");
            }
        }

        eprintln!("{count} servers, {expect} expected: {began} of 200 lives began a cluster before all were there");
        assert!(began > 20, "only {began} runs create a cluster before the faults end");
    }
}

/// The document `peers.json` with two other nodes. `k3s_tag` is what they announce about k3s.
fn peers(k3s_tag: &str) -> String {
    let peer = |at: u8| {
        format!(
            "{{\"name\":\"node{at}\",\"node_id\":\"zzzzzzzz{at}\",\"address\":\"10.42.0.{at}\",\"status\":\"alive\",\"verified\":true,\
             \"connected\":true,\"k3s\":\"{k3s_tag}\",\"rx\":0,\"tx\":0}}"
        )
    };
    format!(
        "{{\"version\":1,\"self\":{{\"name\":\"node1\",\"node_id\":\"x\",\"address\":\"10.42.0.1\",\"key\":\"\",\"interface\":\"wg0\",\"mode\":\"kernel\"}},\
         \"gossip\":{{}},\"asking\":[],\"peers\":[{},{}]}}",
        peer(2),
        peer(3)
    )
}

/// Tags: host, guest-slow
#[test]
fn a_server_votes_once_and_begins_with_the_votes_of_all() {
    need!(kit::no_namespaces());

    let sandbox = Sandbox::new("expect", &[("NODE_EXPECT", "3")]);
    let vote = "var/lib/cluster-os/k3s-vote";
    let tag = "var/lib/cluster-os/k3s-tag";
    let mut child = sandbox.start(&["k3s"]);
    let wait_for_log = |text: &str| kit::wait_until(text, kit::SOON, || sandbox.text("err").contains(text));

    wait_for_log("gossip has not shown the other nodes yet");
    // The tag is the expected number of servers. After the vote, the start of the chosen server's id follows.
    assert_eq!(sandbox.text(tag), "3\n");

    sandbox.write("run/cluster-os/peers.json", &peers("3"));
    wait_for_log("node1 has 1 of 3 votes; missing: node2, node3");
    let mark = sandbox.text(vote).trim().to_owned();
    assert!(sandbox.text("var/lib/cluster-os/identity.json").contains(&format!("\"{mark}")), "{mark}");
    assert_eq!(sandbox.text(tag), format!("3{mark}\n"));

    // After a restart the server keeps its vote.
    kit::kill(child.id().try_into().expect("a pid"), libc::SIGKILL);
    child.wait().expect("it ends");
    let mut child = sandbox.start(&["k3s"]);
    wait_for_log("node1 has 1 of 3 votes");

    sandbox.write("run/cluster-os/peers.json", &peers(&format!("3{mark}")));
    assert_eq!(child.wait().expect("it ends").code(), Some(0), "{}", sandbox.text("err"));
    kit::assert_contains(sandbox.text("etc/rancher/k3s/config.yaml"), "cluster-init: true");
    assert_eq!(sandbox.text(vote).trim(), &*mark);
    assert_eq!(sandbox.text(tag).as_str(), "server\n");
}

/// Tags: host, guest-slow
#[test]
fn a_server_joins_an_existing_cluster_without_a_vote() {
    need!(kit::no_namespaces());
    let mut sandbox = Sandbox::new("expect-late", &[("NODE_EXPECT", "3")]);
    sandbox.serve_api();
    sandbox.write("run/cluster-os/peers.json", &peers("server"));
    let result = sandbox.run(&["k3s"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    kit::assert_contains(sandbox.text("etc/rancher/k3s/config.yaml"), "server: \"https://10.42.0.2:6443\"\n");
    assert!(!sandbox.path("var/lib/cluster-os/k3s-vote").exists());
}
