//! Cluster membership, compatible with Serf: the wire format, memberlist's failure detection, Serf's events and
//! queries, and its RPC.
#![forbid(unsafe_code)]

mod detours;
mod go_regex;
mod level;
mod name;
pub mod node;
mod rate_limit;
pub mod rpc;
pub mod serf;
pub mod swim;
pub mod wire;

pub use detours::Detours;
pub use level::Level;
pub use name::Name;
