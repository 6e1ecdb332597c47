//! Runs restic. The secrets are in its environment, which only root can read, and never among its
//! arguments.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};
use std::{fs, thread};

use log::warn;

use super::error::Error;
use super::ssh_client::SshClient;
use super::stderr::{Complaint, Errors};
use crate::backup::lock::Lock;
use crate::backup::memory;
use base::logging::reason;
use base::text::printable;
use config::backup::Destination;
use node::Paths;
use node::state::backup::{self, Settings};

/// restic's cache, which is encrypted and may be large. It is outside the node's state, because a boot without a
/// writable disk copies that state into memory.
const CACHE: &str = "/var/cache/cluster-os/restic";

/// restic retries an absent server for a quarter of an hour. So a command with [`Timeout::Short`] is killed after this
/// time, or after [`MAX_OPEN_ERRORS`] errors.
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_OPEN_ERRORS: usize = 4;

const MAX_CAUSE_CHARS: usize = 400;
/// Secrets of at least this length are hidden in messages. A shorter secret would match ordinary words.
const MIN_HIDDEN_BYTES: usize = 6;
const NICE_INCREMENT: i32 = 10;

/// One repository.
#[derive(Clone)]
pub(crate) struct Restic<'a> {
    pub(super) paths: &'a Paths,
    pub(super) settings: &'a Settings,
    pub(super) password: &'a str,
    pub(super) lock: Option<&'a Lock>,
    pub(super) has_cache_failed: Arc<AtomicBool>,
}

/// How long a command may take.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Timeout {
    /// [`OPEN_TIMEOUT`], or until the server has failed several requests.
    Short,
    /// Until the node is short of memory.
    LowMemory,
    None,
}

/// The result of a command that has exited by itself.
pub(super) struct Ending {
    pub result: Result<(), Error>,
    pub errors: Errors,
}

enum Line {
    Output(String),
    Error(String),
}

