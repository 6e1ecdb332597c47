//! Loads the unit table when PID 1 starts. If the table of a machine is missing or damaged, loads another one instead.
//!
//! A file may be on a server that does not answer, or it may be a pipe without a writer. Such a file is read in a
//! worker process, which PID 1 can abort on a shutdown signal.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::stat::SFlag;
use nix::unistd::{AccessFlags, access};

use super::conditions;
use super::table_files::{self, FileTexts};
use crate::children::spawn::{self, SpawnContext};
use crate::common::logger;
use crate::common::mounts::nonblocking_file_type;
use crate::common::platform::Platform;
use sys::Errno;
use sys::signal::{MAX_SIGNAL, SignalSet, SignalState};
use sys::spawn::worker_process::{self, Aborted};
use units::control::{Mode, SignalAction, meaning};
use units::unit::{Table, When};

/// The timeout for reading the files of the table, at startup and at a reload.
pub const READ_TIMEOUT_SECONDS: u32 = 30;

/// A program that the built-in table needs.
const REQUIRED_PROGRAM: &str = "node-agent";

/// A unit table with its files, and the units that are skipped on this host.
#[derive(Default)]
pub struct Loaded {
    pub table: Table,
    /// Its files; empty if it did not come from files.
    pub texts: FileTexts,
    /// The skipped units, each with the reason why its `when` does not hold.
    pub skips: BTreeMap<String, String>,
}

/// Why no table was loaded.
pub enum Failure {
    /// The messages for the log.
    Mistakes(Vec<String>),
    /// PID 1 has received a shutdown signal.
    Interrupted,
}

impl From<Aborted> for Failure {
    fn from(why: Aborted) -> Failure {
        let cause = match why {
            Aborted::Interrupted => return Failure::Interrupted,
            Aborted::TimedOut => format!("its files could not be read within {READ_TIMEOUT_SECONDS} s"),
            Aborted::Crashed => "its reader crashed".to_owned(),
        };
        Failure::Mistakes(vec![format!("unable to read the unit table: {cause}; nothing was started")])
    }
}

/// The host on which the table runs. The `when` of the units depends on it.
#[derive(Clone, Copy)]
pub struct Host {
    pub signal_state: SignalState,
    pub platform: Platform,
}

impl Host {
    /// Loads the table `chosen` by `--units`, or the usual files. `None` if there are no files. `has_command`: PID 1
    /// has a command to run without a table.
    pub fn table(self, chosen: Option<&Path>, has_command: bool) -> Result<Option<Loaded>, Failure> {
        // Most containers have a command and no table. Their startup must not wait for a worker process.
        if has_command
            && chosen.is_none()
            && access(table_files::TABLE_DIRECTORY, AccessFlags::F_OK) == Err(Errno::ENOENT)
        {
            return Ok(None);
        }

        let is_nonblocking = are_nonblocking(chosen);
        let chosen: Option<PathBuf> = chosen.map(Path::to_owned);
        let read = move || read_and_parse(chosen.as_deref());
        let parsed = if is_nonblocking { read() } else { self.in_worker(read)? };
        let Some((table, texts)) = parsed.map_err(Failure::Mistakes)? else { return Ok(None) };
        warn_if_empty(&table, &texts);

        let needs_disk = table.units.iter().any(|unit| unit.when.program.is_some() || unit.when.path.is_some());
        let evaluate_conditions = move || self.evaluate_conditions(table, texts);
        let loaded = if needs_disk { self.in_worker(evaluate_conditions) } else { Ok(evaluate_conditions()) };
        loaded.map(Some).map_err(Failure::from)
    }

    /// Parses `texts`, and evaluates the `when` of the units.
    fn load(self, texts: FileTexts) -> Result<Loaded, Vec<String>> {
        table_files::table(&texts).map(|table| self.evaluate_conditions(table, texts))
    }

    /// Evaluates the `when` of the units. May block on a disk.
    fn evaluate_conditions(self, table: Table, texts: FileTexts) -> Loaded {
        let skips = if table.units.iter().all(|unit| unit.when == When::default()) {
            BTreeMap::new()
        } else {
            conditions::skips(
                &table,
                &SpawnContext::new(self.signal_state, Vec::new(), Vec::new(), None, self.platform),
                self.platform,
                // The runtime directory is not cleared yet, so the files in `SWITCH_DIR` are those of an earlier run.
                None,
            )
        };
        Loaded { table, texts, skips }
    }

