//! Snapshots and restores of the etcd that k3s embeds.

pub mod restore;
pub mod snapshot;
