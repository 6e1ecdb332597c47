//! Changes a node safely, and keeps its data. A change that restarts something takes the cluster's [`lease`], is tried,
//! and stays if the [`judge`] finds that the [`checks`] which passed before it pass again. There are four kinds of
//! change: the image ([`upgrade`]), node.yaml and cluster.yaml ([`settings`]), another k3s ([`k3s_binary`]), and a
//! restart of the same k3s ([`k3s_restart`]). [`backup`] decides what is saved and restored.
//!
//! The crate is pure. `node-agent` and `applianced` perform its decisions, and both read [`machine_status`] and the
//! state of the [`network`].
#![forbid(unsafe_code)]
// This runs on a machine before PID 1, where a panic would end the boot.
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::exit, clippy::expect_used, clippy::unwrap_used))]

pub mod backup;
pub mod checks;
pub mod copies;
pub mod disk_health;
pub mod disk_takeover;
pub mod judge;
pub mod k3s_binary;
pub mod k3s_restart;
pub mod lease;
pub mod machine_status;
pub mod network;
pub mod own_units;
pub mod rejoin;
pub mod settings;
pub mod unit_checks;
pub mod upgrade;
pub mod zone;

#[cfg(test)]
#[path = "../../../tests/kit/samples/upgrade_file.rs"]
mod sample_upgrade_file;
// The samples name this crate as other crates do.
#[cfg(test)]
extern crate self as upkeep;
