//! Fetches a snapshot into a stage, if there is room for it.

use std::fs;
use std::path::Path;

use nix::sys::statvfs::statvfs;

use super::lock::Lock;
use super::restic::{Error, Restic};
use super::tree::Tree;
use super::{mount_table, placement};
use base::bail;
use base::logging::reason;
use base::render::size;
use node::files;
use upkeep::backup::copy::{Kind, Snapshot};
use upkeep::backup::volume;

/// restic gives up at once when a connection of SFTP breaks. It then goes on with what it has.
const MAX_ATTEMPTS: u32 = 3;

/// Why a snapshot is not in its stage.
pub(super) enum Failure {
    /// The repository cannot be used. The stage is kept, so that the next attempt goes on.
    Repository(base::Error),
    /// The disk is not fit for it, and nothing was fetched.
    Disk(base::Error),
    /// The backup is damaged, or has turned out too large.
    Backup(base::Error),
}

impl From<Failure> for base::Error {
    fn from(failure: Failure) -> base::Error {
        let (Failure::Repository(cause) | Failure::Disk(cause) | Failure::Backup(cause)) = failure;
        cause
    }
}

/// Returns the space that `snapshot` needs at `place`. Fails if that is lacking once `promised` bytes are taken too.
pub(super) fn require_space(restic: &Restic, snapshot: &Snapshot, place: &Path, promised: u64) -> base::Result<u64> {
    let Ok(stats) = statvfs(mount_table::nearest(place)) else { return Ok(0) };
    let available = stats.blocks_available().saturating_mul(stats.fragment_size());
    let free = available.saturating_add(Tree::of(place).disk_bytes).saturating_sub(promised);

    // The size of a snapshot without a record includes the holes of sparse files.
    let needed = match snapshot.disk_bytes {
        Some(bytes) => bytes,
        None if snapshot.bytes > free => restic.distinct_bytes(snapshot).unwrap_or(0),
        None => snapshot.bytes,
    };
    if needed > free {
        bail!("it needs {}, and its disk has {} free", size::format(needed), size::format(free));
    }
    Ok(needed)
}

/// `snapshot` with the kind that its `fetched` files show. `restic repair` cuts damaged files short, and keeps the tags.
pub(super) fn judged(snapshot: &Snapshot, fetched: &Path) -> Snapshot {
    let is_cut = Tree::of(fetched.parent().unwrap_or(fetched)).contents.bytes < snapshot.bytes;
    Snapshot { kind: if is_cut { Kind::Partial } else { snapshot.kind }, ..snapshot.clone() }
}

/// Whether less than a tenth of the disk at `place` is free. kubelet evicts pods below a twentieth.
pub(super) fn is_nearly_full(place: &Path) -> bool {
    statvfs(place).is_ok_and(|stats| stats.blocks_available() < stats.blocks() / 10)
}

/// Makes `fetched` a durable copy of `snapshot`, and the only entry of the directory above it.
pub(super) fn fetch(restic: &Restic, lock: &Lock, snapshot: &Snapshot, fetched: &Path) -> Result<(), Failure> {
    let stage = fetched.parent().unwrap_or(fetched);
    let result = fill(restic, lock, snapshot, stage, fetched);

    if matches!(result, Err(Failure::Disk(_) | Failure::Backup(_))) {
        drop(fs::remove_dir_all(stage));
    }
    result
}

fn fill(restic: &Restic, lock: &Lock, snapshot: &Snapshot, stage: &Path, fetched: &Path) -> Result<(), Failure> {
    let unwritable = |error| Failure::Disk(format!("{}: {}", stage.display(), reason(&error)).into());
    for other in files::entries(stage).map(|entry| entry.path()).filter(|path| path != fetched) {
        drop(fs::remove_dir_all(other));
    }
    require_space(restic, snapshot, fetched, 0).map_err(Failure::Disk)?;
    placement::create_stage(stage).map_err(unwritable)?;

    let mut progress = lock.step(format!("restoring {}", volume::name(&snapshot.path)), snapshot.bytes);
    let mut attempts = 1;
    while let Err(error) = restic.restore(snapshot, stage, &mut progress) {
        if error == Error::FullDisk {
            return Err(Failure::Backup("its disk has no room for it".into()));
        }
        restic.probe().map_err(|error| Failure::Repository(error.into()))?;
        if attempts == MAX_ATTEMPTS {
            return Err(Failure::Backup(format!("its backup cannot be read: {error}").into()));
        }
        attempts += 1;
    }
    placement::sync(stage).map_err(unwritable)
}
