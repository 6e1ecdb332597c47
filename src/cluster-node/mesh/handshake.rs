//! The first message of a WireGuard handshake (Noise IKpsk2), used to probe whether a peer is at an endpoint. It does
//! not lead to a session.

use blake2::digest::Mac;
use blake2::digest::consts::U16;
use blake2::{Blake2s256, Blake2sMac, Digest};
use chacha20poly1305::aead::AeadInOut;
use chacha20poly1305::{ChaCha20Poly1305, KeyInit as _, Nonce, Tag};
use x25519_dalek::{PublicKey, StaticSecret};
use zeroize::Zeroizing;

use crate::{Psk, WgKey};

const CONSTRUCTION: &[u8] = b"Noise_IKpsk2_25519_ChaChaPoly_BLAKE2s";
const IDENTIFIER: &[u8] = b"WireGuard v1 zx2c4 Jason@zx2c4.com";
const MAC1: &[u8] = b"mac1----";

/// The message types of a handshake initiation and of its response.
const INITIATION_TYPE: u8 = 1;
const RESPONSE_TYPE: u8 = 2;

/// Length of a handshake response.
pub const RESPONSE_BYTES: usize = 92;

/// The offset of the kernel's TAI64N timestamps from seconds since 1970. A peer that has accepted a handshake refuses
/// later ones with an earlier timestamp.
pub const KERNEL_TAI64_OFFSET: u64 = (1 << 62) + 10;
/// The offset that the implementation in user space uses.
pub const USERSPACE_TAI64_OFFSET: u64 = (1 << 62) + 37;

type Hash = Zeroizing<[u8; 32]>;

/// A handshake that waits for its response.
pub struct Handshake {
    sender_index: [u8; 4],
    own: StaticSecret,
    ephemeral: StaticSecret,
    psk: Psk,
    chain: Hash,
    hash: Hash,
}

impl Handshake {
    /// Creates the first message for `peer`, and the state to verify the response. `own` is the private key.
    /// `ephemeral` and `sender_index` must be random. `time` is the current second in TAI64, with the offset that the
    /// device uses: the peer accepts the device's next handshake only if that has a later timestamp.
    pub fn begin(
        own: &[u8; 32],
        peer: &WgKey,
        psk: &Psk,
        ephemeral: &[u8; 32],
        sender_index: [u8; 4],
        time: u64,
    ) -> (Vec<u8>, Handshake) {
        let own = StaticSecret::from(*own);
        let ephemeral = StaticSecret::from(*ephemeral);
        let peer_key = PublicKey::from(peer.0);
        let mut chain = digest(&[CONSTRUCTION]);
        let mut hash = digest(&[&*chain, IDENTIFIER]);
        hash = digest(&[&*hash, &peer.0]);
        let mut message = [&[INITIATION_TYPE, 0, 0, 0], &sender_index[..]].concat();

        let public = PublicKey::from(&ephemeral).to_bytes();
        message.extend(public);
        [chain] = kdf(&chain, &public);
        hash = digest(&[&*hash, &public]);

        // The encrypted fields: this node's public key, and then the TAI64N timestamp, with 0 nanoseconds.
        let stamp = [&time.to_be_bytes()[..], &[0; 4]].concat();
        let own_public = PublicKey::from(&own).to_bytes();
        for (secret, text) in [(&ephemeral, &own_public[..]), (&own, &stamp[..])] {
            let key;
            [chain, key] = kdf(&chain, secret.diffie_hellman(&peer_key).as_bytes());
            let sealed = encrypt(&key, &*hash, text);
            hash = digest(&[&*hash, &sealed]);
            message.extend(sealed);
        }

        let mac_key = digest(&[MAC1, &peer.0]);
        let mut mac = Blake2sMac::<U16>::new(&(*mac_key).into());
        mac.update(&message);
        message.extend(mac.finalize().into_bytes());
        // The cookie is empty, so a peer under load does not answer.
        message.extend([0; 16]);
        (message, Handshake { sender_index, own, ephemeral, psk: psk.clone(), chain, hash })
    }

    /// Whether `response` is authentic: only the peer can create it.
    pub fn is_answered_by(&self, response: &[u8]) -> bool {
        self.verify_response(response).is_some()
    }

