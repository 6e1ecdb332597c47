//! Messages for a single node. The key of a message follows from the WireGuard keys of the receiver and the sender, so
//! no other node can read or create it.

use blake2::Blake2sMac;
use blake2::digest::Mac;
use blake2::digest::consts::U16;
use chacha20poly1305::aead::AeadInOut;
use chacha20poly1305::{ChaCha20Poly1305, KeyInit, Nonce};
use hkdf::Hkdf;
use sha2::Sha256;
use x25519_dalek::{PublicKey, StaticSecret};
use zeroize::Zeroizing;

use crate::{Identity, WgKey};

const LABEL: &[u8] = b"clusteros-init sealed message 1";
const PAIR_LABEL: &[u8] = b"clusteros-init pair key 1";
const KEY_BYTES: usize = 32;
const TAG_BYTES: usize = 16;

/// Encrypts `text` from the node `from` for the node with the key `to`. The result is the sender's key, `salt`, the
/// encrypted text, and its tag. `salt` must be 32 random bytes that are never used again. `None` if `to` is a weak key.
pub fn seal(from: &Identity, to: WgKey, salt: &[u8; 32], text: &[u8]) -> Option<Vec<u8>> {
    let own = from.wireguard_key();
    let cipher = cipher(from, to, salt, [own, to])?;
    let mut sealed = [&own.0[..], salt].concat();
    let mut body = Zeroizing::new(text.to_vec());
    let tag = cipher.encrypt_inout_detached(&Nonce::default(), LABEL, body.as_mut_slice().into()).ok()?;
    sealed.extend_from_slice(&body);
    sealed.extend(tag);
    Some(sealed)
}

/// Decrypts a message for the node `to`, and returns the sender's key and the text. `None` if the message was changed,
/// or is for another node.
pub fn open(to: &Identity, sealed: &[u8]) -> Option<(WgKey, Zeroizing<Vec<u8>>)> {
    let (from, rest) = sealed.split_first_chunk::<KEY_BYTES>()?;
    let (salt, rest) = rest.split_first_chunk::<32>()?;
    let (body, tag) = rest.split_last_chunk::<TAG_BYTES>()?;
    let from = WgKey(*from);
    let cipher = cipher(to, from, salt, [from, to.wireguard_key()])?;
    let mut text = Zeroizing::new(body.to_vec());
    cipher.decrypt_inout_detached(&Nonce::default(), LABEL, text.as_mut_slice().into(), tag.into()).ok()?;
    Some((from, text))
}

/// A key that only two nodes have. It authenticates short messages that need no encryption.
#[derive(Clone)]
pub struct PairKey(Zeroizing<[u8; 32]>);

impl PairKey {
    /// The key of the node `own` and the one with the WireGuard key `other`, which must not be a weak key.
    pub fn new(own: &Identity, other: WgKey) -> PairKey {
        let agreed = StaticSecret::from(*own.wireguard_secret()).diffie_hellman(&PublicKey::from(other.0));
        PairKey(Zeroizing::new(Hkdf::<Sha256>::extract(Some(PAIR_LABEL), agreed.as_bytes()).0.into()))
    }

    pub fn tag(&self, message: &[u8]) -> [u8; TAG_BYTES] {
        self.mac(message).finalize().into_bytes().into()
    }

    /// Whether `tag` is the MAC of `message`. The comparison takes constant time.
    pub fn verify(&self, message: &[u8], tag: &[u8; TAG_BYTES]) -> bool {
        self.mac(message).verify_slice(tag).is_ok()
    }

    fn mac(&self, message: &[u8]) -> Blake2sMac<U16> {
        Blake2sMac::new((&*self.0).into()).chain_update(message)
    }
}

impl std::fmt::Debug for PairKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PairKey")
    }
}

/// The cipher for one message, from the shared secret of both nodes. Its key is used once, so the nonce may be zero.
fn cipher(own: &Identity, other: WgKey, salt: &[u8; 32], [from, to]: [WgKey; 2]) -> Option<ChaCha20Poly1305> {
    let agreed = StaticSecret::from(*own.wireguard_secret()).diffie_hellman(&PublicKey::from(other.0));
    if !agreed.was_contributory() {
        return None;
    }
    let mut key = Zeroizing::new([0; 32]);
    Hkdf::<Sha256>::new(Some(salt), agreed.as_bytes()).expand_multi_info(&[LABEL, &from.0, &to.0], &mut *key).ok()?;
    Some(ChaCha20Poly1305::new((&*key).into()))
}

#[cfg(test)]
mod tests {
    use super::{open, seal};
    use crate::{Identity, WgKey};

    #[test]
    fn only_the_receiver_opens_a_message_and_learns_its_sender() {
        let [from, to, other] = [1, 2, 3].map(|seed| Identity::from_seed(&[seed; 32]));
        let sealed = seal(&from, to.wireguard_key(), &[7; 32], b"secret").expect("sealed");
        assert_eq!(sealed.len(), 32 + 32 + 6 + 16);

        let (by, text) = open(&to, &sealed).expect("opened");
        assert_eq!(by, from.wireguard_key());
        assert_eq!(text.as_slice(), &b"secret"[..]);
        assert!(open(&other, &sealed).is_none());
        assert!(open(&from, &sealed).is_none());

        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert!(open(&to, &changed).is_none(), "byte {at}");
            assert!(open(&to, &sealed[..at]).is_none(), "{at} bytes");
        }

        assert_ne!(seal(&from, to.wireguard_key(), &[8; 32], b"secret"), Some(sealed));
        assert_eq!(seal(&from, WgKey([0; 32]), &[7; 32], b"secret"), None);

        // A node also sends such messages to itself.
        let own = seal(&from, from.wireguard_key(), &[7; 32], b"").expect("sealed");
        assert!(open(&from, &own).is_some());
    }
}
