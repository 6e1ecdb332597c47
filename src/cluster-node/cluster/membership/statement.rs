//! The signed statements that determine the members of a cluster and its key.

use std::collections::BTreeSet;
use std::fmt::{self, Debug, Display, Formatter};
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::secret::{KeyId, Secret};
use mesh::record::{TAGS, Tags};
use mesh::{Expulsion, Identity, NodeId, Record, WgKey, serde_as_text};

/// The prefix of the signed bytes, for domain separation.
const LABEL: &[u8] = b"clusteros-init membership statement 1\0";

/// The gossip tag of a node that accepts direct requests. A node without it runs `serf agent`.
pub const TAG: &str = "m";
/// The value of [`TAG`] on a node that supports summaries: it drops the statements that they replace. Version 0.1.0
/// announces 1.
pub const TAG_VALUE: &str = "2";

/// Size limit of a node name in bytes, as in Serf.
const NAME_BYTES: usize = 128;

/// Bytes that are serialized as base64.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bytes<const N: usize>(pub(super) [u8; N]);

/// The first half of a SHA-256 hash. It identifies a statement, or a set of statements.
pub type Digest = Bytes<16>;

serde_as_text!(Bytes<16>, Bytes<32>, Bytes<64>);

impl Digest {
    /// The digest of the concatenated `parts`.
    pub(super) fn of<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Digest {
        let hash = parts.into_iter().fold(Sha256::new(), Sha256::chain_update).finalize();
        Bytes(hash.first_chunk().copied().unwrap_or_default())
    }
}

impl<const N: usize> Display for Bytes<N> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD_NO_PAD.encode(self.0))
    }
}

impl<const N: usize> Debug for Bytes<N> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        Display::fmt(self, f)
    }
}

impl<const N: usize> FromStr for Bytes<N> {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Bytes<N>, &'static str> {
        let bytes = STANDARD_NO_PAD.decode(text).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map(Bytes).ok_or("not base64 of the right length")
    }
}

/// An identity has proved possession of a cluster key. The statement is signed with that key, so every node that sees
/// the proof produces the same statement.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Join {
    /// The cluster key that it holds.
    pub key: KeyId,
    pub node: NodeId,
    /// Its WireGuard key, for which messages to it are sealed.
    pub wireguard: WgKey,
    /// Its name in gossip.
    pub name: String,
}

/// Restricts the membership to the identities that the author knew, and to those that prove possession of a key chosen
/// after this statement.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Barrier {
    /// The member that signed it.
    pub author: NodeId,
    /// The first key of the author's cluster. It binds the statement to that cluster, since an identity can move to
    /// another.
    pub origin: KeyId,
    /// The node of 0.1.0b that has ordered the expulsion. The statement is valid only if that node and the author may
    /// sign.
    pub orderer: Option<NodeId>,
    /// When it was signed, in milliseconds since 1970.
    pub at_ms: u64,
    /// Why it was signed.
    pub reason: Reason,
    pub expels: Vec<Expulsion>,
    /// The statements by the expelled identities that the author had accepted. Their other statements become invalid.
    /// A summary also lists the statements that it replaces.
    pub accepts: BTreeSet<Digest>,
    /// For an expulsion: the keys in the author's keyring, which the expelled node may know. A key that was installed
    /// but never used appears in no other statement. For a summary: the keys in the replaced statements.
    pub exposes: BTreeSet<KeyId>,
    /// The identities that had joined, expelled ones included.
    pub knows: BTreeSet<NodeId>,
    /// The latest barriers that the author had accepted, and the last ones that omit the author.
    pub after: BTreeSet<Digest>,
    /// If the author upholds an invalidated expulsion: its earlier signers, each with the time at which a witness
    /// accepted that signer's statement. This barrier is invalid if a signer was already excluded at that time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub upholds: Vec<(NodeId, u64)>,
    /// If the author upholds an expulsion: the predecessors of `after` that the author had not accepted, and so could
    /// not compare with the times in `upholds`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lacks: BTreeSet<Digest>,
}

/// Why a [`Barrier`] was signed.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// The owner changes the key.
    Rotation {
        /// The members of gossip without a record that get the new key, too.
        serf_agents: Vec<String>,
    },
    /// The owner expels a node, which may know every key until now.
    Expulsion {
        /// The name of that node. A member of gossip without a record has a name, but no identity to refuse.
        name: String,
    },
    /// The expulsions are from the file `expelled`, and the key was changed for them. The barrier only refuses them: it
    /// omits no other identity, and requires no new key.
    Import,
}

