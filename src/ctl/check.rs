//! `initctl check`: validates unit tables, as PID 1 would read them.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use log::warn;

use super::code::{CONFIGURATION, Unable};
use super::display::doubt::doubts;
use super::document::bytes;
use super::{environment, print, reload, shown, systemd_unit};
use crate::cli::columns::plain;
use crate::say::{reason, unreadable};
use crate::text;
use crate::unit::part::{self, Part};
use crate::unit::{Mistake, Table, UnitId, foreign, read};

/// Checks `files` as one unit table, or without files the table of the node under `root`. If all `files` belong to the
/// node's own table, the whole table is checked: a part of it may refer to units in the others.
pub(super) fn run(root: &Path, files: &[PathBuf]) -> Result<u8, Unable> {
    let own = own(root);
    let real = |path: &PathBuf| fs::canonicalize(path).ok();
    let known: Vec<PathBuf> = own.iter().flatten().filter_map(real).collect();
    let all_own = files.iter().all(|file| real(file).is_some_and(|file| known.contains(&file)));
    let paths = if all_own { own } else { Ok(files.to_vec()) };
    let unable = |text| Unable::new(CONFIGURATION, text);
    let texts = paths.and_then(|paths| texts(&paths));
    let texts = texts.map_err(|cause| unable(format!("unable to read {cause}; nothing was checked")))?;
    match read(&texts) {
        Ok(table) => {
            for doubt in doubts(&texts) {
                warn!("{}", plain(&doubt.to_string()));
            }
            if table.units.is_empty() {
                warn!(
                    "unable to find a unit in this table; write a [unit.NAME], \"initctl help units\" lists its keys"
                );
            }
            let are_good = environment::check(root, &table);
            let shown = shown(&good(&table));
            if are_good { shown } else { Ok(CONFIGURATION) }
        }
        Err(mistakes) => {
            let theirs = texts.iter().filter(|(_, text)| foreign::is_service_of_systemd(text));
            let tables: Vec<String> = theirs.map(|(name, text)| systemd_unit::translated(name, text)).collect();
            let next = match tables[..] {
                [] => "PID 1 would refuse it whole",
                _ => "standard output has it as a unit table: write that into a file that ends in .toml",
            };
            let refused = unusable(&mistakes, next);
            // The exit code says that the table is wrong, whether or not its translation is read.
            drop(print(tables.join("\n")));
            Err(refused)
        }
    }
}

/// Prints the `mistakes` of a table. Returns the error that the table cannot be used, with the consequence `next`.
pub(super) fn unusable(mistakes: &[Mistake], next: &str) -> Unable {
    let lines: String = mistakes.iter().map(|mistake| format!("{mistake}\n")).collect();
    let lines: String = lines.lines().map(|line| format!("{}\n", plain(line))).collect();
    drop(io::stderr().write_all(lines.as_bytes()));
    let count = reload::mistakes(mistakes.len() as u64);
    Unable::new(CONFIGURATION, format!("unable to use this table: {count}; {next}"))
}

/// The paths of the node's own unit table, in the order in which PID 1 reads them.
pub(super) fn own(root: &Path) -> Result<Vec<PathBuf>, String> {
    let folder = root.join("etc/cluster-os");
    let parts = folder.join("units.d");
    let mut more: Vec<PathBuf> = match fs::read_dir(&parts) {
        Ok(entries) => entries.flatten().map(|entry| entry.path()).filter(|path| is_part(&parts, path)).collect(),
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(cause) => return Err(format!("{}: {}", parts.display(), reason(&cause))),
    };
    more.sort();
    let first = folder.join("units.toml");
    // `symlink_metadata` also finds a dangling link: reading it then fails, instead of ignoring the file.
    if fs::symlink_metadata(&first).is_ok() || more.is_empty() {
        more.insert(0, first);
    }
    Ok(more)
}

/// Whether this file of `folder` is a part of the table. Warns if its name is probably a mistake for that of a part.
fn is_part(folder: &Path, path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let part = Part::of_table(&name);
    if let Part::Misnamed(right) = &part {
        warn!("{}", part::misnamed(&folder.display().to_string(), &name, right));
    }
    part == Part::Read
}

/// Reads each file; returns names and texts, or the first error. Files from the command line may be pipes.
pub(super) fn texts(paths: &[PathBuf]) -> Result<Vec<(String, String)>, String> {
    paths.iter().map(|path| text(path, fs::read(path))).collect()
}

/// Like [`texts`], for the files of a node. In a container these may be pipes: they are refused, since reading would
/// block.
pub(super) fn texts_of_node(paths: &[PathBuf]) -> Result<Vec<(String, String)>, String> {
    paths.iter().map(|path| text(path, bytes(path, 0))).collect()
}

/// Decodes the `bytes` of the file at `path`; returns its name and text.
fn text(path: &Path, bytes: io::Result<Vec<u8>>) -> Result<(String, String), String> {
    let name = path.display().to_string();
    let bytes = bytes.map_err(|cause| format!("{name}: {}", unreadable(path, &cause)))?;
    match text::decode(&bytes) {
        Ok(text) => Ok((name, text.into_owned())),
        Err(foreign) => Err(format!("{name}: {foreign}")),
    }
}

/// The result for a table without mistakes: the number of units, and their start order.
fn good(table: &Table) -> String {
    let name = |id: UnitId| table.units.get(id.index()).map(|unit| unit.name.as_str());
    let order: Vec<&str> = table.order().into_iter().filter_map(name).collect();
    match order.len() {
        0 => "0 units\n".to_owned(),
        1 => format!("1 unit: {}\n", order.join(", ")),
        count => format!("{count} units, order: {}\n", order.join(", ")),
    }
}
