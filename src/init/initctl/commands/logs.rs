//! `initctl logs`: prints the lines of units from their log files.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::io::{self, IsTerminal};
use std::iter::repeat_n;
use std::ops::RangeInclusive;
use std::os::fd::{AsFd, AsRawFd};
use std::time::SystemTime;

use log::warn;
use nix::sys::inotify::AddWatchFlags;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::previous_logs;
use crate::display::calendar::{self, TIME_FORMATS};
use crate::display::systemd::{self, strip_service_suffix};
use crate::exit_code::{Error, FAILURE, OK};
use crate::output::{print, stdout_pipe};
use crate::readers::directory_watch::Watch;
use crate::readers::log_reader::{ALL_TIMES, Entry, LogFiles, LogReader, Stamp, TimeRange, files, names};
use crate::readers::status_document::{Document, hint};
use crate::target::Target;
use crate::terminal::Terminal;
use base::logging::reason;
use base::suggest;
use base::text::pattern::{is_pattern, matches_pattern};
use base::text::printable;
use sys::{Errno, Pidfd, Wait};
use units::logs::line::{escape, escape_keeping_colours, text_after_time};
use units::unit::is_valid_name;

/// The size at which the output buffer is flushed.
const OUTPUT_BUFFER_BYTES: usize = 64 * 1024;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LogOptions {
    /// The units; empty for all.
    pub names: Vec<String>,
    pub follow: bool,
    /// Only the lines of the previous process of each unit.
    pub previous: bool,
    /// The number of last lines to print; `u64::MAX` for all.
    pub count: u64,
    pub range: TimeRange,
    /// The options of `journalctl`, if it was called by that name.
    pub journal: Option<JournalOptions>,
    pub target: Target,
}

/// The options that only `journalctl` has. Under that name, a unit without lines is not an error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct JournalOptions {
    /// Prints only the text, without time and name.
    pub cat: bool,
    /// Does not print that there are no entries.
    pub quiet: bool,
}

/// Parses the value of `--since`: a time, or a duration before now.
pub(crate) fn parse_since(text: &str) -> Result<u64, String> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let now = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    let moment = calendar::parse(text, now).or_else(|| calendar::parse(&format!("-{text}"), now));
    moment.ok_or_else(|| format!("it is not a time (a time is \"10m\", {TIME_FORMATS})"))
}

pub(crate) fn parse_count(text: &str) -> Result<u64, &'static str> {
    let count = if text == "all" { Some(u64::MAX) } else { base::text::number(text) };
    count.ok_or("it is neither a number of lines nor \"all\"")
}

/// Prints the lines that `options` selects. Returns the exit code.
pub(crate) fn run(options: LogOptions) -> Result<u8, Error> {
    // All log files of all units stay open at the same time: raise RLIMIT_NOFILE to the hard limit.
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
    let mut printer = Printer::open(options)?;
    if printer.options.previous {
        printer.previous()?;
    } else {
        printer.run()?;
    }
    Ok(OK)
}

/// A running `logs` command: its options, its open files and its output buffer.
struct Printer {
    options: LogOptions,
    files: LogFiles,
    watch: Option<Watch>,
    /// The log directory was removed and does not exist again yet.
    directory_missing: bool,
    /// With `--follow`: a pidfd of the process of `--pid`, until that process exits.
    pidfd: Option<Pidfd>,
    log_readers: Vec<LogReader>,
    /// The time of the next line of each reader that has one, with its index.
    heads: BinaryHeap<Reverse<(Stamp, usize)>>,
    /// The indices of the other readers, except those that have ended.
    waiting: Vec<usize>,
    /// The length of the longest name of a reader.
    name_width: usize,
    /// The output is a terminal, so control characters are escaped.
    escape_controls: bool,
    /// The colours of the lines are kept.
    coloured: bool,
    /// At least one line was printed.
    has_printed: bool,
    buffer: Vec<u8>,
}

