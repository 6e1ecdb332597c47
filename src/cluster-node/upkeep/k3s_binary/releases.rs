//! The list of k3s in an image: the newest patch release of each supported minor version. The signature of the image
//! covers it, so a machine needs no other source for a checksum.
#![expect(clippy::result_large_err, reason = "the error is a finding, and rare")]

use std::collections::BTreeMap;

use serde::Deserialize;

use config::k3s_binary::{Binary, Checksum, Source};
use config::k3s_version::KEY;
use findings::{Finding, Kind};
use k3s_policy::version::Version;

/// The file, which `images/k3s-releases` writes.
pub const PATH: &str = "/usr/share/cluster-os/k3s-releases.json";

/// One k3s for this machine's architecture.
#[derive(Clone, PartialEq, Eq)]
pub struct Release {
    pub version: Version,
    pub binary: Binary,
}

/// The list. It is never empty.
pub struct Releases {
    default: Release,
    all: Vec<Release>,
}

#[derive(Deserialize)]
struct ListFile {
    default: String,
    releases: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    version: String,
    binaries: BTreeMap<String, Download>,
}

#[derive(Deserialize)]
struct Download {
    source: String,
    sha256: Checksum,
}

impl Entry {
    /// `None` if it has no binary for `architecture`, or an invalid version.
    fn into_release(mut self, architecture: &str) -> Option<Release> {
        let Download { source, sha256 } = self.binaries.remove(architecture)?;
        let binary = Binary { source: Source::Url(source), sha256 };
        Some(Release { version: Version::parse(&self.version)?, binary })
    }
}

impl Releases {
    /// Parses the file; `None` unless its default has a binary for `architecture`.
    pub fn parse(content: &[u8], architecture: &str) -> Option<Releases> {
        let ListFile { default, releases } = serde_json::from_slice(content).ok()?;

        let mut all = Vec::from_iter(releases.into_iter().filter_map(|entry| entry.into_release(architecture)));
        all.sort_by_key(|release| release.version);
        let default = all.iter().find(|release| Some(release.version) == Version::parse(&default))?.clone();
        Some(Releases { default, all })
    }

    /// The release with which a new cluster begins.
    pub fn for_new_cluster(&self) -> &Release {
        &self.default
    }

    /// The release of a minor version. The error has the cause and the remedy.
    pub fn of_minor(&self, minor: u32) -> Result<&Release, Finding> {
        self.all.iter().rfind(|release| release.version.minor == minor).ok_or_else(|| {
            let listed = Vec::from_iter(self.all.iter().map(|release| format!("1.{}", release.version.minor)));
            let remedy = if minor > self.default.version.minor {
                "upgrade the image first".to_owned()
            } else {
                format!("name its file in {}", config::k3s_binary::KEY)
            };
            let text = format!("this image lists no k3s 1.{minor}, but {}", listed.join(", "));
            Finding::warning(Kind::K3sBinary, "this-image-lists-no-k3s-but", text, remedy)
        })
    }

    pub fn version_of(&self, binary: Checksum) -> Option<Version> {
        self.all.iter().find(|release| release.binary.sha256 == binary).map(|release| release.version)
    }

    /// The warning about a k3s that is older than every listed minor version. `is_listed` is true if this machine takes
    /// its k3s from the list.
    pub fn end_of_patches(&self, running: Version, is_listed: bool) -> Option<Finding> {
        if running.minor >= self.all.first()?.version.minor {
            return None;
        }

        let next = running.minor + 1;
        let remedy = if is_listed && self.of_minor(next).is_ok() {
            format!("set {KEY} to 1.{next} with 'node-agent config edit --all'")
        } else {
            format!("replace its binary by that of the newest 1.{next}")
        };

        let text = format!("k3s 1.{} gets no more security fixes", running.minor);
        Some(Finding::warning(Kind::K3sBinary, "unsupported", text, remedy))
    }
}
