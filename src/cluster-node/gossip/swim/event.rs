//! The events that the machine takes, and the actions that it returns.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use super::member::Member;
use super::version::Incompatible;
use crate::Name;
use crate::wire::message::{Addr, Message, Ping};
use base::Time;

/// Identifies a probe that requested a ping over TCP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ProbeId(pub(super) u32);

/// The result of a ping over TCP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// An ack with the same sequence number arrived.
    Answered,
    /// The host refused the connection.
    Refused,
    /// No ack with that sequence number arrived in time.
    Silent,
}

/// An event for the machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A deadline has passed. Pending events must be handled first: otherwise an ack that arrived in time would count
    /// as late.
    Tick,
    /// One message of a datagram, decrypted and decoded. The messages of a compound keep their order.
    Message {
        /// The sender of the datagram.
        from: SocketAddr,
        message: Message,
    },
    /// The result of an [`Action::StreamPing`].
    StreamPinged {
        /// The probe.
        probe: ProbeId,
        /// The result.
        outcome: Outcome,
    },
    /// A host sent ICMP port unreachable for a datagram. Any host can forge this, so it only speeds up what would
    /// happen anyway.
    PortUnreachable {
        /// The destination of that datagram.
        to: SocketAddr,
    },
    /// The delegate has new metadata for this node.
    UpdateMeta(Vec<u8>),
    /// This node has a new address, with the same port.
    Relocate {
        /// The new address.
        to: Addr,
        /// The timeout for announcing that the node has left the old address.
        within: Duration,
    },
    /// This node leaves. [`Action::Departed`] follows when that is announced, at the latest after `within`.
    Leave {
        /// The timeout for the announcement.
        within: Duration,
    },
}

/// An action for the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a datagram.
    Send {
        /// The receiver.
        to: SocketAddr,
        /// The highest protocol version of the receiver. `None` for the kinds of packets for which memberlist does not
        /// look it up either. From version 5 on, the packet gets a checksum.
        node_pmax: Option<u8>,
        /// Encoded messages: one or more, none of them empty.
        parts: Vec<Vec<u8>>,
    },
    /// Ping over TCP, and report the result by [`Event::StreamPinged`].
    StreamPing {
        /// The id for the report.
        probe: ProbeId,
        /// The receiver.
        to: SocketAddr,
        /// The ping to send.
        ping: Ping,
        /// The deadline: a later ack has no effect.
        deadline: Time,
    },
    /// Start a push/pull over TCP: connect, send [`super::Swim::local_state`] with `join` false, read the other node's
    /// state, and pass it to [`super::Swim::merge`].
    PushPull {
        /// The other node's address.
        to: SocketAddr,
        /// Its name.
        node: Name,
    },
    /// This node has left.
    Departed {
        /// Whether the leave reached memberlist's retransmit limit, or had no receiver; false after a timeout.
        disseminated: bool,
    },
    /// A warning for the log. Any host can cause most of them, so the caller must rate-limit each kind.
    Warn(Warning),
}

/// A change of a member, for the delegate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The member joined, or is alive again.
    Joined(Member),
    /// The member failed or left; its state says which.
    Left(Member),
    /// The member's record changed. An address changes this way only for this node itself.
    Updated(Member),
    /// Another node claims the same name.
    Conflict {
        /// The known member.
        known: Member,
        /// The other node.
        other: Member,
    },
}

/// A warning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Warning {
    /// A ping for another node arrived here.
    Misdirected {
        /// The sender.
        from: SocketAddr,
        /// The node that the ping was for.
        node: Name,
    },
    /// A member answers over TCP, but not over UDP.
    OnlyStreams(Name),
    /// The member table is full, so this member was ignored.
    Full(Name),
    /// A member was ignored: its versions, address or name are missing, or its data is too long.
    Unusable {
        /// Its name.
        node: Name,
        /// The reason.
        why: &'static str,
    },
    /// An accusation was ignored, because its incarnation is too high to be refuted.
    Irrefutable(Name),
    /// Too many indirect pings are pending.
    TooManyRelays,
    /// A push/pull was refused.
    Incompatible(Incompatible),
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Warning::Misdirected { from, node } => write!(f, "a ping for {node} came here from {from}"),
            Warning::OnlyStreams(node) => write!(f, "{node} answers over TCP, but not over UDP"),
            Warning::Full(node) => write!(f, "no room for the member {node}"),
            Warning::Unusable { node, why } => write!(f, "the member {node} is ignored: {why}"),
            Warning::Irrefutable(node) => {
                write!(f, "an accusation of {node} is ignored: its incarnation is the highest")
            }
            Warning::TooManyRelays => write!(f, "an indirect ping is ignored: too many are under way"),
            Warning::Incompatible(why) => write!(f, "a push/pull is refused: {why}"),
        }
    }
}
