//! A node's files, and its clients of PID 1, of gossip and of web servers.
//!
//! From the bottom up:
//!
//! | modules | contents |
//! |---|---|
//! | [`Failure`], [`paths`], [`files`], [`clock`] | the error of a command; where files are; atomic writes; the time |
//! | [`lock`], [`run`], [`task`] | file locks; programs with a timeout; repeated tasks |
//! | [`sockets`], [`underlay`] | the host's sockets and addresses, read only; a node's record names such an address |
//! | [`supervisor`], [`notify`], [`rpc`], [`http`] | the clients of PID 1 and of gossip; downloads |
//! | [`machine`], [`state`] | the status of a machine; the configuration, identity and keys, combined in [`Node`] |
//!
//! A command makes one [`Host`], and passes it on. A loop does that once for each iteration.
#![forbid(unsafe_code)]

pub mod clock;
pub mod commit;
pub mod failure;
pub mod files;
mod host;
mod host_resources;
pub mod http;
pub mod lock;
pub mod machine;
pub mod memory;
pub mod notify;
pub mod paths;
pub mod rpc;
pub mod run;
pub mod sockets;
pub mod start_failure;
pub mod state;
mod stdout;
pub mod supervisor;
pub mod task;
pub mod underlay;
pub mod upgrade_queries;

#[cfg(test)]
#[path = "../../../tests/kit/samples/members.rs"]
mod sample_members;

pub use failure::{EXIT_CONFIG, EXIT_INTERNAL, EXIT_USAGE, Failure};
pub use host::Host;
pub use host_resources::{random, runtime};
pub use paths::Paths;
pub use state::local_node::Node;
pub use stdout::{confirm, print_json, print_text, restrict_stdout};
