//! The commands of restic that backups and restores use.

mod error;
mod locks;
mod paths;
mod process;
mod ssh_client;
mod stderr;

use std::ffi::OsStr;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use log::warn;
use serde::Deserialize;

use super::lock::Lock;
use super::pause::MAX_PAUSE;
use super::placement::{COPIES, OF_RESTORES};
use base::UnixTime;
use base::logging::reason;
use base::text::number;
use config::backup::Destination;
use config::placeholders;
pub(crate) use error::Error;
use error::MIN_VERSION;
use k3s::subprocess;
use node::state::backup::{self, Settings};
use node::{Paths, files, run};
pub(crate) use process::Restic;
use process::{OPEN_TIMEOUT, Timeout};
pub(super) use stderr::Files;
use upkeep::backup::copy::{Kind, Snapshot};
use upkeep::backup::record::{FORMAT_TAG, NODE_TAG};
use upkeep::backup::state::{CHECKED_PARTS, REPAIR};
use upkeep::backup::{date, listing};
use upkeep::copies::source::MAX_APP_PAUSE;

/// The maximum number of snapshots that one command names. An append-only server may have any number of expired
/// snapshots.
const MAX_IDS: usize = 1000;

/// A line of restic's output, as far as it is used.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Report {
    message_type: String,
    #[serde(alias = "bytes_restored")]
    bytes_done: u64,
    /// The size of the files that an earlier attempt has restored.
    bytes_skipped: u64,
    snapshot_id: Option<String>,
    total_bytes_processed: u64,
    total_uncompressed_size: u64,
}

/// What [`Restic::backup`] saves.
pub(super) struct Request<'a> {
    pub path: &'a str,
    /// What is left out, relative to that directory.
    pub excluded: &'a [PathBuf],
    pub node_id: &'a str,
    /// The kind that the snapshot will probably have, which becomes its tag. Changing the tag later needs the
    /// repository's exclusive lock.
    pub expected: Kind,
    pub further_tags: Vec<String>,
    /// Files that have not changed since this snapshot are not read.
    pub parent: Option<&'a str>,
    /// The time of the snapshot, if it is not the start of restic.
    pub time: Option<UnixTime>,
}

/// A new snapshot.
pub(super) struct Made {
    pub id: String,
    pub bytes: u64,
    pub gap: Option<Gap>,
}

/// Why a snapshot lacks files.
pub(super) enum Gap {
    /// The files were deleted before restic reached them.
    Vanished,
    /// The files could not be read.
    Unreadable(Error),
}

/// What one attempt of [`Restic::restore`] has brought.
pub(super) struct Restored {
    /// `Ok` if all files are there, with or without their attributes.
    pub result: Result<(), Error>,
    /// The bytes that are on the disk, including those of earlier attempts.
    pub done_bytes: u64,
    /// Whether all errors point to damage in the repository. A network share that is briefly unavailable causes the
    /// same errors.
    pub is_damaged: bool,
    /// Why restic has given up its connection.
    pub disconnection: Option<String>,
    /// The files that are missing or incomplete. Empty if restic has stopped early, because it then cannot name all of
    /// them.
    pub missing: Files,
    /// The files that lack an attribute.
    pub refused: Files,
}

