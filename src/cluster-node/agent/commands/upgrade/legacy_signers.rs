//! Names the machines that cannot verify the signature of an upgrade file, before any machine is changed.

use std::os::unix::fs::FileExt;

use crate::commands::nodes;
use crate::upgrade::peers::failed;
use crate::upgrade::source::UpgradeFile;
use node::{Failure, Paths};
use upgrade::rollout::Plan;
use upgrade::ssh_format::{KeyId, is_ed25519};
use upgrade::ssh_signature::{self, MAX_SIGNATURE_BYTES};

/// Fails if an older machine of `plan` gets a file that a key of another kind than Ed25519 has signed.
pub(super) fn require_verifiable(paths: &Paths, files: &[UpgradeFile], plan: &Plan) -> Result<(), Failure> {
    let is_other_kind = |file: usize| files.get(file).and_then(signer).is_some_and(|key| !is_ed25519(&key));
    let mut names: Vec<String> =
        plan.others.iter().filter(|it| is_other_kind(it.file)).map(|it| it.name.clone()).collect();
    if names.is_empty() {
        return Ok(());
    }

    let verifiers = nodes::verifiers(paths)?;
    names.retain(|name| verifiers.older.contains(name) || verifiers.oldest.contains(name));
    if names.is_empty() {
        return Ok(());
    }
    Err(failed(&format!(
        "the image of {} verifies only keys of the type ed25519; sign the file with such a key (nothing was changed)",
        names.join(", ")
    )))
}

fn signer(UpgradeFile { file, .. }: &UpgradeFile) -> Option<KeyId> {
    let length = file.metadata().ok()?.len();
    let start = length.saturating_sub(MAX_SIGNATURE_BYTES);
    let mut tail = vec![0; usize::try_from(length - start).ok()?];
    file.read_exact_at(&mut tail, start).ok()?;
    ssh_signature::signer(&tail)
}
