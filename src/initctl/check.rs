//! `initctl check`: validates unit tables, as PID 1 would read them.

use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use log::warn;

use crate::display::lint::lint;
use crate::exit_code::{CONFIGURATION, Error};
use crate::status_document::read_bytes;
use crate::time_zone::Zones;
use crate::{env_file_check, print, print_ok, reload, unit_file_import};
use base::drop_in::{self, DropIn};
use base::logging::reason;
use base::text::{self, printable};
use sys::file_error::unreadable;
use units::unit::parser::{MAX_TABLE_BYTES, TOO_LARGE_MESSAGE};
use units::unit::{Diagnostic, Table, UnitId, foreign_formats, parse_table};

/// Checks `files` as one unit table, or without files the table of the node under `root`. If all `files` belong to the
/// node's own table, the whole table is checked: one file may refer to units in the others.
pub(super) fn run(root: &Path, files: &[PathBuf]) -> Result<u8, Error> {
    let own = node_table_paths(root);
    let real = |path: &PathBuf| fs::canonicalize(path).ok();
    let known: Vec<PathBuf> = own.iter().flatten().filter_map(real).collect();
    let all_own = files.iter().all(|file| real(file).is_some_and(|file| known.contains(&file)));
    let paths = if all_own { own } else { Ok(files.to_vec()) };
    let unable = |text| Error::new(CONFIGURATION, text);
    let texts = paths.and_then(|paths| read_files(&paths));
    let texts = texts.map_err(|cause| unable(format!("unable to read {cause}; nothing was checked")))?;
    match parse_table(&texts) {
        Ok(table) => {
            for warning in lint(&texts) {
                warn!("{}", printable(&warning.to_string()));
            }
            if table.units.is_empty() {
                warn!(
                    "unable to find a unit in this table; write a [unit.NAME], \"initctl help units\" lists its keys"
                );
            }
            warn_of_unknown_zones(root, &table);
            let are_valid = env_file_check::check(root, &table);
            let printed = print_ok(&summary(&table));
            if are_valid { printed } else { Ok(CONFIGURATION) }
        }
        Err(mistakes) => {
            let theirs = unit_files(texts);
            let next = match theirs[..] {
                [] => "PID 1 would refuse it whole",
                _ => "standard output has it as a unit table: write that into a file that ends in .toml",
            };
            let refused = report_mistakes(&mistakes, next);
            // The exit code says that the table is wrong, whether or not its translation is read.
            drop(print(unit_file_import::translate(&theirs)));
            Err(refused)
        }
    }
}

/// Warns of each job whose time zone is not installed under `root`. The zone of the node is taken from our own `TZ`.
fn warn_of_unknown_zones(root: &Path, table: &Table) {
    let mut zones = Zones::of_environment(root);
    for unit in table.units.iter().filter(|unit| unit.enabled) {
        let schedule = unit.schedule.as_deref().unwrap_or_default();
        if let Some(warning) = zones.warning(&unit.name, schedule, unit.time_zone.as_deref()) {
            warn!("{warning}");
        }
    }
}

/// The services and timers of systemd among `texts`, and the services that lie beside these timers.
fn unit_files(mut texts: Vec<(String, String)>) -> Vec<(String, String)> {
    texts.retain(|(_, text)| foreign_formats::is_service_or_timer(text));
    let services: Vec<_> =
        texts.iter().filter_map(|(name, text)| unit_file_import::service_of_timer(name, text)).collect();
    for service in services {
        if !texts.iter().any(|(name, _)| Path::new(name).file_name() == service.file_name()) {
            texts.extend(read_node_files(&[service]).into_iter().flatten());
        }
    }
    texts
}

/// Prints the `mistakes` of a table. Returns the error that the table cannot be used, with the consequence `next`.
pub(super) fn report_mistakes(mistakes: &[Diagnostic], next: &str) -> Error {
    let lines: String = mistakes.iter().map(|mistake| format!("{mistake}\n")).collect();
    let lines: String = lines.lines().map(|line| format!("{}\n", printable(line))).collect();
    drop(io::stderr().write_all(lines.as_bytes()));
    let count = reload::mistake_count(mistakes.len() as u64);
    Error::new(CONFIGURATION, format!("unable to use this table: {count}; {next}"))
}

