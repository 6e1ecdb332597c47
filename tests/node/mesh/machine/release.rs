//! Writes upgrade files, and the directory of a channel.

use std::fs;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ed25519_dalek::{Signer, SigningKey};
use sha2::{Digest, Sha256, Sha512};

/// The operator's private signing key.
fn key() -> SigningKey {
    SigningKey::from_bytes(&[5; 32])
}

/// Writes an upgrade to `version` that the operator has signed, and returns its path.
pub fn upgrade(directory: &Path, version: &str, image: &str) -> String {
    let sum: String = Sha256::digest(image).iter().map(|byte| format!("{byte:02x}")).collect();
    let product = format!("clusteros {}", std::env::consts::ARCH);
    let size = image.len();
    let head = format!("clusteros upgrade 1\nproduct {product}\nversion {version}\nsize {size}\nsha256 {sum}\n");
    let signature = STANDARD.encode(key().sign(head.as_bytes()).to_bytes());
    let path = directory.join(format!("{version}.upgrade"));
    fs::write(&path, format!("{head}signature {signature}\n{image}")).expect("an upgrade");
    path.to_str().expect("a path").to_owned()
}

/// The `/etc/cluster-os/upgrade.pub` of an image that trusts the operator's key.
pub fn public_key() -> String {
    // The DER header of an Ed25519 public key.
    let prefix = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";
    STANDARD.encode([&prefix[..], key().verifying_key().as_bytes()].concat())
}

/// Makes `version` the release of the channel. Like a real one, its file is not signed, and has a constant name.
pub fn publish(directory: &Path, version: &str, image: &str) {
    let signed = kit::read(upgrade(directory, version, image)).expect("an upgrade");
    let (head, _) = signed.split_once("signature ").expect("a manifest");
    fs::write(directory.join("new.upgrade"), format!("{head}signature none\n{image}")).expect("a release");
    list(directory, version);
}

/// Writes the channel's index.
pub fn list(directory: &Path, version: &str) {
    let index = format!("clusteros channel 1\namd64 {version} new.upgrade\narm64 {version} new.upgrade\n");
    fs::write(directory.join("channel.txt"), index).expect("an index");
}

/// Writes what `ssh-keygen -Y sign` would with the operator's key.
pub fn sign(directory: &Path) {
    // In the SSH format, each field is preceded by its length in four bytes.
    let fields = |all: &[&[u8]]| -> Vec<u8> {
        all.iter().flat_map(|field| [&(field.len() as u32).to_be_bytes()[..], field].concat()).collect()
    };

    let digest = Sha512::digest(fs::read(directory.join("new.upgrade")).expect("a release"));
    let namespace_and_hash = fields(&[b"clusteros-upgrade", b"", b"sha512"]);
    let signed_data = [&b"SSHSIG"[..], &namespace_and_hash, &fields(&[&digest])].concat();
    let signature = key().sign(&signed_data).to_bytes();

    // The public key and the signature are each one field, which holds the name of the algorithm and the bytes.
    let with_algorithm = |bytes: &[u8]| fields(&[&fields(&[b"ssh-ed25519", bytes])]);
    let key_field = with_algorithm(key().verifying_key().as_bytes());
    let signature_field = with_algorithm(&signature);
    let blob = [&b"SSHSIG\0\0\0\x01"[..], &key_field, &namespace_and_hash, &signature_field].concat();
    let text = format!("-----BEGIN SSH SIGNATURE-----\n{}\n-----END SSH SIGNATURE-----\n", STANDARD.encode(blob));
    fs::write(directory.join("new.upgrade.sig"), text).expect("a signature");
}
