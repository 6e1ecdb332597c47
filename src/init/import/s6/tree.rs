//! Reads and checks a whole tree.

use super::files::{Files, visible};
use super::paths::{FIX_ATTRS, LEGACY_SERVICES};
use super::record::Record;
use super::scan::legacy_services;
use super::script::{first_program, saving_mistake};
use super::service::{Kind, Script};
use super::settings::Settings;
use super::source::Database;
use crate::host::{candidates, file_name, join};
use crate::notes::Notes;
use base::bail;

/// A tree that can run.
#[derive(Debug)]
pub struct Tree {
    pub database: Database,
    pub record: Record,
    /// What will probably fail, but what s6-overlay would try, too. An earlier script may still mend it.
    pub notes: Notes,
}

/// Whether `path` is the directory of s6-overlay, such as `/etc/s6-overlay`.
pub fn is_tree(files: &dyn Files, path: &str) -> bool {
    let Ok(Some(names)) = files.list(path) else { return false };
    file_name(path) == "s6-overlay" || names.iter().any(|name| name == "s6-rc.d" || name == "user-bundles.d")
}

/// Reads the tree that `record` names, and replaces its services. Programs are looked up in `search_path`.
///
/// # Errors
/// The first thing that cannot run, with its file, the cause and the remedy.
pub fn translate(files: &dyn Files, record: &Record, settings: &Settings, search_path: &str) -> base::Result<Tree> {
    settings.check()?;
    let mut notes = Notes::default();
    let database = Database::read(files, &record.root, settings, &mut notes)?;
    let etc = settings.etc(&record.root);
    let legacy = legacy_services(files, &etc)?;

    let has_execline = candidates("execlineb", Some(search_path), "/").iter().any(|path| files.is_executable(path));
    for definition in database.wanted().into_iter().map(|index| &database.services[index]) {
        let Some(source) = &definition.source else { continue };
        match definition.service.kind {
            Kind::Oneshot { up, down } if [up, down].contains(&Script::Execline) && !has_execline => {
                bail!(
                    "{source}: a oneshot needs execlineb, which is not in PATH; keep s6-overlay's programs in the image"
                )
            }
            Kind::Oneshot { up, down } => {
                for (name, _) in [("up", up), ("down", down)].iter().filter(|(_, script)| *script == Script::Execline) {
                    if let Some(program) = first_program(&files.read(&join(source, name))?) {
                        note_script(files, &program, &mut notes);
                    }
                }
            }
            Kind::Longrun { .. } => {
                let run = join(source, "run");
                if let Some(mistake) = saving_mistake(&files.read(&run)?) {
                    bail!("{run}: {mistake}");
                }
                note_saving_mistake(files, &join(source, "finish"), &mut notes);
            }
        }
    }

    let fixes = join(&etc, "fix-attrs.d");
    if visible(files, &fixes)?.is_some_and(|names| !names.is_empty()) && !files.is_executable(FIX_ATTRS) {
        bail!("{fixes}: it needs {FIX_ATTRS}, which is missing; use chown and chmod in a script of cont-init.d");
    }

    for stage in ["cont-init.d", "cont-finish.d"].map(|stage| join(&etc, stage)) {
        for name in visible(files, &stage)?.unwrap_or_default() {
            note_script(files, &join(&stage, &name), &mut notes);
        }
    }
    for service in &legacy {
        let source = service.directory.replacen(LEGACY_SERVICES, &join(&etc, "services.d"), 1);
        note_script(files, &join(&source, "run"), &mut notes);
        note_saving_mistake(files, &join(&source, "finish"), &mut notes);
    }

    if settings.command_gets_signals {
        notes.add("S6_CMD_RECEIVE_SIGNALS", "the command gets no USR1 and USR2, and gets INT and QUIT as TERM");
    }

    let record = record.with_services(&database, legacy)?;
    Ok(Tree { database, record, notes })
}

fn note_script(files: &dyn Files, path: &str, notes: &mut Notes) {
    if files.resolve(path).is_none() {
        notes.add(path, "the script is missing; create it");
    } else if !files.is_executable(path) {
        notes.add(path, "the script is not executable; use chmod +x");
    }
    note_saving_mistake(files, path, notes);
}

fn note_saving_mistake(files: &dyn Files, path: &str, notes: &mut Notes) {
    if let Some(mistake) = files.read(path).ok().and_then(|script| saving_mistake(&script)) {
        notes.add(path, mistake);
    }
}
