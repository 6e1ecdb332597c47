//! Reads the status document, and requests a new one from the PID 1 that writes it.

use std::cell::{Cell, OnceCell};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use log::warn;
use nix::sys::inotify::AddWatchFlags;
use nix::unistd::{AccessFlags, access};

use super::call::Target;
use super::code::{ABSENT, NO, Unable};
use super::instance::{self, Owner};
use super::reason;
use super::watch::Watch;
use crate::control::Status;
use crate::control::signal::{QUIET, TABLE};
use crate::control::status::VERSION;
use crate::sys::pidfd::Pidfd;
use crate::sys::poll::Wait;
use crate::sys::{Errno, signal};
use crate::unit::duration::short;
use crate::unit::signal::name;
use crate::unit::table::Signal;

/// The time limit for an answer of PID 1, which takes milliseconds. A PID 1 that is slower is very busy, or stopped by
/// a debugger.
pub(super) const ANSWER: Duration = Duration::from_secs(2);

/// The status document of a node: its folder, and the process that writes it.
pub(super) struct Document {
    folder: PathBuf,
    /// Created at the first wait for a change: closing it takes the kernel milliseconds.
    watch: OnceCell<Watch>,
    /// The file at the last check. Compared where inotify does not report changes.
    seen: Cell<Option<Stamp>>,
    /// The process that writes the document. Opened with `watch`; only this descriptor reports that the process has
    /// ended.
    life: OnceCell<Pidfd>,
    /// The process that takes requests, if there is one.
    writer: Writer,
    /// The pid in the document when it was last read.
    named: Cell<Option<i32>>,
}

/// The inode and the change time of the file. Each document is a new file.
type Stamp = (u64, i64, i64);

/// The process that writes the document and takes requests.
enum Writer {
    /// This process, which holds the lock of the folder.
    Proven(i32),
    /// No process takes requests; the text is the reason.
    Gone(&'static str),
    /// The process of `--pid`. No lock proves that it writes the document.
    Process(i32),
    /// The process whose pid is in the document.
    Named,
    /// No process gets a request: only `--root` was given.
    NotAsked,
}

/// The exit code for a failed access: 111 if the file or the process is missing, otherwise 1.
fn code(errno: Option<i32>) -> u8 {
    if matches!(errno, Some(libc::ENOENT | libc::ESRCH)) { ABSENT } else { NO }
}

/// A document, as text and parsed.
pub(super) struct Reading {
    pub text: String,
    pub status: Status,
    /// PID 1 is missing or did not answer: the document shows an earlier state.
    pub stale: bool,
}

impl Document {
    /// Finds the document of the node `of`, and the process that writes it.
    pub fn open(of: &Target) -> Result<Document, Unable> {
        let (folder, owner) = instance::find(of);
        let elsewhere = |cause: String| {
            Err(Unable::new(ABSENT, format!("unable to use the status in {}: {cause}", folder.display())))
        };
        let writer = match (&of.root, of.pid, owner) {
            (Some(_), None, _) => Writer::NotAsked,
            (.., Owner::Process(pid)) => Writer::Proven(pid),
            (_, Some(_), Owner::Inside(pid)) => Writer::Proven(pid),
            (.., Owner::Inside(pid)) => {
                return elsewhere(format!("it is that of process {pid}, the PID 1 of a container; add --pid {pid}"));
            }
            (_, Some(pid), Owner::Elsewhere) => {
                return elsewhere(format!("process {pid} did not write it; has it a unit table?"));
            }
            (.., Owner::Elsewhere) => {
                let next =
                    "the one here has no unit table, or may not write to /run: then give its container one of its own";
                return elsewhere(format!("it is that of another container's PID 1; {next}"));
            }
            (.., Owner::Ended) if was_locked(&folder) => Writer::Gone("the PID 1 that wrote the document has ended"),
            (_, Some(pid), Owner::Unknown | Owner::Ended) => Writer::Process(pid),
            (None, None, Owner::Unknown | Owner::Ended) => Writer::Named,
        };
        access(&folder, AccessFlags::R_OK).map_err(|errno| {
            let (cause, next) = (text(errno), hint(&errno.into(), of));
            Unable::new(code(Some(errno as i32)), format!("unable to read {}: {cause}; {next}", folder.display()))
        })?;
        Ok(Document {
            folder,
            watch: OnceCell::new(),
            seen: Cell::new(None),
            life: OnceCell::new(),
            writer,
            named: Cell::new(None),
        })
    }

