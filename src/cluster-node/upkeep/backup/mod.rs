//! The decisions about backups. `node-agent backup` performs them with restic.
//!
//! Each name of a node has its own repository. Each volume, and each other source, is a snapshot of its own, so one that
//! is busy, empty or gone has no effect on the backups of the others. A run ends with a [`record`] of its snapshots, so a
//! killed run leaves nothing that counts as valid. The records form [`line`]s, which restores and retention follow.

pub mod at;
pub mod copy;
pub mod date;
pub mod host_path;
mod kind;
pub mod line;
pub mod listing;
pub mod lock;
pub mod node_restore;
pub mod part;
pub mod record;
pub mod retention;
pub mod sample;
pub mod state;
#[cfg(test)]
mod story;
pub mod successor_settings;
pub mod volume;
