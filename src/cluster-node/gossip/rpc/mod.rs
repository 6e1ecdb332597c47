//! Serf's RPC, for its command line and for programs like `node-agent`.
//!
//! A [`Session`] is one client. It decodes the client's bytes into a [`NodeRequest`], and encodes the [`NodeResponse`].
//! It uses no socket and does not call the node.

mod filter;
mod outbox;
mod record;
mod request;
mod response;
mod session;
mod stats;

pub use filter::{EventFilter, MemberFilter};
pub use request::{ForceLeave, Join, NewEvent, NodeRequest, OwnKey, TagChange};
pub use response::NodeResponse;
pub use session::{Secret, Session};
pub use stats::Stats;

pub use crate::level::{Level, Line};
