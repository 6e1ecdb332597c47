//! How far a copy can be trusted.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use base::UnixTime;

/// A tree counts as busy for this long after a change.
const BUSY_TIME: Duration = Duration::from_secs(10 * 60);

/// How far a snapshot can be trusted, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// It has all files as they were at one instant.
    Complete,
    /// It has all files, but some changed while they were read. A database in it may be corrupt.
    Live,
    /// Files are missing, or the run ended before it could classify the snapshot, or the run has read the source again
    /// and kept a better copy.
    #[default]
    Partial,
    /// The source had no file, as after the loss of a disk.
    Empty,
}

impl Kind {
    pub const ALL: [Kind; 4] = [Kind::Complete, Kind::Live, Kind::Partial, Kind::Empty];

    /// The kind of a copy for which restic has read all files. It compares the source before and after the copy.
    pub fn of(before: &Contents, after: &Contents) -> Kind {
        if before.files == 0 || after.files == 0 {
            Kind::Empty
        } else if before == after {
            Kind::Complete
        } else {
            Kind::Live
        }
    }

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

/// A summary of a directory tree. Any write to the tree changes the summary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The number of entries that are no directories.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// The sum of a hash of each entry's inode and times.
    pub digest: u64,
    /// The time of the last change.
    pub changed: UnixTime,
}

impl Contents {
    /// Whether the tree will probably change while it is read, so that a direct copy would be in vain.
    pub fn is_busy(&self, now: UnixTime) -> bool {
        self.changed + BUSY_TIME > now
    }
}

#[cfg(test)]
mod tests {
    use super::{Contents, Kind, UnixTime};

    #[test]
    fn only_an_unchanged_source_with_files_is_complete() {
        let some = Contents { files: 1, bytes: 1, digest: 1, changed: UnixTime::from_secs(1) };
        assert_eq!(Kind::of(&some, &some), Kind::Complete);
        assert_eq!(Kind::of(&some, &Contents { digest: 2, ..some }), Kind::Live);
        assert_eq!(Kind::of(&some, &Contents::default()), Kind::Empty);
    }
}
