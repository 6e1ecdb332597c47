//! Runs restic, and reads its errors. The secrets are in its environment, which only root can read, and never among its
//! arguments.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use serde::Deserialize;

use crate::backup::lock::Lock;
use base::logging::reason;
use base::text::printable;
use config::backup::Destination;
use node::Paths;
use node::state::backup::{self, CHANGE_OF_PASSWORD, Settings};

/// The cache is encrypted, and may be large. A boot without a writable disk copies the node's state into memory.
const CACHE: &str = "/var/cache/cluster-os/restic";
/// The minor version of restic that has brought its exit codes.
pub(super) const MIN_VERSION: u32 = 17;

/// The exit codes of restic 0.17 and later.
const EXIT_INCOMPLETE: i32 = 3;
const EXIT_NO_REPOSITORY: i32 = 10;
const EXIT_LOCKED: i32 = 11;
const EXIT_WRONG_PASSWORD: i32 = 12;

/// restic tries an absent server for a quarter of an hour. The first request gets this time, and this many errors.
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_OPEN_ERRORS: usize = 4;

/// restic has no codes for its errors, and passes on the words of HTTP and of the kernel.
const FULL_SERVER: &str = "507 Insufficient Storage";
const REFUSED_LOGIN: &str = "401 Unauthorized";
const FULL_DISK: [&str; 2] = ["no space left on device", "disk quota exceeded"];
const MISSED_FILE: [&str; 3] = ["no such file or directory", "not a directory", "changed type"];

/// The number of restic's last error lines that are kept.
const KEPT_ERRORS: usize = 3;
const MAX_CAUSE_CHARS: usize = 400;
/// A shorter secret would match ordinary words.
const MIN_HIDDEN_BYTES: usize = 6;
const NICE_INCREMENT: i32 = 10;

/// One repository.
#[derive(Clone)]
pub(crate) struct Restic<'a> {
    pub(super) paths: &'a Paths,
    pub(super) settings: &'a Settings,
    pub(super) password: &'a str,
    pub(super) lock: Option<&'a Lock>,
}

/// Why a command has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Error {
    NotInstalled,
    TooOld,
    NoRepository,
    WrongPassword,
    /// The repository has the password of the template, and the settings have another.
    Placeholder,
    Locked,
    /// The server has not answered in time.
    Silent,
    /// The server cannot be reached, for this cause.
    Absent(String),
    RefusedLogin,
    FullServer,
    FullDisk,
    /// restic has done a part of its work.
    Incomplete(String),
    Failed(String),
}

impl Error {
    /// Whether space is lacking.
    pub(crate) const fn is_full(&self) -> bool {
        matches!(self, Error::FullServer | Error::FullDisk)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::NotInstalled => {
                write!(out, "restic is not installed, and version 0.{MIN_VERSION} or later is needed")
            }
            Error::TooOld => write!(out, "this restic is too old; install version 0.{MIN_VERSION} or later"),
            Error::NoRepository => write!(out, "the repository is gone"),
            Error::WrongPassword => {
                write!(out, "backup.password is not that of the repository; write the one with which it was made")
            }
            Error::Placeholder => write!(out, "the repository has the password of the example; {CHANGE_OF_PASSWORD}"),
            Error::Locked => write!(out, "another restic has locked the repository"),
            Error::Silent => write!(out, "the server of backup.to cannot be used: it does not answer"),
            Error::Absent(cause) => write!(out, "the server of backup.to cannot be used: {cause}"),
            Error::RefusedLogin => write!(out, "the server of backup.to refuses its user and password; correct them"),
            Error::FullServer => write!(out, "the server of backup.to is full"),
            Error::FullDisk => write!(out, "the disk to which restic writes is full"),
            Error::Incomplete(cause) | Error::Failed(cause) => write!(out, "{cause}"),
        }
    }
}

impl From<Error> for base::Error {
    fn from(error: Error) -> base::Error {
        base::Error::new(error)
    }
}

/// How long a command may take.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Timeout {
    /// [`OPEN_TIMEOUT`], or until the server has failed several requests.
    Short,
    None,
}

/// How a command has ended by itself.
pub(super) struct Ending {
    pub result: Result<(), Error>,
    errors: Errors,
}

