//! The cluster's keys, and the encryption of messages with them: AES-GCM, with AES-128, -192 or -256 by the length of
//! the key.

use std::fmt;

use aes::Aes192;
use aes_gcm::aead::consts::U12;
use aes_gcm::aead::{AeadInOut, Nonce, Tag};
use aes_gcm::{Aes128Gcm, Aes256Gcm, AesGcm, KeyInit};
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, STANDARD};
use base64::{Engine, alphabet};
use zeroize::Zeroizing;

/// Length of a nonce in bytes.
pub const NONCE_BYTES: usize = 12;
/// Number of bytes that encryption adds.
pub const ENCRYPTION_OVERHEAD_BYTES: usize = 1 + NONCE_BYTES + TAG_BYTES;
/// Maximum number of keys in a keyring. Each is tried on every packet that does not decrypt.
pub const MAX_KEYS: usize = 64;

const TAG_BYTES: usize = 16;
const BLOCK_BYTES: usize = 16;

/// Like Go's decoder, this one ignores the unused bits of the last character.
const LENIENT_BASE64: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true));

type Aes192Gcm = AesGcm<Aes192, U12>;

/// The authentication tag at the end of an encrypted message. It identifies the message, since no two have the same.
pub type AuthTag = [u8; TAG_BYTES];

/// An error about a key, in Serf's wording.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyError {
    /// The key does not have 16, 24 or 32 bytes.
    Length,
    /// The key is not base64.
    Base64,
    /// The key is not installed, so it cannot be made the primary.
    Absent,
    /// The primary key cannot be removed.
    Primary,
    /// The keyring has [`MAX_KEYS`] keys already.
    Full,
}

impl fmt::Display for KeyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            KeyError::Length => "key size must be 16, 24 or 32 bytes",
            KeyError::Base64 => "the key is not base64",
            KeyError::Absent => "Requested key is not in the keyring",
            KeyError::Primary => "Removing the primary key is not allowed",
            KeyError::Full => "the keyring is full",
        })
    }
}

impl std::error::Error for KeyError {}

/// A key of 16, 24 or 32 bytes, which is zeroized on drop.
#[derive(Clone, PartialEq, Eq)]
pub struct Key(Zeroizing<Vec<u8>>);

impl Key {
    pub fn new(bytes: &[u8]) -> Result<Key, KeyError> {
        match bytes.len() {
            16 | 24 | 32 => Ok(Key(Zeroizing::new(bytes.to_vec()))),
            _ => Err(KeyError::Length),
        }
    }

    /// Decodes a key from base64. As in Go, line breaks are ignored.
    pub fn from_base64(text: &str) -> Result<Key, KeyError> {
        // The capacity must suffice: a reallocation would leave a copy of the key in memory.
        let mut letters = Zeroizing::new(String::with_capacity(text.len()));
        letters.extend(text.chars().filter(|letter| !matches!(letter, '\r' | '\n')));
        let bytes = Zeroizing::new(LENIENT_BASE64.decode(&*letters).map_err(|_| KeyError::Base64)?);
        Key::new(&bytes)
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Encodes the key as base64.
    pub fn base64(&self) -> Zeroizing<String> {
        Zeroizing::new(STANDARD.encode(&*self.0))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({} bytes)", self.0.len())
    }
}

/// The expanded key. It is computed once, not for each datagram.
#[derive(Clone)]
enum Cipher {
    Aes128(Box<Aes128Gcm>),
    Aes192(Box<Aes192Gcm>),
    Aes256(Box<Aes256Gcm>),
}

impl Cipher {
    fn new(key: &Key) -> Option<Cipher> {
        Some(match key.bytes().len() {
            16 => Cipher::Aes128(Box::new(Aes128Gcm::new_from_slice(key.bytes()).ok()?)),
            24 => Cipher::Aes192(Box::new(Aes192Gcm::new_from_slice(key.bytes()).ok()?)),
            _ => Cipher::Aes256(Box::new(Aes256Gcm::new_from_slice(key.bytes()).ok()?)),
        })
    }

    fn encrypt(&self, nonce: [u8; NONCE_BYTES], aad: &[u8], buffer: &mut [u8]) -> Option<[u8; TAG_BYTES]> {
        let nonce: Nonce<Aes256Gcm> = nonce.into();
        let tag = match self {
            Cipher::Aes128(cipher) => cipher.encrypt_inout_detached(&nonce, aad, buffer.into()),
            Cipher::Aes192(cipher) => cipher.encrypt_inout_detached(&nonce, aad, buffer.into()),
            Cipher::Aes256(cipher) => cipher.encrypt_inout_detached(&nonce, aad, buffer.into()),
        };
        tag.ok().map(Into::into)
    }

