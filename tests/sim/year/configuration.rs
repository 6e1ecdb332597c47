//! The units that follow cluster.yaml.

use std::sync::LazyLock;
use std::time::Duration;

use base::{Time, UnixTime};
use clusteros_init::cluster::alerts::machine::Event;
use clusteros_init::cluster::alerts::view;
use clusteros_init::config::NodeYaml;
use clusteros_init::config::k3s_binary::K3sBinary;
use clusteros_init::upkeep::k3s_binary::ARCHITECTURE;
use clusteros_init::upkeep::lease::{Reason, Urgency};
use clusteros_init::upkeep::settings::change::{self, Proof, State};
use clusteros_init::upkeep::settings::difference::Effect;
use clusteros_init::upkeep::settings::shared_config::follower::{Facts, Step};
use clusteros_init::upkeep::settings::shared_config::history::{Chain, Cluster, History};
use clusteros_init::upkeep::settings::shared_config::link::{Digest, Link};
use clusteros_init::upkeep::settings::shared_config::peers::{Peer, Phase, Report};
use clusteros_init::upkeep::upgrade::window::OwnWindow;
use clusteros_init::upkeep::upgrade::{channel_settings, scheduler};

use crate::audit::Cause;
use crate::binary::{self, Build};
use crate::calendar::{Incident, Outage, set_of};
use crate::machine::{NAMES, index};
use crate::owner::Values;
use crate::script::Tear;
use crate::world::{Timer, World};

pub static CLUSTER: LazyLock<Cluster> =
    LazyLock::new(|| Cluster { id: "home".into(), lineage: ["home".into()].into() });

/// What the units have read from a merged file.
pub struct Active {
    /// The lines of `authorized_keys`.
    pub keys: Vec<String>,
    pub values: Values,
    pub binary: K3sBinary,
    pub alerts: view::Settings,
    pub channel: Option<scheduler::Settings>,
    pub window: Option<OwnWindow>,
    pub soak: Duration,
}

impl Active {
    pub fn of(content: &[u8]) -> Active {
        let NodeYaml { config, login, k3s_binary, .. } = NodeYaml::parse(content);
        let json = serde_json::to_value(&config).expect("plain data");
        let values = Values {
            ports: serde_json::from_value(json["firewall"]["allow"].clone()).unwrap_or_default(),
            options: ["agent", "server"].map(|role| json["k3s"][role]["v"].as_i64().unwrap_or(0)),
            build: Build::of(k3s_binary.of(ARCHITECTURE).map(|binary| binary.sha256)),
        };

        let alerts = config.alerts();
        let has_url = alerts.url.is_some();
        let has_heartbeat = alerts.heartbeat.is_some();
        Active {
            keys: login.keys,
            values,
            binary: k3s_binary,
            alerts: view::Settings { has_url, has_heartbeat, after: alerts.after, urls_digest: 0 },
            channel: channel_settings::settings(&config, Default::default),
            window: channel_settings::own_window(&config, Default::default, UnixTime::EPOCH),
            soak: config.upgrade().soak,
        }
    }
}

impl World {
    /// Wakes the units after a command.
    pub fn config_changed(&mut self, at: usize) {
        self.activate_config(at);
        if self.machines[at].agent.is_some() {
            self.after(at, Timer::Follower, 0..1);
        }
    }

    /// The unit `node-yaml`.
    pub fn activate_config(&mut self, at: usize) {
        let (disk, system) = self.machines[at].running();
        let booted = system.booted;
        let uptime = self.now - system.booted;
        let (content, effects) = match system.config.next(Time::from_secs(uptime)) {
            change::Step::Wait(until) => {
                return self.set(at, Timer::NodeYaml, until.map(|until| booted + until.secs()));
            }
            change::Step::Activate(content, effects) => (content, effects),
        };
        system.config.activated(Some(uptime));
        system.active = Active::of(&content);
        let alerts = system.active.alerts;
        let channel = system.active.channel.clone();
        let values = system.active.values.clone();
        let is_trial = system.config.shared_trial().is_some_and(|trial| trial.proof == Proof::Health);

        if effects.contains(&Effect::K3sBinary) {
            system.binary = binary::Unit::new(self.now, &system.active, &disk.k3s);
            self.set(at, Timer::Binary, Some(self.now + 1));
        }
        self.log(NAMES[at], format_args!("activates {values:?}: {effects:?}"));
        if effects.contains(&Effect::K3s) {
            self.restart_k3s(at, if is_trial { Cause::Edit } else { Cause::WayBack });
        }
        if effects.contains(&Effect::Agent) {
            self.stop_agent(at);
            self.after(at, Timer::AgentStart, 1..5);
        } else if let Some(agent) = &mut self.machines[at].agent {
            agent.channel = channel;
            self.tell_alerts(at, Event::Settings(alerts));
            self.after(at, Timer::Follower, 0..1);
            self.after(at, Timer::Channel, 1..60);
        }
        self.after(at, Timer::NodeYaml, 0..1);
    }

