//! The format of `/var/lib/cluster-os/membership.json`, and the classification of a changed key in the configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::guests::GuestLedger;
use super::ledger::{Entry, Ledger};
use super::mark::Marks;
use super::secret::{KeyId, Secret};
use super::statement::Digest;
use super::unsigned_facts::UnsignedFacts;
use base::UnixTime;
use mesh::NodeId;
use mesh::keyring::Fingerprint;
use mesh::thefts::Thefts;

/// The version of the format.
const VERSION: u32 = 1;
/// The start of the last field, which has the digest of all bytes before it. Version 0.1.0 ignores and drops it.
const CHECKSUM: &str = ",\"checksum\":";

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
    /// The members that have announced their leave, and have not been seen since.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) left: BTreeSet<NodeId>,
    /// Whether the file was damaged, and the other members have yet to supply the lost statements.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub damaged: bool,
    #[serde(rename = "legacy", default, skip_serializing_if = "UnsignedFacts::is_empty")]
    pub(super) facts: UnsignedFacts,
    /// The key to which the cluster changed while this node ran a version without statements.
    #[serde(skip)]
    pub(super) inherited: Option<KeyId>,
    /// The value of `addresses` before this node started over.
    #[serde(skip)]
    pub(super) previous_addresses: BTreeMap<NodeId, SocketAddr>,
    /// They are stored in a file of their own.
    #[serde(skip)]
    pub thefts: Thefts,
    /// The marks of the members, and of the identities in `forgotten`.
    #[serde(default, skip_serializing_if = "Marks::is_empty")]
    pub(super) marks: Marks,
    /// The ephemeral members that were forgotten recently, the earliest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) forgotten: Vec<NodeId>,
    /// The forgotten ephemeral members that have signed a statement.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) dormant: BTreeSet<NodeId>,
    /// Whether a member supports summaries, if that has changed since its join.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) takes_summaries: BTreeMap<NodeId, bool>,
    /// Set while the file `expelled` may have lines of a former cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) arrival: Option<Arrival>,
    /// The members at the time of the cluster's first invitation; empty before that.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) founders: BTreeSet<NodeId>,
    /// When the ledger began. It is stored only if the clock was set afterwards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "began_ms", with = "base::time::millis")]
    pub(super) began: Option<UnixTime>,
    /// The receipts of the former keys that an absent member may still have.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) receipts: BTreeSet<Digest>,
    /// Since when each member has been absent. Empty unless a member is ephemeral.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "absent_ms", with = "base::time::millis")]
    pub(super) absent_since: BTreeMap<NodeId, UnixTime>,
}

