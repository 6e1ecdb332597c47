//! The actions that Serf's state machine requests from the node, and the errors for refused requests.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use zeroize::Zeroizing;

use super::{Event, SnapshotWrite};
use crate::wire::message::Addr;
use crate::{Level, Name};

/// An action for the node.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Send this as a memberlist user message, in its own packet.
    Send {
        /// The receiver.
        to: SocketAddr,
        /// An encoded message of Serf, without memberlist's type byte.
        bytes: Vec<u8>,
    },
    /// Join through this member, and report the result by [`Serf::join_ended`](super::Serf::join_ended).
    Join {
        node: Name,
        /// Its address.
        to: SocketAddr,
    },
    /// Announce this new metadata: the tags have changed.
    Meta(Vec<u8>),
    /// Announce this node's new address.
    Relocate(Addr),
    /// Leave memberlist, and report it by [`Serf::departed`](super::Serf::departed).
    Leave,
    /// The node has left: answer the waiting clients, and exit.
    Left,
    Event(Event),
    /// A reply to a query of this node.
    Reply {
        /// The key that [`Serf::query`](super::Serf::query) returned.
        key: u64,
        reply: Reply,
    },
    /// The result of a cluster-wide key operation.
    Keys {
        /// The key that [`Serf::keys`](super::Serf::keys) returned.
        key: u64,
        report: KeyReport,
    },
    /// Change this node's keyring, and report the result by [`Serf::key_changed`](super::Serf::key_changed).
    Ring {
        /// The id to pass back with the result.
        key: u64,
        /// The change.
        change: KeyChange,
    },
    /// Report that the node at this address has the name of this node.
    NameConflict(SocketAddr),
    /// Exit at once, without leaving the cluster.
    Shutdown {
        why: String,
    },
    /// Apply this record to the snapshot file.
    Snapshot(SnapshotWrite),
    Log {
        level: Level,
        text: String,
    },
}

/// A reply to a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// This member has received the query.
    Ack(Name),
    /// This member's response.
    Response(Name, Vec<u8>),
    /// The query has timed out; no further reply follows.
    Done,
}

/// A cluster-wide key operation. The key is in base64, as the client sent it.
#[derive(Clone, PartialEq, Eq)]
pub enum KeyOperation {
    /// Add the key.
    Install(Zeroizing<Vec<u8>>),
    Use(Zeroizing<Vec<u8>>),
    /// Remove the key.
    Remove(Zeroizing<Vec<u8>>),
    List,
}

/// Does not show the key.
impl fmt::Debug for KeyOperation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            KeyOperation::Install(_) => "Install",
            KeyOperation::Use(_) => "Use",
            KeyOperation::Remove(_) => "Remove",
            KeyOperation::List => "List",
        })
    }
}

/// An operation on this node's keyring. The key is decoded.
#[derive(Clone, PartialEq, Eq)]
pub enum KeyChange {
    /// Add the key.
    Install(Zeroizing<Vec<u8>>),
    Use(Zeroizing<Vec<u8>>),
    /// Remove the key.
    Remove(Zeroizing<Vec<u8>>),
    List,
}

/// Does not show the key.
impl fmt::Debug for KeyChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            KeyChange::Install(_) => "Install",
            KeyChange::Use(_) => "Use",
            KeyChange::Remove(_) => "Remove",
            KeyChange::List => "List",
        })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyReport {
    /// The summary of the errors; empty on success.
    pub error: String,
    /// The members' messages.
    pub messages: BTreeMap<Name, Name>,
    /// For a list: each key in base64, with the number of members that have it.
    pub keys: Option<BTreeMap<Name, usize>>,
    /// Number of members that were asked.
    pub nodes: usize,
    /// Number of members that reported an error, or whose response was invalid.
    pub errors: usize,
    /// Number of responses.
    pub responses: usize,
}

/// An error for a refused request, with the text that Serf's clients expect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The configured protocol is too old.
    Feature,
    /// A user event exceeds the configured limit before encoding.
    EventBefore(usize),
    /// A user event exceeds the fixed limit before encoding.
    EventSane(usize),
    /// A user event exceeds the configured limit after encoding.
    EventAfter(usize),
    /// A query is too large.
    Query(usize),
    /// A response is too large.
    Response(usize),
    /// The response came after the deadline, or the query is unknown.
    Deadline,
    /// The query was responded to already.
    Answered,
    /// The name of a query has Serf's internal prefix.
    Internal,
    /// Too many queries are pending.
    Crowded(usize),
    /// The encoded tags are too long.
    Tags(usize),
    /// A key is invalid base64 from this byte on.
    Base64(usize),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Feature => f.write_str("Feature not supported"),
            Refusal::EventBefore(limit) => {
                write!(f, "user event exceeds configured limit of {limit} bytes before encoding")
            }
            Refusal::EventSane(limit) => write!(f, "user event exceeds sane limit of {limit} bytes before encoding"),
            Refusal::EventAfter(limit) => {
                write!(f, "encoded user event exceeds configured limit of {limit} bytes after encoding")
            }
            Refusal::Query(limit) => write!(f, "query exceeds limit of {limit} bytes"),
            Refusal::Response(limit) => write!(f, "response exceeds limit of {limit} bytes"),
            Refusal::Deadline => f.write_str("response is past the deadline"),
            Refusal::Answered => f.write_str("response already sent"),
            Refusal::Internal => f.write_str("Queries cannot contain the '_serf_' prefix"),
            Refusal::Crowded(limit) => write!(f, "no more than {limit} queries run at a time"),
            Refusal::Tags(limit) => write!(f, "Encoded length of tags exceeds limit of {limit} bytes"),
            Refusal::Base64(at) => write!(f, "illegal base64 data at input byte {at}"),
        }
    }
}

impl std::error::Error for Refusal {}

#[cfg(test)]
mod tests {
    use super::{KeyChange, Refusal};

    #[test]
    fn refusals_have_the_texts_of_serf() {
        let cases = [
            (Refusal::Feature, "Feature not supported"),
            (Refusal::EventBefore(512), "user event exceeds configured limit of 512 bytes before encoding"),
            (Refusal::EventAfter(512), "encoded user event exceeds configured limit of 512 bytes after encoding"),
            (Refusal::Query(1024), "query exceeds limit of 1024 bytes"),
            (Refusal::Internal, "Queries cannot contain the '_serf_' prefix"),
            (Refusal::Tags(512), "Encoded length of tags exceeds limit of 512 bytes"),
            (Refusal::Base64(4), "illegal base64 data at input byte 4"),
        ];
        cases.iter().for_each(|(refusal, text)| assert_eq!(refusal.to_string(), *text));
    }

    #[test]
    fn a_key_is_not_shown() {
        assert_eq!(format!("{:?}", KeyChange::Use(b"secret".to_vec().into())), "Use");
    }
}