impl<'a> Restic<'a> {
    /// Prepares the directories of restic. Without the lock, the caller may only read.
    pub(crate) fn new(paths: &'a Paths, settings: &'a Settings, lock: Option<&'a Lock>) -> base::Result<Restic<'a>> {
        let restic =
            Restic { paths, settings, password: &settings.backup.password, lock, has_cache_failed: Arc::default() };
        let temporary = backup::temporary_directory(paths, settings);
        if lock.is_some() {
            // These are restic's leftovers. The next holder of the lock tries again.
            drop(fs::remove_dir_all(&temporary));
        }
        for directory in [restic.home(), temporary] {
            let unwritable = |error: std::io::Error| format!("{}: {}", directory.display(), reason(&error));
            files::create_parent(&directory, files::Location::Run).map_err(unwritable)?;
            DirBuilder::new().recursive(true).mode(0o700).create(&directory).map_err(unwritable)?;
        }

        let key = restic.home().join("ssh-key");
        if matches!(settings.backup.to, Destination::Sftp { .. }) && !key.exists() {
            dropbearkey(&["-t", "ed25519"], &key).ok_or("dropbearkey makes no key for SFTP; install dropbear-bin")?;
        }
        Ok(restic)
    }

    /// The longest pause of an app for this destination.
    pub(super) fn max_pause(&self) -> Duration {
        if self.settings.is_copy() { MAX_APP_PAUSE } else { MAX_PAUSE }
    }

    /// Runs commands that may take days at `backup.to`, and that use no staging directory, copy aside or disk snapshot.
    pub(super) fn beside_copies<T>(&self, work: impl FnOnce() -> T) -> T {
        match self.lock {
            Some(lock) if !self.settings.is_copy() => lock.lend(work),
            _ => work(),
        }
    }

    /// The public key with which this node logs in to a server of SFTP.
    pub(crate) fn public_key(&self) -> Option<String> {
        if !matches!(self.settings.backup.to, Destination::Sftp { .. }) {
            return None;
        }

        let output = dropbearkey(&["-y"], &self.home().join("ssh-key"))?;
        output.lines().find(|line| line.starts_with("ssh-")).map(str::to_owned)
    }

    /// The same repository, opened with the password of the template.
    pub(super) fn with_placeholder(&self) -> Restic<'a> {
        Restic { password: placeholders::PASSWORD, ..self.clone() }
    }

    /// The snapshots of this program, sorted by time. Fails soon if the server is absent. This also reports a missing
    /// repository, because a separate probe would cost half a second: each start of restic derives the key.
    pub(crate) fn snapshots(&self) -> Result<Vec<Snapshot>, Error> {
        // An old restic refuses `--retry-lock`, and so fails here rather than in the middle of a run.
        let arguments = ["snapshots", "--no-lock", "--retry-lock=1m"];
        let (list, errors) = match self.read(&arguments, Timeout::Short) {
            // The server may be fine: without a cache a long list can exceed the timeout, and damaged files cause as
            // many errors as an absent server. If the server answers a probe, the list is read again without a timeout.
            Err(Error::Silent | Error::Absent(_)) => {
                self.probe()?;
                self.read(&arguments, Timeout::None)?
            }
            Err(Error::WrongPassword) if self.with_placeholder().probe().is_ok() => return Err(Error::Placeholder),
            Err(Error::Failed(_)) if is_too_old() => return Err(Error::TooOld),
            list => list?,
        };

        // restic leaves out what it cannot read, and succeeds.
        if let Some(cause) = errors.disconnection {
            return Err(Error::Absent(cause));
        }
        if errors.ignored_snapshots > 0 {
            warn!(
                "{} of the repository's snapshots cannot be read, and are left out; {REPAIR}",
                errors.ignored_snapshots
            );
        }

        listing::parse(&list, &backup::root(self.paths))
            .map_err(|error| Error::Failed(format!("restic's list of snapshots is unreadable: {error}")))
    }

    /// Fails soon if the repository cannot be used.
    pub(super) fn probe(&self) -> Result<(), Error> {
        self.locks().map(drop)
    }

    pub(super) fn init(&self) -> Result<(), Error> {
        self.output(&["init"], Timeout::None).map(drop)
    }

