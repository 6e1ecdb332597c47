//! Writes and rotates one log file. Its size is limited, and logd continues if it cannot be written.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::claim::{create_directory, is_same_file};
use units::logs::start_index::{self, HEAD_BYTES, Start};
use units::unit::Log;

/// How long logd waits before it tries to write a file again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The upper bound for the number of rotated files that a unit table can configure.
const MAX_ROTATED_FILES: u16 = 100;

/// How much of a log is kept. A file exceeds its size only if it cannot be rotated, or if a single write is larger: up
/// to 64 KiB of text, and 25 bytes for each line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The size that a file is not to exceed, in bytes.
    pub size: u64,
    /// The number of rotated files.
    pub keep: u16,
}

impl Default for Retention {
    fn default() -> Retention {
        match Log::default() {
            Log::File { size, keep, bare: _ } => Retention { size, keep },
            Log::Inherit | Log::Null => Retention { size: 1, keep: 0 },
        }
    }
}

/// The state of a file before text was appended to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileState {
    /// The inode of the file.
    pub inode: u64,
    /// Its size in bytes.
    pub size: u64,
}

/// The log file of a unit, DIR/NAME.log, with the rotated files DIR/NAME.log.1 (the newest) to DIR/NAME.log.KEEP. If
/// several PID 1s write into DIR, all but the first add a suffix: DIR/NAME.log-2 and so on.
#[derive(Debug, Default)]
pub struct LogFile {
    /// The path without that suffix.
    base: PathBuf,
    path: PathBuf,
    retention: Retention,
    open: Option<File>,
    write_failure: Option<WriteFailure>,
    rotation_failure: Option<RotationFailure>,
}

/// A file that cannot be rotated, and grows.
#[derive(Debug)]
struct RotationFailure {
    retry_at: Instant,
    /// The cause, until it is reported.
    cause: Option<io::Error>,
}

/// A file that cannot be written: how many lines are missing, and when the next attempt is made.
#[derive(Debug)]
struct WriteFailure {
    lost: u64,
    retry_at: Instant,
}

/// What [`LogFile::append`] reports, once for each problem.
#[derive(Debug)]
pub enum FileEvent {
    /// The file cannot be written any more.
    Unwritable(PathBuf, io::Error),
    /// The file is full and cannot be rotated, so it grows up to twice its size.
    Unrotatable(PathBuf, io::Error),
    /// The file can be written again; this many lines are missing in it.
    Recovered(PathBuf, u64),
}

impl LogFile {
    /// The log file of the unit `name` in `dir`. It is opened at the first write.
    pub fn new(dir: &Path, name: &str, retention: Retention) -> LogFile {
        let path = dir.join(format!("{name}.log"));
        LogFile { base: path.clone(), path, retention, open: None, write_failure: None, rotation_failure: None }
    }

    /// Sets the suffix of the file name.
    pub fn rename(&mut self, suffix: &str) {
        let base = self.base.clone();
        let path = with_suffix(&self.base, suffix);
        *self =
            LogFile { base, path, retention: self.retention, open: None, write_failure: None, rotation_failure: None };
    }

    /// Appends `text`, which has `lines` whole lines, in one write. Calls `mark` with the state of the file before
    /// the write.
    pub fn append(&mut self, text: &[u8], lines: u64, now: Instant, mark: impl FnOnce(FileState)) -> Option<FileEvent> {
        if let Some(write_failure) = self.write_failure.as_mut().filter(|write_failure| now < write_failure.retry_at) {
            write_failure.lost += lines;
            return None;
        }

        match (self.write(text, now, mark), self.write_failure.take()) {
            (Ok(()), None) => {
                let cause = self.rotation_failure.as_mut()?.cause.take()?;
                Some(FileEvent::Unrotatable(sys::file::safe_directory::display_path(&self.path), cause))
            }
            (Ok(()), Some(write_failure)) => {
                Some(FileEvent::Recovered(sys::file::safe_directory::display_path(&self.path), write_failure.lost))
            }
            (Err((error, kept)), earlier_failure) => {
                self.open = None;
                let lost_before = earlier_failure.as_ref().map_or(0, |failure| failure.lost);
                let lost = lost_before + lines.saturating_sub(kept);
                self.write_failure = Some(WriteFailure { lost, retry_at: now + RETRY_DELAY });
                if earlier_failure.is_some() {
                    return None;
                }
                Some(FileEvent::Unwritable(sys::file::safe_directory::display_path(&self.path), error))
            }
        }
    }

