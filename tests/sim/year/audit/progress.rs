//! A good release reaches every machine within the windows that its soaks need, or the owner is told what the whole
//! cluster waits for. A line about one machine that lags is no such explanation.

use std::collections::BTreeMap;

use clusteros_init::cluster::alerts::journal::{Item, News};
use clusteros_init::findings::Kind;
use clusteros_init::upkeep::upgrade::Version;

use super::fault::Last;
use crate::calendar::{Defect, HOUR, MACHINES, MINUTE, START, WINDOW_SECS};
use crate::machine::NAMES;
use crate::release::Quality;
use crate::world::World;

/// An install, a reboot and a trial boot take at most this long.
const TURN_SECS: u64 = 15 * MINUTE;

#[derive(Default)]
pub struct Progress {
    /// When something has last happened that may cost a window, without lasting long enough for a post.
    pub mishap: Last,
    /// The last period that was checked.
    period: u64,
    /// The image of each machine at the end of that period.
    images: [Option<Version>; MACHINES],
    /// The number of calm windows in a row in which each machine has got no release, although a good one was offered.
    misses: [usize; MACHINES],
}

impl Progress {
    /// A machine that the owner has rolled back may go before those that have waited.
    pub fn forget_misses(&mut self) {
        self.misses = [0; MACHINES];
    }
}

/// Whether a line about harm says that more than its own machine waits.
pub fn concerns_all(item: &Item) -> bool {
    item.text.contains("the other machines wait")
}

impl World {
    /// Records whether a fault is present with which a rollout may take longer. A failing service is none.
    pub(super) fn record_mishaps(&mut self) {
        let slows = |at: usize| {
            let defects = [Defect::ReadOnlyDisk, Defect::NoInodes, Defect::WrongClock, Defect::BlockedPort];
            defects.into_iter().any(|defect| self.has(at, defect)) || self.is_behind(at)
        };
        let has_mishap = !self.outages.is_empty() || self.living().any(slows);
        self.audit.progress.mishap.record(has_mishap, self.now);
    }

    /// Once in each period, checks what the window of the last period has achieved.
    pub fn audit_last_window(&mut self) {
        let period = (self.now - START) / self.calendar.period_secs;
        // The windows of a storm are too close for a second try.
        if period == self.audit.progress.period || self.calendar.is_storm {
            return;
        }
        let images = std::array::from_fn(|at| self.machines.get(at).and_then(|machine| machine.image.clone()));
        let before = std::mem::replace(&mut self.audit.progress.images, images);
        self.audit.progress.period = period;

        let opened = self.calendar.window_start(period - 1);
        let (offered, (quality, _)) = self.releases.iter().rfind(|(_, (_, time))| *time < opened).expect("a release");
        let is_calm = !self.audit.progress.mishap.was_true_since(opened - HOUR);
        if *quality != Quality::Good || !is_calm || self.is_wait_explained(offered, opened) {
            return self.audit.progress.forget_misses();
        }

        let has_advanced = |at: usize| self.machines[at].image > before[at];
        let lacks = |at: usize| self.machines[at].image.as_ref() < Some(offered);
        let passed_over = Vec::from_iter(self.living().filter(|at| lacks(*at) && !has_advanced(*at)));
        let is_any_ahead = self.living().any(has_advanced);
        assert!(passed_over.is_empty() || is_any_ahead, "no machine has got {offered}, and no post says why");

        let windows = self.needed_windows();
        for (at, misses) in self.audit.progress.misses.iter_mut().enumerate() {
            *misses = if passed_over.contains(&at) { *misses + 1 } else { 0 };
            assert!(*misses < windows, "{} has got no release in {windows} windows, and no post says why", NAMES[at]);
        }
    }

    /// The number of windows in which each machine has a turn. The first machine soaks each release anew.
    pub(super) fn needed_windows(&self) -> usize {
        if !self.calendar.has_different_units {
            return 1;
        }
        let turns = WINDOW_SECS.div_ceil(self.calendar.soak_secs + TURN_SECS) as usize;
        (self.calendar.size - 1).div_ceil(turns - 1)
    }

    /// Whether the owner has been told, in or before the window that has `opened`, why no machine gets `offered`.
    fn is_wait_explained(&self, offered: &Version, opened: u64) -> bool {
        let lines = self.inbox.told.iter().filter(|told| told.item.subject.kind == Kind::Upgrade);
        let last_lines =
            BTreeMap::from_iter(lines.map(|told| ((&told.item.subject.key, &told.item.subject.node), told)));

        last_lines.into_iter().any(|((key, _), told)| {
            let was_open = told.item.news != News::Recovery || told.time >= opened;
            let holds_all = match key.as_str() {
                "blocked" => true,
                "harm" => concerns_all(&told.item),
                _ => *key == format!("stopped {offered}"),
            };
            was_open && holds_all
        })
    }
}
