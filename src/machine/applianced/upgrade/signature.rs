//! Reads the keys that this machine trusts, and the SSH signature at the end of an upgrade file.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::settings;
use base::logging::reason;
use node::state::config_file;
use node::{Paths, files};
use upkeep::upgrade::TrustedKeys;
use upkeep::upgrade::ssh_signature::{self, MAX_SIGNATURE_BYTES};

/// The keys of the image and of the owner. Fails if the owner's keys cannot be read, because the owner's file may
/// exclude the image's keys.
pub(super) fn trusted_keys(paths: &Paths) -> base::Result<TrustedKeys> {
    let path = paths.resolve(Path::new("/etc/cluster-os/upgrade.pub"));
    let image = files::read(&path)
        .map_err(|error| reason(&error).into())
        .and_then(|text| TrustedKeys::parse(text.as_deref().map_or("", String::as_str)))
        .map_err(|cause| format!("{}: {cause}; build the image again", path.display()))?;

    let trusted = match settings::upgrade_keys(paths)? {
        Some(text) => {
            let owners_keys = TrustedKeys::parse(&text)
                .map_err(|cause| format!("upgrade.pub on the partition config: {cause}; {}", settings::EDIT_ADVICE))?;
            image.and(owners_keys)
        }
        None => image.or_logins(&config_file::read_or_warn(paths).unwrap_or_default().login.keys),
    };
    trusted.require_any()?;
    Ok(trusted)
}

/// Returns the length of a file without its SSH signature, and that signature if it has one.
pub(super) fn appended(file: &File) -> io::Result<(u64, Option<Vec<u8>>)> {
    let length = file.metadata()?.len();
    let start = length.saturating_sub(MAX_SIGNATURE_BYTES);
    let mut tail = vec![0; (length - start) as usize];
    file.read_exact_at(&mut tail, start)?;

    let Some(at) = ssh_signature::find(&tail) else { return Ok((length, None)) };
    Ok((start + at as u64, Some(tail.split_off(at))))
}
