//! Simulated machines that run the real state machines of cluster.yaml, in a seeded order of their requests.

use std::collections::{BTreeMap, BTreeSet};

use clusteros_init::appliance::config::change::{self, State};
use clusteros_init::appliance::config::difference::Effect;
use clusteros_init::appliance::config::shared_config::authoring::{self, Draft};
use clusteros_init::appliance::config::shared_config::follower::{Facts, Follower, Step};
use clusteros_init::appliance::config::shared_config::history::{Chain, Cluster, History};
use clusteros_init::appliance::config::shared_config::link::{Link, Statement, digest_of, signers_of};
use clusteros_init::appliance::config::shared_config::peers::{Peer, Phase, Report, Request};
use clusteros_init::appliance::config::shared_config::view::View;
use clusteros_init::config::NodeYaml;
use clusteros_init::rng::{Rng, SplitMix64};
use clusteros_init::upgrade::ssh_format::line_of_key;
use clusteros_init::upgrade::ssh_signature::SshSignature;
use ed25519_dalek::{Signer, SigningKey};

/// A machine that `is_fragile` loses its network with this port, and its k3s with this option.
pub const FATAL_FIREWALL: &str = "firewall: {allow: [6666]}";
pub const FATAL_K3S: &str = "k3s: {server: {fatal: true}}";
const AGENT_RESTART_SECS: u64 = 5;
const K3S_RESTART_SECS: u64 = 25;

/// The SSH key that a letter names.
fn key(letter: char) -> SigningKey {
    SigningKey::from_bytes(&[letter as u8; 32])
}

/// A file with the keys of these letters, and with more lines.
pub fn file(letters: &str, more: &str) -> String {
    let line = |letter| format!("  - {} {letter}\n", line_of_key(key(letter).verifying_key().as_bytes()));
    format!("login:\n  ssh_authorized_keys:\n{}{more}\n", letters.chars().map(line).collect::<String>())
}

pub fn node_yaml(letters: &str, more: &str) -> Vec<u8> {
    format!("cluster: {{auth_key: {}}}\n{}", crate::KEY, file(letters, more)).into_bytes()
}

pub fn cluster(id: &str) -> Cluster {
    Cluster { id: id.to_owned(), lineage: BTreeSet::from([id.to_owned()]) }
}

pub fn sign(statement: Statement, letter: char) -> Link {
    let signature = key(letter).sign(&statement.signed_data()).to_bytes();
    Link::new(statement, SshSignature { key: key(letter).verifying_key().to_bytes(), signature })
}

/// The chain with one more version, made without the checks of the command.
pub fn signed(chain: &Chain, letter: char, file: &str, change: impl FnOnce(&mut Statement)) -> Chain {
    let mut statement = Statement {
        cluster: "home".to_owned(),
        serial: chain.links.last().map_or(1, |head| head.statement.serial + 1),
        parent: chain.links.last().map(Link::digest),
        ends: BTreeSet::new(),
        signers: signers_of(file.as_bytes()),
        file: digest_of(file),
    };
    change(&mut statement);
    Chain { links: chain.links.iter().cloned().chain([sign(statement, letter)]).collect(), file: file.to_owned() }
}

#[derive(Default)]
pub struct Machine {
    /// What a power cut leaves.
    pub own: Vec<u8>,
    pub history: History,
    pub is_on: bool,
    pub is_fragile: bool,
    pub is_trial_boot: bool,
    /// Only the machines of one side reach each other.
    pub side: u8,
    /// What a thief has it answer.
    pub forged: Option<(Phase, Chain)>,
    /// Whether its power fails between the next write of the history and that of the state.
    pub is_doomed: bool,
    pub state: State,
    pub view: View,
    /// The last file that its units have got.
    active: String,
    follower: Follower,
    has_stepped: bool,
    requests: Vec<(usize, Request)>,
    wake: u64,
    agent_up: u64,
    /// When its k3s has started.
    pub k3s_up: u64,
}

impl Machine {
    /// The letters of the keys that can log in.
    pub fn logins(&self) -> String {
        letters(self.active.as_bytes())
    }

