//! Signs the expulsions in the file `expelled` that are in no statement, and keeps that file up to date. Such lines are
//! from a version without statements, or from the ledger that this node has had before a reset.

use std::time::Duration;

use log::Level;

use super::statement::{Reason, is_name};
use super::stored::Arrival;
use super::{Action, Membership};
use base::Time;
use mesh::{Expelled, Expulsion};

/// Imported expulsions wait this long for the statements of a member, which may have them already.
const IMPORT_DELAY: Duration = Duration::from_secs(8);

#[derive(Debug, Default)]
pub(super) struct Imports {
    /// The file `expelled` as it was last read, and what was last asked to be written there.
    pub file: Option<Expelled>,
    pub written: Option<Expelled>,
    /// The expulsions that are in no statement yet.
    pub queued: Vec<Expulsion>,
}

impl Membership {
    pub(super) fn read_expelled_file(&mut self, listed: Expelled) {
        self.imports.file = Some(listed.clone());
        self.imports.written = None;
        if self.stored.arrival != Some(Arrival::Invited) {
            self.queue_imports(listed);
        }
    }

    pub(super) fn queue_imports(&mut self, listed: Expelled) {
        for expulsion in listed.into_vec() {
            let is_queued = self.imports.queued.iter().any(|queued| queued.node_id == expulsion.node_id);
            if !is_queued && self.is_importable(&expulsion) {
                self.imports.queued.push(expulsion);
            }
        }
    }

    /// Whether a line is valid and in no statement yet. It is invalid if its author was expelled earlier: a version
    /// without statements has accepted such a line if it had missed that expulsion.
    fn is_importable(&self, line: &Expulsion) -> bool {
        if self.ledger.is_expelled(&line.node_id) {
            return false;
        }
        let mut barriers = self.ledger.entries().filter_map(|(digest, _)| self.ledger.barrier(digest));
        let is_signed = barriers.any(|barrier| barrier.expels(&line.node_id));
        let author_expulsion = self.ledger.expelled().iter().find(|one| one.name == line.by && one.at <= line.at);
        // This node accepted the lines of its own file in order. If an earlier line expels the author's name, this line
        // is by a new node with that name.
        let mut earlier_lines =
            self.imports.file.iter().flat_map(Expelled::iter).take_while(|one| one.node_id != line.node_id);
        let is_namesake =
            self.ledger.members().any(|join| join.name == line.by) || earlier_lines.any(|one| one.name == line.by);
        let has_valid_author = author_expulsion.is_none() || is_namesake;
        let has_valid_names = is_name(&line.name) && is_name(&line.by);
        !is_signed && has_valid_author && has_valid_names
    }

    /// Signs the queued imports once they are due, and keeps the file `expelled` up to date.
    pub(super) fn import(&mut self) {
        let since = self.connected_since.unwrap_or(Time::ZERO);
        if !self.imports.queued.is_empty() && (self.contacts.synced || self.poll_deadline(since + IMPORT_DELAY)) {
            self.sign_imports();
        }
        let Some(file) = &self.imports.file else { return };
        let expelled = self.expelled();
        if file.ids() != expelled.ids() && self.imports.written.as_ref() != Some(&expelled) && !self.storage.lags() {
            self.imports.written = Some(expelled.clone());
            self.actions.push_back(Action::StoreExpelled(expelled));
        }
    }

    pub(super) fn sign_imports(&mut self) {
        if !self.is_member() || self.stored.damaged {
            return;
        }

        let has_arrived = self.stored.arrival.is_none();
        let is_due = |one: &mut Expulsion| has_arrived || self.ledger.is_expelled(&one.node_id);
        let due: Vec<Expulsion> = self.imports.queued.extract_if(.., is_due).collect();

        let mut expels = Vec::new();
        for expulsion in due {
            if self.is_importable(&expulsion) {
                expels.push(expulsion);
            } else if !self.ledger.is_expelled(&expulsion.node_id) {
                let Expulsion { by, name, .. } = expulsion;
                self.log(
                    Level::Warn,
                    format!("the expulsion of {name} does not count: {by} was shut out itself by then"),
                );
            }
        }

        if !expels.is_empty() {
            self.sign_barrier(Reason::Import, expels);
        }
    }
}
