//! The log lines of the reconciler.

use std::fmt::{self, Display, Formatter};
use std::net::{IpAddr, Ipv4Addr};

use crate::Delta;
use findings::advice::RESTART;
use mesh::Keyring;

/// A change that the log reports.
#[derive(Debug, PartialEq, Eq)]
pub enum Notice {
    /// The roster has changed.
    Roster(Delta),
    /// This node keeps this mesh address in a conflict from now on.
    Settled(Ipv4Addr),
    /// The keyring has changed.
    Keys {
        /// The new keyring.
        new: Keyring,
        /// The previous keyring.
        old: Keyring,
    },
    /// A copy of this node has announced a newer record than this node's.
    CopySuperseded,
    /// A peer has seen a newer record of this node than the present one.
    Restored,
    /// The clock of the host was set back.
    ClockSetBack,
    /// The host has another address.
    HostMoved {
        /// The address at which gossip shows this node.
        from: IpAddr,
        /// The new address.
        to: IpAddr,
    },
    /// The host has lost this address, which the configuration names.
    ConfiguredAddressLost(IpAddr),
    /// This node has become alone, and joins these targets.
    Alone(Vec<String>),
    /// The peer with this name was removed from the device and added again.
    TunnelRecreated(String),
    /// The path to a peer has changed.
    Path {
        /// The name of the peer.
        peer: String,
        /// The name of the node that forwards; `None` for the direct tunnel.
        via: Option<String>,
    },
}

impl Notice {
    pub fn is_warning(&self) -> bool {
        match self {
            Notice::Roster(delta) => delta.is_warning(),
            Notice::ConfiguredAddressLost(_) => true,
            Notice::Settled(_)
            | Notice::Keys { .. }
            | Notice::CopySuperseded
            | Notice::Restored
            | Notice::ClockSetBack
            | Notice::HostMoved { .. }
            | Notice::Alone(_)
            | Notice::Path { .. }
            | Notice::TunnelRecreated(_) => false,
        }
    }
}

impl Display for Notice {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Notice::Roster(delta) => Display::fmt(delta, f),
            Notice::Settled(address) => write!(f, "this node is settled at {address}: it stays there from now on"),
            Notice::Keys { new, old } => {
                write!(f, "the keys of the cluster are {new} now, the first one in use, and were {old}")
            }
            Notice::CopySuperseded => f.write_str(
                "the copy of this node has gone: its record is renewed, or the others would take it for an old one",
            ),
            Notice::Restored => f.write_str(
                "the other nodes have seen a later record of this node, as after a restore: the record is renewed",
            ),
            Notice::ClockSetBack => {
                f.write_str("the clock was set back: the other nodes recreate their tunnels to this one")
            }
            Notice::HostMoved { from, to } => {
                write!(f, "this host is at {to} now, and was at {from}: the other nodes are told")
            }
            Notice::ConfiguredAddressLost(address) => write!(
                f,
                "unable to follow this host away from {address}: its address is set in the configuration; set the new one \
                 (NODE_ADVERTISE, or discovery in node.yaml), {RESTART}"
            ),
            Notice::Alone(targets) => write!(f, "no other node answers: asking {}", targets.join(", ")),
            Notice::Path { peer, via: Some(via) } => write!(f, "the path to node {peer} is through {via} now"),
            Notice::Path { peer, via: None } => write!(f, "the path to node {peer} is direct now"),
            Notice::TunnelRecreated(name) => {
                write!(f, "the tunnel to node {name} is recreated: it was dead, or its host has rebooted")
            }
        }
    }
}
