//! The signed manifest of an upgrade file. The file begins with six lines of text, of which the last is the signature
//! of the other five. The image follows: one EFI file. An owner may append [another
//! signature](crate::upgrade::ssh_signature).
//!
//! ```text
//! clusteros upgrade 1
//! product cluster-os x86_64
//! version 0.1.0-20261223.034700
//! size 27123456
//! sha256 5891b5b522d5df086d0ff0b110fbd9d21bb4fc7163af34d08286a2e846f6be03
//! signature ...
//! ```

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ed25519_dalek::Signature;
use serde::{Deserialize, Serialize};

use crate::upgrade::{Architecture, TrustedKeys, Version};
use base::bail;
use base::text::printable;

/// The first line, which also makes the signature invalid for any other purpose.
pub const FORMAT_LINE: &str = "clusteros upgrade 1";

pub const MAX_MANIFEST_BYTES: usize = 1024;

/// The signature line of a release that was built without a key has this word.
const NO_SIGNATURE: &str = "none";

/// The content of a manifest with a valid signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    pub version: Version,
    pub architecture: Architecture,
    /// The length of the EFI file.
    pub size: u64,
    /// The SHA-256 of the EFI file.
    pub sha256: [u8; 32],
    /// The length of the manifest in bytes, and so the offset of the EFI file.
    pub length: usize,
}

impl Manifest {
    /// Parses and verifies the manifest at the `start` of an upgrade file. `product` is that of this machine, such as
    /// `cluster-os x86_64`. The architecture may differ, because a coordinator verifies the files of all machines.
    ///
    /// # Errors
    /// Why the file is refused, and what to do.
    pub fn parse(start: &[u8], product: &str, trusted: &TrustedKeys) -> base::Result<Manifest> {
        Manifest::parse_with(start, product, |signed, signature| {
            let remedy = "if you trust the file, sign it with a key that this machine trusts, as 'node-agent help upgrade' shows";
            if signature == NO_SIGNATURE {
                bail!("it is not signed; {remedy}");
            }
            if let Ok(bytes) = STANDARD.decode(signature)
                && let Ok(decoded) = Signature::from_slice(&bytes)
                && trusted.have_signed(signed, &decoded)
            {
                return Ok(());
            }
            Err(format!("its signature is not of this system's key, or its manifest was changed; {remedy}").into())
        })
    }

    /// Like [`Manifest::parse`], for a caller that verifies a signature of the whole file instead.
    pub fn parse_unverified(start: &[u8], product: &str) -> base::Result<Manifest> {
        Manifest::parse_with(start, product, |_, _| Ok(()))
    }

    /// `verify` gets the signed lines, and the text of the signature.
    fn parse_with(
        start: &[u8],
        product: &str,
        verify: impl FnOnce(&[u8], &str) -> base::Result<()>,
    ) -> base::Result<Manifest> {
        let begins_with = |format: &str| start.starts_with(format.as_bytes());
        if !begins_with(FORMAT_LINE) {
            let cause = if begins_with("clusteros upgrade ") {
                "it has a later format; install a version in between first"
            } else if begins_with("MZ") {
                "it is an image without a signature; name the file clusteros.upgrade, which is made with APPLIANCE_KEY"
            } else {
                "it is no upgrade; name the .upgrade file of a release or a build"
            };
            return Err(cause.into());
        }

        let damaged = "its manifest is damaged; copy the file again";
        let mut rest = start;
        let mut value = |name| take_field(&mut rest, name).ok_or(damaged);
        value("clusteros")?;
        let for_product = value("product")?;
        let version = value("version")?;
        let size = value("size")?;
        let sum = value("sha256")?;

        let signed = start.get(..start.len() - rest.len()).unwrap_or_default();
        let signature = take_field(&mut rest, "signature").ok_or("it is not signed; build it with APPLIANCE_KEY")?;
        verify(signed, signature)?;

        let (system, architecture) = split_product(for_product);
        if system != split_product(product).0 {
            bail!("it is for {}, and this is {product}; build it for this one", printable(for_product));
        }

        Ok(Manifest {
            version: version.parse()?,
            architecture,
            size: size.parse().map_err(|_| damaged)?,
            sha256: base::text::from_hex(sum).ok_or(damaged)?,
            length: start.len() - rest.len(),
        })
    }

    /// Checks that a machine of the architecture `own` can boot the image.
    ///
    /// # Errors
    /// The message names both architectures.
    pub fn check_architecture(&self, own: &Architecture) -> base::Result<()> {
        if self.architecture == *own {
            return Ok(());
        }
        Err(format!("it is for {}, and this machine is {own}; name the file for {own}", self.architecture).into())
    }
}