    /// Makes PID 1 renew the document of the node `of`, and reads it. If PID 1 does not, warns with the reason and
    /// reads the old document.
    pub fn latest(of: &Target) -> Result<(Document, Reading), Unable> {
        let document = Document::open(of)?;
        let silent = document.renew().err();
        let mut reading = match (document.read(), &silent) {
            (Ok(reading), _) => reading,
            // There is no document because PID 1 did not write it: report that cause.
            (Err(_), Some(silent)) => {
                let next =
                    "nothing can be shown; if it may not write to /run, SIGUSR1 prints the status to its own output";
                return Err(silent.clone().and(next));
            }
            (Err(unable), None) => return Err(unable),
        };
        if let Some(silent) = silent {
            warn!("{silent}; showing what was written {} ago", short(age(&reading.status)));
            reading.stale = silent.code == ABSENT;
        }
        Ok((document, reading))
    }

    /// The present state, for a command that acts on it. Makes PID 1 renew the document, unless its age exceeds
    /// [`SETTLED`]: then it has every change.
    pub fn current(&self) -> Result<Reading, Unable> {
        match self.read() {
            Ok(reading) if age(&reading.status) > SETTLED => Ok(reading),
            Ok(_) | Err(_) => {
                self.renew()?;
                self.read()
            }
        }
    }

    fn path(&self) -> PathBuf {
        self.folder.join(NAME)
    }

    /// Reads and parses the document, without a request to PID 1.
    pub fn read(&self) -> Result<Reading, Unable> {
        let path = self.path();
        let unable = |code, cause: String| Unable::new(code, format!("unable to read {}: {cause}", path.display()));
        let text = regular(&path, libc::O_NOFOLLOW).map_err(|error| {
            unable(code(error.raw_os_error()), format!("{}; is clusteros-init running there?", reason(&error)))
        })?;
        let status: Status = serde_json::from_str(&text).map_err(|cause| {
            unable(NO, format!("it is not a status document ({cause}); is initctl as old as PID 1?"))
        })?;
        if status.version != VERSION {
            let theirs = status.version;
            return Err(unable(NO, format!("its version is {theirs}, not {VERSION}; use its own initctl")));
        }
        self.named.set(Some(status.pid));
        Ok(Reading { text, status, stale: false })
    }

    /// The pid of the process that writes the document, if known.
    pub fn process(&self) -> Option<i32> {
        match self.writer {
            Writer::Process(pid) | Writer::Proven(pid) => Some(pid),
            Writer::Gone(_) => None,
            Writer::Named => self.named.get().or_else(|| Some(self.read().map_or(1, |reading| reading.status.pid))),
            Writer::NotAsked => None,
        }
    }

    /// Returns the pid that takes `signal` as the request `what`. Fails if that process is not clusteros-init, or
    /// neither blocks nor catches the signal: the signal could kill it.
    pub fn request_pid(&self, signal: i32, what: &str) -> Result<i32, Unable> {
        match self.writer {
            Writer::Proven(pid) => return Ok(pid),
            Writer::Gone(cause) => return Err(Unable::new(ABSENT, format!("unable to ask PID 1 {what}: {cause}"))),
            Writer::Process(_) | Writer::Named | Writer::NotAsked => {}
        }
        let pid = self.process().unwrap_or(1);
        let unable = |code, cause: String| Unable::new(code, format!("unable to ask process {pid} {what}: {cause}"));
        let refused = |error: io::Error| unable(code(error.raw_os_error()), reason(&error));
        // The document may be a leftover. Its pid may now be another process, and pid 1 may now be another init.
        let facts = read_proc(pid, "status").map_err(refused)?;
        if matches!(self.writer, Writer::Named) && !named_as_we(&facts) {
            return Err(unable(ABSENT, "it is not clusteros-init".to_owned()));
        }
        if !handles_signal(&facts, signal) {
            let name = name(Signal(signal));
            return Err(unable(ABSENT, format!("it does not wait for {name}, so it is not clusteros-init")));
        }
        Ok(pid)
    }

    /// Sends `signal`, the request `what`, to the process that [`Document::request_pid`] returns.
    pub fn ask(&self, signal: i32, what: &str) -> Result<(), Unable> {
        let nothing = "nothing was asked";
        let pid = self.request_pid(signal, what).map_err(|unable| unable.and(nothing))?;
        // With this value HUP reloads the unit table. Without it, HUP may be passed on to a unit.
        let sent = if signal == libc::SIGHUP { signal::queue(pid, signal, TABLE) } else { signal::send(pid, signal) };
        sent.map_err(|errno| {
            let (code, next) = match errno {
                Errno::EPERM => (NO, "try as root"),
                Errno::ESRCH => (ABSENT, "is the node gone?"),
                _ => (ABSENT, nothing),
            };
            Unable::new(code, format!("unable to ask process {pid} {what}: {}; {next}", text(errno)))
        })
    }