impl Printer {
    /// Opens the log files of the selected units. Fails or warns if a unit has no lines.
    fn open(options: LogOptions) -> Result<Printer, Error> {
        let files = files(&options.target);
        let escape_controls = io::stdout().is_terminal();
        let coloured = Terminal::detect().colours;

        let mut printer = Printer {
            options,
            files,
            watch: None,
            directory_missing: false,
            pidfd: None,
            log_readers: Vec::new(),
            heads: BinaryHeap::new(),
            waiting: Vec::new(),
            name_width: 0,
            escape_controls,
            coloured,
            has_printed: false,
            buffer: Vec::new(),
        };

        if printer.options.follow {
            // Start the watch before any file is read, so that no later line is missed.
            printer.watch = Some(printer.watch().map_err(|errno| printer.unable(&errno.into()))?);
            printer.pidfd = printer.options.target.pid.and_then(|pid| Pidfd::of(pid).ok());
        }

        let known = names(&printer.files).map_err(|cause| printer.unable(&cause))?;
        printer.options.names = expand_patterns(&printer.options.names, &known, &printer.options.target);
        for name in &mut printer.options.names {
            *name = resolve_name(name, &known, &printer.options.target).unwrap_or_else(|| name.clone());
        }

        let all = if printer.options.names.is_empty() { &known } else { &printer.options.names }.clone();
        for name in &all {
            let mut log_reader = LogReader::open(&printer.files, name).map_err(|cause| printer.unable(&cause))?;
            if log_reader.is_empty() && printer.options.names.is_empty() {
                // The file in the directory is not a log.
                continue;
            }

            if !printer.options.follow {
                log_reader.stop_at_current_end().map_err(|cause| printer.unable(&cause))?;
            }

            if log_reader.is_empty() && printer.options.journal.is_none() {
                let status = Document::open(&printer.options.target).and_then(|document| document.read());
                let is_in_table = status.is_ok_and(|read| read.status.units.iter().any(|unit| unit.name == *name));
                let directory = printer.files.directory.display();
                let next = advice(name, &known);
                match (is_in_table, printer.options.follow) {
                    (true, true) => {}
                    (true, false) => warn!("{name} has written nothing yet"),
                    (false, true) => {
                        warn!(
                            "unable to show the lines of {name} yet: none are kept in {directory}; waiting for them; {next}"
                        );
                    }
                    (false, false) => {
                        let text = format!("unable to show the lines of {name}: none are kept in {directory}; {next}");
                        return Err(Error::new(FAILURE, text));
                    }
                }
            }

            printer.add(log_reader);
        }

        Ok(printer)
    }

    fn add(&mut self, log_reader: LogReader) {
        self.name_width = self.name_width.max(log_reader.name.len());
        self.waiting.push(self.log_readers.len());
        self.log_readers.push(log_reader);
    }

    /// Watches the log directory for changes of its files, and for its own removal.
    fn watch(&self) -> Result<Watch, Errno> {
        let flags = AddWatchFlags::IN_MODIFY | AddWatchFlags::IN_CREATE | AddWatchFlags::IN_MOVED_TO;
        Watch::new(&self.files.directory, flags).map(|watch| watch.with_removal(&self.files.directory))
    }

    /// Prints the last lines; with `--follow` also new ones, until PID 1 exits or the output pipe is closed.
    fn run(&mut self) -> Result<(), Error> {
        // Each reader keeps its last `count` lines. The oldest of all those are skipped, so that `count` remain.
        let mut skip = 0;
        if self.options.range != TimeRange::default() {
            self.print_range()?;
        } else if self.options.count != u64::MAX {
            let mut left = 0;
            for index in 0..self.log_readers.len() {
                let count = self.options.count;
                left += self.with_reader(index, |log_reader| log_reader.keep_last(count))?;
            }
            skip = left.saturating_sub(self.options.count);
        }

        loop {
            self.drain(&mut skip)?;
            if !self.wait()? {
                break;
            }
            self.refresh()?;
        }

        // An incomplete last line is printed as it is: this process exits before the rest is written.
        let times = self.options.range.stamps();
        let ends: Vec<(usize, Entry)> = self
            .log_readers
            .iter_mut()
            .enumerate()
            .filter_map(|(index, log_reader)| Some((index, log_reader.take_partial(&times)?)))
            .collect();
        for (index, entry) in ends {
            self.print_line(index, &entry)?;
        }

        if !self.has_printed && !self.options.follow && self.options.journal.is_some_and(|journal| !journal.quiet) {
            self.buffer.extend_from_slice(b"-- No entries --\n");
        }
        self.flush()
    }

    /// Prints the last lines within the time range.
    fn print_range(&mut self) -> Result<(), Error> {
        let times = self.options.range.stamps();
        let max_lines = usize::try_from(self.options.count).unwrap_or(usize::MAX);

        let mut lines = VecDeque::new();
        while let Some((index, entry)) = self.next(&times)? {
            if max_lines == usize::MAX {
                self.print_line(index, &entry)?;
                continue;
            }
            lines.push_back((index, entry));
            if lines.len() > max_lines {
                lines.pop_front();
            }
        }

        for (index, entry) in &lines {
            self.print_line(*index, entry)?;
        }
        self.flush()
    }

