//! Loads the rules of [`mesh::firewall`] into nftables, keeps them there, and removes them.
//!
//! `node-agent wg0` loads the tables before it creates the interface, and `node-agent wg0 --down` deletes them after
//! the interface. In between the tables belong to no process, so they stay loaded when the agent crashes or restarts.

pub mod drops;
mod events;
mod expression;
mod guests;
mod host;
mod nftables;
mod plan;
mod reserved;
mod status;
mod tables;
mod watcher;

pub use guests::GuestTable;
pub use host::{cluster_networks, host, service_network};
pub use reserved::unblock;
pub use status::{Mesh, Status};
pub use tables::{load, remove};
pub use watcher::Watcher;
