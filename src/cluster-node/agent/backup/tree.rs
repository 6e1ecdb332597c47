//! Walks a directory without leaving its file system, as restic does.

use std::collections::HashSet;
use std::fs::{self, Metadata};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::placement::OF_RESTORES;
use base::UnixTime;
use node::clock;
use upkeep::backup::copy::Contents;

/// The unit of `st_blocks`.
pub(super) const BLOCK_BYTES: u64 = 512;

/// What a walk has found.
#[derive(Default)]
pub(super) struct Tree {
    pub contents: Contents,
    /// The space that it takes.
    pub disk_bytes: u64,
    /// The directories in it that belong to other file systems, such as mounts and subvolumes.
    pub borders: Vec<PathBuf>,
    /// The inodes with several hard links that were counted already.
    linked: HashSet<u64>,
}

impl Tree {
    /// Walks `top`, except for the directories of restores in it.
    pub(super) fn of(top: &Path) -> Tree {
        let mut tree = Tree::default();
        let Ok(found) = top.symlink_metadata() else { return tree };
        tree.add(&found);

        let mut pending = vec![top.to_owned()];
        while let Some(directory) = pending.pop() {
            // A part that cannot be walked counts as a file that has changed.
            if tree.read(&directory, top, found.dev(), &mut pending).is_err() {
                tree.contents.files += 1;
                // The uptime differs at each walk, and so the digest does too.
                tree.contents.digest ^= clock::clocks().boot().millis();
            }
        }
        tree
    }

    fn read(&mut self, directory: &Path, top: &Path, device: u64, pending: &mut Vec<PathBuf>) -> io::Result<()> {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if directory == top && OF_RESTORES.iter().any(|name| entry.file_name() == *name) {
                continue;
            }

            let found = entry.metadata()?;
            if found.dev() == device {
                self.add(&found);
                if found.is_dir() {
                    pending.push(entry.path());
                }
            } else if found.is_dir() {
                self.borders.push(entry.path());
            }
        }
        Ok(())
    }

    fn add(&mut self, entry: &Metadata) {
        let contents = &mut self.contents;
        let mut hasher = DefaultHasher::new();
        (entry.ino(), entry.ctime(), entry.ctime_nsec(), entry.size()).hash(&mut hasher);
        contents.digest = contents.digest.wrapping_add(hasher.finish());
        let ctime = UnixTime::from_secs(entry.ctime().try_into().unwrap_or(0));
        contents.changed = contents.changed.max(ctime);

        if !entry.is_dir() {
            contents.files += 1;
            contents.bytes = contents.bytes.saturating_add(entry.size());
        }

        let is_first_name = entry.is_dir() || entry.nlink() == 1 || self.linked.insert(entry.ino());
        if is_first_name {
            self.disk_bytes = self.disk_bytes.saturating_add(entry.blocks() * BLOCK_BYTES);
        }
    }
}
