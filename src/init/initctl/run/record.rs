//! The table that PID 1 reads, and the record of how it was translated. Both are in the private directory.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, thread};

use log::warn;
use nix::unistd::geteuid;
use serde::{Deserialize, Serialize};

use super::account::{as_user, become_user};
use super::http::leads_to;
use super::private_directory;
use super::translation::{host, own_context, read_all, table, translate};
use crate::exit_code::{Error, FAILURE};
use crate::readers::proc_status::user_of;
use crate::readers::status_document::Document;
use crate::readers::table_files::read_node_files;
use crate::readers::untrusted_files::read_text;
use crate::target::Target;
use base::logging::reason;
use import::host::Context;
use import::plan::{Plan, Program, SERVER};
use import::server::Address;
use sys::file::own_directory::{OwnDirectory, is_private, locate_private};
use sys::process;
use units::control::status::is_private_directory;
use units::unit::literal;

/// The name of the table.
pub(super) const TABLE: &str = "units.toml";
const RECORD: &str = "record.json";
/// The line to which the server answers with its environment, as JSON.
pub(super) const ENVIRONMENT_REQUEST: &str = "environment";
/// The variable in which the server gets the files and the context of the translation, as JSON.
const INPUTS_VARIABLE: &str = "INITCTL_RUN_INPUTS";
/// How long a client waits for the repair of the directory, and how often it looks.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The inputs and the result of the translation that is running.
#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    /// The absolute paths or patterns of the translated files.
    pub files: Vec<String>,
    /// The context of the translation. Its variables are left out, because they may be secrets. Only an init that 0.3.0
    /// or an earlier version has started has them here.
    pub context: Context,
    pub plan: Plan,
}

/// The directory of the init `target`, if `initctl run` has started it.
fn directory_of(target: &Target) -> Option<PathBuf> {
    let file = Document::open(target).ok()?.read().ok()?.status.table.file?;
    Path::new(&file).parent().filter(|directory| is_private_directory(directory)).map(Path::to_owned)
}

/// Whether `directory` belongs to `user`, and has its files. The server restores the record last.
fn is_whole(directory: &Path, user: u32) -> bool {
    // For another user the test fails with EACCES, which counts as present.
    is_private(directory, user) && !matches!(directory.join(RECORD).try_exists(), Ok(false))
}

