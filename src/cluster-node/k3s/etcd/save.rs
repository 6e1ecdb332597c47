//! `node-agent etcd save`: has k3s save a snapshot, verifies it, and copies it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use sha2::{Digest, Sha256};

use crate::subprocess::{self, prepare_environment};
use crate::token::required_token;
use base::Context;
use base::bail;
use base::logging::reason;
use base::text::printable;
use config::Config;
use k3s_policy::snapshot::{Defect, Verifier};
use k3s_policy::token::Token;
use node::{Failure, Paths, clock, files, print_text, restrict_stdout, run};

const SNAPSHOT_DIR: &str = "/var/lib/rancher/k3s/server/db/snapshots";
const DATABASE: &str = "/var/lib/rancher/k3s/server/db/etcd/member/snap/db";
/// The names of the snapshot, and of the version of its k3s, in a backup.
pub(super) const SAVED_SNAPSHOT: &str = "etcd.db";
pub(super) const SAVED_VERSION: &str = "k3s-version";
const SAVE_TIMEOUT: Duration = Duration::from_secs(300);

/// Saves a snapshot as `file`, or to stdout for `-`. Without a file it stays among k3s's own snapshots.
pub fn save(paths: &Paths, file: Option<&Path>) -> Result<(), Failure> {
    let failed = |cause: base::Error| Failure::failed(format!("unable to save a snapshot of etcd: {cause}"));
    let (config, binary) = super::state::server(paths, "save a snapshot of etcd")?;
    let is_stdout = file == Some(Path::new("-"));
    if is_stdout && io::stdout().is_terminal() {
        return Err(failed("stdout is a terminal; redirect it to a file, and use ssh without -t".into()));
    }
    if let Some(file) = file
        && !is_stdout
        && file.symlink_metadata().is_ok()
    {
        return Err(failed(format!("{} exists; name a new file", file.display()).into()));
    }

    let token = required_token(paths, &config)?;
    let saved = run_k3s(paths, &config, &binary).map_err(failed)?;
    let copy =
        |to: &mut dyn Write| copy_file(&saved, to, &token).map_err(|error| reason(&error))?.context(saved.display());
    let result = match file {
        None => copy(&mut io::sink()),
        Some(_) if is_stdout => {
            restrict_stdout();
            copy(&mut io::stdout().lock())
        }
        Some(file) => write_new(file, copy).context(file.display()),
    };

    if file.is_some() || result.is_err() {
        remove_snapshot(&saved);
    }
    result.map_err(failed)?;
    if is_stdout { Ok(()) } else { print_text(&format!("{}\n", file.unwrap_or(&saved).display())) }
}

/// Whether a backup of this node is to include a snapshot of etcd.
pub fn is_saved(paths: &Paths) -> bool {
    crate::address_change::has_etcd(paths) && super::state::server(paths, "").is_ok()
}

/// Writes a snapshot into `directory`, with the token and the version of k3s, which its restore needs.
pub fn save_with_token(paths: &Paths, directory: &Path) -> base::Result<()> {
    let (config, binary) = super::state::server(paths, "save a snapshot of etcd")?;
    let token = required_token(paths, &config)?;

    let saved = run_k3s(paths, &config, &binary)?;
    let copied = write_new(&directory.join(SAVED_SNAPSHOT), |to| {
        let verdict = copy_file(&saved, to, &token).map_err(|error| reason(&error))?;
        verdict.map_err(base::Error::new)
    });
    remove_snapshot(&saved);
    copied?;

    let version = subprocess::stdout_of(&binary, &["--version"]);
    for (name, text) in [("etcd.token", token.as_str()), (SAVED_VERSION, version.as_str())] {
        write_new(&directory.join(name), |to| to.write_all(text.as_bytes()).map_err(|error| reason(&error).into()))?;
    }
    Ok(())
}

/// Copies the snapshot at `path`. The outer error is that of the copy, the inner one a defect of the copied bytes.
fn copy_file(path: &Path, to: &mut dyn Write, token: &Token) -> io::Result<Result<(), Defect>> {
    copy_verified(&mut File::open(path)?, to, token)
}

/// Removes a snapshot that k3s has saved on request. k3s never prunes such snapshots, so a daily backup would otherwise
/// fill the disk.
fn remove_snapshot(path: &Path) {
    if let Err(error) = files::ignore_missing(fs::remove_file(path)) {
        log::warn!("unable to remove {}: {}; remove it by hand", path.display(), reason(&error));
    }
}

