//! Mirrors `units.d` of the partition `config` into the unit table of the machine.
//!
//! A file of the partition hides the image's file of that name until it is removed. Other files in the table, and
//! edits of a copy, stay as long as the partition's file does not change.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use log::warn;

use super::partition::Partition;
use base::Context;
use base::logging::reason;
use base::text::printable;
use findings::{Finding, Kind, Severity, message_key};
use node::files::{Location, replace_bytes};
use node::machine::appliance_status;
use node::machine::config_state::{self, Lock};
use node::machine::own_units::{self, COPIED, TABLE};
use node::{Paths, supervisor};
use upkeep::own_units::OwnUnits;

/// The contents of the files of a directory, by name.
pub type Files = BTreeMap<OsString, Vec<u8>>;

/// The three directories of the mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Mirror {
    /// `/etc/cluster-os/units.d`.
    table: Files,
    /// The files of the partition, as of the last update.
    copied: Files,
    /// The files of the table that a file of the partition hides.
    hidden: Files,
}

impl Mirror {
    /// The mirror of a partition that has these files.
    fn updated(&self, wanted: Files) -> Mirror {
        let Mirror { mut table, copied, mut hidden } = self.clone();
        for name in copied.keys().filter(|name| !wanted.contains_key(*name)) {
            table.remove(name);
            if let Some(original) = hidden.remove(name) {
                table.insert(name.clone(), original);
            }
        }
        for (name, content) in wanted.iter().filter(|(name, content)| copied.get(*name) != Some(content)) {
            let replaced = table.insert(name.clone(), content.clone());
            if let Some(replaced) = replaced
                && !copied.contains_key(name)
            {
                hidden.insert(name.clone(), replaced);
            }
        }
        Mirror { table, copied: wanted, hidden }
    }
}

/// Where the three parts of a [`Mirror`] are stored.
struct Directories {
    table: PathBuf,
    copied: PathBuf,
    hidden: PathBuf,
}

impl Directories {
    fn change(&self, from: &Mirror, to: &Mirror) -> io::Result<()> {
        write(&self.hidden, &from.hidden, &to.hidden)?;
        write(&self.copied, &from.copied, &to.copied)?;
        write(&self.table, &from.table, &to.table)
    }
}

/// Updates the table. Returns the warnings of `initctl check`; `None` if nothing has changed. A table with a mistake
/// would leave the machine without its own units, so the update is undone, and the error names the mistake.
pub fn update(paths: &Paths, lock: &Lock, partition: &Partition) -> base::Result<Option<Vec<Finding>>> {
    let directories = Directories {
        table: paths.resolve(Path::new(TABLE)),
        copied: lock.directory().join(COPIED),
        hidden: lock.directory().join("hidden-units"),
    };
    let Directories { table, copied, hidden } = &directories;

    let contents = |directory: &Path| read(directory).map_err(|error| reason(&error));
    let old = Mirror { table: contents(table)?, copied: contents(copied)?, hidden: contents(hidden)? };
    let wanted = contents(&partition.path("units.d"))?;
    let new = old.updated(wanted);
    if new == old {
        return Ok(None);
    }

    let checked = match directories.change(&old, &new) {
        Ok(()) => check(),
        Err(error) => Err(reason(&error).into()),
    };
    if checked.is_err()
        && let Err(error) = directories.change(&new, &old)
    {
        warn!("unable to restore {}: {}; it may have a mistake until the next boot", table.display(), reason(&error));
    }
    checked.map(Some)
}

/// Copies the partition's applied files into `directory`. Returns whether there are any.
pub fn copy_own_units(paths: &Paths, directory: &Path) -> io::Result<bool> {
    let applied = read(&config_state::directory(paths).join(COPIED))?;
    write(directory, &Files::new(), &applied)?;
    Ok(!applied.is_empty())
}

/// The units on the partition, also if this image has left them out.
pub fn units_on_partition(paths: &Paths) -> io::Result<OwnUnits> {
    let disks = appliance_status::read(paths).and_then(|status| status.disks).ok_or(ErrorKind::NotFound)?;
    let lock = Lock::take(paths)?;
    let partition = Partition::open(&lock, &disks.config)?;
    Ok(own_units::in_directory(&partition.path("units.d")))
}

/// The problem for an error of [`update`].
pub fn left_out(cause: &base::Error) -> Finding {
    Finding::from_message(
        Severity::Error,
        Kind::Config,
        "units.d-of-the-partition-config-is-left-out",
        format!("units.d of the partition config is left out: {cause}"),
    )
}

/// Checks the table. Returns its warnings, or the first line of its first mistake.
fn check() -> base::Result<Vec<Finding>> {
    let report = supervisor::check_table().context("unable to check the table")?;
    if let Some(mistake) = report.mistakes.first() {
        return Err(printable(mistake.lines().next().unwrap_or_default()).into());
    }
    Ok(report
        .warnings
        .iter()
        .map(|warning| message_key::finding(Severity::Warning, Kind::Config, printable(warning)))
        .collect())
}

/// Reads the files of a directory, except those whose names begin with a dot; none if it does not exist.
pub fn read(directory: &Path) -> io::Result<Files> {
    let entries = match fs::read_dir(directory) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(Files::new()),
        entries => entries?,
    };
    let mut files = Files::new();
    for entry in entries {
        let (name, path) = entry.map(|entry| (entry.file_name(), entry.path()))?;
        if path.is_file() && !name.as_encoded_bytes().starts_with(b".") {
            files.insert(name, fs::read(path)?);
        }
    }
    Ok(files)
}

/// Changes a directory that has the files `old`. Only root can read a new file: a table may have passwords.
pub fn write(directory: &Path, old: &Files, new: &Files) -> io::Result<()> {
    for name in old.keys().filter(|name| !new.contains_key(*name) && directory.join(name).exists()) {
        fs::remove_file(directory.join(name))?;
    }
    for (name, content) in new {
        if old.get(name) != Some(content) {
            replace_bytes(&directory.join(name), content, true, Location::Run)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{Files, Mirror};

    fn files(all: &[(&str, &str)]) -> Files {
        all.iter().map(|(name, content)| (name.into(), content.as_bytes().to_vec())).collect()
    }

    #[test]
    fn a_file_of_the_partition_hides_that_of_the_image_until_it_is_removed() {
        let image = Mirror { table: files(&[("dhcp", "image"), ("ssh", "image")]), ..Mirror::default() };
        let mut mirror = image.updated(files(&[("ssh", "first"), ("web", "first")]));
        mirror.table.extend(files(&[("web", "edited"), ("trial", "own")]));
        let mirror = mirror.updated(files(&[("ssh", "second"), ("web", "first")]));
        assert_eq!(mirror.table, files(&[("dhcp", "image"), ("ssh", "second"), ("trial", "own"), ("web", "edited")]));
        let table = files(&[("dhcp", "image"), ("ssh", "image"), ("trial", "own")]);
        assert_eq!(mirror.updated(Files::new()), Mirror { table, ..Mirror::default() });
    }
}
