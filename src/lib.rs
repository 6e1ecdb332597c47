//! The crates of clusteros-init under one name, for the tests in `tests/`. The programs do not use this library, and it
//! is no stable interface. `src/ARCHITECTURE.md` describes the crates.
#![forbid(unsafe_code)]

#[cfg(feature = "appliance")]
pub use applianced;
pub use base::{rng, text};
#[cfg(feature = "ctl")]
pub use initctl as ctl;
#[cfg(feature = "agent")]
pub use node::netconf;
pub use units::{control, jobs, logs};
#[cfg(feature = "machine")]
pub use {appliance, config};
#[cfg(feature = "gossip")]
pub use {gossip, gossipd};
pub use {logd, pid1, sys};
#[cfg(feature = "mesh")]
pub use {mesh, upgrade};

/// `node-agent`, with the parts of it that are in the crates `node` and `k3s`.
#[cfg(feature = "agent")]
pub mod agent {
    pub use agent::{command, gossip_client as gossip};
    pub use k3s;
    pub use node::{EXIT_CONFIG, EXIT_INTERNAL, EXIT_USAGE, Failure, machine, paths, rpc, wg};
}

/// The decisions of a cluster node, with those that are in the crate `k3s-policy`.
#[cfg(feature = "mesh")]
pub mod cluster {
    pub use cluster::*;
    pub use k3s_policy::{self as k3s, virtual_ip};
}

/// The units, with the parts of them that are in the crate `base`.
pub mod unit {
    pub use base::{duration, signal};
    pub use units::unit::parser::{keys, size};
    pub use units::unit::table::attributes;
    pub use units::unit::*;
}
