//! `supervisorctl tail`: prints the end of a program's own log file, or of the log that `logd` keeps.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{iter, thread};

use super::private_directory;
use crate::readers::log_reader::{LogReader, files};
use crate::readers::untrusted_files::open_regular;
use crate::target::Target;
use units::control::status::is_private_directory;
use units::logs::line::text_after_time;

/// The number of bytes that `tail` prints by default.
pub(super) const DEFAULT_BYTES: u64 = 1600;
/// The number of lines that corresponds to [`DEFAULT_BYTES`], for a log that is read by lines.
const DEFAULT_LINES: u64 = 20;
/// How often `tail -f` looks for new output, as in Supervisor.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);
/// How much `tail -f` reads at once. A slow client may be far behind.
const FOLLOW_BYTES: u64 = 64 << 10;

/// The log of a program, or of supervisord.
pub(super) enum Log<'a> {
    File(&'a str),
    /// What `logd` keeps of a unit.
    Unit(&'a Target, &'a str),
}

impl Log<'_> {
    /// Its last `bytes`.
    pub fn end(&self, bytes: u64) -> io::Result<Vec<u8>> {
        match *self {
            Log::File(path) if Path::new(path).parent().is_some_and(is_private_directory) => {
                tail_of_private_file(path, bytes)
            }
            Log::File(path) => tail_of_file(path, bytes),
            Log::Unit(target, unit) => tail_of_unit(target, unit, bytes),
        }
    }

    pub fn size(&self) -> io::Result<u64> {
        match *self {
            Log::File(path) => Ok(fs::metadata(locate(path))?.len()),
            Log::Unit(target, unit) => {
                let mut reader = open_unit(target, unit)?;
                lines(&mut reader).map(|line| Ok(line?.len() as u64)).sum()
            }
        }
    }

    /// At most `length` bytes from `offset` on.
    pub fn part(&self, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        match *self {
            Log::File(path) => {
                let mut file = open_end(path, 0)?;
                file.seek(SeekFrom::Start(offset))?;
                let mut text = Vec::new();
                file.take(length).read_to_end(&mut text).map(|_| text)
            }
            Log::Unit(target, unit) => {
                let mut text = read_lines(&mut open_unit(target, unit)?, offset, length)?;
                text.truncate(usize::try_from(length).unwrap_or(usize::MAX));
                Ok(text)
            }
        }
    }

    /// Passes the end of the log, and then all that is added, to `show`, until `show` returns false. `show` is also
    /// called with an empty text, so that it can notice a client that has left.
    pub fn follow(&self, show: &dyn Fn(&[u8]) -> bool) -> io::Result<()> {
        match *self {
            Log::File(path) => follow_file(path, show),
            Log::Unit(target, unit) => follow_unit(target, unit, show),
        }
    }
}

/// The present path of a log. An automatic one moves with the private directory.
fn locate(path: &str) -> PathBuf {
    match private_directory::split(Path::new(path)) {
        Some((directory, name)) => private_directory::locate(directory).join(name),
        None => PathBuf::from(path),
    }
}

/// Opens the file at `path`, at most `bytes` before its end.
fn open_end(path: &str, bytes: u64) -> io::Result<File> {
    let mut file = open_regular(&locate(path), 0)?.ok_or(io::ErrorKind::NotFound)?;
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(bytes)))?;
    Ok(file)
}

/// The last `bytes` of a file.
fn tail_of_file(path: &str, bytes: u64) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    open_end(path, bytes)?.take(bytes).read_to_end(&mut text).map(|_| text)
}

/// The last `bytes` of an automatic log. It is rotated far more often than Supervisor's, so its backup counts too.
fn tail_of_private_file(path: &str, bytes: u64) -> io::Result<Vec<u8>> {
    // The backup is read first, so that a rotation between the two reads repeats nothing.
    let mut text = tail_of_file(&format!("{path}.1"), bytes).unwrap_or_default();
    text.extend(tail_of_file(path, bytes)?);
    Ok(text.split_off(text.len().saturating_sub(usize::try_from(bytes).unwrap_or(usize::MAX))))
}

/// Opens what `unit` has written so far.
fn open_unit(target: &Target, unit: &str) -> io::Result<LogReader> {
    let mut reader = LogReader::open(&files(target), unit)?;
    reader.stop_at_current_end().map(|()| reader)
}

/// The last `bytes` that `unit` has written.
fn tail_of_unit(target: &Target, unit: &str, bytes: u64) -> io::Result<Vec<u8>> {
    let mut reader = open_unit(target, unit)?;
    // Each line has at least one byte, so the last `bytes` lines contain the last `bytes` bytes.
    reader.keep_last(bytes)?;

    let mut text = VecDeque::new();
    for line in lines(&mut reader) {
        text.extend(line?);
        text.drain(..text.len().saturating_sub(usize::try_from(bytes).unwrap_or(usize::MAX)));
    }
    Ok(text.into())
}

/// Passes the end of a file and all that is added to `show`, across rotations, until that returns false.
fn follow_file(path: &str, show: &dyn Fn(&[u8]) -> bool) -> io::Result<()> {
    let mut file = open_end(path, DEFAULT_BYTES)?;
    loop {
        let inode = file.metadata()?.ino();
        let position = file.stream_position()?;
        let is_rotated = fs::metadata(locate(path)).is_ok_and(|now| now.ino() != inode || now.len() < position);
        let mut text = Vec::new();
        (&file).take(FOLLOW_BYTES).read_to_end(&mut text)?;
        if !show(&text) {
            return Ok(());
        }
        if text.len() as u64 == FOLLOW_BYTES {
            continue;
        }

        if is_rotated {
            // The new file is read from its start.
            file = open_end(path, u64::MAX)?;
        }
        thread::sleep(FOLLOW_INTERVAL);
    }
}

/// The lines that `reader` has now, without their times.
fn lines(reader: &mut LogReader) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    iter::from_fn(|| match reader.peek() {
        Ok(_) => reader.take().map(|entry| Ok(text_after_time(&entry.text, &entry.time).to_vec())),
        Err(cause) => Some(Err(cause)),
    })
}

/// Skips `offset` bytes of [`lines`], and reads to the end of the line that completes `length` bytes.
fn read_lines(reader: &mut LogReader, mut offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    for line in lines(reader) {
        let line = line?;
        text.extend_from_slice(usize::try_from(offset).ok().and_then(|start| line.get(start..)).unwrap_or_default());
        offset = offset.saturating_sub(line.len() as u64);
        if text.len() as u64 >= length {
            break;
        }
    }
    Ok(text)
}

/// Like [`follow_file`], for the log of `unit`.
fn follow_unit(target: &Target, unit: &str, show: &dyn Fn(&[u8]) -> bool) -> io::Result<()> {
    let mut reader = LogReader::open(&files(target), unit)?;
    reader.keep_last(DEFAULT_LINES)?;
    loop {
        let text = read_lines(&mut reader, 0, FOLLOW_BYTES)?;
        if !show(&text) {
            return Ok(());
        }
        if (text.len() as u64) < FOLLOW_BYTES {
            thread::sleep(FOLLOW_INTERVAL);
            reader.refresh()?;
        }
    }
}