    /// Whether the last text could not be appended.
    pub const fn has_failed(&self) -> bool {
        self.write_failure.is_some()
    }

    /// The position `after` bytes before the end of the file, or the end itself if the last write failed.
    pub fn position(&self, after: usize) -> Start {
        let open_for_reading =
            || OpenOptions::new().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(&self.path);
        let Ok(file) = self.open.as_ref().map_or_else(open_for_reading, File::try_clone) else {
            return Start::default();
        };
        let after = if self.write_failure.is_some() { 0 } else { after as u64 };
        let Ok(known) = file.metadata() else { return Start::default() };
        let mut first = [0; HEAD_BYTES];
        let length = file.read_at(&mut first, 0).unwrap_or(0);
        let head = start_index::head(first.get(..length).unwrap_or_default());
        Start { inode: known.ino(), head, at: known.len().saturating_sub(after), ..Start::default() }
    }

    /// How many bytes of `text` a killed logd has appended to a file that was in the state `mark` before.
    pub fn bytes_written(&self, mark: FileState, text: &[u8]) -> usize {
        let Ok(metadata) = fs::symlink_metadata(&self.path) else { return 0 };
        if !metadata.is_file() || metadata.ino() != mark.inode {
            return 0;
        }

        let growth = metadata.len().saturating_sub(mark.size);
        usize::try_from(growth).unwrap_or(text.len()).min(text.len())
    }

    /// Appends the rest of a text whose beginning was written by a killed logd, as [`LogFile::bytes_written`] found.
    pub fn append_rest(&mut self, text: &[u8]) -> io::Result<()> {
        self.open()?.write_all(text)
    }

    /// Writes `text`. An error comes with the number of lines that were written nevertheless.
    fn write(&mut self, text: &[u8], now: Instant, mark: impl FnOnce(FileState)) -> Result<(), (io::Error, u64)> {
        let nothing_written = |error| (error, 0);
        let mut file = match self.open.take() {
            Some(file) if is_same_file(&file, &self.path) => file,
            Some(_) | None => self.open_at_line_start().map_err(nothing_written)?,
        };
        let mut known = file.metadata().map_err(nothing_written)?;
        let size = known.len() + text.len() as u64;
        if known.len() > 0 && size > self.retention.size && self.try_rotate(size, now).map_err(nothing_written)? {
            file = self.open_at_line_start().map_err(nothing_written)?;
            known = file.metadata().map_err(nothing_written)?;
        }
        mark(FileState { inode: known.ino(), size: known.len() });
        if let Err(error) = file.write_all(text) {
            return Err((error, truncate_partial_line(&file, known.len(), text)));
        }
        self.open = Some(file);
        Ok(())
    }

    /// Rotates the file, because with the next text it would be `size` bytes long. Returns true if there is a new file.
    /// Returns false if that failed and the text still fits, since the file may grow to twice its size. Returns the
    /// error if the text does not fit.
    fn try_rotate(&mut self, size: u64, now: Instant) -> io::Result<bool> {
        let fits = size <= self.retention.size.saturating_mul(2);
        if fits && self.rotation_failure.as_ref().is_some_and(|rotation_failure| now < rotation_failure.retry_at) {
            return Ok(false);
        }
        let Err(cause) = self.rotate() else {
            self.rotation_failure = None;
            return Ok(true);
        };
        if !fits {
            return Err(cause);
        }
        let retry_at = now + RETRY_DELAY;
        match &mut self.rotation_failure {
            Some(rotation_failure) => rotation_failure.retry_at = retry_at,
            None => self.rotation_failure = Some(RotationFailure { retry_at, cause: Some(cause) }),
        }
        Ok(false)
    }

