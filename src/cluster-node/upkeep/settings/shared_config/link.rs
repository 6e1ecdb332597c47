//! The signed statement about one version of cluster.yaml.

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use sha2::{Digest as _, Sha256, Sha512};

use crate::upgrade::ssh_format::{self, OTHER_KIND, is_ed25519, with_prefix};
use crate::upgrade::ssh_signature::{self, MAX_SIGNATURE_BYTES, SshSignature};
use base::text;
use config::NodeYaml;

/// The namespace of the SSH signature. It keeps the signature of an upgrade or of a Git commit from being valid here.
pub const NAMESPACE: &str = "clusteros-config";
/// The limit of the Ed25519 keys of a version.
pub const MAX_SIGNERS: usize = 32;
/// The limit of its signers of other kinds.
pub const MAX_OTHER_SIGNERS: usize = 24;
/// The limit of the signers of other kinds plus the superseded concurrent versions, which share the field `ends`.
pub const MAX_ENDED: usize = 32;
const MAX_CLUSTER_ID_BYTES: usize = 64;

/// Bytes that are written as hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Hex<const N: usize>(pub [u8; N]);

/// A SHA-256.
pub type Digest = Hex<32>;
/// An [`ssh_format::KeyId`].
pub type Key = Hex<32>;

impl<const N: usize> Display for Hex<N> {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        // No `write!` for each byte: every poll computes the digest of a statement, and that would be most of its cost.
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

/// The bytes of [`SshSignature::signature`], which are written as hexadecimal digits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signature(pub Vec<u8>);

impl Serialize for Signature {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&text::to_hex(&self.0))
    }
}

impl<'de> Deserialize<'de> for Signature {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Signature, D::Error> {
        let digits = String::deserialize(from)?;
        let byte = |at: usize| text::from_hex(digits.get(at..at + 2)?).map(|[byte]: [u8; 1]| byte);
        let bytes: Option<_> = (0..digits.len()).step_by(2).map(byte).collect();
        bytes.map(Signature).ok_or_else(|| de::Error::custom("not hexadecimal"))
    }
}

/// The SHA-256 of a text.
pub fn digest_of(text: &str) -> Digest {
    Hex(Sha256::digest(text).into())
}

/// The keys among the logins of a file that can sign.
pub fn signers_of(content: &[u8]) -> BTreeSet<Key> {
    let lines = NodeYaml::parse(content).login.keys;
    let (ed25519, others): (Vec<_>, Vec<_>) =
        lines.iter().filter_map(|line| ssh_format::key_of_line(line)).partition(is_ed25519);
    ed25519.into_iter().chain(others.into_iter().take(MAX_OTHER_SIGNERS)).map(Hex).collect()
}

/// Those of `keys` that are of the type `ssh-ed25519`. Older machines know no others.
pub fn only_ed25519(keys: &BTreeSet<Key>) -> BTreeSet<Key> {
    keys.iter().filter(|key| is_ed25519(&key.0)).copied().collect()
}

/// What the owner signs. It has only the digest of the file, so the chain is small, and keeps no old secret.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "Written", into = "Written")]
pub struct Statement {
    /// The id of the cluster's first key.
    pub cluster: String,
    /// One more than that of the parent; 1 without one.
    pub serial: u64,
    /// The version that it changes.
    pub parent: Option<Digest>,
    /// The concurrent versions that it supersedes, besides its parent.
    pub ends: BTreeSet<Digest>,
    /// The keys of the file that can sign the next version.
    pub signers: BTreeSet<Key>,
    /// The SHA-256 of the file.
    pub file: Digest,
}

