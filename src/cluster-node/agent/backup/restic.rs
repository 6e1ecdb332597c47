//! Runs restic. The secrets are in its environment, which only root can read, and never among its arguments.

use std::collections::VecDeque;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use log::{info, warn};
use serde::Deserialize;

use super::lock::Lock;
use appliance::backup::copy::{self, Kind, NODE_TAG, Snapshot};
use appliance::backup::lock;
use appliance::backup::state::CHECKED_PARTS;
use base::logging::reason;
use base::text::printable;
use config::backup::Destination;
use k3s::subprocess;
use node::state::backup::{self, Settings};
use node::{Paths, clock};

/// The exit codes of restic 0.17 and later, and that of `nice` for a missing program.
const EXIT_PARTIAL: i32 = 3;
const EXIT_NO_REPOSITORY: i32 = 10;
const EXIT_LOCKED: i32 = 11;
const EXIT_WRONG_PASSWORD: i32 = 12;
const EXIT_NOT_FOUND: i32 = 127;

/// The cache is encrypted, and may be large. A boot without a writable disk copies the node's state into memory.
const CACHE: &str = "/var/cache/cluster-os/restic";

/// restic tries an absent server for a quarter of an hour. The first request gets this time, and this many errors.
const OPEN_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_OPEN_ERRORS: usize = 4;
/// The answer of a full REST server, which restic would try for as long.
const FULL_STATUS: &str = "507 Insufficient Storage";
const REFUSED_STATUS: &str = "401 Unauthorized";
/// The number of restic's last error lines that are kept.
const KEPT_ERRORS: usize = 3;
const MAX_CAUSE_CHARS: usize = 400;
/// A shorter secret would match ordinary words.
const MIN_HIDDEN_BYTES: usize = 6;

/// The repository of this node.
pub(crate) struct Restic<'a> {
    settings: &'a Settings,
    home: PathBuf,
    cache: PathBuf,
    lock: Option<&'a Lock>,
}

/// A line of restic's JSON, as far as it is used.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Message {
    #[serde(alias = "bytes_restored")]
    bytes_done: u64,
    snapshot_id: Option<String>,
    message: Option<String>,
    error: Option<Box<Message>>,
}

enum Line {
    Output(String),
    Error(String),
}

/// How a command has ended.
struct Ending {
    /// `None` if it was killed.
    code: Option<i32>,
    errors: VecDeque<String>,
}

impl<'a> Restic<'a> {
    /// Prepares the home of restic. Without the lock, the caller may only read.
    pub(crate) fn new(paths: &Paths, settings: &'a Settings, lock: Option<&'a Lock>) -> Result<Restic<'a>, String> {
        let home = backup::directory(paths);
        if lock.is_some() {
            drop(fs::remove_dir_all(home.join("tmp")));
        }
        let created = DirBuilder::new().recursive(true).mode(0o700).create(home.join("tmp"));
        created.map_err(|error| format!("{}: {}", home.display(), reason(&error)))?;

