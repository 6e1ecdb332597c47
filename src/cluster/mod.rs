//! Decides which members of gossip become WireGuard peers.
//!
//! [`member::verify`] judges one member on its own, and [`Roster`] compares all of them. Only a [`Verified`] member can
//! become a peer. [`Reconciler`] is the loop of the agent, which uses both.

pub mod census;
pub mod contest;
pub mod copies;
pub mod delta;
pub mod k3s;
pub mod member;
pub mod membership;
pub mod peering;
pub mod reconciler;
pub mod roster;
pub mod search;

pub use census::{Census, Count, KeyStep, Obstacle};
pub use copies::{Copies, Original};
pub use delta::Delta;
pub use member::{Local, Member, Refusal, Status, Verified, verify};
pub use peering::{Difference, Peering};
pub use reconciler::Reconciler;
pub use roster::Roster;
pub use search::Search;
