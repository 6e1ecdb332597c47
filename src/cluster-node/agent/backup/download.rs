//! Downloads a snapshot into a staging directory (a stage), if there is room for it. A partial download stays for the
//! next attempt, unless it has filled the disk.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::info;
use nix::sys::statvfs::statvfs;

use super::lock::Lock;
use super::restic::{Error, Files, Restic, Restored};
use super::tree::{BLOCK_BYTES, Tree};
use super::{mount_table, placement};
use base::bail;
use base::logging::reason;
use node::files;
use render::size;
use upkeep::backup::copy::Snapshot;
use upkeep::backup::state::REPAIR;
use upkeep::backup::volume;

/// restic gives up at once when a connection of SFTP breaks. A download ends after this many attempts in a row that have
/// brought nothing new.
const MAX_IDLE_ATTEMPTS: u32 = 3;
/// How long a download waits for a broken connection to return, and how often it retries.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(90);
const RECONNECT_INTERVAL: Duration = Duration::from_secs(3);
/// A file counts as sparse if its holes add up to more than this.
const MAX_HOLE_BYTES: u64 = 16 << 20;
/// The maximum number of files that a message names.
const MAX_NAMES: usize = 10;

/// Why a snapshot is not whole in its stage.
pub(super) enum Failure {
    /// The repository cannot be used. The next attempt goes on with the stage.
    Repository(base::Error),
    /// The disk is unwritable, or has too little space.
    Disk(base::Error),
    /// The download has filled the disk, so its stage is removed.
    TooLarge,
    /// The backup is damaged. The stage has what restic could fetch.
    Damaged(Files),
}

impl From<Failure> for base::Error {
    fn from(failure: Failure) -> base::Error {
        match failure {
            Failure::Repository(cause) | Failure::Disk(cause) => cause,
            Failure::TooLarge => "its disk has no room for it".into(),
            Failure::Damaged(missing) => damage_text(&missing).into(),
        }
    }
}

/// Returns the space that `snapshot` needs at `place`. Fails if less is free, after deducting the `promised` bytes that
/// other snapshots will take.
pub(super) fn require_space(restic: &Restic, snapshot: &Snapshot, place: &Path, promised: u64) -> base::Result<u64> {
    let Some(room) = room(place) else { return Ok(0) };
    let free = room.saturating_sub(promised);

    // Without a recorded disk usage only the apparent size is known, which includes the holes of sparse files. If that
    // size does not fit, the size of the distinct contents decides.
    let needed = match snapshot.disk_bytes {
        Some(bytes) => bytes,
        None if snapshot.bytes > free => restic.distinct_bytes(snapshot).unwrap_or(0),
        None => snapshot.bytes,
    };
    if needed <= free {
        return Ok(needed);
    }

    bail!("it needs {}, and its disk has {} free{}", size::format(needed), size::format(free), leftovers_text(place));
}

/// The free space on the disk of `place`, plus the space that `place` takes already.
fn room(place: &Path) -> Option<u64> {
    let stats = statvfs(mount_table::nearest(place)).ok()?;
    let available = stats.blocks_available().saturating_mul(stats.fragment_size());
    Some(available.saturating_add(Tree::of(place).disk_bytes))
}

/// The part of a message that lists what other restores have left beside `fetched`; empty if there is nothing.
fn leftovers_text(fetched: &Path) -> String {
    let all = Vec::from_iter(placement::remains_around(fetched).iter().map(|path| path.display().to_string()));
    if all.is_empty() { String::new() } else { format!(" (earlier restores have left {})", listed(all.iter())) }
}

/// Removes the partly restored sparse files. When restic resumes such a file, it allocates the holes, which can fill
/// the disk.
fn remove_sparse_files(directory: &Path) {
    for entry in files::entries(directory) {
        match entry.metadata() {
            Ok(found) if found.is_dir() => remove_sparse_files(&entry.path()),
            Ok(found) if found.size().saturating_sub(found.blocks() * BLOCK_BYTES) > MAX_HOLE_BYTES => {
                // If the file stays and fills the disk, the download fails with that cause.
                drop(fs::remove_file(entry.path()));
            }
            _ => {}
        }
    }
}

/// Whether the `fetched` files are shorter than `snapshot` says, because `restic repair` has truncated them.
pub(super) fn is_cut(snapshot: &Snapshot, fetched: &Path) -> bool {
    let stage = fetched.parent().unwrap_or(fetched);
    Tree::of(stage).contents.bytes < snapshot.bytes
}

/// Whether less than a tenth of the disk at `place` is free. kubelet evicts pods below a twentieth.
pub(super) fn is_nearly_full(place: &Path) -> bool {
    statvfs(place).is_ok_and(|stats| stats.blocks_available() < stats.blocks() / 10)
}

