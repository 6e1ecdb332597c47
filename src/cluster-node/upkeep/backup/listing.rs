//! Parses `restic snapshots --json` and `restic ls --json`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::copy::{self, Kind, SETTINGS, Snapshot};
use super::date::{self, FileTime};
use super::record::{FORMAT_TAG, NODE_TAG, Record};

#[derive(Deserialize)]
struct Listed {
    id: String,
    time: String,
    paths: Option<Vec<String>>,
    tags: Option<Vec<String>>,
    /// The id before the first change of its tags, or before `restic copy`.
    original: Option<String>,
    summary: Option<Summary>,
}

#[derive(Deserialize)]
struct Summary {
    total_bytes_processed: u64,
}

/// The snapshots, sorted by time. Snapshots that the owner has made with plain restic are left out, so retention never
/// removes them. `own_root` is the value of `--root`, without a slash at its end.
///
/// # Errors
/// The text is no such list.
pub fn parse(json: &str, own_root: &str) -> Result<Vec<Snapshot>, serde_json::Error> {
    let mut listed: Vec<Listed> = serde_json::from_str(json)?;
    listed.sort_by(|one, other| one.time.trim_end_matches('Z').cmp(other.time.trim_end_matches('Z')));

    // A change of tags writes a new snapshot. An append-only server keeps the original too, which is left out here.
    let replaced = BTreeSet::from_iter(listed.iter().filter_map(|it| it.original.clone()));
    let mut all = Vec::from_iter(listed.into_iter().filter(|it| !replaced.contains(&it.id)).filter_map(snapshot));

    // The path of a node's settings shows the `--root` with which that node has run.
    let root_of = |it: &Snapshot| Some((it.node_id.clone(), it.path.strip_suffix(SETTINGS)?.to_owned()));
    let roots = BTreeMap::from_iter(all.iter().filter_map(root_of));
    for snapshot in &mut all {
        let root = roots.get(&snapshot.node_id).map_or(own_root, String::as_str);
        snapshot.source = snapshot.path.trim_prefix(root).to_owned();
    }

    copy::apply_records(&mut all);
    Ok(all)
}

fn snapshot(listed: Listed) -> Option<Snapshot> {
    let tags = listed.tags?;
    let [path] = <[String; 1]>::try_from(listed.paths?).ok()?;
    let record = if path.ends_with(SETTINGS) { Record::parse(&tags) } else { None };

    Some(Snapshot {
        time: date::parse_stamp(&listed.time)?,
        node_id: tags.iter().find_map(|tag| tag.strip_prefix(NODE_TAG))?.to_owned(),
        bytes: listed.summary.map_or(0, |summary| summary.total_bytes_processed),
        first_id: listed.original.unwrap_or_else(|| listed.id.clone()),
        tagged: tags.iter().find_map(|tag| Kind::parse(tag)).unwrap_or_default(),
        predates_records: !tags.iter().any(|tag| tag == FORMAT_TAG),
        record,
        id: listed.id,
        path,
        ..Snapshot::default()
    })
}

/// A file or directory of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// Its path within the source.
    pub path: String,
    pub kind: EntryKind,
    /// The size of a regular file.
    pub bytes: u64,
    /// Its mtime; `None` before 1970.
    pub modified: Option<FileTime>,
    /// Its ctime.
    pub changed: Option<FileTime>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum EntryKind {
    File,
    #[serde(alias = "dir")]
    Directory,
    Symlink,
    #[default]
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
struct Node {
    path: String,
    #[serde(rename = "type")]
    kind: EntryKind,
    size: Option<u64>,
    mtime: Option<String>,
    ctime: Option<String>,
}

impl Entry {
    /// Parses a line of `restic ls`; `None` if it is about something else.
    pub fn parse(line: &str) -> Option<Entry> {
        let node: Node = serde_json::from_str(line).ok()?;
        Some(Entry {
            path: node.path.strip_prefix('/')?.to_owned(),
            kind: node.kind,
            bytes: node.size.unwrap_or(0),
            modified: node.mtime.as_deref().and_then(FileTime::parse),
            changed: node.ctime.as_deref().and_then(FileTime::parse),
        })
    }

    /// False if restic may have replaced bytes of the path that are no UTF-8.
    pub fn has_exact_path(&self) -> bool {
        !self.path.contains(char::REPLACEMENT_CHARACTER)
    }
}

#[cfg(test)]
mod tests {
    use super::{Kind, parse};

    fn kinds(list: &str) -> Vec<(String, Kind)> {
        parse(list, "").unwrap().into_iter().map(|it| (it.id, it.kind)).collect()
    }

    #[test]
    fn an_untagged_snapshot_of_0_3_0_is_partial_and_a_foreign_one_is_left_out() {
        let list = r#"[
            {"id": "d", "time": "2026-01-02T00:00:00.5Z", "paths": ["/a"], "tags": ["node=n"]},
            {"id": "a", "time": "2026-01-02T00:00:00Z", "paths": ["/a"], "tags": ["node=n"]},
            {"id": "b", "time": "2026-01-02T00:00:00Z", "paths": ["/a"], "tags": ["node=n", "live"], "original": "a"},
            {"id": "c", "time": "2026-01-03T00:00:00Z", "paths": ["/a"], "tags": ["complete"]},
            {"id": "e", "time": "2026-01-03T00:00:00Z", "paths": null}
        ]"#;
        assert_eq!(kinds(list), [("b".to_owned(), Kind::Live), ("d".to_owned(), Kind::Partial)]);
    }

    #[test]
    fn the_record_decides_the_kind_and_not_the_tag() {
        let list = r#"[
            {"id": "a", "time": "2026-01-01T00:00:01Z", "paths": ["/a"], "tags": ["node=n", "format=2", "complete"]},
            {"id": "b", "time": "2026-01-01T00:00:02Z", "paths": ["/a"], "tags": ["node=n", "format=2", "complete"]},
            {"id": "d", "time": "2026-01-01T00:00:03Z", "paths": ["/c"], "tags": ["node=n", "format=2"], "original": "c"},
            {"id": "e", "time": "2026-01-01T00:00:04Z", "paths": ["/var/lib/cluster-os/backup/settings"],
                "tags": ["node=n", "format=2", "complete", "run=1", "b=live:0", "c=complete:0"]}
        ]"#;
        let found = Vec::from_iter(kinds(list).into_iter().map(|(_, kind)| kind));
        assert_eq!(found, [Kind::Partial, Kind::Live, Kind::Complete, Kind::Complete]);
    }
}
