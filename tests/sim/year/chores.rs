//! What the owner does about a service that breaks for a cause of its own.

use clusteros_init::upkeep::upgrade::soak::Stage;

use crate::calendar::{HOUR, Incident, MINUTE};
use crate::machine::NAMES;
use crate::world::World;

#[derive(Clone, Copy, Debug)]
pub enum Chore {
    /// Types `node-agent rollback` on this machine, which does not help.
    RollBack(usize),
    /// The data of the machine that soaks a release breaks. The owner repairs it on the same day, or weeks later.
    DataBreaks { is_repaired_soon: bool },
    /// Stops the service, to repair its data.
    Stop(usize),
    /// Has repaired the data, and starts the service.
    Start(usize),
}

impl World {
    pub fn do_chore(&mut self, chore: Chore) {
        match chore {
            Chore::RollBack(at) => self.roll_back_by_command(at),
            Chore::DataBreaks { is_repaired_soon } => self.break_data(is_repaired_soon),
            Chore::Stop(at) => self.machines[at].system_mut().is_service_stopped = true,
            Chore::Start(at) => {
                let (disk, system) = self.machines[at].running();
                disk.spoilt_by = None;
                system.is_service_stopped = false;
                let soak = disk.soak.as_ref().expect("a soak");
                self.audit.upgrades.repaired.insert(soak.version.clone());
            }
        }
    }

    fn break_data(&mut self, is_repaired_soon: bool) {
        let soaks = |at: &usize| {
            let soak = self.machines[*at].disk.soak.as_ref();
            soak.is_some_and(|soak| matches!(soak.stage, Stage::Running { .. })) && !self.is_service_crashing(*at)
        };
        let Some(at) = self.all().find(soaks) else { return };
        self.spoil_data(at);

        if is_repaired_soon {
            self.calendar.schedule(self.now + 6 * HOUR, Incident::Chore(Chore::Stop(at)));
            self.calendar.schedule(self.now + 6 * HOUR + 50 * MINUTE, Incident::Chore(Chore::Start(at)));
        }
    }

    /// `node-agent rollback`, if the machine has a previous image that worked.
    fn roll_back_by_command(&mut self, at: usize) {
        let (disk, system) = self.machines[at].running();
        let running = system.version.clone();
        if !disk.entries.iter().any(|entry| entry.version < running && entry.tries_left.is_none()) {
            return;
        }

        self.log(NAMES[at], "the owner types: node-agent rollback");
        if self.machines[at].disk.soak.as_ref().is_some_and(|soak| soak.suspects(&running)) {
            self.record_harm(at, Vec::new());
        }
        self.bar(at, running);
        self.audit.upgrades.is_back_by_command[at] = true;
        self.audit.progress.forget_misses();
        self.boot_previous_image(at);
        self.machines[at].is_restarting = true;
    }
}
