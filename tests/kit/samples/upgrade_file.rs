//! Signed upgrade files, for the unit tests of several crates.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ed25519_dalek::{Signer, SigningKey};
use sha2::{Digest, Sha256};
use upkeep::upgrade::manifest::FORMAT_LINE;
use upkeep::upgrade::signers::ED25519_DER_PREFIX;

/// The public half of the key with this seed, as openssl writes it.
pub fn public(seed: u8) -> String {
    let der = [&ED25519_DER_PREFIX[..], SigningKey::from_bytes(&[seed; 32]).verifying_key().as_bytes()].concat();
    format!("-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----\n", STANDARD.encode(der))
}

/// An upgrade to `version` with this `image`.
pub fn upgrade(seed: u8, product: &str, version: &str, image: &[u8]) -> Vec<u8> {
    let sum: String = Sha256::digest(image).iter().map(|byte| format!("{byte:02x}")).collect();
    let manifest = format!("{FORMAT_LINE}\nproduct {product}\nversion {version}\nsize {}\nsha256 {sum}\n", image.len());
    let signature = SigningKey::from_bytes(&[seed; 32]).sign(manifest.as_bytes()).to_bytes();
    [format!("{manifest}signature {}\n", STANDARD.encode(signature)).as_bytes(), image].concat()
}

/// A unified kernel image (UKI) with this `.osrel`. Each section is padded to 512 bytes.
pub fn uki(osrel: &str) -> Vec<u8> {
    let mut file = vec![0; 512];
    // The PE header is at 0x40. It announces four sections and an optional header of 8 bytes, so the section table
    // starts at 0x60.
    file[0x3c] = 0x40;
    file[0x46] = 4;
    file[0x54] = 8;
    file[0x40..0x42].copy_from_slice(b"PE");
    let sections = [(".osrel", osrel), (".cmdline", "quiet\0"), (".linux", "kernel"), (".initrd", "initramfs")];
    for (index, (name, content)) in sections.into_iter().enumerate() {
        // The virtual size, the virtual address, the size in the file, and the offset in the file.
        let fields = [content.len(), 0, 512, file.len()].map(|field| u32::try_from(field).unwrap().to_le_bytes());
        let header = [format!("{name:\0<8}").as_bytes(), fields.as_flattened()].concat();
        // An entry of the section table has 40 bytes, of which the last 16 stay zero.
        file[0x60 + index * 40..][..24].copy_from_slice(&header);
        file.extend(format!("{content:\0<512}").bytes());
    }
    file
}
