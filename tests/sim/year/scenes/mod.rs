//! Short scripts on the world of the year, with fixed seeds.
//!
//! A shape such as `(4, 3)` is the number of machines, and how many of them are servers.

mod alerts;
mod edits;
mod releases;
mod thief;
mod versions;

use clusteros_init::cluster::alerts::journal::News;
use clusteros_init::findings::Kind;

use crate::calendar::{Calendar, DAY, Incident, MINUTE, Outage, set_of};
use crate::owner::Edit;
use crate::world::World;

impl World {
    /// A cluster that has its first cluster.yaml. With the seed 0 its first machines are the servers.
    fn settled(calendar: Calendar) -> World {
        let mut world = World::new(0, calendar);
        world.pass(10 * MINUTE);
        world.suffer(Incident::Edit(Edit::Firewall));
        world.pass(51 * MINUTE);
        world
    }

    #[track_caller]
    fn pass_until(&mut self, is_reached: impl Fn(&World) -> bool) {
        let deadline = self.now + DAY;
        while !is_reached(self) {
            assert!(self.now < deadline, "the scene has not reached its next state at {}", self.now);
            self.pass(1);
        }
    }

    fn cut_power(&mut self, machines: &[usize]) {
        self.suffer(Incident::Begins(Outage::Power(set_of(machines))));
    }

    /// Separates these machines from the others. Both sides keep the internet.
    fn partition(&mut self, machines: &[usize]) {
        self.suffer(Incident::Begins(Outage::Partition { machines: set_of(machines), is_online: true }));
    }

    fn end_outages(&mut self) {
        self.outages.clone().into_iter().for_each(|outage| self.suffer(Incident::Ends(outage)));
    }

    /// The first word of the key of each fault and event of a kind that the owner has read.
    fn notices(&self, kind: &Kind) -> Vec<&str> {
        let items = self.inbox.told.iter().map(|told| &told.item);
        let items = items.filter(|it| it.subject.kind == *kind && matches!(it.news, News::Fault | News::Event));
        items.filter_map(|item| item.subject.key.split(' ').next()).collect()
    }

    /// The number of machines that have run a change that fails within its trial.
    fn victims(&self) -> usize {
        self.audit.changes.victims.values().map(|machines| machines.len()).sum()
    }
}
