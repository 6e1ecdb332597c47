//! What this node knows about a member: its record and its state.

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;

use super::version::Versions;
use crate::Name;
use crate::wire::message::{Addr, Alive};
use crate::wire::push_pull::{self, NodeState};
use base::Time;

/// What a member announces about itself. It is replaced as a whole, so it can be shared.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// Its name, unique in the cluster.
    pub name: Name,
    /// Its address, with the same bytes as received.
    pub addr: Addr,
    pub port: u16,
    /// The metadata of the delegate: Serf's tags.
    pub meta: Vec<u8>,
    /// Minimum, maximum and current version of memberlist's protocol, then of the delegate's.
    pub vsn: Versions,
}

impl Record {
    /// Its address and port; `None` if the address is invalid.
    pub fn socket(&self) -> Option<SocketAddr> {
        self.addr.socket(self.port)
    }

    /// The highest version of memberlist's protocol that it supports.
    pub fn protocol_max(&self) -> u8 {
        let [_, max, ..] = self.vsn;
        max
    }

    /// Creates the message that this member is alive.
    pub fn alive(&self, incarnation: u32) -> Alive {
        Alive {
            incarnation,
            node: self.name.clone(),
            addr: self.addr.clone(),
            port: self.port,
            meta: self.meta.clone(),
            vsn: self.vsn.to_vec(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum State {
    Alive,
    /// The member has not answered a probe, and can still refute the suspicion.
    Suspect,
    /// The member has failed.
    Dead,
    /// The member has left gracefully.
    Left,
}

impl State {
    /// Whether the member has failed or left.
    pub fn is_gone(self) -> bool {
        match self {
            State::Alive | State::Suspect => false,
            State::Dead | State::Left => true,
        }
    }
}

impl From<State> for push_pull::State {
    fn from(state: State) -> push_pull::State {
        match state {
            State::Alive => push_pull::State::Alive,
            State::Suspect => push_pull::State::Suspect,
            State::Dead => push_pull::State::Dead,
            State::Left => push_pull::State::Left,
        }
    }
}

/// A member: its record (reached by dereference) and its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// What it announces about itself.
    pub record: Arc<Record>,
    /// The version of the record. A record with a higher incarnation replaces this one.
    pub incarnation: u32,
    pub state: State,
    /// The time since which it has this state.
    pub since: Time,
}

impl Deref for Member {
    type Target = Record;
    fn deref(&self) -> &Record {
        &self.record
    }
}

impl Member {
    /// Creates the entry of this member for a push/pull.
    pub fn as_node(&self) -> NodeState {
        NodeState {
            name: self.name.clone(),
            addr: self.addr.clone(),
            port: self.port,
            meta: self.meta.clone(),
            incarnation: self.incarnation,
            state: self.state.into(),
            vsn: self.vsn.to_vec(),
        }
    }
}