/// What a manifest names, unverified: for a node that has no key to check the signature.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct Claim {
    pub architecture: Architecture,
    pub version: Version,
}

impl Claim {
    /// Parses the `start` of an upgrade file.
    pub fn parse(start: &[u8]) -> Option<Claim> {
        if !start.starts_with(FORMAT_LINE.as_bytes()) {
            return None;
        }

        let mut rest = start;
        take_field(&mut rest, "clusteros")?;
        let (_, architecture) = split_product(take_field(&mut rest, "product")?);
        Some(Claim { architecture, version: take_field(&mut rest, "version")?.parse().ok()? })
    }
}

/// Whether the manifest at the `start` of an upgrade file says that no key has signed it.
pub fn lacks_signature(mut start: &[u8]) -> bool {
    for name in ["clusteros", "product", "version", "size", "sha256"] {
        if take_field(&mut start, name).is_none() {
            return false;
        }
    }
    take_field(&mut start, "signature") == Some(NO_SIGNATURE)
}

/// Splits a product into the id of the OS and the architecture.
fn split_product(product: &str) -> (&str, Architecture) {
    let (system, architecture) = product.rsplit_once(' ').unwrap_or((product, ""));
    (system, architecture.into())
}

/// Takes the line `NAME VALUE` from the start of `rest`, and returns its value.
fn take_field<'a>(rest: &mut &'a [u8], name: &str) -> Option<&'a str> {
    let end = rest.iter().position(|byte| *byte == b'\n')?;
    let value = std::str::from_utf8(rest.get(..end)?).ok()?.strip_prefix(name)?.strip_prefix(' ')?;
    *rest = rest.get(end + 1..)?;
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::{Claim, Manifest, TrustedKeys};
    use crate::sample_upgrade_file::{public, upgrade};

    const PRODUCT: &str = "cluster-os x86_64";

    #[test]
    fn what_is_not_signed_for_this_product_is_refused() {
        let trusted = TrustedKeys::parse(&(public(1) + &public(2))).unwrap();
        let read = |bytes: &[u8]| Manifest::parse(bytes, PRODUCT, &trusted);
        let good = upgrade(2, PRODUCT, "0.1.0-2.3", b"MZ system");
        let manifest = read(&good).unwrap();
        assert_eq!(manifest.version.to_string().as_str(), "0.1.0-2.3");
        assert_eq!(manifest.size, 9);
        assert_eq!(&good[manifest.length..], b"MZ system");

        let claim = Claim { architecture: "x86_64".into(), version: manifest.version };
        assert_eq!([Claim::parse(&good), Claim::parse(b"MZ system")], [Some(claim), None]);

        let text = String::from_utf8(good.clone()).unwrap();
        let unsigned = text.split_once("signature").unwrap().0;
        for (bytes, cause) in [
            (upgrade(3, PRODUCT, "0.1.0-2.3", b""), "its signature is not of this system's key"),
            (text.replace("0.1.0-2.3", "0.1.0-2.4").into(), "its signature is not of this system's key"),
            (upgrade(1, "other x86_64", "1", b""), "it is for other x86_64, and this is cluster-os x86_64"),
            (upgrade(1, PRODUCT, "new", b""), "a version has numbers"),
            (format!("{unsigned}MZ").into(), "it is not signed"),
            (format!("{unsigned}signature none\nMZ").into(), "it is not signed"),
            (unsigned.into(), "it is not signed"),
            (text.replace("upgrade 1", "upgrade 2").into(), "it has a later format"),
            (b"MZ system".into(), "it is an image without a signature"),
            (b"hello".into(), "it is no upgrade"),
            (Vec::new(), "it is no upgrade"),
        ] {
            let error = read(&bytes).unwrap_err().to_string();
            assert!(error.starts_with(cause), "{error}, not {cause}");
        }

        // Every truncated manifest is refused.
        assert!((0..manifest.length).all(|end| read(&good[..end]).is_err()));
    }

    #[test]
    fn another_architecture_is_verified_but_not_installed() {
        let file = upgrade(1, "cluster-os aarch64", "1", b"");
        let manifest = Manifest::parse(&file, PRODUCT, &TrustedKeys::parse(&public(1)).unwrap()).unwrap();
        assert_eq!(manifest.check_architecture(&"aarch64".into()), Ok(()));
        assert_eq!(
            manifest.check_architecture(&"x86_64".into()).unwrap_err().to_string(),
            "it is for arm64, and this machine is amd64; name the file for amd64"
        );
    }
}
