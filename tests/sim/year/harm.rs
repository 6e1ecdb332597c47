//! Data that a release spoils, and what `applianced` remembers of a failed release.

use std::time::Duration;

use clusteros_init::upkeep::checks::Check;
use clusteros_init::upkeep::upgrade::harm::{Harm, Look};

use crate::calendar::Incident;
use crate::machine::{Machine, NAMES};
use crate::world::{Timer, World};

const PAUSE_SECS: u64 = 30;

impl World {
    /// Spoils the data of the owner's service. The owner restores it only after the next two windows.
    pub fn spoil_data(&mut self, at: usize) {
        let (disk, system) = self.machines[at].running();
        let was_intact = disk.spoilt_by.is_none();
        disk.spoilt_by = Some(system.version.clone());
        if was_intact {
            self.calendar.schedule(self.now + self.calendar.period_secs * 5 / 2, Incident::Restored(at));
        }
    }

    /// Records that the running image has failed these checks.
    pub fn record_harm(&mut self, at: usize, failed: Vec<Check>) {
        let (disk, system) = self.machines[at].running();
        let Some(baseline) = disk.baseline.as_ref().filter(|baseline| baseline.is_of_upgrade()) else { return };

        let mut harm = Harm::possible(&system.version, baseline, disk.harm.take());
        harm.blame(failed);
        disk.harm = Some(harm);
    }

    pub fn watch_harm(&mut self, at: usize) {
        let Some(harm) = self.machines[at].disk.harm.as_ref().filter(|harm| !harm.suspects().is_empty()) else {
            return;
        };
        let before = harm.finding();
        let mut results = self.run_checks(at, Some(harm.suspects()));
        results.excuse_mistakes(false);

        let units = self.units(at);
        let Machine { disk, system: Some(system), own_units, .. } = &mut self.machines[at] else { return };
        let harm = disk.harm.as_mut().expect("a record");
        let look = Look { results: &results, units: &units, own_units };
        let culprit = harm.observe(&mut system.streaks, look, Duration::from_secs(PAUSE_SECS));
        let after = harm.finding().map(|finding| finding.text);
        if after != before.map(|finding| finding.text) {
            self.log(NAMES[at], format_args!("notes the harm {after:?}"));
        }
        if let Some(culprit) = culprit {
            self.bar(at, culprit);
        }
        self.after(at, Timer::Soak, PAUSE_SECS..PAUSE_SECS + 1);
    }

    /// The owner deletes the record.
    pub fn give_up_harm(&mut self, at: usize) {
        let Some(harm) = self.machines[at].disk.harm.take() else { return };
        if let Some(culprit) = harm.culprit() {
            self.bar(at, culprit.clone());
        }
    }
}
