//! Performs backups and restores with restic. [`upkeep::backup`] makes the decisions.

mod aside;
pub(crate) mod cancel;
pub(crate) mod coverage;
mod download;
pub(crate) mod frozen;
pub(crate) mod host_paths;
mod housekeeping;
pub(crate) mod inheritance;
mod lock;
mod manifest;
mod memory;
mod mount_table;
pub(crate) mod node_restore;
mod pause;
mod placement;
mod plan;
mod proof;
pub(crate) mod repository;
pub(crate) mod restic;
pub(crate) mod restore_request;
mod reuse;
mod roll_call;
pub(crate) mod run;
mod saver;
pub(crate) mod selection;
pub(crate) mod sources;
mod sparse;
mod target;
pub(crate) mod task;
mod tree;
mod users;
mod view;
pub(crate) mod volume_restore;

pub(crate) use lock::{Lock, described};
