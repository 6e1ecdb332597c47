//! Detects a unit table that would start itself. If a unit or an entrypoint runs this program with the table of an
//! instance above it, all services would be started again, endlessly. Also detects the opposite: a table that
//! no instance starts.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use crate::control::runtime_directory;
use crate::options;
use crate::table::table_files::{self, identity};
use sys::file::lock::Holder;
use sys::process;

/// The ancestor of this process that already runs the unit table `file`, if there is one.
pub fn ancestor_running(file: &Path) -> Option<i32> {
    // Our program is recognized by the length of its file, not by its inode: an instance that runs under the name of
    // another init may be a copy.
    let length = |path: String| fs::metadata(path).map(|program| program.len()).ok();
    let own = length("/proc/self/exe".to_owned())?;
    let is_ours = |pid: &i32| length(format!("/proc/{pid}/exe")) == Some(own);
    let runs_table = |pid: &i32| table_of(*pid).as_deref() == Some(file) && is_same(*pid, file);
    process::ancestors().into_iter().filter(is_ours).find(runs_table)
}

/// Warns if files of the default table exist, but neither this instance nor another one runs them. `chosen` is the file
/// of `--units`.
pub fn warn_of_unread_table(chosen: Option<&Path>) {
    let main = Path::new(table_files::TABLE_FILE);
    let drop_ins = Path::new(table_files::DROP_IN_DIRECTORY);
    let (unread, cause) = match chosen {
        None if main.exists() => (main, "only PID 1 reads it by itself"),
        None if table_files::has_drop_ins() => (drop_ins, "only PID 1 reads it by itself"),
        Some(file) if file == main && table_files::has_drop_ins() => (drop_ins, "--units names a single file"),
        None | Some(_) => return,
    };

    if runtime_directory::instances().next().is_none() && ancestor_running(main).is_none() {
        let directory = table_files::TABLE_DIRECTORY;
        log::warn!("the units of {} are not started: {cause}; write --units {directory}", unread.display());
    }
}

/// Whether the path `file` leads to the same file for `pid` as for us. `pid` may have another root directory.
fn is_same(pid: i32, file: &Path) -> bool {
    let theirs = Path::new(&format!("/proc/{pid}/root")).join(file.trim_prefix("/"));
    identity(file).is_some_and(|ours| identity(&theirs) == Some(ours))
}

/// The path of the unit table that `pid`, an instance of this program, was started with.
fn table_of(pid: i32) -> Option<PathBuf> {
    let cmdline = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let cmdline = cmdline.strip_suffix(b"\0")?.split(|byte| *byte == 0).skip(1);
    let options = options::parse(cmdline.map(|argument| OsString::from_vec(argument.to_vec()))).ok()?;
    match options.units {
        Some(file) => Some(fs::read_link(format!("/proc/{pid}/cwd")).ok()?.join(file)),
        None if options.reads_default_table => Some(table_files::TABLE_FILE.into()),
        // Only PID 1 reads the default table unasked.
        None if pid != 1 || options.wrap.pause => None,
        // With a command, it may have found no table at startup: the command may be an entrypoint that wrote the table
        // later.
        None if !options.command.is_empty() && !holds_lock(pid) => None,
        None => Some(table_files::TABLE_FILE.into()),
    }
}

/// Whether `pid` holds the lock of a runtime directory, as an instance with a unit table does.
fn holds_lock(pid: i32) -> bool {
    runtime_directory::instances().any(|holder| holder == Holder::Process(pid))
}