/// The paths of the node's own unit table, in the order in which PID 1 reads them.
pub(super) fn node_table_paths(root: &Path) -> Result<Vec<PathBuf>, String> {
    let directory = root.join("etc/cluster-os");
    let parts = directory.join("units.d");
    let mut more: Vec<PathBuf> = match fs::read_dir(&parts) {
        Ok(entries) => entries.flatten().map(|entry| entry.path()).filter(|path| is_table_file(&parts, path)).collect(),
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(cause) => return Err(format!("{}: {}", parts.display(), reason(&cause))),
    };
    more.sort();
    let first = directory.join("units.toml");
    // `symlink_metadata` also finds a dangling link: reading it then fails, instead of ignoring the file.
    if fs::symlink_metadata(&first).is_ok() || more.is_empty() {
        more.insert(0, first);
    }
    Ok(more)
}

/// Whether this file in `directory` is a drop-in of the table. Warns if the file is probably a misnamed drop-in.
fn is_table_file(directory: &Path, path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let part = DropIn::of_table(&name);
    if let DropIn::Misnamed(right) = &part {
        warn!("{}", drop_in::misnamed(&directory.display().to_string(), &name, right));
    }
    part == DropIn::Read
}

/// Reads each file; returns names and texts, or the first error. Files from the command line may be pipes.
pub(super) fn read_files(paths: &[PathBuf]) -> Result<Vec<(String, String)>, String> {
    read_within_limit(paths, |path, limit| {
        let mut bytes = Vec::new();
        fs::File::open(path)?.take(limit as u64 + 1).read_to_end(&mut bytes).map(|_| bytes)
    })
}

/// Reads each file with `read`, which gets the number of bytes that the table may still have.
fn read_within_limit(
    paths: &[PathBuf],
    read: impl Fn(&Path, usize) -> io::Result<Vec<u8>>,
) -> Result<Vec<(String, String)>, String> {
    let mut left = MAX_TABLE_BYTES;
    let read_one = |path: &PathBuf| {
        let too_large = || format!("{}: {TOO_LARGE_MESSAGE} (is it a unit table?)", path.display());
        if fs::metadata(path).is_ok_and(|file| file.is_file() && file.len() > left as u64) {
            return Err(too_large());
        }
        let bytes = read(path, left);
        left = left.checked_sub(bytes.as_ref().map_or(0, Vec::len)).ok_or_else(too_large)?;
        decode(path, bytes)
    };
    paths.iter().map(read_one).collect()
}

/// Like [`read_files`], for the files of a node. In a container these may be pipes: they are refused, since reading
/// would block.
pub(super) fn read_node_files(paths: &[PathBuf]) -> Result<Vec<(String, String)>, String> {
    read_within_limit(paths, |path, _| read_bytes(path, 0))
}

/// Decodes the `bytes` of the file at `path`; returns its name and text.
fn decode(path: &Path, bytes: io::Result<Vec<u8>>) -> Result<(String, String), String> {
    let name = path.display().to_string();
    let bytes = bytes.map_err(|cause| format!("{name}: {}", unreadable(path, &cause)))?;
    match text::decode(&bytes) {
        Ok(text) => Ok((name, text.into_owned())),
        Err(foreign) => Err(format!("{name}: {foreign}")),
    }
}

/// The output for a valid table: the number of units, and their start order.
fn summary(table: &Table) -> String {
    let name = |id: UnitId| table.units.get(id.index()).map(|unit| unit.name.as_str());
    let order: Vec<&str> = table.order().into_iter().filter_map(name).collect();
    match order.len() {
        0 => "0 units\n".to_owned(),
        1 => format!("1 unit: {}\n", order.join(", ")),
        count => format!("{count} units, order: {}\n", order.join(", ")),
    }
}
