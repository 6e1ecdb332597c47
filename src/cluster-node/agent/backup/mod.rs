//! Performs backups and restores with restic. [`appliance::backup`] makes the decisions.

pub(crate) mod cancel;
pub(crate) mod coverage;
mod download;
pub(crate) mod frozen;
mod lock;
mod maintenance;
mod manifest;
mod mount_table;
pub(crate) mod order;
mod placement;
mod plan;
pub(crate) mod repository;
pub(crate) mod restic;
pub(crate) mod restore;
mod roll_call;
pub(crate) mod run;
mod saver;
pub(crate) mod sources;
pub(crate) mod succession;
pub(crate) mod task;
mod tree;

pub(crate) use lock::{Lock, described};
