//! The copies of one source. They are on its own file system, because restic does not cross into another.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::{self, File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{io, thread};

use nix::fcntl::AT_FDCWD;
use nix::mount::{MsFlags, mount};
use nix::sys::statvfs::statvfs;

use super::entry;
use crate::backup::pause;
use crate::backup::placement::{self, COPIES};
use crate::backup::sources::Source;
use crate::backup::tree::{self, BLOCK_BYTES, Tree};
use base::UnixTime;
use node::{clock, files};

/// The copies leave this part of their disk free. kubelet evicts pods when a twentieth is left.
const RESERVED_PARTS: u64 = 16;
/// The kernel takes timestamps from a clock that ticks at least this often. A write that follows another within one tick
/// may leave them as they are.
const CLOCK_TICK: Duration = Duration::from_millis(11);
/// A write sets the timestamps before it changes the data, and may take this long.
const WRITE_TIME: Duration = Duration::from_secs(2);

pub(super) struct Stage {
    pub source: PathBuf,
    excluded: Vec<PathBuf>,
    /// It has `inodes`, with the copies by the inodes of their originals, and later `tree` and `original`.
    directory: PathBuf,
    listing: Listing,
    copies: HashMap<u64, Copied>,
}

/// What the last walk has found. The paths are relative to the source.
#[derive(Default)]
struct Listing {
    /// The entries that are copied. A directory precedes its entries.
    changing: BTreeMap<PathBuf, Metadata>,
    /// The inodes among them that may change without a new timestamp.
    unsettled: HashSet<u64>,
    /// The quiet entries of the changing directories, each with whether it is a directory.
    quiet: Vec<(PathBuf, bool)>,
    /// The sum of the digests of all quiet entries.
    quiet_digest: u64,
    has_gaps: bool,
}

struct Copied {
    /// The digest of the original; `None` if that does not prove that the original is unchanged.
    digest: Option<u64>,
    took: Duration,
}

/// Removes the copies of `source`, which a killed run may have left.
pub(in crate::backup) fn clear(source: &Path) {
    for parent in [source.with_file_name(COPIES), source.join(COPIES)] {
        if parent.symlink_metadata().is_ok_and(|found| found.is_dir()) {
            placement::remove_or_warn(&parent);
        }
    }
}

impl Stage {
    pub(super) fn create(Source { path, excluded, .. }: &Source) -> io::Result<Stage> {
        let source = fs::canonicalize(path)?;
        let top = source.metadata()?;
        let has_room_beside = source.parent().is_some_and(|it| it.metadata().is_ok_and(|it| it.dev() == top.dev()));
        let parent = if has_room_beside { source.with_file_name(COPIES) } else { source.join(COPIES) };

        // Within the source, an app may have put a link or a directory of its own in this place.
        placement::create_private(&parent)?;
        let found = parent.symlink_metadata()?;
        if !found.is_dir() || found.uid() != nix::unistd::geteuid().as_raw() {
            return Err(io::Error::other(format!("{} is in the way", parent.display())));
        }

        let directory = parent.join(top.ino().to_string());
        placement::create_private(&directory.join("inodes"))?;
        Ok(Stage { source, excluded: excluded.clone(), directory, listing: Listing::default(), copies: HashMap::new() })
    }

    /// The bytes that further copies may take.
    pub(super) fn room(&self) -> u64 {
        let Ok(disk) = statvfs(&self.directory) else { return 0 };
        disk.blocks_available().saturating_sub(disk.blocks() / RESERVED_PARTS) * disk.fragment_size()
    }

    fn copy_of(&self, inode: u64) -> PathBuf {
        self.directory.join("inodes").join(inode.to_string())
    }

    /// Lists the source. An entry counts as changing if it has changed `since` that time, or is among the `mapped`.
    pub(super) fn list(&mut self, since: UnixTime, mapped: &HashSet<u64>) {
        let settled = clock::unix_time() - WRITE_TIME;
        let mut listing = Listing::default();
        let mut device = None;

        let tree = Tree::visiting(&self.source, &self.excluded, &mut |path, found| {
            let is_border = *device.get_or_insert(found.dev()) != found.dev();
            let is_mapped = found.is_file() && mapped.contains(&found.ino());
            if !is_border && (is_mapped || entry::changed_at(found) >= since) {
                listing.changing.insert(path.to_owned(), found.clone());
                if is_mapped || entry::changed_at(found) >= settled {
                    listing.unsettled.insert(found.ino());
                }
                return;
            }

            if !is_border {
                listing.quiet_digest = listing.quiet_digest.wrapping_add(tree::digest(found));
            }
            if listing.is_in_changing_directory(path) {
                listing.quiet.push((path.to_owned(), found.is_dir()));
            }
        });
        self.listing = Listing { has_gaps: tree.has_gaps, ..listing };
    }

    fn is_up_to_date(&self, listed: &Metadata) -> bool {
        let digest = self.copies.get(&listed.ino()).and_then(|copy| copy.digest);
        digest == Some(tree::digest(listed)) && !self.listing.unsettled.contains(&listed.ino())
    }

    /// How long the outdated copies have taken the last time.
    pub(super) fn expected_time(&self) -> Duration {
        let outdated = self.listing.changing.values().filter(|listed| !self.is_up_to_date(listed));
        outdated.filter_map(|listed| self.copies.get(&listed.ino())).map(|copy| copy.took).sum()
    }

