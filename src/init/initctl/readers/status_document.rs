//! Reads the status document, and requests a new one from the PID 1 that writes it.

use std::cell::{Cell, OnceCell, RefCell};
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};
use std::{io, thread};

use log::warn;
use nix::unistd::{AccessFlags, access};

use super::file_watch::FileWatch;
use super::proc_status::{handles_signal, has_init_name, is_clusteros_init, read_proc};
use super::runtime_directory::{self, Owner};
use super::untrusted_files::read_text;
use crate::exit_code::{Error, FAILURE, UNAVAILABLE};
use crate::target::Target;
use base::duration::short;
use base::logging::reason;
use base::signal::{Signal, name};
use sys::{Errno, Pidfd, Wait, signal};
use units::control::Status;
use units::control::signal::{FORCE_RELOAD, QUIET_STATUS};
use units::control::status::VERSION;
use units::unit::UnitState;

/// The timeout for a response of PID 1, which normally takes milliseconds. A PID 1 that is slower is very busy, or
/// stopped by a debugger.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The status document of a node: its directory, and the process that writes it.
pub(crate) struct Document {
    target: Target,
    directory: RefCell<PathBuf>,
    /// Created at the first wait for a change.
    watch: RefCell<Option<FileWatch>>,
    /// A pidfd of the process that writes the document, opened together with `watch`. It reports the exit of that
    /// process, which inotify does not.
    pidfd: OnceCell<Pidfd>,
    /// The process that takes requests, if there is one.
    writer: Writer,
    /// The pid in the document when it was last read.
    last_pid: Cell<Option<i32>>,
}

/// The process that writes the document and takes requests.
enum Writer {
    /// The process that holds the lock of the directory.
    LockHolder(i32),
    /// No process takes requests; the text is the reason.
    Gone(&'static str),
    /// The process of `--pid`. No lock proves that it writes the document.
    Unverified(i32),
    /// The process whose pid is in the document.
    FromDocument,
    /// No process gets a request: only `--root` was given.
    Offline,
}

/// The process that writes the document in `directory`. Fails if the document is not that of the node `target`.
fn find_writer(target: &Target, directory: &Path, owner: Owner) -> Result<Writer, Error> {
    if target.root.is_some() && target.pid.is_none() {
        return Ok(Writer::Offline);
    }

    let elsewhere = |cause: String| {
        Err(Error::new(UNAVAILABLE, format!("unable to use the status in {}: {cause}", directory.display())))
    };
    match (owner, target.pid) {
        (Owner::Process(pid), _) | (Owner::Container(pid), Some(_)) => Ok(Writer::LockHolder(pid)),
        (Owner::Container(pid), None) => {
            elsewhere(format!("it is that of process {pid}, the PID 1 of a container; add --pid {pid}"))
        }
        (Owner::OtherNamespace, Some(pid)) => {
            elsewhere(format!("process {pid} did not write it; has it a unit table?"))
        }
        (Owner::OtherNamespace, None) => {
            let next =
                "the one here has no unit table, or may not write to /run: then give its container one of its own";
            elsewhere(format!("it is that of another container's PID 1; {next}"))
        }
        (Owner::Exited, _) if was_locked(directory) => Ok(Writer::Gone("the PID 1 that wrote the document has ended")),
        (Owner::Unknown | Owner::Exited, Some(pid)) => Ok(Writer::Unverified(pid)),
        (Owner::Unknown | Owner::Exited, None) => Ok(Writer::FromDocument),
    }
}

/// The exit code for a failed access: 111 if the file or the process is missing, otherwise 1.
fn exit_code(errno: Option<i32>) -> u8 {
    if matches!(errno, Some(libc::ENOENT | libc::ESRCH)) { UNAVAILABLE } else { FAILURE }
}

/// A document, as text and parsed.
pub(crate) struct ParsedStatus {
    pub text: String,
    pub status: Status,
    /// PID 1 is missing or did not answer: the document shows an earlier state.
    pub stale: bool,
}

impl Document {
    /// Finds the document of the node `target`, and the process that writes it.
    pub fn open(target: &Target) -> Result<Document, Error> {
        let (directory, owner) = runtime_directory::find(target);
        let writer = find_writer(target, &directory, owner)?;

        access(&directory, AccessFlags::R_OK).map_err(|errno| {
            let cause = errno_text(errno);
            let next = hint(&errno.into(), target);
            Error::new(
                exit_code(Some(errno as i32)),
                format!("unable to read {}: {cause}; {next}", directory.display()),
            )
        })?;

        Ok(Document {
            target: target.clone(),
            directory: RefCell::new(directory),
            watch: RefCell::new(None),
            pidfd: OnceCell::new(),
            writer,
            last_pid: Cell::new(None),
        })
    }