    /// Makes PID 1 write the document anew, and waits for that. The error says why it did not.
    pub fn renew(&self) -> Result<(), Unable> {
        let what = "for its status";
        if matches!(self.writer, Writer::NotAsked) {
            return Ok(());
        }
        let pid = self.request_pid(libc::SIGUSR1, what)?;
        let unable = |code, cause: String| Unable::new(code, format!("unable to ask process {pid} {what}: {cause}"));
        let refused = |error: io::Error| unable(code(error.raw_os_error()), reason(&error));
        self.watch().map_err(refused)?;
        signal::queue(pid, libc::SIGUSR1, QUIET).map_err(|errno| refused(errno.into()))?;
        let end = Instant::now() + ANSWER;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            if self.changed(Some(left)).map_err(refused)? {
                return Ok(());
            }
        }
        Err(unable(ABSENT, format!("no answer within {}", short(ANSWER))))
    }

    /// Checks that PID 1 answers, before the caller sends `signal`, the request `what`. If PID 1 does not answer, for
    /// example because `/run` is full, sends the signal here and returns an error: the outcome is unknown.
    pub fn probe_or_send(&self, signal: i32, what: &str) -> Result<(), Unable> {
        let Err(silent) = self.renew() else { return Ok(()) };
        Err(match self.ask(signal, what) {
            Ok(_) => {
                silent.and("the request was sent nevertheless, and the log of PID 1 has the result (is /run full?)")
            }
            Err(_) => silent.and("nothing was asked"),
        })
    }

    /// Starts to watch the document, so that no later change is missed. Returns whether this is the first call.
    fn watch(&self) -> io::Result<(&Watch, bool)> {
        if let Some(watch) = self.watch.get() {
            return Ok((watch, false));
        }
        let watch = Watch::new(&self.folder, AddWatchFlags::IN_MOVED_TO | AddWatchFlags::IN_CLOSE_WRITE)?;
        if watch.descriptor().is_none() {
            self.was_replaced();
        }
        if let Some(life) = self.process().and_then(|pid| Pidfd::of(pid).ok()) {
            self.life.get_or_init(|| life);
        }
        Ok((self.watch.get_or_init(|| watch), true))
    }

    /// Waits until the document is replaced or `limit` has passed. Returns whether it was replaced; the first call
    /// returns true at once, since it only starts the watch. The end of the process that writes the document is an
    /// error.
    pub fn changed(&self, limit: Option<Duration>) -> io::Result<bool> {
        self.changed_before(limit, None)
    }

    /// Like [`Document::changed`]. Also fails with `BrokenPipe` once the pipe `reader` has no reader.
    pub fn changed_before(&self, limit: Option<Duration>, reader: Option<RawFd>) -> io::Result<bool> {
        let (watch, new) = self.watch()?;
        if new {
            return Ok(true);
        }
        let began = Instant::now();
        loop {
            let mut wait = Wait::default();
            let life = self.life.get().map(|life| life.as_fd().as_raw_fd());
            watch.descriptor().into_iter().chain(life).chain(reader).for_each(|other| wait.add(other));
            let left = limit.map(|limit| limit.saturating_sub(began.elapsed()));
            wait.sleep(watch.pause().into_iter().chain(left).min())?;
            if reader.is_some_and(|reader| wait.ready(reader)) {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            let told = watch.has_changed(NAME)?;
            let replaced = told.unwrap_or_else(|| self.was_replaced());
            if !replaced && life.is_some_and(|life| wait.ready(life)) {
                return Err(io::Error::other("the node has ended"));
            }
            if replaced || told.is_some() || left.is_some_and(|left| left.is_zero()) {
                return Ok(replaced);
            }
        }
    }

    /// Whether the document is another file than at the last call.
    fn was_replaced(&self) -> bool {
        let known = self.path().symlink_metadata().ok();
        let stamp = known.map(|known| (known.ino(), known.ctime(), known.ctime_nsec()));
        self.seen.replace(stamp) != stamp
    }
}

/// Whether the PID 1 that wrote the document in `folder` held its lock. Earlier versions hold none, and a re-exec can
/// start one of them.
fn was_locked(folder: &Path) -> bool {
    let text = regular(&folder.join(NAME), libc::O_NOFOLLOW).unwrap_or_default();
    serde_json::from_str(&text).map_or(true, |status: Status| status.lock.is_some())
}

/// The time since `status` was written; zero if the clock was set back since.
pub(super) fn age(status: &Status) -> Duration {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    now.saturating_sub(Duration::from_millis(status.written))
}

/// After this time a document has every change: PID 1 writes a change at once, or 100 ms after the previous write.
const SETTLED: Duration = Duration::from_millis(500);

const NAME: &str = "status.json";

/// The largest part of a document that is read, in bytes. The document of the largest table has a million.
const LARGEST: u64 = 16 << 20;

/// Opens a regular file that a container may have put there, with additional `flags`. Returns `None` for any other
/// kind, without opening it: that could start a device of this host, or block on a pipe.
pub(super) fn file(path: &Path, flags: i32) -> io::Result<Option<File>> {
    let place = File::options().read(true).custom_flags(flags | libc::O_PATH).open(path)?;
    if !place.metadata()?.is_file() {
        return Ok(None);
    }
    match File::open(format!("/proc/self/fd/{}", place.as_raw_fd())) {
        // Without /proc, no path leads to the files of another container.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            File::options().read(true).custom_flags(flags | libc::O_NONBLOCK).open(path).map(Some)
        }
        opened => opened.map(Some),
    }
}

