//! Saves one source of the owner's files, from a snapshot of its disk if it is in use.

use std::fs::File;
use std::path::Path;

use super::frozen::{self, Obstacle};
use super::lock::Lock;
use super::placement::OF_RESTORES;
use super::restic::{Error, Gap, Request, Restic};
use super::tree::Tree;
use appliance::backup::copy::{Contents, Kind, Snapshot};
use appliance::backup::line::Line;
use node::clock;

/// A snapshot that restic has made.
pub(super) struct Copy {
    pub id: String,
    pub bytes: u64,
    /// The kind in its tag.
    pub tagged: Kind,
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
    name: &'a str,
    /// The last snapshot of the source, and its last complete one.
    last: Option<&'a Snapshot>,
    complete: Option<&'a Snapshot>,
    /// All snapshots that were made. Each has to be forgotten unless it is the result.
    pub copies: Vec<Copy>,
    /// Why the result is not from a snapshot of the disk, although the source has changed.
    pub obstacle: Option<Obstacle>,
}

impl<'a> Saver<'a> {
    /// `earlier` has the snapshots of this source that may serve as parents.
    pub(super) fn new(
        restic: &'a Restic,
        lock: &'a Lock,
        earlier: &Line<'a>,
        path: &'a str,
        name: &'a str,
    ) -> Saver<'a> {
        let last = earlier.snapshots.last().copied();
        let complete = earlier.snapshots.iter().copied().rfind(|it| it.kind == Kind::Complete);
        Saver { restic, lock, node_id: earlier.node_id, path, name, last, complete, copies: Vec::new(), obstacle: None }
    }

    /// Returns the index of the result among the copies.
    ///
    /// A large upload may take days, and no snapshot of the disk lasts that long. So a source is also read directly. If it
    /// has changed meanwhile, it is read again from a snapshot, with little left to upload.
    pub(super) fn save(&mut self, before: &Contents) -> Result<usize, Error> {
        let is_busy = before.is_busy(clock::now());
        if is_busy
            && self.complete.is_some()
            && let Some(index) = self.read_frozen()
        {
            return Ok(index);
        }

        let index = self.read_directly(before, is_busy)?;
        Ok(if self.kind(index) == Kind::Live { self.read_frozen().unwrap_or(index) } else { index })
    }

    fn kind(&self, index: usize) -> Kind {
        self.copies.get(index).map_or(Kind::Partial, |copy| copy.kind)
    }

    fn read_directly(&mut self, before: &Contents, is_busy: bool) -> Result<usize, Error> {
        // A write through mmap changes a timestamp only if its page is clean.
        let synced = File::open(self.path).and_then(|directory| Ok(nix::unistd::syncfs(&directory)?));
        let best = if synced.is_ok() { Kind::Complete } else { Kind::Live };

        // For the same reason a live parent may have old bytes of a file that looks unchanged.
        if is_busy && self.last.is_some_and(|last| last.kind == Kind::Live) {
            let index = self.copy(self.last, before, Kind::Live, best)?;
            if self.kind(index) != Kind::Complete {
                return Ok(index);
            }
        }
        self.copy(self.complete, before, best, best)
    }

    fn read_frozen(&mut self) -> Option<usize> {
        // A server that only appends keeps each tag, so one that has failed before must not claim `complete`.
        let has_failed = self.obstacle.is_some() || self.last.is_some_and(|last| last.kind == Kind::Live);
        let expected = if has_failed { Kind::Live } else { Kind::Complete };

        let (lock, path) = (self.lock, Path::new(self.path));
        let copied = frozen::with(lock, path, || {
            let index = self.copy(self.complete, &Tree::of(path).contents, expected, Kind::Complete)?;
            let failure = self.copies.get(index).and_then(|copy| copy.failure.clone());
            failure.map_or(Ok(index), |error| Err(error.into()))
        });
        copied.map_err(|obstacle| self.obstacle = Some(obstacle)).ok()
    }

    /// Runs restic once. `best` is the kind of the copy if the source does not change.
    fn copy(
        &mut self,
        parent: Option<&Snapshot>,
        before: &Contents,
        expected: Kind,
        best: Kind,
    ) -> Result<usize, Error> {
        let directory = Path::new(self.path);
        let excluded = Vec::from_iter(OF_RESTORES.into_iter().filter(|name| directory.join(name).exists()));
        let tagged = if before.files == 0 { Kind::Empty } else { expected };
        let request = Request {
            path: self.path,
            excluded: &excluded,
            node_id: self.node_id,
            expected: tagged,
            further_tags: Vec::new(),
            parent,
        };
        let made = self.restic.backup(&request, &mut self.lock.step(format!("saving {}", self.name), before.bytes))?;

        let observed = Kind::of(before, &Tree::of(directory).contents);
        let (kind, failure) = match made.gap {
            Some(Gap::Unreadable(error)) => (Kind::Partial, Some(error)),
            Some(Gap::Vanished) if observed == Kind::Complete => (Kind::Live, None),
            _ if observed == Kind::Complete => (best, None),
            _ => (observed, None),
        };
        self.copies.push(Copy { id: made.id, bytes: made.bytes, tagged, kind, failure });
        Ok(self.copies.len() - 1)
    }
}
