//! The layers around the messages of datagrams and streams, and the reasons to refuse a packet or a stream.

use std::fmt;

use super::crypt::{Keyring, NONCE_BYTES, Version};
use super::msgpack::Malformed;
use base::rng::Rng;

/// The layers that a node adds to its messages, and removes from received ones.
#[derive(Clone, Copy, Debug, Default)]
pub struct Layers<'a> {
    /// The keys, if the cluster is encrypted.
    pub keyring: Option<&'a Keyring>,
    /// Whether sent messages are compressed. Compressed messages are always accepted.
    pub compress: bool,
}

/// Encrypts `message`, and authenticates `head`, which is sent before it.
pub(super) fn sealed(ring: &Keyring, head: &[u8], message: &[u8], rng: &mut dyn Rng) -> Vec<u8> {
    let mut nonce = [0; NONCE_BYTES];
    rng.fill(&mut nonce);
    ring.seal(Version::Plain, nonce, head, message)
}

/// Why a packet or stream is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Refusal {
    /// The packet has a label, by which newer versions of memberlist tell clusters apart. Serf sets none.
    Label,
    /// The packet is not encrypted, but this node has keys.
    Plain,
    /// The packet is encrypted, but this node has no key.
    Encrypted,
    /// No key of this node decrypts the packet: it is from another cluster, or was modified in transit.
    Key,
    /// The packet has arrived before: an attacker replays it, or the network has duplicated it.
    Replayed,
    /// The checksum is wrong.
    Checksum,
    /// The packet cannot be decoded.
    Malformed(Malformed),
}

impl Refusal {
    /// The error to send to a peer whose stream is refused, in memberlist's wording; `None` if the peer gets no reply.
    pub const fn answer(self) -> Option<&'static str> {
        match self {
            Refusal::Plain => Some("Encryption is configured but remote state is not encrypted"),
            Refusal::Encrypted => Some("Remote state is encrypted and encryption is not configured"),
            Refusal::Label | Refusal::Key | Refusal::Replayed | Refusal::Checksum | Refusal::Malformed(_) => None,
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::Label => "it has a label",
            Refusal::Plain => "it is not encrypted",
            Refusal::Encrypted => "it is encrypted, and there is no key here",
            Refusal::Key => "no key here opens it",
            Refusal::Replayed => "it came before",
            Refusal::Checksum => "its checksum is wrong",
            Refusal::Malformed(malformed) => malformed.0,
        })
    }
}

impl std::error::Error for Refusal {}

impl From<Malformed> for Refusal {
    fn from(malformed: Malformed) -> Refusal {
        Refusal::Malformed(malformed)
    }
}
