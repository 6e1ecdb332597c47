//! Saves the sources of one app as they were at one instant.

use log::warn;

use super::aside::Aside;
use super::frozen::Disks;
use super::lock::Lock;
use super::placement;
use super::restic::{Error, Gap, Request, Restic};
use super::sources::Source;
use super::tree::Tree;
use super::users;
use base::UnixTime;
use base::logging::reason;
use node::clock;
use upkeep::backup::copy::{Contents, Kind, Snapshot};
use upkeep::backup::line::Line;
use upkeep::backup::volume;

/// Each attempt with copies aside pauses the app once.
const MAX_PAUSES: usize = 4;

/// The snapshot that one start of restic has made, or an earlier one that is still true.
#[derive(Clone)]
pub(super) struct Attempt {
    pub id: String,
    pub is_new: bool,
    pub bytes: u64,
    /// The [`Contents::digest`] of what restic has read.
    pub digest: u64,
    /// The kind in its tag.
    pub tagged: Kind,
    /// The kind that it has turned out to be.
    pub kind: Kind,
    /// Why it is partial.
    pub failure: Option<Error>,
}

/// One result for each member.
type Round = Vec<Result<Attempt, Error>>;

/// One source.
pub(super) struct Member<'a> {
    source: &'a Source,
    /// Its state before the first attempt.
    before: Contents,
    /// Its last snapshot that has all files.
    last: Option<&'a Snapshot>,
    /// Its last snapshot during which no file changed.
    complete: Option<&'a Snapshot>,
    /// Whether it gets a new snapshot even if it has not changed.
    is_due: bool,
}

impl<'a> Member<'a> {
    /// `earlier` has the snapshots of this source that may serve as parents.
    pub(super) fn new(source: &'a Source, before: Contents, earlier: &Line<'a>, is_due: bool) -> Member<'a> {
        let last = earlier.snapshots.iter().copied().rfind(|it| it.kind.has_data());
        let complete = earlier.snapshots.iter().copied().rfind(|it| it.kind == Kind::Complete);
        // A snapshot from before this disk was copied belongs to the other computer, whose retention removes it.
        let may_stand = |it: &&Snapshot| it.kind == Kind::Complete && it.node_id == earlier.node_id;
        Member { source, before, last, complete, is_due: is_due || !earlier.snapshots.last().is_some_and(may_stand) }
    }

    fn walk(&self) -> Contents {
        Tree::saved(&self.source.path, &self.source.excluded).contents
    }

    fn was_live(&self) -> bool {
        self.last.is_some_and(|last| last.kind == Kind::Live)
    }

    fn parent(&self) -> Option<&'a str> {
        self.complete.map(|it| it.id.as_str())
    }

    /// Its last snapshot, if that has these `contents` and may stand for a new one. A snapshot that restic has rewritten
    /// may have lost files in a repair.
    fn unchanged(&self, contents: &Contents) -> Option<Attempt> {
        let last = self.complete?;
        let is_true = !self.is_due && last.digest == Some(contents.digest) && last.first_id == last.id;
        is_true.then(|| Attempt {
            id: last.id.clone(),
            is_new: false,
            bytes: last.bytes,
            digest: contents.digest,
            tagged: last.tagged,
            kind: Kind::Complete,
            failure: None,
        })
    }
}

/// What one start of restic expects.
#[derive(Clone, Copy)]
struct Reading<'a> {
    parent: Option<&'a str>,
    before: Contents,
    /// The kind in the tag.
    expected: Kind,
    /// The kind that the snapshot has if the source does not change meanwhile.
    kind_if_unchanged: Kind,
}

/// The work on the sources of one app.
pub(super) struct Saver<'a> {
    restic: &'a Restic<'a>,
    lock: &'a Lock,
    node_id: &'a str,
    members: &'a [Member<'a>],
    /// The time of the snapshots of the present round. It is the same for all, so that no `--at` falls between them.
    time: Option<UnixTime>,
    /// The snapshots that were made besides the result, each with the index of its member.
    pub rejected: Vec<(usize, Attempt)>,
    /// Why the sources could not be read as of one instant.
    pub obstacle: Option<base::Error>,
}

