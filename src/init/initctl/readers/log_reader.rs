//! Reads the log files of one unit as one sequence of lines, the oldest first: NAME.log.KEEP, ..., NAME.log.1,
//! NAME.log, and the files that follow. Files are known by inode, so a rotation neither skips nor repeats a line.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::ops::RangeInclusive;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use super::status_document::Document;
use super::untrusted_files::{open_regular, read_text};
use crate::run::spare_logs;
use crate::target::Target;
use base::text::printable;
use sys::process;
use units::logs::line::{TIMESTAMP_PREFIX_BYTES, escape, stamp};
use units::logs::start_index::{self, HEAD_BYTES, INDEX_FILE, Start, head};

/// The bytes read at once when lines are counted from the end.
const CHUNK_BYTES: usize = 64 * 1024;

pub(crate) const ALL_TIMES: RangeInclusive<Stamp> = [0; _]..=[u8::MAX; _];

/// The log files of one node.
#[derive(Clone, Debug)]
pub(crate) struct LogFiles {
    pub directory: PathBuf,
    /// The suffix after `.log` in their names, if several PID 1s write into that directory.
    pub suffix: String,
}

/// Reads the log files of one unit.
pub(crate) struct LogReader {
    pub name: String,
    log_files: LogFiles,
    /// The open files, oldest first. New lines are expected in the last one.
    files: VecDeque<OpenFile>,
    /// The beginning of the next line, as far as it was read.
    partial: Vec<u8>,
    /// The next whole line, if it was read and not taken yet.
    next: Option<Entry>,
    /// The most recent timestamp. Lines without a timestamp inherit it.
    time: Stamp,
}

/// A timestamp as the log files have it. It is all zeros before the first line that has one.
pub(crate) type Stamp = [u8; TIMESTAMP_PREFIX_BYTES - 1];

/// An open log file, and how much of it is to be read.
struct OpenFile {
    inode: (u64, u64),
    file: BufReader<File>,
    /// How many bytes are left to read; `None`: all, and those appended later.
    left: Option<u64>,
}

/// A line of a file, with its newline if it had one.
pub(crate) struct Entry {
    pub text: Vec<u8>,
    pub time: Stamp,
}

impl LogReader {
    /// Opens the log files of the unit `name`. It is not an error if there are none.
    pub fn open(log_files: &LogFiles, name: &str) -> io::Result<LogReader> {
        let mut log_reader = LogReader {
            name: name.to_owned(),
            log_files: log_files.clone(),
            files: VecDeque::new(),
            partial: Vec::new(),
            next: None,
            time: Stamp::default(),
        };
        log_reader.refresh()?;
        Ok(log_reader)
    }

    /// Whether the unit has no log file.
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Opens the files that are newer than the last known one. Returns whether lines were missed, because files were
    /// deleted before they could be opened.
    pub fn refresh(&mut self) -> io::Result<bool> {
        let known = self.files.back().map(|open| open.inode);
        let mut newer: VecDeque<OpenFile> = VecDeque::new();
        let mut found = false;
        let mut oldest = 0;

        // From the newest to the oldest: a file that a rotation renames meanwhile is found twice, not missed.
        let mut highest = highest_rotation(&self.log_files, &self.name)?;
        for rotation in 0.. {
            if rotation > highest + 1 {
                // Several rotations may have moved the oldest files further.
                highest = highest_rotation(&self.log_files, &self.name)?;
                if rotation > highest + 1 {
                    break;
                }
            }

            let Some(open) = self.open_file(rotation)? else { continue };
            found = known == Some(open.inode);
            if found {
                break;
            }

            match newer.iter().position(|other| other.inode == open.inode) {
                // A rotation has renamed this file since it was first found. The files found in between may be newer
                // than it, so they are dropped. The older ones among them are found again.
                Some(at) => drop(newer.drain(..at)),
                None => {
                    newer.push_front(open);
                    oldest = rotation;
                }
            }
        }

        // If no older files are kept, a rotation deletes the file that is open here. It can still be read to its end,
        // so no line is missed.
        let deleted = match self.files.back() {
            Some(open) => open.file.get_ref().metadata()?.nlink() == 0,
            None => false,
        };
        let is_continuous = found || (deleted && oldest == 0);
        let missed = known.is_some() && !is_continuous && !newer.is_empty();

        self.files.append(&mut newer);
        if let Some(OpenFile { file, .. }) = self.files.back_mut() {
            let length = file.get_ref().metadata()?.len();
            let at = file.stream_position()?;
            // `logd` has removed a line that did not fit on the disk, or another program has truncated the file.
            if at > length {
                let partial = std::mem::take(&mut self.partial);
                let start = at.saturating_sub(partial.len() as u64);
                file.seek(SeekFrom::Start(if length < start { 0 } else { start }))?;
            }
        }

        Ok(missed)
    }

