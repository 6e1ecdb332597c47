//! The public keys whose signatures an upgrade may have: those of the image, and the owner's in `upgrade.pub`.
//! A machine with neither trusts the keys of root's login.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ed25519_dalek::{Signature, VerifyingKey};

use crate::upgrade::ssh_format::{self, KeyId, is_ed25519};
use base::bail;

/// The prefix of every Ed25519 public key in DER.
pub const ED25519_DER_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// The line that withdraws the trust in the image's key. An older image takes it for a mistake, and refuses upgrades.
const ONLY: &str = "only";

/// The public keys whose signatures are accepted.
#[derive(Debug, Default)]
pub struct TrustedKeys {
    keys: Vec<KeyId>,
    /// Whether these keys replace those of the image.
    is_exclusive: bool,
}

impl TrustedKeys {
    /// Parses keys as `openssl pkey -pubout` or `ssh-keygen` writes them, one after another, comments, and the line
    /// `only`.
    ///
    /// # Errors
    /// The message names the first other line, which may be a mistyped `only`.
    pub fn parse(text: &str) -> base::Result<TrustedKeys> {
        let mut trusted = TrustedKeys::default();
        for (line, number) in text.lines().map(str::trim).zip(1..) {
            let is_frame = matches!(line, "" | "-----BEGIN PUBLIC KEY-----" | "-----END PUBLIC KEY-----");
            if line.eq_ignore_ascii_case(ONLY) {
                trusted.is_exclusive = true;
            } else if line.starts_with('-') && line.contains("PRIVATE KEY") {
                bail!("line {number} begins a private key, which must not be on a machine");
            } else if !is_frame && !line.starts_with('#') {
                let advice = base::text::advice(line, 1);
                let invalid = format!("line {number} is no public Ed25519 key in PEM, and no public SSH key{advice}");
                trusted.keys.push(key(line).ok_or(invalid)?);
            }
        }
        Ok(trusted)
    }

    /// These keys of the image, as the owner's file changes them.
    pub fn and(mut self, owner: TrustedKeys) -> TrustedKeys {
        if owner.is_exclusive {
            return owner;
        }
        self.keys.extend(owner.keys);
        self
    }

    /// These keys of the image, or else those of root's `authorized_keys`. That gives the login keys no new right,
    /// because root can write `upgrade.pub` anyway.
    pub fn or_logins(mut self, logins: &[String]) -> TrustedKeys {
        if self.keys.is_empty() {
            self.keys.extend(logins.iter().filter_map(|line| key(line)));
        }
        self
    }

    /// Fails with cause and remedy if there is no key.
    pub fn require_any(&self) -> Result<(), &'static str> {
        match (self.keys.is_empty(), self.is_exclusive) {
            (false, _) => Ok(()),
            (true, true) => {
                Err("upgrade.pub on the partition config has the line 'only' and no key; add your public key")
            }
            (true, false) => {
                Err("this image has no key for upgrades; write your public SSH key to upgrade.pub on the \
                                  partition config, and sign the file with it")
            }
        }
    }

    pub fn contains(&self, key: &KeyId) -> bool {
        self.keys.contains(key)
    }

    /// Whether one of the Ed25519 keys has signed `message`.
    pub fn have_signed(&self, message: &[u8], signature: &Signature) -> bool {
        let mut keys = self.keys.iter().filter(|key| is_ed25519(key)).flat_map(VerifyingKey::from_bytes);
        keys.any(|key| key.verify_strict(message, signature).is_ok())
    }
}

/// Parses the line of a PEM block, or that of an SSH key.
fn key(line: &str) -> Option<KeyId> {
    let key = ssh_format::key_of_line(line).or_else(|| key_of_pem_line(line))?;
    let is_valid = !is_ed25519(&key) || VerifyingKey::from_bytes(&key).is_ok();
    is_valid.then_some(key)
}

fn key_of_pem_line(line: &str) -> Option<KeyId> {
    let der = STANDARD.decode(line).ok()?;
    let key: KeyId = der.strip_prefix(&ED25519_DER_PREFIX)?.try_into().ok()?;
    is_ed25519(&key).then_some(key)
}

/// The name of a file of the partition `config` that is probably meant as `upgrade.pub`, such as Notepad's
/// `upgrade.pub.txt`. Its keys must not be ignored in silence, nor be trusted: it may be an outdated copy.
pub fn misnamed<'a>(names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let similar = ["upgrade.pub.txt", "upgrade.pub.rtf", "upgrade.pub.pub", "upgrade.txt"];
    names.into_iter().find(|name| similar.iter().any(|similar| name.eq_ignore_ascii_case(similar)))
}

#[cfg(test)]
mod tests {
    use super::{TrustedKeys, misnamed};
    use crate::sample_upgrade_file::public;
    use crate::upgrade::ssh_signature::tests::PUBLIC_KEY;

    #[test]
    fn the_owner_adds_keys_or_replaces_that_of_the_image() {
        let image = || TrustedKeys::parse(&public(1)).unwrap();
        let trusted = |owner: &str| image().and(TrustedKeys::parse(owner).unwrap());

        assert_eq!(trusted("# only\n").keys, image().keys);
        assert_eq!(trusted(&format!("{}{PUBLIC_KEY}\r\n", public(2))).keys.len(), 3);
        for only in [format!("only\n{PUBLIC_KEY}"), format!("{PUBLIC_KEY}\r\n Only ")] {
            assert_eq!(trusted(&only).keys, TrustedKeys::parse(PUBLIC_KEY).unwrap().keys);
        }

        let message = trusted("only").require_any().unwrap_err();
        assert!(message.contains("'only' and no key"), "{message:?}");
        assert!(TrustedKeys::parse("").unwrap().require_any().is_err());
        assert_eq!(image().require_any(), Ok(()));
    }

    #[test]
    fn a_wrong_line_or_name_is_not_skipped() {
        for line in ["abc", "onyl", "only:", &format!("only {PUBLIC_KEY}"), &PUBLIC_KEY[..60], "ssh-rsa AAAA"] {
            assert_eq!(
                TrustedKeys::parse(&(public(1) + line)).unwrap_err().to_string(),
                "line 4 is no public Ed25519 key in PEM, and no public SSH key"
            );
        }
        assert!(TrustedKeys::parse("-----END PUBLIC KEY-----only").is_err());
        let message = TrustedKeys::parse("-----BEGIN OPENSSH PRIVATE KEY-----").unwrap_err().to_string();
        assert!(message.contains("private key"), "{message}");

        assert_eq!(misnamed(["node.yaml", "._upgrade.pub", "upgrade.pub.old"]), None);
        assert_eq!(misnamed(["node.yaml", "Upgrade.pub.txt"]), Some("Upgrade.pub.txt"));
    }
}
