//! The private directory of `initctl run`: the table that PID 1 reads, and the record of how it was translated.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use log::warn;
use nix::unistd::{geteuid, mkdtemp};
use serde::{Deserialize, Serialize};

use super::account::become_user;
use super::http::leads_to;
use super::translation::{read_all, table, translate};
use crate::exit_code::{Error, FAILURE};
use crate::readers::status_document::Document;
use crate::readers::table_files::read_node_files;
use crate::readers::untrusted_files::read_text;
use crate::target::Target;
use base::logging::reason;
use import::host::Context;
use import::plan::{Plan, Program};
use import::server::Address;
use sys::process;

/// The places for the directory. `/dev/shm` is writable for any uid under a read-only root, and no image keeps it.
const PARENTS: [&str; 3] = ["/dev/shm", "/run", "/tmp"];
/// The start of the directory's name.
const PREFIX: &str = "initctl-run-";
/// The name of the table.
pub(super) const TABLE: &str = "units.toml";
/// The name of the file with the pid of the init.
pub(super) const PID: &str = "pid";
const RECORD: &str = "record.json";

/// The inputs and the result of the translation that is running.
#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    /// The absolute paths or patterns of the translated files.
    pub files: Vec<String>,
    pub context: Context,
    pub plan: Plan,
}

/// Creates the directory. Only its owner can enter it, because the environment may have secrets.
pub(super) fn create_directory() -> Result<PathBuf, Error> {
    // If /dev/shm is no mount point yet, PID 1 may mount a tmpfs over it.
    let device = |path: &str| fs::metadata(path).map(|directory| directory.dev()).ok();
    let is_mounted = device("/dev/shm") != device("/dev");
    let mut parents = PARENTS.iter().filter(|parent| is_mounted || **parent != "/dev/shm");
    parents.find_map(|parent| mkdtemp(format!("{parent}/{PREFIX}XXXXXX").as_str()).ok()).ok_or_else(|| {
        let text = "unable to store the unit table: none of /dev/shm, /run and /tmp is writable; add --tmpfs /tmp";
        Error::new(FAILURE, text.to_owned())
    })
}

/// The directory of the init `target`, if `initctl run` has started it.
fn directory_of(target: &Target) -> Option<PathBuf> {
    let file = Document::open(target).ok()?.read().ok()?.status.table.file?;
    Path::new(&file).parent().filter(|directory| is_ours(directory)).map(Path::to_owned)
}

/// Whether `directory` has the name of a private directory.
pub(super) fn is_ours(directory: &Path) -> bool {
    directory.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(PREFIX.as_bytes()))
}

/// The init of `directory`. Root may lack the capability to enter `/proc/PID/root` of another user.
pub(super) fn target(directory: &Path) -> Option<Target> {
    let pid = read_text(&directory.join(PID), libc::O_NOFOLLOW).ok()?.trim().parse().ok()?;
    Some(Target { pid: Some(pid), root: Some("/".into()) })
}

/// Finds a running init of `initctl run` that this user may control, and its directory. Among several, the first choice
/// is that with `file` or `address`, and the next an ancestor. With `is_exact`, one with other sockets does not count.
pub(super) fn find(file: Option<&Path>, address: Option<&Address>, is_exact: bool) -> Option<(Target, PathBuf)> {
    let (ancestors, file) = (process::ancestors(), file.and_then(|file| file.canonicalize().ok()));
    let rank = |directory: PathBuf| {
        let target = target(&directory)?;
        let is_foreign = directory.symlink_metadata().ok()?.uid() != geteuid().as_raw();
        let record: Record = serde_json::from_str(&read_text(&directory.join(RECORD), libc::O_NOFOLLOW).ok()?).ok()?;
        let sockets = &record.plan.server.sockets;
        let is_named = sockets.iter().any(|socket| address.is_some_and(|address| leads_to(address, &socket.address)))
            || file.is_some() && record.files.iter().any(|own| fs::canonicalize(own).ok() == file);
        let distance = ancestors.iter().position(|pid| Some(*pid) == target.pid).unwrap_or(usize::MAX);
        let rank = (!is_named, distance, is_foreign && target.pid != Some(1), target.pid);
        (is_named || !is_exact || address.is_none() || sockets.is_empty())
            .then_some((rank, is_foreign, target, directory))
    };
    let paths = PARENTS.iter().flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.path());
    let mut found: Vec<_> = paths.filter(|path| is_ours(path)).filter_map(rank).collect();
    found.sort_by_key(|(rank, ..)| *rank);
    // A request for an instance that has exited must not go to another one.
    if is_exact && found.first().is_some_and(|((is_other, ..), ..)| !is_other) {
        found.retain(|((is_other, ..), ..)| !is_other);
    }

    // A new init has no document yet, and the last document outlives its init.
    found.into_iter().find_map(|(_, is_foreign, target, directory)| {
        // Another user may have written any pid, which only the lock proves to be an init.
        let document = Document::open(&target).ok().filter(|document| document.is_locked() || !is_foreign)?;
        (document.refresh().is_ok() && directory_of(&target)? == directory).then_some((target, directory))
    })
}

