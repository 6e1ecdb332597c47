//! Starts each service once its dependencies are up, as `s6-rc -u change` does.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::service::Service;
use super::source::Database;

/// The progress of the boot. Services are given by their index in the database, and times from the start of the boot.
pub struct Boot<'a> {
    database: &'a Database,
    dependents: Vec<Vec<usize>>,
    /// The services that have not begun to start, each with the number of its dependencies that are not up.
    waiting: BTreeMap<usize, usize>,
    due: VecDeque<usize>,
    /// The services that are starting, each with the end of its `timeout-up`.
    starting: BTreeMap<usize, Option<Duration>>,
    up: BTreeSet<usize>,
    failed: BTreeSet<usize>,
}

impl<'a> Boot<'a> {
    pub fn new(database: &'a Database) -> Boot<'a> {
        let missing = |index: usize| (index, database.services[index].dependencies.len());
        let waiting: BTreeMap<usize, usize> = database.wanted().into_iter().map(missing).collect();
        Boot {
            database,
            dependents: database.dependents(),
            due: waiting.iter().filter(|(_, missing)| **missing == 0).map(|(index, _)| *index).collect(),
            waiting,
            starting: BTreeMap::new(),
            up: BTreeSet::new(),
            failed: BTreeSet::new(),
        }
    }

    /// Counts each service as up that `is_idle`, and that waits for no other kind. Returns them, in order.
    pub fn skip(&mut self, is_idle: &dyn Fn(&Service) -> bool) -> Vec<usize> {
        let mut skipped = Vec::new();
        while let Some(at) = self.due.iter().position(|index| is_idle(&self.database.services[*index].service)) {
            self.due.swap(0, at);
            if let Some(index) = self.next_due(Duration::ZERO) {
                self.settle(index, true);
                skipped.push(index);
            }
        }
        skipped
    }

    /// The next service that the caller has to start.
    pub fn next_due(&mut self, now: Duration) -> Option<usize> {
        let index = self.due.pop_front()?;
        self.waiting.remove(&index);
        self.starting.insert(index, self.database.services[index].start_timeout.map(|limit| now + limit));
        Some(index)
    }

    /// Records the outcome of a start. Returns false if the service was not starting: only the first outcome counts.
    pub fn settle(&mut self, index: usize, is_up: bool) -> bool {
        if self.starting.remove(&index).is_none() {
            return false;
        }
        if !is_up {
            self.failed.insert(index);
            return true;
        }

        self.up.insert(index);
        for dependent in &self.dependents[index] {
            let Some(missing) = self.waiting.get_mut(dependent) else { continue };
            *missing -= 1;
            if *missing == 0 {
                self.due.push_back(*dependent);
            }
        }
        true
    }

    /// The earliest end of a `timeout-up`, and its service.
    pub fn next_timeout(&self) -> Option<(Duration, usize)> {
        self.starting.iter().filter_map(|(index, end)| Some(((*end)?, *index))).min()
    }

    /// Whether nothing more can start.
    pub fn is_over(&self) -> bool {
        self.due.is_empty() && self.starting.is_empty()
    }

    pub fn starting(&self) -> impl Iterator<Item = usize> {
        self.starting.keys().copied()
    }

    pub fn waiting(&self) -> impl Iterator<Item = usize> {
        self.waiting.keys().copied()
    }

    pub fn failed(&self) -> impl Iterator<Item = usize> {
        self.failed.iter().copied()
    }

    pub fn up(&self) -> impl Iterator<Item = usize> {
        self.up.iter().copied()
    }
}
