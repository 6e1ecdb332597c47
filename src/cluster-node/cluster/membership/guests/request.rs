//! The owner's request for a guest, and the reasons to refuse it.

use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Serialize};

use super::ledger::MAX_GUESTS;
use mesh::{Subnet, WgKey};

/// What `node-agent guest add` asks for.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct GuestRequest {
    pub name: String,
    pub key: WgKey,
    /// Whether the command has made the private key on this node.
    pub key_made_here: bool,
    /// The subnet of the mesh.
    pub mesh: Subnet,
    /// The network of Kubernetes's Services, if the guest may reach them.
    pub services: Option<Subnet>,
    /// The name of the gateway; `None` to choose one.
    pub via: Option<String>,
    /// The gateway's endpoint, if the owner gives it. The guest may then be outside of the gateway's network.
    pub endpoint: Option<String>,
}

/// Why a command on guests has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum GuestRefusal {
    /// The name or the key is not valid.
    Invalid,
    /// A guest with another key has this name.
    NameTaken(String),
    /// The guest with this name has the key.
    KeyTaken(String),
    /// A node has or had the key.
    NodeKey,
    /// No guest has the name.
    Unknown,
    /// The node with this name cannot be the gateway.
    NoGateway(String),
    /// The subnet has no free address.
    NoAddress,
    /// The limit of guests or of statements is reached.
    Full,
}

impl Display for GuestRefusal {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            GuestRefusal::Invalid => f.write_str("the key protects nothing; make one by 'wg genkey' and 'wg pubkey'"),
            GuestRefusal::NameTaken(name) => {
                write!(
                    f,
                    "it exists; choose another name, renew it with its --public-key, or run 'node-agent guest remove {name}'"
                )
            }
            GuestRefusal::KeyTaken(name) => write!(f, "the guest {name} has that key; make another by 'wg genkey'"),
            GuestRefusal::NodeKey => f.write_str("that is the key of a node; make one on the guest by 'wg genkey'"),
            GuestRefusal::Unknown => f.write_str("no guest has that name; 'node-agent guest list' shows them"),
            GuestRefusal::NoGateway(name) => write!(
                f,
                "{name} is no online member with an endpoint that admits guests; see 'node-agent peers', upgrade it, or \
                 name another with --via"
            ),
            GuestRefusal::NoAddress => f.write_str("the mesh has no free address; remove a guest"),
            GuestRefusal::Full => write!(
                f,
                "a cluster has at most {MAX_GUESTS} guests, and ten times as many in its life; remove one, or give \
                 every node a new CLUSTER_AUTH_KEY"
            ),
        }
    }
}
