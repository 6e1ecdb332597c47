//! The upgrade status of a machine, and its line in `node-agent status`. Scripts read that line, so its wording stays.

use serde::{Deserialize, Serialize};

use crate::upgrade::boot_assessment::NEVER_STARTED;
use crate::upgrade::boot_entry::{is_on_trial, rolled_back_from};
use crate::upgrade::firmware::Firmware;
use crate::upgrade::{Baseline, BootEntry, Version};

/// The upgrade status of the running image.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeStatus {
    /// The image is marked good.
    Good,
    /// The image is marked good, and the next boot is the trial boot of this version.
    Pending(String),
    /// The image is on trial: its checks have not passed yet.
    OnTrial,
    /// The machine has rolled back from this version, for this reason.
    RolledBack(String, String),
    /// The boot loader has skipped this newer version, for this reason.
    Skipped(String, String),
}

impl UpgradeStatus {
    /// The status of the image `running`. `baseline` is the stored one, which has the reason for a rollback.
    pub fn of(entries: &[BootEntry], running: &Version, baseline: Option<&Baseline>) -> UpgradeStatus {
        // An image that is marked good has `None` tries left, which is less than `Some(0)`.
        let waiting = entries.iter().filter(|entry| entry.version > *running && entry.tries_left > Some(0));
        if let Some(next) = waiting.map(|entry| &entry.version).max() {
            return UpgradeStatus::Pending(next.to_string());
        }
        if is_on_trial(entries, running) {
            return UpgradeStatus::OnTrial;
        }

        // If the owner's rollback has failed, the image that has used up its boot attempts is older than this one.
        let spent = entries.iter().filter(|entry| entry.version < *running && entry.tries_left == Some(0));
        let was_tried = |version: &Version| baseline.is_some_and(|baseline| baseline.version == version.to_string());
        let older = spent.map(|entry| &entry.version).find(|version| was_tried(version));
        let Some(failed) = rolled_back_from(entries, running).or(older) else { return UpgradeStatus::Good };

        let reason = match baseline {
            Some(baseline) if was_tried(failed) => baseline.reason(),
            _ => Baseline::default().reason(),
        };
        UpgradeStatus::RolledBack(failed.to_string(), reason)
    }

    /// The status if the boot loader has chosen `running` although `entries` has a newer image to boot.
    pub fn skipped(entries: &[BootEntry], running: &Version) -> Option<UpgradeStatus> {
        let newer = entries.iter().filter(|entry| entry.version > *running && entry.tries_left != Some(0));
        let entry = newer.max_by_key(|entry| (&entry.version, entry.tries_left.is_none()))?;
        let why = match entry.tries_left {
            Some(_) => {
                "the firmware cannot write its boot counter to the disk; switch between BIOS and UEFI, or use another \
                 port or disk"
            }
            None => "its files do not load; install it again",
        };
        Some(UpgradeStatus::Skipped(entry.version.to_string(), why.to_owned()))
    }

    /// The status if the owner has chosen the running image in the boot menu.
    pub fn chosen(self) -> UpgradeStatus {
        let UpgradeStatus::Skipped(newer, _) = self else { return self };
        let why = "the older image was chosen in the boot menu; to keep it, type 'node-agent rollback'";
        UpgradeStatus::Skipped(newer, why.to_owned())
    }

    /// Adds the cause that this `firmware` makes likely. The boot loader leaves no record of a kernel that it refuses.
    #[must_use]
    pub fn under(self, firmware: Firmware) -> UpgradeStatus {
        match self {
            UpgradeStatus::RolledBack(other, why) if why == NEVER_STARTED && firmware == Firmware::SecureBoot => {
                let why = "it stopped before its units started: Secure Boot may refuse its kernel, so turn Secure Boot \
                           off, and install it again; otherwise it had a panic, a hang or an unreadable disk";
                UpgradeStatus::RolledBack(other, why.to_owned())
            }
            status => status,
        }
    }

    /// The line for the running image `version`.
    pub fn text(&self, version: &Version) -> String {
        match self {
            UpgradeStatus::Good => version.to_string(),
            UpgradeStatus::Pending(next) => format!("{version}; the next start tries {next}"),
            UpgradeStatus::OnTrial => format!("{version}, on trial until its checks pass"),
            UpgradeStatus::RolledBack(other, why) => {
                format!("{version} again, because {other} did not become good in three tries: {why}")
            }
            UpgradeStatus::Skipped(other, why) => {
                format!("{version} again, because the boot loader has skipped {other}: {why}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::UpgradeStatus;
    use crate::upgrade::{Baseline, BootEntry};

    #[test]
    fn the_line_follows_from_the_boot_entries() {
        let baseline =
            Baseline { version: "3".to_owned(), wrong: Some("wg0 is failed".to_owned()), ..Baseline::default() };
        let line = |names: &[&str]| {
            let entries = names.iter().filter_map(|name| BootEntry::parse(&format!("clusteros-{name}.conf")));
            let running = "2".parse().unwrap();
            UpgradeStatus::of(&entries.collect::<Vec<_>>(), &running, Some(&baseline)).text(&running)
        };

        assert_eq!(line(&["1", "2"]), "2");
        assert_eq!(line(&["1", "2+0-3"]), "2, on trial until its checks pass");
        assert_eq!(line(&["2", "3+3"]), "2; the next start tries 3");
        assert_eq!(
            line(&["2", "3+0-3"]),
            "2 again, because 3 did not become good in three tries: when it was last seen, wg0 is failed"
        );
        let text = line(&["2", "4+0-3"]);
        assert!(text.contains("it stopped before its units started"), "{text}");
    }
}
