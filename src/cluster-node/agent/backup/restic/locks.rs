//! Runs the commands that lock the repository, and removes the locks that have no holder.
//!
//! A lock names a host and a pid, but another node with this node's name may use the same pid. To recognise its own
//! locks, this node creates an empty file for each of its restic pids. The file stays for as long as that process may
//! hold a lock.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use log::info;

use super::error::Error;
use super::process::{Ending, Restic, Timeout};
use node::{clock, files};
use upkeep::backup::lock::{Lock, Process};

/// What restic says about a file that does not have its checksum.
const DAMAGED_FILE: &str = "invalid data returned";

impl Restic<'_> {
    fn holders(&self) -> PathBuf {
        self.home().join(if self.settings.is_copy() { "copy-lock-holders" } else { "lock-holders" })
    }

    /// Whether a restic of this node may have left a lock.
    pub(in crate::backup) fn may_have_left_a_lock(&self) -> bool {
        files::entries(self.holders()).next().is_some()
    }

    pub(super) fn locks(&self) -> Result<Vec<String>, Error> {
        let list = self.output(&["list", "locks", "--no-lock"], Timeout::Short)?;
        Ok(list.lines().map(|line| line.trim_matches('"').to_owned()).collect())
    }

    /// Removes the locks of killed runs, and returns whether any were removed. restic cannot remove a single lock, so
    /// all locks stay while any of them has a living holder.
    pub(in crate::backup) fn unlock(&self) -> Result<bool, Error> {
        let locks = self.locks()?;
        if !locks.iter().all(|id| self.is_stale(id)) {
            return Ok(false);
        }

        if !locks.is_empty() {
            info!("removing the lock of a run that was killed");
            self.output(&["unlock", "--remove-all"], Timeout::None)?;
        }
        // If the records stay, the next run only checks the locks again.
        drop(fs::remove_dir_all(self.holders()));
        Ok(!locks.is_empty())
    }

    /// Whether the lock `id` has no holder. A damaged lock is stale: restic stores a lock by a rename, so only a power
    /// cut of the server damages one.
    fn is_stale(&self, id: &str) -> bool {
        let lock = match self.output(&["cat", "lock", id, "--no-lock"], Timeout::None) {
            Ok(text) => serde_json::from_str::<Lock>(&text),
            Err(error) => return matches!(error, Error::Failed(cause) if cause.contains(DAMAGED_FILE)),
        };

        let host = nix::unistd::gethostname().unwrap_or_default();
        lock.is_ok_and(|lock| lock.is_stale(clock::unix_time(), &host.to_string_lossy(), self.process(lock.pid)))
    }

    fn process(&self, pid: u32) -> Process {
        if fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"restic\n") {
            Process::Running
        } else if self.holders().join(pid.to_string()).exists() {
            Process::Dead
        } else {
            Process::Unknown
        }
    }

    /// Runs a command that takes a lock. If a stale lock blocks it, removes that lock and runs the command again.
    pub(super) fn locking(&self, arguments: &[&str], output: &mut dyn FnMut(String)) -> Result<Ending, Error> {
        let ending = match self.run_as_holder(arguments, output) {
            // restic was killed because its cache has failed, so it may have left its lock.
            Err(Error::Cache) => {
                self.unlock()?;
                self.run_as_holder(arguments, output)?
            }
            ending => ending?,
        };
        if ending.result == Err(Error::Locked) && self.unlock()? {
            return self.run_as_holder(arguments, output);
        }
        Ok(ending)
    }

    /// Records a pid that may hold a lock. The record must survive a power cut.
    fn record_holder(&self, holder: &Path) -> io::Result<()> {
        fs::create_dir_all(self.holders())?;
        File::create(holder)?.sync_all()?;
        File::open(self.holders())?.sync_all()
    }

    /// Runs a command once, and records its pid for as long as it may hold a lock.
    fn run_as_holder(&self, arguments: &[&str], output: &mut dyn FnMut(String)) -> Result<Ending, Error> {
        let child = self.start(arguments)?;
        let holder = self.holders().join(child.id().to_string());
        // Without the record, as on a read-only disk, a stale lock is removed only when it has expired.
        drop(self.record_holder(&holder));

        let ending = self.finish(child, Timeout::None, output)?;
        if matches!(ending.result, Ok(()) | Err(Error::Incomplete(_) | Error::Locked)) {
            // If the record stays, the next run only checks the locks again.
            drop(fs::remove_file(holder));
        }
        Ok(ending)
    }
}
