//! How long each fault has lasted. The journal must be equal on the nodes of all versions, so it cannot get a field for
//! that. A node that has restarted during a fault does not know its duration.

use std::collections::BTreeMap;
use std::time::Duration;

use super::journal::{Journal, Subject};
use base::Time;

#[derive(Debug)]
struct Span {
    began: Time,
    ended: Option<Time>,
}

#[derive(Debug, Default)]
pub(super) struct Spans(BTreeMap<Subject, Span>);

impl Spans {
    /// Records the faults that have begun or ended in `journal`.
    pub fn update(&mut self, now: Time, journal: &Journal) {
        let is_known =
            |subject: &Subject| journal.entries().get(subject).is_some_and(|it| it.is_open() || it.is_present);
        self.0.retain(|subject, _| is_known(subject));

        for (subject, entry) in journal.faults() {
            if let Some(span) = self.0.get_mut(subject) {
                if entry.is_present {
                    span.ended = None;
                } else {
                    // For an absent fault, `lasted` is the time since its end.
                    span.ended.get_or_insert(now - entry.lasted);
                }
            } else if entry.is_present && !entry.is_open() {
                self.0.insert(subject.clone(), Span { began: now - entry.lasted, ended: None });
            }
        }
    }

    /// How long the fault has lasted; `None` if it has not ended, or if this node has not seen it begin.
    pub fn of(&self, subject: &Subject) -> Option<Duration> {
        let span = self.0.get(subject)?;
        Some(span.ended?.since(span.began))
    }
}
