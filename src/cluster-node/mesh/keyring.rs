//! The cluster keys of a node, and the values derived from them: the MAC that binds a record to the cluster, and the
//! preshared key of each pair of nodes.

use std::fmt::{self, Debug, Display, Formatter};
use std::str::FromStr;

use blake2::Blake2bMac;
use blake2::digest::consts::U32;
use blake2::digest::{KeyInit, Mac};
use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::Zeroizing;

use crate::wg_key::WgKey;

/// Maximum number of keys of a node: the current one, the next one, the previous one, and a spare.
pub const MAX_KEYS: usize = 4;

/// Length in bytes of the MAC that binds a record to the cluster.
pub const MAC_BYTES: usize = 16;

/// Labels that separate the derived values from each other, and from gossip's own use of the key.
const FINGERPRINT_LABEL: &[u8] = b"clusteros-init key fingerprint 1";
const TAG_LABEL: &[u8] = b"clusteros-init member record mac 1";
const PAIR_LABEL: &[u8] = b"clusteros-init wireguard psk 1";

/// The gossip keys of a node, the primary first. They are wiped when dropped, and never shown. A node without keys
/// accepts no record, and no other node accepts its record.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Keyring(Vec<Key>);

#[derive(Clone, PartialEq, Eq)]
struct Key {
    bytes: Zeroizing<Vec<u8>>,
    fingerprint: Fingerprint,
}

/// Four bytes that identify a key without revealing it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint(pub [u8; 4]);

/// The preshared key of two nodes. 32 zeros mean none, as in WireGuard. It is wiped when dropped, and never shown.
#[derive(Clone, PartialEq, Eq)]
pub struct Psk(Zeroizing<[u8; 32]>);

impl Keyring {
    /// Creates a keyring from keys of 16, 24 or 32 bytes. Duplicates and keys beyond [`MAX_KEYS`] are left out.
    pub fn new<'a>(keys: impl IntoIterator<Item = &'a [u8]>) -> Keyring {
        let mut held: Vec<Key> = Vec::new();
        for key in keys.into_iter().map(Key::new) {
            if !held.contains(&key) && held.len() < MAX_KEYS {
                held.push(key);
            }
        }
        Keyring(held)
    }

    /// The fingerprint of each key, the primary first.
    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        self.0.iter().map(|key| key.fingerprint).collect()
    }

    /// The bytes of each key, the primary first.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(|key| key.bytes.as_slice())
    }

    /// Computes the MAC of `message` with the primary key: the first 16 bytes of a keyed BLAKE2b-256.
    pub fn tag(&self, message: &[u8]) -> [u8; MAC_BYTES] {
        let Some(primary) = self.0.first() else { return [0; MAC_BYTES] };
        let full = primary.mac(message).finalize().into_bytes();
        full.first_chunk().copied().unwrap_or_default()
    }

    /// Whether `tag` is a valid MAC of `message` under any of the keys.
    pub fn verify_tag(&self, message: &[u8], tag: &[u8; MAC_BYTES]) -> bool {
        self.0.iter().any(|key| key.mac(message).verify_truncated_left(tag).is_ok())
    }

    /// HKDF-SHA256 of the cluster key `common_key` and two WireGuard keys, in either order. `None` if this keyring
    /// lacks that key.
    pub(super) fn pair_key(&self, common_key: Fingerprint, one: WgKey, other: WgKey) -> Option<Psk> {
        let key = self.0.iter().find(|key| key.fingerprint == common_key)?;
        let lower = one.min(other);
        let higher = one.max(other);
        Some(Psk(key.derive(&[PAIR_LABEL, &lower.0, &higher.0])))
    }
}

/// Derives a secret from `key`, as 64 hexadecimal digits: HKDF-SHA256 (RFC 5869) without a salt. The label separates it
/// from other secrets of the same key.
pub fn derive_hex(key: &[u8], label: &[u8]) -> Zeroizing<String> {
    let mut bytes = Zeroizing::new([0_u8; 32]);
    // This fails only for more than 255 * 32 bytes.
    Hkdf::<Sha256>::new(None, key).expand(label, &mut *bytes).unwrap_or_default();
    let mut text = Zeroizing::new(String::with_capacity(64));
    for byte in *bytes {
        for digit in [byte >> 4, byte & 15] {
            text.push(char::from_digit(digit.into(), 16).unwrap_or('0'));
        }
    }
    text
}

