//! Drains and uncordons nodes.

pub(crate) mod client;
pub(crate) mod farewell;
pub(crate) mod legacy_nodes;
pub(crate) mod own;
