//! Loads the rules of [`mesh::firewall`] into nftables, keeps them there, and removes them.
//!
//! `node-agent init` loads the rules for ports before anything can fail, and on a machine `node-agent network` does so
//! even earlier. `node-agent wg0` adds the rules for the mesh before it creates the interface, and `--down` takes only
//! those away. SSH is open until the agent loads the tables. They belong to no process, so they outlive each of these.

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
pub use tables::{load, load_first, load_without_mesh, remove, stop_mesh};
pub use watcher::{Watcher, reload};
