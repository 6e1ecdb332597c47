//! The upgrade status of a machine, as the line that `node-agent status`, the console and other nodes read. The line is
//! stored and parsed again, also by other versions, so its wording must not change.

use serde::{Deserialize, Serialize};

use super::Version;

/// The upgrade status of the running image.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeStatus {
    /// The image is marked good.
    Good,
    /// The image is marked good, and the next boot is the trial boot of this version.
    Pending(String),
    /// The image is on trial: its units are not up yet.
    OnTrial,
    /// The machine has rolled back from this version, for this reason.
    RolledBack(String, String),
}

impl UpgradeStatus {
    /// The line for the running image `version`.
    pub fn text(&self, version: &Version) -> String {
        match self {
            UpgradeStatus::Good => version.to_string(),
            UpgradeStatus::Pending(next) => format!("{version}; the next start tries {next}"),
            UpgradeStatus::OnTrial => format!("{version}, on trial until its units are up"),
            UpgradeStatus::RolledBack(other, why) => {
                format!("{version} again, because {other} did not become good in three tries: {why}")
            }
        }
    }

    /// Parses the line; `None` if it is not about `version`.
    pub fn parse(text: &str, version: &Version) -> Option<UpgradeStatus> {
        let rest = text.strip_prefix(&version.to_string())?;
        if rest.is_empty() {
            return Some(UpgradeStatus::Good);
        }
        if let Some(next) = rest.strip_prefix("; the next start tries ") {
            return Some(UpgradeStatus::Pending(next.to_owned()));
        }
        let Some(back) = rest.strip_prefix(" again, because ") else {
            return rest.starts_with(", on trial").then_some(UpgradeStatus::OnTrial);
        };
        let (other, why) = back.split_once(" did not become good in three tries: ")?;
        Some(UpgradeStatus::RolledBack(other.to_owned(), why.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::UpgradeStatus;

    #[test]
    fn the_line_is_read_as_it_is_written() {
        let version = "0.1.0-1.2".parse().unwrap();
        let back = UpgradeStatus::RolledBack("3".to_owned(), "it stopped: at once".to_owned());
        for status in [UpgradeStatus::Good, UpgradeStatus::Pending("3".to_owned()), UpgradeStatus::OnTrial, back] {
            assert_eq!(UpgradeStatus::parse(&status.text(&version), &version), Some(status));
        }
        for other in ["", "0.1.0-1.20", "0.1.0-1.2 again"] {
            assert_eq!(UpgradeStatus::parse(other, &version), None, "{other}");
        }
    }
}
