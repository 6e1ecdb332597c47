//! Downloads a snapshot into a staging directory (a stage), if there is room for it. A partial download stays for the
//! next attempt, unless it has filled the disk. The next download of the same files takes it over, from any snapshot.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::{info, warn};
use nix::sys::statvfs::statvfs;

use super::lock::Lock;
use super::restic::{Error, Files, Restic, Restored};
use super::reuse::{Listing, SparseCopies};
use super::tree::Tree;
use super::{memory, mount_table, placement, sparse};
use base::bail;
use base::logging::reason;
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
pub(super) fn room(place: &Path) -> Option<u64> {
    let stats = statvfs(mount_table::nearest(place)).ok()?;
    let available = stats.blocks_available().saturating_mul(stats.fragment_size());
    Some(available.saturating_add(Tree::of(place).disk_bytes))
}

/// The part of a message that lists what other restores have left beside `fetched`; empty if there is nothing.
fn leftovers_text(fetched: &Path) -> String {
    let all = Vec::from_iter(placement::remains_around(fetched).iter().map(|path| path.display().to_string()));
    if all.is_empty() { String::new() } else { format!(" (earlier restores have left {})", listed(all.iter())) }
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

/// The download of a source, or of a path in it, for a target that may have most of the files already.
pub(super) struct Download<'a> {
    pub snapshot: &'a Snapshot,
    /// The path within the source; empty for all of it.
    pub inner: &'a str,
    /// The directory in a stage that stands for the source.
    pub fetched: &'a Path,
    pub target: &'a Path,
}

impl Download<'_> {
    /// Like [`fetch`], but downloads only what the node lacks. `listing` has the entries of a path within the source.
    pub(super) fn perform(
        &self,
        restic: &Restic,
        lock: &Lock,
        listing: Option<Listing>,
    ) -> Result<Option<String>, Failure> {
        let Download { inner, fetched, target, .. } = *self;
        memory::yield_to_pods();
        let leftovers = placement::leftovers(fetched);
        let has_files = placement::has_any_file(target).unwrap_or(true);

        let snapshot = listing.as_ref().map_or_else(|| self.snapshot.clone(), |it| self.snapshot.of_size(it.bytes));
        let listing = match listing {
            None if has_files || !leftovers.is_empty() => {
                Some(Listing::of(restic, &snapshot, inner).map_err(|error| Failure::Repository(error.into()))?)
            }
            listing => listing,
        };

        // The listing is dropped before restic needs the memory.
        let mut sparse = SparseCopies::default();
        if let Some(listing) = listing {
            drop(lock.step("collecting the files that are here already".to_owned(), 0));
            // Without the whole listing, files that the snapshot has would be removed from the leftover.
            if listing.is_whole {
                self.take_over(&listing, leftovers)?;
            }
            prepare(restic, &snapshot, fetched)?;
            if let Ok(copies) = listing.copy_present(target, fetched, Path::new(inner)) {
                sparse = copies;
            } else {
                // The present files may take more room than the saved ones, whose holes they have filled.
                placement::clear_stage_or_warn(fetched);
                prepare(restic, &snapshot, fetched)?;
            }
        } else {
            prepare(restic, &snapshot, fetched)?;
        }

        let paths: &[&str] = if inner.is_empty() { &[] } else { &[inner] };
        let refusal = complete(restic, lock, &snapshot, paths, fetched, &sparse)?;
        self.remove_leftovers();
        Ok(refusal)
    }

    /// Continues with the largest of the `leftovers`, unless this snapshot has a stage already, and removes the others.
    fn take_over(&self, listing: &Listing, leftovers: Vec<PathBuf>) -> Result<(), Failure> {
        if !self.fetched.exists()
            && let Some(largest) = leftovers.iter().max_by_key(|path| Tree::of(path).disk_bytes)
        {
            let taken = listing.take_over(largest, self.fetched, Path::new(self.inner));
            taken.map_err(|error| unwritable(largest, &error))?;
        }
        for leftover in leftovers {
            placement::remove_leftover(&leftover);
        }
        Ok(())
    }

    fn remove_leftovers(&self) {
        for leftover in placement::leftovers(self.fetched) {
            placement::remove_leftover(&leftover);
        }
    }

    /// Moves what was fetched of a damaged backup out of its stage, and returns the message for the owner.
    pub(super) fn salvage(&self, missing: &Files) -> String {
        let Download { inner, fetched, target, .. } = *self;
        let damage = damage_text(missing);
        if !placement::has_any_file(fetched).unwrap_or(true) {
            placement::clear_stage_or_warn(fetched);
            return format!("{damage}; {REPAIR}");
        }

        self.remove_leftovers();
        let leftovers = leftovers_text(fetched);
        let directory = placement::keep_incomplete(fetched).unwrap_or_else(|_| fetched.to_owned());
        let mut message = if missing.names.is_empty() {
            format!("{damage}, and unchecked parts of it are in {}", directory.display())
        } else {
            format!("{damage}, and the other files are in {}, maybe with damaged copies of those", directory.display())
        };

        if missing.names.len() > MAX_NAMES {
            let list = format!("{}{}", directory.display(), placement::MISSING);
            let lines: String = missing.names.iter().map(|name| format!("{name}\n")).collect();
            if fs::write(&list, lines).is_ok() {
                message += &format!(" ({list} names all that are missing or damaged)");
            }
        }
        if is_nearly_full(&directory) {
            message += ", whose disk is nearly full now";
        }

        let remedy = if inner.is_empty() {
            format!("if they will do, move away what is in {}, and put them there", target.display())
        } else {
            "take what you need".to_owned()
        };
        format!("{message}{leftovers}; {remedy}, since the next restore of it takes them over; {REPAIR}")
    }
}