fn file_error(verb: &str, path: &Path, cause: &io::Error) -> Error {
    Error::new(FAILURE, format!("unable to {verb} {}: {}", path.display(), reason(cause)))
}

/// Keeps other updates out of `directory` until the result is dropped.
pub(super) fn lock(directory: &Path) -> Result<File, Error> {
    File::open(directory)
        .and_then(|file| file.lock().map(|()| file))
        .map_err(|cause| file_error("lock", directory, &cause))
}

impl Record {
    /// Reads the record. This process becomes the owner of `directory` first: the record names files to read, and root
    /// must not open them for another user.
    pub fn read(directory: &Path) -> Result<Record, Error> {
        let path = directory.join(RECORD);
        let unable = |cause: io::Error| file_error("read", &path, &cause);
        become_user(directory.symlink_metadata().map_err(unable)?.uid())?;
        serde_json::from_str(&read_text(&path, libc::O_NOFOLLOW).map_err(unable)?).map_err(|cause| unable(cause.into()))
    }

    /// Checks the table, and writes it and the record.
    pub fn write(&self, directory: &Path) -> Result<(), Error> {
        let record = serde_json::to_string(self).map_err(|cause| file_error("write", directory, &cause.into()))?;
        for (name, text) in [(TABLE, table(&self.plan, &self.context)?), (RECORD, record)] {
            let (draft, path) = (directory.join("draft"), directory.join(name));
            let written = File::create(&draft).and_then(|mut file| file.write_all(text.as_bytes()));
            written.and_then(|()| fs::rename(&draft, &path)).map_err(|cause| file_error("write", &path, &cause))?;
        }
        Ok(())
    }

    /// Translates the files as they are now, and logs the notes that are new.
    pub fn translate_again(&self) -> Result<Plan, Error> {
        let texts = read_all(&self.files, &self.context, read_node_files)?;
        let units = self.plan.programs.iter().map(|program| (program.full_name(), program.unit.clone())).collect();
        let job = |job: &Program| Some((job.group.clone(), job.line.clone()?, job.name.clone()));
        let jobs = self.plan.programs.iter().filter_map(job).collect();
        let plan = translate(&texts, &Context { units, jobs, ..self.context.clone() })?;
        let known: Vec<String> = self.plan.notes().collect();
        plan.notes().filter(|note| !known.contains(note)).for_each(|note| warn!("{note}"));
        table(&plan, &self.context).map(|_| plan)
    }
}

/// For `initctl reload`: translates the files again if `initctl run` has started `target`, and returns the new table.
/// With `stores`, that table is the one that PID 1 reads next.
pub(crate) fn renew(target: &Target, stores: bool) -> Result<Option<String>, Error> {
    let Some(directory) = directory_of(target) else { return Ok(None) };
    if *target != Target::default() {
        let text = "unable to translate the files of initctl run from outside; run this command in the container";
        return Err(Error::new(FAILURE, text.to_owned()));
    }
    let mut record = Record::read(&directory)?;
    let _lock = lock(&directory)?;
    record.plan = record.translate_again().map_err(|error| error.with_hint("nothing was changed"))?;
    if stores {
        record.write(&directory)?;
    }
    table(&record.plan, &record.context).map(Some)
}
