//! A connection with another node: one request and at most one reply, within a time limit.

use std::net::SocketAddr;

use super::join::Attempt;
use crate::gossip::Name;
use crate::gossip::swim::ProbeId;
use crate::gossip::wire::stream::{Incoming, Reply, Request};
use crate::unit::Time;

/// The purpose of a connection that this node opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A join through an address.
    Join(Attempt),
    /// Serf's attempt to reach a member again that has failed, or that is listed in the snapshot.
    Rejoin(Name),
    /// The periodic exchange of the whole state with this member.
    PushPull(Name),
    /// A ping over TCP to a member that did not answer by UDP: the probe, and the sequence number that the ack
    /// must repeat.
    Ping(ProbeId, u32),
}

/// What is still to be received on a connection.
#[derive(Debug)]
pub enum Side {
    /// The request of a node that connected to this one.
    Theirs(Incoming<Request>),
    /// The reply to this node's request, which is sent once the connection is established.
    Ours {
        /// The purpose of the connection.
        purpose: Purpose,
        /// The request. `None` stands for the whole state of this node at the time when the connection is established.
        request: Option<Request>,
        /// Whether the connection is established.
        connected: bool,
        /// The part of the reply that has arrived.
        reply: Incoming<Reply>,
    },
    /// The response of a client to a direct request.
    Client,
    /// Nothing. The connection is closed once its output is written.
    Neither,
}

/// One connection.
#[derive(Debug)]
pub struct Peer {
    /// The address of the other node.
    pub address: SocketAddr,
    /// The time at which the connection is closed, finished or not.
    pub until: Time,
    /// What is still to be received.
    pub side: Side,
    /// Whether the other host refused the connection.
    pub refused: bool,
    out: Vec<u8>,
    written: usize,
}

impl Peer {
    /// Creates a connection without output.
    pub fn new(address: SocketAddr, until: Time, side: Side) -> Peer {
        Peer { address, until, side, refused: false, out: Vec::new(), written: 0 }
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
    pub fn is_over(&self) -> bool {
        matches!(self.side, Side::Neither) && self.output().is_empty()
    }

    /// Number of bytes that the connection keeps in memory.
    pub fn held(&self) -> usize {
        let side = match &self.side {
            Side::Theirs(incoming) => incoming.held(),
            Side::Ours { reply, .. } => reply.held(),
            Side::Client | Side::Neither => 0,
        };
        side + self.out.len()
    }
}
