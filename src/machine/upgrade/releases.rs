//! The verified releases that a machine keeps. A channel offers only its latest release, so a machine keeps the files
//! of earlier ones: otherwise releases that come faster than `wait` would never be installed.

use serde::{Deserialize, Serialize};

use crate::ledger::Ledger;
use crate::manifest::Claim;
use crate::{Architecture, Version};

/// The number of releases that are kept among those which have waited, and among those which have not. The older one
/// of the first kind serves the machines that were off, if the newer one is rolled back.
const KEPT_OF_EACH_KIND: usize = 2;

/// The files that a channel has offered together. Their versions may differ.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Release {
    /// One file for each architecture.
    pub files: Vec<Claim>,
    /// When this machine first had them all, and a clock to trust, in seconds since 1970.
    pub seen: Option<u64>,
}

impl Release {
    /// The version for `architecture`.
    pub fn version_for(&self, architecture: &Architecture) -> Option<&Version> {
        self.files.iter().find(|file| file.architecture == *architecture).map(|file| &file.version)
    }

    /// Whether one of the files has `version`.
    pub fn has(&self, version: &Version) -> bool {
        self.files.iter().any(|file| file.version == *version)
    }

    /// Whether one of the files was rolled back.
    pub fn is_barred(&self, ledger: &Ledger) -> bool {
        self.files.iter().any(|file| ledger.bars(&file.version))
    }

    /// The newest of its versions, for messages.
    pub fn name(&self) -> String {
        self.files.iter().map(|file| &file.version).max().map(Version::to_string).unwrap_or_default()
    }

    /// When it has waited for `wait_secs`.
    pub fn due(&self, wait_secs: u64) -> u64 {
        self.seen.map_or(u64::MAX, |seen| seen.saturating_add(wait_secs))
    }
}

/// The releases, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Releases(pub Vec<Release>);

impl Releases {
    /// Records that the channel offers the verified `files`, and returns whether they are new. A channel withdraws a
    /// release by offering an older one.
    pub fn offer(&mut self, files: Vec<Claim>) -> bool {
        let offered = Release { files, seen: None };
        let is_newer = |file: &Claim| offered.version_for(&file.architecture).is_some_and(|it| file.version > *it);
        self.0.retain(|release| !release.files.iter().any(is_newer));
        let is_new = !offered.files.is_empty() && self.0.iter().all(|release| release.files != offered.files);
        self.0.extend(is_new.then_some(offered));
        is_new
    }

    /// Begins the wait of new releases, and of those that a wrong clock has dated ahead.
    pub fn date(&mut self, now: u64) {
        self.0.iter_mut().for_each(|release| release.seen = Some(release.seen.map_or(now, |seen| seen.min(now))));
    }

    /// Drops what will not be installed. The release that is due next always stays, and so does the latest.
    pub fn prune(&mut self, now: u64, wait_secs: u64, ledger: &Ledger) {
        let usable = std::mem::take(&mut self.0).into_iter().filter(|release| !release.is_barred(ledger));
        let (mut due, mut waiting): (Vec<_>, Vec<_>) = usable.partition(|release| release.due(wait_secs) <= now);
        due.drain(..due.len().saturating_sub(KEPT_OF_EACH_KIND));
        while waiting.len() > KEPT_OF_EACH_KIND {
            waiting.remove(1);
        }
        self.0 = [due, waiting].concat();
    }

    /// The releases that were not rolled back.
    pub fn usable<'a>(&'a self, ledger: &'a Ledger) -> impl Iterator<Item = &'a Release> {
        self.0.iter().filter(|release| !release.is_barred(ledger))
    }
}
