//! Collects the findings of this node, for `node-agent` and `applianced`. It needs no writable disk.
//!
//! A new kind of finding is one function in `sources.rs`, if it only reads files. [`Survey`] adds the findings that
//! need a request: those about the mesh, the clocks and Kubernetes.
#![forbid(unsafe_code)]

pub mod addresses;
pub mod checks;
mod clocks;
pub mod disks;
mod machine;
mod sources;
mod survey;
pub mod traffic;

pub use sources::local;
pub use survey::{Depth, Survey};
