//! Chooses the files that the weekly proof restores.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::listing::{Entry, EntryKind};

/// The limits of a sample.
pub const MAX_BYTES: u64 = 64 << 20;
const MAX_FILES: usize = 16;

/// A pseudo-random choice among the files of a listing of any length.
pub struct Sample {
    round: u32,
    max_bytes: u64,
    /// The files with the lowest hashes so far.
    candidates: BTreeMap<u64, Entry>,
}

impl Sample {
    /// Each `round` chooses other files.
    pub const fn new(round: u32, max_bytes: u64) -> Sample {
        Sample { round, max_bytes, candidates: BTreeMap::new() }
    }

    pub fn offer(&mut self, entry: Entry) {
        if entry.kind != EntryKind::File || !(1..=self.max_bytes).contains(&entry.bytes) || !entry.has_exact_path() {
            return;
        }

        let mut hasher = DefaultHasher::new();
        (self.round, &entry.path).hash(&mut hasher);
        self.candidates.insert(hasher.finish(), entry);
        if self.candidates.len() > MAX_FILES {
            self.candidates.pop_last();
        }
    }

    pub fn into_files(self) -> Vec<Entry> {
        let mut files = Vec::new();
        let mut room = self.max_bytes;
        for entry in self.candidates.into_values() {
            if let Some(rest) = room.checked_sub(entry.bytes) {
                room = rest;
                files.push(entry);
            }
        }
        files
    }
}

#[cfg(test)]
mod tests {
    use super::{Entry, EntryKind, Sample};

    fn chosen(round: u32, bytes: u64) -> Vec<String> {
        let mut sample = Sample::new(round, 100);
        for number in 0..1000 {
            sample.offer(Entry { path: number.to_string(), kind: EntryKind::File, bytes, ..Entry::default() });
        }
        sample.into_files().into_iter().map(|it| it.path).collect()
    }

    #[test]
    fn a_sample_is_small_and_differs_in_each_round() {
        assert_eq!([0, 1, 30, 101].map(|bytes| chosen(0, bytes).len()), [0, 16, 3, 0]);
        assert_eq!(chosen(1, 1), chosen(1, 1));
        assert_ne!(chosen(1, 1), chosen(2, 1));
    }
}
