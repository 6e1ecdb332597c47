//! Upgrades of a machine that boots from a disk: which files are accepted, what is written to the ESP in which order,
//! and when a new image is marked good. In a rolling upgrade of all nodes, [`rollout`] makes the plan, [`coordinator`]
//! takes the steps, and [`participant`] answers on each other node. [`scheduler`] starts rollouts from a channel.
//! `applianced` performs the decisions about one machine, and `agent` those of a rollout.

mod architecture;
mod blame;
mod boot_assessment;
pub mod boot_entry;
pub mod boot_loader;
pub mod channel;
pub mod channel_settings;
pub mod coordinator;
pub mod esp;
pub(crate) mod firmware;
pub mod grub_menu;
pub mod harm;
pub mod image_findings;
pub mod initramfs;
pub mod kernel_arguments;
pub mod ledger;
pub mod manifest;
pub mod participant;
pub mod pod_evidence;
#[cfg(test)]
mod power_cuts;
pub mod progress;
pub mod releases;
pub mod rollout;
pub mod scheduler;
pub mod signers;
pub mod soak;
pub mod ssh_format;
pub mod ssh_signature;
mod status;
pub mod trial;
pub mod turn;
pub mod uki;
mod version;
pub mod window;

pub use architecture::Architecture;
pub use boot_assessment::{Baseline, Signatures};
pub use boot_entry::BootEntry;
pub use manifest::Manifest;
pub use signers::TrustedKeys;
pub use status::UpgradeStatus;
pub use version::Version;

/// The command that installs the release of the channel, in spite of `wait`, the window and a bar. It risks all
/// machines at once, so advice names [`install_only`].
pub const INSTALL_NOW: &str = "node-agent upgrade --channel --now";

/// The command that installs the release on one machine only, which then soaks it.
pub fn install_only(node: &str) -> String {
    format!("{INSTALL_NOW} --only {node}")
}
