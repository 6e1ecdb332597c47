//! The state of the virtual IP as one node sees it, and its texts.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use findings::{Finding, Kind, Severity};

/// The virtual IP in `node-agent status`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Status {
    pub address: Ipv4Addr,
    #[serde(flatten)]
    pub state: State,
}

/// Which host has the address, or why this node does not take part.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum State {
    /// This node holds the address.
    Held {
        /// The interface that has it.
        interface: String,
    },
    /// Another node holds the address.
    Standby {
        /// The name of that node.
        holder: String,
    },
    /// No holder is known.
    Vacant,
    /// A host outside of the election has the address.
    Foreign {
        /// The MAC address of that host.
        mac: String,
    },
    /// This host is not in the LAN of the address. That is normal for a rented server.
    OtherNetwork,
    /// This node is unable to hold the address.
    Failed {
        /// The cause, and the remedy.
        why: String,
    },
}

impl Status {
    pub fn is_held(&self) -> bool {
        matches!(self.state, State::Held { .. })
    }

    /// Whether this node knows of a holder.
    pub fn has_holder(&self) -> bool {
        matches!(self.state, State::Held { .. } | State::Standby { .. })
    }

    /// The address and its state.
    pub fn text(&self) -> String {
        let state = match &self.state {
            State::Held { interface } => format!("held by this node on {interface}"),
            State::Standby { holder } => format!("held by {holder}"),
            State::Vacant => "no holder is known".to_owned(),
            State::Foreign { .. } => "used by another host".to_owned(),
            State::OtherNetwork => "not in the network of any connected interface of this node".to_owned(),
            State::Failed { .. } => "unusable on this node".to_owned(),
        };
        format!("{}, {state}", self.address)
    }

    /// The fault that keeps this node from holding the address.
    pub fn finding(&self) -> Option<Finding> {
        let address = self.address;
        let (key, message) = match &self.state {
            State::Foreign { mac } => (
                "taken",
                format!(
                    "the host with the MAC address {mac} uses the virtual IP {address}, so this node does not take it; give \
                 that host another address, or set virtual_ip to a free one outside of the range of DHCP"
                ),
            ),
            State::Failed { why } => ("failed", format!("unable to hold the virtual IP {address}: {why}")),
            _ => return None,
        };
        let is_cluster_wide = matches!(self.state, State::Foreign { .. });
        Some(Finding { is_cluster_wide, ..Finding::from_message(Severity::Warning, Kind::VirtualIp, key, message) })
    }
}
