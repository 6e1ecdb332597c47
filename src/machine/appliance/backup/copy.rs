//! One snapshot of one source, and how far it can be trusted.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::date;

/// The start of the tag with the id of the node that has made a snapshot. A successor uses that of its predecessor.
pub const NODE_TAG: &str = "node=";

/// A tree counts as busy for this long after a change.
const BUSY_SECS: u64 = 10 * 60;

/// What a snapshot is worth.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// It has all files as they were at one instant.
    Complete,
    /// It has all files, but some changed while they were read. A database in it may be corrupt.
    Live,
    /// Files are missing, or the run ended before it could tell.
    Partial,
    /// The source had no file, as after the loss of a disk.
    Empty,
}

impl Kind {
    /// Judges a copy by whether restic has read all files, and by the source before and after that.
    pub fn of(is_whole: bool, before: &Contents, after: &Contents) -> Kind {
        match is_whole {
            false => Kind::Partial,
            true if before.files == 0 || after.files == 0 => Kind::Empty,
            true if before == after => Kind::Complete,
            true => Kind::Live,
        }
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

/// A snapshot of ours.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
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
}

/// An item of `restic snapshots --json`.
#[derive(Deserialize)]
struct Listed {
    id: String,
    time: String,
    paths: Option<Vec<String>>,
    tags: Option<Vec<String>>,
    /// The id before the first change of its tags.
    original: Option<String>,
    summary: Option<Summary>,
}

#[derive(Deserialize)]
struct Summary {
    total_bytes_processed: u64,
}

/// Parses `restic snapshots --json`, the oldest first. The owner's own snapshots are left out, and so never forgotten.
///
/// # Errors
/// The text is no such list.
pub fn parse_list(json: &str) -> Result<Vec<Snapshot>, serde_json::Error> {
    let mut listed: Vec<Listed> = serde_json::from_str(json)?;
    listed.sort_by(|one, other| one.time.trim_end_matches('Z').cmp(other.time.trim_end_matches('Z')));

    // A server that only appends keeps the untagged snapshot beside the tagged one.
    let replaced = BTreeSet::from_iter(listed.iter().filter_map(|it| it.original.clone()));
    let ours = |listed: Listed| {
        let (tags, [path]) = (listed.tags?, <[String; 1]>::try_from(listed.paths?).ok()?);
        let is_tagged = |kind: &Kind| tags.iter().any(|tag| tag == kind.word());
        Some(Snapshot {
            time: date::parse_stamp(&listed.time)?,
            node_id: tags.iter().find_map(|tag| tag.strip_prefix(NODE_TAG))?.to_owned(),
            kind: [Kind::Complete, Kind::Live, Kind::Empty].into_iter().find(is_tagged).unwrap_or(Kind::Partial),
            bytes: listed.summary.map_or(0, |summary| summary.total_bytes_processed),
            id: listed.id,
            path,
        })
    };
    Ok(listed.into_iter().filter(|it| !replaced.contains(&it.id)).filter_map(ours).collect())
}

#[cfg(test)]
mod tests {
    use super::{Contents, Kind, parse_list};

    #[test]
    fn only_an_unchanged_source_with_files_is_complete() {
        let some = Contents { files: 1, bytes: 1, digest: 1, changed: 1 };
        assert_eq!(Kind::of(true, &some, &some), Kind::Complete);
        assert_eq!(Kind::of(true, &some, &Contents { digest: 2, ..some }), Kind::Live);
        assert_eq!(Kind::of(true, &some, &Contents::default()), Kind::Empty);
        assert_eq!(Kind::of(false, &some, &some), Kind::Partial);
    }

    #[test]
    fn an_untagged_snapshot_is_partial_and_a_foreign_one_is_left_out() {
        let list = r#"[
            {"id": "d", "time": "2026-01-02T00:00:00.5Z", "paths": ["/a"], "tags": ["node=n"]},
            {"id": "a", "time": "2026-01-02T00:00:00Z", "paths": ["/a"], "tags": ["node=n"]},
            {"id": "b", "time": "2026-01-02T00:00:00Z", "paths": ["/a"], "tags": ["node=n", "live"], "original": "a"},
            {"id": "c", "time": "2026-01-03T00:00:00Z", "paths": ["/a"], "tags": ["complete"]},
            {"id": "e", "time": "2026-01-03T00:00:00Z", "paths": null}
        ]"#;
        let found = Vec::from_iter(parse_list(list).unwrap().into_iter().map(|it| (it.id, it.kind)));
        assert_eq!(found, [("b".to_owned(), Kind::Live), ("d".to_owned(), Kind::Partial)]);
    }
}
