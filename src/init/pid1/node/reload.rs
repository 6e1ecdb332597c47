//! Reloads the unit table.
//!
//! A separate process ([`Reader`]) reads the files. PID 1 continues as usual until that process has exited, and then
//! uses its result.

use super::Node;
use crate::common::clock::time;
use crate::common::fd_limit;
use crate::table::table_reader::{ReadResult, Reader};
use crate::table::{table_files, table_loader};
use units::control::Change;
use units::unit::{Difference, Event, ExitReason, ReloadEffect, ReloadResult, UnitId};

/// The maximum number of errors in a table that are logged and shown.
const MAX_SHOWN_ERRORS: usize = 20;
/// The key under which the log throttle limits the message of a reload without changes. It is not a signal number.
const UNCHANGED_THROTTLE_KEY: i32 = -1;

/// Why a reload failed and the running table stays.
enum Refusal {
    /// A cause that is not in the files.
    Other(String),
    /// The files could not be read.
    Files(String),
    /// The errors in the files.
    Mistakes(Vec<String>),
}

impl Node {
    /// Starts a reload. If one is in progress, one more follows it, for all requests that come in the meantime.
    pub(super) fn request_reload(&mut self) {
        if self.state.reader.is_some() {
            self.state.read_again = true;
            return;
        }
        if self.machine.goal().is_some() {
            return self.not_reloaded(&Refusal::Other("the node is shutting down".to_owned()));
        }
        self.runtime.check_if_changed(time());
        match Reader::start(&self.context, self.platform, self.source.chosen.as_deref(), &mut self.children.reaping) {
            Ok(reader) => {
                self.status_writer.node.table.reading = true;
                self.state.reader = Some(reader);
            }
            Err(errno) => self.not_reloaded(&Refusal::Other(format!("its reader cannot be started: {}", errno.desc()))),
        }
    }

    /// If `pid` was the reader, reloads the table with its result. Returns whether it was.
    pub(super) fn handle_reader_exit(&mut self, pid: i32, how: ExitReason) -> bool {
        let Some(reader) = self.state.reader.take_if(|reader| reader.pid == pid) else { return false };
        self.status_writer.node.table.reading = false;
        // Save that the reading has ended. Otherwise, if the new table crashed PID 1, the next program would read it
        // again.
        self.save_snapshot();
        let outcome = match reader.result(how) {
            Ok(found) => self.reload(found),
            Err(cause) => Err(Refusal::Files(cause)),
        };
        match outcome {
            Ok(differences) => self.reloaded(&differences),
            Err(refusal) => self.not_reloaded(&refusal),
        }
        if self.state.read_again {
            self.state.read_again = false;
            self.request_reload();
        }
        true
    }

    /// Replaces the running table by the one in `found`. Returns the differences.
    fn reload(&mut self, found: ReadResult) -> Result<Vec<Difference>, Refusal> {
        let ReadResult { mut texts, mut skips, .. } = found;
        if texts.is_empty() {
            texts = table_files::built_in();
            if self.source.texts != texts {
                return Err(Refusal::Files(format!("there is no {}", table_files::TABLE_FILE)));
            }
        }

        let table = table_files::table(&texts).map_err(Refusal::Mistakes)?;
        // A table without units stops every unit. It gets a warning, because the file may have been read while an
        // editor wrote it.
        table_loader::warn_if_empty(&table, &texts);
        let skips = table.units.iter().map(|unit| skips.remove(&unit.name)).collect();

        let ReloadResult { moves, differences } =
            self.machine.reload(time(), table, skips).map_err(|why| Refusal::Other(why.to_owned()))?;

        self.children.processes.renumber(&moves);
        self.state.pending_searches.retain_mut(|(unit, ..)| {
            let Some(new_id) = moves.of(*unit) else { return false };
            *unit = new_id;
            true
        });

        let table = self.machine.table();
        fd_limit::raise(table.units.len(), self.platform);
        let notify = self.runtime.notify();
        self.children.cgroups.warn(table);
        self.notify_sockets.renumber(&moves);
        self.notify_sockets.create_missing(table, notify.as_deref());

        if self.logs.renumber(&moves, table) {
            self.machine.restart_builtin_units();
        }

        self.source.replace(texts, &self.machine.removed_units());
        Ok(differences)
    }

    /// Warns of units whose stop may take longer than a shutdown allows.
    pub(super) fn warn_of_short_budget(&self) {
        if let Some(text) = self.machine.budget_warning() {
            log::warn!("{text}");
        }
    }

    /// Records, publishes and logs a successful reload.
    fn reloaded(&mut self, differences: &[Difference]) {
        let affects_budget =
            |found: &Difference| found.fate == ReloadEffect::Added || found.keys.contains(&"stop-timeout");
        if differences.iter().any(affects_budget) {
            self.warn_of_short_budget();
        }
        let changes: Vec<Change> =
            differences.iter().filter(|found| found.fate != ReloadEffect::Same).map(Change::new).collect();
        let is_logged = !changes.is_empty() || self.log_throttle.admit(time(), UNCHANGED_THROTTLE_KEY);
        let generation = self.status_writer.reloaded(changes);
        self.publish();
        self.save_snapshot();
        if is_logged {
            log::info!("the unit table was read again: {}; generation {generation}", summary(differences));
        }
        self.dispatch(Event::Tick);
    }

    /// Records and logs a failed reload.
    fn not_reloaded(&mut self, refusal: &Refusal) {
        let (cause, lines, mistakes) = match refusal {
            Refusal::Other(cause) => (cause.clone(), vec![cause.clone()], 0),
            Refusal::Files(cause) => (cause.clone(), vec![cause.clone()], 1),
            Refusal::Mistakes(all) => {
                let mut lines: Vec<String> = all.iter().take(MAX_SHOWN_ERRORS).cloned().collect();
                if all.len() > MAX_SHOWN_ERRORS {
                    lines.push(format!("and {} more", all.len() - MAX_SHOWN_ERRORS));
                }
                let count = if all.len() == 1 { "1 mistake".to_owned() } else { format!("{} mistakes", all.len()) };
                (count, lines, all.len())
            }
        };
        log::error!("unable to reload the unit table: {cause}; the running one stays");
        if matches!(refusal, Refusal::Mistakes(_)) {
            lines.iter().for_each(|line| log::error!("{line}"));
        }
        self.status_writer.not_reloaded(lines.join("\n"), mistakes);
    }

    /// Closes the socket and the log pipe of a removed unit, and marks its cgroup for removal.
    pub(super) fn forget(&mut self, unit: UnitId) {
        if let Some(unit) = self.machine.unit(unit) {
            self.children.cgroups.mark_for_removal(&unit.name);
        }
        self.notify_sockets.forget(unit);
        self.logs.forget(unit);
    }
}

/// Counts the units by what the reload does to them: `1 added, 2 restarted`.
fn summary(differences: &[Difference]) -> String {
    let mut counted = Vec::new();
    for fate in ReloadEffect::ALL.iter().filter(|fate| **fate != ReloadEffect::Same) {
        let count = differences.iter().filter(|found| found.fate == *fate).count();
        if count > 0 {
            counted.push(format!("{count} {fate}"));
        }
    }
    if counted.is_empty() { "nothing changed".to_owned() } else { counted.join(", ") }
}