/// Reads a file as text. Fails if it is not a regular file; see [`file`].
pub(super) fn regular(path: &Path, flags: i32) -> io::Result<String> {
    String::from_utf8(bytes(path, flags)?)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it is not UTF-8 text"))
}

/// Reads a file, up to [`LARGEST`] bytes. Fails if it is not a regular file; see [`file`].
pub(super) fn bytes(path: &Path, flags: i32) -> io::Result<Vec<u8>> {
    let other = || io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file");
    let file = file(path, flags)?.ok_or_else(other)?;
    let mut bytes = Vec::with_capacity(usize::try_from(file.metadata()?.len().min(LARGEST)).unwrap_or(0) + 1);
    file.take(LARGEST).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads the file `name` in `/proc/PID`. The buffer is large enough for one call: these files report no length.
pub(super) fn read_proc(pid: i32, name: &str) -> io::Result<String> {
    let mut text = String::with_capacity(4096);
    File::open(format!("/proc/{pid}/{name}"))?.read_to_string(&mut text)?;
    Ok(text)
}

/// Whether the program of `pid` is called `clusteros-init`.
pub(super) fn bears_our_name(pid: i32) -> io::Result<bool> {
    Ok(named_as_we(&read_proc(pid, "status")?))
}

/// Whether `facts`, the text of `/proc/PID/status`, names the program `clusteros-init`.
fn named_as_we(facts: &str) -> bool {
    facts.lines().next().and_then(|line| line.strip_prefix("Name:")).is_some_and(|name| name.trim() == "clusteros-init")
}

/// Whether `pid` blocks or catches `signal`, so that the signal does not kill it.
pub(super) fn pid_handles_signal(pid: i32, signal: i32) -> io::Result<bool> {
    Ok(handles_signal(&read_proc(pid, "status")?, signal))
}

/// Whether `facts`, the text of `/proc/PID/status`, lists `signal` as blocked or caught.
fn handles_signal(facts: &str, signal: i32) -> bool {
    let mask = |name: &str| {
        let line = facts.lines().find_map(|line| line.strip_prefix(name));
        line.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok()).unwrap_or(0)
    };
    (mask("SigBlk:") | mask("SigCgt:")) & 1 << (signal - 1) != 0
}

/// The text of `errno` for a message.
pub(super) fn text(errno: Errno) -> String {
    reason(&errno.into())
}

/// The advice in the message that a folder of the node cannot be read.
pub(super) fn hint(cause: &io::Error, of: &Target) -> &'static str {
    let ours = || of.pid.is_none() && of.root.is_none() && bears_our_name(1).unwrap_or(false);
    match cause.kind() {
        io::ErrorKind::PermissionDenied => "try as root",
        _ if of.pid.is_some() => "is that process the PID 1 of a node?",
        io::ErrorKind::NotFound if ours() => {
            "PID 1 has no unit table, or cannot write there: then have the Dockerfile make that folder for its user \
             (install -d -o USER), or mount a tmpfs that the user can write; its own output has the lines of all units"
        }
        _ => "is clusteros-init running here? For a container seen from outside there is --pid",
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::{Unable, regular};

    #[test]
    fn a_document_is_a_file_and_nothing_that_leads_elsewhere() {
        let folder = std::env::temp_dir().join(format!("document-{}", std::process::id()));
        fs::create_dir(&folder).unwrap();
        let [pipe, link, file] = ["pipe", "link", "file"].map(|name| folder.join(name));
        assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        std::os::unix::fs::symlink("/dev/zero", &link).unwrap();
        fs::write(&file, "{}").unwrap();
        let read = |path| regular(path, libc::O_NOFOLLOW).map_err(|error| super::reason(&error));
        assert_eq!(read(&pipe), Err("it is not a regular file".to_owned()));
        assert_eq!(read(&link), Err("it is not a regular file".to_owned()));
        assert_eq!(
            regular(&link, 0).map_err(|error| super::reason(&error)),
            Err("it is not a regular file".to_owned())
        );
        assert_eq!(read(&file), Ok("{}".to_owned()));
        fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn what_a_stranger_wrote_drives_no_terminal() {
        assert_eq!(
            Unable::new(1, "unable to start web: \x1b[2Jgone".to_owned()).to_string(),
            "unable to start web: ?[2Jgone"
        );
    }
}
