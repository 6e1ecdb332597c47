//! The signature of `ssh-keygen -Y sign`, which an owner appends to an upgrade file that another key has signed, or
//! none. Windows, macOS and Linux all have that program. PROTOCOL.sshsig of OpenSSH describes the format.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ed25519_dalek::VerifyingKey;
use ssh_key::encoding::{Decode, Decoder, Encode};
use ssh_key::public::KeyData;
use ssh_key::{Algorithm, HashAlg, PublicKey, Signature, SshSig};

use crate::upgrade::TrustedKeys;
use crate::upgrade::ssh_format::{KeyId, id_of, is_ed25519};

/// How many bytes at the end of a file are searched for a signature. The signature of the largest RSA key fits.
pub const MAX_SIGNATURE_BYTES: u64 = 8192;

/// The namespace makes a signature for another purpose, such as that of a commit, invalid here.
pub const NAMESPACE: &str = "clusteros-upgrade";
const HASH: HashAlg = HashAlg::Sha512;
/// The flag by which a hardware key says that it was touched. A login needs it, too.
const USER_PRESENT: u8 = 1;
const BEGIN: &str = "-----BEGIN SSH SIGNATURE-----";
const END: &str = "-----END SSH SIGNATURE-----";

/// A signature, and the key that it names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SshSignature {
    pub key: KeyId,
    /// The 64 bytes with which an Ed25519 key signs [`signed_data`]. For any other kind, its public key and its
    /// signature in SSH's wire format.
    pub signature: Vec<u8>,
}

impl SshSignature {
    /// Parses what `ssh-keygen -Y sign -n NAMESPACE` writes. It does not verify it.
    ///
    /// # Errors
    /// The cause, about the file that has the signature.
    pub fn parse(text: &[u8], namespace: &str) -> Result<SshSignature, &'static str> {
        let blob = decode(text).ok_or("its SSH signature is damaged, or there are two")?;
        let damaged = "its SSH signature is damaged";
        let mut decoder = Decoder::from_bytes(&blob).map_err(|_| damaged)?;
        let parsed = SshSig::decode(&mut decoder).map_err(|_| damaged)?;
        if parsed.namespace() != namespace || parsed.hash_alg() != HASH {
            return Err("its SSH signature has another namespace or hash");
        }

        SshSignature::of(parsed.public_key(), parsed.signature())
            .ok_or("its SSH signature is of a kind of key that cannot log in")
    }

    /// Parses a key and a signature in SSH's wire format.
    pub fn of_blobs(key: &[u8], signature: &[u8]) -> Option<SshSignature> {
        let key = PublicKey::from_bytes(key).ok()?;
        let signature = Signature::try_from(signature).ok()?;
        SshSignature::of(key.key_data(), &signature)
    }

    fn of(key: &KeyData, signature: &Signature) -> Option<SshSignature> {
        let signature = match key {
            KeyData::Ed25519(_) => signature.as_bytes().to_vec(),
            _ => [key.encode_vec().ok()?, signature.encode_vec().ok()?].concat(),
        };
        Some(SshSignature { key: id_of(key)?, signature })
    }

    /// Whether its key has signed the content that has this SHA-512.
    pub fn is_valid(&self, namespace: &str, sha512: &[u8]) -> bool {
        self.verify(namespace, sha512).is_some()
    }

    fn verify(&self, namespace: &str, sha512: &[u8]) -> Option<()> {
        // Ed25519 is verified with `verify_strict`, as older machines do for the same signature. The check of `ssh_key`
        // is less strict.
        if is_ed25519(&self.key) {
            let signature = ed25519_dalek::Signature::from_slice(&self.signature).ok()?;
            let signed = SshSig::signed_data_for_prehash(namespace, HASH, sha512).ok()?;
            return VerifyingKey::from_bytes(&self.key).ok()?.verify_strict(&signed, &signature).ok();
        }

        let mut decoder = Decoder::from_bytes(&self.signature).ok()?;
        let key = KeyData::decode(&mut decoder).ok()?;
        if id_of(&key) != Some(self.key) {
            return None;
        }
        let signature = Signature::decode(&mut decoder).ok()?;
        if !decoder.is_finished() {
            return None;
        }

        let is_hardware = matches!(key.algorithm(), Algorithm::SkEd25519 | Algorithm::SkEcdsaSha2NistP256);
        if is_hardware {
            // The flags and a counter of four bytes end the signature of a hardware key.
            let flags = *signature.as_bytes().iter().nth_back(4)?;
            if flags & USER_PRESENT == 0 {
                return None;
            }
        }

        let signature = SshSig::new(key.clone(), namespace, HASH, signature).ok()?;
        PublicKey::from(key).verify_prehash(namespace, sha512, &signature).ok()
    }
}

/// The bytes that the key signs for the content that has this SHA-512.
pub fn signed_data(namespace: &str, sha512: &[u8]) -> Vec<u8> {
    SshSig::signed_data_for_prehash(namespace, HASH, sha512).unwrap_or_default()
}

/// What `ssh-keygen -Y sign` writes for an upgrade file, given the key and the signature in SSH's wire format.
pub fn armor(key: &[u8], signature: &[u8]) -> String {
    let fields: [&[u8]; 5] = [key, NAMESPACE.as_bytes(), b"", HASH.as_str().as_bytes(), signature];
    let mut blob = b"SSHSIG\0\0\0\x01".to_vec();
    blob.extend(fields.iter().flat_map(|field| field.encode_vec().unwrap_or_default()));
    format!("{BEGIN}\n{}\n{END}\n", STANDARD.encode(blob))
}

