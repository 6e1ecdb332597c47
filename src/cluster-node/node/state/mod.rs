//! The files that define this node: its configuration, identity, address and keys.

pub mod advertised_name;
pub mod alert_urls;
pub mod backup;
pub mod boots;
pub mod config_file;
pub mod config_store;
pub mod config_summary;
pub mod copies;
pub mod expelled;
pub mod host_address;
pub mod hosts;
pub mod k3s_ranges;
pub mod keyring;
pub mod left;
pub mod local_node;
pub mod membership_file;
pub mod node_restore;
pub mod seeds;
pub mod serf_config;
pub mod stored;
pub mod thefts;
pub mod time_zone;
