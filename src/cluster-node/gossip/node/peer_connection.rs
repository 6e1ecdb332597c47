//! A connection with another node: one request and at most one reply, within a timeout.

use std::net::SocketAddr;

use super::join::Attempt;
use crate::Name;
use crate::swim::ProbeId;
use crate::wire::stream::{Incoming, Reply, Request};
use base::Time;

/// The purpose of a connection that this node opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A join through an address.
    Join(Attempt),
    /// Serf's reconnect to a failed member, or its rejoin through a member of the snapshot.
    Rejoin(Name),
    /// The periodic push/pull with this member.
    PushPull(Name),
    /// A TCP ping to a member that did not ack over UDP: the probe, and the sequence number that the ack must repeat.
    Ping(ProbeId, u32),
}

/// What is still to be received on a connection.
#[derive(Debug)]
pub enum Awaiting {
    /// The request of a node that connected to this one.
    InboundRequest(Incoming<Request>),
    /// The reply to this node's request, which is sent once the connection is established.
    OutboundReply {
        purpose: Purpose,
        /// The request. `None` stands for a push/pull, whose state is read when the connection is established.
        request: Option<Request>,
        connected: bool,
        /// The part of the reply that has arrived.
        reply: Incoming<Reply>,
    },
    /// The response of a local RPC client, to which this node has passed the other node's request (see `direct`).
    Client,
    /// Nothing. The connection is closed once its output is written.
    Nothing,
}

/// A stream from or to another node.
#[derive(Debug)]
pub struct PeerConnection {
    /// The address of the other node.
    pub address: SocketAddr,
    /// The deadline at which the connection is closed, finished or not.
    pub until: Time,
    /// What is still to be received.
    pub awaiting: Awaiting,
    /// Whether the other host refused the connection.
    pub refused: bool,
    out: Vec<u8>,
    written: usize,
}

impl PeerConnection {
    pub fn new(address: SocketAddr, until: Time, awaiting: Awaiting) -> PeerConnection {
        PeerConnection { address, until, awaiting, refused: false, out: Vec::new(), written: 0 }
    }

    /// Replaces the output.
    pub fn write(&mut self, bytes: Vec<u8>) {
        self.out = bytes;
        self.written = 0;
    }

    /// The output that is not written yet.
    pub fn output(&self) -> &[u8] {
        self.out.get(self.written..).unwrap_or_default()
    }

    /// Removes the first `count` bytes of the output: they were written.
    pub fn wrote(&mut self, count: usize) {
        self.written += count;
        if self.written >= self.out.len() {
            self.out = Vec::new();
            self.written = 0;
        }
    }

    /// Whether the connection can be closed: all output is written, and nothing is still to be received.
    pub fn is_finished(&self) -> bool {
        matches!(self.awaiting, Awaiting::Nothing) && self.output().is_empty()
    }

    /// Number of bytes that the connection keeps in memory.
    pub fn buffered_bytes(&self) -> usize {
        let input = match &self.awaiting {
            Awaiting::InboundRequest(incoming) => incoming.buffered_bytes(),
            Awaiting::OutboundReply { reply, .. } => reply.buffered_bytes(),
            Awaiting::Client | Awaiting::Nothing => 0,
        };
        input + self.out.len()
    }
}
