//! A fake repository for unit tests, with methods that add the snapshots of backup runs.

use std::collections::BTreeMap;

use super::copy::{self, Kind, SETTINGS, Snapshot};
use base::UnixTime;

use super::line::{self, Line, Moment};
use super::record::{Predecessor, Record, Saved};

pub const DB: &str = "/storage/pvc-1_a_db";

/// The start of a day.
pub const fn midnight(day: u64) -> UnixTime {
    UnixTime::from_secs(day * 86_400)
}

/// The end of a day, as seen on day 100.
pub const fn at(day: u64) -> Moment {
    Moment { until: Some(UnixTime::from_secs(midnight(day + 1).secs() - 1)), now: midnight(100) }
}

#[derive(Default)]
pub struct Story {
    pub all: Vec<Snapshot>,
    predecessors: BTreeMap<String, Predecessor>,
    count: u64,
}

impl Story {
    pub fn line<'a>(&'a self, node: &'a str) -> Line<'a> {
        Line::of(&self.all, node, self.predecessors.get(node).cloned())
    }

    /// Restores the last backup of `predecessor` on `node`.
    pub fn succeed(&mut self, node: &str, predecessor: &str) {
        let position = line::ends(&self.all).remove(predecessor).unwrap_or_default();
        self.predecessors.insert(node.to_owned(), Predecessor { node_id: predecessor.to_owned(), position });
    }

    pub fn run(&mut self, node: &str, day: u64, sources: &[(&str, Kind)]) {
        let mut saved = Vec::new();
        for &(path, kind) in sources {
            let snapshot = self.snapshot(node, day, path);
            saved.push(Saved { id: snapshot.id.clone(), kind, disk_bytes: 0 });
            self.all.push(snapshot);
        }

        let record = Record::parse(&self.line(node).next_record(0, saved).tags());
        let settings = self.snapshot(node, day, SETTINGS);
        self.add(Snapshot { record, ..settings });
    }

    pub fn killed_run(&mut self, node: &str, day: u64, path: &str) {
        let snapshot = self.snapshot(node, day, path);
        self.add(snapshot);
    }

    pub fn unrecorded_run(&mut self, node: &str, day: u64, path: &str) {
        for path in [SETTINGS, path] {
            let snapshot = self.snapshot(node, day, path);
            self.add(Snapshot { predates_records: true, ..snapshot });
        }
    }

    /// Removes from the records what 0.4.0 did not write.
    pub fn as_by_0_4_0(&mut self) {
        for record in self.all.iter_mut().filter_map(|it| it.record.as_mut()) {
            record.is_branch = false;
        }
    }

    pub fn forget(&mut self, gone: &[Snapshot]) {
        self.all.retain(|snapshot| !gone.contains(snapshot));
        copy::apply_records(&mut self.all);
    }

    fn add(&mut self, snapshot: Snapshot) {
        self.all.push(snapshot);
        copy::apply_records(&mut self.all);
    }

    fn snapshot(&mut self, node: &str, day: u64, path: &str) -> Snapshot {
        self.count += 1;
        Snapshot {
            id: self.count.to_string(),
            first_id: self.count.to_string(),
            time: midnight(day),
            path: path.to_owned(),
            source: path.to_owned(),
            node_id: node.to_owned(),
            tagged: Kind::Complete,
            ..Snapshot::default()
        }
    }
}
