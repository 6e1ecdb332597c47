//! k3s on a node of the cluster. [`plan()`] turns [`Facts`] about the host into findings about what k3s needs. Other
//! modules decide its role, configuration, token and environment. `agent::k3s` gathers the facts and performs the acts.

pub mod cgroups;
pub mod condition;
pub mod configuration;
pub mod containerd;
pub mod election;
pub mod ending;
pub mod environment;
pub mod equal;
pub mod exposure;
pub mod facts;
pub mod finding;
pub mod host;
pub mod judge;
pub mod kernel;
pub mod keys;
pub mod leftovers;
pub mod mounts;
pub mod network;
pub mod packaged;
pub mod plan;
pub mod ranges;
pub mod relocation;
pub mod role;
pub mod storage;
pub mod table;
pub mod token;
pub mod version;

/// The gossip tag with the node's role in k3s. It is not signed. But only a node with the cluster key can set it, and
/// the token is derived from that key; the address that belongs to it is signed.
pub const TAG: &str = "k3s";

pub use facts::Facts;
pub use finding::{Act, Finding, Need, State};
pub use plan::plan;
pub use role::Role;