    /// Prints the lines of the previous process of each unit.
    fn previous(&mut self) -> Result<(), Error> {
        let count = self.options.count;
        let starts = previous_logs::last_starts(&self.options.target, &self.options.names)?;
        let path = self.files.index();
        let watch = self.watch().map_err(|errno| self.unable(&errno.into()))?;

        let mut all = Vec::new();
        for (index, last) in starts.iter().enumerate() {
            let unit_lines =
                self.with_reader(index, |log_reader| previous_logs::lines(log_reader, &path, last, &watch, count))?;
            all.extend(unit_lines.into_iter().map(|entry| (index, entry)));
        }

        if starts.len() > 1 {
            all.sort_by_key(|(_, entry)| entry.time);
        }

        let skip = all.len().saturating_sub(usize::try_from(count).unwrap_or(usize::MAX));
        for (index, entry) in all.iter().skip(skip) {
            self.print_line(*index, entry)?;
        }
        self.flush()
    }

    /// Prints all complete lines in order of time, without the first `skip`.
    fn drain(&mut self, skip: &mut u64) -> Result<(), Error> {
        while let Some((index, entry)) = self.next(&ALL_TIMES)? {
            if *skip > 0 {
                *skip -= 1;
                continue;
            }
            self.print_line(index, &entry)?;
        }
        self.flush()
    }

    /// Takes the next complete line of these `times`, in order of time. Returns it with the index of its reader.
    fn next(&mut self, times: &RangeInclusive<Stamp>) -> Result<Option<(usize, Entry)>, Error> {
        let mut idle = Vec::new();
        while let Some(index) = self.waiting.pop() {
            match self.with_reader(index, |log_reader| Ok(log_reader.peek_within(times)?.map(|entry| entry.time)))? {
                Some(time) => self.heads.push(Reverse((time, index))),
                None if self.options.follow => idle.push(index),
                None => {}
            }
        }
        self.waiting.append(&mut idle);

        let Some(Reverse((_, index))) = self.heads.pop() else { return Ok(None) };
        self.waiting.push(index);
        let entry = self.log_readers.get_mut(index).and_then(LogReader::take);
        Ok(entry.map(|entry| (index, entry)))
    }

    /// Appends a line of the reader `index` to the output buffer, and writes the buffer if it is full.
    fn print_line(&mut self, index: usize, entry: &Entry) -> Result<(), Error> {
        self.has_printed = true;
        let cat = self.options.journal.is_some_and(|journal| journal.cat);

        if self.options.names.len() != 1 && !cat {
            let name = self.log_readers.get(index).map_or("", |log_reader| &log_reader.name);
            let name = if self.escape_controls { Cow::from(printable(name)) } else { Cow::from(name) };
            self.buffer.extend_from_slice(name.as_bytes());
            self.buffer.extend(repeat_n(b' ', self.name_width.saturating_sub(name.chars().count())));
            self.buffer.extend_from_slice(b" | ");
        }

        let text = entry.text.trim_suffix(b"\n");
        let text = if cat { text_after_time(text, &entry.time) } else { text };
        if self.escape_controls {
            let write = if self.coloured { escape_keeping_colours } else { escape };
            write(text.trim_suffix(b"\r"), &mut self.buffer);
        } else {
            self.buffer.extend_from_slice(text);
        }
        self.buffer.push(b'\n');

        if self.buffer.len() >= OUTPUT_BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), Error> {
        print(self.buffer.drain(..))
    }

    /// Waits until a log file changes or PID 1 exits. Returns whether there may be more lines.
    fn wait(&mut self) -> Result<bool, Error> {
        let Some(watch) = &self.watch else { return Ok(false) };

        let mut wait = Wait::default();
        let output_pipe = stdout_pipe();
        if let Some(fd) = watch.descriptor() {
            wait.add(fd);
        }
        let pidfd = self.pidfd.as_ref().map(|pidfd| pidfd.as_fd().as_raw_fd());
        if let Some(fd) = pidfd {
            wait.add(fd);
        }
        if let Some(fd) = output_pipe {
            wait.add(fd);
        }
        wait.sleep(watch.poll_interval()).map_err(|errno| self.unable(&errno.into()))?;

        if output_pipe.is_some_and(|out| wait.ready(out)) {
            return Ok(false);
        }
        if pidfd.is_some_and(|pidfd| wait.ready(pidfd)) {
            // Return true once more: the last lines are not printed yet.
            self.pidfd = None;
            self.watch = None;
            return Ok(true);
        }

        watch.read_events().map_err(|errno| self.unable(&errno.into()))?;
        if watch.is_removed() || self.directory_missing {
            let watch = self.watch();
            self.directory_missing = watch.as_ref().is_err_and(|errno| *errno == Errno::ENOENT);
            let watch = if self.directory_missing { Ok(Watch::polling()) } else { watch };
            self.watch = Some(watch.map_err(|errno| self.unable(&errno.into()))?);
        }

        Ok(true)
    }

