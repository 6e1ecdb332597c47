//! Identifies SSH keys of every kind by 32 bytes, because older machines have only the space of an Ed25519 key for one.

use ssh_key::public::{Ed25519PublicKey, KeyData};
use ssh_key::{HashAlg, PublicKey};

pub use ssh_key::encoding;

/// An Ed25519 key itself. For any other kind it is [`OTHER_KIND`], and then the rest of the key's SHA-256.
pub type KeyId = [u8; 32];

/// The start of the id of a key that is not of the type `ssh-ed25519`.
pub const OTHER_KIND: [u8; 8] = *b"ssh-hash";

/// Whether the id is that of a key of the type `ssh-ed25519`.
pub fn is_ed25519(id: &KeyId) -> bool {
    !id.starts_with(&OTHER_KIND)
}

/// An id with another start.
pub fn with_prefix(mut id: KeyId, prefix: &[u8]) -> KeyId {
    for (byte, new) in id.iter_mut().zip(prefix) {
        *byte = *new;
    }
    id
}

pub(crate) fn id_of(key: &KeyData) -> Option<KeyId> {
    match key {
        KeyData::Ed25519(key) if is_ed25519(&key.0) => Some(key.0),
        KeyData::Rsa(_) | KeyData::Ecdsa(_) | KeyData::SkEd25519(_) | KeyData::SkEcdsaSha2NistP256(_) => {
            Some(with_prefix(key.fingerprint(HashAlg::Sha256).sha256()?, &OTHER_KIND))
        }
        _ => None,
    }
}

fn parse_line(line: &str) -> Option<PublicKey> {
    let type_and_key = Vec::from_iter(line.split_whitespace().take(2));
    PublicKey::from_openssh(&type_and_key.join(" ")).ok()
}

/// The id of a key in SSH's wire format.
pub fn key_of_blob(blob: &[u8]) -> Option<KeyId> {
    id_of(PublicKey::from_bytes(blob).ok()?.key_data())
}

/// The id of the key of a line of `authorized_keys`; `None` if the line has options.
pub fn key_of_line(line: &str) -> Option<KeyId> {
    id_of(parse_line(line)?.key_data())
}

/// The fingerprint of the key of such a line, as `ssh-keygen -l` and dropbear print it.
pub fn fingerprint_of_line(line: &str) -> Option<String> {
    Some(parse_line(line)?.fingerprint(HashAlg::Sha256).to_string())
}

/// The line of `authorized_keys` for an Ed25519 key, without a comment.
pub fn line_of_key(key: &[u8; 32]) -> String {
    PublicKey::from(Ed25519PublicKey(*key)).to_openssh().unwrap_or_default()
}

/// How a message names a key: by its line, or by the end of its fingerprint.
pub fn name_of_key(id: &KeyId) -> String {
    if is_ed25519(id) {
        return line_of_key(id);
    }
    let fingerprint = ssh_key::Fingerprint::Sha256(*id).to_string();
    format!("the key SHA256:...{}", fingerprint.get(fingerprint.len().saturating_sub(24)..).unwrap_or_default())
}
