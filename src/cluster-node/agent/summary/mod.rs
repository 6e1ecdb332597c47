//! The summary of this node, which `node-agent nodes` shows on any node.

pub(crate) mod own;
pub(crate) mod responder;