        let key = home.join("ssh-key");
        if matches!(settings.backup.to, Destination::Sftp { .. }) && !key.exists() {
            dropbearkey(&["-t", "ed25519"], &key).ok_or("dropbearkey makes no key for SFTP; install dropbear-bin")?;
        }
        Ok(Restic { settings, home, cache: paths.resolve(Path::new(CACHE)), lock })
    }

    /// The public key with which this node logs in to a server of SFTP.
    pub(crate) fn public_key(&self) -> Option<String> {
        matches!(self.settings.backup.to, Destination::Sftp { .. }).then_some(())?;
        let output = dropbearkey(&["-y"], &self.home.join("ssh-key"))?;
        output.lines().find(|line| line.starts_with("ssh-")).map(str::to_owned)
    }

    /// Whether the repository exists. Fails soon if its server is absent, or if the password is wrong.
    pub(crate) fn exists(&self) -> Result<bool, String> {
        Ok(self.locks()?.is_some())
    }

    /// The ids of its locks; `None` if it does not exist. Each start of restic takes half a second to derive the key, so
    /// one command answers both questions.
    pub(super) fn locks(&self) -> Result<Option<Vec<String>>, String> {
        let mut ids = Vec::new();
        let mut add = |line: String| ids.push(line.trim_matches('"').to_owned());
        let ending = self.execute(&["list", "locks", "--no-lock"], Some(OPEN_TIMEOUT), &mut add)?;

        if ending.code == Some(EXIT_NO_REPOSITORY) { Ok(None) } else { self.judge(&ending).map(|()| Some(ids)) }
    }

    /// Creates the repository.
    pub(super) fn init(&self) -> Result<(), String> {
        self.output(&["init"]).map(drop)
    }

    /// Removes the locks of killed runs. restic cannot remove single ones, so all stay while one has a holder.
    pub(super) fn unlock(&self, ids: &[String]) -> Result<(), String> {
        let host = nix::unistd::gethostname().unwrap_or_default();
        let is_stale = |id: &String| {
            let text = self.output(&["cat", "lock", id, "--no-lock"]).unwrap_or_default();
            serde_json::from_str::<lock::Lock>(&text).is_ok_and(|lock| {
                let runs_restic = fs::read(format!("/proc/{}/comm", lock.pid)).is_ok_and(|name| name == b"restic\n");
                lock.is_stale(clock::now(), &host.to_string_lossy(), runs_restic)
            })
        };

        if !ids.is_empty() && ids.iter().all(is_stale) {
            info!("removing the lock of a run that was killed");
            self.output(&["unlock", "--remove-all"])?;
        }
        Ok(())
    }

    /// Our snapshots, the oldest first.
    pub(crate) fn snapshots(&self) -> Result<Vec<Snapshot>, String> {
        let list = self.output(&["snapshots", "--no-lock"])?;
        copy::parse_list(&list).map_err(|error| format!("restic's list of snapshots is unreadable: {error}"))
    }

    /// Saves a directory. Files that have not changed since `parent` are not read. Returns the id of the snapshot, and
    /// the cause if it lacks files.
    pub(super) fn backup(
        &self,
        path: &str,
        node_id: &str,
        parent: Option<&Snapshot>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(String, Option<String>), String> {
        let tag = format!("--tag={NODE_TAG}{node_id}");
        let host = format!("--host={}", self.settings.node);
        let parent = parent.map_or_else(|| "--force".to_owned(), |parent| format!("--parent={}", parent.id));

        let mut id = None;
        let arguments = ["backup", "--one-file-system", "--no-scan", &tag, &host, &parent, "--", path];
        let ending = self.execute(&arguments, None, &mut |line| match serde_json::from_str(&line) {
            Ok(Message { snapshot_id: Some(saved), .. }) => id = Some(saved),
            Ok(message) => progress(message.bytes_done),
            Err(_) => {}
        })?;

        match (self.judge(&ending), id) {
            (Ok(()), Some(id)) => Ok((id, None)),
            (Err(cause), Some(id)) if ending.code == Some(EXIT_PARTIAL) => Ok((id, Some(cause))),
            (result, _) => Err(result.err().unwrap_or_else(|| "restic has named no snapshot".to_owned())),
        }
    }

    /// Gives a snapshot the tag of its kind, and so a new id.
    pub(super) fn tag(&self, id: &str, kind: Kind) -> Result<(), String> {
        self.output(&["tag", "--add", kind.word(), id]).map(drop)
    }

    /// Removes snapshots. A server that only appends refuses that, and restic does not fail then.
    pub(super) fn forget(&self, snapshots: &[&Snapshot]) -> Result<(), String> {
        let ids = snapshots.iter().map(|snapshot| snapshot.id.as_str());
        self.output(&Vec::from_iter(["forget"].into_iter().chain(ids))).map(drop)
    }

    /// Checks the structure of the repository, and reads back one part of its data.
    pub(super) fn check(&self, part: u32) -> Result<(), String> {
        self.output(&["check", &format!("--read-data-subset={part}/{CHECKED_PARTS}")]).map(drop)
    }

    /// Frees the space of forgotten snapshots.
    pub(super) fn prune(&self) -> Result<(), String> {
        self.output(&["prune"]).map(drop)
    }

    /// Makes the snapshot's directory the only entry of `target`, and reads its files back. Files that an earlier
    /// attempt has left there are not fetched again.
    pub(super) fn restore(
        &self,
        snapshot: &Snapshot,
        target: &Path,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), String> {
        let parent = snapshot.path.rsplit_once('/').map_or("", |(parent, _)| parent);
        let (source, target) = (format!("{}:{parent}", snapshot.id), format!("--target={}", target.display()));

        let arguments = ["restore", "--no-lock", "--delete", "--verify", &target, &source];
        let mut report =
            |line: String| serde_json::from_str(&line).into_iter().for_each(|it: Message| progress(it.bytes_done));
        self.judge(&self.execute(&arguments, None, &mut report)?)
    }

    fn output(&self, arguments: &[&str]) -> Result<String, String> {
        let mut text = String::new();
        let ending = self.execute(arguments, None, &mut |line| text.extend([line.as_str(), "\n"]))?;
        self.judge(&ending).map(|()| text)
    }

    fn command(&self) -> Command {
        let backup = &self.settings.backup;
        let mut command = Command::new("nice");
        command.args(["-n", "10", "restic", "--json", "--retry-lock=1m", "--cleanup-cache"]);

        // Each thread of restic needs its own buffers. The owner's variables may override these.
        command.env_clear().envs([("GOMAXPROCS", "2"), ("GOGC", "50"), ("RESTIC_PROGRESS_FPS", "1"), ("TZ", "UTC")]);
        command.env("RESTIC_CACHE_DIR", &self.cache).envs(&backup.env);
        command.env("PATH", std::env::var_os("PATH").unwrap_or_else(|| "/usr/local/bin:/usr/bin:/bin".into()));
        command.env("HOME", &self.home).env("TMPDIR", self.home.join("tmp")).current_dir(&self.home);
        command.env("RESTIC_REPOSITORY", backup.to.repository(&self.settings.node));
        command.env("RESTIC_PASSWORD", &backup.password);

        if let Destination::Sftp { login, port, .. } = &backup.to {
            // -y accepts a new host key, and refuses a changed one. -K ends a stalled connection.
            command.arg(format!("--option=sftp.command=dbclient -y -K 30 -i ssh-key -p {port} {login} -s sftp"));
        }
        command
    }

    /// Runs a command, and passes on each line of its output. With a timeout it also ends at repeated errors.
    fn execute(
        &self,
        arguments: &[&str],
        timeout: Option<Duration>,
        output: &mut dyn FnMut(String),
    ) -> Result<Ending, String> {
        let failed = |error: std::io::Error| format!("nice, which runs restic, does not start: {}", reason(&error));
        let stdin = self.lock.map(Lock::shared).transpose().map_err(failed)?.map_or_else(Stdio::null, Stdio::from);
        let mut command = self.command();
        command.args(arguments).stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(failed)?;

        let (lines, began) = (lines_of(&mut child), Instant::now());
        let (mut errors, mut count) = (VecDeque::new(), 0);
        while timeout.is_none() || count < MAX_OPEN_ERRORS {
            let line = match timeout {
                Some(timeout) => lines.recv_timeout(timeout.saturating_sub(began.elapsed())).ok(),
                None => lines.recv().ok(),
            };
            match line {
                Some(Line::Output(line)) => output(line),
                Some(Line::Error(line)) if line.contains(FULL_STATUS) => {
                    drop(child.kill().and_then(|()| child.wait()));
                    return Err("the server of backup.to is full".to_owned());
                }
                Some(Line::Error(line)) if line.contains(REFUSED_STATUS) => {
                    drop(child.kill().and_then(|()| child.wait()));
                    return Err("the server of backup.to refuses its user and password; correct them".to_owned());
                }
                Some(Line::Error(line)) => {
                    let text = self.error_text(line);
                    // dbclient's lines are no failed requests.
                    count += usize::from(!matches!(self.settings.backup.to, Destination::Sftp { .. }));
                    if errors.len() == KEPT_ERRORS {
                        errors.pop_front();
                    }
                    errors.push_back(text);
                }
                None => break,
            }
        }

        if timeout.is_some_and(|timeout| count >= MAX_OPEN_ERRORS || began.elapsed() >= timeout) {
            drop(child.kill().and_then(|()| child.wait()));
            let cause = errors.pop_back().unwrap_or_else(|| "it does not answer".to_owned());
            return Err(format!("the server of backup.to cannot be used: {cause}"));
        }
        Ok(Ending { code: child.wait().map_err(failed)?.code(), errors })
    }

    /// A line of stderr for the owner, without the secrets.
    fn error_text(&self, line: String) -> String {
        let message = serde_json::from_str::<Message>(&line).ok();
        let mut text = message.and_then(|it| it.error.and_then(|error| error.message).or(it.message)).unwrap_or(line);

        let backup = &self.settings.backup;
        text = text.replace(&backup.to.repository(&self.settings.node), &self.settings.shown_repository());
        for secret in backup.env.values().chain([&backup.password]).filter(|it| it.len() >= MIN_HIDDEN_BYTES) {
            text = text.replace(secret, "(not shown)");
        }
        let line = text.trim_start_matches("Fatal: ").lines().next().unwrap_or_default();
        printable(line).chars().take(MAX_CAUSE_CHARS).collect()
    }

    fn judge(&self, Ending { code, errors }: &Ending) -> Result<(), String> {
        let cause = match *code {
            Some(0) => return Ok(()),
            Some(EXIT_WRONG_PASSWORD) => {
                "backup.password is not that of the repository; write the one with which it was made"
            }
            Some(EXIT_LOCKED) => "another restic has locked the repository",
            Some(EXIT_NOT_FOUND) => "restic is not installed, and version 0.17 or later is needed",
            None => "restic was killed, perhaps for lack of memory",
            Some(code) => {
                let said = Vec::from_iter(errors.iter().filter(|line| !line.is_empty()).map(String::as_str));
                return Err(format!("restic has exited with {code}: {}", said.join(" / ")));
            }
        };
        Err(cause.to_owned())
    }
}