impl<'a> Saver<'a> {
    pub(super) fn new(restic: &'a Restic, lock: &'a Lock, node_id: &'a str, members: &'a [Member]) -> Saver<'a> {
        Saver { restic, lock, node_id, members, time: None, rejected: Vec::new(), obstacle: None }
    }

    /// Returns a result for each member.
    ///
    /// Sources are read directly, unless they are busy. If they change meanwhile, they are read again, with little left
    /// to upload: from a snapshot of their disks, or else from copies aside. A first upload may take days, and no disk
    /// snapshot lasts that long, so that upload is always direct on a machine.
    ///
    /// `is_torn`: whether the app has a further source, of which the repository keeps an earlier state.
    pub(super) fn save(&mut self, is_torn: bool) -> Round {
        let mut round = self.read();
        // A restore would pair the new copies with one of another time.
        if is_torn || !is_of_one_instant(&round) {
            let complete = round.iter_mut().flatten().filter(|copy| copy.is_new && copy.kind == Kind::Complete);
            complete.for_each(|copy| copy.kind = Kind::Live);
        }
        round
    }

    fn read(&mut self) -> Round {
        let directories = Vec::from_iter(self.members.iter().map(|member| member.source.path.as_path()));
        let now = clock::unix_time();
        let is_busy = self.members.iter().any(|member| member.before.is_busy(now));
        let disks = Disks::of(&directories);

        let begins_aside = is_busy && disks.is_none() && !users::writers(&directories).is_empty();
        if begins_aside && let Some(round) = self.read_aside() {
            return round;
        }
        if is_busy
            && self.members.iter().all(|member| member.complete.is_some() || member.before.files == 0)
            && let Some(round) = disks.as_ref().and_then(|disks| self.read_frozen(disks))
        {
            return round;
        }

        let direct = match self.members.iter().any(|member| member.source.is_staged()) {
            true => self.read_directly(is_busy),
            false => self.restic.beside_copies(|| self.read_directly(is_busy)),
        };
        if direct.iter().flatten().any(|copy| copy.kind == Kind::Live) {
            let mut better = disks.as_ref().and_then(|disks| self.read_frozen(disks));
            if better.is_none() && !begins_aside {
                better = self.read_aside();
            }
            if let Some(round) = better {
                self.reject(direct);
                return round;
            }
        }
        direct
    }

    fn reject(&mut self, round: Round) {
        let made = round.into_iter().enumerate().filter_map(|(index, result)| Some((index, result.ok()?)));
        self.rejected.extend(made.filter(|(_, copy)| copy.is_new));
    }

    /// Calls `read` for each member. Once the repository has stopped answering, the other members get the same error.
    fn round(&mut self, mut read: impl FnMut(&mut Self, usize, &'a Member<'a>) -> Result<Attempt, Error>) -> Round {
        self.time = (self.members.len() > 1).then(clock::unix_time);

        let mut round = Round::new();
        for (index, member) in self.members.iter().enumerate() {
            let result = match round.last() {
                Some(Err(error)) if *error == Error::Locked || self.restic.probe().is_err() => Err(error.clone()),
                _ => read(self, index, member),
            };
            round.push(result);
        }
        round
    }

    /// All members were walked before this. So those that stay unchanged until their copy has ended are of one instant.
    fn read_directly(&mut self, is_busy: bool) -> Round {
        self.round(|saver, index, member| {
            let before = member.before;
            if let Some(unchanged) = member.unchanged(&before)
                && (saver.members.len() == 1 || member.walk() == before)
            {
                return Ok(unchanged);
            }

            // A write through mmap changes a timestamp only if its page is clean, so all pages are written back first.
            let kind = if placement::sync(&member.source.path).is_ok() { Kind::Complete } else { Kind::Live };
            let reading = Reading { parent: member.parent(), before, expected: kind, kind_if_unchanged: kind };

            // Because a write may leave the timestamps as they are, a parent of the kind `Live` may have old bytes of a
            // file that looks unchanged. So a copy that is based on such a parent is never accepted as complete: it is
            // made again from the complete parent.
            if is_busy && member.was_live() {
                let parent = member.last.map(|it| it.id.as_str());
                let copy = saver.copy(member, Reading { parent, expected: Kind::Live, ..reading })?;
                if copy.kind != Kind::Complete {
                    return Ok(copy);
                }
                saver.rejected.push((index, copy));
            }
            saver.copy(member, reading)
        })
    }

    /// Reads the members in a thread that sees them as they were at one instant. A snapshot of `void`, an earlier round,
    /// goes before the usual parent.
    fn read_view(&mut self, void: &[Result<Attempt, Error>]) -> Round {
        self.round(|saver, index, member| {
            let before = member.walk();
            if let Some(unchanged) = member.unchanged(&before) {
                return Ok(unchanged);
            }

            let parent = match void.get(index) {
                Some(Ok(earlier)) => Some(earlier.id.as_str()),
                _ => member.parent(),
            };
            // An append-only server cannot correct a tag, so an attempt that is likely to fail must not claim `complete`.
            let expected = if saver.obstacle.is_some() || member.was_live() { Kind::Live } else { Kind::Complete };
            saver.copy(member, Reading { parent, before, expected, kind_if_unchanged: Kind::Complete })
        })
    }

    fn read_frozen(&mut self, disks: &Disks) -> Option<Round> {
        let mut round = Round::new();
        let lock = self.lock;
        let shown = disks.show(lock, self.restic.max_pause(), || round = self.read_view(&[]));
        if let Err(cause) = &shown {
            warn!("unable to save from a snapshot of the disk: {cause}; trying another way");
        }
        self.accept(round, shown)
    }

    fn read_aside(&mut self) -> Option<Round> {
        let sources = Vec::from_iter(self.members.iter().map(|member| member.source));
        let mut void = Round::new();
        let mut void_since = None;

        for _ in 0..MAX_PAUSES {
            drop(self.lock.step("copying the files that change".to_owned(), 0));
            let aside = match Aside::take(&sources, void_since, self.restic.max_pause()) {
                Ok(Some(aside)) => aside,
                Ok(None) => continue,
                Err(error) => return self.accept(Round::new(), Err(reason(&error).into())),
            };

            // A void snapshot may have wrong bytes of the files that changed during its attempt. It serves as a parent
            // only if all of these are copies now, which restic reads again.
            if void_since.is_some_and(|since| aside.since > since) {
                void.clear();
            }
            let mut round = Round::new();
            match aside.show(|| round = self.read_view(&void)) {
                Ok(false) if failure(&round).is_none() => self.reject(round.clone()),
                shown => return self.accept(round, shown.map(drop).map_err(|error| reason(&error).into())),
            }
            void = round;
            void_since = Some(aside.began);
        }

        self.obstacle = Some("further files changed at each attempt".into());
        None
    }

    /// Returns the round, if the view has held and all files were read. Otherwise notes the obstacle.
    fn accept(&mut self, round: Round, shown: base::Result<()>) -> Option<Round> {
        self.obstacle = match shown {
            Err(cause) => Some(cause),
            Ok(()) if is_of_one_instant(&round) => return Some(round),
            Ok(()) => Some(failure(&round).map_or("files have changed".into(), |error| error.clone().into())),
        };
        self.reject(round);
        None
    }

    /// Runs restic once.
    fn copy(&self, member: &Member, reading: Reading) -> Result<Attempt, Error> {
        let Reading { parent, before, expected, kind_if_unchanged } = reading;
        let path = member.source.path.to_string_lossy();
        let tagged = if before.files == 0 { Kind::Empty } else { expected };
        let request = Request {
            path: &path,
            excluded: &member.source.excluded,
            node_id: self.node_id,
            expected: tagged,
            further_tags: Vec::new(),
            parent,
            time: self.time,
        };
        let step = format!("saving {}", volume::name(&path));
        let made = self.restic.backup(&request, &mut self.lock.step(step, before.bytes))?;

        let observed = Kind::of(&before, &member.walk());
        let (kind, failure) = match made.gap {
            Some(Gap::Unreadable(error)) => (Kind::Partial, Some(error)),
            Some(Gap::Vanished) if observed == Kind::Complete => (Kind::Live, None),
            _ if observed == Kind::Complete => (kind_if_unchanged, None),
            _ => (observed, None),
        };
        Ok(Attempt { id: made.id, is_new: true, bytes: made.bytes, digest: before.digest, tagged, kind, failure })
    }
}

/// The first error of restic in a round.
fn failure(round: &Round) -> Option<&Error> {
    round.iter().find_map(|result| result.as_ref().map_or_else(Some, |copy| copy.failure.as_ref()))
}

fn is_of_one_instant(round: &Round) -> bool {
    round.iter().all(|result| result.as_ref().is_ok_and(|copy| matches!(copy.kind, Kind::Complete | Kind::Empty)))
}
