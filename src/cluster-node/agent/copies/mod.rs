//! Keeps a copy of each node's data on another node. [`upkeep::copies`] makes the decisions.
//!
//! A holder runs `server`, which passes restic's requests to `rest`, and those of nodes to `responder`. Both work on
//! the `store`. A source uses `run`. `task` starts all of that, and none of it runs in the agent's loop.

pub(crate) mod heir;
mod http;
pub(crate) mod locate;
pub(crate) mod peers;
mod responder;
mod rest;
pub(crate) mod run;
mod server;
mod store;
pub(crate) mod task;
