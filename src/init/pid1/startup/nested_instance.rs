//! Detects a unit table that would start itself. If a unit or an entrypoint runs this program with the table of an
//! instance above it, all services would be started again, endlessly.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use super::options;
use crate::table::table_files::{self, identity};
use sys::file::lock::{Holder, holder};
use sys::process;
use units::control::status::{LOCK_FILE, RUNTIME_DIR};

/// The ancestor of this process that already runs the unit table `file`, if there is one.
pub fn ancestor_running(file: &Path) -> Option<i32> {
    // Compares lengths: an instance under the name of another init may run a copy of this program.
    let length = |path: String| fs::metadata(path).map(|program| program.len()).ok();
    let own = length("/proc/self/exe".to_owned())?;
    let is_ours = |pid: &i32| length(format!("/proc/{pid}/exe")) == Some(own);
    let runs_it = |pid: &i32| table_of(*pid).as_deref() == Some(file) && is_same(*pid, file);
    process::ancestors().into_iter().filter(is_ours).find(runs_it)
}

/// Whether the path `file` leads to the same file for `pid` as for us. `pid` may have another root directory.
fn is_same(pid: i32, file: &Path) -> bool {
    let theirs = Path::new(&format!("/proc/{pid}/root")).join(file.strip_prefix("/").unwrap_or(file));
    identity(file).is_some_and(|ours| identity(&theirs) == Some(ours))
}

/// The path of the unit table that `pid`, an instance of this program, was started with.
fn table_of(pid: i32) -> Option<PathBuf> {
    let cmdline = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let cmdline = cmdline.strip_suffix(b"\0")?.split(|byte| *byte == 0).skip(1);
    let options = options::parse(cmdline.map(|argument| OsString::from_vec(argument.to_vec()))).ok()?;
    match options.units {
        Some(file) => Some(fs::read_link(format!("/proc/{pid}/cwd")).ok()?.join(file)),
        // Only PID 1 reads the default table. If it has a command, it may have found no table at startup: the command
        // may be an entrypoint that wrote the table later.
        None => {
            let wraps = || options.wrap.pause || !options.command.is_empty() && !holds_lock(pid);
            (pid == 1 && !wraps()).then(|| table_files::TABLE_FILE.into())
        }
    }
}

/// Whether `pid` holds the lock of the first runtime directory, as an instance with a unit table does.
fn holds_lock(pid: i32) -> bool {
    let lock = File::open(Path::new(RUNTIME_DIR).join(LOCK_FILE));
    lock.is_ok_and(|lock| holder(&lock) == Ok(Holder::Process(pid)))
}