    /// Does `work`, which may block on a disk, in a worker process. Aborts it after [`READ_TIMEOUT_SECONDS`] seconds,
    /// or when a container receives a shutdown signal.
    fn in_worker<T: 'static>(self, work: impl FnOnce() -> T + 'static) -> Result<T, Aborted> {
        let is_shutdown = |signal: &i32| matches!(meaning(*signal, Mode::Container), SignalAction::Shutdown(_));
        let abort_signals = match self.platform {
            Platform::Container => (1..=MAX_SIGNAL).filter(is_shutdown).collect(),
            // A machine completes its boot first, and handles the signal then.
            Platform::Appliance => SignalSet::EMPTY,
        };
        worker_process::run(Duration::from_secs(READ_TIMEOUT_SECONDS.into()), abort_signals, work)
    }

    /// Saves `texts` as the last good table, in case the table gets damaged.
    pub fn save_last_good(self, texts: &FileTexts) {
        let texts = texts.clone();
        let saved = self.in_worker(move || table_files::save_last_good(&texts).map_err(|error| logger::cause(&error)));
        if let Err(cause) = saved.unwrap_or_else(|_| Err("the disk does not answer".to_owned())) {
            log::warn!("unable to save a copy of the unit table, for the case that it gets damaged: {cause}; going on");
        }
    }

    /// Loads the table that a machine starts instead of its own, which is `missing` or damaged. This is the last good
    /// table. Without one it is the built-in table if its programs are installed, and otherwise a shell on the console.
    pub fn fallback(self, missing: bool) -> Loaded {
        let what = if missing { "missing" } else { "damaged" };
        let last_good = move || {
            let texts = table_files::read_last_good();
            if texts.is_empty() { None } else { self.load(texts).ok() }
        };
        if let Ok(Some(last_good)) = self.in_worker(last_good) {
            log::warn!("the unit table is {what}; starting the last good one");
            return last_good;
        }
        if let Ok(Some(built_in)) = self.built_in() {
            log::warn!(
                "unable to find a last good unit table; starting the one that is shipped for a node of a cluster"
            );
            return built_in;
        }
        log::error!("unable to find a last good unit table; starting a shell on the console alone");
        self.load(table_files::console()).unwrap_or_default()
    }

    /// Loads the built-in table of a node of a cluster; `None` if its programs are not installed.
    pub fn built_in(self) -> Result<Option<Loaded>, Failure> {
        let load = move || {
            let path = std::env::var_os("PATH");
            let programs = spawn::candidates(REQUIRED_PROGRAM.as_ref(), path.as_deref()).unwrap_or_default();
            let is_here = programs.iter().any(|program| access(program.as_c_str(), AccessFlags::X_OK).is_ok());
            if is_here { self.load(table_files::built_in()).ok() } else { None }
        };
        self.in_worker(load).map_err(Failure::from)
    }
}

/// Reads and parses the file `chosen`, or the usual files; `None` if there are none. May block on a disk.
fn read_and_parse(chosen: Option<&Path>) -> Result<Option<(Table, FileTexts)>, Vec<String>> {
    let texts = table_files::texts(chosen).map_err(|text| vec![format!("{text}; nothing was started")])?;
    if texts.is_empty() {
        return Ok(None);
    }

    let table = table_files::table(&texts)?;
    Ok(Some((table, texts)))
}

/// Warns if the table has no unit.
pub fn warn_if_empty(table: &Table, texts: &FileTexts) {
    if table.units.is_empty() {
        let files: Vec<&str> = texts.iter().map(|(name, _)| name.as_str()).collect();
        log::warn!(
            "unable to find a unit in {}: nothing is started of it; write a [unit.NAME], \"initctl help units\" lists its keys",
            files.join(" and ")
        );
    }
}

/// Whether all files of the table are regular files in memory, or on the root mount. Reading such a file cannot block
/// on a server or a pipe, so it needs no worker process, which would take a tenth of the startup time.
fn are_nonblocking(chosen: Option<&Path>) -> bool {
    // The empty type is that of a file that does not exist.
    let accepted = [SFlag::S_IFREG, SFlag::S_IFDIR, SFlag::empty()];
    let is_nonblocking = |path: &Path| nonblocking_file_type(path).is_some_and(|found| accepted.contains(&found));
    if let Some(path) = chosen {
        return std::path::absolute(path).is_ok_and(|path| is_nonblocking(&path));
    }
    if !is_nonblocking(Path::new(table_files::TABLE_FILE)) {
        return false;
    }

    let drop_in_directory = Path::new(table_files::DROP_IN_DIRECTORY);
    let Some(file_type) = nonblocking_file_type(drop_in_directory) else { return false };
    if file_type == SFlag::empty() {
        return true;
    }
    let Ok(entries) = std::fs::read_dir(drop_in_directory) else { return false };
    entries.flatten().all(|entry| is_nonblocking(&entry.path()))
}
