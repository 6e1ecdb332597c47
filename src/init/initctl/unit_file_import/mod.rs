//! Converts unit files of systemd to a unit table. A setting keeps its meaning, or a comment names it: each conversion
//! takes its settings from the [`UnitFile`], and those that nothing has taken are listed.

mod command;
mod conditions;
mod dependencies;
mod draft;
mod drop_ins;
mod exec;
mod service;
mod syntax;
#[cfg(test)]
mod tests;
mod timer;
mod values;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use base::text::printable;
use syntax::UnitFile;

/// Converts services and timers, each given as its path and its text. A timer becomes the schedule of its service.
/// Their drop-ins are read from the disk.
pub(super) fn translate(files: &[(String, String)]) -> String {
    let parsed = with_drop_ins(files).into_iter();
    let (mut timers, mut services): (Vec<_>, Vec<_>) = parsed.partition(UnitFile::is_timer);
    for timer in &timers {
        let name = timer::service_name(timer);
        if !services.iter().any(|service| service.file_name() == name) {
            services.push(UnitFile::parse(&name, ""));
        }
    }

    let names: Vec<String> = services.iter().map(|service| draft::unit_name(service.stem())).collect();
    let mut used_names = BTreeSet::new();
    let mut texts = Vec::with_capacity(services.len());
    for service in &services {
        // A template, or a drop-in, has the name of its service.
        let name = draft::unit_name(service.stem());
        if !used_names.insert(name.clone()) {
            let what = if service.is_drop_in { "A drop-in of" } else { "The file" };
            let file = printable(service.file_name());
            texts.push(format!("# {what} {file} is left out, as there is a unit {name} already: convert it alone\n"));
            continue;
        }

        let (its_timers, others): (Vec<UnitFile>, Vec<UnitFile>) =
            timers.drain(..).partition(|timer| timer::service_name(timer) == service.file_name());
        timers = others;
        texts.push(service::convert(service, &its_timers, &names));
    }

    texts.join("\n")
}

/// Parses `files`, and merges their drop-ins into them: those on the disk, and those among `files`.
fn with_drop_ins(files: &[(String, String)]) -> Vec<UnitFile> {
    let parsed = || files.iter().map(|source| (source, UnitFile::parse(&source.0, &source.1)));
    let (given_drop_ins, unit_files): (Vec<_>, Vec<_>) = parsed().partition(|(_, file)| file.is_drop_in);

    let mut merged = Vec::new();
    for ((path, _), mut file) in parsed() {
        // A drop-in stays a file of its own only if its unit file is not given.
        if file.is_drop_in {
            let has_unit_file = unit_files.iter().any(|(_, other)| other.file_name() == file.file_name());
            if !has_unit_file {
                merged.push(file);
            }
            continue;
        }

        let mut found = drop_ins::read(path);
        for (source, _) in given_drop_ins.iter().filter(|(_, other)| other.file_name() == file.file_name()) {
            found.insert(Path::new(&source.0).file_name().unwrap_or_default().to_owned(), Ok((*source).clone()));
        }
        found.into_values().for_each(|drop_in| file.merge(drop_in));
        merged.push(file);
    }
    merged
}

/// The file of the service that a timer starts, if that is beside it; `None` if this is no timer.
pub(super) fn service_of_timer(path: &str, text: &str) -> Option<PathBuf> {
    let file = with_drop_ins(&[(path.to_owned(), text.to_owned())]).pop().filter(UnitFile::is_timer)?;
    Some(Path::new(path).with_file_name(timer::service_name(&file)))
}
