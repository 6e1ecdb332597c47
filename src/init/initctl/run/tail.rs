//! `supervisorctl tail`: prints the end of a program's own log file, or of the log that `logd` keeps.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;
use std::time::Duration;

use crate::commands::logs::{self, JournalOptions, LogOptions};
use crate::exit_code::Error;
use crate::readers::log_reader::{LogReader, TimeRange, files};
use crate::readers::untrusted_files::open_regular;
use crate::target::Target;
use units::logs::line::text_after_time;

/// The number of bytes that `tail` prints by default.
pub(super) const DEFAULT_BYTES: u64 = 1600;
/// The number of lines that stands for as many bytes.
const DEFAULT_LINES: u64 = 20;
/// How often `tail -f` looks for new output, as in Supervisor.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);

/// Opens the file at `path`, at most `bytes` before its end.
fn open_end(path: &str, bytes: u64) -> io::Result<File> {
    let mut file = open_regular(Path::new(path), 0)?.ok_or(io::ErrorKind::NotFound)?;
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(bytes)))?;
    Ok(file)
}

/// The last `bytes` of a file.
pub(super) fn of_file(path: &str, bytes: u64) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    open_end(path, bytes)?.take(bytes).read_to_end(&mut text).map(|_| text)
}

/// The last `bytes` that `unit` has written.
pub(super) fn of_unit(target: &Target, unit: &str, bytes: u64) -> io::Result<Vec<u8>> {
    let mut reader = LogReader::open(&files(target), unit)?;
    reader.stop_at_current_end()?;
    // Each line has at least one byte.
    reader.keep_last(bytes)?;
    let mut text = Vec::new();
    while let Some(entry) = reader.peek()? {
        text.extend_from_slice(text_after_time(&entry.text, &entry.time));
        reader.take();
    }
    Ok(text.split_off(text.len().saturating_sub(usize::try_from(bytes).unwrap_or(usize::MAX))))
}

/// Passes the end of a file and all that is added to `show`, across rotations, until that returns false.
pub(super) fn follow_file(path: &str, show: &dyn Fn(&[u8]) -> bool) -> io::Result<()> {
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

/// Prints the end of the log of `unit`, and all that is added.
pub(super) fn follow_unit(target: &Target, unit: &str) -> Result<u8, Error> {
    logs::run(LogOptions {
        names: vec![unit.to_owned()],
        follow: true,
        previous: false,
        count: DEFAULT_LINES,
        range: TimeRange::default(),
        journal: Some(JournalOptions { cat: true, quiet: true }),
        target: target.clone(),
    })
}
