//! Has the owner's SSH agent sign an upgrade file that has no signature, so that the owner need not run ssh-keygen.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use log::info;
use sha2::{Digest, Sha512};

use crate::commands::config::ssh_agent;
use crate::upgrade::source::{UpgradeFile, refused};
use base::logging::reason;
use node::machine::image::read_manifest;
use node::{Failure, Paths, files};
use upkeep::settings::shared_config::link::signers_of;
use upkeep::upgrade::manifest;
use upkeep::upgrade::ssh_format::KeyId;
use upkeep::upgrade::ssh_signature::{self, MAX_SIGNATURE_BYTES, NAMESPACE, armor, signed_data};

/// The signed copy is an unnamed temporary file, on the file system of this path.
const COPY: &str = "/var/lib/cluster-os/upgrade.part";

/// Returns a signed copy, if `upgrade` is an unsigned local file and the owner has forwarded an agent. A download is
/// never signed, because an attacker on its path could have replaced it.
pub(super) fn by_agent(paths: &Paths, upgrade: UpgradeFile) -> Result<UpgradeFile, Failure> {
    let is_unsigned = read_manifest(&upgrade.file).is_ok_and(|start| manifest::lacks_signature(&start))
        && signer(&upgrade.file).is_none();
    if !is_unsigned || upgrade.source.url().is_some() || !ssh_agent::is_forwarded() {
        return Ok(upgrade);
    }

    let name = &upgrade.source.name;
    let unwritable = |error: io::Error| refused(name, format!("unable to sign a copy in /var: {}", reason(&error)));
    let UnsignedCopy { file: copy, length, sha512 } = copy_and_hash(paths, &upgrade.file).map_err(unwritable)?;

    let node_yaml = node::state::config_store::read(paths).ok().flatten().unwrap_or_default();
    let logins = signers_of(&node_yaml);
    let (key, signature) = ssh_agent::sign_to_blobs(&logins, &signed_data(NAMESPACE, &sha512))
        .map_err(|cause| refused(name, format!("it is not signed, and {cause}; run 'ssh-add' on your computer")))?;
    copy.write_all_at(armor(&key, &signature).as_bytes(), length).map_err(unwritable)?;

    info!("your SSH agent has signed {name}");
    Ok(UpgradeFile { file: copy, ..upgrade })
}

/// A copy of an upgrade file, to which the signature is appended.
struct UnsignedCopy {
    file: File,
    length: u64,
    sha512: Vec<u8>,
}

fn copy_and_hash(paths: &Paths, mut from: &File) -> io::Result<UnsignedCopy> {
    let mut copy = files::create_unnamed(&paths.resolve(Path::new(COPY)))?;
    let mut digest = Sha512::new();
    let mut buffer = vec![0; 1 << 16];
    let mut length = 0;

    loop {
        let count = from.read(&mut buffer)?;
        if count == 0 {
            break;
        }
        let chunk = &buffer[..count];
        digest.update(chunk);
        copy.write_all(chunk)?;
        length += count as u64;
    }
    Ok(UnsignedCopy { file: copy, length, sha512: digest.finalize().to_vec() })
}

/// The key that the SSH signature at the end of a file names.
fn signer(file: &File) -> Option<KeyId> {
    let length = file.metadata().ok()?.len();
    let start = length.saturating_sub(MAX_SIGNATURE_BYTES);
    let mut tail = vec![0; usize::try_from(length - start).ok()?];
    file.read_exact_at(&mut tail, start).ok()?;
    ssh_signature::signer(&tail)
}
