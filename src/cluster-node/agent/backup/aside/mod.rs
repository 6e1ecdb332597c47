//! Shows directories as they were at one instant, without a snapshot of their disk.
//!
//! The entries that have changed lately are copied aside, for the last time while the writers are paused. Bind mounts
//! then join the copies and the quiet entries into one tree. If a quiet entry changes before restic has ended, the
//! attempt is void, and the next one copies that entry too.

mod entry;
mod stage;

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use super::pause::{self, MAX_PAUSE};
use super::sources::Source;
use super::tree::{BLOCK_BYTES, Tree};
use super::{users, view};
use base::UnixTime;
use node::clock;
use stage::Stage;
pub(super) use stage::clear;

/// An entry is copied if it has changed within one of these times: the longest whose entries fit the two limits below.
const HORIZONS: [Duration; 2] = [Duration::from_secs(10 * 60), Duration::from_secs(60)];
/// What has changed within this time is always copied.
const MIN_HORIZON: Duration = Duration::from_secs(3);
const MAX_SPARE_BYTES: u64 = 1 << 30;
const MAX_SPARE_ENTRIES: u64 = 20_000;

/// The limit of the first copy, which reads from the disk what the later ones find in the cache.
const FIRST_COPY_TIMEOUT: Duration = MAX_PAUSE.saturating_mul(12);

/// The copies of one instant. Dropping them removes them from the disk.
pub(super) struct Aside {
    stages: Vec<Stage>,
    /// Each entry that has changed since this time is a copy.
    pub since: UnixTime,
    /// Each change after the instant has a later timestamp than this.
    pub began: UnixTime,
}

impl Aside {
    /// Copies the changing entries of `sources`. `void_since` is when an earlier attempt began, if there was one.
    /// Returns `None` if a process that was not paused has written meanwhile.
    pub(super) fn take(
        sources: &[&Source],
        void_since: Option<UnixTime>,
        max_pause: Duration,
    ) -> io::Result<Option<Aside>> {
        Aside::copy(sources, void_since, max_pause).map_err(|error| pause::explained(error, max_pause))
    }

    fn copy(sources: &[&Source], void_since: Option<UnixTime>, max_pause: Duration) -> io::Result<Option<Aside>> {
        // No app pauses for copies that cannot be mounted.
        view::private(|| Ok(()))?;

        let began = clock::unix_time() - MIN_HORIZON;
        let directories = &Vec::from_iter(sources.iter().map(|source| source.path.as_path()));
        let mut stages = sources.iter().map(|source| Stage::create(source)).collect::<io::Result<Vec<_>>>()?;
        // The mounts of a source would hide the stage of one that lies within it.
        stages.sort_by(|one, other| other.source.cmp(&one.source));
        let room = stages.iter().map(Stage::room).min().unwrap_or(0);
        let mut aside = Aside { stages, since: threshold(sources, room, void_since).min(began), began };

        // A rehearsal does the work of the pause while the app runs. The first also has to catch up with all that has
        // changed during the first copy, so it gets a second chance. It must be faster than the pause has to be.
        let timeout = max_pause * 4 / 5;
        aside.rehearse(directories, FIRST_COPY_TIMEOUT)?;
        if aside.rehearse(directories, timeout).is_err() {
            aside.rehearse(directories, timeout)?;
        }

        let is_of_one_instant = pause::during(directories, max_pause, |pause| {
            let mapped = users::mapped_inodes(&pause.processes);
            aside.stages.iter_mut().for_each(|stage| stage.list(aside.since, &mapped));
            if Instant::now() + aside.stages.iter().map(Stage::expected_time).sum::<Duration>() > pause.deadline {
                return Err(pause::too_long());
            }

            aside.stages.iter_mut().try_for_each(|stage| stage.copy(pause.deadline))?;
            Ok(aside.stages.iter().all(Stage::is_current))
        })?;
        Ok(is_of_one_instant.then_some(aside))
    }

    fn rehearse(&mut self, directories: &[&Path], timeout: Duration) -> io::Result<()> {
        let deadline = Instant::now() + timeout;
        let mapped = users::mapped_inodes(&users::writers(directories));
        for stage in &mut self.stages {
            stage.list(self.since, &mapped);
            stage.copy(deadline)?;
        }
        if Instant::now() < deadline { Ok(()) } else { Err(pause::too_long()) }
    }

    /// Runs `work` in a thread that sees the directories as they were at the instant. Its child processes see the same.
    /// Returns whether that has held until the end of the work.
    pub(super) fn show(&self, work: impl FnOnce() + Send) -> io::Result<bool> {
        self.stages.iter().try_for_each(Stage::assemble)?;

        view::private(|| {
            match self.stages.iter().try_for_each(Stage::mount) {
                Err(error) if entry::has_moved(&error) => return Ok(false),
                mounted => mounted?,
            }
            work();
            Ok(self.stages.iter().all(Stage::has_stayed_quiet))
        })
    }
}

/// The earliest time for which the entries that have changed since are cheap to copy. After a void attempt, all entries
/// are candidates, and those that have changed since that attempt may take all the room.
fn threshold(sources: &[&Source], room: u64, void_since: Option<UnixTime>) -> UnixTime {
    struct Candidate {
        since: UnixTime,
        bytes: u64,
        entries: u64,
    }

    let now = clock::unix_time();
    let mut times = Vec::from(HORIZONS.map(|horizon| now - horizon));
    times.extend(void_since.into_iter().flat_map(|since| [since, UnixTime::EPOCH]));
    let mut candidates = Vec::from_iter(times.into_iter().map(|since| Candidate { since, bytes: 0, entries: 0 }));

    for source in sources {
        Tree::visiting(&source.path, &source.excluded, &mut |_, found| {
            for candidate in candidates.iter_mut().filter(|it| entry::changed_at(found) >= it.since) {
                candidate.bytes += found.blocks() * BLOCK_BYTES;
                candidate.entries += 1;
            }
        });
    }

    let is_cheap = |it: &Candidate| it.bytes <= MAX_SPARE_BYTES && it.entries <= MAX_SPARE_ENTRIES;
    candidates.retain(|it| it.bytes < room && (is_cheap(it) || Some(it.since) == void_since));
    candidates.iter().map(|it| it.since).min().unwrap_or(now)
}
