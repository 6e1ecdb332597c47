//! The version of the k3s that is installed.

use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Serialize};

/// The version of Kubernetes 1 in a k3s: `1.MINOR.PATCH`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct Version {
    pub minor: u32,
    pub patch: u32,
    /// The number behind `+k3s`; 0 if there is none.
    pub revision: u32,
}

impl Version {
    /// Parses the output of `k3s --version`, such as `k3s version v1.36.2+k3s1 (0f0bc1a8)`; `None` if it has none.
    pub fn parse(text: &str) -> Option<Version> {
        let number = text.split_whitespace().find_map(|word| word.strip_prefix("v1."))?;
        let (minor, rest) = number.split_once('.')?;
        let patch: String = rest.chars().take_while(char::is_ascii_digit).collect();
        let revision = rest.split_once("+k3s").and_then(|(_, number)| number.parse().ok()).unwrap_or_default();
        Some(Version { minor: minor.parse().ok()?, patch: patch.parse().ok()?, revision })
    }

    /// The version in the link of a release, which ends like `/v1.36.2%2Bk3s1/k3s`.
    pub fn of_release_url(url: &str) -> Option<Version> {
        let tag = url.rsplit('/').nth(1)?.to_ascii_lowercase().replace("%2b", "+");
        Version::parse(&tag).filter(|version| version.revision > 0)
    }

    /// Whether kubelet refuses cgroup v1 unless its configuration allows it.
    pub(super) fn refuses_cgroup_v1(self) -> bool {
        self.minor >= 35
    }

    /// Whether this k3s has containerd 2, whose configuration can be extended by further files.
    pub(super) fn has_containerd_2(self) -> bool {
        match self.minor {
            31 => self.patch >= 6,
            32 => self.patch >= 2,
            minor => minor > 32,
        }
    }

    /// Whether this k3s's configuration of containerd includes the files in `config-v3.toml.d`.
    pub(super) fn includes_files(self) -> bool {
        match self.minor {
            33 => self.patch >= 10,
            34 => self.patch >= 6,
            35 => self.patch >= 3,
            minor => minor > 35,
        }
    }
}

impl Display for Version {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "1.{}.{}", self.minor, self.patch)
    }
}

#[cfg(test)]
mod tests {
    use super::Version;

    #[test]
    fn the_version_is_parsed_from_the_output_of_k3s_and_from_a_release_url() {
        let read = |text: &str| Version::parse(text).map(|version| version.to_string());
        assert_eq!(read("k3s version v1.21.3+k3s1 (1d1f220f)\ngo version go1.16.6\n").as_deref(), Some("1.21.3"));
        assert_eq!(read("k3s version v1.36.2-rc1+k3s1 (0f0bc1a8)\n").as_deref(), Some("1.36.2"));
        assert_eq!(read("k3s version v0.0.0+stand-in\n"), None);
        assert_eq!(read(""), None);

        let linked = ["https://a/v1.33.7%2Bk3s3/k3s", "https://a/v1.2.0/k3s"].map(Version::of_release_url);
        assert_eq!(linked, [Some(Version { minor: 33, patch: 7, revision: 3 }), None]);
    }
}