impl Ending {
    /// Whether restic has written to stderr.
    pub(super) const fn has_complained(&self) -> bool {
        self.errors.lines > 0
    }

    /// Whether each file that restic could not read was gone by then.
    pub(super) const fn has_only_missed_files(&self) -> bool {
        self.errors.files > 0 && self.errors.missed_files == self.errors.files
    }
}

/// What restic has written to stderr.
#[derive(Default)]
struct Errors {
    lines: usize,
    /// The number of errors about single files.
    files: usize,
    missed_files: usize,
    last: VecDeque<String>,
}

/// A line of stderr, if it is JSON.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Message {
    message: Option<String>,
    /// Only an error about a single file has this.
    error: Option<Box<Message>>,
}

enum Line {
    Output(String),
    Error(String),
}

impl Restic<'_> {
    pub(super) fn home(&self) -> PathBuf {
        backup::directory(self.paths)
    }

    fn command(&self) -> Command {
        let backup = &self.settings.backup;
        let mut command = Command::new("restic");
        command.args(["--json", "--cleanup-cache"]);

        // Each thread of restic needs its own buffers, and some packs wait in memory. The owner's variables may override
        // these.
        command.env_clear().envs([("GOMAXPROCS", "2"), ("GOGC", "50"), ("RESTIC_PACK_SIZE", "4")]);
        command.envs([("RESTIC_PROGRESS_FPS", "1"), ("TZ", "UTC")]);
        command.env("RESTIC_CACHE_DIR", self.paths.resolve(Path::new(CACHE))).envs(&backup.env);

        command.env("PATH", std::env::var_os("PATH").unwrap_or_else(|| "/usr/local/bin:/usr/bin:/bin".into()));
        command
            .env("HOME", self.home())
            .env("TMPDIR", backup::temporary_directory(self.paths))
            .current_dir(self.home());
        command.env("RESTIC_REPOSITORY", backup.to.repository(&self.settings.node));
        command.env("RESTIC_PASSWORD", self.password);

        if let Destination::Sftp { login, port, .. } = &backup.to {
            // -y accepts a new host key, and refuses a changed one. -K ends a stalled connection.
            command.arg(format!("--option=sftp.command=dbclient -y -K 30 -i ssh-key -p {port} {login} -s sftp"));
        }
        command
    }

    /// The nice value belongs to a thread. The caller keeps its own, because writers pause while it takes a snapshot.
    fn spawn(&self, arguments: &[&str]) -> io::Result<Child> {
        let stdin = self.lock.map(Lock::shared).transpose()?.map_or_else(Stdio::null, Stdio::from);
        let mut command = self.command();
        command.args(arguments).stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped());

        let spawn = || {
            sys::process::lower_priority(NICE_INCREMENT);
            command.spawn()
        };
        thread::scope(|scope| scope.spawn(spawn).join()).unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
    }

    /// Runs a command, and passes on each line of its output. The error is why it did not start, or was killed.
    pub(super) fn execute(
        &self,
        arguments: &[&str],
        timeout: Timeout,
        output: &mut dyn FnMut(String),
    ) -> Result<Ending, Error> {
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => Error::NotInstalled,
            _ => Error::Failed(format!("restic does not start: {}", reason(&error))),
        };
        let mut child = self.spawn(arguments).map_err(failed)?;

        let errors = self.follow(&lines_of(&mut child), timeout, output);
        if errors.is_err() {
            drop(child.kill());
        }
        let code = child.wait().map_err(failed)?.code();

        errors.map(|errors| Ending { result: judge(code, &errors), errors })
    }

    /// Reads the lines until their end, or until it is clear that restic would only repeat its errors.
    fn follow(
        &self,
        lines: &Receiver<Line>,
        timeout: Timeout,
        output: &mut dyn FnMut(String),
    ) -> Result<Errors, Error> {
        let deadline = Instant::now() + OPEN_TIMEOUT;
        // dbclient's lines are no failed requests.
        let counts_errors = timeout == Timeout::Short && !matches!(self.settings.backup.to, Destination::Sftp { .. });
        let mut errors = Errors::default();

        loop {
            let line = match timeout {
                Timeout::Short => lines.recv_timeout(deadline.saturating_duration_since(Instant::now())),
                Timeout::None => lines.recv().map_err(RecvTimeoutError::from),
            };
            match line {
                Ok(Line::Output(line)) => output(line),
                Ok(Line::Error(line)) => self.note(line, &mut errors)?,
                Err(RecvTimeoutError::Disconnected) => return Ok(errors),
                Err(RecvTimeoutError::Timeout) if counts_errors && errors.lines > 0 => break,
                Err(RecvTimeoutError::Timeout) => return Err(Error::Silent),
            }
            if counts_errors && errors.lines >= MAX_OPEN_ERRORS {
                break;
            }
        }
        Err(Error::Absent(errors.last.pop_back().unwrap_or_default()))
    }

    /// Adds a line of stderr to `errors`. Fails if going on is in vain.
    fn note(&self, line: String, errors: &mut Errors) -> Result<(), Error> {
        let message = serde_json::from_str::<Message>(&line).unwrap_or_default();
        let is_of_file = message.error.is_some();
        let text = message.error.and_then(|error| error.message).or(message.message).unwrap_or(line);

        if text.contains(FULL_SERVER) {
            return Err(Error::FullServer);
        }
        if text.contains(REFUSED_LOGIN) {
            return Err(Error::RefusedLogin);
        }
        // restic goes on without a cache that is full.
        if FULL_DISK.iter().any(|words| text.contains(words)) && (is_of_file || text.starts_with("Save(")) {
            return Err(Error::FullDisk);
        }

        errors.lines += 1;
        errors.files += usize::from(is_of_file);
        errors.missed_files += usize::from(is_of_file && MISSED_FILE.iter().any(|words| text.contains(words)));
        if errors.last.len() == KEPT_ERRORS {
            errors.last.pop_front();
        }
        errors.last.push_back(self.shown(text));
        Ok(())
    }

    /// An error for the owner, without the secrets.
    fn shown(&self, mut text: String) -> String {
        let backup = &self.settings.backup;
        let repository = backup.to.repository(&self.settings.node);
        text = text.replace(&repository, &self.settings.shown_repository());

        let secrets = backup.env.values().map(String::as_str).chain([self.password]).chain(backup.to.password());
        for secret in secrets.filter(|it| it.len() >= MIN_HIDDEN_BYTES) {
            text = text.replace(secret, "(not shown)");
        }
        let line = text.trim_start_matches("Fatal: ").lines().next().unwrap_or_default();
        printable(line).chars().take(MAX_CAUSE_CHARS).collect()
    }
}

