//! A cluster of real nodes behind one router, for the tests of its members and its key.

use std::fs;
use std::ops::{Index, IndexMut};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;

use crate::namespaces::Node;
use crate::router::{Router, await_connected};
use crate::running_node::{Gossip, Process, RunningNode};
use kit::{EVENTUALLY, wait_until, within};

/// The limit for a change to reach all connected nodes. It is shorter than the five minutes after which the nodes
/// compare their state anyway: that comparison would hide a lost message.
pub const CONVERGENCE: Duration = Duration::from_secs(60);

/// The nodes by their numbers, which count from one. A node that is switched off leaves its slot empty.
pub struct Cluster {
    nodes: Vec<Option<RunningNode>>,
    pub router: Router,
}

impl Cluster {
    /// Starts `count` nodes, and waits for all their tunnels.
    #[track_caller]
    pub fn new(count: u8) -> Cluster {
        Cluster::of((0..count).map(|_| (Node::new(), Gossip::Ours)))
    }

    /// Like [`Cluster::new`], with these nodes.
    #[track_caller]
    pub fn of(nodes: impl IntoIterator<Item = (Node, Gossip)>) -> Cluster {
        let mut cluster = Cluster { nodes: Vec::new(), router: Router::new() };
        for (node, gossip) in nodes {
            let number = cluster.add(node, gossip);
            if number > 1 {
                cluster.join(number, 1);
            }
        }
        await_connected(&cluster.nodes.iter().flatten().collect::<Vec<_>>());
        cluster
    }

    /// Starts a node at the next address, and returns its number.
    #[track_caller]
    pub fn add(&mut self, node: Node, gossip: Gossip) -> u8 {
        let number = u8::try_from(self.nodes.len() + 1).expect("few nodes");
        self.router.plug(&node.namespace, number);
        self.nodes.push(Some(RunningNode::start_with(node, &Router::address(number).to_string(), gossip, "")));
        number
    }

    #[track_caller]
    pub fn join(&self, number: u8, through: u8) {
        let target = Router::address(through).to_string();
        wait_until("it joins", EVENTUALLY, || self[number].cli(&["join", &target]).0 == Some(0));
    }

    /// Powers a node off, and returns its disk and its network.
    pub fn power_off(&mut self, number: u8) -> Node {
        self.nodes[usize::from(number) - 1].take().expect("a running node").end()
    }

    /// Like [`Cluster::power_off`], after an orderly shutdown.
    #[track_caller]
    pub fn shut_down(&mut self, number: u8) -> Node {
        self.nodes[usize::from(number) - 1].take().expect("a running node").shut_down()
    }

    #[track_caller]
    pub fn power_on(&mut self, number: u8, node: Node) {
        self.nodes[usize::from(number) - 1] = Some(RunningNode::start(node, &Router::address(number).to_string()));
    }

    /// Cuts the nodes `side` off from all others. This replaces an earlier cut.
    pub fn cut(&self, side: &[u8]) {
        let mut rules = String::new();
        for from in side {
            rules.extend(side.iter().map(|to| format!("-A FORWARD -i port{from} -o port{to} -j ACCEPT\n")));
        }
        rules.extend(side.iter().map(|at| format!("-A FORWARD -i port{at} -j DROP\n-A FORWARD -o port{at} -j DROP\n")));
        self.router.rule(&rules).expect("rules of the router");
    }

    /// Ends the cut.
    pub fn heal(&self) {
        self.cut(&[]);
    }

    pub fn name(&self, number: u8) -> &str {
        &self[number].node.interface
    }

    /// The path of a file in a node's `/var/lib/cluster-os`.
    pub fn path(&self, number: u8, file: &str) -> PathBuf {
        self[number].node.root.join("var/lib/cluster-os").join(file)
    }

    /// The keys in a node's keyring, in base64.
    pub fn keyring(&self, number: u8) -> Vec<String> {
        serde_json::from_str(&kit::read(self.path(number, "keyring")).expect("a keyring")).unwrap_or_default()
    }

    /// Runs a command, checks that it succeeds, and returns its output.
    #[track_caller]
    pub fn run(&self, number: u8, arguments: &[&str]) -> String {
        let (code, out, err) = self[number].cli(arguments);
        assert_eq!(code, Some(0), "{arguments:?}: {out}{err}\n{}", self[number].log());
        out
    }

    /// Runs a command, checks that it fails with 1, and returns its errors.
    #[track_caller]
    pub fn refused(&self, number: u8, arguments: &[&str]) -> String {
        let (code, out, err) = self[number].cli(arguments);
        assert_eq!(code, Some(1), "{arguments:?}: {out}{err}");
        err
    }

    /// Has the node `by` expel the node `number`, and returns the result.
    pub fn expel(&self, by: u8, number: u8) -> Value {
        serde_json::from_str(&self.run(by, &["expel", self.name(number), "--json"])).expect("JSON")
    }

    /// Starts a command without waiting for it.
    pub fn spawn(&self, number: u8, arguments: &[&str]) -> Process {
        let mut command = self[number].node.command(arguments);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Process(self[number].node.namespace.enter(|| command.spawn().expect("a process")))
    }

    /// Waits until the output of `node-agent status` contains `text`.
    #[track_caller]
    pub fn await_status(&self, number: u8, text: &str) {
        let status = || self[number].cli(&["status"]).1;
        assert!(within(CONVERGENCE, || status().contains(text)), "no {text:?} in {}{}", status(), self[number].log());
    }

    /// Waits until `members` have the same single key, are healthy, and have tunnels to each other and to none of
    /// `outsiders`. Checks that no file of the outsiders has that key, and returns it.
    #[track_caller]
    pub fn converge(&self, members: &[u8], outsiders: &[u8]) -> String {
        let has_peer =
            |at: u8, other: u8| self[at].node.dump().peers.iter().any(|peer| peer.key == self[other].node.key);
        let is_done = |at: &u8| {
            let has_only_common_key = self.keyring(*at).len() == 1 && self.keyring(*at) == self.keyring(members[0]);
            let has_all_members = || members.iter().all(|other| other == at || has_peer(*at, *other));
            let has_an_outsider = || outsiders.iter().any(|other| has_peer(*at, *other));
            let is_alone_or_healthy = || members.len() == 1 || self[*at].check_health_and_tunnels().is_ok();
            has_only_common_key && has_all_members() && !has_an_outsider() && is_alone_or_healthy()
        };
        let state = |at: &u8| format!("{}{}", self[*at].cli(&["status"]).1, self[*at].log());
        assert!(
            within(CONVERGENCE, || members.iter().all(is_done)),
            "{}",
            members.iter().map(state).collect::<String>()
        );

        let key = self.keyring(members[0]).remove(0);
        for outsider in outsiders {
            for file in fs::read_dir(self.path(*outsider, "")).expect("its files").flatten() {
                let text = kit::read(file.path()).unwrap_or_default();
                assert!(!text.contains(&key), "{} has the key of the cluster", file.path().display());
            }
        }
        key
    }
}

impl Index<u8> for Cluster {
    type Output = RunningNode;

    fn index(&self, number: u8) -> &RunningNode {
        self.nodes[usize::from(number) - 1].as_ref().expect("a running node")
    }
}

impl IndexMut<u8> for Cluster {
    fn index_mut(&mut self, number: u8) -> &mut RunningNode {
        self.nodes[usize::from(number) - 1].as_mut().expect("a running node")
    }
}
