//! A cluster key as a secret, its public id, and the generator of new keys.

use std::fmt::{self, Debug, Formatter};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hkdf::Hkdf;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use sha2::Sha256;
use zeroize::Zeroizing;

use mesh::keyring::Fingerprint;
use mesh::{Identity, Keyring, NodeId};

const SIGNER_LABEL: &[u8] = b"clusteros-init key signer 1";

/// The public half of an Ed25519 key pair that is derived from a cluster key. With it, a node that never had the
/// cluster key can verify a signature by a holder of that key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct KeyId(pub(super) NodeId);

/// A cluster key. It is zeroized when dropped, and `Debug` prints only its fingerprint.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    bytes: Zeroizing<Vec<u8>>,
    id: KeyId,
    fingerprint: Fingerprint,
}

impl Secret {
    /// The key with these bytes; `None` unless there are 16, 24 or 32.
    pub fn new(bytes: &[u8]) -> Option<Secret> {
        if !matches!(bytes.len(), 16 | 24 | 32) {
            return None;
        }

        let fingerprint = *Keyring::new([bytes]).fingerprints().first()?;
        let id = KeyId(signer(bytes).node_id().clone());
        Some(Secret { bytes: Zeroizing::new(bytes.to_vec()), id, fingerprint })
    }

    /// Decodes a key in base64.
    pub fn parse(text: &str) -> Option<Secret> {
        Secret::new(&Zeroizing::new(STANDARD.decode(text).ok()?))
    }

    /// The key in base64.
    pub fn text(&self) -> Zeroizing<String> {
        Zeroizing::new(STANDARD.encode(&*self.bytes))
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Its public id.
    pub fn id(&self) -> &KeyId {
        &self.id
    }

    /// The short hash that identifies the key in logs and command output.
    pub fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }

    /// A keyring with this key alone.
    pub fn keyring(&self) -> Keyring {
        Keyring::new([self.bytes.as_slice()])
    }

    /// Signs `message`; the signature verifies with [`Secret::id`].
    pub(super) fn sign(&self, message: &[u8]) -> [u8; 64] {
        signer(&self.bytes).sign(message)
    }
}

fn signer(key: &[u8]) -> Identity {
    Identity::from_seed(&derive(key, &[SIGNER_LABEL]))
}

/// HKDF-SHA256 of `key` without a salt, with the parts of `info` concatenated.
pub(super) fn derive(key: &[u8], info: &[&[u8]]) -> Zeroizing<[u8; 32]> {
    let mut bytes = Zeroizing::new([0; 32]);
    // HKDF fails only for more than 255 * 32 bytes.
    Hkdf::<Sha256>::new(None, key).expand_multi_info(info, &mut *bytes).unwrap_or_default();
    bytes
}

impl Debug for Secret {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "Secret({})", self.fingerprint)
    }
}

impl Serialize for Secret {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&self.text())
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Secret, D::Error> {
        Secret::parse(&Zeroizing::<String>::deserialize(from)?).ok_or_else(|| de::Error::custom("not a key in base64"))
    }
}

/// The source of keys, salts and nonces. It asks its function for each value, and keeps no state of its own: with such
/// a state, a virtual machine that is reverted to a snapshot would generate the same values again.
pub struct Generator(Box<Fill>);

type Fill = dyn FnMut(&mut [u8; 32]) + Send;

impl Generator {
    /// The generator that gets its bytes from `fill`. Outside simulations, that function must ask the kernel.
    pub fn new(fill: impl FnMut(&mut [u8; 32]) + Send + 'static) -> Generator {
        Generator(Box::new(fill))
    }

    pub(super) fn draw(&mut self) -> Zeroizing<[u8; 32]> {
        let mut drawn = Zeroizing::new([0; 32]);
        self.0(&mut drawn);
        drawn
    }
}

impl Debug for Generator {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("Generator")
    }
}
