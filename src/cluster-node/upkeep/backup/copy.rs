//! One snapshot of one source.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::date;
pub use super::kind::{Contents, Kind};
use super::record::{Position, Record, short};
use base::UnixTime;

pub const SETTINGS: &str = "/var/lib/cluster-os/backup/settings";
pub const ETCD: &str = "/var/lib/cluster-os/backup/etcd";

/// A snapshot that `node-agent backup` has made. The fields with `serde(skip)` are neither stored nor printed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Snapshot {
    /// Its id in the repository.
    pub id: String,
    /// When it began.
    #[serde(with = "base::time::seconds")]
    pub time: UnixTime,
    /// The directory that was saved.
    pub path: String,
    /// The id of the node that has made it.
    pub node_id: String,
    /// How far it can be trusted.
    pub kind: Kind,
    /// The size of its files.
    pub bytes: u64,
    /// The space that they took, without the holes of sparse files; `None` if no record has that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_bytes: Option<u64>,
    /// The path, without the prefix of a node that runs with `--root`.
    #[serde(skip)]
    pub source: String,
    /// Its id before any change of its tags. Records use this id.
    #[serde(skip)]
    pub first_id: String,
    /// The kind that its tag shows to plain restic.
    #[serde(skip)]
    pub tagged: Kind,
    /// Whether 0.3.0 has made it. That version wrote no records.
    #[serde(skip)]
    pub predates_records: bool,
    /// The record of the run. Only the snapshot of the settings has one.
    #[serde(skip)]
    pub record: Option<Record>,
    /// Its place among the snapshots of its node; `None` if no record names it.
    #[serde(skip)]
    pub position: Option<Position>,
    /// The [`Contents::digest`] of its source, if it is complete and a record has that.
    #[serde(skip)]
    pub digest: Option<u64>,
    /// The time of the last later run that has found its source unchanged, and has made no new snapshot of it.
    #[serde(skip)]
    pub unchanged_until: Option<UnixTime>,
}

impl Snapshot {
    /// Whether it has files of the owner, and not the settings or etcd.
    pub fn is_of_files(&self) -> bool {
        self.source != SETTINGS && self.source != ETCD
    }

    /// Whether it has any file. Its source may have become empty only while it was read.
    pub fn has_files(&self) -> bool {
        self.kind != Kind::Empty || self.bytes > 0
    }

    /// This snapshot with the size of some of its files.
    #[must_use]
    pub fn of_size(&self, bytes: u64) -> Snapshot {
        Snapshot { bytes, disk_bytes: Some(bytes.min(self.disk_bytes.unwrap_or(bytes))), ..self.clone() }
    }

    /// Its kind and its time, as in `the live backup of 2026-03-01T02:00:00 UTC`.
    pub fn described(&self) -> String {
        let unchanged = self.unchanged_until.map(|time| format!(" (unchanged until {})", date::format(time)));
        format!("the {} backup of {} UTC{}", self.kind.word(), date::format(self.time), unchanged.unwrap_or_default())
    }
}

/// Gives each snapshot the kind and the position that follow from the records of its node.
pub fn apply_records(all: &mut [Snapshot]) {
    let records = Vec::from_iter(all.iter().filter_map(|it| Some((it.node_id.clone(), it.record.clone()?))));
    // For each snapshot that a record names, by node id and short id: the serial of the run, and the record's entry.
    let mut named = BTreeMap::new();
    for (node_id, record) in &records {
        for saved in &record.saved {
            named.insert((node_id.as_str(), short(&saved.id)), (record.serial, saved));
        }
    }

    // For each snapshot that a record summarizes: the serial and the time of the last such run, and the digest.
    let mut summaries = BTreeMap::new();
    for (time, record) in all.iter().filter_map(|it| Some((it.time, it.record.as_ref()?))) {
        for summary in &record.summaries {
            summaries.insert(short(&summary.id).to_owned(), (record.serial, time, summary.digest));
        }
    }

    for snapshot in all {
        let key = (snapshot.node_id.as_str(), short(&snapshot.first_id));
        snapshot.kind = snapshot.tagged;

        if let Some(record) = &snapshot.record {
            snapshot.position = Some(Position::of_run(record.serial));
        } else if let Some(&(serial, saved)) = named.get(&key) {
            snapshot.position = Some(Position::of_run(serial));
            snapshot.kind = saved.kind;
            snapshot.disk_bytes = Some(saved.disk_bytes);
            if let Some(&(last_serial, time, digest)) = summaries.get(key.1) {
                snapshot.digest = Some(digest);
                snapshot.unchanged_until = (last_serial != serial).then_some(time);
            }
        } else if snapshot.predates_records {
            // A snapshot of 0.3.0 comes after the last record that was written before it.
            let earlier =
                records.iter().filter(|(id, it)| *id == snapshot.node_id && it.unrecorded_until < snapshot.time);
            let serial = earlier.map(|(_, record)| record.serial).max().unwrap_or(0);
            snapshot.position = Some(Position { serial, time: snapshot.time });
        } else if snapshot.tagged != Kind::Empty {
            snapshot.kind = Kind::Partial;
        }
    }
}