/// What a node that has started over knows about its new cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Arrival {
    /// The new cluster may be the former one with another key. `familiar` has the members of the former cluster.
    Undecided { familiar: BTreeSet<NodeId> },
    /// The new cluster existed before this node came.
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
    /// The ids of the nodes that were expelled, or forgotten recently.
    pub fn removed_ids(&self) -> BTreeSet<String> {
        let ledger = self.ledger();
        let forgotten = self.forgotten.iter().chain(&self.dormant);
        ledger.expelled().iter().map(|one| &one.node_id).chain(forgotten).map(ToString::to_string).collect()
    }

    /// The ids of the ephemeral nodes.
    pub fn ephemeral_ids(&self) -> BTreeSet<String> {
        self.marks.keys().filter(|node| self.is_ephemeral(node)).map(ToString::to_string).collect()
    }

    /// The id of the cluster's first key, which rotations and summaries preserve, and the ids of all its known keys.
    pub fn lineage(&self) -> (String, BTreeSet<String>) {
        let ledger = self.ledger();
        let origin = ledger.origin().unwrap_or(self.key.id()).0.to_string();
        let all = ledger.keys().iter().map(|key| key.0.to_string()).chain([origin.clone()]).collect();
        (origin, all)
    }

    /// The names of the permanent members, also of those that gossip has forgotten.
    pub fn member_names(&self) -> BTreeSet<String> {
        self.ledger().members().filter(|join| !self.is_ephemeral(&join.node)).map(|join| join.name.clone()).collect()
    }

    /// The state of a new node with this key.
    pub fn new(key: Secret) -> Stored {
        let former = BTreeSet::from([key.fingerprint()]);

        Stored {
            version: VERSION,
            key,
            settled: None,
            next: None,
            former,
            contested: false,
            addresses: BTreeMap::new(),
            statements: Vec::new(),
            guests: GuestLedger::default(),
            left: BTreeSet::new(),
            damaged: false,
            facts: UnsignedFacts::default(),
            inherited: None,
            previous_addresses: BTreeMap::new(),
            thefts: Thefts::default(),
            marks: Marks::new(),
            forgotten: Vec::new(),
            dormant: BTreeSet::new(),
            takes_summaries: BTreeMap::new(),
            arrival: None,
            founders: BTreeSet::new(),
            began: None,
            receipts: BTreeSet::new(),
            absent_since: BTreeMap::new(),
        }
    }

    /// The state of a node that starts over with this key. `former` is its last ledger, which may be empty.
    pub fn arriving(key: Secret, former: &Ledger) -> Stored {
        let familiar = former.members().map(|join| join.node.clone()).collect();
        Stored { arrival: Some(Arrival::Undecided { familiar }), ..Stored::new(key) }
    }

    /// The state of a node that has lost the whole file, and last saw the other members at these addresses.
    pub(crate) fn lost(key: Secret, addresses: BTreeMap<NodeId, SocketAddr>) -> Stored {
        Stored { damaged: true, addresses, ..Stored::new(key) }
    }

    /// Records the state from before this node started over.
    pub fn recall_previous(&mut self, previous: Stored) {
        self.previous_addresses = previous.addresses;
    }

    pub fn is_ephemeral(&self, node: &NodeId) -> bool {
        self.marks.get(node).is_some_and(|mark| mark.ephemeral)
    }

    /// Whether this identity was forgotten recently. That includes every forgotten one that gossip still lists.
    pub fn is_forgotten(&self, node: &NodeId) -> bool {
        self.forgotten.contains(node) || self.dormant.contains(node)
    }

    /// Parses the file. The error never contains a value, which may be a key.
    pub fn parse(bytes: &[u8]) -> base::Result<Stored> {
        let stored: Stored = serde_json::from_slice(bytes)
            .map_err(|error| format!("line {}, column {}: not the state of a cluster", error.line(), error.column()))?;
        if stored.version != VERSION {
            base::bail!("it is of version {}, not {VERSION}", stored.version);
        }

        if let Some(checksum_at) = positions(bytes, CHECKSUM).next_back()
            && let Some((content, rest)) = bytes.split_at_checked(checksum_at)
            && field(rest, "checksum") != Some(Digest::of([content]))
        {
            return Err("its checksum is wrong".into());
        }
        // A file of version 0.1.0 has no checksum, but it has the fingerprint of its key.
        if !stored.former.contains(&stored.key.fingerprint()) {
            return Err("its key does not match the stored fingerprint".into());
        }
        Ok(stored)
    }

    /// Parses the file, and verifies every signature. For a damaged file it returns the intact parts, and the cause.
    /// `primary` is the key of the keyring.
    pub fn load(bytes: &[u8], primary: &Secret) -> (Stored, Option<String>) {
        let cause = match Stored::parse(bytes) {
            Ok(stored) if stored.is_authentic() => return (stored, None),
            Ok(_) => "a statement does not match its signature".to_owned(),
            Err(cause) => cause.to_string(),
        };
        (Stored::salvage(bytes, primary), Some(cause))
    }

    /// Whether every statement matches its signature.
    fn is_authentic(&self) -> bool {
        self.statements.iter().all(|entry| entry.statement.is_authentic()) && self.guests.is_authentic()
    }

    /// Collects the intact parts of a damaged file. Each part is parsed by itself, since the whole need not be JSON.
    fn salvage(bytes: &[u8], primary: &Secret) -> Stored {
        let former: BTreeSet<Fingerprint> = field(bytes, "former").unwrap_or_default();
        let key = match field::<Secret>(bytes, "key") {
            Some(key) if former.contains(&key.fingerprint()) => key,
            _ => primary.clone(),
        };
        let mut stored = Stored::new(key);
        stored.former.extend(former);

        stored.settled = field(bytes, "settled");
        stored.next = field(bytes, "next");
        stored.contested = field(bytes, "contested").unwrap_or_default();
        stored.addresses = field(bytes, "addresses").unwrap_or_default();

        stored.statements = objects(bytes, "body").filter(|entry: &Entry| entry.statement.is_authentic()).collect();
        stored.guests = GuestLedger::salvage(objects(bytes, "change"));
        stored.marks = field(bytes, "marks").unwrap_or_default();
        stored.marks.retain(|node, mark| mark.is_signed_by(node));
        stored.dormant = field(bytes, "dormant").unwrap_or_default();
        stored.takes_summaries = field(bytes, "takes_summaries").unwrap_or_default();
        stored.left = field(bytes, "left").unwrap_or_default();
        stored.arrival = field(bytes, "arrival");

        stored.damaged = true;
        stored
    }

    /// Records that the keyring was made from `first`, and that the cluster has replaced that key since.
    pub fn recall_first_key(&mut self, first: &Secret) {
        if !self.ledger().keys().contains(first.id()) {
            self.facts.add_key(first.fingerprint());
        }
    }

    /// Records that a version without statements last ran here with the key `used`. That key is the result of a
    /// rotation in this cluster, unless the `configured` key has changed too.
    pub fn recall_unsigned_key(&mut self, used: &Secret, configured: Fingerprint) {
        if self.former.contains(&configured) && !self.has_had(used) {
            self.inherited = Some(used.id().clone());
        }
    }

    /// The content of the file, with the keys.
    pub fn text(&self) -> Zeroizing<String> {
        let object = Zeroizing::new(serde_json::to_string(self).unwrap_or_default());
        let content = object.strip_suffix('}').unwrap_or_default();
        let checksum = Digest::of([content.as_bytes()]);
        let end = format!("{CHECKSUM}\"{checksum}\"}}\n");
        Zeroizing::new([content, end.as_str()].concat())
    }

    /// The ledger of the stored statements.
    pub fn ledger(&self) -> Ledger {
        let mut ledger = Ledger::new(self.statements.clone());
        ledger.dormant.clone_from(&self.dormant);
        ledger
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
        self.former.contains(&key.fingerprint()) || self.facts.has_key(key.fingerprint()) || is_named
    }

    /// Forgets `key` if it was recorded without being used, as the agents before 0.4.0 did with a key that `init` had
    /// yet to apply. It is certain that the key was unused only on a node that has never had another member, a guest or
    /// another key. Returns whether it has forgotten the key.
    pub fn forget_unused(&mut self, key: &Secret) -> bool {
        let ledger = self.ledger();
        let has_history = self.damaged || self.has_peers() || ledger.origin().is_some() || !self.facts.is_empty();
        let is_used = *key == self.key || ledger.keys().contains(key.id());
        if has_history || !self.guests.is_empty() || is_used {
            return false;
        }

        self.former.remove(&key.fingerprint())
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

/// The offsets at which `bytes` has `text`.
fn positions(bytes: &[u8], text: impl AsRef<[u8]>) -> impl DoubleEndedIterator<Item = usize> {
    bytes.windows(text.as_ref().len()).enumerate().filter(move |(_, window)| *window == text.as_ref()).map(|(at, _)| at)
}

/// The JSON value that begins at the offset `at`, whatever follows it.
fn value_at<T: DeserializeOwned>(bytes: &[u8], at: usize) -> Option<T> {
    T::deserialize(&mut serde_json::Deserializer::from_slice(bytes.get(at..)?)).ok()
}

/// The value of the first field with this name, if it can be parsed.
fn field<T: DeserializeOwned>(bytes: &[u8], name: &str) -> Option<T> {
    let start = format!("\"{name}\":");
    value_at(bytes, positions(bytes, &start).next()? + start.len())
}

/// The objects that begin with the field `name`, and can be parsed.
fn objects<T: DeserializeOwned>(bytes: &[u8], name: &str) -> impl Iterator<Item = T> {
    positions(bytes, format!("{{\"{name}\":")).filter_map(|at| value_at(bytes, at))
}