impl Restic<'_> {
    pub(super) fn home(&self) -> PathBuf {
        backup::directory(self.paths)
    }

    fn cache(&self) -> PathBuf {
        self.paths.resolve(Path::new(CACHE))
    }

    fn command(&self) -> Command {
        let mut command = Command::new("restic");
        command.args(["--json", "--cleanup-cache"]);

        // These limits save memory: each thread of restic needs its own buffers, and some packs wait in memory. The
        // owner's variables may override them.
        command.env_clear().envs([("GOMAXPROCS", "2"), ("GOGC", "50"), ("RESTIC_PACK_SIZE", "4")]);
        command.envs([("RESTIC_PROGRESS_FPS", "1"), ("TZ", "UTC")]);
        command.env("PATH", std::env::var_os("PATH").unwrap_or_else(|| "/usr/local/bin:/usr/bin:/bin".into()));
        command.env("TMPDIR", backup::temporary_directory(self.paths, self.settings)).current_dir(self.home());

        self.connect(&mut command);
        command
    }

    /// Replaces this process by restic, with the owner's `arguments`. Returns only if that fails.
    pub(crate) fn exec(&self, arguments: &[OsString]) -> Error {
        let mut command = Command::new("restic");
        // The caller's variables may name another repository or password, which restic would prefer.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"RESTIC_")) {
            command.env_remove(name);
        }

        self.connect(&mut command);
        start_error(&command.args(arguments).exec())
    }

    /// Adds what restic needs to reach the repository.
    fn connect(&self, command: &mut Command) {
        let backup = &self.settings.backup;
        command.env("RESTIC_CACHE_DIR", self.cache()).envs(&backup.env);
        command.env("HOME", self.home());
        command.env("RESTIC_REPOSITORY", backup.to.repository(&self.settings.node));
        command.env("RESTIC_PASSWORD", self.password);

        if let Some(client) = SshClient::of(&backup.to, self.home()) {
            command.arg(format!("--option=sftp.command={}", client.command_line()));
        }
    }

    /// Starts restic from a new thread with a lower priority. The caller's thread keeps its priority, because it takes
    /// the disk snapshot, during which all writers pause.
    fn spawn(&self, arguments: &[&str]) -> io::Result<Child> {
        let stdin = match self.lock {
            Some(lock) => Stdio::from(lock.shared()?),
            None => Stdio::null(),
        };

        let mut command = self.command();
        // The first argument is restic's subcommand, which precedes `--no-cache`.
        command.args(arguments.first());
        if self.has_cache_failed.load(Ordering::Relaxed) {
            command.arg("--no-cache");
        }
        command.args(self.settings.backup.upload_limit.map(|kib| format!("--limit-upload={kib}")));
        command.args(arguments.iter().skip(1)).stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped());

        thread::scope(|scope| scope.spawn(|| spawn_with_low_priority(&mut command)).join())
            .unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
    }

    pub(super) fn start(&self, arguments: &[&str]) -> Result<Child, Error> {
        self.spawn(arguments).map_err(|error| start_error(&error))
    }

    /// Passes each line of the child's stdout to `output`, and waits for the child. If the child has to be killed, the
    /// error says why.
    pub(super) fn finish(
        &self,
        mut child: Child,
        timeout: Timeout,
        output: &mut dyn FnMut(String),
    ) -> Result<Ending, Error> {
        let outcome = self.read_lines(&lines_of(&mut child), timeout, output);
        if outcome.is_err() {
            drop(child.kill());
        }
        let status = child.wait().map_err(|error| Error::Failed(format!("restic: {}", reason(&error))))?;

        if matches!(outcome, Err(Error::Cache)) {
            self.has_cache_failed.store(true, Ordering::Relaxed);
            // The next commands run with --no-cache, so they do not read what stays.
            drop(fs::remove_dir_all(self.cache()));
        }
        let errors = outcome?;
        let mut result = errors.result(status.code());
        if let Some(client) = SshClient::of(&self.settings.backup.to, self.home()) {
            match result {
                Ok(()) if errors.has_new_host_key => client.store_host_key(),
                Err(Error::Failed(_)) if errors.has_no_session => result = client.key_error().map_or(result, Err),
                _ => {}
            }
        }
        Ok(Ending { result, errors })
    }

    /// Runs a command that takes no lock, and returns its output.
    pub(super) fn read(&self, arguments: &[&str], timeout: Timeout) -> Result<(String, Errors), Error> {
        let mut text = String::new();
        let child = self.start(arguments)?;
        let ending = match self.finish(child, timeout, &mut |line| text.extend([&line, "\n"])) {
            // `finish` has turned the cache off, so this repeats the command only once.
            Err(Error::Cache) => return self.read(arguments, timeout),
            ending => ending?,
        };
        ending.result?;
        Ok((text, ending.errors))
    }

    pub(super) fn output(&self, arguments: &[&str], timeout: Timeout) -> Result<String, Error> {
        self.read(arguments, timeout).map(|(text, _)| text)
    }

    /// Reads the lines until their end, or until it is clear that restic would only repeat its errors.
    fn read_lines(
        &self,
        lines: &Receiver<Line>,
        timeout: Timeout,
        output: &mut dyn FnMut(String),
    ) -> Result<Errors, Error> {
        let deadline = Instant::now() + OPEN_TIMEOUT;
        // With SFTP, stderr also has the messages of dbclient, which are not failed requests.
        let counts_errors = timeout == Timeout::Short && !matches!(self.settings.backup.to, Destination::Sftp { .. });
        let mut errors = Errors::default();
        let mut memory_checked = Instant::now();

        loop {
            if timeout == Timeout::LowMemory && memory_checked.elapsed() >= memory::CHECK_INTERVAL {
                if memory::is_short() {
                    return Err(Error::Killed);
                }
                memory_checked = Instant::now();
            }

            let line = match timeout {
                Timeout::Short => lines.recv_timeout(deadline.saturating_duration_since(Instant::now())),
                Timeout::LowMemory => lines.recv_timeout(memory::CHECK_INTERVAL),
                Timeout::None => lines.recv().map_err(RecvTimeoutError::from),
            };
            match line {
                Ok(Line::Output(line)) => output(line),
                Ok(Line::Error(line)) => self.add_error(line, &mut errors)?,
                Err(RecvTimeoutError::Disconnected) => return Ok(errors),
                Err(RecvTimeoutError::Timeout) if timeout == Timeout::LowMemory => {}
                Err(RecvTimeoutError::Timeout) if counts_errors && errors.lines > 0 => break,
                Err(RecvTimeoutError::Timeout) => return Err(Error::Silent),
            }
            if counts_errors && errors.lines >= MAX_OPEN_ERRORS {
                break;
            }
        }
        Err(Error::Absent(errors.last_line()))
    }

    /// Adds a line of stderr to `errors`. Fails if restic cannot recover from it.
    fn add_error(&self, line: String, errors: &mut Errors) -> Result<(), Error> {
        let complaint = Complaint::parse(line);
        let shown = self.shown(complaint.text.clone());
        if complaint.is_of_ssh_client() {
            errors.add_of_ssh_client(&complaint, shown);
            return Ok(());
        }

        if !self.has_cache_failed.load(Ordering::Relaxed) && self.is_of_cache(&complaint) {
            warn!("unable to use restic's cache: {shown}; going on without it");
            return Err(Error::Cache);
        }
        if let Some(error) = complaint.lasting_error() {
            return Err(error);
        }
        if errors.detect_stall(&complaint) {
            return Err(Error::Absent("the connection is lost".to_owned()));
        }
        errors.add(&complaint, shown);
        Ok(())
    }

    fn is_of_cache(&self, complaint: &Complaint) -> bool {
        match self.settings.backup.env.get("RESTIC_CACHE_DIR") {
            Some(directory) if !directory.is_empty() => complaint.text.contains(directory.as_str()),
            _ => complaint.text.contains(&*self.cache().to_string_lossy()),
        }
    }

    /// An error for the owner, without the secrets.
    fn shown(&self, mut text: String) -> String {
        let backup = &self.settings.backup;
        let repository = backup.to.repository(&self.settings.node);
        text = text.replace(&repository, &self.settings.shown_repository());

        let mut secrets = Vec::from_iter(backup.env.values().map(String::as_str));
        secrets.push(self.password);
        secrets.extend(backup.to.password());
        secrets.retain(|secret| secret.len() >= MIN_HIDDEN_BYTES);
        for secret in secrets {
            text = text.replace(secret, "(not shown)");
        }
        let line = text.trim_start_matches("Fatal: ").lines().next().unwrap_or_default();
        printable(line).chars().take(MAX_CAUSE_CHARS).collect()
    }
}

