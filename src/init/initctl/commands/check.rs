//! `initctl check`: validates unit tables, as PID 1 would read them.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use log::{Level, log, warn};

use super::env_file_check;
use crate::display::lint::parse_with_warnings;
use crate::exit_code::{CONFIGURATION, Error, OK};
use crate::output::{print, print_ok};
use crate::readers::table_files::{node_table_paths, read_files, read_node_files};
use crate::readers::time_zone::Zones;
use crate::run::translation::print_table;
use crate::unit_file_import;
use base::text::printable;
use import::Format;
use units::control::CheckReport;
use units::unit::parser::foreign_formats;
use units::unit::{Diagnostic, Table, UnitId};

/// Checks `files` as one unit table, or without files the table of the node under `root`. If all `files` belong to the
/// node's own table, the whole table is checked: one file may refer to units in the others.
pub(crate) fn run(root: &Path, files: &[PathBuf]) -> Result<u8, Error> {
    let node_paths = node_table_paths(root, &mut |text| warn!("{text}"));
    let real = |path: &PathBuf| fs::canonicalize(path).ok();
    let known: Vec<PathBuf> = node_paths.iter().flatten().filter_map(real).collect();
    let are_node_files = files.iter().all(|file| real(file).is_some_and(|file| known.contains(&file)));
    let paths = if are_node_files { node_paths } else { Ok(files.to_vec()) };

    let unable = |text| Error::new(CONFIGURATION, text);
    let texts = paths.and_then(|paths| read_files(&paths));
    let texts = texts.map_err(|cause| unable(format!("unable to read {cause}; nothing was checked")))?;

    match parse_with_warnings(&texts) {
        Ok((table, doubts)) => {
            let are_valid = inspect(root, &table, &doubts, &mut |level, text| log!(level, "{text}"));
            let printed = print_ok(&summary(&table));
            if are_valid { printed } else { Ok(CONFIGURATION) }
        }
        Err(_) if texts.iter().any(|(path, text)| Format::of(path, text) != Format::Table) => print_table(&texts),
        Err(mistakes) => {
            let systemd_files = unit_files(texts);
            let next = match systemd_files[..] {
                [] => "PID 1 would refuse it whole",
                _ => "standard output has it as a unit table: write that into a file that ends in .toml",
            };
            let refused = report_mistakes(&mistakes, next);
            // The exit code says that the table is wrong, whether or not its translation is read.
            drop(print(unit_file_import::translate(&systemd_files)));
            Err(refused)
        }
    }
}

/// `initctl convert`: prints the `files` of another supervisor as a unit table.
pub(crate) fn convert(files: &[PathBuf]) -> Result<u8, Error> {
    let unable = |text| Error::new(CONFIGURATION, text);
    let texts = read_files(files).map_err(|cause| unable(format!("unable to read {cause}; nothing was converted")))?;
    let is_systemd = |(_, text): &&(String, String)| foreign_formats::is_service_or_timer(text);

    if texts.iter().all(|file| is_systemd(&file)) {
        return print_ok(&unit_file_import::translate(&unit_files(texts)));
    }
    match texts.iter().find(|file| is_systemd(file) || Format::of(&file.0, &file.1) == Format::Table) {
        Some((path, _)) => Err(unable(format!(
            "unable to convert {}: name either services and timers of systemd, or a supervisord.conf, a Procfile and a \
             crontab; 'initctl check' reads a unit table",
            printable(path)
        ))),
        None => print_table(&texts),
    }
}

/// Checks the table of the node under `root`, and prints a [`CheckReport`].
pub(crate) fn print_json(root: &Path) -> Result<u8, Error> {
    let mut mistakes = Vec::new();
    let mut warnings = Vec::new();
    match node_table_paths(root, &mut |text| warnings.push(text)).and_then(|paths| read_files(&paths)) {
        Err(cause) => mistakes.push(format!("unable to read {cause}")),
        Ok(texts) => match parse_with_warnings(&texts) {
            Err(all) => mistakes.extend(all.iter().map(Diagnostic::to_string)),
            Ok((table, doubts)) => {
                inspect(root, &table, &doubts, &mut |level, text| {
                    if level == Level::Error { mistakes.push(text) } else { warnings.push(text) }
                });
            }
        },
    }
    let code = if mistakes.is_empty() { OK } else { CONFIGURATION };
    print(CheckReport { mistakes, warnings }.to_json()).map(|()| code)
}

/// Passes to `report` what is wrong or doubtful in a table that has been parsed. Returns whether its env-files are
/// valid. The time zone of the node is taken from the `TZ` of this process.
fn inspect(root: &Path, table: &Table, doubts: &[Diagnostic], report: &mut dyn FnMut(Level, String)) -> bool {
    doubts.iter().for_each(|warning| report(Level::Warn, printable(&warning.to_string())));
    if table.units.is_empty() {
        let text = "unable to find a unit in this table; write a [unit.NAME], \"initctl help units\" lists its keys";
        report(Level::Warn, text.to_owned());
    }
    let mut zones = Zones::of_environment(root);
    for unit in table.units.iter().filter(|unit| unit.enabled) {
        let schedule = unit.schedule.as_deref().unwrap_or_default();
        if let Some(warning) = zones.warning(&unit.name, schedule, unit.time_zone.as_deref()) {
            report(Level::Warn, warning);
        }
    }
    env_file_check::check(root, table, report)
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
pub(crate) fn report_mistakes(mistakes: &[Diagnostic], next: &str) -> Error {
    let lines: String = mistakes.iter().map(|mistake| format!("{mistake}\n")).collect();
    let lines: String = lines.lines().map(|line| format!("{}\n", printable(line))).collect();
    drop(io::stderr().write_all(lines.as_bytes()));
    let count = mistake_count(mistakes.len() as u64);
    Error::new(CONFIGURATION, format!("unable to use this table: {count}; {next}"))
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

/// Formats a number of mistakes for a message.
pub(crate) fn mistake_count(count: u64) -> String {
    if count == 1 { "1 mistake".to_owned() } else { format!("{count} mistakes") }
}
