//! The decisions of a cluster node: which members of gossip become WireGuard peers, and which key they use.
//! The crate is pure: it gets time, randomness and events as arguments, and returns actions.
//!
//! - [`verify`] validates the signed record of one member, and [`Roster`] resolves conflicts between all of them. Only
//!   a [`Verified`] member can become a peer.
//! - [`Reconciler`] is the main loop of `node-agent start`. It is level-triggered: at each gossip event, at each change
//!   of the interface and every minute, it compares the whole membership with the whole device. The crate `agent`
//!   performs its actions on a host, and `tests/sim/together` in a simulation.
//! - [`membership`] replicates the members and the cluster key as signed statements.
//! - [`pathfinder`] finds a path to each peer behind NAT: direct, by hole punching, or through a relay.
//! - [`alerts`] decides which node tells the owner about a fault, and when.
//!
//! `src/design/cluster.md` covers partitions, reboots, tunnels and paths.
#![forbid(unsafe_code)]

mod address_conflict;
pub mod alerts;
pub mod clocks;
mod delta;
mod duplicate_identity;
mod duplicate_tracker;
mod key_distribution;
pub mod member;
pub mod membership;
mod now;
pub mod path_mtu;
pub mod pathfinder;
mod peering;
pub mod reconciler;
mod roster;
pub mod search;
pub mod sightings;
mod span;
pub mod summary;

#[cfg(test)]
#[path = "../../../tests/kit/samples/members.rs"]
mod sample_members;
// The samples name this crate as other crates do.
#[cfg(test)]
extern crate self as cluster;

pub use delta::Delta;
pub use duplicate_tracker::DuplicateTracker;
pub use key_distribution::{KeyCounts, KeyDistribution, KeyStep, Obstacle};
pub use member::{LocalNode, Member, Original, Refusal, Status, Verified, verify};
pub use peering::{Difference, Peering};
pub use reconciler::Reconciler;
pub use roster::Roster;
pub use search::Search;
