//! Upgrades of a machine that boots from a disk: which files are accepted, which images stay on the disk, and when a
//! new image is marked good. `rollout` plans the rolling upgrade of all nodes. The module is pure: `agent::upgrade`
//! performs its decisions.
#![cfg_attr(not(feature = "agent"), allow(dead_code, reason = "only `agent` calls some of these functions"))]

pub(crate) mod boot_assessment;
pub mod boot_entry;
pub(crate) mod manifest;
pub(crate) mod rollout;
mod status;
mod version;

pub use boot_assessment::Baseline;
pub use boot_entry::BootEntry;
pub use manifest::{Manifest, TrustedKeys};
pub use status::UpgradeStatus;
pub use version::Version;
