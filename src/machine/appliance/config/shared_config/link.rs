//! The signed statement about one version of cluster.yaml.

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use sha2::{Digest as _, Sha256, Sha512};

use base::text;
use config::NodeYaml;
use upgrade::ssh_format;
use upgrade::ssh_signature::{self, SshSignature};

/// The namespace of the signature, which makes that of an upgrade or a commit invalid here.
pub const NAMESPACE: &str = "clusteros-config";
/// The limit of the Ed25519 keys of a version.
pub const MAX_SIGNERS: usize = 32;
/// The limit of the concurrent versions that one version ends.
pub const MAX_ENDED: usize = 32;
const MAX_CLUSTER_ID_BYTES: usize = 64;

/// Bytes that are written as hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Hex<const N: usize>(pub [u8; N]);

/// A SHA-256.
pub type Digest = Hex<32>;
/// A public Ed25519 key.
pub type Key = Hex<32>;

impl<const N: usize> Display for Hex<N> {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        // Each poll takes the digest of a statement, and `write!` for each byte would be most of its cost.
        let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
        let digits = self.0.map(|byte| [digit(byte >> 4), digit(byte & 15)]);
        out.write_str(str::from_utf8(digits.as_flattened()).map_err(|_| fmt::Error)?)
    }
}

impl<const N: usize> Serialize for Hex<N> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de, const N: usize> Deserialize<'de> for Hex<N> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Hex<N>, D::Error> {
        text::from_hex(&String::deserialize(from)?).map(Hex).ok_or_else(|| de::Error::custom("not hexadecimal"))
    }
}

/// The SHA-256 of a text.
pub fn digest_of(text: &str) -> Digest {
    Hex(Sha256::digest(text).into())
}

/// The keys among the logins of a file that can sign.
pub fn signers_of(content: &[u8]) -> BTreeSet<Key> {
    NodeYaml::parse(content).login.keys.iter().filter_map(|line| ssh_format::key_of_line(line)).map(Hex).collect()
}

/// What the owner signs. It has only the digest of the file, so the chain is small, and keeps no old secret.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Statement {
    /// The id of the cluster's first key.
    pub cluster: String,
    /// One more than that of the parent; 1 without one.
    pub serial: u64,
    /// The version that it changes.
    pub parent: Option<Digest>,
    /// The concurrent versions that it replaces, too.
    pub ends: BTreeSet<Digest>,
    /// The keys of the file that can sign the next version.
    pub signers: BTreeSet<Key>,
    /// The SHA-256 of the file.
    pub file: Digest,
}

impl Statement {
    /// The text that is signed.
    pub fn text(&self) -> String {
        let Statement { cluster, serial, parent, ends, signers, file } = self;
        let lists = parent.iter().map(|it| ("parent", it)).chain(ends.iter().map(|it| ("ends", it)));
        let lists = lists.chain(signers.iter().map(|it| ("signer", it)));
        let lists: String = lists.map(|(name, value)| format!("{name} {value}\n")).collect();
        format!("clusteros cluster.yaml 1\ncluster {cluster}\nserial {serial}\n{lists}sha256 {file}\n")
    }

    /// The bytes that an SSH agent has to sign.
    pub fn signed_data(&self) -> Vec<u8> {
        ssh_signature::signed_data(NAMESPACE, &Sha512::digest(self.text()))
    }
}

/// A signed statement: one link of the chain of versions.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Link {
    /// What is signed.
    pub statement: Statement,
    /// The key that has signed.
    pub signer: Key,
    /// Its signature.
    pub signature: Hex<64>,
}

impl Link {
    /// Joins a statement and a signature, without verifying it.
    pub fn new(statement: Statement, signature: SshSignature) -> Link {
        Link { statement, signer: Hex(signature.key), signature: Hex(signature.signature) }
    }

    /// The identity of the version. It covers the signer, so no other key can take the place of that one.
    pub fn digest(&self) -> Digest {
        digest_of(&format!("{}by {}\n", self.statement.text(), self.signer))
    }

    /// Whether both are the same version. A key can make several signatures of one statement.
    pub fn is_same(&self, other: &Link) -> bool {
        self.statement == other.statement && self.signer == other.signer
    }

    /// The serial, and the start of the digest, which tells concurrent versions apart.
    pub fn name(&self) -> String {
        format!("{}-{:.6}", self.statement.serial, self.digest().to_string())
    }

    /// Like [`Link::name`], with the whole digest, so that no other version can be made to have it.
    pub fn full_name(&self) -> String {
        format!("{}-{}", self.statement.serial, self.digest())
    }

    /// Whether it is within the limits, and keeps its signer. So the owner cannot lose the last key that works, and the
    /// newest version is always signed by a present key.
    pub fn is_well_formed(&self) -> bool {
        let Statement { cluster, serial, parent, ends, signers, .. } = &self.statement;
        cluster.len() <= MAX_CLUSTER_ID_BYTES
            && cluster.bytes().all(|byte| byte.is_ascii_alphanumeric())
            && *serial > 0
            && parent.is_none() == (*serial == 1)
            && ends.len() <= MAX_ENDED
            && signers.len() <= MAX_SIGNERS
            && signers.contains(&self.signer)
    }

    /// Whether its signer has signed it.
    pub fn is_authentic(&self) -> bool {
        let signature = SshSignature { key: self.signer.0, signature: self.signature.0 };
        signature.is_valid(NAMESPACE, &Sha512::digest(self.statement.text()))
    }
}
