//! Decides which members of gossip become WireGuard peers.
//!
//! [`verify`] validates one member on its own, and [`Roster`] compares all of them. Only a [`Verified`] member can
//! become a peer. [`Reconciler`] is the loop of the agent, which uses both.
#![forbid(unsafe_code)]

mod address_conflict;
pub mod clocks;
mod delta;
mod duplicate_identity;
pub mod k3s;
mod key_distribution;
pub mod member;
pub mod membership;
pub mod path_mtu;
pub mod pathfinder;
mod peering;
pub mod reconciler;
mod roster;
pub mod search;
pub mod summary;

#[cfg(test)]
#[path = "../../tests/kit/golden.rs"]
mod golden;
#[cfg(test)]
#[path = "../../tests/kit/samples/members.rs"]
mod sample_members;
// The samples name this crate as other crates do.
#[cfg(test)]
extern crate self as cluster;

pub use delta::Delta;
pub use duplicate_identity::{DuplicateTracker, Original};
pub use key_distribution::{KeyCounts, KeyDistribution, KeyStep, Obstacle};
pub use member::{LocalNode, Member, Refusal, Status, Verified, verify};
pub use peering::{Difference, Peering};
pub use reconciler::Reconciler;
pub use roster::Roster;
pub use search::Search;
