//! The target that parses arbitrary bytes as the manifest of an upgrade, and as the index of a channel.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clusteros_init::upkeep::upgrade::manifest::Claim;
use clusteros_init::upkeep::upgrade::signers::ED25519_DER_PREFIX;
use clusteros_init::upkeep::upgrade::{BootEntry, Manifest, TrustedKeys, channel};
use ed25519_dalek::{Signer, SigningKey};

const PRODUCT: &str = "cluster-os x86_64";
const SIGNED_LINES: usize = 5;

static OWNER: LazyLock<SigningKey> = LazyLock::new(|| SigningKey::from_bytes(&[5; 32]));
static TRUSTED: LazyLock<TrustedKeys> = LazyLock::new(|| {
    let der = [&ED25519_DER_PREFIX[..], OWNER.verifying_key().as_bytes()].concat();
    TrustedKeys::parse(&STANDARD.encode(der)).expect("a key")
});

/// The input must be refused as it is, since no input has the owner's signature. Then the owner's key signs its first
/// lines. All parsers must agree on the signed manifest, and no file name from it may lead out of its directory.
pub fn file(bytes: &[u8]) {
    assert_is_line(&Manifest::parse(bytes, PRODUCT, &TRUSTED).expect_err("the owner has not signed it"));

    let head = bytes.split_inclusive(|byte| *byte == b'\n').take(SIGNED_LINES).collect::<Vec<_>>().concat();
    let signature = format!("signature {}\n", STANDARD.encode(OWNER.sign(&head).to_bytes()));
    let mut signed = [&head, signature.as_bytes(), b"image"].concat();
    let verified = Manifest::parse(&signed, PRODUCT, &TRUSTED);
    assert_eq!(verified, Manifest::parse_unverified(&signed, PRODUCT));

    match verified {
        Ok(Manifest { version, architecture, length, .. }) => {
            assert_eq!(&signed[length..], b"image");
            assert_eq!(Claim::parse(&signed), Some(Claim { architecture, version: version.clone() }));

            let name = BootEntry { version: version.clone(), tries_left: Some(3) }.name();
            assert!(!name.contains(['/', '\\']), "{name}");
            assert_eq!(BootEntry::parse(&name).map(|entry| entry.version), Some(version));

            // Flips one bit of the signed lines.
            signed[bytes.len() % head.len()] ^= 1;
            let changed = Manifest::parse(&signed, PRODUCT, &TRUSTED);
            assert!(changed.is_err(), "a changed manifest is accepted: {changed:?}");
        }
        Err(message) => assert_is_line(&message),
    }

    match channel::parse_index(bytes) {
        Ok(listings) => {
            for listing in listings {
                assert!(!listing.file.contains(['/', '?', '#', '%']), "{}", listing.file);
                assert_ne!(listing.file, "..");
            }
        }
        Err(message) => assert_is_line(&message),
    }
}

fn assert_is_line(error: &base::Error) {
    let message = error.to_string();
    assert!(!message.is_empty());
    assert!(!message.contains(char::is_control), "{message:?}");
}