/// Waits while the server restores `directory`, which belongs to an init of `user`. Returns its present path.
fn await_repair(directory: &Path, user: u32) -> PathBuf {
    let began = Instant::now();
    loop {
        let path = locate_private(directory, user);
        if is_whole(&path, user) || began.elapsed() >= REPAIR_TIMEOUT {
            return path;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Waits while the directory of the init `target` is restored: a script may call us right after its `chown -R`.
fn await_repair_for(target: &Target) -> Option<PathBuf> {
    let user = user_of(Document::open(target).ok()?.pid()?)?;
    Some(await_repair(&directory_of(target)?, user))
}

/// Makes this process run as the user who owns `directory`. The record there names files to read, and root must not
/// open them on behalf of another user.
pub(super) fn become_owner(directory: &Path) -> Result<(), Error> {
    become_user(directory.symlink_metadata().map_err(|cause| file_error("read", directory, &cause))?.uid())
}

/// The init of `directory`. Root may lack the capability to enter `/proc/PID/root` of another user.
pub(super) fn target(directory: &Path) -> Option<Target> {
    Some(Target { pid: Some(private_directory::pid(&private_directory::locate(directory))?), root: Some("/".into()) })
}

/// How well an init fits a request of `supervisorctl`. The lowest rank is best, and an earlier field counts more.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The request names neither its file nor its address.
    is_unnamed: bool,
    /// Its place among the ancestors of this process; `usize::MAX` if it is none of them.
    distance: usize,
    /// It belongs to another user, and is not PID 1.
    is_foreign: bool,
    pid: Option<i32>,
}

/// Finds a running init of `initctl run` that this user may control, and its directory. Among several, the first choice
/// is the one that runs `file` or listens on `address`, and the next is the nearest ancestor of this process. With
/// `is_exact`, an init with other sockets or programs does not count: a request for an instance that has exited must
/// not go to another one.
pub(super) fn find(file: Option<&Path>, address: Option<&Address>, is_exact: bool) -> Option<(Target, PathBuf)> {
    if !private_directory::list().any(|directory| is_whole(&directory, geteuid().as_raw())) {
        await_repair_for(&Target::default());
    }

    let ancestors = process::ancestors();
    let file = file.and_then(|file| file.canonicalize().ok());

    let candidate = |directory: PathBuf| {
        let owner = directory.symlink_metadata().ok()?.uid();
        let is_own = owner == geteuid().as_raw();
        let target = as_user(owner, || target(&directory))?;
        let text = as_user(owner, || read_text(&directory.join(RECORD), libc::O_NOFOLLOW)).ok()?;
        let record: Record = serde_json::from_str(&text).ok()?;

        let sockets = &record.plan.server.sockets;
        let is_named = sockets.iter().any(|socket| address.is_some_and(|address| leads_to(address, &socket.address)))
            || file.is_some() && record.files.iter().any(|translated| fs::canonicalize(translated).ok() == file);
        let distance = ancestors.iter().position(|pid| Some(*pid) == target.pid).unwrap_or(usize::MAX);
        let is_foreign = !is_own && target.pid != Some(1);
        let rank = Rank { is_unnamed: !is_named, distance, is_foreign, pid: target.pid };
        let may_be_meant =
            || (address.is_none() || sockets.is_empty()) && has_programs_of(&record.plan, file.as_deref());
        (is_named || !is_exact || may_be_meant()).then_some((rank, owner, target, directory))
    };

    let mut found: Vec<_> = private_directory::list().filter_map(candidate).collect();
    found.sort_by_key(|(rank, ..)| *rank);
    // The directory of a killed instance is still there. If it is the named one, no other instance may stand in for it.
    if is_exact && found.first().is_some_and(|(rank, ..)| !rank.is_unnamed) {
        found.retain(|(rank, ..)| !rank.is_unnamed);
    }

    // Each candidate must answer. The document alone proves nothing: a new init has none yet, and the last one outlives
    // its init.
    found.into_iter().find_map(|(_, owner, target, directory)| {
        // An init that may not take back a directory after a `chown -R` has left it, and uses another one.
        if target.pid.and_then(user_of).is_some_and(|user| user != owner) {
            return None;
        }

        let is_own = owner == geteuid().as_raw();
        // Another user may have written any pid into the directory, so only the lock proves that the process is an
        // init.
        let document = Document::open(&target).ok().filter(|document| document.is_locked() || is_own)?;
        (as_user(owner, || document.refresh()).is_ok() && locate_private(&directory_of(&target)?, owner) == directory)
            .then_some((target, directory))
    })
}

/// Whether `plan` has a program of `file`. Also true if `file` has no programs, as when it cannot be translated. One
/// common program is enough, because the file may include more by now than the init was started with.
fn has_programs_of(plan: &Plan, file: Option<&Path>) -> bool {
    let context = own_context();
    let texts = file.and_then(|file| read_node_files(&[file.to_owned()]).ok()).unwrap_or_default();
    let of_file = import::translate(&texts, &host(&context)).unwrap_or_default();
    of_file.programs.is_empty() || of_file.programs.iter().any(|program| plan.has_group(&program.group))
}

fn file_error(verb: &str, path: &Path, cause: &io::Error) -> Error {
    Error::new(FAILURE, format!("unable to {verb} {}: {}", path.display(), reason(cause)))
}

/// Writes a file that no other user can change, whatever the umask is.
fn write_new(path: &Path, text: &str) -> io::Result<()> {
    drop(fs::remove_file(path));
    File::options().write(true).create_new(true).mode(0o600).open(path)?.write_all(text.as_bytes())
}

/// Keeps other updates out of `directory` until the result is dropped.
pub(super) fn lock(directory: &Path) -> Result<File, Error> {
    private_directory::open(directory)
        .map(OwnDirectory::into_file)
        .and_then(|file| file.lock().map(|()| file))
        .map_err(|cause| file_error("lock", directory, &cause))
}

impl Record {
    /// Reads the record. Fails if another user may have written it.
    pub fn read(directory: &Path) -> Result<Record, Error> {
        let unable = |cause: io::Error| file_error("read", &directory.join(RECORD), &cause);
        let file = private_directory::open(directory).and_then(|private| private.open_file(RECORD)).map_err(unable)?;
        serde_json::from_str(&io::read_to_string(file).map_err(unable)?).map_err(|cause| unable(cause.into()))
    }

    /// Like [`Record::read`], but waits for a repair that is due.
    pub fn read_when_whole(directory: &Path) -> Result<Record, Error> {
        let began = Instant::now();
        loop {
            match Record::read(directory) {
                Err(_) if began.elapsed() < REPAIR_TIMEOUT => thread::sleep(POLL_INTERVAL),
                result => return result,
            }
        }
    }

    /// For the server: reads the record, or translates the files again if it was removed.
    pub fn recover(directory: &Path) -> Result<Record, Error> {
        Record::read(directory).or_else(|error| {
            let inputs = env::var(INPUTS_VARIABLE).ok().and_then(|text| serde_json::from_str(&text).ok());
            let (files, context): (Vec<String>, Context) = inputs.ok_or(error)?;
            let whole = Context { variables: own_context().variables, ..context.clone() };
            let plan = translate(&read_all(&files, &whole, read_node_files)?, &whole)?;
            Ok(Record { files, context, plan })
        })
    }

    /// The checked table. It passes the inputs of the translation to the server in a variable, because the record may
    /// be deleted before the server has read it.
    fn table(&self) -> Result<String, Error> {
        let mut text = table(&self.plan, &self.context)?;
        let context = Context { variables: BTreeMap::new(), ..self.context.clone() };
        if let Ok(inputs) = serde_json::to_string(&(&self.files, context)) {
            text.push_str(&format!("env.{INPUTS_VARIABLE} = {}\n", literal(&inputs)));
        }
        Ok(text)
    }

    /// Checks the table, and writes it and the record.
    pub fn write(&self, directory: &Path) -> Result<(), Error> {
        self.write_files(directory, &[TABLE, RECORD], "draft")
    }

    /// Writes those of the two files that were removed, or that another user may have changed.
    pub fn restore(&self, directory: &Path) -> Result<(), Error> {
        let private = private_directory::open(directory).map_err(|cause| file_error("open", directory, &cause))?;
        let is_lost = |cause: io::Error| matches!(cause.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied);
        let missing: Vec<_> =
            [TABLE, RECORD].into_iter().filter(|name| private.open_file(name).is_err_and(is_lost)).collect();
        // The temporary file has another name than that of `write`, because an update may be running.
        self.write_files(directory, &missing, "restored")
    }

    fn write_files(&self, directory: &Path, names: &[&str], draft: &str) -> Result<(), Error> {
        let private = private_directory::open(directory).map_err(|cause| file_error("open", directory, &cause))?;
        let draft = private.join(draft);
        for name in names {
            let path = directory.join(name);
            let unable = |cause: io::Error| file_error("write", &path, &cause);
            let text = match *name {
                TABLE => self.table()?,
                _ => serde_json::to_string(self).map_err(|cause| unable(cause.into()))?,
            };
            write_new(&draft, &text).and_then(|()| fs::rename(&draft, private.join(name))).map_err(unable)?;
        }
        Ok(())
    }

    /// The environment with which the container was started.
    fn variables(&self) -> Result<BTreeMap<String, String>, Error> {
        // The record of an older version has the variables. Otherwise the server knows them.
        if !self.context.variables.is_empty() {
            return Ok(self.context.variables.clone());
        }
        let Some(helper) = &self.context.helper else { return Ok(BTreeMap::new()) };

        let answer = private_directory::connect(Path::new(&helper.directory)).and_then(|mut server| {
            writeln!(server, "{ENVIRONMENT_REQUEST}")?;
            Ok(serde_json::from_reader(BufReader::new(server))?)
        });
        answer.map_err(|cause| {
            let text =
                format!("unable to get the container's environment: {}; run initctl start {SERVER}", reason(&cause));
            Error::new(FAILURE, text)
        })
    }

    /// Translates the files as they are now, and logs the notes that are new.
    pub fn translate_again(&self) -> Result<Plan, Error> {
        let context = Context { variables: self.variables()?, ..self.context.clone() };
        let texts = read_all(&self.files, &context, read_node_files)?;
        let units = self.plan.programs.iter().map(|program| (program.full_name(), program.unit.clone())).collect();
        let job = |job: &Program| Some((job.group.clone(), job.line.clone()?, job.name.clone()));
        let jobs = self.plan.programs.iter().filter_map(job).collect();
        let plan = translate(&texts, &Context { units, jobs, ..context })?;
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
    let directory = await_repair_for(target).unwrap_or(directory);
    become_owner(&directory)?;
    let mut record = Record::read_when_whole(&directory)?;
    let _lock = lock(&directory)?;
    record.plan = record.translate_again().map_err(|error| error.with_hint("nothing was changed"))?;
    if stores {
        record.write(&directory)?;
    }
    record.table().map(Some)
}
