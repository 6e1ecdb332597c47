//! The operator's commands, and their replies.

use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Serialize};

use super::guests::{GuestRefusal, GuestRequest, Overview, Profile};
use super::status::{DAMAGED, FULL, Standing, Status};
use mesh::keyring::{self, Fingerprint};
use mesh::thefts::{Credentials, Secrets};
use mesh::{Expulsion, NodeId};

/// A command for the running agent.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", tag = "command")]
pub enum Command {
    /// Report the progress, and change nothing.
    Progress,
    /// Record that the owner prints an invitation.
    Invite,
    /// Expel a node.
    Expel {
        /// Its name, or its node id.
        node: String,
        /// Whether to go on although most members are absent.
        #[serde(default)]
        force: bool,
    },
    /// Forget an absent ephemeral node, or expel any other.
    Remove {
        /// Its id.
        node: NodeId,
        /// Whether to go on although most members are absent.
        force: bool,
        /// Whether the removal is only checked, and not performed.
        dry_run: bool,
    },
    /// Expel all members that have announced their leave.
    ExpelLeft {
        /// Whether they are only listed.
        dry_run: bool,
        /// Whether to go on although most members are absent.
        #[serde(default)]
        force: bool,
    },
    /// Add the secrets of this node to the thefts.
    Testify {
        /// Their digests.
        secrets: Secrets,
    },
    /// Record the theft of a node that was expelled before 0.5.0.
    ImportTheft {
        /// Its id.
        node: NodeId,
        /// Its credentials that still work.
        k3s: Credentials,
    },
    /// Open the ports of Kubernetes, although expelled nodes have its credentials.
    AcceptThefts,
    /// Change the key.
    Rotate {
        /// The members of gossip without a record that get the new key, too.
        serf_agents: Vec<String>,
        /// Whether to go on although most members are absent.
        #[serde(default)]
        force: bool,
    },
    /// Sign the primary key for the offline nodes, after a manual `keys` step has changed the keyrings of all others.
    Stepped {
        /// Whether a key was removed. If no earlier key is left, a barrier excludes unknown holders of those keys.
        removed: bool,
    },
    /// Ask the nodes at these addresses whether they have a newer key.
    Probe {
        /// Hosts, with or without a port.
        targets: Vec<String>,
    },
    /// Add a guest.
    AddGuest {
        /// Its name, key and rights.
        request: GuestRequest,
    },
    /// Remove a guest.
    RemoveGuest {
        /// Its name.
        name: String,
    },
    /// Ask every live member for its guests and their handshakes.
    SurveyGuests {
        /// Whether a change follows, for which this node must have synchronized its ledger.
        before_change: bool,
    },
}

/// The answer to a command.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Reply {
    /// What the command has recorded.
    pub outcome: Result<Recorded, Refused>,
    pub progress: Progress,
}

/// What a successful command has recorded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Recorded {
    /// The identities that the command expels, or that were expelled before. The one that joined last comes first.
    pub expelled: Vec<Expulsion>,
    /// The keys that were in the keyring before the command.
    pub replaced: Vec<Fingerprint>,
    /// The guest that the command has added.
    pub guest: Option<Profile>,
}

/// Why a command has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Refused {
    /// The node has not synchronized its ledger yet. The command may be repeated.
    NotYet,
    /// The node has lost statements, and has not fetched them yet. The command may be repeated.
    Damaged,
    /// This node is not a member.
    Outsider(Standing),
    /// The node to expel is this one.
    Own,
    /// No node has had that name.
    Unknown,
    /// The node was renamed; this is its current name.
    Renamed(String),
    /// A live node with another name has the same identity.
    Copy(String, NodeId),
    /// These members of gossip have no valid record.
    Strangers(Vec<String>),
    /// These nodes with `serf agent` are offline, and cannot fetch a new key by themselves.
    OlderAway(Vec<String>),
    /// These members are absent, and they are at least half of those that would stay.
    Isolated(Vec<String>),
    /// Serf's steps need a free slot in the keyrings; this is the number of installed keys.
    TooManyKeys(usize),
    /// The ledger is full.
    Full,
    /// The guest cannot be added or removed.
    Guest(GuestRefusal),
}

