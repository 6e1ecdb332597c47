//! Replaces node.yaml on a FAT partition so that a power cut leaves the old file or the new one.
//!
//! A rename is not atomic on FAT, and an interrupted one can leave two names on one cluster. So the new content goes
//! into a journal with a checksum first, and an intact journal counts instead of node.yaml.

use sha2::{Digest, Sha256};

pub const FILE: &str = "node.yaml";
pub const JOURNAL: &str = "store.tmp";

const CHECKSUM_BYTES: usize = 32;

/// A write to the partition. Each is synced before the next begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Removes a file if it exists. Its clusters may be damaged, so it is not overwritten.
    Remove(&'static str),
    /// Creates a file.
    Create(&'static str, Vec<u8>),
}

/// The content that a journal holds; `None` if it is not intact.
pub fn journaled(journal: &[u8]) -> Option<&[u8]> {
    let (content, checksum) = journal.split_last_chunk::<CHECKSUM_BYTES>()?;
    (Sha256::digest(content).as_slice() == checksum).then_some(content)
}

/// The writes that complete or discard an interrupted store. `journal` is the content of [`JOURNAL`].
pub fn recovery(journal: &[u8]) -> Vec<Write> {
    match journaled(journal) {
        Some(content) => vec![Write::Remove(FILE), Write::Create(FILE, content.to_vec()), Write::Remove(JOURNAL)],
        None => vec![Write::Remove(JOURNAL)],
    }
}

/// The writes that store `content`. `journal` is the content of [`JOURNAL`], which is empty if there is none.
pub fn writes(journal: &[u8], content: &[u8]) -> Vec<Write> {
    let new = [content, Sha256::digest(content).as_slice()].concat();
    [recovery(journal), vec![Write::Create(JOURNAL, new.clone())], recovery(&new)].concat()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{FILE, JOURNAL, Write, journaled, recovery, writes};

    type Partition = BTreeMap<&'static str, Vec<u8>>;

    fn journal(partition: &Partition) -> &[u8] {
        partition.get(JOURNAL).map_or(&[], Vec::as_slice)
    }

    /// What a boot reads.
    fn effective(partition: &Partition) -> Option<&[u8]> {
        journaled(journal(partition)).or(partition.get(FILE).map(Vec::as_slice))
    }

    /// Every state that a power cut can leave, and last the state without one. The file that is being written may be
    /// cut off, or have the stale data of its clusters.
    fn cuts(mut partition: Partition, writes: &[Write]) -> Vec<Partition> {
        let mut states = vec![partition.clone()];
        for write in writes {
            let (name, content) = match write {
                Write::Remove(name) => (*name, partition.remove(name)),
                Write::Create(name, content) => {
                    assert!(partition.insert(name, content.clone()).is_none(), "{name} is overwritten");
                    (*name, Some(content.clone()))
                }
            };

            let content = content.unwrap_or_default();
            for length in [0, 1, content.len() / 2, content.len().saturating_sub(1)] {
                let cut_off: Vec<u8> = content.iter().copied().take(length).collect();
                let mut with_stale_end = cut_off.clone();
                with_stale_end.resize(content.len(), b'#');

                for torn in [cut_off, with_stale_end] {
                    let mut state = partition.clone();
                    state.insert(name, torn);
                    states.push(state);
                }
            }
            states.push(partition.clone());
        }
        states
    }

    #[test]
    fn a_power_cut_leaves_the_old_file_or_the_new_one() {
        let old = &b"old file"[..];
        let new = &b"the new file"[..];
        let third = &b"third"[..];
        let first = cuts(Partition::from([(FILE, old.to_vec())]), &writes(&[], new));
        assert_eq!(first.last(), Some(&Partition::from([(FILE, new.to_vec())])));

        for state in first {
            let found = effective(&state).unwrap();
            assert!([old, new].contains(&found), "{state:?}");

            // The power fails again while the boot recovers, or during a store that follows without a boot.
            let recovered = cuts(state.clone(), &recovery(journal(&state)));
            assert!(recovered.iter().all(|again| effective(again) == Some(found)), "{state:?}");
            assert_eq!(recovered.last(), Some(&Partition::from([(FILE, found.to_vec())])));

            for again in cuts(state.clone(), &writes(journal(&state), third)) {
                assert!([Some(found), Some(third)].contains(&effective(&again)), "{again:?}");
            }
        }
    }
}