    /// Makes PID 1 rewrite the document of the node `target`, and reads it. If PID 1 does not, warns with the reason
    /// and reads the old document.
    pub fn latest(target: &Target) -> Result<(Document, ParsedStatus), Error> {
        let document = Document::open(target)?;
        let no_answer = document.refresh().err();

        let mut parsed = match (document.read(), &no_answer) {
            (Ok(parsed), _) => parsed,
            // There is no document because PID 1 did not write it: report that cause.
            (Err(_), Some(no_answer)) => {
                let next =
                    "nothing can be shown; if it may not write to /run, SIGUSR1 prints the status to its own output";
                return Err(no_answer.clone().with_hint(next));
            }
            (Err(error), None) => return Err(error),
        };

        if let Some(no_answer) = no_answer {
            warn!("{no_answer}; showing what was written {} ago", short(age(&parsed.status)));
            parsed.stale = no_answer.code == UNAVAILABLE;
        } else if !matches!(document.writer, Writer::Offline) {
            parsed = document.after_start_of_logd(parsed)?;
            if document.is_logd_stalled(&parsed.status) {
                mark_logd_as_stalled(&mut parsed);
            }
        }

        Ok((document, parsed))
    }

    /// Returns `parsed`, or a later document if `logd` is starting in it. No unit waits for `logd`, so a command may ask
    /// before the exec of `logd` is complete.
    fn after_start_of_logd(&self, mut parsed: ParsedStatus) -> Result<ParsedStatus, Error> {
        let end = Instant::now() + RESPONSE_TIMEOUT;
        while parsed.status.units.iter().any(|unit| unit.name == LOGD && unit.state == UnitState::Starting)
            && let Some(left) = end.checked_duration_since(Instant::now())
            && self.wait_for_change(Some(left)).is_ok()
        {
            parsed = self.read()?;
        }
        Ok(parsed)
    }

    /// Whether `logd` leaves lines unread. If the new `status` suggests that, `logd` gets [`RESPONSE_TIMEOUT`] to read
    /// them.
    pub fn is_logd_stalled(&self, status: &Status) -> bool {
        let is_up = status.units.iter().any(|unit| unit.name == LOGD && unit.state == UnitState::Up);
        if !is_up {
            return false;
        }
        let Some(since) = status.logd_idle_since else { return false };

        let began = Instant::now();
        while began.elapsed() < RESPONSE_TIMEOUT {
            // `logd` notifies no process of its progress, so this loop has to poll.
            thread::sleep(began.elapsed().max(Duration::from_millis(1)).min(RESPONSE_TIMEOUT / 8));
            let again = self.refresh().and_then(|()| self.read());
            if again.is_ok_and(|again| again.status.logd_idle_since != Some(since)) {
                return false;
            }
        }
        true
    }

    /// Returns the current status, for a command that acts on it. Makes PID 1 rewrite the document, unless it is older
    /// than [`MAX_WRITE_DELAY`] and therefore has every change.
    pub fn current(&self) -> Result<ParsedStatus, Error> {
        match self.read() {
            Ok(parsed) if age(&parsed.status) > MAX_WRITE_DELAY => Ok(parsed),
            Ok(_) | Err(_) => {
                self.refresh()?;
                self.read()
            }
        }
    }

    /// Whether a running PID 1 holds the lock of the directory.
    pub const fn is_locked(&self) -> bool {
        matches!(self.writer, Writer::LockHolder(_))
    }

    fn path(&self) -> PathBuf {
        self.directory.borrow().join(FILE_NAME)
    }

    /// Reads and parses the document, without a request to PID 1.
    pub fn read(&self) -> Result<ParsedStatus, Error> {
        let path = self.path();
        let unable = |code, cause: String| Error::new(code, format!("unable to read {}: {cause}", path.display()));
        let mut text = read_text(&path, libc::O_NOFOLLOW).map_err(|error| {
            unable(exit_code(error.raw_os_error()), format!("{}; is clusteros-init running there?", reason(&error)))
        })?;
        // On a full file system, PID 1 pads the document.
        text.truncate(text.trim_end_matches(' ').len());
        let status: Status = serde_json::from_str(&text).map_err(|cause| {
            unable(FAILURE, format!("it is not a status document ({cause}); is initctl as old as PID 1?"))
        })?;
        if status.version != VERSION {
            let theirs = status.version;
            return Err(unable(FAILURE, format!("its version is {theirs}, not {VERSION}; use its own initctl")));
        }
        self.last_pid.set(Some(status.pid));
        Ok(ParsedStatus { text, status, stale: false })
    }

    /// The pid of the process that writes the document, if known.
    pub fn pid(&self) -> Option<i32> {
        match self.writer {
            Writer::Unverified(pid) | Writer::LockHolder(pid) => Some(pid),
            Writer::Gone(_) => None,
            Writer::FromDocument => {
                self.last_pid.get().or_else(|| Some(self.read().map_or(1, |parsed| parsed.status.pid)))
            }
            Writer::Offline => None,
        }
    }

