//! The release that a channel offers.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::upgrade::ledger::Ledger;
use crate::upgrade::manifest::Claim;
use crate::upgrade::{Architecture, Version};
use base::UnixTime;

/// The files that a channel has offered together. Their versions may differ.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Release {
    pub files: Vec<Claim>,
    /// When this machine first had all the files, and a clock that it could trust.
    #[serde(default, with = "base::time::seconds")]
    pub seen: Option<UnixTime>,
}

impl Release {
    pub fn version_for(&self, architecture: &Architecture) -> Option<&Version> {
        self.files.iter().find(|file| file.architecture == *architecture).map(|file| &file.version)
    }

    /// Whether one of the files has `version`.
    pub fn has(&self, version: &Version) -> bool {
        self.files.iter().any(|file| file.version == *version)
    }

    /// Whether it has replaced the release with `version`.
    pub fn follows(&self, version: &Version) -> bool {
        !self.has(version) && self.files.iter().any(|file| file.version > *version)
    }

    /// Whether one of the files was rolled back.
    pub fn is_barred(&self, ledger: &Ledger) -> bool {
        self.files.iter().any(|file| ledger.bars(&file.version))
    }

    /// The newest of its versions, for messages.
    pub fn name(&self) -> String {
        self.files.iter().map(|file| &file.version).max().map(Version::to_string).unwrap_or_default()
    }

    /// The time at which it has been known for `wait`.
    pub fn due(&self, wait: Duration) -> UnixTime {
        self.seen.map_or(UnixTime::MAX, |seen| seen + wait)
    }
}