    /// Brings the copies up to date with the listing. An entry that has moved since gets none.
    pub(super) fn copy(&mut self, deadline: Instant) -> io::Result<()> {
        thread::sleep(CLOCK_TICK);

        let valid = self.listing.changing.values().filter(|listed| self.is_up_to_date(listed));
        let valid = HashSet::<u64>::from_iter(valid.map(Metadata::ino));
        let outdated = Vec::from_iter(self.copies.keys().copied().filter(|inode| !valid.contains(inode)));
        for inode in outdated {
            self.copies.remove(&inode);
            remove(&self.copy_of(inode))?;
        }

        for (path, listed) in &self.listing.changing {
            let began = Instant::now();
            if self.copies.contains_key(&listed.ino()) {
                continue;
            }
            if began >= deadline {
                return Err(pause::too_long());
            }
            if listed.blocks() * BLOCK_BYTES > self.room() {
                return Err(io::Error::other("its disk has no room for a copy of the files that change"));
            }

            let to = self.copy_of(listed.ino());
            let handle = entry::locate(AT_FDCWD, &self.source.join(path));
            if let Err(error) = handle.and_then(|handle| entry::copy(&handle, listed, &to, deadline)) {
                remove(&to)?;
                if entry::has_moved(&error) {
                    continue;
                }
                return Err(error);
            }

            let digest = (!self.listing.unsettled.contains(&listed.ino())).then(|| tree::digest(listed));
            self.copies.insert(listed.ino(), Copied { digest, took: began.elapsed() });
        }
        Ok(())
    }

    /// Whether each changing entry has a copy, and is still as it was listed.
    pub(super) fn is_current(&self) -> bool {
        let is_current = |(path, listed): (&PathBuf, &Metadata)| {
            let present = self.source.join(path).symlink_metadata();
            self.copies.contains_key(&listed.ino()) && present.is_ok_and(|it| tree::digest(&it) == tree::digest(listed))
        };
        !self.listing.has_gaps && self.listing.changing.iter().all(is_current)
    }

    /// Gives the copies their names in `tree`, and creates the mount points of the quiet entries there.
    pub(super) fn assemble(&self) -> io::Result<()> {
        let tree = self.directory.join("tree");
        fs::create_dir(&tree)?;
        fs::create_dir(self.directory.join("original"))?;

        for (path, listed) in &self.listing.changing {
            fs::create_dir_all(tree.join(path.parent().unwrap_or(path)))?;
            if listed.is_dir() {
                fs::rename(self.copy_of(listed.ino()), tree.join(path))?;
            } else {
                fs::hard_link(self.copy_of(listed.ino()), tree.join(path))?;
            }
        }
        fs::remove_dir_all(self.directory.join("inodes"))?;

        for (path, is_directory) in &self.listing.quiet {
            if *is_directory {
                fs::create_dir_all(tree.join(path))?;
            } else {
                File::create_new(tree.join(path))?;
            }
        }

        let mut directories = self.listing.changing.iter().filter(|(_, listed)| listed.is_dir());
        directories.try_for_each(|(path, listed)| entry::set_times(&tree.join(path), listed))
    }

    /// Mounts each copy over its original, and each quiet entry into the copy of its directory. The caller has a private
    /// mount namespace.
    pub(super) fn mount(&self) -> io::Result<()> {
        let locate = |path: &Path| entry::locate(AT_FDCWD, path);
        let original = self.directory.join("original");
        bind(&locate(&self.source)?, &locate(&original)?)?;
        let original = locate(&original)?;
        let tree = locate(&self.directory.join("tree"))?;

        let copies = self.listing.changing.keys().filter(|path| !self.listing.is_in_changing_directory(path));
        let mut mounts = BTreeMap::from_iter(copies.map(|path| (path, &tree)));
        mounts.extend(self.listing.quiet.iter().map(|(path, _)| (path, &original)));

        for (path, from) in mounts {
            bind(&entry::locate(from, path)?, &locate(&self.source.join(path))?)?;
        }
        Ok(())
    }

    /// Whether the quiet entries are still as they were listed. The caller sees the mounts.
    pub(super) fn has_stayed_quiet(&self) -> bool {
        let mut digest = 0_u64;
        let mut device = None;
        let tree = Tree::visiting(&self.source, &self.excluded, &mut |path, found| {
            let is_border = *device.get_or_insert(found.dev()) != found.dev();
            if !is_border && !self.listing.changing.contains_key(path) {
                digest = digest.wrapping_add(tree::digest(found));
            }
        });
        !tree.has_gaps && digest == self.listing.quiet_digest
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        placement::remove_or_warn(&self.directory);
        // It stays while it has the stage of another source.
        drop(self.directory.parent().map(fs::remove_dir));
    }
}

impl Listing {
    fn is_in_changing_directory(&self, path: &Path) -> bool {
        path.parent().is_some_and(|parent| self.changing.contains_key(parent))
    }
}

fn remove(copy: &Path) -> io::Result<()> {
    files::ignore_missing(fs::remove_file(copy).or_else(|_| fs::remove_dir(copy)))
}

fn bind(from: &File, to: &File) -> io::Result<()> {
    let none = None::<&str>;
    Ok(mount(Some(&entry::path_of(from)), &entry::path_of(to), none, MsFlags::MS_BIND | MsFlags::MS_REC, none)?)
}
