//! Collects the findings of this node, for `node-agent` and `applianced`. It needs no writable disk.
//!
//! A new kind of finding is one function in `sources.rs`. [`Survey`] adds what takes a request: the state of the mesh, of
//! the clocks, and of Kubernetes.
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
