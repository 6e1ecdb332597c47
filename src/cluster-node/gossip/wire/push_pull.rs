//! Encodes the state that a node sends in a push/pull, the full state sync of two nodes over a stream.

use super::message::{Addr, kind};
use super::msgpack::{Flavour, Malformed, Pack, Reader, Unpack, Writer, record};
use crate::Name;

/// Maximum number of nodes in a state: about 1.5 times the limit of members, to allow for dead and left ones.
pub const MAX_NODES: usize = 16_384;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum State {
    #[default]
    Alive,
    /// Suspected: the node does not answer.
    Suspect,
    /// The node has failed.
    Dead,
    /// The node has left gracefully.
    Left,
    /// An unknown state of a later version.
    Other(u8),
}

impl From<u8> for State {
    fn from(number: u8) -> State {
        match number {
            0 => State::Alive,
            1 => State::Suspect,
            2 => State::Dead,
            3 => State::Left,
            other => State::Other(other),
        }
    }
}

impl From<State> for u8 {
    fn from(state: State) -> u8 {
        match state {
            State::Alive => 0,
            State::Suspect => 1,
            State::Dead => 2,
            State::Left => 3,
            State::Other(other) => other,
        }
    }
}

impl Pack for State {
    fn pack(&self, out: &mut Writer) {
        u8::from(*self).pack(out);
    }
}

impl Unpack for State {
    fn unpack(reader: &mut Reader<'_>) -> Result<State, Malformed> {
        u8::unpack(reader).map(State::from)
    }
}

/// What the sender of a state knows about one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeState {
    pub name: Name,
    pub addr: Addr,
    pub port: u16,
    /// The metadata of the delegate: Serf's tags.
    pub meta: Vec<u8>,
    pub incarnation: u32,
    pub state: State,
    /// Its versions, as [`super::message::VSN`].
    pub vsn: Vec<u8>,
}
record!(NodeState {
    "Name" => name, "Addr" => addr, "Port" => port, "Meta" => meta, "Incarnation" => incarnation, "State" => state, "Vsn" => vsn,
});

/// The header before the nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Header {
    /// Number of nodes.
    pub nodes: u32,
    /// Length of the state of the delegate.
    pub user: u32,
    /// Whether the sender joins the cluster.
    pub join: bool,
}
record!(Header { "Nodes" => nodes, "UserStateLen" => user, "Join" => join });

/// The state that one side of a push/pull sends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PushPull {
    /// Whether the push/pull is part of a join. The reply repeats this.
    pub join: bool,
    /// All nodes that the sender knows, including itself.
    pub nodes: Vec<NodeState>,
    /// The state of the delegate: Serf's.
    pub user: Vec<u8>,
}

impl PushPull {
    /// Encodes the state, with its type byte.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer::new(Flavour::Gossip);
        out.put(&[kind::PUSH_PULL]);
        Header { nodes: self.nodes.len() as u32, user: self.user.len() as u32, join: self.join }.pack(&mut out);
        self.nodes.iter().for_each(|node| node.pack(&mut out));
        out.put(&self.user);
        out.into_bytes()
    }
}
