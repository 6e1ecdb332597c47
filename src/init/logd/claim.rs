//! Chooses the log files that belong to this PID 1. If several PID 1s share a directory, as replicas with one volume
//! do, the first writes `web.log` and the others `web.log-2`, `web.log-3`, ... Each set of files has an index, which
//! its owner locks. A set whose index is not locked is taken over and continued.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use sys::file::safe_directory;
use sys::process;
use units::logs::start_index::{self, INDEX_FILE, LINE_BYTES, STARTS_PER_UNIT, Start};

/// How long a check that the files are still ours is valid.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why logd has chosen a set of files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// It is the first set.
    First,
    /// The earlier sets belong to another user.
    OtherUser,
    /// Another PID 1 has locked an earlier set.
    OtherInit,
}

/// The log directory, and the set of files in it that belongs to this PID 1.
#[derive(Debug, Default)]
pub struct Claim {
    path: PathBuf,
    /// The suffix of their names after `.log`.
    suffix: String,
    /// The suffix of the last set that was ours.
    held_suffix: String,
    /// Identifies our PID 1: its pid namespace and its pid.
    owner: String,
    /// `None` if no set is ours yet, or if its index could not be created.
    index: Option<Index>,
    /// The time of the next check.
    next_check: Option<Instant>,
}