    /// Opens the file with this rotation number; 0 is the current log file.
    fn open_file(&self, rotation: u32) -> io::Result<Option<OpenFile>> {
        let end = if rotation == 0 { String::new() } else { format!(".{rotation}") };
        let path = self.log_files.directory.join(format!("{}.log{}{end}", self.name, self.log_files.suffix));
        // Links are not followed: they repeat lines that are also found under the name of another unit.
        match open_regular(&path, libc::O_NOFOLLOW) {
            Ok(Some(file)) => {
                let known = file.metadata()?;
                Ok(Some(OpenFile { inode: (known.dev(), known.ino()), file: BufReader::new(file), left: None }))
            }
            Ok(None) => Ok(None),
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(cause) => Err(cause),
        }
    }

    /// Ends the sequence at the current end of the files. Otherwise it would never end if the unit writes faster than
    /// this program reads.
    pub fn stop_at_current_end(&mut self) -> io::Result<()> {
        for open in &mut self.files {
            open.left = Some(open.file.get_ref().metadata()?.len());
        }
        Ok(())
    }

    /// Skips all but the last `count` whole lines. Returns how many lines are left.
    pub fn keep_last(&mut self, count: u64) -> io::Result<u64> {
        let mut seen = 0;
        for index in (0..self.files.len()).rev() {
            let Some(open) = self.files.get_mut(index) else { break };
            let end = match open.left {
                Some(left) => left,
                None => open.file.get_ref().metadata()?.len(),
            };
            if let Some(start) = start_of_last(open.file.get_ref(), end, count, &mut seen)? {
                open.file.seek(SeekFrom::Start(start))?;
                open.left = open.left.map(|left| left.saturating_sub(start));
                self.files.drain(..index);
                return Ok(count);
            }
        }
        Ok(seen)
    }

    /// Limits the sequence to the lines from `from` on and, if given, before `to`. If the file of `from` was deleted,
    /// it was older than all others, so all lines are later.
    pub fn restrict_to(&mut self, from: &Start, to: Option<&Start>) -> io::Result<()> {
        self.stop_at_current_end()?;
        if let Some(to) = to {
            let last = self.file_index(to)?;
            self.files.truncate(last.map_or(0, |last| last + 1));
            if let Some(open) = self.files.back_mut() {
                open.left = open.left.map(|left| left.min(to.at));
            }
        }
        if let Some(first) = self.file_index(from)? {
            self.files.drain(..first);
            if let Some(open) = self.files.front_mut() {
                open.file.seek(SeekFrom::Start(from.at))?;
                open.left = open.left.map(|left| left.saturating_sub(from.at));
            }
        }
        Ok(())
    }

