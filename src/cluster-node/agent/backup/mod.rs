//! Performs backups and restores with restic. [`appliance::backup`] makes the decisions.

pub(crate) mod frozen;
mod lock;
mod manifest;
pub(crate) mod order;
mod placement;
pub(crate) mod restic;
pub(crate) mod restore;
mod roll_call;
pub(crate) mod run;
pub(crate) mod sources;
pub(crate) mod succession;
pub(crate) mod task;

pub(crate) use lock::{Lock, described};