/// The progress of the key change on all members.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Progress {
    pub status: Status,
    /// The target key.
    pub target: Option<Fingerprint>,
    /// The members, this node included, by name. They get the key, and no other identity does.
    pub nodes: Vec<NodeProgress>,
    /// The absent members, if they are at least half of all.
    #[serde(default)]
    pub absent_majority: Vec<String>,
    /// The former members that a change of the key has left out, with their names.
    #[serde(default)]
    pub left_out: Vec<(NodeId, String)>,
    /// The members that use the target key, and have yet to report that they have stored it.
    #[serde(default)]
    pub unconfirmed: Vec<String>,
    /// The live members of gossip without a valid record.
    pub strangers: Vec<String>,
    /// The live members of gossip that are excluded. They have another key, so gossip marks them failed within seconds.
    pub outsiders: Vec<String>,
    #[serde(default)]
    pub guests: Overview,
    /// Whether a member has sent its statements since this node was last alone. Until then `nodes` may lack some.
    #[serde(default)]
    pub is_synced: bool,
}

/// The progress of the key change on one member.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct NodeProgress {
    pub name: String,
    pub node_id: NodeId,
    pub reach: Reach,
    /// Whether its gossip tags show that it runs `serf agent`, and cannot fetch a key by itself.
    pub older: bool,
    /// Why it cannot store the statements or the key.
    pub unsaved: Option<String>,
    /// Whether the reason is only a write that has not finished.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_storing: bool,
}

/// The stage of a member in a key change, the most advanced first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reach {
    /// Its record in gossip names the target key.
    Current,
    /// It reports that it uses the target key, but its record in gossip is not updated yet.
    Switched,
    /// It is up, and has another key.
    Behind,
    /// Its gossip is up, but its `node-agent` does not answer.
    NoAgent,
    /// It cannot be reached.
    Away,
}

impl Display for Refused {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Refused::NotYet => f.write_str("this node does not know its cluster yet; see 'node-agent status'"),
            Refused::Outsider(Standing::Expelled { by }) => write!(f, "{by} has expelled this node"),
            Refused::Outsider(_) => f.write_str("this node's key is superseded; see 'node-agent status'"),
            Refused::Damaged => f.write_str(DAMAGED),
            Refused::Own => f.write_str("it is this node; run it on another one"),
            Refused::Unknown => f.write_str(
                "no member has had that name or node id; 'node-agent peers' shows the present ones; a forgotten \
                 ephemeral node is not recorded, and one that was lost before an upgrade may not be: 'node-agent keys \
                 rotate' shuts such a node out",
            ),
            Refused::Renamed(name) => write!(f, "that node is called {name} now; expel it by that name"),
            Refused::Copy(name, node) => write!(
                f,
                "{name} has the same identity (a copied disk), and would be thrown out, too; give the one that is to \
                 stay a new one (a machine: 'node-agent new-identity'; else move identity.json away, and restart it), or expel both by 'node-agent expel {node}'"
            ),
            Refused::Strangers(names) => write!(
                f,
                "{} has no valid record; if it is a node of yours, start node-agent there; if it is a serf agent of \
                 yours, add '--serf-agent NAME'; else a stranger has the cluster's key: 'node-agent expel NAME'",
                names.join(", ")
            ),
            Refused::OlderAway(names) => write!(
                f,
                "{} is away, and cannot fetch the key by itself (an older version, or a serf agent); try again when it \
                 answers, upgrade it, or remove it",
                names.join(", ")
            ),
            Refused::Isolated(names) => write!(
                f,
                "this node does not reach {}, so a new key would shut out any node that has joined there meanwhile; start \
                 them, or run it on a node that reaches most members; if they are gone for good, or a node was stolen, add --force",
                names.join(", ")
            ),
            Refused::TooManyKeys(held) => {
                write!(
                    f,
                    "the nodes hold {held} keys, and {} are the most; remove one that is not in use",
                    keyring::MAX_KEYS
                )
            }
            Refused::Guest(refusal) => refusal.fmt(f),
            Refused::Full => f.write_str(FULL),
        }
    }
}