    /// Decrypts `buffer` in place, and returns whether that succeeded. The tag is checked first, so with the wrong key
    /// `buffer` stays unchanged.
    fn decrypt(&self, nonce: [u8; NONCE_BYTES], aad: &[u8], buffer: &mut [u8], tag: [u8; TAG_BYTES]) -> bool {
        let nonce: Nonce<Aes256Gcm> = nonce.into();
        let tag: Tag<Aes256Gcm> = tag.into();
        let done = match self {
            Cipher::Aes128(cipher) => cipher.decrypt_inout_detached(&nonce, aad, buffer.into(), &tag),
            Cipher::Aes192(cipher) => cipher.decrypt_inout_detached(&nonce, aad, buffer.into(), &tag),
            Cipher::Aes256(cipher) => cipher.decrypt_inout_detached(&nonce, aad, buffer.into(), &tag),
        };
        done.is_ok()
    }
}

/// The first byte of an encrypted message, which tells whether it is padded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// Encryption version 0: PKCS#7 padding to whole AES blocks. Accepted for compatibility; `gossipd` never sends it.
    Padded = 0,
    /// Without padding.
    Plain = 1,
}

/// The keys of a cluster: each one decrypts, and the first one encrypts.
#[derive(Clone)]
pub struct Keyring {
    keys: Vec<(Key, Cipher)>,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring({} keys)", self.keys.len())
    }
}

impl Keyring {
    /// Creates a keyring with one key.
    pub fn new(primary: Key) -> Result<Keyring, KeyError> {
        let mut ring = Keyring { keys: Vec::new() };
        ring.install(primary)?;
        Ok(ring)
    }

    /// The keys, the primary first.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.keys.iter().map(|(key, _)| key)
    }

    /// Adds a key that only decrypts. Returns whether it is new.
    pub fn install(&mut self, key: Key) -> Result<bool, KeyError> {
        if self.keys().any(|known| *known == key) {
            return Ok(false);
        }
        if self.keys.len() >= MAX_KEYS {
            return Err(KeyError::Full);
        }
        let cipher = Cipher::new(&key).ok_or(KeyError::Length)?;
        self.keys.push((key, cipher));
        Ok(true)
    }

    /// Makes an installed key the primary.
    pub fn use_key(&mut self, key: &[u8]) -> Result<(), KeyError> {
        let at = self.keys().position(|known| known.bytes() == key).ok_or(KeyError::Absent)?;
        if let Some(up_to_key) = self.keys.get_mut(..=at) {
            up_to_key.rotate_right(1);
        }
        Ok(())
    }

    /// Removes a key that is not the primary. Returns whether it was there.
    pub fn remove(&mut self, key: &[u8]) -> Result<bool, KeyError> {
        let Some(at) = self.keys().position(|known| known.bytes() == key) else { return Ok(false) };
        if at == 0 {
            return Err(KeyError::Primary);
        }
        self.keys.remove(at);
        Ok(true)
    }

    /// Encrypts `bytes` with the primary key. A nonce must never be reused. `aad` is authenticated, but is not part of
    /// the result.
    pub fn seal(&self, version: Version, nonce: [u8; NONCE_BYTES], aad: &[u8], bytes: &[u8]) -> Vec<u8> {
        let mut sealed = Vec::with_capacity(bytes.len() + ENCRYPTION_OVERHEAD_BYTES + BLOCK_BYTES);
        sealed.push(version as u8);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(bytes);

        if version == Version::Padded {
            let padding = BLOCK_BYTES - bytes.len() % BLOCK_BYTES;
            sealed.resize(sealed.len() + padding, padding as u8);
        }

        let tag = match (self.keys.first(), sealed.get_mut(1 + NONCE_BYTES..)) {
            (Some((_, cipher)), Some(body)) => cipher.encrypt(nonce, aad, body),
            _ => None,
        };
        // A keyring is never empty, and only messages of 64 GiB and more cannot be encrypted. On a failure the result
        // is empty, never plaintext.
        match tag {
            Some(tag) => sealed.extend_from_slice(&tag),
            None => sealed.clear(),
        }
        sealed
    }

    /// Decrypts a message in place with any of the keys. If none fits, returns false, and the content of `sealed` is
    /// unspecified.
    pub fn open(&self, aad: &[u8], sealed: &mut Vec<u8>) -> bool {
        let Some(length) = self.decrypt_in_place(aad, sealed) else { return false };
        sealed.truncate(1 + NONCE_BYTES + length);
        sealed.drain(..1 + NONCE_BYTES);
        true
    }

    /// Decrypts a message in place, and returns the length of the plaintext, which begins after the nonce.
    fn decrypt_in_place(&self, aad: &[u8], sealed: &mut [u8]) -> Option<usize> {
        let (version, rest) = sealed.split_first_mut()?;
        let (nonce, rest) = rest.split_first_chunk_mut::<NONCE_BYTES>()?;
        let (body, tag) = rest.split_last_chunk_mut::<TAG_BYTES>()?;
        if *version > Version::Plain as u8 {
            return None;
        }
        // The first key that fits decrypts `body` in place.
        let is_decrypted = self.keys.iter().any(|(_, cipher)| cipher.decrypt(*nonce, aad, body, *tag));
        if !is_decrypted {
            return None;
        }
        if *version == Version::Plain as u8 {
            return Some(body.len());
        }

        // PKCS#7: each byte of the padding holds the length of the padding.
        let padding = usize::from(*body.last()?);
        let length = body.len().checked_sub(padding)?;
        let has_valid_length = (1..=BLOCK_BYTES).contains(&padding) && body.len().is_multiple_of(BLOCK_BYTES);
        let has_valid_bytes = body.get(length..)?.iter().all(|byte| usize::from(*byte) == padding);
        (has_valid_length && has_valid_bytes).then_some(length)
    }
}

