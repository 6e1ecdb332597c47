//! The owner's edits of cluster.yaml, and the units that follow them.

use std::sync::LazyLock;

use clusteros_init::appliance::channel;
use clusteros_init::appliance::config::change::{self, CONFIRM_TIMEOUT_SECONDS};
use clusteros_init::appliance::config::difference::Effect;
use clusteros_init::appliance::config::shared_config::authoring::{self, Draft};
use clusteros_init::appliance::config::shared_config::follower::{Facts, Step};
use clusteros_init::appliance::config::shared_config::history::Cluster;
use clusteros_init::appliance::config::shared_config::link::Link;
use clusteros_init::appliance::config::shared_config::peers::Peer;
use clusteros_init::cluster::alerts::machine::Event;
use clusteros_init::cluster::alerts::view;
use clusteros_init::config::NodeYaml;
use clusteros_init::upgrade::scheduler;
use clusteros_init::upgrade::ssh_format::line_of_key;
use clusteros_init::upgrade::ssh_signature::SshSignature;
use ed25519_dalek::{Signer, SigningKey};

use crate::calendar::MACHINES;
use crate::machine::{Machine, NAMES, index};
use crate::world::{Timer, World};

static CLUSTER: LazyLock<Cluster> = LazyLock::new(|| Cluster { id: "home".into(), lineage: ["home".into()].into() });

fn key(number: usize) -> SigningKey {
    SigningKey::from_bytes(&[number as u8; 32])
}

fn login(keys: &[usize]) -> String {
    let line = |number: &usize| format!("  - {}\n", line_of_key(key(*number).verifying_key().as_bytes()));
    format!("login:\n  ssh_authorized_keys:\n{}", keys.iter().map(line).collect::<String>())
}

/// The node.yaml of every machine.
pub fn node_yaml() -> String {
    format!("cluster: {{auth_key: 8Jp0nq3mYv1cXo5Zk2Tg7LwRb4HdUe9sAf6Ni+KxMVE=}}\n{}", login(&[0]))
}

/// The settings of alerts and of the channel in a merged file.
pub fn settings(content: &[u8]) -> (view::Settings, Option<scheduler::Settings>) {
    let config = NodeYaml::parse(content).config;
    let alerts = config.alerts();
    let (has_url, has_heartbeat) = (alerts.url.is_some(), alerts.heartbeat.is_some());
    let alerts = view::Settings { has_url, has_heartbeat, after_ms: alerts.after.as_millis() as u64, urls_digest: 0 };
    (alerts, channel::settings(&config))
}

impl World {
    /// Signs and confirms a version, on an idle agent that has the last one. Each replaces an SSH key, and changes the
    /// firewall and the options of k3s.
    pub fn edit_config(&mut self) {
        let is_fit = |machine: &Machine| {
            let is_idle = machine.agent.is_some() && machine.system().trial.is_none();
            is_idle && !machine.is_server && machine.disk.history.layer().map(|it| &it.file) == self.edits.last()
        };
        let Some(at) = self.machines.iter().rposition(is_fit) else { return };
        let (serial, window, wait) = (self.edits.len(), self.calendar.window, self.calendar.wait_secs);
        let file = login(&[serial, serial + 1])
            + &format!("firewall: {{allow: [22, {}]}}\n", 8000 + serial)
            + &format!("k3s: {{server: {{v: {serial}}}, agent: {{v: {serial}}}}}\n")
            + "alerts: {url: 'https://alerts.example/topic', heartbeat: 'https://alerts.example/beat'}\n"
            + &format!("upgrade: {{channel: 'https://files.example', window: '{window}', wait: {wait}s}}\n");
        let (disk, system, _) = self.machines[at].parts();
        let (history, state) = (&mut disk.history, &mut system.config);
        let draft = Draft::new(file.as_bytes(), history, state, &system.config_view, &CLUSTER).expect("a good file");
        let signature = key(serial).sign(&draft.statement.signed_data()).to_bytes();
        let signature = SshSignature { key: key(serial).verifying_key().to_bytes(), signature };
        let deadline = self.now - system.booted + CONFIRM_TIMEOUT_SECONDS;
        draft
            .submit(Link::new(draft.statement.clone(), signature), history, state, &CLUSTER, deadline)
            .expect("a trial");
        authoring::confirm(history, state, &CLUSTER).expect("a confirmation");
        self.edits.push(file);
        self.activate_config(at);
    }

