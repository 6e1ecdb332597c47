//! The direct messages between two agents. They do not depend on gossip's key, so a node that has missed a change of
//! the key can still talk to its cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::guests::GuestReport;
use super::mark::Marks;
use super::secret::{KeyId, Secret, derive};
use super::statement::{Bytes, Digest, Statement};
use super::unsigned_facts::UnsignedFacts;
use mesh::thefts::Thefts;
use mesh::{Identity, NodeId, WgKey, sealed};

/// The first byte of a sealed request, of its sealed response, of a probe, and of the answer to a probe.
pub(super) const REQUEST: u8 = 1;
pub(super) const RESPONSE: u8 = 2;
pub(super) const PROBE: u8 = 3;
const PROBE_ANSWER: u8 = 4;

const PROBE_LABEL: &[u8] = b"clusteros-init key probe 1";

/// A request or a response. It is encrypted for one identity, and authenticates its sender.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Message {
    /// A response repeats the nonce of its request, which prevents replays.
    pub nonce: Bytes<32>,
    /// The digests of the sender's valid statements. Empty if the receiver is not a member.
    pub have: BTreeSet<Digest>,
    /// Statements that the receiver may lack.
    pub statements: Vec<Statement>,
    /// The sender's state; `None` unless both nodes are members.
    pub report: Option<Report>,
}

/// The state of a member, as it reports it to another member.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Report {
    /// Its gossip address.
    pub address: Option<SocketAddr>,
    /// The target key of its ledger.
    pub target: Option<Secret>,
    /// The key that its gossip uses.
    pub uses: KeyId,
    /// Whether it accepts direct requests, and switches its key by itself.
    pub direct: bool,
    /// Whether it keeps the old key for nodes with `serf agent`.
    pub holding: bool,
    /// Why it cannot store the statements or the key.
    pub unsaved: Option<String>,
    /// Whether the reason is only a write that has not finished.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_storing: bool,
    /// Its guests; `None` if its version has none.
    pub guests: Option<GuestReport>,
    /// For how long it has had its ledger, in milliseconds; `None` from version 0.1.0.
    pub age_ms: Option<u64>,
    /// The marks of the members.
    #[serde(default, skip_serializing_if = "Marks::is_empty")]
    pub marks: Marks,
    /// In a response: the identities in the request that it has forgotten.
    #[serde(default, skip_serializing_if = "Marks::is_empty")]
    pub forgotten: Marks,
    /// Whether it lacks statements, because its file was damaged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub damaged: bool,
    #[serde(rename = "legacy", default, skip_serializing_if = "UnsignedFacts::is_empty")]
    pub facts: UnsignedFacts,
    /// The receipts of its former keys (see `recovery`), if the receiver lists none of its barriers.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub receipts: BTreeSet<Digest>,
    /// The members at the time of its cluster's first invitation.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub founders: BTreeSet<NodeId>,
    /// The newest generation that it has seen of the receiver, if it refuses the receiver's record as an old one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen_generation: Option<u64>,
    #[serde(default, skip_serializing_if = "Thefts::is_empty")]
    pub thefts: Thefts,
}

impl Message {
    /// Encrypts the message as a [`REQUEST`] or a [`RESPONSE`]. `None` if `to` is a weak key.
    pub fn seal(&self, kind: u8, from: &Identity, to: WgKey, salt: &[u8; 32]) -> Option<Vec<u8>> {
        // The kind is also authenticated, or a request could be replayed as a response.
        let mut text = Zeroizing::new(vec![kind]);
        serde_json::to_writer(&mut *text, self).ok()?;
        Some([vec![kind], sealed::seal(from, to, salt, &text)?].concat())
    }

    /// Decrypts a message of this kind, and returns it with the key of its sender.
    pub fn open(kind: u8, to: &Identity, bytes: &[u8]) -> Option<(WgKey, Message)> {
        let (from, text) = sealed::open(to, bytes.strip_prefix(&[kind])?)?;
        Some((from, serde_json::from_slice(text.strip_prefix(&[kind])?).ok()?))
    }
}

/// Asks an unknown node whether a key is a former key of its cluster. Only a node that knows the id of the key can
/// answer, or learn which key is meant.
#[derive(Debug)]
pub(super) struct Probe {
    pub key: KeyId,
    pub nonce: [u8; 32],
}

impl Probe {
    fn proof(&self, kind: u8, wireguard: &[u8]) -> [u8; 32] {
        *derive(self.key.0.as_str().as_bytes(), &[PROBE_LABEL, &[kind], &self.nonce, wireguard])
    }

    pub fn encode(&self) -> Vec<u8> {
        [&[PROBE][..], &self.nonce, &self.proof(PROBE, &[])].concat()
    }

    /// The probe in `bytes`, if it asks for one of `keys`.
    pub fn decode<'a>(bytes: &[u8], keys: impl IntoIterator<Item = &'a KeyId>) -> Option<Probe> {
        let (nonce, proof) = bytes.strip_prefix(&[PROBE])?.split_first_chunk()?;
        let mut probes = keys.into_iter().map(|key| Probe { key: key.clone(), nonce: *nonce });
        probes.find(|probe| probe.proof(PROBE, &[]) == proof)
    }

    /// The positive answer of the node with the WireGuard key `wireguard`: its cluster has replaced the key.
    pub fn answer(&self, wireguard: WgKey) -> Vec<u8> {
        [&[PROBE_ANSWER][..], &wireguard.0, &self.proof(PROBE_ANSWER, &wireguard.0)].concat()
    }

    /// The WireGuard key in an answer to this probe.
    pub fn answerer(&self, bytes: &[u8]) -> Option<WgKey> {
        let (wireguard, proof) = bytes.strip_prefix(&[PROBE_ANSWER])?.split_first_chunk()?;
        (self.proof(PROBE_ANSWER, wireguard) == proof).then_some(WgKey(*wireguard))
    }
}