    /// Saves a directory. It needs only a shared lock.
    pub(super) fn backup(&self, request: &Request, progress: &mut dyn FnMut(u64)) -> Result<Made, Error> {
        let node = format!("{NODE_TAG}{}", request.node_id);
        let tags = [node.as_str(), FORMAT_TAG, request.expected.word()];
        let tags = tags.into_iter().chain(request.further_tags.iter().map(String::as_str));

        let mut options = Vec::from_iter(tags.map(|tag| format!("--tag={tag}")));
        options.push(format!("--host={}", self.settings.node));
        match request.parent {
            Some(parent) => options.push(format!("--parent={parent}")),
            None => options.push("--force".to_owned()),
        }
        options.extend(request.time.map(|time| format!("--time={}", date::format(time).replace('T', " "))));
        let excluded = request.excluded.iter().map(PathBuf::as_path).chain(OF_RESTORES.map(Path::new));
        options.extend(excluded.map(|inner| format!("--exclude={}", pattern(&Path::new(request.path).join(inner)))));
        // The copies of a source that lies within this one may be at any depth.
        options.push(format!("--exclude={}/**/{COPIES}", pattern(Path::new(request.path))));

        let mut arguments = vec!["backup", "--retry-lock=1m", "--one-file-system", "--exclude-caches", "--no-scan"];
        arguments.extend(options.iter().map(String::as_str));
        arguments.extend(["--", request.path]);

        let mut summary = Report::default();
        let ending = self.locking(&arguments, &mut |line| match serde_json::from_str::<Report>(&line) {
            Ok(report) if report.snapshot_id.is_some() => summary = report,
            Ok(report) => progress(report.bytes_done),
            Err(_) => {}
        })?;

        let gap = match ending.result {
            Ok(()) => None,
            Err(Error::Incomplete(_)) if ending.errors.has_read_all() => {
                ending.errors.has_missed_files.then_some(Gap::Vanished)
            }
            Err(error @ Error::Incomplete(_)) => Some(Gap::Unreadable(error)),
            Err(error) => return Err(error),
        };
        let id = summary.snapshot_id.ok_or_else(|| Error::Failed("restic has named no snapshot".to_owned()))?;
        Ok(Made { id, bytes: summary.total_bytes_processed, gap })
    }

    /// Replaces the kind in the tags of snapshots, which gives them new ids.
    pub(super) fn retag(&self, snapshots: &[&Snapshot], kind: Kind) -> Result<(), Error> {
        let others = Vec::from_iter(Kind::ALL.into_iter().filter(|other| *other != kind).map(Kind::word)).join(",");
        let mut arguments = vec!["tag", "--add", kind.word(), "--remove", &others];
        arguments.extend(ids(snapshots));
        self.locking(&arguments, &mut drop)?.result
    }

    /// Removes snapshots, and returns whether any is gone. An append-only server refuses the removal, and restic
    /// 0.18.0 then still exits with 0, so only the list of the snapshots tells.
    pub(super) fn forget(&self, snapshots: &[&Snapshot]) -> Result<bool, Error> {
        let mut arguments = vec!["forget"];
        arguments.extend(ids(snapshots));
        match self.locking(&arguments, &mut drop)?.result {
            Ok(()) | Err(Error::Incomplete(_)) => {}
            Err(error) => return Err(error),
        }

        let left = self.output(&["list", "snapshots", "--no-lock"], Timeout::None)?;
        Ok(ids(snapshots).any(|id| !left.contains(id)))
    }

    /// Checks the structure of the repository, and reads back one part of its data. It runs without a lock, because
    /// restic would take an exclusive one.
    pub(super) fn check(&self, part: u32) -> Result<(), Error> {
        let subset = format!("--read-data-subset={part}/{CHECKED_PARTS}");
        self.output(&["check", "--no-lock", &subset], Timeout::None).map(drop)
    }

    /// Frees the space of forgotten snapshots. With `is_full` nothing is repacked, because there is no room for new
    /// packs.
    pub(super) fn prune(&self, is_full: bool) -> Result<(), Error> {
        let arguments: &[&str] = if is_full { &["prune", "--max-repack-size=0"] } else { &["prune"] };
        self.locking(arguments, &mut drop)?.result
    }

    /// The size of the distinct contents of a snapshot.
    pub(super) fn distinct_bytes(&self, snapshot: &Snapshot) -> Result<u64, Error> {
        let stats = self.output(&["stats", "--no-lock", "--mode=raw-data", &snapshot.id], Timeout::None)?;
        Ok(serde_json::from_str::<Report>(&stats).unwrap_or_default().total_uncompressed_size)
    }

