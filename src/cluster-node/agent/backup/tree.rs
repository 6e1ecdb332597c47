//! Walks a directory without leaving its file system, as restic does.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::placement::{COPIES, OF_RESTORES};
use base::UnixTime;
use node::clock;
use upkeep::backup::copy::Contents;

/// The unit of `st_blocks`.
pub(super) const BLOCK_BYTES: u64 = 512;

/// The file that marks a directory as a cache, if it begins with [`CACHE_SIGNATURE`].
const CACHE_TAG: &str = "CACHEDIR.TAG";
const CACHE_SIGNATURE: &[u8; 43] = b"Signature: 8a477f597d28d172789f06886806bc55";

/// Whether restic's `--exclude-caches` leaves out the entries of `directory`, except for the tag.
pub(super) fn is_cache(directory: &Path) -> bool {
    let tag = directory.join(CACHE_TAG);
    let mut start = [0; CACHE_SIGNATURE.len()];
    tag.is_file()
        && File::open(tag).and_then(|mut file| file.read_exact(&mut start)).is_ok()
        && start == *CACHE_SIGNATURE
}

/// The names in `directory` that a backup leaves out if it is a cache.
pub(super) fn cached_entries(directory: &Path) -> Vec<PathBuf> {
    let names = directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.filter(|name| name != CACHE_TAG).map(PathBuf::from).collect()
}

type Visitor<'a> = &'a mut dyn FnMut(&Path, &Metadata);

/// A hash that any change of the entry changes.
pub(super) fn digest(entry: &Metadata) -> u64 {
    let mut hasher = DefaultHasher::new();
    (entry.ino(), entry.ctime(), entry.ctime_nsec(), entry.size()).hash(&mut hasher);
    hasher.finish()
}

/// What a walk has found.
#[derive(Default)]
pub(super) struct Tree {
    pub contents: Contents,
    /// The space that it takes.
    pub disk_bytes: u64,
    /// The directories in it that belong to other file systems, such as mounts and subvolumes.
    pub borders: Vec<PathBuf>,
    /// The directories in it that are saved without their files, because of their [`CACHE_TAG`].
    pub caches: Vec<PathBuf>,
    /// Whether a part could not be walked.
    pub has_gaps: bool,
    /// The inodes with several hard links that were counted already.
    linked: HashSet<u64>,
}

/// What a walk leaves out, and what it calls for the rest.
struct Rules<'a> {
    excluded: &'a [PathBuf],
    /// Whether caches and all [`COPIES`] are left out.
    is_for_backup: bool,
    visit: Visitor<'a>,
}

impl Tree {
    /// Walks `top`, except for the directories of restores in it.
    pub(super) fn of(top: &Path) -> Tree {
        Tree::walk(top, &mut Rules { excluded: &[], is_for_backup: false, visit: &mut |_, _| {} })
    }

    /// Walks what a backup of `top` has. `excluded` is relative to `top`.
    pub(super) fn saved(top: &Path, excluded: &[PathBuf]) -> Tree {
        Tree::visiting(top, excluded, &mut |_, _| {})
    }

    /// Like [`Tree::saved`], and calls `visit` for `top`, each entry and each border, with the path relative to `top`. A
    /// directory precedes its entries.
    pub(super) fn visiting(top: &Path, excluded: &[PathBuf], visit: Visitor) -> Tree {
        Tree::walk(top, &mut Rules { excluded, is_for_backup: true, visit })
    }

    fn walk(top: &Path, rules: &mut Rules) -> Tree {
        let mut tree = Tree::default();
        let Ok(found) = top.symlink_metadata() else { return tree };
        let device = found.dev();
        (rules.visit)(Path::new(""), &found);

        let mut pending = vec![(top.to_owned(), found)];
        while let Some((directory, found)) = pending.pop() {
            // The times of a cache change with its entries, so only its tag counts.
            if rules.is_for_backup && is_cache(&directory) {
                let path = directory.join(CACHE_TAG);
                if let Ok(tag) = path.symlink_metadata() {
                    (rules.visit)(path.trim_prefix(top), &tag);
                    tree.add(&tag);
                }
                tree.caches.push(directory);
                continue;
            }

            tree.add(&found);
            // A part that cannot be walked counts as a file that has changed.
            if tree.read(&directory, top, device, rules, &mut pending).is_err() {
                tree.has_gaps = true;
                tree.contents.files += 1;
                // The uptime differs at each walk, and so the digest does too.
                tree.contents.digest ^= clock::clocks().boot().millis();
            }
        }
        tree
    }

    /// Adds the files of `directory`, and appends its directories to `pending`.
    fn read(
        &mut self,
        directory: &Path,
        top: &Path,
        device: u64,
        rules: &mut Rules,
        pending: &mut Vec<(PathBuf, Metadata)>,
    ) -> io::Result<()> {
        let inner = directory.trim_prefix(top);
        let excluded_here = rules.excluded.iter().filter(|path| path.parent() == Some(inner));
        let mut skipped = Vec::from_iter(excluded_here.filter_map(|path| path.file_name()));
        // The copies of a source that lies within this one may be at any depth.
        skipped.extend(rules.is_for_backup.then_some(OsStr::new(COPIES)));
        if directory == top {
            skipped.extend(OF_RESTORES.map(OsStr::new));
        }

        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if skipped.contains(&entry.file_name().as_os_str()) {
                continue;
            }

            let found = entry.metadata()?;
            (rules.visit)(&inner.join(entry.file_name()), &found);
            match (found.dev() == device, found.is_dir()) {
                (true, true) => pending.push((entry.path(), found)),
                (true, false) => self.add(&found),
                (false, true) => self.borders.push(entry.path()),
                (false, false) => {}
            }
        }
        Ok(())
    }

    fn add(&mut self, entry: &Metadata) {
        let contents = &mut self.contents;
        contents.digest = contents.digest.wrapping_add(digest(entry));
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
