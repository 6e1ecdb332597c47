//! k3s on a node of the cluster. [`plan()`] turns [`Facts`] about the host into findings about the requirements of k3s.
//! Other modules decide its role, configuration, token and environment. `agent::k3s` gathers the facts and applies the
//! fixes.

pub mod address_change;
pub mod advice;
mod bolt;
pub mod certificates;
pub mod cgroups;
pub mod checker;
pub mod cluster_settings;
pub mod condition;
mod config_keys;
pub mod configuration;
pub mod containerd;
pub mod containers;
pub mod disabled_components;
pub mod drain;
pub mod election;
pub mod environment;
pub mod exposure;
pub mod facts;
pub mod finding;
mod host;
mod kernel;
pub mod kubeconfig;
pub mod leftovers;
mod network;
pub mod plan;
pub mod ranges;
pub mod renewal;
pub mod restore;
pub mod role;
pub mod snapshot;
pub mod stop_budget;
mod storage;
pub mod table;
pub mod token;
pub mod version;

pub use base::mounts;

/// The gossip tag with the node's role in k3s. It is not signed, but only a holder of the cluster key can set it, and
/// by default the token is derived from that key anyway. The node's address is signed.
pub const TAG: &str = "k3s";

/// The values of a node's gossip tags about k3s.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TagValues {
    /// The value of [`TAG`].
    pub role: Option<String>,
    /// The restore of etcd that this server performs or has followed.
    pub etcd: Option<String>,
}

pub use facts::Facts;
pub use finding::{Finding, Fix, Need, State};
pub use plan::plan;
pub use role::Role;
