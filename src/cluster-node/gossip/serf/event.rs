//! The events that the node reports to event handlers and clients.

use super::member::Member;
use crate::Name;
use base::Time;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberEventKind {
    Join,
    Leave,
    /// The members failed: they do not answer, and had not announced a leave.
    Failed,
    /// The tags or the addresses of the members changed.
    Update,
    /// The members were removed from the table of members.
    Reap,
}

impl MemberEventKind {
    /// The name for handlers and clients, such as `member-join`.
    pub const fn as_str(self) -> &'static str {
        match self {
            MemberEventKind::Join => "member-join",
            MemberEventKind::Leave => "member-leave",
            MemberEventKind::Failed => "member-failed",
            MemberEventKind::Update => "member-update",
            MemberEventKind::Reap => "member-reap",
        }
    }

    /// The name in Serf's log.
    pub(super) const fn log_name(self) -> &'static str {
        match self {
            MemberEventKind::Join => "EventMemberJoin",
            MemberEventKind::Leave => "EventMemberLeave",
            MemberEventKind::Failed => "EventMemberFailed",
            MemberEventKind::Update => "EventMemberUpdate",
            MemberEventKind::Reap => "EventMemberReap",
        }
    }
}

/// An event for event handlers and clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Members changed, all in the same way.
    Members {
        /// The kind of the change.
        kind: MemberEventKind,
        /// The members.
        members: Vec<Member>,
    },
    /// A user event.
    User {
        /// Its Lamport time.
        ltime: u64,
        /// Its name.
        name: Name,
        /// Its payload.
        payload: Vec<u8>,
        /// Whether a newer event of the same name may replace this one before it is reported.
        coalesce: bool,
    },
    Query {
        /// The local id of the query, which is needed to respond to it. It is not an encryption key.
        key: u64,
        /// The time after which responses are refused.
        until: Time,
        /// Its Lamport time.
        ltime: u64,
        name: Name,
        payload: Vec<u8>,
        /// The member that sent it.
        from: Name,
    },
}