fn start_error(error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::NotFound => Error::NotInstalled,
        _ => Error::Failed(format!("restic does not start: {}", reason(error))),
    }
}

/// Lowers the priority of the calling thread, which the child inherits.
fn spawn_with_low_priority(command: &mut Command) -> io::Result<Child> {
    sys::process::lower_priority(NICE_INCREMENT);
    command.spawn()
}

/// The lines of a child's stdout and stderr, until both are closed.
fn lines_of(child: &mut Child) -> Receiver<Line> {
    let (sender, receiver) = mpsc::sync_channel(16);
    if let Some(pipe) = child.stdout.take() {
        forward_lines(pipe, Line::Output, sender.clone());
    }
    if let Some(pipe) = child.stderr.take() {
        forward_lines(pipe, Line::Error, sender);
    }
    receiver
}

/// Starts a thread that sends each line of `pipe`, until the pipe is closed or the receiver is gone.
fn forward_lines(pipe: impl Read + Send + 'static, wrap: fn(String) -> Line, sender: SyncSender<Line>) {
    thread::spawn(move || {
        for bytes in BufReader::new(pipe).split(b'\n').map_while(Result::ok) {
            let line = wrap(String::from_utf8_lossy_owned(bytes));
            if sender.send(line).is_err() {
                break;
            }
        }
    });
}
