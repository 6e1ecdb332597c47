//! The events that the caller reports to the node, and the actions that the node requests from the caller.

use std::net::{IpAddr, SocketAddr};

use zeroize::Zeroizing;

use crate::rpc::{Level, Line};
use crate::serf;
use crate::wire::tags::Tags;

/// Identifies a connection: of an RPC client, or a stream from or to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub(super) u64);

#[derive(Debug)]
pub enum Event<'a> {
    /// A deadline has passed. Report this event at [`super::Node::deadline`], after all pending events: otherwise an
    /// ack that arrived in time would count as late.
    Tick,
    /// A datagram arrived.
    Datagram {
        /// The sender.
        from: SocketAddr,
        /// The whole datagram.
        bytes: &'a [u8],
    },
    /// A host sent ICMP port unreachable for a datagram.
    PortUnreachable {
        /// The destination of that datagram.
        to: SocketAddr,
    },
    /// A connection that [`Action::Connect`] requested is established.
    Connected(ConnectionId),
    /// Bytes arrived on a connection.
    Received {
        /// The connection.
        conn_id: ConnectionId,
        /// A part of the stream.
        bytes: &'a [u8],
    },
    /// A connection was closed by the other side, has failed, or could not be established.
    Disconnected {
        /// The connection.
        conn_id: ConnectionId,
        /// The error, such as `connection refused`; `None` if the other side closed it.
        why: Option<String>,
        /// Whether the error was `ECONNREFUSED`.
        refused: bool,
    },
    /// The result of an [`Action::Resolve`].
    Resolved {
        /// The id of the lookup.
        lookup: u64,
        /// The addresses of the host, or the error.
        found: Result<Vec<SocketAddr>, String>,
    },
    /// The networks of this host, as [`Action::Networks`] requested.
    Networks(&'a [Network]),
    /// An event handler has responded to a query.
    Respond {
        /// The id of the query, from [`serf::Event::Query`]. It is not an encryption key.
        key: u64,
        /// The response.
        payload: Vec<u8>,
    },
    /// The result of an [`Action::Keyring`]. The node then answers the request that caused the operation.
    KeysSaved {
        /// The id of the operation, from [`Action::Keyring`]. It is not an encryption key.
        key: u64,
        /// The error; `None` if the keys were saved, or if this node saves no keys.
        why: Option<String>,
    },
    /// The result of an [`Action::Tags`].
    TagsSaved {
        /// The error; `None` if the tags were saved, or if this node saves no tags.
        why: Option<String>,
    },
    /// A line was written to the log. The node sends it to the clients' monitors.
    Logged(Line),
    /// The configuration was reloaded, and has these tags.
    Tags(Tags),
    /// A signal requests a graceful leave, after which the node exits.
    Leave,
}

/// An action for the caller to perform.
#[derive(Debug)]
pub enum Action {
    /// Send a datagram.
    Send {
        /// The receiver.
        to: SocketAddr,
        /// The whole datagram.
        bytes: Vec<u8>,
    },
    /// Connect, and report [`Event::Connected`] or [`Event::Disconnected`].
    Connect {
        /// The id of the new connection.
        conn_id: ConnectionId,
        to: SocketAddr,
    },
    /// Close a connection and drop its unwritten output. No event follows.
    Close(ConnectionId),
    /// Look up a host, and report [`Event::Resolved`].
    Resolve {
        /// The id of the lookup.
        lookup: u64,
        /// The host's name or address.
        host: String,
        /// The port for the addresses that are found.
        port: u16,
    },
    /// List this host's networks, and report [`Event::Networks`].
    Networks,
    /// Run the event handlers for this event.
    RunHandlers(serf::Event),
    /// Apply this record to the snapshot.
    Snapshot(serf::SnapshotWrite),
    /// Save these keys, in base64, the primary first, and report [`Event::KeysSaved`].
    Keyring {
        /// The id of the operation, to pass back in [`Event::KeysSaved`]. It is not an encryption key.
        key: u64,
        /// All keys of the ring.
        keys: Vec<Zeroizing<String>>,
    },
    /// Save these tags, and report [`Event::TagsSaved`].
    Tags(Tags),
    /// Write a line to the log, and report [`Event::Logged`].
    Log(Level, String),
    /// Write the clients' pending output, and exit.
    Exit {
        /// Whether the exit status is to report success.
        success: bool,
    },
}

/// A local network of this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    /// This host's address in the network.
    pub own: IpAddr,
    /// The prefix length in bits.
    pub length: u8,
    /// The broadcast or all-nodes multicast address. The port is ignored.
    pub all: SocketAddr,
}

impl Network {
    /// Whether an address belongs to this network.
    pub(super) fn contains(&self, ip: IpAddr) -> bool {
        let common_prefix_bits = match (self.own, ip) {
            (IpAddr::V4(own), IpAddr::V4(ip)) => (u32::from(own) ^ u32::from(ip)).leading_zeros(),
            (IpAddr::V6(own), IpAddr::V6(ip)) => (u128::from(own) ^ u128::from(ip)).leading_zeros(),
            _ => return false,
        };
        common_prefix_bits >= self.length.into()
    }
}