/// A member selects the next key of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct NewKey {
    /// The member that signed it.
    pub author: NodeId,
    /// See [`Barrier::origin`].
    pub origin: KeyId,
    /// The key.
    pub key: KeyId,
    /// One more than the highest number that the author knew. Among keys with the same basis, the highest number wins.
    pub number: u64,
    /// The digest of all barriers that the author had accepted. Only a node that accepts exactly these uses the key.
    pub basis: Digest,
    /// The latest of these barriers.
    pub after: BTreeSet<Digest>,
    /// The predecessors of `after` that the author had not accepted. An expelled node can forward a barrier and
    /// withhold the earlier one that expels it. Without this list, the key that the expelled node then gets would
    /// appear to be chosen after both barriers.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lacks: BTreeSet<Digest>,
    /// Whether gossip already used the key, after a change by Serf's steps (install, use, remove).
    pub adopted: bool,
}

/// The signed content of a statement.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Body {
    Join(Join),
    Barrier(Barrier),
    Key(NewKey),
}

/// A statement as it is stored and sent.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Statement {
    /// The signed content.
    pub body: Body,
    signature: Bytes<64>,
    /// For a [`Join`]: any signed record of the identity, which authenticates the name and the WireGuard key.
    #[serde(default, skip_serializing_if = "Tags::is_empty")]
    record: Tags,
}

impl Barrier {
    /// Whether the barrier restricts the membership to `knows`, and so requires a new key.
    pub fn rekeys(&self) -> bool {
        self.reason != Reason::Import
    }

    /// Whether it is a summary, which replaces earlier statements of its author. A summary is the only rotation with
    /// entries in `accepts`.
    pub fn is_summary(&self) -> bool {
        matches!(self.reason, Reason::Rotation { .. }) && !self.accepts.is_empty()
    }

    /// Whether a summary can express it: it depends on no other signer, and expels no name without an identity.
    pub(super) fn is_replaceable(&self) -> bool {
        let expels_only_a_name = self.expelled_name().is_some() && self.expels.is_empty();
        self.orderer.is_none() && self.upholds.is_empty() && !expels_only_a_name
    }

    /// Whether this summary replaces the statement `digest`. A barrier is replaced only if the summary repeats all its
    /// expulsions.
    pub(super) fn replaces(&self, digest: &Digest, body: &Body) -> bool {
        if !self.accepts.contains(digest) {
            return false;
        }

        match body {
            Body::Barrier(old) if old.author == self.author && old.is_replaceable() => {
                let repeated: BTreeSet<&NodeId> = self.expels.iter().map(|one| &one.node_id).collect();
                old.expels.iter().all(|one| repeated.contains(&one.node_id))
            }
            Body::Key(old) => old.author == self.author,
            Body::Barrier(_) | Body::Join(_) => false,
        }
    }

    pub fn expels(&self, node: &NodeId) -> bool {
        self.expels.iter().any(|expelled| expelled.node_id == *node)
    }

    /// The name of the expelled node; `None` for a rotation or an import.
    pub fn expelled_name(&self) -> Option<&String> {
        if let Reason::Expulsion { name } = &self.reason { Some(name) } else { None }
    }

    /// Whether it is a rekeying barrier that does not list this identity.
    pub fn omits(&self, node: &NodeId) -> bool {
        self.rekeys() && !self.knows.contains(node)
    }

    /// Whether it is an expulsion, signed at or before `at_ms`, that expels or omits `node`.
    pub fn excludes_at(&self, node: &NodeId, at_ms: u64) -> bool {
        if self.is_summary() {
            // A summary is signed later than the expulsions that it repeats, so their own times count. Those are in
            // seconds.
            let is_omitted = self.omits(node) && !self.expels(node);
            return self.expels.iter().any(|one| one.at <= at_ms / 1000 && (is_omitted || one.node_id == *node));
        }
        let is_expulsion = !matches!(self.reason, Reason::Rotation { .. });
        is_expulsion && self.at_ms <= at_ms && (self.expels(node) || self.omits(node))
    }

    /// The author and the orderer, which must both be authorized to sign it.
    pub fn authorities(&self) -> impl Iterator<Item = &NodeId> {
        std::iter::once(&self.author).chain(&self.orderer)
    }
}

impl Body {
    pub(super) fn join(&self) -> Option<&Join> {
        if let Body::Join(join) = self { Some(join) } else { None }
    }