/// Saves a snapshot while k3s does not run. A snapshot in etcd's format is the database, followed by its SHA-256.
/// Returns false if there is no database.
pub(crate) fn save_stopped(paths: &Paths, file: &Path) -> base::Result<bool> {
    let mut database = match File::open(paths.resolve(Path::new(DATABASE))) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        opened => opened.map_err(|error| format!("{DATABASE}: {}", reason(&error)))?,
    };

    write_new(file, |to| copy_with_checksum(&mut database, to).map_err(|error| reason(&error).into()))?;
    Ok(true)
}

/// Copies `from`, and appends the SHA-256 of its content.
fn copy_with_checksum(from: &mut File, to: &mut dyn Write) -> io::Result<()> {
    let mut sum = Sha256::new();
    let mut piece = Vec::new();
    while (&mut *from).take(1 << 20).read_to_end(&mut piece)? > 0 {
        sum.update(&piece);
        to.write_all(&piece)?;
        piece.clear();
    }
    to.write_all(&sum.finalize())
}

/// Runs `k3s etcd-snapshot save`, and returns the path of the snapshot.
fn run_k3s(paths: &Paths, config: &Config, binary: &Path) -> base::Result<PathBuf> {
    let configured = config.k3s.server.get("etcd-snapshot-dir").and_then(|value| value.as_str());
    let directory = paths.resolve(Path::new(configured.unwrap_or(SNAPSHOT_DIR)));
    if !crate::address_change::has_etcd(paths) {
        bail!("this server has no etcd yet; 'initctl status k3s' says why");
    }
    fs::create_dir_all(&directory).map_err(|error| format!("{}: {}", directory.display(), reason(&error)))?;

    // k3s appends the node's name and the time.
    let name = format!("saved-{}-{}", clock::unix_time().secs(), std::process::id());
    let mut command = Command::new(binary);
    command.args(["etcd-snapshot", "save", "--name", &name]);
    // Only k3s up to 1.21 gets `--dir`. Later versions read `etcd-snapshot-dir` from config.yaml, and refuse an option
    // that is given under both of its names.
    if subprocess::version(binary).is_some_and(|version| version.minor <= 21) {
        command.arg("--dir").arg(&directory);
    }
    if config.k3s.server.contains_key("etcd-snapshot-compress") {
        command.arg("--etcd-snapshot-compress=false");
    }
    // No upload to S3: k3s prunes its bucket by the name of the snapshot, so one with this unique name would stay for
    // ever.
    if config.k3s.server.contains_key("etcd-s3") {
        command.arg("--etcd-s3=false");
    }
    prepare_environment(&mut command);

    let advice = "k3s must be running: see 'initctl status k3s'";
    let output = run::output(&mut command, "", Instant::now() + SAVE_TIMEOUT)
        .map_err(|error| format!("{}: {}", binary.display(), reason(&error)))?
        .ok_or_else(|| format!("k3s did not finish in {} s; {advice}", SAVE_TIMEOUT.as_secs()))?;

    let prefix = format!("{name}-");
    match files::entries(&directory).find(|entry| entry.file_name().to_string_lossy().starts_with(&prefix)) {
        Some(entry) if output.status.success() => Ok(entry.path()),
        _ => {
            let cause = printable(output.err.lines().last().unwrap_or("k3s has written no file"));
            Err(format!("{cause}; {advice}").into())
        }
    }
}

/// Creates `path` with mode 0600. The file gets its name only when it is complete and on disk.
pub(super) fn write_new(path: &Path, write: impl FnOnce(&mut dyn Write) -> base::Result<()>) -> base::Result<()> {
    let mut partial = path.as_os_str().to_owned();
    partial.push(".part");
    // If a leftover stays, `create_new` fails.
    drop(fs::remove_file(&partial));
    let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial);
    let mut file = opened.map_err(|error| reason(&error))?;

    let mut result = write(&mut file);
    if result.is_ok() {
        result = commit(&file, Path::new(&partial), path).map_err(|error| reason(&error).into());
    }
    // Only a failed write leaves this file, and the next attempt removes it, too.
    drop(fs::remove_file(&partial));
    result
}

/// Renames `file` from `partial` to `path`, and makes its content and its name durable.
fn commit(file: &File, partial: &Path, path: &Path) -> io::Result<()> {
    file.sync_all()?;
    fs::rename(partial, path)?;
    nix::unistd::syncfs(file)?;
    Ok(())
}

/// Copies a snapshot, and verifies the bytes that were copied.
pub(super) fn copy_verified(from: &mut dyn Read, to: &mut dyn Write, token: &Token) -> io::Result<Result<(), Defect>> {
    let mut verifier = Verifier::new(token);
    let mut piece = Vec::new();
    loop {
        piece.clear();
        if (&mut *from).take(1 << 20).read_to_end(&mut piece)? == 0 {
            to.flush()?;
            return Ok(verifier.finish());
        }
        verifier.update(&piece);
        to.write_all(&piece)?;
    }
}
