//! The unit `upgrade-soak`.

use std::time::Duration;

use base::UnixTime;
use clusteros_init::upkeep::lease::{Reason, Urgency};
use clusteros_init::upkeep::upgrade::boot_entry::BOOT_ATTEMPTS;
use clusteros_init::upkeep::upgrade::soak::{Look, Stage, watched};
use clusteros_init::upkeep::upgrade::turn::Survey;
use clusteros_init::upkeep::upgrade::{Baseline, BootEntry, Version};

use crate::audit::Cause;
use crate::machine::NAMES;
use crate::world::{Timer, World};

const PAUSE_SECS: u64 = 30;

impl World {
    pub fn soak(&mut self, at: usize) {
        let (disk, system) = self.machines[at].running();
        if system.trial.is_some() {
            return;
        }

        let own = disk.soak.as_ref().filter(|soak| soak.version == system.version && disk.fallback.is_none());
        let has_failed = match own.map(|soak| &soak.stage) {
            Some(Stage::Installed | Stage::Running { .. }) => false,
            Some(Stage::Failed { .. }) => true,
            Some(Stage::Passed) | None => return self.watch_harm(at),
        };
        self.after(at, Timer::Soak, PAUSE_SECS..PAUSE_SECS + 1);
        if has_failed {
            self.leave_image(at);
        } else {
            self.watch_image(at);
        }
    }

    fn watch_image(&mut self, at: usize) {
        if self.is_changing(at) {
            return;
        }
        let expected = self.machines[at].disk.baseline.as_ref().map(|it| watched(it.checks.clone()));
        let mut results = self.run_checks(at, expected.as_ref());
        results.excuse_mistakes(false);

        let now = self.now;
        let (disk, system) = self.machines[at].running();
        let crashes = disk.boots.findings(&system.boot(now), base::UnixTime::from_secs(now), |_| String::new());
        let crashes = crashes.into_iter().map(|crash| crash.key).collect();
        let look = Look { now: UnixTime::from_secs(now), elapsed: Duration::from_secs(PAUSE_SECS), results, crashes };

        let soak = disk.soak.as_mut().expect("a soak");
        soak.observe(&mut system.faults, &look, system.active.soak);
        if !soak.is_open() {
            let text = format!("ends its soak: {:?}", soak.stage);
            if soak.stage != Stage::Passed {
                let failed = look.results.0.iter().filter(|(_, result)| result.is_err());
                self.record_harm(at, failed.map(|(check, _)| check.clone()).collect());
            }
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
        self.boot_previous_image(at);
    }

    pub fn boot_previous_image(&mut self, at: usize) {
        let checks = self.run_checks(at, None).passed();
        let (disk, system) = self.machines[at].running();
        let previous = disk.entries.iter().map(|entry| entry.version.clone()).min().expect("an image");
        disk.baseline = Some(Baseline { is_rollback: true, ..Baseline::new(previous.to_string(), checks, 1) });
        disk.entries = vec![BootEntry { version: previous, tries_left: Some(BOOT_ATTEMPTS) }];
        disk.fallback = Some(system.version.clone());
        self.reboot(at, Cause::Upgrade);
    }

    pub fn bar_if_final(&mut self, at: usize) {
        if let Some(soak) = self.machines[at].disk.soak.as_ref().filter(|soak| soak.bars()) {
            self.bar(at, soak.version.clone());
        }
    }

    pub fn bar(&mut self, at: usize, version: Version) {
        let machine = &mut self.machines[at];
        machine.disk.has_untold_rollback |= !machine.disk.ledger.bars(&version);
        machine.disk.ledger.bar(version);

        if machine.agent.is_some() {
            self.after(at, Timer::Channel, 0..1);
        }
    }

    /// Ends the soak if another machine has already soaked the same image, as the agent does.
    pub fn end_needless_soak(&mut self, at: usize) {
        let (disk, _, agent) = self.machines[at].parts();
        let is_soaking = disk.soak.as_ref().is_some_and(|soak| matches!(soak.stage, Stage::Running { .. }));
        if agent.is_first || !is_soaking {
            return;
        }

        let members = self.member_states(at, NAMES[at]);
        let (disk, _, agent) = self.machines[at].parts();
        let survey = Survey { own: NAMES[at], members: &members };
        let is_needless = survey.has_soaked_for(NAMES[at]);
        agent.is_first = !is_needless;
        if is_needless {
            disk.soak.as_mut().expect("a soak").stage = Stage::Passed;
        }
    }
}
