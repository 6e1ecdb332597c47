//! What the owner reads when a scene dictates the findings of the machines.

mod mishaps;
mod overlaps;
mod owner;
mod senders;

use std::time::Duration;

use clusteros_init::cluster::alerts::journal::News;
use clusteros_init::cluster::alerts::machine::{Alerts, Event};
use clusteros_init::cluster::alerts::message::Health;
use clusteros_init::cluster::alerts::post::Outcome;
use clusteros_init::cluster::alerts::view::{Presence, Settings};
use clusteros_init::findings::{Finding, Kind};

use crate::calendar::{Calendar, Defect, Incident, MINUTE, Outage, set_of};
use crate::machine::{NAMES, index};
use crate::world::{Timer, World};

const SETTINGS: Settings =
    Settings { has_url: true, has_heartbeat: true, after: Duration::from_secs(300), urls_digest: 0 };

fn name(at: usize) -> String {
    NAMES[at].to_owned()
}

fn failed() -> Outcome {
    Outcome::Failed("no route".to_owned())
}

fn full_disk() -> Finding {
    Finding::warning(Kind::DiskFull, "/var", "full", "")
}

impl World {
    /// Healthy machines that have run for a while, with pc0 as their sender.
    fn house(size: usize, seed: u64) -> World {
        let mut world = World::founded(size, seed);
        world.play(10 * MINUTE);
        world
    }

    fn founded(size: usize, seed: u64) -> World {
        let mut world = World::new(seed, Calendar::weekly(seed, (size, 0)));
        world.audit.skips_alerts = true;
        world.loss_percent = 0;
        world.guests.insert("old".to_owned(), "pc99".to_owned());

        for at in world.all() {
            world.configure(at, SETTINGS);
            *world.health(at) = Health::default();
            world.start(at);
        }
        world
    }

    /// Lets time pass after a change of a script.
    fn play(&mut self, secs: u64) {
        for at in self.all() {
            if self.machines[at].agent.is_some() {
                self.show_members(at);
            }
        }
        self.pass(secs);
    }

    /// Boots a machine at once, or restarts its agent.
    fn start(&mut self, at: usize) {
        if !self.machines[at].has_power {
            self.suffer(Incident::Ends(Outage::Power(set_of(&[at]))));
        }
        if self.machines[at].system.is_none() {
            self.boot(at);
        }

        [Timer::Boot, Timer::AgentStart].into_iter().for_each(|timer| self.set(at, timer, None));
        self.start_agent(at);
    }

    /// Powers a machine off. `absence` is how gossip then shows it.
    fn power_off(&mut self, at: usize, absence: Presence) {
        self.cut_power(&[at]);
        self.machines[at].has_left = absence == Presence::Left;
    }

    fn configure(&mut self, at: usize, settings: Settings) {
        self.machines[at].script.settings = Some(settings);
        if self.machines[at].agent.is_some() {
            self.tell_alerts(at, Event::Settings(settings));
        }
    }

    fn health(&mut self, at: usize) -> &mut Health {
        self.machines[at].script.health.get_or_insert_default()
    }

    fn set_tunnels(&mut self, at: usize, has_tunnels: bool) {
        self.machines[at].defects[Defect::BlockedPort as usize] = if has_tunnels { 0 } else { 1 };
    }

    fn set_outcome(&mut self, outcome: &Outcome) {
        self.machines.iter_mut().for_each(|machine| machine.script.outcome = Some(outcome.clone()));
    }

    fn alerts(&self, at: usize) -> &Alerts {
        &self.machines[at].agent.as_ref().expect("an agent").alerts
    }

    fn senders(&self) -> Vec<usize> {
        self.all().filter(|at| self.machines[*at].agent.is_some() && self.alerts(*at).is_sender()).collect()
    }

    fn sender(&self) -> usize {
        let [sender] = self.senders()[..] else { panic!("senders: {:?}", self.senders()) };
        sender
    }

    /// A machine that is not the sender.
    fn non_sender(&self) -> usize {
        (self.sender() + 1) % self.calendar.size
    }

    /// What the owner has read since the last call.
    fn take_news(&mut self) -> Vec<(News, Kind, usize)> {
        self.inbox.told.drain(..).map(|told| (told.item.news, told.item.subject.kind, index(&told.item.node))).collect()
    }
}