    /// The index in `files` of the file that contains the position `start`.
    fn file_index(&self, start: &Start) -> io::Result<Option<usize>> {
        for (index, open) in self.files.iter().enumerate().filter(|(_, open)| open.inode.1 == start.inode) {
            let mut first = [0; HEAD_BYTES];
            let length = open.file.get_ref().read_at(&mut first, 0)?;
            if head(first.get(..length).unwrap_or_default()) == start.head {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    /// Returns the next whole line without consuming it; `None` if there is none yet.
    pub fn peek(&mut self) -> io::Result<Option<&Entry>> {
        self.peek_within(&ALL_TIMES)
    }

    /// Like [`LogReader::peek`], but skips the lines of other `times`. It has to read them: a clock may step back.
    pub fn peek_within(&mut self, times: &RangeInclusive<Stamp>) -> io::Result<Option<&Entry>> {
        while self.next.is_none() {
            let more = self.files.len() > 1;
            let Some(open) = self.files.front_mut() else { break };
            let read = (&mut open.file).take(open.left.unwrap_or(u64::MAX)).read_until(b'\n', &mut self.partial)?;
            open.left = open.left.map(|left| left.saturating_sub(read as u64));
            if self.partial.ends_with(b"\n") {
                self.next = self.take_partial(times);
            } else if more {
                // An older file that ends within a line does not grow any more, so the rest counts as a line.
                self.files.pop_front();
                self.next = self.take_partial(times);
            } else {
                break;
            }
        }
        Ok(self.next.as_ref())
    }

    /// Takes the next whole line.
    pub fn take(&mut self) -> Option<Entry> {
        self.next.take()
    }

    /// Takes the beginning of a line that has no newline yet, as if it were whole. One of other `times` is dropped.
    pub fn take_partial(&mut self, times: &RangeInclusive<Stamp>) -> Option<Entry> {
        if let Some([time @ .., b' ']) = self.partial.first_chunk::<TIMESTAMP_PREFIX_BYTES>()
            && matches!(time, [b'0'..=b'9', .., b'Z'])
        {
            self.time = *time;
        }
        if self.partial.is_empty() || !times.contains(&self.time) {
            self.partial.clear();
            return None;
        }
        Some(Entry { text: std::mem::take(&mut self.partial), time: self.time })
    }
}

/// The units that have log files. Ignores links, and names with control characters, which `logd` never creates.
pub(crate) fn names(log_files: &LogFiles) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(&log_files.directory)? {
        let entry = entry?;
        if entry.file_type().is_ok_and(|kind| kind.is_symlink()) {
            continue;
        }
        let file = entry.file_name();
        let text = file.to_string_lossy();
        let Some((name, end)) = text.rsplit_once(".log") else { continue };
        if log_files.rotation(end).is_some() && !name.is_empty() && printable(name) == name {
            names.push(name.to_owned());
        }
    }
    names.sort();
    names.dedup();
    Ok(names)
}

/// The highest rotation number among the files of `name`; 0 if there are none.
fn highest_rotation(log_files: &LogFiles, name: &str) -> io::Result<u32> {
    let mut largest = 0;
    let entries = match fs::read_dir(&log_files.directory) {
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(0),
        entries => entries?,
    };
    for entry in entries {
        let file = entry?.file_name();
        let end = file.to_str().and_then(|file| file.strip_prefix(name)?.strip_prefix(".log"));
        largest = largest.max(end.and_then(|end| log_files.rotation(end)).unwrap_or(0));
    }
    Ok(largest)
}

impl LogFiles {
    /// The path of the index of these files.
    pub fn index(&self) -> PathBuf {
        self.directory.join(format!("{INDEX_FILE}{}", self.suffix))
    }

    /// The rotation number of a log file, from the part of its name after `.log`; `None` if it is not one of these
    /// files.
    fn rotation(&self, end: &str) -> Option<u32> {
        let end = end.strip_prefix(self.suffix.as_str())?;
        if end.is_empty() {
            return Some(0);
        }
        let digits = end.strip_prefix('.')?;
        // There are at most 99 older files.
        digits.parse().ok().filter(|rotation| (1..100).contains(rotation) && !digits.starts_with(['+', '0']))
    }
}

/// The offset in `file` at which the last `count` lines begin. Only the first `end` bytes are searched; `seen` counts
/// the lines found so far, also in newer files. `None` if the lines begin in an older file.
fn start_of_last(file: &File, end: u64, count: u64, seen: &mut u64) -> io::Result<Option<u64>> {
    let mut end = end;
    let mut chunk = vec![0; CHUNK_BYTES];
    while end > 0 {
        let size = end.min(CHUNK_BYTES as u64);
        let buffer = chunk.get_mut(..usize::try_from(size).unwrap_or(CHUNK_BYTES)).unwrap_or_default();
        file.read_exact_at(buffer, end - size)?;
        for (at, _) in buffer.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
            if *seen == count {
                return Ok(Some(end - size + at as u64 + 1));
            }
            *seen += 1;
        }
        end -= size;
    }
    Ok(None)
}

/// The last `count` whole lines of `unit` that were written since `started`, in milliseconds of Unix time. They are
/// escaped for a terminal. Empty if none can be read.
pub(crate) fn tail(target: &Target, unit: &str, count: u64, started: u64) -> Vec<String> {
    let range = TimeRange { since: Some(started), until: None };
    read_tail(target, unit, count, range).unwrap_or_default()
}

fn read_tail(target: &Target, unit: &str, count: u64, range: TimeRange) -> io::Result<Vec<String>> {
    let mut log_reader = LogReader::open(&files(target), unit)?;
    log_reader.stop_at_current_end()?;
    log_reader.keep_last(count)?;
    let mut lines = Vec::new();
    let times = range.stamps();
    while log_reader.peek_within(&times)?.is_some()
        && let Some(entry) = log_reader.take()
    {
        let mut line = Vec::new();
        escape(entry.text.trim_ascii_end(), &mut line);
        lines.push(String::from_utf8_lossy_owned(line));
    }
    Ok(lines)
}

/// The time range of the printed lines, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TimeRange {
    pub since: Option<u64>,
    pub until: Option<u64>,
}