/// Downloads `snapshot` to `fetched`, and syncs it to the disk. The parent of `fetched` is the stage, which must
/// contain nothing but an earlier attempt. Returns a warning if the disk has refused some file attributes.
pub(super) fn fetch(
    restic: &Restic,
    lock: &Lock,
    snapshot: &Snapshot,
    fetched: &Path,
) -> Result<Option<String>, Failure> {
    let stage = fetched.parent().unwrap_or(fetched);
    let unwritable = |error| Failure::Disk(format!("{}: {}", stage.display(), reason(&error)).into());
    require_space(restic, snapshot, fetched, 0).map_err(Failure::Disk)?;
    placement::create_stage(stage).map_err(unwritable)?;

    let result = restore_with_retries(restic, lock, snapshot, stage);
    if matches!(result, Err(Failure::TooLarge)) {
        placement::clear_stage_or_warn(fetched);
    }
    let refused = result?;
    placement::sync(stage).map_err(unwritable)?;

    if refused.names.is_empty() {
        return Ok(None);
    }
    Ok(Some(format!("its disk has refused attributes of {} ({})", listed(refused.names.iter()), refused.cause)))
}

/// Restores `snapshot` into `stage`, and retries while that makes progress. Returns the files that lack an attribute.
fn restore_with_retries(restic: &Restic, lock: &Lock, snapshot: &Snapshot, stage: &Path) -> Result<Files, Failure> {
    let mut progress = lock.step(format!("restoring {}", volume::name(&snapshot.path)), snapshot.bytes);
    let mut most_bytes = 0;
    let mut idle_attempts = 0;
    let mut was_damaged = false;

    loop {
        if snapshot.bytes > room(stage).unwrap_or(u64::MAX) {
            remove_sparse_files(stage);
        }
        let Restored { result, done_bytes, is_damaged, disconnection, mut missing, refused } =
            restic.restore(snapshot, stage, &mut progress);
        let error = match result {
            Ok(()) => return Ok(refused),
            Err(Error::FullDisk) => return Err(Failure::TooLarge),
            Err(error) => error,
        };

        let has_advanced = done_bytes > most_bytes;
        most_bytes = most_bytes.max(done_bytes);
        idle_attempts = if has_advanced { 0 } else { idle_attempts + 1 };

        let timeout = if has_advanced { RECONNECT_TIMEOUT } else { Duration::ZERO };
        reconnect(restic, timeout).map_err(|error| Failure::Repository(error.into()))?;

        let is_damage_confirmed = is_damaged && was_damaged && !has_advanced;
        was_damaged = is_damaged;
        if !is_damage_confirmed && idle_attempts < MAX_IDLE_ATTEMPTS {
            info!("the download has stopped at {}; trying again", size::format(most_bytes));
            continue;
        }

        let error = match disconnection {
            Some(cause) => Error::Absent(cause),
            None => error,
        };
        if !matches!(error, Error::Failed(_)) {
            return Err(Failure::Repository(error.into()));
        }
        if missing.names.is_empty() {
            missing.cause = error.to_string();
        }
        return Err(Failure::Damaged(missing));
    }
}

fn reconnect(restic: &Restic, timeout: Duration) -> Result<(), Error> {
    let deadline = Instant::now() + timeout;
    loop {
        match restic.probe() {
            Err(_) if Instant::now() < deadline => sleep(RECONNECT_INTERVAL),
            result => return result,
        }
    }
}

/// Moves what was `fetched` of a damaged backup out of its stage, and returns the message for the owner.
pub(super) fn salvage(missing: &Files, fetched: &Path, target: &Path) -> String {
    let damage = damage_text(missing);
    if !placement::has_any_file(fetched).unwrap_or(true) {
        placement::clear_stage_or_warn(fetched);
        return format!("{damage}; {REPAIR}");
    }

    let leftovers = leftovers_text(fetched);
    let directory = placement::keep_incomplete(fetched, target).unwrap_or_else(|_| fetched.to_owned());
    let mut message = if missing.names.is_empty() {
        format!("{damage}, and unchecked parts of it are in {}", directory.display())
    } else {
        format!("{damage}, and the other files are in {}, maybe with damaged copies of those", directory.display())
    };

    if missing.names.len() > MAX_NAMES {
        let list = format!("{}.missing", directory.display());
        let lines: String = missing.names.iter().map(|name| format!("{name}\n")).collect();
        if fs::write(&list, lines).is_ok() {
            message += &format!(" ({list} names all that are missing or damaged)");
        }
    }
    if is_nearly_full(&directory) {
        message += ", whose disk is nearly full now";
    }

    format!(
        "{message}{leftovers}; if they will do, move away what is in {}, and put them there; {REPAIR}",
        target.display()
    )
}

/// The part of a message that says which files the backup cannot provide, and why.
fn damage_text(missing: &Files) -> String {
    // A semicolon would end the text of a finding.
    let cause = missing.cause.replace("; ", ", ");
    if missing.names.is_empty() {
        format!("its backup cannot be read ({cause})")
    } else {
        format!("its backup cannot bring {} ({cause})", listed(missing.names.iter()))
    }
}

fn listed<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let rest = names.len().saturating_sub(MAX_NAMES);
    let first = Vec::from_iter(names.take(MAX_NAMES).map(String::as_str)).join(", ");
    if rest == 0 { first } else { format!("{first} and {rest} more") }
}
