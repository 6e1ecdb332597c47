//! The image of each machine, as this machine has last seen it, and the progress of a rollout that follows from those
//! images.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::upgrade::ledger::{Attempt, Ledger};
use crate::upgrade::manifest::Claim;
use crate::upgrade::releases::Release;
use crate::upgrade::window::{OwnWindow, Window};
use crate::upgrade::{Architecture, Version};
use base::UnixTime;

/// A machine that lags for this long (7.5 days) is reported. A week would be too short for a machine with a weekly
/// window.
const MAX_LAG: Duration = Duration::from_secs(7 * 86_400 + 12 * 3600);

/// The machines by their names, also those that are off.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Fleet(BTreeMap<String, Machine>);

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
struct Machine {
    image: Claim,
    /// Since when it has lacked a release that works on another machine. A later release does not reset that.
    #[serde(with = "base::time::seconds")]
    lags_since: Option<UnixTime>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    window: Option<OwnWindow>,
}

/// How far the machines are with a release.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Rollout<'a> {
    /// All of this many have it.
    Done(usize),
    /// No further machine takes it by itself.
    Barred,
    /// The rollout waits for the result of this attempt.
    Trying(&'a Attempt),
    /// The machine of this attempt has gone back, and tries once more.
    Suspended(&'a Attempt),
    /// These have yet to take it.
    Waiting(Vec<&'a str>),
}

impl Machine {
    fn has(&self, release: &Release) -> bool {
        release.version_for(&self.image.architecture).is_some_and(|new| self.image.version >= *new)
    }
}

impl Fleet {
    /// Records the image of a member that has answered; `None` if it is no machine.
    pub fn see(&mut self, name: &str, image: Option<Claim>) {
        match image {
            None => {
                self.0.remove(name);
            }
            Some(image) if self.0.get(name).is_some_and(|known| known.image == image) => {}
            Some(image) => {
                self.0.insert(name.to_owned(), Machine { image, lags_since: None, window: None });
            }
        }
    }

    pub fn see_window(&mut self, name: &str, window: Option<&OwnWindow>) {
        if let Some(machine) = self.0.get_mut(name) {
            machine.window = window.cloned();
        }
    }

    /// The window of the machine `name`. A machine that has reported none has the window of the `keeper`.
    pub fn window_of(&self, name: &str, keeper: Option<&Window>, now: UnixTime) -> Option<Window> {
        match self.0.get(name).and_then(|machine| machine.window.as_ref()) {
            Some(own) => own.resolve(keeper, now),
            None => keeper.cloned(),
        }
    }

    /// The windows of the `keeper` and of all machines.
    pub fn windows(&self, keeper: Option<&Window>, now: UnixTime) -> Vec<Window> {
        let reported = BTreeSet::from_iter(self.0.values().filter_map(|machine| machine.window.as_ref()));

        let mut windows = Vec::from_iter(keeper.cloned());
        for own in reported {
            if let Some(window) = own.resolve(keeper, now)
                && Some(&window) != keeper
            {
                windows.push(window);
            }
        }
        windows
    }

    /// Whether any machine has reported a window.
    pub fn has_window(&self) -> bool {
        self.0.values().any(|machine| matches!(machine.window, Some(OwnWindow::At { .. })))
    }

    pub fn retain(&mut self, is_member: impl Fn(&str) -> bool) {
        self.0.retain(|name, _| is_member(name));
    }

    pub fn architectures(&self) -> impl Iterator<Item = &Architecture> {
        self.0.values().map(|machine| &machine.image.architecture)
    }

    pub fn version_of(&self, name: &str) -> Option<&Version> {
        self.0.get(name).map(|machine| &machine.image.version)
    }

    /// Whether a machine lacks `release`.
    pub fn lacks(&self, release: &Release) -> bool {
        self.lacking(release).next().is_some()
    }

    /// The names of the machines that lack `release`.
    pub fn lacking(&self, release: &Release) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|(_, machine)| !machine.has(release)).map(|(name, _)| name.as_str())
    }

    /// The machine with the oldest image of those that lack `release`.
    pub fn oldest_lacking(&self, release: &Release) -> Option<&str> {
        self.lacking(release).min_by_key(|name| self.version_of(name))
    }

    /// Whether a machine has `release`, and no result is awaited.
    pub fn has_proven(&self, release: &Release, ledger: &Ledger) -> bool {
        ledger.open_attempt().is_none() && self.0.values().any(|machine| machine.has(release))
    }

    /// The state of the rollout, as the status shows it. Keepers that have seen the same ledger and versions get the
    /// same result.
    pub fn rollout<'a>(&'a self, release: &Release, ledger: &'a Ledger) -> Rollout<'a> {
        if release.is_barred(ledger) && self.lacks(release) {
            return Rollout::Barred;
        }
        match ledger.open_attempt().filter(|attempt| self.0.contains_key(&attempt.node)) {
            Some(attempt) => Rollout::Trying(attempt),
            None => self.progress(release),
        }
    }

    /// Like [`Fleet::rollout`], but only by the machines' versions, without the ledger.
    pub fn progress(&self, release: &Release) -> Rollout<'_> {
        let lacking = Vec::from_iter(self.lacking(release));
        if lacking.is_empty() { Rollout::Done(self.0.len()) } else { Rollout::Waiting(lacking) }
    }

    /// Records which machines lag at the time `now`, which is trusted.
    pub fn time_lags(&mut self, now: UnixTime, release: &Release, ledger: &Ledger) {
        let is_proven = self.has_proven(release, ledger);
        let newest = self.0.values().map(|machine| &machine.image.version).max().cloned();

        for machine in self.0.values_mut() {
            let offered = release.version_for(&machine.image.architecture);
            // `None` is less than any version, so a machine does not lag if the release has no image for it.
            let lags = Some(&machine.image.version) < offered && Some(&machine.image.version) < newest.as_ref();
            machine.lags_since = match machine.lags_since {
                // A wrong clock may have dated it ahead.
                Some(since) if lags => Some(since.min(now)),
                None if lags && is_proven => Some(now),
                _ => None,
            };
        }
    }

    /// The machines that had lagged for too long at the time `now`, each with its version.
    pub fn laggards(&self, now: UnixTime) -> impl Iterator<Item = (&String, &Version)> {
        let is_late = move |machine: &Machine| machine.lags_since.is_some_and(|since| now.since(since) >= MAX_LAG);
        self.0.iter().filter(move |(_, machine)| is_late(machine)).map(|(name, it)| (name, &it.image.version))
    }
}