    /// Returns the pid that takes `signal` as the request `what`. Fails if that process is not clusteros-init, or
    /// neither blocks nor catches the signal: the signal could kill it.
    pub fn request_pid(&self, signal: i32, what: &str) -> Result<i32, Error> {
        match self.writer {
            Writer::LockHolder(pid) => return Ok(pid),
            Writer::Gone(cause) => return Err(Error::new(UNAVAILABLE, format!("unable to ask PID 1 {what}: {cause}"))),
            Writer::Unverified(_) | Writer::FromDocument | Writer::Offline => {}
        }

        let pid = self.pid().unwrap_or(1);
        let unable = |code, cause: String| Error::new(code, format!("unable to ask process {pid} {what}: {cause}"));
        let refused = |error: io::Error| unable(exit_code(error.raw_os_error()), reason(&error));

        // The document may be a leftover. Its pid may now be another process, and pid 1 may now be another init.
        let proc_status = read_proc(pid, "status").map_err(refused)?;
        if matches!(self.writer, Writer::FromDocument) && !has_init_name(&proc_status) {
            return Err(unable(UNAVAILABLE, "it is not clusteros-init".to_owned()));
        }
        if !handles_signal(&proc_status, signal) {
            let name = name(Signal(signal));
            return Err(unable(UNAVAILABLE, format!("it does not wait for {name}, so it is not clusteros-init")));
        }

        Ok(pid)
    }

    /// Sends `signal`, the request `what`, to the process that [`Document::request_pid`] returns.
    pub fn send_signal(&self, signal: i32, what: &str) -> Result<(), Error> {
        let nothing = "nothing was asked";
        let pid = self.request_pid(signal, what).map_err(|error| error.with_hint(nothing))?;
        // With this value HUP reloads the unit table. Without it, HUP may be passed on to a unit.
        let sent =
            if signal == libc::SIGHUP { signal::queue(pid, signal, FORCE_RELOAD) } else { signal::send(pid, signal) };
        sent.map_err(|errno| {
            let (code, next) = match errno {
                Errno::EPERM => (FAILURE, "try as root"),
                Errno::ESRCH => (UNAVAILABLE, "is the node gone?"),
                _ => (UNAVAILABLE, nothing),
            };
            Error::new(code, format!("unable to ask process {pid} {what}: {}; {next}", errno_text(errno)))
        })
    }

    /// Makes PID 1 rewrite the document, and waits until it has. The error says why PID 1 did not.
    pub fn refresh(&self) -> Result<(), Error> {
        let what = "for its status";
        if matches!(self.writer, Writer::Offline) {
            return Ok(());
        }
        let pid = self.request_pid(libc::SIGUSR1, what)?;
        let unable = |code, cause: String| Error::new(code, format!("unable to ask process {pid} {what}: {cause}"));
        let refused = |error: io::Error| unable(exit_code(error.raw_os_error()), reason(&error));
        // Consumes an earlier change, so that it is not taken for the answer.
        self.wait_for_change(Some(Duration::ZERO)).map_err(refused)?;
        signal::queue(pid, libc::SIGUSR1, QUIET_STATUS).map_err(|errno| refused(errno.into()))?;
        let end = Instant::now() + RESPONSE_TIMEOUT;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            if self.wait_for_change(Some(left)).map_err(refused)? {
                return Ok(());
            }
        }
        Err(unable(UNAVAILABLE, format!("no answer within {}", short(RESPONSE_TIMEOUT))))
    }

    /// Checks that PID 1 answers, before the caller sends `signal`, the request `what`. If PID 1 does not answer, for
    /// example because `/run` is full, sends the signal here and returns an error: the outcome is unknown.
    pub fn probe_or_send(&self, signal: i32, what: &str) -> Result<(), Error> {
        let Err(no_answer) = self.refresh() else { return Ok(()) };
        let next = match self.send_signal(signal, what) {
            Ok(()) => "the request was sent nevertheless, and the log of PID 1 has the result (is /run full?)",
            Err(_) => "nothing was asked",
        };
        Err(no_answer.with_hint(next))
    }

    /// Starts to watch the document, so that no later change is missed.
    pub fn start_watch(&self) {
        self.watch.replace(Some(FileWatch::new(self.path())));
        if let Some(pidfd) = self.pid().and_then(|pid| Pidfd::of(pid).ok()) {
            self.pidfd.get_or_init(|| pidfd);
        }
    }

    /// Whether the document was replaced since [`Document::start_watch`] or the last call.
    pub fn has_changed(&self) -> bool {
        self.watch.borrow_mut().as_mut().is_none_or(|watch| self.follow_move(watch) || watch.compare())
    }

