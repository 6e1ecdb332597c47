//! The decisions about k3s on a node of the cluster: what it requires of the host, its role and settings, the server to
//! join, and the steps of a drain, a renewal, a removal and a restore. [`virtual_ip`] elects the holder of the virtual
//! IP. The crate is pure: `k3s` gathers the facts and performs the steps.
#![forbid(unsafe_code)]

pub mod addons;
pub mod address_change;
pub mod api;
pub mod condition;
pub mod drain;
pub mod election;
mod etcd;
pub mod exposure;
pub mod founding;
pub mod inspection;
pub mod kubeconfig;
pub mod leaks;
pub mod log;
pub mod probe;
pub mod removal;
pub mod rename;
pub mod renewal;
mod requirements;
pub mod role;
pub mod server_choice;
mod settings;
pub mod split;
pub mod stale_nodes;
pub mod steward;
mod stop;
mod tags;
pub mod token;
pub mod transition;
pub mod version;
pub mod version_report;
pub mod virtual_ip;
pub mod warnings;

pub use base::mounts;
pub use etcd::{restore, servers, snapshot};
pub use renewal::certificates;
pub use requirements::facts::Facts;
pub use requirements::finding::{Finding, Fix, Need, State};
pub use requirements::plan::plan;
pub use requirements::{advice, catalog, cgroups, checker, containerd, facts, finding, plan, table};
pub use role::Role;
pub use settings::{
    cluster_settings, config_values, configuration, disabled_components, environment, memory, options, ranges,
};
pub use stop::{containers, killed_pods, leftovers, stop_budget};
pub use tags::{TAG, TagValues};
