//! Starts, watches and stops k3s. [`k3s_policy`] makes the decisions; this crate reads the state of the host and
//! performs the changes.
//!
//! `node-agent k3s` validates the settings (`plan`), repairs the host (`requirements`), follows a restore (`etcd`),
//! chooses a server (`start`), and executes k3s in the same process, so that PID 1 supervises k3s itself. Pods outlive
//! k3s: other units evict them (`drain`) and stop them (`stop`). `node-agent start` looks after the running k3s
//! (`watch`), and `k3s_binary` fetches the program. All of them ask the API through `kubernetes`.
#![forbid(unsafe_code)]

mod address_change;
pub mod container;
mod container_problem;
pub mod drain;
pub mod etcd;
mod exposure;
mod host_paths;
mod installation;
mod iptables;
pub mod k3s_binary;
mod kubeconfig;
mod kubernetes;
pub mod lan_address;
mod leaks;
pub mod lease;
mod options;
mod plan;
mod record_seal;
mod registration;
pub mod removal;
mod requirements;
mod restart;
mod settings;
mod split;
mod stale_nodes;
mod start;
mod stop;
pub mod subprocess;
mod token;
mod transition;
pub mod trial_checks;
pub mod virtual_ip;
mod watch;

pub use address_change::{follow_address, has_etcd, must_keep_address};
pub use container_problem::container_findings;
pub use drain::own::{EXIT_PODS_TERMINATING, drain, drain_for_upgrade, uncordon};
pub use exposure::exposure;
pub use host_paths::host_paths;
pub use installation::{enabled_role, gossip_tag, is_in_cluster, is_missing, overlap};
pub use k3s_binary::judgement::{built_in_refusal, ignored_taints, judge_settings, too_old_for_data};
pub use kubeconfig::kubeconfig;
pub use kubernetes::is_server;
pub use leaks::{earlier_thefts, theft_findings};
pub use registration::{REGISTRATION_FILES, refused_name};
pub use restart::restart_findings;
pub use split::split_findings;
pub use start::command::command;
pub use start::election::Election;
pub use stop::cleanup::{clear, down};
pub use stop::killed_pods::killed_pod_findings;
pub use stop::port_holders::{free_gossip_ports, free_port};
pub use stop::running::{grace_period_findings, runs_pods};
pub use token::{server_token, token};
pub use transition::{has_joined, setup_findings};
pub use trial_checks::RunChecks;
pub use watch::addons::replicate_addons;
pub use watch::apps::{app_findings, forwarding_findings};
pub use watch::contact::keep_contact;
pub use watch::inspector::inspector;
pub use watch::readiness::{self, condition, kubernetes_node};
pub use watch::renewal::certificate_findings;
pub use watch::{clock::clock_obstacle, evidence, inspection, ports::unblock_ports, steward::steward, task::watch};