    pub fn has(&self, text: &str) -> bool {
        self.active.contains(text)
    }

    pub fn is_k3s_ready(&self, now: u64) -> bool {
        now >= self.k3s_up && !(self.is_fragile && self.has("fatal"))
    }
}

pub fn letters(content: &[u8]) -> String {
    NodeYaml::parse(content).login.keys.iter().filter_map(|line| line.chars().last()).collect()
}

pub struct World {
    pub machines: Vec<Machine>,
    pub rng: SplitMix64,
    pub now: u64,
    pub cluster: Cluster,
    pub is_upgrade_running: bool,
    /// The number of requests so far.
    pub requests: usize,
    /// The most machines that have been on trial or without k3s at once.
    pub most_busy: usize,
    links: Vec<Option<u8>>,
}

impl World {
    /// Machines that the key A opens.
    pub fn new(seed: u64, count: usize) -> World {
        let (rng, cluster) = (SplitMix64(seed), cluster("home"));
        let mut world = World {
            machines: Vec::new(),
            rng,
            now: 1,
            cluster,
            is_upgrade_running: false,
            requests: 0,
            most_busy: 0,
            links: Vec::new(),
        };
        (0..count).for_each(|_| world.add("A"));
        world.run(5);
        world
    }

    pub fn add(&mut self, letters: &str) {
        self.machines.push(Machine { own: node_yaml(letters, ""), ..Machine::default() });
        self.boot(self.machines.len() - 1);
    }

    pub fn boot(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.history = History::parse(&serde_json::to_vec(&machine.history).expect("JSON")).expect("a history");
        machine.state = State::booted_with(&machine.own, machine.history.layer().cloned());
        machine.active = String::from_utf8_lossy(machine.state.effective()).into_owned();
        (machine.is_on, machine.is_doomed, machine.has_stepped, machine.wake) = (true, false, false, 0);
        (machine.follower, machine.requests) = Default::default();
    }

    /// `config apply --all`.
    pub fn apply(&mut self, at: usize, letter: char, file: &str) -> Result<(), String> {
        let Machine { history, state, view, wake, .. } = &mut self.machines[at];
        let draft = Draft::new(file.as_bytes(), history, state, view, &self.cluster)?;
        *wake = 0;
        draft.submit(sign(draft.statement.clone(), letter), history, state, &self.cluster, self.now + 120)
    }

    /// `config apply --all`, and `config confirm` if that is needed.
    pub fn publish(&mut self, at: usize, letter: char, file: &str) {
        self.apply(at, letter, file).expect("a good file");
        self.run(2);
        let Machine { history, state, wake, .. } = &mut self.machines[at];
        if state.confirm(self.now, None).is_ok() {
            authoring::confirm(history, state, &self.cluster).expect("a confirmation");
            *wake = 0;
        }
    }

    /// Runs until the living honest machines have this file in force, and fails after `limit` seconds.
    pub fn converge(&mut self, file: &str, limit: u64) {
        let has = |it: &Machine| {
            let is_in_force =
                it.history.layer().is_some_and(|layer| layer.file == file) && it.history.pending().is_none();
            !it.is_on || it.forged.is_some() || is_in_force && it.state.is_converged()
        };
        let end = self.now + limit;
        while !self.machines.iter().all(has) {
            assert!(self.now < end, "{:#?}", Vec::from_iter(self.machines.iter().map(|it| (has(it), &it.view))));
            self.run(1);
        }
        self.run(45);
    }

    pub fn logins(&self) -> Vec<String> {
        self.machines.iter().map(Machine::logins).collect()
    }