    /// Opens new log files and, if no unit was named, those of new units.
    fn refresh(&mut self) -> Result<(), Error> {
        for index in 0..self.log_readers.len() {
            if self.with_reader(index, LogReader::refresh)? {
                let name = self.log_readers.get(index).map_or("", |log_reader| &log_reader.name);
                warn!(
                    "unable to show some lines of {name}: their files were deleted before they were read; continuing \
                     with the oldest one that is left"
                );
            }
        }

        if self.options.names.is_empty() {
            let names = match names(&self.files) {
                // The directory was removed. It is created again when there is a line to write.
                Err(cause) if cause.kind() == io::ErrorKind::NotFound => Vec::new(),
                names => names.map_err(|cause| self.unable(&cause))?,
            };
            for name in names {
                if self.log_readers.iter().all(|log_reader| log_reader.name != name) {
                    let log_reader = LogReader::open(&self.files, &name).map_err(|cause| self.unable(&cause))?;
                    if !log_reader.is_empty() {
                        self.add(log_reader);
                    }
                }
            }
        }

        Ok(())
    }

    /// Calls `act` with the reader `index`, and converts its error.
    fn with_reader<T>(&mut self, index: usize, act: impl FnOnce(&mut LogReader) -> io::Result<T>) -> Result<T, Error> {
        let Some(log_reader) = self.log_readers.get_mut(index) else { return Err(Error::new(FAILURE, String::new())) };
        act(log_reader).map_err(|cause| self.unable(&cause))
    }

    /// The error that the log directory cannot be read.
    fn unable(&self, cause: &io::Error) -> Error {
        let target = &self.options.target;
        let has_status = || Document::open(target).and_then(|document| document.read()).is_ok();
        let next = if cause.kind() == io::ErrorKind::NotFound && has_status() {
            "logd could not create it; mount a writable volume there"
        } else {
            hint(cause, target)
        };
        Error::new(FAILURE, format!("unable to read {}: {}; {next}", self.files.directory.display(), reason(cause)))
    }
}

/// Resolves `typed`, a unit name with or without `.service`. Searches `known`, the units with log files, and then the
/// status document.
pub(crate) fn resolve_name(typed: &str, known: &[String], target: &Target) -> Option<String> {
    let name_only = if typed == "init.scope" { "init" } else { strip_service_suffix(typed) };
    for name in [typed, name_only] {
        if known.iter().any(|logged| logged == name) {
            return Some(name.to_owned());
        }
    }

    let parsed = Document::open(target).and_then(|document| document.read()).ok()?;
    systemd::find_unit(&parsed.status, typed).map(|unit| unit.name.clone())
}

/// Replaces each pattern in `typed` by the matching logs and units. A pattern without a match stays, and is reported
/// like an unknown name.
fn expand_patterns(typed: &[String], known: &[String], target: &Target) -> Vec<String> {
    if !typed.iter().any(|word| is_pattern(word)) {
        return typed.to_vec();
    }
    let units =
        Document::open(target).and_then(|document| document.read()).map(|read| read.status.units).unwrap_or_default();
    let all = known.iter().chain(units.iter().map(|unit| &unit.name).filter(|name| is_valid_name(name)));
    let mut names = Vec::new();
    for word in typed {
        let found: Vec<_> = all.clone().filter(|name| matches_pattern(strip_service_suffix(word), name)).collect();
        for name in if found.is_empty() { vec![word] } else { found } {
            if !names.contains(name) {
                names.push(name.clone());
            }
        }
    }
    names
}

/// The advice in the message that the unit `name` has no lines.
pub(crate) fn advice(name: &str, known: &[String]) -> String {
    match suggest::nearest(name, known.iter().map(String::as_str)) {
        Some(near) => format!("did you mean \"{near}\"?"),
        None if known.is_empty() => "nothing is kept of any unit".to_owned(),
        None => format!("lines are kept of {}", known.join(", ")),
    }
}