/// The key that the signature in the `tail` of an upgrade file names.
pub fn signer(tail: &[u8]) -> Option<KeyId> {
    let start = find(tail)?;
    let signature = SshSignature::parse(tail.get(start..)?, NAMESPACE).ok()?;
    Some(signature.key)
}

/// The offset of the signature in the `tail` of a file.
pub fn find(tail: &[u8]) -> Option<usize> {
    tail.windows(BEGIN.len()).position(|window| window == BEGIN.as_bytes())
}

/// Verifies the text of a signature over the content that has this SHA-512.
///
/// # Errors
/// Why it is refused, and what to do.
pub fn verify(text: &[u8], sha512: &[u8], trusted: &TrustedKeys) -> base::Result<()> {
    let signature = SshSignature::parse(text, NAMESPACE).map_err(refused)?;
    if trusted.contains(&signature.key) && signature.is_valid(NAMESPACE, sha512) {
        return Ok(());
    }
    Err(refused(
        "its SSH signature is for another file, or its key is not in upgrade.pub on the partition config \
         (on a machine without that file and without a built-in key, it must be a key that may log in)",
    ))
}

/// The error for a signature that is refused, with the remedy.
fn refused(cause: &str) -> base::Error {
    base::Error::from(format!(
        "{cause}; append to the original file what 'ssh-keygen -Y sign -n {NAMESPACE} -f KEY FILE' writes, or put \
         that beside it in a channel"
    ))
}

/// Decodes the armor. Unlike `ssh_key`, this takes lines of any length, as ssh-keygen does.
fn decode(text: &[u8]) -> Option<Vec<u8>> {
    let body = std::str::from_utf8(text).ok()?.trim_end().strip_circumfix(BEGIN, END)?;
    STANDARD.decode(body.split_whitespace().collect::<String>()).ok()
}

#[cfg(test)]
pub(super) mod tests {
    use sha2::{Digest, Sha512};

    use super::{TrustedKeys, find, verify};
    use crate::sample_upgrade_file::public;

    /// OpenSSH made this key, and its signatures of the text `content` for upgrades and for git.
    pub(crate) const PUBLIC_KEY: &str =
        r"ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAfwZJFu2MVkKBiPMZKZAgeDSD2Mi+fUmfbJdVbbgEC1 PC\me";
    const SIGNATURE: &str = "-----BEGIN SSH SIGNATURE-----
U1NIU0lHAAAAAQAAADMAAAALc3NoLWVkMjU1MTkAAAAgB/BkkW7YxWQoGI8xkpkCB4NIPY
yL59SZ9sl1VtuAQLUAAAARY2x1c3Rlcm9zLXVwZ3JhZGUAAAAAAAAABnNoYTUxMgAAAFMA
AAALc3NoLWVkMjU1MTkAAABAQh7wfb0eYXekedR9uJgbxdB+vrWxlc5XXh6nwbDNYub0yy
HpYaGpES12JJ2nbAtRSAA+MXVpyl/r8pBEq0p6Bg==
-----END SSH SIGNATURE-----
";
    const FOR_GIT: &str = "-----BEGIN SSH SIGNATURE-----
U1NIU0lHAAAAAQAAADMAAAALc3NoLWVkMjU1MTkAAAAgB/BkkW7YxWQoGI8xkpkCB4NIPY
yL59SZ9sl1VtuAQLUAAAADZ2l0AAAAAAAAAAZzaGE1MTIAAABTAAAAC3NzaC1lZDI1NTE5
AAAAQFVjA7zbEAIsLhbRnXMyzhmTuwzNCiBwVOaIuvXxB77aDO+LVQ4fKmtOvNAiK3cYLh
ALb0DscN9WNJh1YRSigAk=
-----END SSH SIGNATURE-----
";

    #[test]
    fn only_a_trusted_signature_of_this_content_for_upgrades_is_accepted() {
        let check = |text: &str, content: &str, keys: &str| {
            verify(text.as_bytes(), &Sha512::digest(content), &TrustedKeys::parse(keys).unwrap())
        };

        for text in [SIGNATURE, &SIGNATURE.replace('\n', "\r\n")] {
            assert_eq!(check(text, "content", PUBLIC_KEY), Ok(()));
        }

        let message = check(SIGNATURE, "other", PUBLIC_KEY).unwrap_err().to_string();
        assert!(message.contains("for another file"), "{message}");
        let message = check(SIGNATURE, "content", &public(1)).unwrap_err().to_string();
        assert!(message.contains("not in upgrade.pub"), "{message}");
        let message = check(FOR_GIT, "content", PUBLIC_KEY).unwrap_err().to_string();
        assert!(message.contains("another namespace"), "{message}");
        let message = check(&SIGNATURE.repeat(2), "content", PUBLIC_KEY).unwrap_err().to_string();
        assert!(message.contains("there are two"), "{message}");
        assert!((0..SIGNATURE.len() - 1).all(|end| check(&SIGNATURE[..end], "content", PUBLIC_KEY).is_err()));
        assert_eq!([find(format!("image{SIGNATURE}").as_bytes()), find(b"image")], [Some(5), None]);
    }
}