    pub fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now += 1;
            (0..self.machines.len()).for_each(|at| self.activate(at));
            let link = |it: &Machine| (it.is_on && !(it.is_fragile && it.has("6666"))).then_some(it.side);
            let links: Vec<_> = self.machines.iter().map(link).collect();
            if links != self.links {
                self.links = links;
                self.machines.iter_mut().for_each(|machine| machine.wake = 0);
            }
            for _ in 0..self.machines.len() * 6 {
                let at = self.rng.below(self.machines.len());
                self.act(at);
            }
            let is_busy = |it: &&Machine| it.is_on && (it.state.deadline().is_some() || !it.is_k3s_ready(self.now));
            self.most_busy = self.most_busy.max(self.machines.iter().filter(is_busy).count());
        }
    }

    /// The unit `node-yaml`.
    fn activate(&mut self, at: usize) {
        let (now, machine) = (self.now, &mut self.machines[at]);
        if !machine.is_on {
            return;
        }
        if let change::Step::Activate(content, effects) = machine.state.next(now) {
            machine.active = String::from_utf8_lossy(&content).into_owned();
            if effects.contains(&Effect::Agent) {
                (machine.follower, machine.requests, machine.has_stepped) = Default::default();
                machine.agent_up = now + AGENT_RESTART_SECS;
            }
            if effects.contains(&Effect::K3s) {
                machine.k3s_up = now + K3S_RESTART_SECS;
            }
            machine.state.activated(Some(now * 100));
            machine.wake = 0;
        }
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        self.links[from].is_some() && self.links[from] == self.links[to]
    }

    /// Has an agent send one request, or take one step.
    fn act(&mut self, at: usize) {
        let (now, machine) = (self.now, &mut self.machines[at]);
        if !machine.is_on || now < machine.agent_up || machine.forged.is_some() {
            return;
        }
        if let Some((to, request)) = machine.requests.pop() {
            return self.send(at, to, request);
        }
        if now < machine.wake {
            return;
        }
        let peer =
            |to| Peer { name: format!("pc{to}"), is_alive: self.reaches(at, to), is_connected: self.reaches(at, to) };
        let others = (0..self.machines.len()).filter(|to| *to != at);
        let peers: BTreeMap<String, Peer> = others.map(|to| (to.to_string(), peer(to))).collect();
        let machine = &mut self.machines[at];
        let is_ready = machine.is_k3s_ready(now);
        let facts = Facts {
            now,
            id: &at.to_string(),
            cluster: &self.cluster,
            peers: &peers,
            may_roll_back: machine.is_trial_boot,
            is_upgrade_running: self.is_upgrade_running,
            is_k3s_ready: Some(&|| is_ready),
        };
        let before = machine.is_doomed.then(|| machine.history.clone());
        let step = machine.follower.step(&facts, &mut machine.history, &mut machine.state);
        machine.is_on = before.is_none_or(|before| before == machine.history);
        (machine.view, machine.has_stepped) = (machine.follower.view(&facts, &machine.history, &machine.state), true);
        let number = |id: &String| id.parse::<usize>().expect("an id");
        let poll = Request::Poll(machine.follower.report().head.as_ref().map(Link::digest));
        match step {
            Step::Poll(peers) => machine.requests = peers.iter().map(|id| (number(id), poll)).collect(),
            Step::Fetch(peer) => machine.requests = vec![(number(&peer), Request::Fetch)],
            Step::Wait(until) => machine.wake = until,
        }
    }

    fn send(&mut self, from: usize, to: usize, request: Request) {
        self.requests += 1;
        let (now, is_reached) = (self.now, self.reaches(from, to));
        let peer = &mut self.machines[to];
        let answers = is_reached && now >= peer.agent_up && (peer.has_stepped || peer.forged.is_some());
        match request {
            Request::Poll(head) => {
                let forged =
                    peer.forged.as_ref().map(|(phase, it)| Report { head: it.links.last().cloned(), phase: *phase });
                let report = answers.then(|| forged.unwrap_or_else(|| peer.follower.report().clone()));
                if answers {
                    peer.follower.was_polled(&from.to_string(), head);
                    peer.wake = 0;
                }
                self.machines[from].follower.polled(now, &to.to_string(), report);
            }
            Request::Fetch => {
                let chain = answers.then(|| peer.forged.as_ref().map_or(peer.history.chain(), |(_, it)| it).clone());
                self.machines[from].follower.fetched(now, &to.to_string(), chain);
            }
        }
    }
}