    /// Opens the file. If its last line has no newline, because power was lost, ends that line first.
    fn open_at_line_start(&self) -> io::Result<File> {
        let mut file = self.open()?;
        let mut last = *b"\n";
        if let Some(end) = file.metadata()?.len().checked_sub(1) {
            file.read_exact_at(&mut last, end)?;
        }
        if last != *b"\n" {
            file.write_all(b"\n")?;
        }
        Ok(file)
    }

    /// Opens the file, and creates it if it does not exist.
    fn open(&self) -> io::Result<File> {
        if let Some(directory) = self.path.parent() {
            create_directory(directory)?;
        }

        let mut options = OpenOptions::new();
        // The lines may contain secrets, so only root and its group can read them. O_NONBLOCK: a FIFO of this name must
        // not block logd.
        options.create(true).read(true).append(true).mode(0o640).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
        let file = options.open(&self.path)?;
        if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("it is not a regular file")) }
    }

    /// Renames every file to the next number. If logd is killed during this, one number is free, and the next rotation
    /// renames files only up to it. So no file is deleted but the oldest.
    fn rotate(&self) -> io::Result<()> {
        let Retention { keep, .. } = self.retention;
        for number in keep + 1..MAX_ROTATED_FILES {
            // An earlier table may have kept more files.
            drop(fs::remove_file(self.older(number)));
        }
        if keep == 0 {
            return fs::remove_file(&self.path);
        }
        let free = (1..keep).find(|number| self.older(*number).symlink_metadata().is_err()).unwrap_or(keep);
        for number in (1..free).rev() {
            fs::rename(self.older(number), self.older(number + 1))?;
        }
        fs::rename(&self.path, self.older(1))
    }

    /// The path of the rotated file with this number.
    fn older(&self, number: u16) -> PathBuf {
        with_suffix(&self.path, &format!(".{number}"))
    }
}

/// `path` with `end` appended to the name.
fn with_suffix(path: &Path, end: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(end);
    path.into()
}

