//! Writes the log lines of PID 1 without ever blocking. If a stuck console or pipe does not accept a line, it is
//! dropped and counted. The count is logged when a write succeeds again.

use std::io::{self, Write};
use std::os::fd::{IntoRawFd, RawFd};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU32, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use env_logger::Target;
use log::LevelFilter;

use sys::descriptor::{self, SharedFileKind};
use units::logs::line::{Line, stamp};
use units::logs::output::{self, Output};

/// The text of an error, as a clause.
pub use base::logging::reason as cause;

/// The name in front of every line.
pub const PROGRAM: &str = "clusteros-init";

/// The descriptor of our stderr: a separate open file description, or 2 itself.
static CONSOLE: AtomicI32 = AtomicI32::new(2);
/// Whether other processes share `CONSOLE`, which may then block.
static SHARED: AtomicBool = AtomicBool::new(true);
/// The kind of the shared file, once that was checked.
static KIND: OnceLock<SharedFileKind> = OnceLock::new();
/// The pipe to `logd`; -1 while there is none.
static PIPE: AtomicI32 = AtomicI32::new(-1);
/// The number of lines dropped since the last one that was written.
static LOST_LINES: AtomicU32 = AtomicU32::new(0);

/// Sends the log lines up to the level `max` to our stderr from now on. [`log::set_max_level`] may change the
/// level later.
pub fn start(max: LevelFilter) {
    sys::logger::init(PROGRAM, Target::Pipe(Box::new(LogWriter)), LevelFilter::Debug);
    log::set_max_level(max);
}

/// Opens our stderr again as a separate file description, unless that is done. This needs `/proc`, which is missing
/// early in the boot of a machine. Until then, a line takes the slower way of [`SharedFileKind`].
pub fn reopen() {
    if !SHARED.load(Ordering::Relaxed) {
        return;
    }
    if let Ok(own) = descriptor::reopen_for_writing(2) {
        CONSOLE.store(own.into_raw_fd(), Ordering::Relaxed);
        SHARED.store(false, Ordering::Relaxed);
    }
}

/// Sends log lines to `pipe`, which must be non-blocking and stay open until [`to_console`] is called.
pub fn to_pipe(pipe: RawFd) {
    PIPE.store(pipe, Ordering::Relaxed);
}

/// Whether log lines go to `logd`.
pub fn goes_to_logd() -> bool {
    PIPE.load(Ordering::Relaxed) != -1
}

/// The number of lines dropped since the last one that was written.
pub fn lost() -> u32 {
    LOST_LINES.load(Ordering::Relaxed)
}

/// Adds the number of lines that the program before a re-exec has dropped.
pub fn resume(lost: u32) {
    LOST_LINES.fetch_add(lost, Ordering::Relaxed);
}

/// Sends log lines to our stderr again.
pub fn to_console() {
    PIPE.store(-1, Ordering::Relaxed);
}

/// The descriptor of our stderr. It is non-blocking if that is possible.
pub fn console() -> RawFd {
    CONSOLE.load(Ordering::Relaxed)
}

/// Writes `text`, which ends in a newline, without a prefix. Each line is a separate write, so that only whole lines
/// are dropped.
pub fn text(text: &str) {
    for line in text.split_inclusive('\n') {
        write_line(line.as_bytes());
    }
}

/// Receives each line from the logger.
struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        write_line(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes a line, and before it the number of lines that were dropped, if there are any.
fn write_line(line: &[u8]) {
    let lost = LOST_LINES.load(Ordering::Relaxed);
    if lost > 0 {
        let warning = format!("{PROGRAM}: warning: {lost} lines were lost; the log took no more\n");
        if !try_write(warning.as_bytes()) {
            LOST_LINES.store(lost.saturating_add(1), Ordering::Relaxed);
            return;
        }
        LOST_LINES.store(0, Ordering::Relaxed);
    }
    if !try_write(line) {
        LOST_LINES.fetch_add(1, Ordering::Relaxed);
    }
}

/// The line as `logd` would show it, if the environment asks for JSON. A log collector reads our stderr as well as the
/// output of `logd`, and expects one format.
fn as_json(line: &[u8]) -> Option<Vec<u8>> {
    let format = std::env::var_os(output::VARIABLE)?;
    if Output::named(&format) != Some(Output::Json) {
        return None;
    }

    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let millis = u64::try_from(now.as_millis()).unwrap_or(0);
    let line = Line { text: line.trim_suffix(b"\n"), goes_on: false };

    let mut json = Vec::new();
    output::format_json(&stamp(millis), output::INIT, true, line, &mut json);
    Some(json)
}

/// Writes a line. Returns whether it was written whole.
fn try_write(line: &[u8]) -> bool {
    let pipe = PIPE.load(Ordering::Relaxed);
    let console = CONSOLE.load(Ordering::Relaxed);
    let json = if pipe == -1 { as_json(line) } else { None };
    let line = json.as_deref().unwrap_or(line);
    let written = match (pipe, SHARED.load(Ordering::Relaxed)) {
        (-1, true) => KIND.get_or_init(|| SharedFileKind::of(console)).write(console, line),
        (-1, false) => descriptor::write_once(console, line),
        _ => descriptor::write_once(pipe, line),
    };
    written == Ok(line.len())
}
