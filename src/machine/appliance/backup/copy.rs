//! One snapshot of one source, and how far it can be trusted.

use serde::{Deserialize, Serialize};

use super::record::{Position, Record};

/// The directory of the saved settings.
pub const SETTINGS: &str = "/var/lib/cluster-os/backup/settings";
/// The directory of the saved etcd.
pub const ETCD: &str = "/var/lib/cluster-os/backup/etcd";

/// A tree counts as busy for this long after a change.
const BUSY_SECS: u64 = 10 * 60;

/// What a snapshot is worth.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// It has all files as they were at one instant.
    Complete,
    /// It has all files, but some changed while they were read. A database in it may be corrupt.
    Live,
    /// Files are missing, or the run ended before it could tell.
    #[default]
    Partial,
    /// The source had no file, as after the loss of a disk.
    Empty,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Kind; 4] = [Kind::Complete, Kind::Live, Kind::Partial, Kind::Empty];

    /// Judges a copy for which restic has read all files, by the source before and after that.
    pub fn of(before: &Contents, after: &Contents) -> Kind {
        if before.files == 0 || after.files == 0 {
            Kind::Empty
        } else if before == after {
            Kind::Complete
        } else {
            Kind::Live
        }
    }

    /// The kind with this name.
    pub fn parse(word: &str) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| kind.word() == word)
    }

    /// Its name, which is also its tag.
    pub const fn word(self) -> &'static str {
        match self {
            Kind::Complete => "complete",
            Kind::Live => "live",
            Kind::Partial => "partial",
            Kind::Empty => "empty",
        }
    }

    /// Whether it has all files of a source that had some.
    pub const fn has_data(self) -> bool {
        matches!(self, Kind::Complete | Kind::Live)
    }
}

/// A summary of a directory tree, which each write changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The number of entries that are no directories.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// The sum of a hash of each entry's inode and times.
    pub digest: u64,
    /// The time of the last change, in seconds since 1970.
    pub changed: u64,
}

impl Contents {
    /// Whether the tree will probably change while it is read, so that a direct copy would be in vain.
    pub const fn is_busy(&self, now: u64) -> bool {
        self.changed.saturating_add(BUSY_SECS) > now
    }
}

/// A snapshot of ours. The fields that are skipped are neither stored nor printed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Snapshot {
    /// Its id in the repository.
    pub id: String,
    /// When it began, in seconds since 1970.
    pub time: u64,
    /// The directory that it has.
    pub path: String,
    /// The id of the node that has made it.
    pub node_id: String,
    /// What it is worth.
    pub kind: Kind,
    /// The size of its files.
    pub bytes: u64,
    /// The space that they took, without the holes of sparse files; `None` if no record has that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_bytes: Option<u64>,
    /// The path, without the prefix of a node that runs with `--root`.
    #[serde(skip)]
    pub source: String,
    /// Its id before any change of its tags. A record names it by that.
    #[serde(skip)]
    pub first_id: String,
    /// The kind that its tag shows to plain restic.
    #[serde(skip)]
    pub tagged: Kind,
    /// Whether 0.3.0 has made it, which wrote no records.
    #[serde(skip)]
    pub is_legacy: bool,
    /// The record of the run, which the snapshot of the settings has.
    #[serde(skip)]
    pub record: Option<Record>,
    /// Its place among the snapshots of its node; `None` if no record names it.
    #[serde(skip)]
    pub position: Option<Position>,
}

impl Snapshot {
    /// Whether it has files of the owner, and not the settings or etcd.
    pub fn is_of_files(&self) -> bool {
        self.source != SETTINGS && self.source != ETCD
    }
}

#[cfg(test)]
mod tests {
    use super::{Contents, Kind};

    #[test]
    fn only_an_unchanged_source_with_files_is_complete() {
        let some = Contents { files: 1, bytes: 1, digest: 1, changed: 1 };
        assert_eq!(Kind::of(&some, &some), Kind::Complete);
        assert_eq!(Kind::of(&some, &Contents { digest: 2, ..some }), Kind::Live);
        assert_eq!(Kind::of(&some, &Contents::default()), Kind::Empty);
    }
}