impl Claim {
    /// A claim on files in the directory `path`. The set is chosen when the first line is to be written.
    pub fn new(path: &Path) -> Claim {
        let owner =
            process::namespace(None).map_or_else(|_| String::new(), |name| format!("{name} {}", process::parent()));
        Claim {
            path: path.to_owned(),
            suffix: String::new(),
            held_suffix: String::new(),
            owner,
            index: None,
            next_check: None,
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The suffix of our files after `.log`.
    pub fn suffix(&self) -> &str {
        &self.suffix
    }

    /// Claims a set of files if none is ours, or if the index of our set was deleted. Returns whether the set has
    /// changed, and the choice to log. There is no choice to log if this logd continues the set of its predecessor, or
    /// cannot write.
    pub fn hold(&mut self, now: Instant) -> (bool, Option<Choice>) {
        if self.next_check.is_some_and(|next_check| now < next_check) {
            return (false, None);
        }
        self.next_check = Some(now + CHECK_INTERVAL);

        let path = self.index_of(&self.suffix);
        if let Some(index) = self.index.as_mut().filter(|index| is_same_file(&index.file, &path)) {
            index.write_owner(&self.owner);
            return (false, None);
        }

        self.index = None;
        let (suffix, index, choice) = match self.reclaim() {
            Some((suffix, index)) => {
                self.held_suffix.clone_from(&suffix);
                (suffix, index, None)
            }
            None => {
                let (suffix, index, choice) = self.claim_first_free();
                let is_new = index.is_some() && self.held_suffix != suffix;
                if is_new {
                    self.held_suffix.clone_from(&suffix);
                }
                (suffix, index, is_new.then_some(choice))
            }
        };

        let moved = suffix != self.suffix;
        self.suffix = suffix;
        self.index = index;
        (moved, choice)
    }

    /// The path of the index for the set of files with this suffix.
    fn index_of(&self, suffix: &str) -> PathBuf {
        self.path.join(format!("{INDEX_FILE}{suffix}"))
    }

    /// Claims the set whose index names our PID 1. A logd that was killed may still hold its lock for a moment.
    fn reclaim(&self) -> Option<(String, Option<Index>)> {
        let suffix = self.find_own_suffix()?;
        match Index::take(&self.index_of(&suffix), &self.owner) {
            // The kernel reuses the numbers of pid namespaces, so another user's earlier PID 1 may have had our name.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => None,
            Err(_) => Some((suffix, None)),
            Ok(index) => Some((suffix, index)),
        }
    }

    /// The suffix of the index that names our PID 1. The search ends at the first index that cannot be read.
    fn find_own_suffix(&self) -> Option<String> {
        for suffix in (1..).map(start_index::suffix) {
            let index = fs::read(self.index_of(&suffix)).ok()?;
            if start_index::owner(&index) == Some(self.owner.as_str()) {
                return Some(suffix);
            }
        }
        None
    }

    /// Claims the first set that no other PID 1 has locked.
    fn claim_first_free(&self) -> (String, Option<Index>, Choice) {
        let mut choice = Choice::First;
        for suffix in (1..).map(start_index::suffix) {
            let path = self.index_of(&suffix);
            match Index::take(&path, &self.owner) {
                Ok(Some(index)) => return (suffix, Some(index), choice),
                Ok(None) => choice = Choice::OtherInit,
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied && path.symlink_metadata().is_ok() => {
                    if choice == Choice::First {
                        choice = Choice::OtherUser;
                    }
                }
                // If the log files cannot be written either, they will report the cause.
                Err(_) => return (suffix, None, choice),
            }
        }
        (String::new(), None, choice)
    }

    /// Records in the index that processes of the unit `name` began at `starts`, the oldest first. If `repeated`, the
    /// index may have them already.
    ///
    /// # Errors
    /// The index cannot be read or written.
    pub fn record_starts(&mut self, name: &str, starts: &[Start], repeated: bool) -> io::Result<()> {
        self.index.as_mut().map_or(Ok(()), |index| index.record_starts(name, starts, repeated))
    }
}

/// An index that this logd has locked.
#[derive(Debug)]
struct Index {
    file: File,
    /// For each unit, the line of the index file that has its starts.
    lines: BTreeMap<String, usize>,
    /// The first unused line of the index file.
    next: usize,
    /// The file names our PID 1.
    has_owner: bool,
}

impl Index {
    /// Opens the index `path` and locks it for `owner`; `None` if another PID 1 has locked it.
    fn take(path: &Path, owner: &str) -> io::Result<Option<Index>> {
        if let Some(directory) = path.parent() {
            create_directory(directory)?;
        }

        let mut options = OpenOptions::new();
        options.create(true).truncate(false).read(true).write(true).mode(0o640);
        let file = options.custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)?;

        if !file.metadata()?.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        // If the file system has no locks, this `logd` is assumed to be the only one.
        if let Err(TryLockError::WouldBlock) = file.try_lock() {
            return Ok(None);
        }
        if !is_same_file(&file, path) {
            return Err(io::Error::other("it was deleted"));
        }

        let mut text = vec![0; usize::try_from(file.metadata()?.len()).unwrap_or(0)];
        file.read_exact_at(&mut text, 0)?;
        let lines = start_index::units(&text).map(|(number, name, _)| (name.to_owned(), number)).collect();
        let has_owner = start_index::owner(&text) == Some(owner);

        let mut index = Index { file, lines, next: text.len().div_ceil(LINE_BYTES).max(1), has_owner };
        index.write_owner(owner);
        Ok(Some(index))
    }

    /// Writes the line of the owner, unless it is there. The lock is valid without it: a full disk may have space
    /// later.
    fn write_owner(&mut self, owner: &str) {
        if !self.has_owner {
            self.has_owner = self.file.write_all_at(&start_index::owner_line(owner), 0).is_ok();
        }
    }

    /// Adds `starts` to the line of the unit `name`, and keeps the last [`STARTS_PER_UNIT`] of them.
    fn record_starts(&mut self, name: &str, starts: &[Start], repeated: bool) -> io::Result<()> {
        let (mut known, number) = match self.lines.get(name) {
            Some(number) => (self.starts(*number)?, *number),
            None => (Vec::new(), self.next),
        };
        let position = |start: &Start| (start.millis, start.inode, start.at);
        if repeated && known.last().map(position) == starts.last().map(position) {
            return Ok(());
        }
        known.extend_from_slice(starts);
        let last = known.get(known.len().saturating_sub(STARTS_PER_UNIT)..).unwrap_or_default();
        self.file.write_all_at(&start_index::unit_line(name, last), offset_of(number))?;
        if number == self.next {
            self.lines.insert(name.to_owned(), number);
            self.next += 1;
        }
        Ok(())
    }

    /// Reads the starts in this line of the index.
    fn starts(&self, number: usize) -> io::Result<Vec<Start>> {
        let mut text = vec![0; 2 * LINE_BYTES];
        // `units` skips the first line, which is that of the owner, so the line is put after an empty one.
        self.file.read_exact_at(text.get_mut(LINE_BYTES..).unwrap_or_default(), offset_of(number))?;
        Ok(start_index::units(&text).next().map(|(_, _, starts)| starts).unwrap_or_default())
    }
}

/// The offset of a line in an index.
fn offset_of(number: usize) -> u64 {
    (number * LINE_BYTES) as u64
}

/// Creates the directory `path` if it does not exist, and protects its name from other users.
///
/// # Errors
/// The directory cannot be created, or its parent cannot be changed.
pub(super) fn create_directory(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o755).create(path)?;
    path.parent().map_or(Ok(()), safe_directory::set_sticky_if_world_writable)
}

/// Whether `path` is still the name of `file`, which may have been deleted or renamed.
pub(super) fn is_same_file(file: &File, path: &Path) -> bool {
    let identity = |known: fs::Metadata| (known.dev(), known.ino());
    let open = file.metadata().map(identity);
    let named = fs::symlink_metadata(path).map(identity);
    matches!((open, named), (Ok(open), Ok(named)) if open == named)
}

#[cfg(test)]
mod tests {
    use super::{CHECK_INTERVAL, Choice, Claim, INDEX_FILE, Index, Instant, fs};

    #[test]
    fn a_set_is_announced_only_when_it_can_be_written() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().to_owned();
        let _locked = Index::take(&dir.join(INDEX_FILE), "another").unwrap();
        let obstacle = dir.join(format!("{INDEX_FILE}-2"));
        fs::create_dir(&obstacle).unwrap();
        let mut claim = Claim::new(&dir);
        let now = Instant::now();

        assert_eq!(claim.hold(now), (true, None));

        fs::remove_dir(obstacle).unwrap();
        assert_eq!(claim.hold(now + CHECK_INTERVAL), (false, Some(Choice::OtherInit)));
        assert_eq!(claim.hold(now + 2 * CHECK_INTERVAL), (false, None));
    }
}
