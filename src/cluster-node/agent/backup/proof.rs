//! The weekly proof: restores some files of one source as a real restore would, and compares them.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::lock::Lock;
use super::restic::Restic;
use super::{download, placement, reuse};
use base::bail;
use base::logging::reason;
use node::state::backup;
use node::{Paths, clock};
use upkeep::backup::copy::{Kind, SETTINGS, Snapshot};
use upkeep::backup::line::Line;
use upkeep::backup::listing::Entry;
use upkeep::backup::sample::{self, Sample};
use upkeep::backup::volume;

/// The number of sources that are searched for small files, before the settings serve as the sample.
const MAX_SOURCES: usize = 3;
/// A write through mmap to a dirty page changes no timestamp, so only a file that has rested this long is compared.
const REST_TIME: Duration = Duration::from_secs(10 * 60);

/// Proves the backups of `line`. Each `round` takes the next source. Returns false if there is no file to restore.
pub(super) fn prove(paths: &Paths, restic: &Restic, lock: &Lock, line: &Line, round: u32) -> base::Result<bool> {
    drop(lock.step("restoring a sample".to_owned(), 0));
    let stage = backup::directory(paths).join("sample");
    placement::remove_or_warn(&stage);
    let max_bytes = download::room(&stage).map_or(sample::MAX_BYTES, |room| sample::MAX_BYTES.min(room / 4));

    for snapshot in candidates(line, round) {
        let failed = |cause: base::Error| format!("{}: {cause}", volume::name(&snapshot.source));
        let mut sample = Sample::new(round, max_bytes);
        restic.list(snapshot, "", &mut |entry| sample.offer(entry)).map_err(|error| failed(error.into()))?;

        let files = sample.into_files();
        if !files.is_empty() {
            let result = restore_and_compare(restic, lock, snapshot, &files, &stage);
            placement::remove_or_warn(&stage);
            result.map_err(failed)?;
            return Ok(true);
        }
    }
    Ok(false)
}

/// The last backups of some sources that this node still has, and then of its settings.
fn candidates<'a>(line: &Line<'a>, round: u32) -> Vec<&'a Snapshot> {
    let mut last = line.last_copies();
    let settings = last.remove(SETTINGS);

    let mut all = Vec::from_iter(last.into_values().filter(|it| Path::new(&it.path).is_dir()));
    let first = (round as usize).checked_rem(all.len()).unwrap_or(0);
    all.rotate_left(first);
    all.into_iter().take(MAX_SOURCES).chain(settings).collect()
}

fn restore_and_compare(
    restic: &Restic,
    lock: &Lock,
    snapshot: &Snapshot,
    files: &[Entry],
    stage: &Path,
) -> base::Result<()> {
    let fetched = stage.join(Path::new(&snapshot.path).file_name().unwrap_or_default());
    let paths = Vec::from_iter(files.iter().map(|it| it.path.as_str()));
    // restic compares what it has written with the hashes of the backup.
    download::fetch_files(restic, lock, &snapshot.of_size(files.iter().map(|it| it.bytes).sum()), &paths, &fetched)?;

    for entry in files {
        let restored = fetched.join(&entry.path);
        let unreadable = |error| format!("{}: {}", entry.path, reason(&error));
        if fs::metadata(&restored).map_err(unreadable)?.size() != entry.bytes {
            bail!("{} has come back with another size", entry.path);
        }

        let original = PathBuf::from(&snapshot.path).join(&entry.path);
        let is_comparable = || snapshot.kind == Kind::Complete && is_untouched(&original, entry);
        // The second look rules out a write during the comparison.
        if is_comparable() && !are_equal(&original, &restored).map_err(unreadable)? && is_comparable() {
            bail!(
                "{} differs from its backup, although its times are the same, so its disk may be failing",
                entry.path
            );
        }
    }
    Ok(())
}

/// Whether the file at `path` is the one that was saved as `entry`, and nothing writes to it.
fn is_untouched(path: &Path, entry: &Entry) -> bool {
    let Ok(found) = path.symlink_metadata() else { return false };
    reuse::looks_like(&found, entry)
        && entry.changed.is_some_and(|time| time.is(found.ctime(), found.ctime_nsec()))
        && entry.modified.is_some_and(|it| it.time + REST_TIME < clock::unix_time())
}

fn are_equal(original: &Path, restored: &Path) -> io::Result<bool> {
    let mut original = BufReader::new(reuse::open(original)?);
    let mut restored = File::open(restored)?;
    let mut other = Vec::new();

    loop {
        let block = original.fill_buf()?;
        let length = block.len();
        other.clear();
        (&mut restored).take(length.max(1) as u64).read_to_end(&mut other)?;
        if length == 0 || block != other {
            return Ok(block == other);
        }
        original.consume(length);
    }
}