/// A statement as it is signed, stored and sent.
///
/// Older machines demand that `signers` has exactly the Ed25519 keys of the file, and they drop unknown fields. So a
/// key of another kind is written into `ends`, where older machines take it for a version that does not exist. Such an
/// entry begins with the first bytes of the file's digest. So it is no key any more if an older machine copies it into
/// the statement of another file.
#[derive(Deserialize, Serialize)]
struct Written {
    cluster: String,
    serial: u64,
    parent: Option<Digest>,
    ends: BTreeSet<Digest>,
    signers: BTreeSet<Key>,
    file: Digest,
}

/// The prefix that marks an entry of `ends` as a key: the first bytes of the file's digest.
pub(super) fn key_tag(file: &Digest) -> &[u8] {
    file.0.get(..OTHER_KIND.len()).unwrap_or(&file.0)
}

impl From<Statement> for Written {
    fn from(Statement { cluster, serial, parent, mut ends, mut signers, file }: Statement) -> Written {
        let others = signers.extract_if(.., |key| !is_ed25519(&key.0));
        ends.extend(others.map(|key| Hex(with_prefix(key.0, key_tag(&file)))));
        Written { cluster, serial, parent, ends, signers, file }
    }
}

impl From<Written> for Statement {
    fn from(Written { cluster, serial, parent, mut ends, mut signers, file }: Written) -> Statement {
        let others = ends.extract_if(.., |entry| entry.0.starts_with(key_tag(&file)));
        signers.extend(others.map(|entry| Hex(with_prefix(entry.0, &OTHER_KIND))));
        Statement { cluster, serial, parent, ends, signers, file }
    }
}

impl Statement {
    /// Whether it lists the signers of this file. An older machine lists only the Ed25519 keys.
    pub fn lists_signers_of(&self, file: &str) -> bool {
        let all = signers_of(file.as_bytes());
        self.signers == all || self.signers == only_ed25519(&all)
    }

    /// The number of its signers that are not of the type `ssh-ed25519`.
    pub fn other_signers(&self) -> usize {
        self.signers.iter().filter(|key| !is_ed25519(&key.0)).count()
    }

    /// The text that is signed.
    pub fn text(&self) -> String {
        let Written { cluster, serial, parent, ends, signers, file } = self.clone().into();

        let mut lists = String::new();
        if let Some(parent) = parent {
            lists += &format!("parent {parent}\n");
        }
        for ended in ends {
            lists += &format!("ends {ended}\n");
        }
        for signer in signers {
            lists += &format!("signer {signer}\n");
        }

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
    pub statement: Statement,
    pub signer: Key,
    pub signature: Signature,
}

impl Link {
    /// Joins a statement and a signature, without verifying it.
    pub fn new(statement: Statement, signature: SshSignature) -> Link {
        Link { statement, signer: Hex(signature.key), signature: Signature(signature.signature) }
    }

    /// The identity of the version. It covers the signer, so the same statement signed by another key is another
    /// version.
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

    /// Whether the link is within the limits, and lists its own signer. Because of the latter, the owner cannot remove
    /// the last key that works, and the newest version is always signed by a present key.
    pub fn is_well_formed(&self) -> bool {
        let Statement { cluster, serial, parent, ends, signers, .. } = &self.statement;
        let other_signers = self.statement.other_signers();

        let has_valid_cluster =
            cluster.len() <= MAX_CLUSTER_ID_BYTES && cluster.bytes().all(|byte| byte.is_ascii_alphanumeric());
        let has_valid_serial = if parent.is_some() { *serial > 1 } else { *serial == 1 };
        let is_within_limits = ends.len() + other_signers <= MAX_ENDED
            && signers.len() - other_signers <= MAX_SIGNERS
            && self.signature.0.len() as u64 <= MAX_SIGNATURE_BYTES;
        has_valid_cluster && has_valid_serial && is_within_limits && signers.contains(&self.signer)
    }

    /// Whether its signer has signed it.
    pub fn is_authentic(&self) -> bool {
        let signature = SshSignature { key: self.signer.0, signature: self.signature.0.clone() };
        signature.is_valid(NAMESPACE, &Sha512::digest(self.statement.text()))
    }
}
