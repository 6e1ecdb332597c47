//! The status document of a machine, `/run/appliance/status.json`. The boot creates it, and each part of
//! `applianced` updates its own fields. The console, `node-agent status` and `upgrade --all` read it.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::upgrade::UpgradeStatus;
pub use crate::upgrade::firmware::Firmware;
use base::Time;
use findings::{Finding, Kind};

/// The key of the finding that a stick stays out of the cluster until it is installed.
pub const NEW_STICK_KEY: &str = "new-stick";

/// The state of a machine in this boot. Only a machine that has booted from `clusteros.img` has one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct ApplianceStatus {
    /// The machine's own disks; `None` if the boot did not find its disk.
    pub disks: Option<Disks>,
    /// Why `/var` is in memory, with a remedy; `None` if it is on the data partition.
    pub in_memory: Option<String>,
    pub firmware: Firmware,
    /// Whether the boot loader counts this boot as an attempt of a new image.
    pub is_trial_boot: bool,
    /// Whether that attempt has succeeded.
    pub is_marked_good: bool,
    /// Whether PID 1 was told to start k3s.
    pub runs_k3s: bool,
    /// The state of the running image; `None` until the unit `upgrade` has read the boot entries.
    pub upgrade: Option<UpgradeStatus>,
    /// The fingerprint of the SSH host key, if SSH is enabled.
    pub ssh_fingerprint: Option<String>,
    /// The install that the unit `self-install` announces or performs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub install: Option<InstallProgress>,
    /// What the owner should know, in the order in which it was found.
    pub problems: Vec<Finding>,
}

/// The devices of a machine's own disks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Disks {
    /// The disk from which the firmware has booted.
    pub boot: PathBuf,
    /// The disk with the node. It differs from `boot` after an install, until the stick is removed.
    pub node: PathBuf,
    /// The EFI system partition of `node`.
    pub esp: PathBuf,
    /// The partition `config` of `node`.
    pub config: PathBuf,
    pub data: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct InstallProgress {
    /// The device, the model and the size of the target.
    pub disk: String,
    /// Whether the target has data, which is lost.
    pub has_data: bool,
    /// How far it is.
    pub step: InstallStep,
}

/// A step of an install.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum InstallStep {
    /// Nothing is written yet.
    Countdown {
        /// When the writing begins.
        #[serde(rename = "end_secs", with = "base::time::seconds")]
        end: Time,
    },
    /// The disk is being overwritten.
    Writing {
        /// How much of the image is copied.
        percent: u64,
    },
    /// The disk is prepared, and the next boot from the stick moves the node.
    Rebooting {
        /// Whether the firmware has refused to return to the stick.
        needs_boot_menu: bool,
    },
}

impl ApplianceStatus {
    /// Whether the machine may still roll back to the previous image by itself. Until that ends, no node.yaml is
    /// stored: this image cannot know which keys, values and syntax the previous one accepts.
    pub fn may_roll_back(&self) -> bool {
        self.is_trial_boot && !self.is_marked_good
    }

    /// The ESP to which an upgrade goes.
    ///
    /// # Errors
    /// Why the next boot would ignore a new image or roll it back, and the remedy.
    pub fn esp_for_upgrade(&self) -> base::Result<&Path> {
        match (&self.in_memory, &self.disks) {
            (Some(cause), _) => Err(base::Error::new(cause)),
            (None, None) => Err("this machine has not found its disk; 'node-agent status' says more".into()),
            (None, Some(Disks { boot, node, .. })) if boot != node => {
                let stick = boot.display();
                let disk = node.display();
                Err(format!(
                    "this machine booted from {stick}, and the node is on {disk}; take {stick} out, if it is still in, and reboot"
                ).into())
            }
            (None, Some(disks)) => Ok(&disks.esp),
        }
    }

    /// Replaces the problems of one kind.
    pub fn set_problems(&mut self, kind: &Kind, problems: impl IntoIterator<Item = Finding>) {
        self.problems.retain(|problem| problem.kind != *kind);
        self.problems.extend(problems);
    }
}