/// The lines of a child's stdout and stderr, until both are closed.
fn lines_of(child: &mut Child) -> Receiver<Line> {
    let (sender, receiver) = mpsc::sync_channel(16);
    let forward = |pipe: Box<dyn std::io::Read + Send>, wrap: fn(String) -> Line| {
        let sender = sender.clone();
        let lines = BufReader::new(pipe).split(b'\n').map_while(Result::ok);
        let mut lines = lines.map(move |bytes| wrap(String::from_utf8_lossy(&bytes).into_owned()));
        thread::spawn(move || drop(lines.try_for_each(|line| sender.send(line))));
    };

    child.stdout.take().into_iter().for_each(|pipe| forward(Box::new(pipe), Line::Output));
    child.stderr.take().into_iter().for_each(|pipe| forward(Box::new(pipe), Line::Error));
    receiver
}

/// What `dropbearkey` prints; `None` if it fails.
fn dropbearkey(arguments: &[&str], key: &Path) -> Option<String> {
    let mut command = Command::new("dropbearkey");
    command.args(arguments).args([OsStr::new("-f"), key.as_os_str()]);

    let output = subprocess::output(&mut command, "", Instant::now() + OPEN_TIMEOUT);
    let output = output.inspect_err(|error| warn!("unable to run dropbearkey: {}", reason(error))).ok()??;
    output.status.success().then_some(output.out)
}
