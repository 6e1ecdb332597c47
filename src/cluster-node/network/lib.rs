//! Configures a node's WireGuard, firewall and underlay in the kernel, and measures and reports on its tunnels.
//!
//! [`mesh`], [`cluster`] and [`upkeep`] make the decisions, and [`node`] has the files. From the bottom up:
//!
//! | modules | contents |
//! |---|---|
//! | [`wg`], [`firewall`], [`netconf`] | `wg0`, nftables, and the addresses and routes of a machine, all by netlink |
//! | [`report`], [`removed`] | what the main loop publishes about the peers; the names of former members |
//! | [`probe`] | measurements through the tunnels |
//! | [`connection`] | the findings about this node's connection to the mesh |
#![forbid(unsafe_code)]

pub mod connection;
pub mod firewall;
pub mod netconf;
pub mod probe;
pub mod removed;
pub mod report;
pub mod wg;

#[cfg(test)]
#[path = "../../../tests/kit/samples/report.rs"]
mod sample_report;
// The sample names this crate as other crates do.
#[cfg(test)]
extern crate self as network;
