//! Drains and uncordons nodes.

pub(crate) mod client;
pub(crate) mod farewell;
pub(crate) mod own;