impl Key {
    fn new(bytes: &[u8]) -> Key {
        let mut key = Key { bytes: Zeroizing::new(bytes.to_vec()), fingerprint: Fingerprint([0; 4]) };
        key.fingerprint = Fingerprint(*key.derive(&[FINGERPRINT_LABEL]));
        key
    }

    /// Derives bytes from the key: HKDF-SHA256 without a salt, with the parts of `info` joined.
    fn derive<const N: usize>(&self, info: &[&[u8]]) -> Zeroizing<[u8; N]> {
        let mut bytes = Zeroizing::new([0; N]);
        // This fails only for more than 255 * 32 bytes.
        Hkdf::<Sha256>::new(None, &self.bytes).expand_multi_info(info, &mut *bytes).unwrap_or_default();
        bytes
    }

    /// Starts the keyed BLAKE2b-256 of `message`.
    fn mac(&self, message: &[u8]) -> Blake2bMac<U32> {
        let key: Zeroizing<[u8; 64]> = self.derive(&[TAG_LABEL]);
        let mut mac = Blake2bMac::<U32>::new(&(*key).into());
        mac.update(message);
        mac
    }
}

impl Display for Keyring {
    /// The fingerprints, the primary key's first.
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&format_fingerprints(&self.fingerprints()))
    }
}

impl Debug for Keyring {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keyring").field(&self.fingerprints()).finish()
    }
}

impl Psk {
    pub fn none() -> Psk {
        Psk::new([0; 32])
    }

    pub fn new(bytes: [u8; 32]) -> Psk {
        Psk(Zeroizing::new(bytes))
    }

    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Whether there is a preshared key: not all bytes are zero.
    pub fn is_some(&self) -> bool {
        *self.0 != [0; 32]
    }
}

/// Formats a list of fingerprints for messages.
pub fn format_fingerprints(keys: &[Fingerprint]) -> String {
    let all: Vec<String> = keys.iter().map(ToString::to_string).collect();
    if all.is_empty() { "none".to_owned() } else { all.join(", ") }
}

impl Debug for Psk {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_some() { "Psk(..)" } else { "Psk(none)" })
    }
}

impl Display for Fingerprint {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", u32::from_be_bytes(self.0))
    }
}

impl Debug for Fingerprint {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        Display::fmt(self, f)
    }
}

impl FromStr for Fingerprint {
    type Err = NotAFingerprint;

    fn from_str(text: &str) -> Result<Fingerprint, NotAFingerprint> {
        let is_hex = text.len() == 8 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        if !is_hex {
            return Err(NotAFingerprint);
        }

        let number = u32::from_str_radix(text, 16).map_err(|_| NotAFingerprint)?;
        Ok(Fingerprint(number.to_be_bytes()))
    }
}

/// Text that is not eight hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotAFingerprint;

impl Display for NotAFingerprint {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("not the fingerprint of a key (8 hexadecimal digits)")
    }
}

impl std::error::Error for NotAFingerprint {}

#[cfg(test)]
mod tests {
    use super::{Fingerprint, Keyring, MAX_KEYS, Psk};
    use crate::address::{Subnet, address};
    use crate::{Identity, Record};

    fn ring(keys: &[u8]) -> Keyring {
        let keys: Vec<[u8; 32]> = keys.iter().map(|n| [*n; 32]).collect();
        Keyring::new(keys.iter().map(|key| &key[..]))
    }

    fn record(seed: u8, keys: &Keyring) -> Record {
        let identity = Identity::from_seed(&[seed; 32]);
        Record {
            node_id: identity.node_id().clone(),
            name: format!("node{seed}"),
            key: identity.wireguard_key(),
            address: address(identity.node_id(), Subnet::DEFAULT, 0),
            port: 51820,
            generation: 1,
            keys: keys.fingerprints(),
            settled: false,
            boot_id: None,
            mtu: None,
            endpoints: Vec::new(),
            first: None,
        }
    }

    /// Two records of nodes with these keyrings, the one with the smaller id first.
    fn two(first: &Keyring, second: &Keyring) -> (Record, Record) {
        let swap = record(2, first).node_id > record(3, first).node_id;
        if swap { (record(3, first), record(2, second)) } else { (record(2, first), record(3, second)) }
    }

