//! The kinds of warnings about messages of other nodes.

use crate::Level;

/// The kind of a warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WarningKind {
    /// An undecodable message.
    Malformed,
    /// An event that is older than the remembered ones.
    OldEvent,
    /// A query that is older than the remembered ones.
    OldQuery,
    /// Too many events or queries of the same Lamport time.
    Crowded,
    /// A response to no pending query.
    StrayResponse,
    /// An unknown internal query.
    UnknownInternalQuery,
    /// An invalid address.
    NoAddress,
    /// The member table is full.
    TooManyMembers,
    /// memberlist reported the failure or leave of a member that was not alive.
    BadState,
    /// Two other nodes have the same name.
    Conflict,
    /// Another node has this node's name.
    OwnConflict,
    /// The vote on this node's name has no majority.
    Undecided,
    /// An invalid coordinate.
    Coordinate,
}

impl WarningKind {
    pub const fn level(self) -> Level {
        match self {
            WarningKind::OwnConflict => Level::Err,
            WarningKind::Coordinate => Level::Debug,
            _ => Level::Warn,
        }
    }
}
