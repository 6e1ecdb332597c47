//! Performs the actions of alerts, on a network that loses datagrams.

use std::collections::VecDeque;

use clusteros_init::cluster::alerts::machine::{Action, Event};
use clusteros_init::cluster::alerts::message::Message;
use clusteros_init::cluster::alerts::post::Outcome;
use clusteros_init::cluster::alerts::view::{Member, View};
use clusteros_init::cluster::summary::{SharedConfig, Summary};
use clusteros_init::rng::Rng;

use crate::machine::{NAMES, index};
use crate::world::{Timer, World};

const LOSS_PERCENT: usize = 1;

impl World {
    pub fn wake_alerts(&mut self, at: usize) {
        self.tell_alerts(at, Event::Wake);
    }

    pub fn show_members(&mut self, at: usize) {
        let member =
            |(name, presence): (&str, _)| (name.into(), Member { id: name.into(), presence, is_ephemeral: false });
        let members = NAMES.into_iter().zip(self.machines[at].system().members).map(member).collect();
        self.tell_alerts(at, Event::View(Some(View { members, ..View::default() })));
    }

    pub fn tell_alerts(&mut self, at: usize, event: Event) {
        let mut events = VecDeque::from([(at, event)]);
        while let Some((at, event)) = events.pop_front() {
            let (_, system, agent) = self.machines[at].parts();
            agent.alerts.handle((self.now - system.booted) * 1000, event);
            let deadline = agent.alerts.deadline().map(|ms| system.booted + ms.div_ceil(1000));
            self.set(at, Timer::Alerts, deadline);
            while let Some(action) = self.machines[at].parts().2.alerts.next_action() {
                events.extend(self.perform(at, action));
            }
        }
    }

    fn perform(&mut self, at: usize, action: Action) -> Option<(usize, Event)> {
        let outcome = if self.is_online(at) { Outcome::Delivered } else { Outcome::Failed("no route".to_owned()) };
        let mut receiver =
            |name: &str| Some(index(name)).filter(|to| self.reaches(at, *to) && self.rng.below(100) >= LOSS_PERCENT);
        match action {
            Action::Send(name, message) => Some((receiver(&name)?, Event::Message(NAMES[at].to_owned(), message))),
            Action::AskSummary(name) => receiver(&name).map(|to| (at, Event::Summary(name, self.summary(to)))),
            Action::Inspect => Some((at, Event::Inspected(self.inspect(at)))),
            Action::Post(post) => {
                if outcome == Outcome::Delivered {
                    self.audit_post(at, &post);
                }
                Some((at, Event::Posted(outcome)))
            }
            Action::Heartbeat => {
                if outcome == Outcome::Delivered {
                    self.audit_heartbeat();
                }
                Some((at, Event::HeartbeatSent(outcome)))
            }
            Action::Store(stored) => {
                self.machines[at].disk.journal = Some(stored);
                None
            }
        }
    }

    fn summary(&self, at: usize) -> Box<Summary> {
        let summary = Summary { config: Some(SharedConfig::default()), ..Summary::default() };
        Box::new(summary.with_findings(&self.findings(at)))
    }

    /// `node-agent alerts mute`, or `unmute`, on the last machine whose agent runs.
    pub fn mute_full_disk(&mut self, at: usize, is_muted: bool) {
        let message = Message::Mute(format!("{}/disk_full/data", NAMES[at]), is_muted);
        let on = self.machines.iter().rposition(|machine| machine.agent.is_some()).expect("an agent");
        self.tell_alerts(on, Event::Message(NAMES[on].to_owned(), message));
        self.audit.machines[at].set_muted(is_muted.then_some(self.now));
    }
}
