//! The requests that the commands for a removal send to a server, and the server's answers.

use serde::{Deserialize, Serialize};

use super::decision::{Refusal, Wait};
use super::quorum::EtcdMember;
use super::rebinding::StrandedVolume;
use super::record::Removal;
use base::text::printable;
use mesh::NodeId;

/// A request to a server. Each may be repeated, also to another server.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// Record the removal of these identities.
    Remove(Vec<NodeId>),
    /// The same as `Remove`, for a living node whose volumes move. A server of 0.4.1, which would not wait for a last
    /// copy, does not understand it.
    Move(Vec<NodeId>),
    /// List the local volumes of the removed node with this name.
    Stranded(String),
    /// Point this volume at this node, which is the sender.
    Rebind(StrandedVolume, NodeId),
    /// Answer as for `Remove`, and record nothing.
    Check(Vec<NodeId>),
    /// Cancel their removal.
    Cancel(Vec<NodeId>),
    /// Report the progress of the removal of these identities.
    Progress(Vec<NodeId>),
    /// List the members of etcd, which needs no quorum.
    Etcd,
    /// Pass the virtual IP on. A server sends this to the node that it is about to drain, which may be an agent.
    HandOver,
}

/// The answer of a server.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    /// The request is accepted. These volumes are lost with the nodes.
    Accepted(Vec<LocalVolume>),
    Refused(Refusal),
    /// The state of each identity, in the order of the request.
    Progress(Vec<Departure>),
    /// The members of etcd; none with another datastore.
    Etcd(Vec<EtcdMember>),
    Stranded(Vec<StrandedVolume>),
}

/// A PersistentVolume or a host path that no remaining node can use.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct LocalVolume {
    /// Its name.
    pub name: String,
    /// Its claim, as `NAMESPACE/NAME`.
    pub claim: Option<String>,
    /// Its directory on the node.
    pub path: Option<String>,
    /// Whether its pod may also start on a node that lacks the data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unpinned: bool,
}

/// The progress of the removal of one identity.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Departure {
    /// Whether it is expelled, and has no Node.
    pub is_gone: bool,
    /// Its entry in the record.
    pub removal: Option<Removal>,
    /// What the removal waits for.
    pub wait: Option<Wait>,
    /// What blocks the deletion of its Node, with the remedy. Older versions send none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<String>,
}

impl Departure {
    /// What the removal waits for, as a text for the owner.
    pub fn obstacle(&self) -> Option<String> {
        let wait = self.wait.as_ref()?;
        match &self.hold {
            Some(hold) => Some(format!("{wait}: {}", printable(hold))),
            None => Some(wait.to_string()),
        }
    }
}
