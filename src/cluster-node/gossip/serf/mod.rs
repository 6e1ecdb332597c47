//! Serf's layer on top of memberlist: intents, user events, queries, tags, coordinates, the snapshot, cluster-wide key
//! operations, and name conflict resolution.
//!
//! [`Serf`] is the state machine. It is memberlist's delegate, takes requests from the node, and returns [`Output`]s.
//! Its memory is bounded, whatever other nodes send.

mod coalesce;
mod config;
mod coordinate;
mod delegate;
mod event;
mod lamport;
mod machine;
mod member;
mod membership;
mod output;
mod push_pull;
mod query;
mod queues;
mod ring;
mod snapshot;
#[cfg(test)]
mod tests;
mod user_event;
mod warning;

pub use config::Config;
pub use coordinate::Coordinate;
pub use event::{Event, MemberEventKind};
pub use machine::{Serf, SerfStats};
pub use member::{Member, Status};
pub use output::{KeyChange, KeyOperation, KeyReport, Output, Refusal, Reply};
pub use query::QueryParams;
pub use query::internal::KeyOutcome;
pub use snapshot::{SnapshotState, SnapshotWrite};
