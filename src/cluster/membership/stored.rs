//! The format of `/var/lib/cluster-os/membership.json`, and the classification of a changed key in the configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::guests::GuestLedger;
use super::ledger::{Entry, Ledger};
use super::mark::Marks;
use super::secret::Secret;
use super::statement::Digest;
use mesh::NodeId;
use mesh::keyring::Fingerprint;

/// The version of the format.
const VERSION: u32 = 1;

/// The persistent membership state of a node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Stored {
    version: u32,
    /// The settled key: the last one to which this node has fully switched.
    pub key: Secret,
    /// The statement that named this key; `None` for the first key of the node.
    pub(super) settled: Option<Digest>,
    /// The key to which this node is changing.
    pub(super) next: Option<Secret>,
    /// The keys that this node has used, or was configured with.
    pub(super) former: BTreeSet<Fingerprint>,
    /// Whether this node was excluded, or was part of a dispute. Its statements may then be invalid on other nodes.
    pub contested: bool,
    /// The last gossip address of each identity.
    pub(super) addresses: BTreeMap<NodeId, SocketAddr>,
    pub(super) statements: Vec<Entry>,
    /// A version without guests ignores this field, and drops it at its next write.
    #[serde(default, skip_serializing_if = "GuestLedger::is_empty")]
    pub(super) guests: GuestLedger,
    /// The marks of the members, and of the identities in `forgotten`.
    #[serde(default, skip_serializing_if = "Marks::is_empty")]
    pub(super) marks: Marks,
    /// The ephemeral members that were forgotten recently, the earliest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) forgotten: Vec<NodeId>,
    /// Whether a member takes summaries, if that has changed since its join.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) takes_summaries: BTreeMap<NodeId, bool>,
    /// Set while the file `expelled` may have lines of a former cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) arrival: Option<Arrival>,
}

/// What a node that has started over knows about its new cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Arrival {
    /// It may be the former cluster with another key. `familiar` has the members of that one.
    Undecided { familiar: BTreeSet<NodeId> },
    /// It existed before this node came.
    Invited,
}

/// What to do with the stored state when the configured key has changed to one that is not in the keyring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Configured {
    /// The configured key is an earlier key of this cluster. The stored key stays.
    Older,
    /// The configured key is that of the previous cluster, and the node has met no other node since it left that one.
    /// The change was a mistake, so the previous state is restored.
    Back,
    /// The configured key is unknown. The node discards its state, and starts as a new node with that key.
    New,
}

impl Stored {
    /// The ids of the nodes that were expelled.
    pub fn expelled_ids(&self) -> BTreeSet<String> {
        Ledger::new(self.statements.clone()).expelled().iter().map(|one| one.node_id.as_str().to_owned()).collect()
    }

    /// The names of the members, also of those that gossip has forgotten.
    pub fn member_names(&self) -> BTreeSet<String> {
        Ledger::new(self.statements.clone()).members().map(|join| join.name.clone()).collect()
    }

    /// The state of a new node with this key.
    pub fn new(key: Secret) -> Stored {
        let (former, addresses) = (BTreeSet::from([key.fingerprint()]), BTreeMap::new());
        let (settled, next, statements, guests) = (None, None, Vec::new(), GuestLedger::default());
        Stored {
            version: VERSION,
            key,
            settled,
            next,
            former,
            contested: false,
            addresses,
            statements,
            guests,
            marks: Marks::new(),
            forgotten: Vec::new(),
            takes_summaries: BTreeMap::new(),
            arrival: None,
        }
    }

    /// The state of a node that starts over with this key. `former` is its last ledger, which may be empty.
    pub fn arriving(key: Secret, former: &Ledger) -> Stored {
        let familiar = former.members().map(|join| join.node.clone()).collect();
        Stored { arrival: Some(Arrival::Undecided { familiar }), ..Stored::new(key) }
    }

    /// Whether this identity has declared itself ephemeral.
    pub fn is_ephemeral(&self, node: &NodeId) -> bool {
        self.marks.get(node).is_some_and(|mark| mark.ephemeral)
    }

    /// Whether this identity was forgotten recently. That includes every forgotten one that gossip still lists.
    pub fn is_forgotten(&self, node: &NodeId) -> bool {
        self.forgotten.contains(node)
    }

    /// Parses the file. The error never contains a value, which may be a key.
    pub fn parse(bytes: &[u8]) -> Result<Stored, String> {
        let stored: Stored = serde_json::from_slice(bytes)
            .map_err(|error| format!("line {}, column {}: not the state of a cluster", error.line(), error.column()))?;
        if stored.version == VERSION {
            Ok(stored)
        } else {
            Err(format!("it is of version {}, not {VERSION}", stored.version))
        }
    }

    /// The content of the file, with the keys.
    pub fn text(&self) -> Zeroizing<String> {
        Zeroizing::new(serde_json::to_string(self).unwrap_or_default() + "\n")
    }

    /// The ledger of the stored statements.
    pub fn ledger(&self) -> Ledger {
        Ledger::new(self.statements.clone())
    }

    /// Whether the node has met another identity.
    pub fn has_peers(&self) -> bool {
        self.ledger().identities().nth(1).is_some()
    }

    /// Whether `key` is or was a key of this cluster. A contested node also knows keys of the other side. Those are
    /// left out, because the operator ends the dispute by configuring one of them.
    pub fn has_had(&self, key: &Secret) -> bool {
        let ledger = self.ledger();
        let is_named = if self.contested { ledger.has_retired(key.id()) } else { ledger.keys().contains(key.id()) };
        self.former.contains(&key.fingerprint()) || is_named
    }

    /// Classifies a changed configured key. `previous` is the state from before the last [`Configured::New`].
    pub fn classify(&self, configured: &Secret, previous: Option<&Stored>) -> Configured {
        let had_before = previous.is_some_and(|previous| previous.has_had(configured));
        match (self.has_had(configured), had_before) {
            (true, _) => Configured::Older,
            (false, true) if self.has_peers() => Configured::Older,
            (false, true) => Configured::Back,
            (false, false) => Configured::New,
        }
    }
}
