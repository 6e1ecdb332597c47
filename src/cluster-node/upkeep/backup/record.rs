//! The record of a backup run. It is stored in the tags of the run's last snapshot, which is that of the settings. So
//! one `restic snapshots` reads all records.
//!
//! | tag | meaning |
//! |---|---|
//! | `node=ID`, `format=2`, a kind | every snapshot has these |
//! | `run=SERIAL` | higher than each earlier serial number of the line and of the node |
//! | `after=ID:SERIAL:TIME` | the [`Predecessor`] |
//! | `branch` | [`Record::is_branch`] |
//! | `legacy=TIME` | the latest time among the node's snapshots of 0.3.0 |
//! | `SNAPSHOT=KIND:BYTES` | one for each source: a [`Saved`] |
//! | `SNAPSHOT=files:DIGEST` | one for each complete source, also if its snapshot is of an earlier run: a [`Summary`] |

use serde::{Deserialize, Serialize};

use super::kind::Kind;
use base::UnixTime;
use base::text::number;

/// The start of the tag with the id of the node that has made a snapshot.
pub const NODE_TAG: &str = "node=";
/// The tag of a snapshot that counts only if a record names it.
pub const FORMAT_TAG: &str = "format=2";
const BRANCH_TAG: &str = "branch";
const SUMMARY_PREFIX: &str = "files:";
/// The number of digits by which a record names a snapshot.
const ID_DIGITS: usize = 16;

/// A place among the snapshots of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct Position {
    /// The serial number of the run. For a snapshot of 0.3.0, the serial number of the last record before it, or 0.
    pub serial: u64,
    /// The time of a snapshot of 0.3.0, which has no other order; otherwise 1970.
    #[serde(with = "base::time::seconds")]
    pub time: UnixTime,
}

impl Position {
    /// The place of the run `serial`.
    pub const fn of_run(serial: u64) -> Position {
        Position { serial, time: UnixTime::EPOCH }
    }
}

/// The node from whose backups another was restored.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Predecessor {
    /// Its id.
    pub node_id: String,
    /// Its last snapshot that the restore has taken.
    pub position: Position,
}

/// What a run has saved.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    pub serial: u64,
    /// The predecessor of its node.
    pub predecessor: Option<Predecessor>,
    /// Whether the predecessor is certainly another computer. 0.4.0 has also named the node itself, under a former id.
    pub is_branch: bool,
    /// The node's snapshots of 0.3.0 up to this time precede this run. Those with a later time were made after a
    /// rollback.
    pub unrecorded_until: UnixTime,
    /// Its snapshots.
    pub saved: Vec<Saved>,
    /// The complete snapshots that show the sources as this run has found them.
    pub summaries: Vec<Summary>,
}

/// What a source looked like while a snapshot was true of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The id of the snapshot, or a prefix of the id.
    pub id: String,
    /// See [`Contents::digest`](super::kind::Contents::digest).
    pub digest: u64,
}

/// The snapshot of one source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Saved {
    /// Its id, or a prefix of the id.
    pub id: String,
    /// How far it can be trusted.
    pub kind: Kind,
    /// The space that its files took.
    pub disk_bytes: u64,
}

/// The start of an id by which a record names it.
pub(super) fn short(id: &str) -> &str {
    id.get(..ID_DIGITS).unwrap_or(id)
}

impl Record {
    pub fn tags(&self) -> Vec<String> {
        let mut tags = vec![format!("run={}", self.serial)];
        if let Some(Predecessor { node_id, position }) = &self.predecessor {
            tags.push(format!("after={node_id}:{}:{}", position.serial, position.time.secs()));
        }
        if self.is_branch {
            tags.push(BRANCH_TAG.to_owned());
        }
        if self.unrecorded_until > UnixTime::EPOCH {
            tags.push(format!("legacy={}", self.unrecorded_until.secs()));
        }

        tags.extend(self.saved.iter().map(|it| format!("{}={}:{}", short(&it.id), it.kind.word(), it.disk_bytes)));
        tags.extend(self.summaries.iter().map(|it| format!("{}={SUMMARY_PREFIX}{}", short(&it.id), it.digest)));
        tags
    }

    /// The record among the tags of a snapshot. The owner may have added others.
    pub fn parse(tags: &[String]) -> Option<Record> {
        let pairs = || tags.iter().filter_map(|tag| tag.split_once('='));
        let value = |wanted: &str| pairs().find(|(name, _)| *name == wanted).map(|(_, value)| value);

        Some(Record {
            serial: number(value("run")?)?,
            predecessor: value("after").and_then(parse_predecessor),
            is_branch: tags.iter().any(|tag| tag == BRANCH_TAG),
            unrecorded_until: value("legacy").and_then(number).map_or(UnixTime::EPOCH, UnixTime::from_secs),
            saved: pairs().filter_map(|(id, value)| parse_saved(id, value)).collect(),
            summaries: pairs().filter_map(|(id, value)| parse_summary(id, value)).collect(),
        })
    }
}

/// Parses `ID:SERIAL:TIME`.
fn parse_predecessor(text: &str) -> Option<Predecessor> {
    let mut parts = text.split(':');
    let node_id = parts.next()?.to_owned();
    let serial = number(parts.next()?)?;
    let time = UnixTime::from_secs(number(parts.next()?)?);
    Some(Predecessor { node_id, position: Position { serial, time } })
}

/// Parses `KIND:BYTES` of the snapshot `id`.
fn parse_saved(id: &str, value: &str) -> Option<Saved> {
    let (kind, disk_bytes) = value.split_once(':')?;
    Some(Saved { id: id.to_owned(), kind: Kind::parse(kind)?, disk_bytes: number(disk_bytes)? })
}

fn parse_summary(id: &str, value: &str) -> Option<Summary> {
    Some(Summary { id: id.to_owned(), digest: number(value.strip_prefix(SUMMARY_PREFIX)?)? })
}

#[cfg(test)]
mod tests {
    use super::{Kind, Position, Predecessor, Record, Saved, Summary, UnixTime};

    #[test]
    fn a_record_survives_its_tags_and_those_of_the_owner() {
        let record = Record {
            serial: 12,
            predecessor: Some(Predecessor {
                node_id: "old".to_owned(),
                position: Position { serial: 7, time: UnixTime::from_secs(3) },
            }),
            is_branch: true,
            unrecorded_until: UnixTime::from_secs(99),
            saved: vec![Saved { id: "0123456789abcdef".to_owned(), kind: Kind::Live, disk_bytes: 4096 }],
            summaries: vec![Summary { id: "fedc".to_owned(), digest: 5 }],
        };
        let mut tags = record.tags();
        assert_eq!(
            tags,
            ["run=12", "after=old:7:3", "branch", "legacy=99", "0123456789abcdef=live:4096", "fedc=files:5"]
        );

        tags.extend(["keep", "why=before:upgrade", "node=n"].map(str::to_owned));
        assert_eq!(Record::parse(&tags), Some(record));
        assert_eq!(Record::parse(&tags[1..]), None);
    }
}
