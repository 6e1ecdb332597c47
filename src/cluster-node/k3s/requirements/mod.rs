//! Inspects this host, and repairs it for k3s.

pub(crate) mod changes;
pub(crate) mod facts;
mod overlayfs_probe;
mod prepare;