    /// Fetches the snapshot's directory into `target`, or only the paths `inner` of it, and reads its files back. Of a
    /// file that is there already, only the chunks that differ are fetched.
    pub(super) fn restore(
        &self,
        snapshot: &Snapshot,
        inner: &[&str],
        target: &Path,
        progress: &mut dyn FnMut(u64),
    ) -> Restored {
        let (parent, directory) = snapshot.path.rsplit_once('/').unwrap_or_default();
        let source = format!("{}:{parent}", snapshot.id);
        let mut options = vec![format!("--target={}", target.display())];
        options.extend(inner.iter().map(|path| paths::include(directory, path)));

        // With --delete, restic would empty each directory whose listing it cannot load.
        let mut arguments = vec!["restore", "--no-lock", "--sparse", "--verify", &source];
        arguments.extend(options.iter().map(String::as_str));

        let mut last_report = Report::default();
        let finished = self.start(&arguments).and_then(|child| {
            self.finish(child, Timeout::LowMemory, &mut |line| follow_restore(&line, &mut last_report, progress))
        });
        let (result, errors) = match finished {
            Ok(ending) => (ending.result, ending.errors),
            Err(Error::Cache) => return self.restore(snapshot, inner, target, progress),
            Err(error) => (Err(error), stderr::Errors::default()),
        };

        let has_tried_all = last_report.message_type == "summary";
        let has_all_files = has_tried_all && errors.missing.names.is_empty();
        Restored {
            // restic also fails if only attributes were refused. That counts as success.
            result: if has_all_files && !errors.refused.names.is_empty() { Ok(()) } else { result },
            done_bytes: last_report.bytes_done.saturating_add(last_report.bytes_skipped),
            is_damaged: has_tried_all && !has_all_files && !errors.may_be_transient,
            disconnection: errors.disconnection,
            missing: if has_tried_all { errors.missing } else { Files::default() },
            refused: errors.refused,
        }
    }
}

pub(crate) fn is_too_old() -> bool {
    let version = subprocess::stdout_of(Path::new("restic"), &["version"]);
    let minor = version.strip_prefix("restic 0.").and_then(|rest| number::<u32>(rest.split('.').next()?));
    minor.is_some_and(|minor| minor < MIN_VERSION)
}

/// Passes on the progress in a line of `restic restore`, and remembers the line. Ignores a line that is no report.
fn follow_restore(line: &str, last_report: &mut Report, progress: &mut dyn FnMut(u64)) {
    if let Ok(report) = serde_json::from_str::<Report>(line) {
        progress(report.bytes_done.saturating_add(report.bytes_skipped));
        *last_report = report;
    }
}

/// The pattern of restic that matches only `path`.
fn pattern(path: &Path) -> String {
    let mut pattern = String::new();
    for letter in path.to_string_lossy().chars() {
        if matches!(letter, '\\' | '[' | ']' | '*' | '?') {
            pattern.push('\\');
        }
        pattern.push(letter);
    }
    pattern
}

fn ids<'a>(snapshots: &[&'a Snapshot]) -> impl Iterator<Item = &'a str> {
    snapshots.iter().take(MAX_IDS).map(|snapshot| snapshot.id.as_str())
}

/// What `dropbearkey` prints; `None` if it fails.
fn dropbearkey(arguments: &[&str], key: &Path) -> Option<String> {
    let mut command = Command::new("dropbearkey");
    command.args(arguments).args([OsStr::new("-f"), key.as_os_str()]);

    match run::output(&mut command, "", Instant::now() + OPEN_TIMEOUT) {
        Ok(Some(output)) if output.status.success() => Some(output.out),
        Ok(_) => None,
        Err(error) => {
            warn!("unable to run dropbearkey: {}", reason(&error));
            None
        }
    }
}
