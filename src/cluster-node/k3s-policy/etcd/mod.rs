//! The etcd that k3s embeds: its servers, snapshots and restores.

pub mod restore;
pub mod servers;
pub mod snapshot;
