//! Performs the actions of the alerts' state machine, on a network that loses datagrams.

use std::collections::VecDeque;

use clusteros_init::base::rng::Rng;
use clusteros_init::cluster::alerts::journal::Item;
use clusteros_init::cluster::alerts::machine::{Action, Event};
use clusteros_init::cluster::alerts::message::{Health, Message};
use clusteros_init::cluster::alerts::post::Outcome;
use clusteros_init::cluster::alerts::view::{Member, Presence, View};
use clusteros_init::cluster::summary::Summary;

use crate::calendar::MACHINES;
use crate::machine::{NAMES, index};
use crate::world::{Timer, World};
use base::Time;

/// A line of a post that the owner has read.
pub struct Told {
    pub time: u64,
    pub sender: usize,
    pub item: Item,
}

/// What the outside service for alerts has received, and what that has cost.
#[derive(Default)]
pub struct Inbox {
    pub told: Vec<Told>,
    /// How many of those lines the owner has acted on.
    pub read: usize,
    pub posts: usize,
    /// The times of all posts, including those that have failed.
    pub attempts: Vec<u64>,
    pub heartbeats: Vec<u64>,
    /// Whether it refuses all posts, while heartbeats work.
    pub is_revoked: bool,
    /// The number of datagrams between the machines.
    pub messages: usize,
    /// How often each machine has written its journal.
    pub writes: [usize; MACHINES],
}

impl World {
    pub fn wake_alerts(&mut self, at: usize) {
        self.tell_alerts(at, Event::Wake);
    }

    /// Passes the membership, as the gossip of the machine `at` shows it, to its alerts.
    pub fn show_members(&mut self, at: usize) {
        let own = &self.machines[at];
        let member = |other: usize| {
            let script = &self.machines[other].script;
            let presence = match own.system().members[other] {
                _ if own.script.is_blind && other != at => Presence::Unknown,
                presence => presence,
            };
            let member = Member { id: NAMES[other].into(), presence, is_ephemeral: script.is_ephemeral };
            (!script.is_removed).then(|| (NAMES[other].into(), member))
        };

        let members = self.all().filter_map(member).collect();
        let view = View { members, guests: self.guests.clone(), is_blind: own.script.is_blind };
        let event = if own.script.is_removed { Event::View(None) } else { Event::View(Some(view)) };
        self.tell_alerts(at, event);
    }

    /// Passes an event to the alerts of the machine `at`, and performs all actions that follow, on any machine.
    pub fn tell_alerts(&mut self, at: usize, event: Event) {
        let mut events = VecDeque::from([(at, event)]);
        while let Some((at, event)) = events.pop_front() {
            let (_, system, agent) = self.machines[at].parts();
            agent.alerts.handle(Time::from_secs(self.now - system.booted), event);
            let deadline = agent.alerts.deadline().map(|at| system.booted + at.millis().div_ceil(1000));
            self.set(at, Timer::Alerts, deadline);
            while let Some(action) = self.machines[at].agent_mut().alerts.next_action() {
                events.extend(self.perform(at, action));
            }
        }
    }

    /// Performs an action of the machine `at`. Returns the event that results, and the machine that gets it.
    fn perform(&mut self, at: usize, action: Action) -> Option<(usize, Event)> {
        let outcome = match &self.machines[at].script.outcome {
            Some(scripted) => scripted.clone(),
            None if self.is_online(at) => Outcome::Delivered,
            None => Outcome::Failed("no route".to_owned()),
        };
        if matches!(action, Action::Send(..)) {
            self.inbox.messages += 1;
        }

        let mut receiver = |name: &str| {
            let to = index(name);
            let arrives = self.reaches(at, to) && self.rng.below(100) >= self.loss_percent;
            arrives.then_some(to)
        };
        match action {
            Action::Send(name, message) => {
                let to = receiver(&name).filter(|to| !self.machines[*to].script.ignores_polls)?;
                Some((to, Event::Message(NAMES[at].to_owned(), message)))
            }
            Action::AskSummary(name) => receiver(&name).map(|to| (at, Event::Summary(name, self.summary(to)))),
            Action::Inspect => Some((at, Event::Inspected(self.inspect(at)))),
            Action::Post(_) if self.machines[at].script.hangs => None,
            Action::Post(_) if self.inbox.is_revoked => Some((at, Event::Posted(Outcome::Failed("403".to_owned())))),
            Action::Post(post) => {
                self.inbox.attempts.push(self.now);
                if outcome == Outcome::Delivered {
                    self.audit_post(at, &post);
                    self.inbox.posts += 1;
                    self.inbox.told.extend(post.items.into_iter().map(|item| Told {
                        time: self.now,
                        sender: at,
                        item,
                    }));
                }
                Some((at, Event::Posted(outcome)))
            }
            Action::Heartbeat => {
                if outcome == Outcome::Delivered {
                    self.audit_heartbeat();
                    self.inbox.heartbeats.push(self.now);
                }
                Some((at, Event::HeartbeatSent(outcome)))
            }
            Action::Store(stored) => {
                self.machines[at].disk.journal = Some(stored);
                self.inbox.writes[at] += 1;
                None
            }
        }
    }

    fn summary(&self, at: usize) -> Box<Summary> {
        let script = &self.machines[at].script;
        let summary = Summary::default();
        Box::new(match script.health.clone() {
            Some(Health { problem, findings, .. }) => {
                Summary { healthy: Some(problem.is_none()), problem, findings, ..summary }
            }
            None => summary.with_findings(&self.findings(at)),
        })
    }

    /// `node-agent alerts mute`, or `unmute`, on the last machine whose agent runs.
    pub fn mute_full_disk(&mut self, at: usize, is_muted: bool) {
        let message = Message::Mute(format!("{}/disk_full/data", NAMES[at]), is_muted);
        let on = self.machines.iter().rposition(|machine| machine.agent.is_some()).expect("an agent");
        self.tell_alerts(on, Event::Message(NAMES[on].to_owned(), message));
        self.audit.machines[at].set_muted(is_muted.then_some(self.now));
    }
}
