//! The signature of `ssh-keygen -Y sign`, which an owner appends to an upgrade file that another key has signed, or
//! none. Windows, macOS and Linux all have that program. PROTOCOL.sshsig of OpenSSH describes the format.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ed25519_dalek::{Signature, VerifyingKey};

use crate::TrustedKeys;
use crate::ssh_format::{field, take, typed};

/// The end of a file in which a signature is searched. That of a large RSA key fits, so that it gets its message.
pub const MAX_SIGNATURE_BYTES: u64 = 8192;

/// The namespace makes a signature for another purpose, such as that of a commit, invalid here.
const NAMESPACE: &str = "clusteros-upgrade";
const HASH: &str = "sha512";
const MAGIC: &[u8] = b"SSHSIG";
const VERSION: [u8; 4] = 1_u32.to_be_bytes();
const BEGIN: &str = "-----BEGIN SSH SIGNATURE-----";
const END: &str = "-----END SSH SIGNATURE-----";

/// An Ed25519 signature, and the key that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SshSignature {
    /// The public key.
    pub key: [u8; 32],
    /// The signature of [`signed_data`].
    pub signature: [u8; 64],
}

impl SshSignature {
    /// Parses what `ssh-keygen -Y sign -n NAMESPACE` writes. It does not verify it.
    ///
    /// # Errors
    /// The cause, about the file that has the signature.
    pub fn parse(text: &[u8], namespace: &str) -> Result<SshSignature, &'static str> {
        let blob = decode(text).ok_or("its SSH signature is damaged, or there are two")?;
        let mut rest = blob.strip_prefix(MAGIC).and_then(|rest| rest.strip_prefix(&VERSION)).unwrap_or_default();
        let [Some(key), Some(named), Some(_reserved), Some(hash), Some(signature)] = [(); 5].map(|()| take(&mut rest))
        else {
            return Err("its SSH signature is damaged");
        };
        if named != namespace.as_bytes() || hash != HASH.as_bytes() {
            return Err("its SSH signature has another namespace or hash");
        }
        SshSignature::of_blobs(key, signature).ok_or("its SSH signature is not of a key of the type ed25519")
    }

    /// Parses a key and a signature in SSH's wire format; `None` unless both are of Ed25519.
    pub fn of_blobs(key: &[u8], signature: &[u8]) -> Option<SshSignature> {
        Some(SshSignature { key: typed(key)?.try_into().ok()?, signature: typed(signature)?.try_into().ok()? })
    }

    /// Whether its key has signed the content that has this SHA-512.
    pub fn is_valid(&self, namespace: &str, sha512: &[u8]) -> bool {
        let (signed, signature) = (signed_data(namespace, sha512), Signature::from_bytes(&self.signature));
        VerifyingKey::from_bytes(&self.key).is_ok_and(|key| key.verify_strict(&signed, &signature).is_ok())
    }
}

/// The bytes that the key signs for the content that has this SHA-512.
pub fn signed_data(namespace: &str, sha512: &[u8]) -> Vec<u8> {
    [MAGIC.to_vec(), [namespace.as_bytes(), b"", HASH.as_bytes(), sha512].map(field).concat()].concat()
}

/// The offset of the signature in the `tail` of a file.
pub fn find(tail: &[u8]) -> Option<usize> {
    tail.windows(BEGIN.len()).position(|window| window == BEGIN.as_bytes())
}

/// Verifies the text of a signature over the content that has this SHA-512.
///
/// # Errors
/// Why it is refused, and what to do.
pub fn verify(text: &[u8], sha512: &[u8], trusted: &TrustedKeys) -> Result<(), String> {
    let refused = |cause: &str| {
        format!(
            "{cause}; append to the original file what 'ssh-keygen -Y sign -n {NAMESPACE} -f KEY FILE' writes, or put \
             that beside it in a channel"
        )
    };
    let signature = Signature::from_bytes(&SshSignature::parse(text, NAMESPACE).map_err(refused)?.signature);
    let signed = signed_data(NAMESPACE, sha512);
    if trusted.have_signed(&signed, &signature) {
        return Ok(());
    }
    Err(refused(
        "its SSH signature is for another file, or its key is not in upgrade.pub on the partition config \
         (on a machine without that file and without a built-in key, it must be a key that may log in)",
    ))
}

fn decode(text: &[u8]) -> Option<Vec<u8>> {
    let body = std::str::from_utf8(text).ok()?.trim_end().strip_prefix(BEGIN)?.strip_suffix(END)?;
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
        assert!(check(SIGNATURE, "other", PUBLIC_KEY).unwrap_err().contains("for another file"));
        assert!(check(SIGNATURE, "content", &public(1)).unwrap_err().contains("not in upgrade.pub"));
        assert!(check(FOR_GIT, "content", PUBLIC_KEY).unwrap_err().contains("another namespace"));
        assert!(check(&SIGNATURE.repeat(2), "content", PUBLIC_KEY).unwrap_err().contains("there are two"));
        assert!((0..SIGNATURE.len() - 1).all(|end| check(&SIGNATURE[..end], "content", PUBLIC_KEY).is_err()));
        assert_eq!([find(format!("image{SIGNATURE}").as_bytes()), find(b"image")], [Some(5), None]);
    }
}