    /// Follows a PID 1 that has taken another directory. Returns whether it has.
    fn follow_move(&self, watch: &mut FileWatch) -> bool {
        let Writer::LockHolder(pid) = self.writer else { return false };
        let Some(moved) = runtime_directory::find_moved(&self.target, pid, &self.directory.borrow()) else {
            return false;
        };

        self.directory.replace(moved);
        watch.move_to(self.path());
        true
    }

    /// Waits until the document is replaced or `limit` has passed. Returns whether it was replaced; the first call
    /// returns true at once, since it only starts the watch. The exit of the process that writes the document is an
    /// error.
    pub fn wait_for_change(&self, limit: Option<Duration>) -> io::Result<bool> {
        self.wait_for_change_or_hangup(limit, None)
    }

    /// Like [`Document::wait_for_change`]. Also fails with `BrokenPipe` once the pipe `reader` has no reader.
    pub fn wait_for_change_or_hangup(&self, limit: Option<Duration>, reader: Option<RawFd>) -> io::Result<bool> {
        if self.watch.borrow().is_none() {
            self.start_watch();
            return Ok(true);
        }
        let Some(watch) = &mut *self.watch.borrow_mut() else { return Ok(true) };
        let pidfd = self.pidfd.get().map(|pidfd| pidfd.as_fd().as_raw_fd());

        let began = Instant::now();
        loop {
            let mut wait = Wait::default();
            watch.descriptor().into_iter().chain(pidfd).chain(reader).for_each(|other| wait.add(other));
            let left = limit.map(|limit| limit.saturating_sub(began.elapsed()));
            wait.sleep(watch.poll_interval().into_iter().chain(left).min())?;

            if reader.is_some_and(|reader| wait.ready(reader)) {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            let mut is_replaced = watch.was_replaced()?;
            if self.follow_move(watch) {
                is_replaced = watch.compare();
            }
            if is_replaced {
                return Ok(true);
            }
            if pidfd.is_some_and(|pidfd| wait.ready(pidfd)) {
                return Err(io::Error::other("the node has ended"));
            }
            if limit.is_some_and(|limit| began.elapsed() >= limit) {
                return Ok(false);
            }
        }
    }
}

/// Shows `logd` like a unit whose health probe has failed.
fn mark_logd_as_stalled(parsed: &mut ParsedStatus) {
    for unit in parsed.status.units.iter_mut().filter(|unit| unit.name == LOGD) {
        unit.failed_probes = Some(1);
        unit.why = Some(LOGD_STALL.to_owned());
    }
    parsed.text = parsed.status.to_json();
}

/// Whether the PID 1 that wrote the document in `directory` held its lock. Earlier versions hold none, and a re-exec
/// can start one of them.
fn was_locked(directory: &Path) -> bool {
    let text = read_text(&directory.join(FILE_NAME), libc::O_NOFOLLOW).unwrap_or_default();
    serde_json::from_str(&text).map_or(true, |status: Status| status.lock.is_some())
}

/// The time since `status` was written; zero if the clock was set back since.
pub(crate) fn age(status: &Status) -> Duration {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    now.saturating_sub(Duration::from_millis(status.written))
}

/// After this time a document has every change: PID 1 writes a change at once, or 100 ms after the previous write.
const MAX_WRITE_DELAY: Duration = Duration::from_millis(500);

const FILE_NAME: &str = "status.json";
const LOGD: &str = "logd";
/// What is wrong with a stalled `logd`.
pub(crate) const LOGD_STALL: &str = "it makes no progress, and blocks the units that print";

pub(crate) fn errno_text(errno: Errno) -> String {
    reason(&errno.into())
}

/// The advice in the message that a directory of the node cannot be read.
pub(crate) fn hint(cause: &io::Error, target: &Target) -> &'static str {
    let ours = || target.pid.is_none() && target.root.is_none() && is_clusteros_init(1).unwrap_or(false);
    match cause.kind() {
        io::ErrorKind::PermissionDenied => "try as root",
        _ if target.pid.is_some() => "is that process the PID 1 of a node?",
        io::ErrorKind::NotFound if ours() => {
            "PID 1 has no unit table, or cannot write there: then have the Dockerfile make that directory for its user \
             (install -d -o USER), or mount a tmpfs that the user can write; its own output has the lines of all units"
        }
        _ => "is clusteros-init running here? For a container seen from outside there is --pid",
    }
}

#[cfg(test)]
mod tests {
    use super::Error;

    #[test]
    fn errors_contain_no_control_characters() {
        assert_eq!(
            Error::new(1, "unable to start web: \x1b[2Jgone".to_owned()).to_string(),
            "unable to start web: ?[2Jgone"
        );
    }
}
