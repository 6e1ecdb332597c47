//! The decisions about backups. `node-agent backup` performs them with restic.
//!
//! Each node has its own repository. Each volume, and each other source, is a snapshot of its own, so one that is busy,
//! empty or gone has no effect on the backups of the others. A snapshot gets the tag of its [`copy::Kind`] only after
//! restic has finished, so a killed run leaves nothing that counts as sound.

pub mod copy;
pub mod date;
pub mod lock;
pub mod retention;
pub mod state;
pub mod succession;
pub mod successor_settings;
pub mod volume;