    /// Runs the follower of cluster.yaml on the machine `at` until it waits.
    pub fn follow_config(&mut self, at: usize) {
        let peer = |to: usize| (NAMES[to].into(), Peer { name: NAMES[to].into(), is_alive: self.sees(at, to) });
        let peers = self.others(at).map(peer).collect();
        let booted = self.machines[at].system().booted;
        let facts = Facts {
            now: Time::from_secs(self.now - booted),
            name: NAMES[at],
            cluster: &CLUSTER,
            peers: &peers,
            may_roll_back: self.machines[at].system().trial.is_some(),
            k3s: self.role(at),
            judge_k3s: &self.judge_of_settings(at),
        };

        let until = loop {
            let may_tear = self.machines[at].script.tear.is_some();
            let (disk, system, agent) = self.machines[at].parts();
            let before = may_tear.then(|| (disk.history.clone(), system.config.clone()));
            let step = agent.follower.step(&facts, &mut disk.history, &mut system.config);
            if let Some((history, state)) = before
                && self.tear_write(at, &history, state)
            {
                return;
            }

            match step {
                Step::Poll(names) => {
                    let head = self.offered_chain(at).links.last().map(Link::digest);
                    names.iter().for_each(|name| self.poll_config(at, index(name), head));
                }
                Step::Fetch(name) => {
                    let to = index(&name);
                    let chain = self.reaches(at, to).then(|| self.offered_chain(to).clone());
                    let script = &mut self.machines[to].script;
                    if chain.is_some() && chain == script.forged {
                        script.forged_fetches += 1;
                    }
                    if let Some(chain) = &chain {
                        self.audit_arrival(at, &chain.file);
                    }
                    self.machines[at].agent_mut().follower.fetched(facts.now, &name, chain);
                }
                Step::TakeLease(reason) => {
                    let result = self.take_lease(at, reason, Urgency::Owner);
                    self.machines[at].agent_mut().follower.leased(result);
                }
                Step::ReleaseLease => {
                    self.release_lease(at, Reason::Settings);
                    self.release_lease(at, Reason::K3sSettings);
                }
                Step::Examine(only) => {
                    let examination = self.examine(at, only.as_ref());
                    self.machines[at].agent_mut().follower.examined(examination);
                }
                Step::Wait(until) => break until,
            }
        };
        let (disk, system, agent) = self.machines[at].parts();
        let view = agent.follower.view(&facts, &disk.history, &system.config);
        if view != system.config_view {
            agent.answer = None;
        }
        let is_news = view.pending != system.config_view.pending;
        system.config_view = view;
        if is_news {
            let text = format!("has pending: {:?}", system.config_view.pending);
            self.log(NAMES[at], text);
        }

        self.set(at, Timer::Follower, Some(booted + until.secs()));
        self.activate_config(at);
    }

    /// Simulates a torn write, if the script asks for one now. `history` and `state` are those from before the step.
    /// Returns whether the agent has ended after storing only the history.
    fn tear_write(&mut self, at: usize, history: &History, state: State) -> bool {
        let machine = &mut self.machines[at];
        let Some((tear, writes)) = machine.script.tear else { return false };
        if machine.disk.history == *history {
            return false;
        }
        if writes > 0 {
            machine.script.tear = Some((tear, writes - 1));
            return false;
        }

        machine.script.tear = None;
        machine.system_mut().config = state;
        self.log(NAMES[at], format_args!("stores only its history: {tear:?}"));
        match tear {
            Tear::PowerCut => {
                self.suffer(Incident::Begins(Outage::Power(set_of(&[at]))));
                self.suffer(Incident::Ends(Outage::Power(set_of(&[at]))));
            }
            Tear::AgentCrash => {
                self.stop_agent(at);
                self.start_agent(at);
            }
        }
        true
    }

    fn offered_chain(&self, at: usize) -> &Chain {
        self.machines[at].script.forged.as_ref().unwrap_or(self.machines[at].disk.history.chain())
    }

    pub fn poll_config(&mut self, from: usize, to: usize, head: Option<Digest>) {
        self.config_polls += 1;
        let report = if self.reaches(from, to) { Some(self.answer_poll(from, to, head)) } else { None };

        let uptime = self.uptime(from);
        let agent = self.machines[from].agent_mut();
        if report.is_none() {
            agent.named[to] = None;
        }
        agent.follower.polled(Time::from_secs(uptime), NAMES[to], report);
    }

    /// The answer of `to` to a poll. The program takes a step after each poll; the simulation skips the steps that
    /// would find nothing to do.
    fn answer_poll(&mut self, from: usize, to: usize, head: Option<Digest>) -> Report {
        let agent = self.machines[to].agent_mut();
        let report = agent.follower.report().clone();
        let is_news = head.is_none() || agent.named[from] != head;
        if is_news {
            agent.named[from] = head;
            agent.follower.was_polled(NAMES[from], head);
            self.after(to, Timer::Follower, 0..2);
        }

        let script = &self.machines[to].script;
        Report {
            head: script.forged.as_ref().map_or(report.head, |chain| chain.links.last().cloned()),
            phase: if script.seems_busy { Phase::Busy } else { report.phase },
            ..report
        }
    }
}