    /// The unit `node-yaml`.
    pub fn activate_config(&mut self, at: usize) {
        let system = self.machines[at].system.as_mut().expect("a running machine");
        let (booted, uptime) = (system.booted, self.now - system.booted);
        let (content, effects) = match system.config.next(uptime) {
            change::Step::Wait(until) => return self.set(at, Timer::NodeYaml, until.map(|until| booted + until)),
            change::Step::Activate(content, effects) => (content, effects),
        };
        system.config.activated(Some(uptime));
        self.log(NAMES[at], format_args!("activates a configuration: {effects:?}"));
        if effects.contains(&Effect::K3s) {
            self.restart_k3s(at);
        }
        if effects.contains(&Effect::Agent) {
            self.stop_agent(at);
            self.after(at, Timer::AgentStart, 1..5);
        } else if let Some(agent) = &mut self.machines[at].agent {
            let alerts;
            (alerts, agent.channel) = settings(&content);
            self.tell_alerts(at, Event::Settings(alerts));
            self.after(at, Timer::Follower, 0..1);
            self.after(at, Timer::Channel, 1..60);
        }
        self.after(at, Timer::NodeYaml, 0..1);
    }

    pub fn follow_config(&mut self, at: usize) {
        let peer = |to: usize| {
            let is_alive = self.sees(at, to);
            (
                NAMES[to].into(),
                Peer { name: NAMES[to].into(), is_alive, is_connected: is_alive && self.has_tunnel(at, to) },
            )
        };
        let peers = (0..MACHINES).filter(|to| *to != at).map(peer).collect();
        let (is_ready, booted) = (self.is_ready(at), self.machines[at].system().booted);
        let facts = Facts {
            now: self.now - booted,
            id: NAMES[at],
            cluster: &CLUSTER,
            peers: &peers,
            may_roll_back: self.machines[at].system().trial.is_some(),
            is_upgrade_running: self.machines[at].disk.ledger.is_turn_running(self.now),
            is_k3s_ready: Some(&|| is_ready),
        };
        let until = loop {
            let (disk, system, agent) = self.machines[at].parts();
            match agent.follower.step(&facts, &mut disk.history, &mut system.config) {
                Step::Poll(names) => names.iter().for_each(|name| self.poll_config(at, index(name), facts.now)),
                Step::Fetch(name) => {
                    let to = index(&name);
                    let chain = self.reaches(at, to).then(|| self.machines[to].disk.history.chain().clone());
                    self.machines[at].parts().2.follower.fetched(facts.now, &name, chain);
                }
                Step::Wait(until) => break until,
            }
        };
        let (disk, system, agent) = self.machines[at].parts();
        let view = agent.follower.view(&facts, &disk.history, &system.config);
        agent.answer.take_if(|_| view != system.config_view);
        system.config_view = view;
        self.set(at, Timer::Follower, Some(booted + until));
        self.activate_config(at);
    }

    fn poll_config(&mut self, from: usize, to: usize, uptime: u64) {
        let head = self.machines[from].disk.history.head().map(Link::digest);
        let report = self.reaches(from, to).then(|| {
            self.after(to, Timer::Follower, 0..2);
            let follower = &mut self.machines[to].parts().2.follower;
            follower.was_polled(NAMES[from], head);
            follower.report().clone()
        });
        self.machines[from].parts().2.follower.polled(uptime, NAMES[to], report);
    }
}