impl TimeRange {
    /// The range in the format of the log files. A year with five digits is later than all.
    pub fn stamps(self) -> RangeInclusive<Stamp> {
        let of = |millis| Stamp::try_from(stamp(millis).as_bytes()).unwrap_or(*ALL_TIMES.end());
        self.since.map_or(*ALL_TIMES.start(), of)..=self.until.map_or(*ALL_TIMES.end(), of)
    }
}

/// The log files of a node. If several PID 1s write into its directory, each has its own suffix, and the index with
/// that suffix names the PID 1 that owns it.
pub(crate) fn files(target: &Target) -> LogFiles {
    let directory = spare_logs::find(target).unwrap_or_else(|| target.root().join("var/log/cluster-os"));
    let numbered = |number| LogFiles { directory: directory.clone(), suffix: start_index::suffix(number) };
    if !numbered(2).index().exists() || (target.root.is_some() && target.pid.is_none()) {
        return numbered(1);
    }
    let Ok(namespace) = process::namespace(target.pid) else { return numbered(1) };
    let pid = Document::open(target).and_then(|document| document.read()).map_or(1, |parsed| parsed.status.pid);
    let owner = format!("{namespace} {pid}");
    for candidate in (1..).map(numbered) {
        let Ok(index) = read_text(&candidate.index(), libc::O_NOFOLLOW) else { break };
        if start_index::owner(index.as_bytes()) == Some(&owner) {
            return candidate;
        }
    }
    numbered(1)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::Write;

    use super::{LogFiles, LogReader, names};

    fn log_files(directory: &std::path::Path) -> LogFiles {
        LogFiles { directory: directory.to_owned(), suffix: String::new() }
    }

    #[test]
    fn lines_appended_after_the_end_was_set_are_not_read() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path().to_owned();
        fs::write(directory.join("a.log"), "1\n2\n3\n").expect("written");
        let mut file = File::options().append(true).open(directory.join("a.log")).expect("open");

        for (count, expected) in [(u64::MAX, "1\n2\n3\n"), (2, "2\n3\n")] {
            fs::write(directory.join("a.log"), "1\n2\n3\n").expect("written");
            let mut log_reader = LogReader::open(&log_files(&directory), "a").expect("open");
            log_reader.stop_at_current_end().expect("known");
            file.write_all(b"4\n").expect("written");
            log_reader.keep_last(count).expect("found");

            let mut text = Vec::new();
            while log_reader.peek().expect("read").is_some() {
                text.extend(log_reader.take().expect("a line").text);
                file.write_all(b"5\n").expect("written");
                assert!(text.len() < 20, "no end");
            }
            assert_eq!(String::from_utf8_lossy(&text), expected, "{count}");
        }
    }

    #[test]
    fn a_file_that_is_deleted_is_read_to_its_end() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path().to_owned();
        let path = directory.join("a.log");

        let rotate = |older: Option<&str>| {
            fs::write(&path, "1\n").expect("written");
            let mut log_reader = LogReader::open(&log_files(&directory), "a").expect("open");
            fs::write(&path, "1\n2\n").expect("written");
            fs::remove_file(&path).expect("deleted");
            fs::write(&path, "3\n").expect("written");
            if let Some(text) = older {
                fs::write(directory.join("a.log.1"), text).expect("written");
            }

            let missed = log_reader.refresh().expect("read");
            let mut text = String::new();
            while log_reader.peek().expect("read").is_some() {
                text.push_str(&String::from_utf8_lossy(&log_reader.take().expect("a line").text));
            }
            (missed, text)
        };

        assert_eq!(rotate(None), (false, "1\n2\n3\n".to_owned()));
        // If older files are kept, the file was renamed before it was deleted, so lines may be missing.
        assert_eq!(rotate(Some("2.5\n")), (true, "1\n2\n2.5\n3\n".to_owned()));
    }

    /// Writes `count` files with one line each, and rotates them as `logd` does.
    fn rotate_often(directory: &std::path::Path, count: u32) {
        let path = |rotation: u32| directory.join(format!("web.log.{rotation}"));
        for number in 0..count {
            fs::write(directory.join("web.log"), format!("{number}\n")).unwrap();
            for rotation in (1..=number).rev() {
                fs::rename(path(rotation), path(rotation + 1)).unwrap();
            }
            fs::rename(directory.join("web.log"), path(1)).unwrap();
        }
    }

    #[test]
    fn several_rotations_during_one_search_keep_the_order() {
        const FILES: u32 = 12;
        let expected: String = (0..FILES).map(|number| format!("{number}\n")).collect();

        for _ in 0..300 {
            let scratch = tempfile::tempdir().unwrap();
            let log_files = LogFiles { directory: scratch.path().to_owned(), suffix: String::new() };
            let mut reader = LogReader::open(&log_files, "web").unwrap();

            std::thread::scope(|scope| {
                let writer = scope.spawn(|| rotate_often(scratch.path(), FILES));
                while !writer.is_finished() {
                    reader.refresh().unwrap();
                }
            });
            reader.refresh().unwrap();

            let mut text = Vec::new();
            while reader.peek().unwrap().is_some() {
                text.extend(reader.take().unwrap().text);
            }
            assert_eq!(String::from_utf8_lossy(&text), expected);
        }
    }

    #[test]
    fn unit_name_ends_at_the_last_dot_log() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path().to_owned();

        for name in [
            "web.login.log",
            "web.login.log.1",
            "a.log.log",
            "web.logs",
            "b.login",
            "c\x1b[2J.log",
            "d.log-2",
            "d.log-2.1",
        ] {
            fs::write(directory.join(name), "").expect("written");
        }

        assert_eq!(names(&log_files(&directory)).expect("listed"), ["a.log", "web.login"]);
        // The files of another PID 1 that writes into the same directory.
        assert_eq!(names(&LogFiles { suffix: "-2".into(), ..log_files(&directory) }).expect("listed"), ["d"]);
    }
}
