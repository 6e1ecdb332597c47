//! Reads the files of the unit table, saves a copy in case they get damaged, and publishes those of the running table.

use std::io::{Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::common::logger;
use crate::common::retry::retry_once;
use base::drop_in::{self, DropIn};
use base::text;
use sys::file::file_error::dangling;
use sys::file::own_directory::{OwnDirectory, locate_private};
use sys::file::safe_directory;
use sys::process;
use units::control::status::{PRIVATE_DIR_PARENTS, is_private_directory};
use units::unit::Table;
use units::unit::parser::{self, MAX_TABLE_BYTES, TOO_LARGE_MESSAGE};
use units::unit::snapshot::codec::record;
use units::unit::table::SHIPPED_TABLE;

pub const TABLE_DIRECTORY: &str = "/etc/cluster-os";
pub const TABLE_FILE: &str = "/etc/cluster-os/units.toml";
/// The directory of further files, which are read in the order of their names.
pub const DROP_IN_DIRECTORY: &str = "/etc/cluster-os/units.d";
/// The directory with a copy of the last valid table. A machine falls back to it if the current table is invalid.
const LAST_GOOD_DIRECTORY: &str = "/var/lib/cluster-os/last-good-table";

/// The name of the directory, below ours in `/run`, with the files of the running table in a subdirectory GENERATION.
pub const PUBLISHED_DIRECTORY: &str = "table";

/// The files of a table as they were read: the name and the text of each.
pub type FileTexts = Vec<(String, String)>;

/// The built-in table of a node of a cluster.
pub fn built_in() -> FileTexts {
    vec![("the built-in table".to_owned(), SHIPPED_TABLE.to_owned())]
}

/// The files of the running table.
#[derive(Clone, Debug, Default)]
pub struct TableFiles {
    /// The file set by `--units`; `None` for the usual files.
    pub chosen: Option<PathBuf>,
    /// The files as they were read; empty if the table did not come from files.
    pub texts: FileTexts,
    /// The files of earlier tables that still have units which are not down, newest first.
    pub former: Vec<FileTexts>,
}

record! {
    TableFiles { chosen: skip, texts: flat, former: list "former", }
}

/// The device and inode of a file, by which two paths are compared.
pub fn identity(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).map(|found| (found.dev(), found.ino())).ok()
}

impl TableFiles {
    /// Records that a table with the files `texts` runs now. `behind` are the units of earlier tables that are not down
    /// yet. Earlier tables without such a unit are dropped.
    pub fn replace(&mut self, texts: FileTexts, behind: &[String]) {
        let before = std::mem::replace(&mut self.texts, texts);
        self.former.insert(0, before);
        self.former.retain(|texts| {
            !behind.is_empty()
                && table(texts).is_ok_and(|table| table.units.iter().any(|unit| behind.contains(&unit.name)))
        });
    }
}

/// Reads the files of the table: `chosen` alone, or the usual ones. Empty if there are no files.
///
/// # Errors
/// The message that a file exists but cannot be read.
pub fn texts(chosen: Option<&Path>) -> Result<FileTexts, String> {
    let mut paths: Vec<PathBuf> = Vec::new();
    match chosen {
        Some(path) => paths.push(path.to_owned()),
        None => {
            // A dangling link is an error. It does not mean that there is no table.
            let is_missing =
                fs::symlink_metadata(TABLE_FILE).is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
            if !is_missing {
                paths.push(PathBuf::from(TABLE_FILE));
            }

            let mut drop_ins = entries(Path::new(DROP_IN_DIRECTORY))
                .map_err(|error| format!("unable to read {DROP_IN_DIRECTORY}: {}", logger::cause(&error)))?;
            drop_ins.retain(|path| is_drop_in(path));
            drop_ins.sort_unstable();
            paths.append(&mut drop_ins);
        }
    }

    let mut bytes_left = MAX_TABLE_BYTES;
    let read = |path: PathBuf| match retry_once(|| read_at_most(&path, bytes_left)) {
        Ok(bytes) if bytes.len() > bytes_left => Err(format!("unable to read {}: {TOO_LARGE_MESSAGE}", path.display())),
        Ok(bytes) => match text::decode(&bytes) {
            Ok(text) => {
                bytes_left -= bytes.len();
                Ok((path.display().to_string(), text.into_owned()))
            }
            Err(invalid_byte) => Err(format!("unable to read {}: {invalid_byte}", path.display())),
        },
        Err(error) => {
            let cause = dangling(&path, &error).unwrap_or_else(|| logger::cause(&error));
            let hint = match error.kind() {
                io::ErrorKind::IsADirectory => " (Docker makes one if the file that it should mount does not exist)",
                _ => "",
            };
            Err(format!("unable to read {}: {cause}{hint}", path.display()))
        }
    };

    paths.into_iter().map(read).collect()
}

