//! Reads the files of a unit table: those that the user names, the node's own, and PID 1's copies of the running one.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use log::warn;

use super::runtime_directory;
use super::untrusted_files::read_bytes;
use crate::exit_code::{Error, FAILURE};
use crate::target::Target;
use base::drop_in::{self, DropIn};
use base::logging::reason;
use base::text;
use sys::file::file_error::unreadable;
use units::control::Status;
use units::unit::parser::{MAX_TABLE_BYTES, TOO_LARGE_MESSAGE};
use units::unit::{Table, parse_table};

/// The paths of the node's own unit table, in the order in which PID 1 reads them.
pub(crate) fn node_table_paths(root: &Path, warn: &mut dyn FnMut(String)) -> base::Result<Vec<PathBuf>> {
    let directory = root.join("etc/cluster-os");
    let parts = directory.join("units.d");
    let mut paths: Vec<PathBuf> = match fs::read_dir(&parts) {
        Ok(entries) => {
            entries.flatten().map(|entry| entry.path()).filter(|path| is_table_file(&parts, path, warn)).collect()
        }
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(cause) => base::bail!("{}: {}", parts.display(), reason(&cause)),
    };
    paths.sort();

    let main_file = directory.join("units.toml");
    // `symlink_metadata` also finds a dangling link: reading it then fails, instead of ignoring the file.
    if fs::symlink_metadata(&main_file).is_ok() || paths.is_empty() {
        paths.insert(0, main_file);
    }
    Ok(paths)
}

/// Whether this file in `directory` is a drop-in of the table. Warns if the file is probably a misnamed drop-in.
fn is_table_file(directory: &Path, path: &Path, warn: &mut dyn FnMut(String)) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let part = DropIn::of_table(&name);
    if let DropIn::Misnamed(right) = &part {
        warn(drop_in::misnamed(&directory.display().to_string(), &name, right));
    }
    part == DropIn::Read
}

/// Reads each file; returns names and texts, or the first error. Files from the command line may be pipes.
pub(crate) fn read_files(paths: &[PathBuf]) -> base::Result<Vec<(String, String)>> {
    read_within_limit(paths, |path, limit| {
        let mut bytes = Vec::new();
        fs::File::open(path)?.take(limit as u64 + 1).read_to_end(&mut bytes)?;
        Ok(bytes)
    })
}

/// Reads each file with `read`, which gets the number of bytes that the table may still have.
fn read_within_limit(
    paths: &[PathBuf],
    read: impl Fn(&Path, usize) -> io::Result<Vec<u8>>,
) -> base::Result<Vec<(String, String)>> {
    let mut left = MAX_TABLE_BYTES;
    let mut files = Vec::new();
    for path in paths {
        let too_large = || format!("{}: {TOO_LARGE_MESSAGE} (is it a unit table?)", path.display());
        if fs::metadata(path).is_ok_and(|file| file.is_file() && file.len() > left as u64) {
            return Err(too_large().into());
        }
        let bytes = read(path, left);
        let length = bytes.as_ref().map_or(0, Vec::len);
        left = left.checked_sub(length).ok_or_else(too_large)?;
        files.push(decode(path, bytes)?);
    }
    Ok(files)
}

/// Like [`read_files`], for the files of a node. In a container these may be pipes: they are refused, since reading
/// would block.
pub(crate) fn read_node_files(paths: &[PathBuf]) -> base::Result<Vec<(String, String)>> {
    read_within_limit(paths, |path, _| read_bytes(path, 0))
}

/// Decodes the `bytes` of the file at `path`; returns its name and text.
fn decode(path: &Path, bytes: io::Result<Vec<u8>>) -> base::Result<(String, String)> {
    let name = path.display().to_string();
    let bytes = bytes.map_err(|cause| format!("{name}: {}", unreadable(path, &cause)))?;
    match text::decode(&bytes) {
        Ok(text) => Ok((name, text.into_owned())),
        Err(foreign) => Err(format!("{name}: {foreign}").into()),
    }
}

/// The paths of the files that a reload reads.
pub(crate) fn paths(root: &Path, status: &Status) -> base::Result<Vec<PathBuf>> {
    match &status.table.file {
        Some(file) => Ok(vec![root.join(file.trim_prefix('/'))]),
        None => node_table_paths(root, &mut |text| warn!("{text}")),
    }
}

/// Parses the running table, from the copies that PID 1 keeps of its files.
pub(crate) fn running(target: &Target, status: &Status) -> Result<Table, Error> {
    let texts = running_texts(target, status)?;
    parse_table(&texts).map_err(|_| {
        let cause = "this initctl cannot parse it; use the initctl of that node";
        Error::new(FAILURE, format!("unable to read {}: {cause}", copies_directory(target, status).display()))
    })
}

/// Reads the copies that PID 1 keeps of the files of the running table. Returns their names and texts, in order.
pub(crate) fn running_texts(target: &Target, status: &Status) -> Result<Vec<(String, String)>, Error> {
    let directory = copies_directory(target, status);
    let unable = |cause: String| Error::new(FAILURE, format!("unable to read {}: {cause}", directory.display()));
    let files = copies(&directory).map_err(|cause| {
        unable(match cause.kind() {
            io::ErrorKind::PermissionDenied => "permission denied; try as root".to_owned(),
            _ => format!("{}; is the node older than initctl?", reason(&cause)),
        })
    })?;
    read_node_files(&files).map_err(|cause| unable(cause.into()))
}

/// The directory in which PID 1 keeps the copies of the running table.
fn copies_directory(target: &Target, status: &Status) -> PathBuf {
    runtime_directory::find(target).0.join("table").join(status.generation.to_string())
}

/// The paths of the files in `directory`, in order.
fn copies(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    files.sort();
    Ok(files)
}
