//! Snapshots and restores of etcd. [`k3s_policy::restore`] makes the decisions.

mod api;
mod command;
mod converge;
mod data;
mod follower;
mod private_k3s;
pub mod quorum;
mod save;
pub(crate) mod servers;
mod state;

pub(crate) use api::{peer_members, probe_members};
pub use command::{restore, restore_saved, verify};
pub(crate) use converge::converge;
pub use follower::Follower;
pub(crate) use save::save_stopped;
pub use save::{is_saved, save, save_with_token};
pub use state::gossip_tag;
pub(crate) use state::{is_replaced, last_restore};