    #[test]
    fn derived_values_match_the_reference_vectors() {
        // The expected values were computed with Python's hmac (HKDF) and hashlib.blake2b.
        let keyring = ring(&[7]);
        assert_eq!(keyring.fingerprints(), ["e0f557d0".parse().unwrap()]);
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        assert_eq!(hex(&keyring.tag(b"message")), "26f6b55141093b7302dcc17b0adf2b99");
        let one = record(2, &keyring);
        let other = record(3, &keyring);
        let psk = keyring.preshared_key(&one, &other).unwrap();
        assert_eq!(hex(psk.bytes()), "7a71af1e0f43f55bbdb3293979a438e337ecfd282d78a44c2dc4c96dadc0ede8");
        assert_eq!(keyring.preshared_key(&other, &one), Some(psk));
    }

    #[test]
    fn a_tag_is_valid_only_under_a_key_of_the_keyring() {
        let message = b"message";
        let old = ring(&[1]);
        let both = ring(&[2, 1]);
        let new = ring(&[2]);

        assert!(both.verify_tag(message, &old.tag(message)));
        assert!(both.verify_tag(message, &new.tag(message)));
        assert!(new.verify_tag(message, &both.tag(message)));
        assert!(!old.verify_tag(message, &both.tag(message)));
        assert!(!both.verify_tag(b"massage", &old.tag(message)));

        let none = Keyring::default();
        assert!(!none.verify_tag(message, &none.tag(message)));
        assert!(!both.verify_tag(message, &none.tag(message)));
    }

    #[test]
    fn a_pair_has_one_key_at_every_step_of_a_rotation() {
        let old = ring(&[1]);
        let added = ring(&[1, 2]);
        let promoted = ring(&[2, 1]);
        let new = ring(&[2]);

        let psk = |first: &Keyring, second: &Keyring| {
            let (one, other) = two(first, second);
            let here = first.preshared_key(&one, &other);
            let there = second.preshared_key(&other, &one);
            assert_eq!(here, there);
            here
        };

        let before = psk(&old, &old).unwrap();
        let after = psk(&new, &new).unwrap();
        assert_ne!(before, after);

        // Whichever node changes first, both always use the same key, and never one that only one of them holds. Each
        // row has the keyring of the node with the smaller id, that of the other node, and their preshared key.
        for (first, second, expected) in [
            (&old, &added, &before),
            (&added, &old, &before),
            (&added, &added, &before),
            (&promoted, &added, &after),
            (&added, &promoted, &before),
            (&promoted, &promoted, &after),
            (&promoted, &old, &before),
            (&old, &promoted, &before),
            (&new, &promoted, &after),
            (&added, &new, &after),
            (&new, &new, &after),
        ] {
            assert_eq!(psk(first, second).as_ref(), Some(expected), "{first:?} {second:?}");
        }

        assert_eq!(psk(&old, &new), None);
        assert_eq!(psk(&ring(&[1, 3]), &ring(&[2, 3])), None);
    }

    #[test]
    fn every_pair_has_a_key_of_its_own() {
        let keyring = ring(&[1]);
        let [one, two, three] = [1, 2, 3].map(|seed| record(seed, &keyring));

        let psks = [
            keyring.preshared_key(&one, &two),
            keyring.preshared_key(&one, &three),
            keyring.preshared_key(&two, &three),
        ];

        assert!(psks.iter().all(|psk| psk.as_ref().is_some_and(Psk::is_some)));
        assert_ne!(psks[0], psks[1]);
        assert_ne!(psks[1], psks[2]);
        assert_ne!(psks[0], psks[2]);
    }

    #[test]
    fn a_keyring_holds_each_key_once_and_four_at_most() {
        assert_eq!(ring(&[1, 1, 2, 2, 1]), ring(&[1, 2]));
        let many = ring(&[1, 2, 3, 4, 5]);
        assert_eq!(many.fingerprints().len(), MAX_KEYS);
        assert_eq!(many, ring(&[1, 2, 3, 4]));
    }

    #[test]
    fn nothing_secret_is_shown() {
        let keyring = ring(&[7]);
        assert_eq!(format!("{keyring:?}"), format!("Keyring([{}])", keyring.fingerprints()[0]));
        assert_eq!(format!("{:?} {:?}", Psk::new([7; 32]), Psk::none()), "Psk(..) Psk(none)");
    }

    #[test]
    fn a_fingerprint_is_read_as_it_is_shown() {
        let fingerprint = Fingerprint([0, 1, 0xab, 0xff]);
        assert_eq!(fingerprint.to_string(), "0001abff".to_owned());
        assert_eq!("0001abff".parse(), Ok(fingerprint));
        for text in ["", "0001abf", "0001ABFF", "+001abff", "0001abff0"] {
            assert!(text.parse::<Fingerprint>().is_err(), "{text}");
        }
    }
}