/// The first `count` bytes of a file, and one more if the file is longer.
fn read_at_most(path: &Path, count: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.take(count as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Opens a file of the table. The table of `initctl run` is below `/run` or `/tmp`, which may belong to another user by
/// now.
fn open(path: &Path) -> io::Result<fs::File> {
    match (private_directory_of(path), path.file_name()) {
        (Some(directory), Some(name)) => OwnDirectory::open(&directory)?.open_file(name),
        _ => fs::File::open(path),
    }
}

/// The present directory of `table`, if it has the name and the place of one that `initctl run` creates.
pub fn private_directory_of(table: &Path) -> Option<PathBuf> {
    let directory = table.parent().filter(|directory| is_private_directory(directory))?;
    PRIVATE_DIR_PARENTS.contains(&directory.parent()?.to_str()?).then(|| locate_private(directory, process::own_user()))
}

/// Whether [`DROP_IN_DIRECTORY`] has a file of the table.
pub fn has_drop_ins() -> bool {
    entries(Path::new(DROP_IN_DIRECTORY)).is_ok_and(|paths| paths.iter().any(|path| is_drop_in(path)))
}

/// Whether this file in [`DROP_IN_DIRECTORY`] belongs to the table. Warns if its name is probably a mistake.
fn is_drop_in(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let part = DropIn::of_table(&name);
    if let DropIn::Misnamed(right) = &part {
        log::warn!("{}", drop_in::misnamed(DROP_IN_DIRECTORY, &name, right));
    }
    part == DropIn::Read
}

/// All entries of `directory`; empty if it does not exist.
fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let list = || fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>();
    match retry_once(list) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        read => read,
    }
}

/// Parses the table in `texts`.
///
/// # Errors
/// Every error, each as one line.
pub fn table(texts: &FileTexts) -> Result<Table, Vec<String>> {
    parser::parse_table(texts).map_err(|mistakes| mistakes.iter().map(ToString::to_string).collect())
}

/// Saves `texts` as the last good table, unless they are saved already.
///
/// # Errors
/// The table was not saved. The copy that was there before may be lost.
pub fn save_last_good(texts: &FileTexts) -> io::Result<()> {
    let directory = Path::new(LAST_GOOD_DIRECTORY);
    // The files may contain secrets.
    let _ = fs::set_permissions(directory, fs::Permissions::from_mode(0o700));

    if read_last_good().iter().map(|(_, text)| text).eq(texts.iter().map(|(_, text)| text)) {
        return Ok(());
    }

    let new = directory.with_extension("new");
    if new.exists() {
        fs::remove_dir_all(&new)?;
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&new)?;
    for (number, (_, text)) in texts.iter().enumerate() {
        fs::write(new.join(format!("{number:03}.toml")), text)?;
    }

    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    fs::rename(&new, directory)
}

/// Reads the last good table; empty if there is none.
pub fn read_last_good() -> FileTexts {
    let mut paths = entries(Path::new(LAST_GOOD_DIRECTORY)).unwrap_or_default();
    paths.sort_unstable();
    paths
        .iter()
        .filter_map(|path| Some((path.display().to_string(), retry_once(|| fs::read_to_string(path)).ok()?)))
        .collect()
}

/// Publishes `texts` as `DIRECTORY/table/GENERATION/`, with a file for each text. Only our own user can read them,
/// because they may contain secrets. Removes older generations.
///
/// # Errors
/// The files were not written, or only some of them.
pub fn publish(runtime: &Path, texts: &FileTexts, generation: u64) -> io::Result<()> {
    if safe_directory::is_writable_by_others(runtime) {
        return Err(io::Error::other("its file system lets every user write there"));
    }
    let runtime = OwnDirectory::open(runtime)?;
    let all = runtime.join(PUBLISHED_DIRECTORY);
    let directory = all.join(generation.to_string());
    fs::DirBuilder::new().mode(0o700).recursive(true).create(&directory)?;
    for (number, (_, text)) in texts.iter().enumerate() {
        let file = directory.join(format!("{number:03}.toml"));
        fs::File::options().write(true).create_new(true).mode(0o600).open(file)?.write_all(text.as_bytes())?;
    }
    for entry in fs::read_dir(all)? {
        let path = entry?.path();
        if path != directory {
            fs::remove_dir_all(path)?;
        }
    }
    Ok(())
}

/// The table for a machine that has no other: a shell on the console, if a shell is installed.
pub fn console() -> FileTexts {
    let text = if Path::new("/bin/sh").exists() { CONSOLE_TABLE } else { "" };
    vec![("the console".to_owned(), text.to_owned())]
}

/// The text of [`console`]. Its stop signal is HUP, because an interactive shell ignores TERM.
const CONSOLE_TABLE: &str = r#"[unit.console]
exec = ["/bin/sh", "-c", "exec /bin/sh -i </dev/console >/dev/console 2>&1"]
stop-signal = "HUP"
"#;

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::texts;

    #[test]
    fn a_directory_instead_of_a_table_is_explained() {
        let refused =
            "unable to read /: is a directory (Docker makes one if the file that it should mount does not exist)";
        assert_eq!(texts(Some(Path::new("/"))), Err(refused.to_owned()));
    }
}