    /// The nodes on whose authority it depends.
    pub(super) fn signers(&self) -> Vec<&NodeId> {
        match self {
            Body::Join(_) => Vec::new(),
            Body::Barrier(barrier) => barrier.authorities().collect(),
            Body::Key(new) => vec![&new.author],
        }
    }

    /// The id of the statement with this body.
    pub fn digest(&self) -> Digest {
        Digest::of([self.signed_bytes().as_slice()])
    }

    fn signed_bytes(&self) -> Vec<u8> {
        // serde_json writes fields in the order of their declaration, and sets in sorted order.
        [LABEL, &serde_json::to_vec(self).unwrap_or_default()].concat()
    }
}

impl Statement {
    /// Signs a join for the node with `record`, which was decoded from `tags` and proves possession of `key`.
    pub fn join(key: &Secret, record: &Record, tags: &Tags) -> Statement {
        let node = record.node_id.clone();
        let name = record.name.clone();
        let body = Body::Join(Join { key: key.id().clone(), node, wireguard: record.key, name });
        let kept_tags = tags
            .iter()
            .filter(|(tag, value)| TAGS.contains(&tag.as_str()) || (*tag == TAG && *value == TAG_VALUE))
            .map(|(tag, value)| (tag.clone(), value.clone()))
            .collect();
        Statement { signature: Bytes(key.sign(&body.signed_bytes())), body, record: kept_tags }
    }

    /// The same join, signed with another cluster key; `None` if the statement is not a join.
    pub(super) fn with_key(&self, key: &Secret) -> Option<Statement> {
        Some(Statement::join(key, &self.record()?, &self.record))
    }

    /// Signs a barrier or a new key.
    pub fn sign(author: &Identity, body: Body) -> Statement {
        Statement { signature: Bytes(author.sign(&body.signed_bytes())), body, record: Tags::new() }
    }

    /// The record in a [`Join`], if its signature verifies.
    pub fn record(&self) -> Option<Record> {
        let Body::Join(join) = &self.body else { return None };
        let record = Record::decode_signed(&join.name, &self.record).ok()?;
        (record.node_id == join.node && record.key == join.wireguard).then_some(record)
    }

    /// The generation of the record in a [`Join`].
    pub(super) fn generation(&self) -> u64 {
        self.record.get("gen").and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    /// The mesh address in the record of a [`Join`].
    pub(super) fn address(&self) -> Option<std::net::Ipv4Addr> {
        self.record.get("ip")?.parse().ok()
    }

    /// The same join with the record in `tags`, if that is a newer one of its node, and has another mesh address.
    pub(super) fn moved(&self, tags: &Tags) -> Option<Statement> {
        if tags.get("ip") == self.record.get("ip") {
            return None;
        }

        // The signed tags are the new ones; `TAG` stays as it was at the join.
        let signed = tags.iter().filter(|(tag, _)| TAGS.contains(&tag.as_str()));
        let record = signed.chain(self.record.get_key_value(TAG)).map(|(tag, value)| (tag.clone(), value.clone()));
        let moved = Statement { record: record.collect(), ..self.clone() };
        (moved.generation() > self.generation() && moved.record().is_some()).then_some(moved)
    }

    /// Whether the node of a [`Join`] supported summaries when it joined.
    pub(super) fn takes_summaries(&self) -> bool {
        takes_summaries(&self.record)
    }

    /// Whether its signatures verify, and its names fit into a line of the file `expelled`.
    pub fn is_authentic(&self) -> bool {
        let signer = match &self.body {
            Body::Join(join) if is_name(&join.name) && self.record().is_some() => &join.key.0,
            Body::Barrier(barrier) if barrier.expels.iter().all(|one| is_name(&one.name) && is_name(&one.by)) => {
                &barrier.author
            }
            Body::Key(new) => &new.author,
            Body::Join(_) | Body::Barrier(_) => return false,
        };
        signer.has_signed(&self.body.signed_bytes(), &self.signature.0)
    }

    /// Its size in a message, in bytes.
    pub(super) fn size(&self) -> usize {
        serde_json::to_vec(self).map_or(0, |bytes| bytes.len())
    }
}

/// Whether the node with these gossip tags drops the statements that a summary replaces.
pub(super) fn takes_summaries(tags: &Tags) -> bool {
    tags.get(TAG).is_some_and(|value| value == TAG_VALUE)
}

/// Whether `text` is one word of limited length.
pub(super) fn is_name(text: &str) -> bool {
    (1..=NAME_BYTES).contains(&text.len())
        && !text.contains(|letter: char| letter.is_whitespace() || letter.is_control())
}
