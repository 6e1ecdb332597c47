//! The inputs and outputs of [`Membership`](super::Membership).

use std::net::SocketAddr;

use super::command::{Command, Reply};
use super::secret::Secret;
use super::stored::Stored;
use crate::KeyStep;
use mesh::Expelled;

/// Matches a request with its response.
pub type Ticket = u64;

/// An input, or the result of an [`Action`].
#[derive(Debug)]
pub enum Event {
    /// Whether this node's gossip relays direct requests. A `serf agent` does not.
    Direct(bool),
    /// A direct request has arrived. [`Action::Respond`] answers it.
    Request(Ticket, Vec<u8>),
    /// The answer to [`Action::Send`].
    Response(Ticket, Result<Vec<u8>, NoResponse>),
    /// The addresses of a target of [`Action::Resolve`].
    Resolved(String, Vec<SocketAddr>),
    /// A command of the owner. [`Action::Reply`] answers it.
    Command(Ticket, Command),
    /// The answer to [`Action::Store`]. The caller passes it, or [`Event::StoreDelayed`], before it asks for the next
    /// action.
    Stored(base::Result<()>),
    /// The write takes long, and [`Event::Stored`] follows later. Until then the node goes on as after a failed write.
    StoreDelayed,
    /// The stored state was removed, because the node was given the key of another cluster.
    Reset,
    /// The answer to [`Action::SetKey`].
    KeySet(KeySet),
    /// The answer to [`Action::Broadcast`]. The error is the message that names the nodes on which the step failed.
    Broadcast(base::Result<()>),
}

/// What the caller has to do.
#[derive(Debug, PartialEq)]
pub enum Action {
    Log(log::Level, String),
    /// Replace the stored state. The answer is [`Event::Stored`].
    Store(Box<Stored>),
    /// Make the file `expelled` list exactly these identities.
    StoreExpelled(Expelled),
    /// Send a direct request to gossip's port on another node. The answer is [`Event::Response`], in any case.
    Send(Ticket, SocketAddr, Vec<u8>),
    /// Answer a direct request. An empty response reveals nothing.
    Respond(Ticket, Vec<u8>),
    /// Resolve a seed. The answer is [`Event::Resolved`], if it has addresses.
    Resolve(String),
    /// Answer a command.
    Reply(Ticket, Box<Reply>),
    /// Change the keyring of this node's gossip. The answer is [`Event::KeySet`].
    SetKey(KeyUse, Secret),
    /// Perform this step on every member of gossip. The key is sent encrypted with the primary key. The answer is
    /// [`Event::Broadcast`].
    Broadcast(KeyStep, Secret),
    /// Have gossip join this address, which has the same key now.
    Join(SocketAddr),
    /// Have gossip show the failed member with this name as left.
    MarkLeft(String),
    /// Prune the failed member with this name from gossip.
    Forget(String),
}

/// Why a direct request got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoResponse {
    /// No connection was established.
    Unreachable,
    /// Gossip accepted the connection, but no `node-agent` answered.
    NoAgent,
}

/// A change of the local gossip keyring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyUse {
    /// Make the key the only one, and save it.
    Switch,
    /// Make the key the only one, until gossip restarts.
    SwitchUnsaved,
}

/// The result of [`Action::SetKey`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySet {
    /// Gossip has done it.
    Done,
    /// Gossip uses the key, but could not save it, for this reason.
    Unsaved(String),
    /// Gossip uses the key, and is still saving it.
    Delayed,
    /// Gossip did not answer, for this reason.
    Failed(String),
}

impl KeyUse {
    /// The value of `Step` in gossip's request `own-key`.
    pub const fn word(self) -> &'static str {
        match self {
            KeyUse::Switch => "switch",
            KeyUse::SwitchUnsaved => "switch-unsaved",
        }
    }
}
