//! Names the machines that cannot verify the signature of an upgrade file, before any machine is changed.

use std::fs::File;
use std::os::unix::fs::FileExt;

use crate::commands::nodes;
use crate::upgrade::peers::{Peers, failed};
use crate::upgrade::source::UpgradeFile;
use node::{Failure, Paths};
use upkeep::upgrade::Version;
use upkeep::upgrade::manifest::Claim;
use upkeep::upgrade::rollout::{Plan, RemoteAction, Report};
use upkeep::upgrade::ssh_format::{KeyId, is_ed25519};
use upkeep::upgrade::ssh_signature::{self, MAX_SIGNATURE_BYTES};

/// Fails if `plan` gives an older machine a file whose signing key is not Ed25519. Older machines verify no other kind.
pub(super) fn require_verifiable(paths: &Paths, files: &[UpgradeFile], plan: &Plan) -> Result<(), Failure> {
    let mut names: Vec<String> = Vec::new();
    for target in &plan.others {
        if let Some(upgrade) = files.get(target.file)
            && let Some(key) = signer(&upgrade.file)
            && !is_ed25519(&key)
        {
            names.push(target.name.clone());
        }
    }
    if names.is_empty() {
        return Ok(());
    }

    let verifiers = nodes::verifiers(paths)?;
    names.retain(|name| verifiers.older.contains(name) || verifiers.oldest.contains(name));
    if names.is_empty() {
        return Ok(());
    }
    Err(failed(format!("{} (nothing was changed)", advice(&names))))
}

/// Why a channel's file must be refused: its signing key is not Ed25519, and an older machine needs the file. `None` if
/// there is no objection.
pub(super) fn objection(peers: &Peers<'_>, file: &File, claim: &Claim) -> Option<String> {
    if is_ed25519(&signer(file)?) {
        return None;
    }

    let verifiers = nodes::verifiers(peers.paths).ok()?;
    let mut names = [verifiers.older, verifiers.oldest].concat();
    names.retain(|name| peers.ask(name, RemoteAction::Report).is_some_and(|report| needs(&report, claim)));
    if names.is_empty() { None } else { Some(advice(&names)) }
}

/// Whether the machine of `report` runs an older image of the architecture of `claim`.
fn needs(report: &Report, claim: &Claim) -> bool {
    let running = report.version.as_deref().and_then(|text| text.parse::<Version>().ok());
    report.architecture == claim.architecture && running.is_some_and(|running| running < claim.version)
}

fn advice(names: &[String]) -> String {
    format!("the image of {} verifies only keys of the type ed25519; sign the file with such a key", names.join(", "))
}

/// The key that the SSH signature at the end of a file names.
pub(super) fn signer(file: &File) -> Option<KeyId> {
    let length = file.metadata().ok()?.len();
    let start = length.saturating_sub(MAX_SIGNATURE_BYTES);
    let mut tail = vec![0; usize::try_from(length - start).ok()?];
    file.read_exact_at(&mut tail, start).ok()?;
    ssh_signature::signer(&tail)
}