/// Downloads `snapshot` to `fetched`, and syncs it to the disk. The parent of `fetched` is the stage, which must
/// contain nothing but an earlier attempt. Returns a warning if the disk has refused some file attributes.
pub(super) fn fetch(
    restic: &Restic,
    lock: &Lock,
    snapshot: &Snapshot,
    fetched: &Path,
) -> Result<Option<String>, Failure> {
    fetch_files(restic, lock, snapshot, &[], fetched)
}

/// Like [`fetch`], for these `paths` within the source. Without any, it downloads all.
pub(super) fn fetch_files(
    restic: &Restic,
    lock: &Lock,
    snapshot: &Snapshot,
    paths: &[&str],
    fetched: &Path,
) -> Result<Option<String>, Failure> {
    memory::yield_to_pods();
    prepare(restic, snapshot, fetched)?;
    complete(restic, lock, snapshot, paths, fetched, &SparseCopies::default())
}

fn unwritable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::Disk(format!("{}: {}", path.display(), reason(error)).into())
}

/// Creates the stage, if its disk has room.
fn prepare(restic: &Restic, snapshot: &Snapshot, fetched: &Path) -> Result<(), Failure> {
    let stage = fetched.parent().unwrap_or(fetched);
    require_space(restic, snapshot, fetched, 0).map_err(Failure::Disk)?;
    placement::create_stage(stage).map_err(|error| unwritable(stage, &error))
}

/// Downloads what the stage lacks.
fn complete(
    restic: &Restic,
    lock: &Lock,
    snapshot: &Snapshot,
    paths: &[&str],
    fetched: &Path,
    sparse: &SparseCopies,
) -> Result<Option<String>, Failure> {
    let stage = fetched.parent().unwrap_or(fetched);
    let result = restore_with_retries(restic, lock, snapshot, paths, stage, &sparse.unchanged);
    if matches!(result, Err(Failure::TooLarge)) {
        placement::clear_stage_or_warn(fetched);
    }
    let refused = result?;

    for file in &sparse.changed {
        if let Err(error) = sparse::dig_holes(file) {
            warn!("unable to free the holes of a file: {}; it takes more room than before", reason(&error));
        }
    }
    placement::sync(stage).map_err(|error| unwritable(stage, &error))?;

    if refused.names.is_empty() {
        return Ok(None);
    }
    Ok(Some(format!("its disk has refused attributes of {} ({})", listed(refused.names.iter()), refused.cause)))
}

/// Restores `snapshot` into `stage`, and retries while that makes progress. Returns the files that lack an attribute.
/// The `unchanged` sparse files of the stage need no download.
fn restore_with_retries(
    restic: &Restic,
    lock: &Lock,
    snapshot: &Snapshot,
    paths: &[&str],
    stage: &Path,
    unchanged: &[PathBuf],
) -> Result<Files, Failure> {
    let mut progress = lock.step(format!("restoring {}", volume::name(&snapshot.path)), snapshot.bytes);
    let mut most_bytes = 0;
    let mut idle_attempts = 0;
    let mut was_damaged = false;

    loop {
        // restic would allocate the holes of a file that it resumes, and fill the disk.
        if snapshot.bytes > room(stage).unwrap_or(u64::MAX) {
            sparse::remove_below(stage, unchanged);
        }
        let Restored { result, done_bytes, is_damaged, disconnection, mut missing, refused } =
            restic.restore(snapshot, paths, stage, &mut progress);
        let error = match result {
            Ok(()) => return Ok(refused),
            Err(Error::FullDisk) => return Err(Failure::TooLarge),
            Err(error @ Error::Killed) => return Err(Failure::Repository(error.into())),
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
