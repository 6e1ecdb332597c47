//! Fills a stage with what the node has already: the leftover of the last restore, and copies of the present files.
//!
//! restic compares each file of the stage with the snapshot, and downloads only the chunks that differ. It leaves other
//! files alone, so a stage must never have a name that its snapshot lacks.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::restic::{Error, Restic};
use super::{placement, sparse};
use node::files;
use upkeep::backup::copy::Snapshot;
use upkeep::backup::listing::{Entry, EntryKind};

/// The name under which a copy grows in the stage, so that an interruption leaves no short file.
const DRAFT: &str = ".copy";

/// The entries of a snapshot at and below a path.
pub(super) struct Listing {
    entries: BTreeMap<PathBuf, Entry>,
    /// The size of the files.
    pub bytes: u64,
    /// False if the listing has ended at a damaged directory.
    pub is_whole: bool,
}

/// The sparse files among the copies.
#[derive(Default)]
pub(super) struct SparseCopies {
    /// Those that restic will probably not touch.
    pub unchanged: Vec<PathBuf>,
    pub changed: Vec<PathBuf>,
}

impl Listing {
    pub(super) fn of(restic: &Restic, snapshot: &Snapshot, inner: &str) -> Result<Listing, Error> {
        let mut listing = Listing { entries: BTreeMap::new(), bytes: 0, is_whole: true };
        let result = restic.list(snapshot, inner, &mut |mut entry| {
            listing.bytes = listing.bytes.saturating_add(entry.bytes);
            if entry.has_exact_path() {
                listing.entries.insert(std::mem::take(&mut entry.path).into(), entry);
            }
        });

        match result {
            Ok(()) => {}
            Err(Error::Failed(_)) => {
                restic.probe()?;
                listing.is_whole = false;
            }
            Err(error) => return Err(error),
        }
        Ok(listing)
    }

    /// Whether the snapshot certainly lacks the path.
    pub(super) fn is_empty(&self) -> bool {
        self.is_whole && self.entries.is_empty()
    }

    /// Whether it has only directories.
    pub(super) fn lacks_files(&self) -> bool {
        self.is_whole && self.bytes == 0 && self.entries.values().all(|it| it.kind == EntryKind::Directory)
    }

    /// Makes the `leftover` of another restore the stage `fetched`, which does not exist yet. `inner` is the listed path.
    pub(super) fn take_over(&self, leftover: &Path, fetched: &Path, inner: &Path) -> io::Result<()> {
        self.prune(leftover, Path::new(""), inner)?;
        placement::create_stage(fetched.parent().unwrap_or(fetched))?;
        fs::rename(leftover, fetched)
    }

    /// Removes from the directory `relative` of `top` what the listing does not have.
    fn prune(&self, top: &Path, relative: &Path, inner: &Path) -> io::Result<()> {
        for entry in fs::read_dir(top.join(relative))?.collect::<io::Result<Vec<_>>>()? {
            let path = relative.join(entry.file_name());
            let found = entry.metadata()?;
            let leads_to_inner = inner.starts_with(&path) && inner != path;
            let kind = self.entries.get(&path).map(|it| it.kind);

            if found.is_dir() && (leads_to_inner || kind == Some(EntryKind::Directory)) {
                self.prune(top, &path, inner)?;
            } else if found.is_dir() {
                fs::remove_dir_all(entry.path())?;
            } else if !found.is_file() || kind != Some(EntryKind::File) || found.nlink() > 1 {
                // restic would leave two names linked that are separate files in this snapshot.
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    /// Copies the listed files that `present` has into the stage `fetched`. `present` stands for the listed path `inner`.
    /// Fails only on a full disk: any other file that cannot be copied is downloaded.
    pub(super) fn copy_present(&self, present: &Path, fetched: &Path, inner: &Path) -> io::Result<SparseCopies> {
        let draft = fetched.with_file_name(DRAFT);
        let mut sparse = SparseCopies::default();
        let Ok(device) = present.symlink_metadata().map(|it| it.dev()) else { return Ok(sparse) };

        // Of several names of one file, restic fills the first in this order, and links the others to it.
        let mut pending = BTreeSet::from([(present.to_owned(), inner.to_owned())]);
        let mut linked = HashSet::new();
        while let Some((from, relative)) = pending.pop_first() {
            let Ok(found) = from.symlink_metadata() else { continue };
            let entry = self.entries.get(&relative);
            let is_directory = relative == inner || entry.is_some_and(|it| it.kind == EntryKind::Directory);
            if found.is_dir() && is_directory && found.dev() == device {
                pending.extend(files::entries(&from).map(|it| (it.path(), relative.join(it.file_name()))));
            }

            let Some(entry) = entry.filter(|it| it.kind == EntryKind::File && found.is_file()) else { continue };
            if found.nlink() > 1 && !linked.insert(found.ino()) {
                continue;
            }
            let to = fetched.join(&relative);
            let is_unchanged = looks_like(&found, entry);

            // What an earlier attempt has fetched is closer to the snapshot than a file that has changed.
            let is_staged = to.symlink_metadata().is_ok_and(|staged| !is_unchanged || looks_like(&staged, entry));
            if !is_staged && let Err(error) = copy(&from, &draft, &to, entry) {
                files::ignore_missing(fs::remove_file(&draft))?;
                if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
                    return Err(error);
                }
            } else if sparse::is_sparse(&found) {
                if is_unchanged { &mut sparse.unchanged } else { &mut sparse.changed }.push(to);
            }
        }
        files::ignore_missing(fs::remove_file(&draft))?;
        Ok(sparse)
    }
}

/// Whether a file has the size and the modification time of `entry`.
pub(super) fn looks_like(file: &Metadata, entry: &Entry) -> bool {
    file.size() == entry.bytes && entry.modified.is_some_and(|time| time.is(file.mtime(), file.mtime_nsec()))
}

/// Opens a file of the owner, which a running pod may just have replaced with a link or a pipe.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let file = File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::ErrorKind::InvalidInput.into()) }
}

fn copy(from: &Path, draft: &Path, to: &Path, entry: &Entry) -> io::Result<()> {
    let from = open(from)?;
    let found = from.metadata()?;
    files::ignore_missing(fs::remove_file(to))?;

    let copy = File::create(draft)?;
    sparse::copy(&from, &copy, found.size().min(entry.bytes), &|| Ok(()))?;
    copy.set_modified(found.modified()?)?;

    placement::create_private(to.parent().unwrap_or(to))?;
    fs::rename(draft, to)
}
