//! The real files: those of the tree, and our own below `/run/s6`.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

use crate::exit_code::{CONFIGURATION, Error, FAILURE};
use base::logging::reason;
use import::host::join;
use import::s6::paths::PRIVATE;
use import::s6::{Files, Record, ServiceDirectory};

/// More than this is not read of a file. `run` may be a large program.
const MAX_FILE_BYTES: u64 = 1 << 20;
const RECORD: &str = "record.json";
const TABLE: &str = "units.toml";

pub(super) struct Disk;

impl Files for Disk {
    fn list(&self, path: &str) -> base::Result<Option<Vec<String>>> {
        let entries = match fs::read_dir(path) {
            Ok(entries) => entries,
            Err(cause) if matches!(cause.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(None),
            Err(cause) => return Err(unreadable(path, &cause)),
        };

        let mut names = Vec::new();
        for entry in entries {
            match entry.map_err(|cause| unreadable(path, &cause))?.file_name().into_string() {
                Ok(name) => names.push(name),
                Err(name) => base::bail!("{path}/{}: the name is not UTF-8; rename it", name.display()),
            }
        }
        names.sort_unstable();
        Ok(Some(names))
    }

    fn read(&self, path: &str) -> base::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        // The file may be a FIFO.
        let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path);
        let read = file.and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes));
        read.map(|_| bytes).map_err(|cause| unreadable(path, &cause))
    }

    fn is_executable(&self, path: &str) -> bool {
        fs::metadata(path).is_ok_and(|file| file.is_file() && file.mode() & 0o111 != 0)
    }

    fn resolve(&self, path: &str) -> Option<String> {
        fs::canonicalize(path).ok()?.into_os_string().into_string().ok()
    }
}

fn unreadable(path: &str, cause: &io::Error) -> base::Error {
    format!("{path}: unable to read it: {}", reason(cause)).into()
}

/// The error for a mistake in the tree.
pub(super) fn refusal(mistake: base::Error) -> Error {
    Error::new(CONFIGURATION, mistake)
}

/// Converts a failure to do `verb` to `path`.
pub(super) fn failure(verb: &str, path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> Error {
    move |cause| Error::new(FAILURE, format!("unable to {verb} {}: {}", path.as_ref().display(), reason(&cause)))
}

/// The names in the directory `path` that do not begin with a dot; none if it is missing.
pub(super) fn entries(path: &str) -> Result<Vec<String>, Error> {
    let names = Disk.list(path).map_err(refusal)?.unwrap_or_default();
    Ok(names.into_iter().filter(|name| !name.starts_with('.')).collect())
}

pub(super) fn service_directory(path: &str) -> base::Result<ServiceDirectory<'static>> {
    ServiceDirectory::open(&Disk, path)?.ok_or_else(|| format!("{path}: the service's directory is gone").into())
}

pub(super) fn create_directory(path: &str) -> Result<(), Error> {
    fs::create_dir_all(path).map_err(failure("create", path))
}

pub(super) fn write(path: &str, content: impl AsRef<[u8]>) -> Result<(), Error> {
    fs::write(path, content).map_err(failure("write", path))
}

/// Removes a file, a link or a whole directory, if it exists.
pub(super) fn remove(path: &str) -> Result<(), Error> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path).map_err(failure("remove", path)),
        Ok(_) => fs::remove_file(path).map_err(failure("remove", path)),
        Err(_) => Ok(()),
    }
}

/// Makes `path` a symbolic link to `target`.
pub(super) fn link(target: &str, path: &str) -> Result<(), Error> {
    remove(path)?;
    std::os::unix::fs::symlink(target, path).map_err(failure("create", path))
}

/// Locks the file `path` as s6's programs do, until the result is dropped.
pub(super) fn hold_lock(path: &str) -> Result<File, Error> {
    let file = File::create(path).map_err(failure("create", path))?;
    // A file system may have no locks. The services run there, too.
    let _ = sys::file::lock::take(&file);
    Ok(file)
}

/// Opens the FIFO `path` for reading and writing, without blocking. Creates it if it is missing.
pub(super) fn hold_fifo(path: &str) -> Result<File, Error> {
    // The open reports a failure.
    let _ = mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR);
    File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(path).map_err(failure("open", path))
}

/// Opens the FIFO `path` for writing, without blocking. Fails if it has no reader.
pub(super) fn fifo_writer(path: impl AsRef<Path>) -> io::Result<File> {
    File::options().write(true).custom_flags(libc::O_NONBLOCK).open(path)
}

/// Reads all that a non-blocking FIFO has.
pub(super) fn drain(fifo: &File) -> Vec<u8> {
    let mut bytes = Vec::new();
    // The read ends with EAGAIN, and keeps what came before. Without `take`, it would first ask for the file's size.
    drop(fifo.take(u64::MAX).read_to_end(&mut bytes));
    bytes
}

/// The path of one of our own files.
pub(super) fn private(name: &str) -> String {
    join(PRIVATE, name)
}

pub(super) fn table_path() -> String {
    private(TABLE)
}

pub(super) fn read_record() -> Result<Record, Error> {
    let path = private(RECORD);
    let text = fs::read_to_string(&path).map_err(failure("read", &path))?;
    serde_json::from_str(&text).map_err(|cause| Error::new(FAILURE, format!("unable to read {path}: {cause}")))
}

pub(super) fn write_record(record: &Record) -> Result<(), Error> {
    replace(&private(RECORD), &serde_json::to_string(record).unwrap_or_default())
}

/// Writes the table of `record`. Returns whether it has changed.
pub(super) fn write_table(record: &Record) -> Result<bool, Error> {
    let table = record.table();
    if fs::read_to_string(table_path()).is_ok_and(|old| old == table) {
        return Ok(false);
    }
    replace(&table_path(), &table).map(|()| true)
}

fn replace(path: &str, text: &str) -> Result<(), Error> {
    let draft = format!("{path}.new");
    write(&draft, text)?;
    fs::rename(draft, path).map_err(failure("replace", path))
}
