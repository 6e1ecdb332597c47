//! The unit `upgrade-soak`.

use std::time::Duration;

use base::UnixTime;
use clusteros_init::upkeep::lease::{Reason, Urgency};
use clusteros_init::upkeep::upgrade::boot_entry::BOOT_ATTEMPTS;
use clusteros_init::upkeep::upgrade::soak::{Look, Stage, watched};
use clusteros_init::upkeep::upgrade::turn::Survey;
use clusteros_init::upkeep::upgrade::{Baseline, BootEntry};

use crate::audit::Cause;
use crate::machine::NAMES;
use crate::world::{Timer, World};

const PAUSE_SECS: u64 = 30;

impl World {
    pub fn soak(&mut self, at: usize) {
        let (disk, system) = self.machines[at].running();
        let Some(soak) = disk.soak.as_ref().filter(|_| system.trial.is_none()) else { return };

        let step = match soak.stage {
            _ if soak.version != system.version || disk.fallback.is_some() => return,
            Stage::Installed | Stage::Running { .. } => World::watch_image,
            Stage::Failed { .. } => World::leave_image,
            Stage::Passed => return,
        };
        self.after(at, Timer::Soak, PAUSE_SECS..PAUSE_SECS + 1);
        step(self, at);
    }

    fn watch_image(&mut self, at: usize) {
        if self.is_changing(at) {
            return;
        }
        let expected = self.machines[at].disk.baseline.as_ref().map(|it| watched(it.checks.clone()));
        let results = self.run_checks(at, expected.as_ref());

        let now = self.now;
        let (disk, system) = self.machines[at].running();
        let crashes = disk.boots.findings(&system.boot(now), base::UnixTime::from_secs(now), |_| String::new());
        let crashes = crashes.into_iter().map(|crash| crash.key).collect();
        let look = Look { now: UnixTime::from_secs(now), elapsed: Duration::from_secs(PAUSE_SECS), results, crashes };

        let soak = disk.soak.as_mut().expect("a soak");
        soak.observe(&mut system.faults, &look, system.active.soak);
        if !soak.is_open() {
            let text = format!("ends its soak: {:?}", soak.stage);
            self.log(NAMES[at], text);
            self.bar_if_final(at);
        }
    }

    /// The previous image gets a trial of its own.
    fn leave_image(&mut self, at: usize) {
        let objection = self.machines[at].disk.ledger.objection(false, self.is_needed_by_etcd(at));
        if objection.is_some() || self.take_lease(at, Reason::Image, Urgency::Routine).is_err() {
            return;
        }

        let checks = self.run_checks(at, None).passed();
        let (disk, system) = self.machines[at].running();
        let previous = disk.entries.iter().map(|entry| entry.version.clone()).min().expect("an image");
        disk.baseline = Some(Baseline::new(previous.to_string(), checks, 1));
        disk.entries = vec![BootEntry { version: previous, tries_left: Some(BOOT_ATTEMPTS) }];
        disk.fallback = Some(system.version.clone());
        self.reboot(at, Cause::Upgrade);
    }

    pub fn bar_if_final(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let Some(soak) = machine.disk.soak.as_ref().filter(|soak| soak.bars()) else { return };
        machine.disk.has_untold_rollback |= !machine.disk.ledger.bars(&soak.version);
        machine.disk.ledger.bar(soak.version.clone());

        if machine.agent.is_some() {
            self.after(at, Timer::Channel, 0..1);
        }
    }

    /// The agent ends the soak if another machine has done it.
    pub fn end_needless_soak(&mut self, at: usize) {
        let (disk, _, agent) = self.machines[at].parts();
        if agent.is_first || !disk.soak.as_ref().is_some_and(|soak| matches!(soak.stage, Stage::Running { .. })) {
            return;
        }

        let members = self.member_states(at, NAMES[at]);
        let (disk, _, agent) = self.machines[at].parts();
        agent.is_first = !Survey { own: NAMES[at], members: &members, can_drain: false }.has_soaked_for(NAMES[at]);
        if !agent.is_first {
            disk.soak.as_mut().expect("a soak").stage = Stage::Passed;
        }
    }
}
