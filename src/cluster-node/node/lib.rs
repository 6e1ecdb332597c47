//! What `node-agent` and `applianced` share: the files, devices and clients of a node. It has no main loop.
//!
//! From the bottom up:
//!
//! | modules | contents |
//! |---|---|
//! | [`Failure`], [`paths`], [`files`], [`clock`] | the error of a command; where files are; atomic writes; the time |
//! | [`lock`], [`run`], [`task`] | file locks; programs with a timeout; repeated tasks |
//! | [`supervisor`], [`notify`], [`rpc`], [`http`] | the clients of PID 1 and of gossip; downloads |
//! | [`machine`], [`state`] | the status of a machine; the configuration, identity and keys, combined in [`Node`] |
//! | [`wg`], [`firewall`], [`netconf`] | WireGuard, nftables, and the addresses of a machine, all by netlink |
//! | [`report`], [`probe`], [`health`] | what the main loop publishes; measurements through the tunnels; the verdict |
//!
//! A command makes one [`Host`], and passes it on. A loop does that once for each iteration.
#![forbid(unsafe_code)]

pub mod clock;
pub mod commit;
pub mod failure;
pub mod files;
pub mod firewall;
pub mod health;
mod host;
mod host_resources;
pub mod http;
pub mod lock;
pub mod machine;
pub mod netconf;
pub mod notify;
pub mod paths;
pub mod probe;
pub mod removed;
pub mod report;
pub mod rpc;
pub mod run;
pub mod sockets;
pub mod state;
mod stdout;
pub mod supervisor;
pub mod task;
pub mod underlay;
pub mod upgrade_queries;
pub mod wg;

#[cfg(test)]
#[path = "../../../tests/kit/samples/members.rs"]
mod sample_members;
#[cfg(test)]
#[path = "../../../tests/kit/samples/report.rs"]
mod sample_report;
// The samples name this crate as other crates do.
#[cfg(test)]
extern crate self as node;

pub use failure::{EXIT_CONFIG, EXIT_INTERNAL, EXIT_USAGE, Failure};
pub use host::Host;
pub use host_resources::{random, runtime};
pub use paths::Paths;
pub use state::local_node::Node;
pub use stdout::{confirm, print_json, print_text};
