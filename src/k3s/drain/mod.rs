//! Drains and uncordons nodes with kubectl.

mod client;
pub(crate) mod legacy_nodes;
pub(crate) mod own;