#[cfg(test)]
mod tests {
    use super::{Architecture, Claim, Fleet, Ledger, Release, Rollout, UnixTime};

    fn claim(version: u64) -> Claim {
        Claim { architecture: Architecture::default(), version: version.to_string().parse().unwrap() }
    }

    fn release(version: u64) -> Release {
        Release { files: vec![claim(version)], seen: None }
    }

    fn day(number: u64) -> UnixTime {
        UnixTime::from_secs(number * 86_400)
    }

    #[test]
    fn a_rollout_is_done_only_when_the_machines_that_are_off_have_the_release() {
        let mut fleet = Fleet::default();
        let mut ledger = Ledger::default();
        fleet.see("a", Some(claim(2)));
        fleet.see("b", Some(claim(1)));
        assert_eq!(fleet.rollout(&release(2), &ledger), Rollout::Waiting(vec!["b"]));

        ledger.bar(claim(2).version);
        assert_eq!(fleet.rollout(&release(2), &ledger), Rollout::Barred);
        fleet.retain(|name| name != "b");
        assert_eq!(fleet.rollout(&release(2), &ledger), Rollout::Done(1));
    }

    #[test]
    fn a_machine_lags_although_each_release_is_replaced_within_a_week() {
        let mut fleet = Fleet::default();
        fleet.see("off", Some(claim(0)));
        let mut lags = |number: u64| {
            fleet.see("on", Some(claim(number)));
            fleet.time_lags(day(number * 4), &release(number), &Ledger::default());
            fleet.laggards(day(number * 4)).count()
        };
        assert_eq!([0, 1, 2, 3].map(&mut lags), [0, 0, 0, 1]);

        fleet.see("off", Some(claim(3)));
        assert_eq!(fleet.laggards(day(12)).count(), 0);

        // The owner has insisted on a barred release.
        let mut ledger = Ledger::default();
        ledger.bar(claim(4).version);
        fleet.see("on", Some(claim(4)));
        fleet.time_lags(day(12), &release(4), &ledger);
        assert_eq!(fleet.laggards(day(20)).count(), 1);
    }
}
