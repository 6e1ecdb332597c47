//! `supervisorctl tail`: prints the end of a program's own log file, or of the log that `logd` keeps.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;
use std::time::Duration;

use crate::readers::log_reader::{LogReader, files};
use crate::readers::untrusted_files::open_regular;
use crate::target::Target;
use units::logs::line::text_after_time;

/// The number of bytes that `tail` prints by default.
pub(super) const DEFAULT_BYTES: u64 = 1600;
/// The number of lines that stands for as many bytes.
const DEFAULT_LINES: u64 = 20;
/// How often `tail -f` looks for new output, as in Supervisor.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);

/// The log of a program, or of supervisord.
pub(super) enum Log<'a> {
    /// A file with this path.
    File(&'a str),
    /// What `logd` keeps of a unit.
    Unit(&'a Target, &'a str),
}

impl Log<'_> {
    /// Its last `bytes`.
    pub fn end(&self, bytes: u64) -> io::Result<Vec<u8>> {
        match *self {
            Log::File(path) => of_file(path, bytes),
            Log::Unit(target, unit) => of_unit(target, unit, bytes),
        }
    }

    /// Its length.
    pub fn size(&self) -> io::Result<u64> {
        match *self {
            Log::File(path) => Ok(fs::metadata(path)?.len()),
            Log::Unit(..) => Ok(self.end(u64::MAX)?.len() as u64),
        }
    }

    /// At most `length` bytes from `offset` on.
    pub fn part(&self, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        fn read(mut log: impl Read + Seek, offset: u64, length: u64) -> io::Result<Vec<u8>> {
            let mut text = Vec::new();
            log.seek(SeekFrom::Start(offset))?;
            log.take(length).read_to_end(&mut text).map(|_| text)
        }
        match *self {
            Log::File(path) => read(open_end(path, 0)?, offset, length),
            Log::Unit(..) => read(io::Cursor::new(self.end(u64::MAX)?), offset, length),
        }
    }

    /// Passes its end and all that is added to `show`, also if that is nothing, until `show` returns false.
    pub fn follow(&self, show: &dyn Fn(&[u8]) -> bool) -> io::Result<()> {
        match *self {
            Log::File(path) => follow_file(path, show),
            Log::Unit(target, unit) => follow_unit(target, unit, show),
        }
    }
}

/// Opens the file at `path`, at most `bytes` before its end.
fn open_end(path: &str, bytes: u64) -> io::Result<File> {
    let mut file = open_regular(Path::new(path), 0)?.ok_or(io::ErrorKind::NotFound)?;
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(bytes)))?;
    Ok(file)
}

/// The last `bytes` of a file.
fn of_file(path: &str, bytes: u64) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    open_end(path, bytes)?.take(bytes).read_to_end(&mut text).map(|_| text)
}

/// The last `bytes` that `unit` has written.
fn of_unit(target: &Target, unit: &str, bytes: u64) -> io::Result<Vec<u8>> {
    let mut reader = LogReader::open(&files(target), unit)?;
    reader.stop_at_current_end()?;
    // Each line has at least one byte.
    reader.keep_last(bytes)?;
    let mut text = unread(&mut reader)?;
    Ok(text.split_off(text.len().saturating_sub(usize::try_from(bytes).unwrap_or(usize::MAX))))
}

/// Passes the end of a file and all that is added to `show`, across rotations, until that returns false.
fn follow_file(path: &str, show: &dyn Fn(&[u8]) -> bool) -> io::Result<()> {
    let mut file = open_end(path, DEFAULT_BYTES)?;
    loop {
        let (inode, position) = (file.metadata()?.ino(), file.stream_position()?);
        let is_rotated = fs::metadata(path).is_ok_and(|now| now.ino() != inode || now.len() < position);
        let mut text = Vec::new();
        file.read_to_end(&mut text)?;
        if !show(&text) {
            return Ok(());
        }
        if is_rotated {
            file = open_end(path, u64::MAX)?;
        }
        thread::sleep(FOLLOW_INTERVAL);
    }
}

/// The lines that `reader` has now, without their times.
fn unread(reader: &mut LogReader) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    while let Some(entry) = reader.peek()? {
        text.extend_from_slice(text_after_time(&entry.text, &entry.time));
        reader.take();
    }
    Ok(text)
}

/// Like [`follow_file`], for the log of `unit`.
fn follow_unit(target: &Target, unit: &str, show: &dyn Fn(&[u8]) -> bool) -> io::Result<()> {
    let mut reader = LogReader::open(&files(target), unit)?;
    reader.keep_last(DEFAULT_LINES)?;
    while show(&unread(&mut reader)?) {
        thread::sleep(FOLLOW_INTERVAL);
        reader.refresh()?;
    }
    Ok(())
}
