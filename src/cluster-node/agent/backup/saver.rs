//! Saves one source of the owner's files, from a snapshot of its disk if it is in use.

use std::path::{Path, PathBuf};

use super::frozen::{self, Obstacle};
use super::lock::Lock;
use super::placement;
use super::restic::{Error, Gap, Request, Restic};
use super::tree::Tree;
use node::clock;
use upkeep::backup::copy::{Contents, Kind, Snapshot};
use upkeep::backup::line::Line;

/// The snapshot that one start of restic has made.
#[derive(Clone)]
pub(super) struct Attempt {
    pub id: String,
    pub bytes: u64,
    /// The kind in its tag.
    pub tagged: Kind,
    /// The kind that it has turned out to be.
    pub kind: Kind,
    /// Why it is partial.
    pub failure: Option<Error>,
}

/// The work on one source.
pub(super) struct Saver<'a> {
    restic: &'a Restic<'a>,
    lock: &'a Lock,
    node_id: &'a str,
    path: &'a str,
    excluded: &'a [PathBuf],
    name: &'a str,
    /// The last snapshot of the source that has all files.
    last: Option<&'a Snapshot>,
    /// The last snapshot of the source during which no file changed.
    complete: Option<&'a Snapshot>,
    /// The snapshots that were made besides the result.
    pub rejected: Vec<Attempt>,
    /// Why no disk snapshot could be used, although the source has changed.
    pub obstacle: Option<Obstacle>,
}

impl<'a> Saver<'a> {
    /// `earlier` has the snapshots of this source that may serve as parents.
    pub(super) fn new(
        restic: &'a Restic,
        lock: &'a Lock,
        earlier: &Line<'a>,
        path: &'a str,
        excluded: &'a [PathBuf],
        name: &'a str,
    ) -> Saver<'a> {
        let last = earlier.snapshots.iter().copied().rfind(|it| it.kind.has_data());
        let complete = earlier.snapshots.iter().copied().rfind(|it| it.kind == Kind::Complete);
        Saver {
            restic,
            lock,
            node_id: earlier.node_id,
            path,
            excluded,
            name,
            last,
            complete,
            rejected: Vec::new(),
            obstacle: None,
        }
    }

    /// Saves the source, whose state at the start is `before`.
    ///
    /// A large upload may take days, and no disk snapshot lasts that long. So a source is read directly, unless it is
    /// busy and has a complete backup already. If it changes during the direct read, it is read again from a disk
    /// snapshot, with little left to upload.
    pub(super) fn save(&mut self, before: &Contents) -> Result<Attempt, Error> {
        let is_busy = before.is_busy(clock::unix_time());
        if is_busy
            && self.complete.is_some()
            && let Some(frozen) = self.read_frozen()
        {
            return Ok(frozen);
        }

        let direct = self.read_directly(before, is_busy)?;
        if direct.kind == Kind::Live
            && let Some(frozen) = self.read_frozen()
        {
            self.rejected.push(direct);
            return Ok(frozen);
        }
        Ok(direct)
    }

    fn was_live(&self) -> bool {
        self.last.is_some_and(|last| last.kind == Kind::Live)
    }

    fn read_directly(&mut self, before: &Contents, is_busy: bool) -> Result<Attempt, Error> {
        // A write through mmap changes a timestamp only if its page is clean, so all pages are written back first.
        let synced = placement::sync(Path::new(self.path));
        let kind_if_unchanged = if synced.is_ok() { Kind::Complete } else { Kind::Live };

        // Because a write may leave the timestamps as they are, a parent of the kind `Live` may have old bytes of a
        // file that looks unchanged. So a copy that is based on such a parent is never accepted as complete: it is made
        // again from the complete parent.
        if is_busy && self.was_live() {
            let copy = self.copy(self.last, before, Kind::Live, kind_if_unchanged)?;
            if copy.kind != Kind::Complete {
                return Ok(copy);
            }
            self.rejected.push(copy);
        }
        self.copy(self.complete, before, kind_if_unchanged, kind_if_unchanged)
    }

    fn read_frozen(&mut self) -> Option<Attempt> {
        // An append-only server cannot correct a tag, so an attempt that is likely to fail must not claim `complete`.
        let expected = if self.obstacle.is_some() || self.was_live() { Kind::Live } else { Kind::Complete };

        let path = Path::new(self.path);
        let mut made = None;
        let result = frozen::with(self.lock, path, || {
            let copy =
                self.copy(self.complete, &Tree::saved(path, self.excluded).contents, expected, Kind::Complete)?;
            made = Some(copy.clone());
            match copy.failure.clone() {
                Some(error) => Err(error.into()),
                None => Ok(copy),
            }
        });

        match result {
            Ok(copy) => Some(copy),
            Err(obstacle) => {
                self.rejected.extend(made);
                self.obstacle = Some(obstacle);
                None
            }
        }
    }

    /// Runs restic once. The snapshot is tagged as `expected`. It turns out as `kind_if_unchanged` if the source does
    /// not change meanwhile.
    fn copy(
        &self,
        parent: Option<&Snapshot>,
        before: &Contents,
        expected: Kind,
        kind_if_unchanged: Kind,
    ) -> Result<Attempt, Error> {
        let directory = Path::new(self.path);
        let tagged = if before.files == 0 { Kind::Empty } else { expected };
        let request = Request {
            path: self.path,
            excluded: self.excluded,
            node_id: self.node_id,
            expected: tagged,
            further_tags: Vec::new(),
            parent,
        };
        let made = self.restic.backup(&request, &mut self.lock.step(format!("saving {}", self.name), before.bytes))?;

        let observed = Kind::of(before, &Tree::saved(directory, self.excluded).contents);
        let (kind, failure) = match made.gap {
            Some(Gap::Unreadable(error)) => (Kind::Partial, Some(error)),
            Some(Gap::Vanished) if observed == Kind::Complete => (Kind::Live, None),
            _ if observed == Kind::Complete => (kind_if_unchanged, None),
            _ => (observed, None),
        };
        Ok(Attempt { id: made.id, bytes: made.bytes, tagged, kind, failure })
    }
}
