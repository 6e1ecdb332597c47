//! Performs backups and restores with restic. [`appliance::backup`] makes the decisions.

pub(crate) mod frozen;
mod lock;
pub(crate) mod restic;
pub(crate) mod restore;
pub(crate) mod run;
pub(crate) mod sources;
pub(crate) mod task;

pub(crate) use lock::{Lock, described};