/// Removes an incomplete line from the end of the file, as a full disk leaves it. The file had `size` bytes before
/// `text` was written. Returns how many whole lines of `text` it has.
fn truncate_partial_line(file: &File, size: u64, text: &[u8]) -> u64 {
    let growth = file.metadata().map_or(0, |metadata| metadata.len().saturating_sub(size));
    let written = text.get(..usize::try_from(growth).unwrap_or(usize::MAX)).unwrap_or(text);
    let whole = written.iter().rposition(|&byte| byte == b'\n').map_or(0, |end| end + 1);
    match file.set_len(size + whole as u64) {
        Ok(()) => written.iter().filter(|&&byte| byte == b'\n').count() as u64,
        Err(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::{Duration, Instant};

    use super::{FileEvent, LogFile, Retention};

    const WIDE: Retention = Retention { size: 4 << 20, keep: 1 };

    fn files(directory: &tempfile::TempDir) -> Vec<(String, String)> {
        let mut files: Vec<_> = fs::read_dir(directory.path())
            .expect("listed")
            .map(|entry| {
                let entry = entry.expect("known");
                let text = String::from_utf8(fs::read(entry.path()).expect("read")).expect("text");
                (entry.file_name().to_string_lossy().into_owned(), text)
            })
            .collect();
        files.sort();
        files
    }

    fn named(files: &[(&str, &str)]) -> Vec<(String, String)> {
        files.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect()
    }

    #[track_caller]
    fn assert_no_event(event: Option<FileEvent>) {
        assert!(event.is_none(), "{event:?}");
    }

    #[test]
    fn appends_and_keeps_what_was_there() {
        let directory = tempfile::tempdir().unwrap();
        let now = Instant::now();
        assert_no_event(LogFile::new(directory.path(), "a", WIDE).append(b"one\n", 1, now, |_| {}));
        assert_no_event(LogFile::new(directory.path(), "a", WIDE).append(b"two\n", 1, now, |_| {}));
        assert_eq!(fs::read(directory.path().join("a.log")).expect("written"), b"one\ntwo\n");
    }

    #[test]
    fn nothing_is_glued_to_a_torn_line() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("a.log"), "the power went aw").expect("written");
        assert_no_event(LogFile::new(directory.path(), "a", WIDE).append(b"one\n", 1, Instant::now(), |_| {}));
        assert_eq!(files(&directory), named(&[("a.log", "the power went aw\none\n")]));
    }

    #[test]
    fn files_are_rotated_and_the_oldest_is_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = LogFile::new(directory.path(), "a", Retention { size: 4, keep: 2 });

        for text in [&b"1\n"[..], b"2\n", b"3\n", b"four, too large\n", b"5\n", b"6\n"] {
            assert_no_event(file.append(text, 1, Instant::now(), |_| {}));
        }
        assert_eq!(
            files(&directory),
            named(&[("a.log", "5\n6\n"), ("a.log.1", "four, too large\n"), ("a.log.2", "3\n")])
        );

        // The table keeps fewer files now.
        let mut file = LogFile::new(directory.path(), "a", Retention { size: 4, keep: 1 });
        assert_no_event(file.append(b"7\n", 1, Instant::now(), |_| {}));
        assert_eq!(files(&directory), named(&[("a.log", "7\n"), ("a.log.1", "5\n6\n")]));

        let mut file = LogFile::new(directory.path(), "a", Retention { size: 4, keep: 0 });
        assert_no_event(file.append(b"eight\n", 1, Instant::now(), |_| {}));
        assert_eq!(files(&directory), named(&[("a.log", "eight\n")]));
    }

    #[test]
    fn a_rotation_that_was_cut_short_loses_nothing() {
        // The renames of a rotation with three older files, of which only the first `made` happened.
        let renames = [("a.log.2", "a.log.3"), ("a.log.1", "a.log.2"), ("a.log", "a.log.1")];

        for made in 0..=renames.len() {
            let directory = tempfile::tempdir().unwrap();
            for (name, text) in [("a.log", "4\n"), ("a.log.1", "3\n"), ("a.log.2", "2\n"), ("a.log.3", "1\n")] {
                fs::write(directory.path().join(name), text).expect("written");
            }
            for (from, to) in renames.iter().take(made) {
                fs::rename(directory.path().join(from), directory.path().join(to)).expect("renamed");
            }
            let mut file = LogFile::new(directory.path(), "a", Retention { size: 2, keep: 3 });
            assert_no_event(file.append(b"5\n", 1, Instant::now(), |_| {}));
            let whole = [("a.log", "5\n"), ("a.log.1", "4\n"), ("a.log.2", "3\n"), ("a.log.3", "2\n")];
            assert_eq!(files(&directory), named(&whole), "after {made} renames");
        }
    }

    #[test]
    fn a_file_that_was_deleted_is_made_anew() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = LogFile::new(directory.path(), "a", WIDE);
        assert_no_event(file.append(b"one\n", 1, Instant::now(), |_| {}));
        fs::remove_file(directory.path().join("a.log")).expect("deleted");
        assert_no_event(file.append(b"two\n", 1, Instant::now(), |_| {}));
        assert_eq!(files(&directory), named(&[("a.log", "two\n")]));
    }

    #[test]
    fn a_file_that_was_renamed_is_made_anew() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = LogFile::new(directory.path(), "a", WIDE);
        assert_no_event(file.append(b"one\n", 1, Instant::now(), |_| {}));
        fs::rename(directory.path().join("a.log"), directory.path().join("a.log.old")).expect("renamed");
        assert_no_event(file.append(b"two\n", 1, Instant::now(), |_| {}));
        assert_eq!(files(&directory), named(&[("a.log", "two\n"), ("a.log.old", "one\n")]));
    }

    #[test]
    fn a_file_that_cannot_be_rotated_grows_up_to_twice_its_size() {
        let directory = tempfile::tempdir().unwrap();
        let older = directory.path().join("a.log.1");
        fs::create_dir(&older).expect("in the way");
        let mut file = LogFile::new(directory.path(), "a", Retention { size: 4, keep: 1 });
        let start = Instant::now();

        assert_no_event(file.append(b"1\n2\n", 2, start, |_| {}));
        let event = file.append(b"3\n", 1, start, |_| {});
        assert!(matches!(event, Some(FileEvent::Unrotatable(..))), "{event:?}");

        // Reported once, and not tried again for every line.
        assert_no_event(file.append(b"4\n", 1, start, |_| {}));
        assert_eq!(fs::read(directory.path().join("a.log")).expect("read"), b"1\n2\n3\n4\n");
        let event = file.append(b"5\n", 1, start, |_| {});
        assert!(matches!(event, Some(FileEvent::Unwritable(..))), "{event:?}");

        fs::remove_dir(&older).expect("out of the way");
        let later = start + Duration::from_secs(2);
        let event = file.append(b"6\n", 1, later, |_| {});
        assert!(matches!(event, Some(FileEvent::Recovered(_, 1))), "{event:?}");
        assert_eq!(files(&directory), named(&[("a.log", "6\n"), ("a.log.1", "1\n2\n3\n4\n")]));
    }

    #[test]
    fn the_next_logd_finds_how_many_bytes_a_killed_one_wrote() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = LogFile::new(directory.path(), "a", WIDE);
        let mut marked = None;

        assert_no_event(file.append(b"one\n", 1, Instant::now(), |_| {}));
        assert_no_event(file.append(b"tw", 1, Instant::now(), |mark| marked = Some(mark)));
        let mark = marked.expect("marked");
        assert_eq!(mark.size, 4);

        let mut next = LogFile::new(directory.path(), "a", WIDE);
        assert_eq!(next.bytes_written(mark, b"two\n"), 2);
        next.append_rest(b"o\n").expect("written");
        assert_eq!(next.bytes_written(mark, b"two\n"), 4);
        assert_eq!(files(&directory), named(&[("a.log", "one\ntwo\n")]));

        fs::rename(directory.path().join("a.log"), directory.path().join("a.log.1")).expect("renamed");
        assert_eq!(next.bytes_written(mark, b"two\n"), 0);
    }

    #[test]
    fn a_write_failure_and_its_recovery_are_reported_once() {
        let directory = tempfile::tempdir().unwrap();
        let dir = directory.path().join("logs");
        fs::write(&dir, "in the way").expect("written");
        let mut file = LogFile::new(&dir, "a", WIDE);
        let start = Instant::now();

        let event = file.append(b"x\n", 1, start, |_| {});
        assert!(matches!(event, Some(FileEvent::Unwritable(..))), "{event:?}");
        assert_no_event(file.append(b"x\n", 1, start, |_| {}));
        assert_no_event(file.append(b"x\ny\n", 2, start + Duration::from_secs(2), |_| {}));

        fs::remove_file(&dir).expect("removed");
        assert!(file.append(b"x\n", 1, start + Duration::from_secs(2), |_| {}).is_none(), "left alone for a while");
        match file.append(b"back\n", 1, start + Duration::from_secs(4), |_| {}) {
            Some(FileEvent::Recovered(_, lost)) => assert_eq!(lost, 5),
            other => panic!("{other:?}"),
        }
        assert_eq!(fs::read(dir.join("a.log")).expect("written"), b"back\n");
    }
}