#[cfg(test)]
mod tests {
    use super::{ENCRYPTION_OVERHEAD_BYTES, Key, KeyError, Keyring, Version};

    fn key(length: usize, byte: u8) -> Key {
        Key::new(&vec![byte; length]).unwrap()
    }

    fn opened(ring: &Keyring, aad: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let mut bytes = sealed.to_vec();
        ring.open(aad, &mut bytes).then_some(bytes)
    }

    #[test]
    fn any_key_decrypts_and_the_primary_encrypts() {
        for length in [16, 24, 32] {
            let mut ring = Keyring::new(key(length, 1)).unwrap();
            let old = ring.seal(Version::Plain, [7; 12], b"", b"hello");
            assert_eq!(old.len(), 5 + ENCRYPTION_OVERHEAD_BYTES);

            assert_eq!(ring.install(key(16, 2)), Ok(true));
            assert_eq!(ring.install(key(16, 2)), Ok(false));
            assert_eq!(ring.seal(Version::Plain, [7; 12], b"", b"hello"), old);

            ring.use_key(&[2; 16]).unwrap();
            let new = ring.seal(Version::Plain, [7; 12], b"", b"hello");
            assert_eq!(opened(&ring, b"", &old).unwrap(), b"hello");
            assert_eq!(opened(&ring, b"", &new).unwrap(), b"hello");
            assert_eq!(opened(&ring, b"x", &new), None);

            assert_eq!(ring.remove(&[2; 16]), Err(KeyError::Primary));
            assert_eq!(ring.remove(&vec![1; length]), Ok(true));
            assert_eq!(ring.remove(&vec![1; length]), Ok(false));
            assert_eq!(opened(&ring, b"", &old), None);
            assert_eq!(ring.use_key(&vec![1; length]), Err(KeyError::Absent));
            assert_eq!(ring.keys().collect::<Vec<_>>(), [&key(16, 2)]);
        }
    }

    #[test]
    fn using_a_key_keeps_the_order_of_the_others() {
        let mut ring = Keyring::new(key(16, 0)).unwrap();
        (1..4).for_each(|byte| assert!(ring.install(key(16, byte)).unwrap()));
        ring.use_key(&[2; 16]).unwrap();
        assert_eq!(ring.keys().map(|key| key.bytes()[0]).collect::<Vec<_>>(), [2, 0, 1, 3]);
        ring.use_key(&[2; 16]).unwrap();
        assert_eq!(ring.keys().next(), Some(&key(16, 2)));
    }

    #[test]
    fn padding_is_removed_and_a_truncated_or_changed_message_is_refused() {
        let ring = Keyring::new(key(32, 1)).unwrap();
        for length in 0..50 {
            let bytes = vec![9; length];
            for version in [Version::Padded, Version::Plain] {
                let sealed = ring.seal(version, [0; 12], b"a", &bytes);
                assert_eq!(opened(&ring, b"a", &sealed), Some(bytes.clone()));

                for cut in 0..sealed.len() {
                    assert_eq!(opened(&ring, b"a", &sealed[..cut]), None);
                }
                for bit in 0..sealed.len() * 8 {
                    let mut flipped = sealed.clone();
                    flipped[bit / 8] ^= 1 << (bit % 8);
                    // The version byte is not authenticated. Flipping it changes only whether the padding is removed.
                    if let Some(other) = opened(&ring, b"a", &flipped) {
                        assert_eq!(bit, 0);
                        assert_ne!(other, bytes);
                    }
                }
            }
        }
    }

    #[test]
    fn keys_are_16_24_or_32_bytes_and_are_not_shown() {
        for length in 0..40 {
            assert_eq!(Key::new(&vec![1; length]).is_ok(), [16, 24, 32].contains(&length));
        }
        let text = "dGVzdGtleTE2Ynl0ZXMhIQ==";
        let key = Key::from_base64(text).unwrap();
        assert_eq!(key.bytes(), b"testkey16bytes!!");
        assert_eq!(*key.base64(), text);
        assert_eq!(Key::from_base64("!"), Err(KeyError::Base64));
        assert_eq!(Key::from_base64("AAAA"), Err(KeyError::Length));
        assert_eq!(format!("{key:?} {:?}", Keyring::new(key.clone()).unwrap()), "Key(16 bytes) Keyring(1 keys)");
    }

    #[test]
    fn a_ring_is_bounded() {
        let mut ring = Keyring::new(key(16, 0)).unwrap();
        (1..64).for_each(|byte| assert!(ring.install(key(16, byte)).unwrap()));
        assert_eq!(ring.install(key(16, 64)), Err(KeyError::Full));
    }
}