/// `code` is `None` if restic was killed.
fn judge(code: Option<i32>, errors: &Errors) -> Result<(), Error> {
    let said = Vec::from_iter(errors.last.iter().filter(|line| !line.is_empty()).map(String::as_str)).join(" / ");
    let cause = |code| format!("restic has exited with {code}: {said}");

    Err(match code {
        Some(0) => return Ok(()),
        Some(EXIT_INCOMPLETE) => Error::Incomplete(cause(EXIT_INCOMPLETE)),
        Some(EXIT_NO_REPOSITORY) => Error::NoRepository,
        Some(EXIT_LOCKED) => Error::Locked,
        Some(EXIT_WRONG_PASSWORD) => Error::WrongPassword,
        Some(_) if FULL_DISK.iter().any(|words| said.contains(words)) => Error::FullDisk,
        Some(code) => Error::Failed(cause(code)),
        None => Error::Failed("restic was killed, perhaps for lack of memory".to_owned()),
    })
}

/// The lines of a child's stdout and stderr, until both are closed.
fn lines_of(child: &mut Child) -> Receiver<Line> {
    let (sender, receiver) = mpsc::sync_channel(16);
    let forward = |pipe: Box<dyn Read + Send>, wrap: fn(String) -> Line| {
        let sender = sender.clone();
        let lines = BufReader::new(pipe).split(b'\n').map_while(Result::ok);
        let mut lines = lines.map(move |bytes| wrap(String::from_utf8_lossy(&bytes).into_owned()));
        thread::spawn(move || drop(lines.try_for_each(|line| sender.send(line))));
    };

    child.stdout.take().into_iter().for_each(|pipe| forward(Box::new(pipe), Line::Output));
    child.stderr.take().into_iter().for_each(|pipe| forward(Box::new(pipe), Line::Error));
    receiver
}