    /// Verifies the response; `None` if any part of it is wrong.
    fn verify_response(&self, response: &[u8]) -> Option<()> {
        // The bytes of a response: 0..4 type, 4..8 the peer's index, 8..12 this node's index, 12..44 the peer's
        // ephemeral key, 44..60 the tag of an empty text, and then two MACs.
        let response: &[u8; RESPONSE_BYTES] = response.try_into().ok()?;
        if response.first_chunk()? != &[RESPONSE_TYPE, 0, 0, 0] || response.get(8..12)? != self.sender_index {
            return None;
        }

        let public: [u8; 32] = response.get(12..44)?.try_into().ok()?;
        let theirs = PublicKey::from(public);
        let [mut chain] = kdf(&self.chain, &public);
        for secret in [&self.ephemeral, &self.own] {
            [chain] = kdf(&chain, secret.diffie_hellman(&theirs).as_bytes());
        }

        let [_, mixed, key] = kdf(&chain, self.psk.bytes());
        let mut hash = digest(&[&*self.hash, &public]);
        hash = digest(&[&*hash, &*mixed]);
        let tag = Tag::try_from(response.get(44..60)?).ok()?;
        let cipher = ChaCha20Poly1305::new((&*key).into());
        cipher.decrypt_inout_detached(&Nonce::default(), &*hash, [].as_mut_slice().into(), &tag).ok()
    }
}

/// The BLAKE2s hash of all parts.
fn digest(parts: &[&[u8]]) -> Hash {
    let mut hash = Blake2s256::new();
    parts.iter().for_each(|part| Digest::update(&mut hash, part));
    Zeroizing::new(hash.finalize().into())
}

/// HMAC-BLAKE2s. Its blocks have 64 bytes. 0x5c and 0x36 are the outer and the inner pad of RFC 2104.
fn hmac(key: &[u8; 32], parts: [&[u8]; 2]) -> Hash {
    let [first, second] = parts;
    let inner = digest(&[&*padded(key, 0x36), first, second]);
    digest(&[&*padded(key, 0x5c), &*inner])
}

/// One block of the byte `pad`, XORed with `key`.
fn padded(key: &[u8; 32], pad: u8) -> Zeroizing<[u8; 64]> {
    let mut block = Zeroizing::new([pad; 64]);
    block.iter_mut().zip(key).for_each(|(byte, key)| *byte ^= key);
    block
}

/// Derives several keys from the chaining key and `input`. The first one is the next chaining key.
fn kdf<const N: usize>(chain: &Hash, input: &[u8]) -> [Hash; N] {
    let secret = hmac(chain, [input, &[]]);
    let mut last: Option<Hash> = None;
    let mut counter = 0;
    [(); N].map(|()| {
        counter += 1;
        let previous: &[u8] = match &last {
            Some(key) => &key[..],
            None => &[],
        };
        let next = hmac(&secret, [previous, &[counter]]);
        last = Some(next.clone());
        next
    })
}

/// Encrypts `text`, authenticates it together with `hash`, and appends the tag.
fn encrypt(key: &Hash, hash: &[u8], text: &[u8]) -> Vec<u8> {
    let mut sealed = text.to_vec();
    let cipher = ChaCha20Poly1305::new((&**key).into());
    // Encryption fails only for more than 256 GiB.
    let tag = cipher.encrypt_inout_detached(&Nonce::default(), hash, sealed.as_mut_slice().into()).unwrap_or_default();
    sealed.extend(tag);
    sealed
}

#[cfg(test)]
mod tests {
    use super::{Handshake, KERNEL_TAI64_OFFSET, RESPONSE_BYTES};
    use crate::{Psk, WgKey};

    /// `tests/node/mesh/endpoints.rs` checks that real devices answer, and with which preshared key.
    #[test]
    fn a_handshake_has_its_size_and_rejects_forged_answers() {
        let (first, initiator) = Handshake::begin(
            &[1; 32],
            &WgKey([9; 32]),
            &Psk::none(),
            &[2; 32],
            *b"abcd",
            KERNEL_TAI64_OFFSET + 1_800_000_000,
        );
        assert_eq!(first.len(), 148);
        assert_eq!(&first[..8], &b"\x01\0\0\0abcd"[..]);

        let mut response = [7; RESPONSE_BYTES];
        response[..4].copy_from_slice(b"\x02\0\0\0");
        response[8..12].copy_from_slice(b"abcd");
        for length in 0..RESPONSE_BYTES + 1 {
            assert!(!initiator.is_answered_by(&response.repeat(2)[..length]), "{length}");
        }
    }
}
