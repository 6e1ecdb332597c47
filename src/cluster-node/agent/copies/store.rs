//! The copies on a holder's disk. Each has a record, a restic repository in the layout of a local one, and the files
//! that its source has deleted.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use nix::errno::Errno;
use nix::fcntl::posix_fallocate;
use sha2::{Digest, Sha256};

use base::text::to_hex;
use mesh::NodeId;
use node::state::copies::{self, Record, STORE};
use node::{Paths, files};
use upkeep::copies::held::{Fate, GRACE, Held, Part};
use upkeep::copies::messages::Access;
use upkeep::copies::room::Disk;

/// The directories of a repository.
const TYPES: [&str; 5] = ["data", "index", "keys", "locks", "snapshots"];
const CONFIG: &str = "config";
/// Where a copy goes to be deleted, so that no half of one is ever served.
const DROPPED: &str = ".dropped";
const BUFFER_BYTES: usize = 128 << 10;

/// Orders the changes of records, and makes the check for room and the allocation one step.
static CHANGES: Mutex<()> = Mutex::new(());

fn exclusively() -> MutexGuard<'static, ()> {
    CHANGES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The file system that has `directory`, or will have it.
pub(super) fn disk(paths: &Paths, directory: &str) -> Option<Disk> {
    let mut above = Path::new(directory).ancestors().filter_map(Path::to_str);
    let found =
        above.find_map(|point| health::disks::file_system(paths, point, false)).filter(|it| !it.is_read_only)?;
    Some(Disk {
        used_bytes: found.used_bytes,
        total_bytes: found.total_bytes,
        used_inodes: found.used_inodes,
        total_inodes: found.total_inodes,
    })
}

/// Ends a deletion that was interrupted.
pub(super) fn clear_dropped(paths: &Paths) -> io::Result<()> {
    files::ignore_missing(fs::remove_dir_all(paths.resolve(Path::new(STORE)).join(DROPPED)))
}

/// A file of a repository.
#[derive(Clone, Copy)]
pub(super) enum Name<'a> {
    Config,
    /// One of [`TYPES`], and the SHA-256 of the content.
    Hashed(&'a str, &'a str),
}

impl<'a> Name<'a> {
    pub(super) fn parse(text: &'a str) -> Option<Name<'a>> {
        let is_hash = |it: &str| it.len() == 64 && it.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        match text.split_once('/') {
            None if text == CONFIG => Some(Name::Config),
            Some((kind, hash)) if TYPES.contains(&kind) && is_hash(hash) => Some(Name::Hashed(kind, hash)),
            _ => None,
        }
    }

    fn below(self, top: &Path) -> PathBuf {
        match self {
            Name::Config => top.join(CONFIG),
            Name::Hashed("data", hash) => top.join("data").join(hash.get(..2).unwrap_or_default()).join(hash),
            Name::Hashed(kind, hash) => top.join(kind).join(hash),
        }
    }

    /// Whether no repository opens without it.
    fn is_essential(self) -> bool {
        matches!(self, Name::Config | Name::Hashed("keys", _))
    }
}

/// The copy of one source.
pub(super) struct Shelf<'a> {
    paths: &'a Paths,
    source: &'a NodeId,
    directory: PathBuf,
}

impl<'a> Shelf<'a> {
    pub(super) fn new(paths: &'a Paths, source: &'a NodeId) -> Shelf<'a> {
        Shelf { paths, source, directory: copies::directory(paths, source) }
    }

    fn repository(&self) -> PathBuf {
        self.directory.join("repository")
    }

    fn deleted(&self) -> PathBuf {
        self.directory.join("deleted")
    }

    fn incoming(&self) -> PathBuf {
        self.directory.join("incoming")
    }

    /// Prepares a run of the source, which has `name`. A source runs one restic at a time, so all locks are stale.
    pub(super) fn open(&self, name: &str) -> io::Result<Access> {
        let record = self.revive(name)?;

        files::ignore_missing(fs::remove_dir_all(self.incoming()))?;
        files::ignore_missing(fs::remove_dir_all(self.repository().join("locks")))?;
        // restic refuses to create a repository if a killed attempt has left its key.
        if !self.repository().join(CONFIG).try_exists()? {
            files::ignore_missing(fs::remove_dir_all(self.repository().join("keys")))?;
        }
        fs::create_dir(self.incoming())?;
        for top in [self.repository(), self.deleted()] {
            TYPES.iter().try_for_each(|kind| fs::create_dir_all(top.join(kind)))?;
            sync_directory(&top)?;
        }
        self.directory.ancestors().take(3).try_for_each(sync_directory)?;

        let now = SystemTime::now();
        for (path, found) in files_below(&self.deleted())? {
            if now.duration_since(found.modified()?).is_ok_and(|age| age > GRACE) {
                fs::remove_file(path)?;
            }
        }

        let recorded = fs::metadata(copies::record_path(self.paths, self.source))?.modified()?;
        let packs = files_below(&self.repository().join("data"))?.into_iter().map(|(_, found)| found);
        let unrecorded_bytes =
            packs.filter(|it| it.modified().is_ok_and(|time| time > recorded)).map(|it| it.len()).sum();
        Ok(Access { password: record.password, unrecorded_bytes })
    }

    /// The record of a current copy, which is created if there is none.
    fn revive(&self, name: &str) -> io::Result<Record> {
        let _guard = exclusively();
        let mut record = match Record::read(self.paths, self.source)? {
            Some(record) if record.held.name == name && record.held.fate == Fate::Current => return Ok(record),
            Some(record) => record,
            None => {
                // Without its password, nothing that is here can be read.
                files::ignore_missing(fs::remove_dir_all(&self.directory))?;
                let mut password = [0; 32];
                getrandom::fill(&mut password)?;
                let held = Held { id: self.source.clone(), name: String::new(), contents: None, fate: Fate::Current };
                Record { password: to_hex(&password), held }
            }
        };
        name.clone_into(&mut record.held.name);
        record.held.fate = Fate::Current;
        record.write(self.paths)?;
        Ok(record)
    }

    /// Changes the record, if there is one.
    pub(super) fn update(&self, change: impl FnOnce(&mut Held)) -> io::Result<()> {
        let _guard = exclusively();
        let Some(mut record) = Record::read(self.paths, self.source)? else { return Ok(()) };
        let before = record.held.clone();
        change(&mut record.held);
        if record.held == before { Ok(()) } else { record.write(self.paths) }
    }

    /// Deletes a part of the copy, unless its record has changed since it was `held`.
    pub(super) fn discard(&self, held: &Held, part: Part) -> io::Result<()> {
        if part == Part::Deleted {
            return files_below(&self.deleted())?.into_iter().try_for_each(|(path, _)| fs::remove_file(path));
        }

        clear_dropped(self.paths)?;
        let guard = exclusively();
        if Record::read(self.paths, self.source)?.is_some_and(|record| record.held == *held) {
            fs::rename(&self.directory, self.directory.with_file_name(DROPPED))?;
        }
        drop(guard);
        clear_dropped(self.paths)
    }

    pub(super) fn read(&self, name: Name, with_deleted: bool) -> io::Result<File> {
        match File::open(name.below(&self.repository())) {
            Err(error) if with_deleted && error.kind() == io::ErrorKind::NotFound => {
                File::open(name.below(&self.deleted()))
            }
            result => result,
        }
    }

    /// The name and the size of each file of one type.
    pub(super) fn list(&self, kind: &str, with_deleted: bool) -> io::Result<Vec<(String, u64)>> {
        if !TYPES.contains(&kind) {
            return Err(io::ErrorKind::NotFound.into());
        }

        let mut all = files_below(&self.repository().join(kind))?;
        if with_deleted {
            all.extend(files_below(&self.deleted().join(kind))?);
        }
        let mut listed = Vec::from_iter(
            all.iter().filter_map(|(path, it)| Some((path.file_name()?.to_str()?.to_owned(), it.len()))),
        );
        listed.sort();
        listed.dedup_by(|one, other| one.0 == other.0);
        Ok(listed)
    }

    /// Stores a file durably. Its name is the hash of its content, so the source cannot overwrite what it has stored.
    pub(super) fn write(&self, name: Name, bytes: u64, content: &mut dyn Read) -> io::Result<()> {
        if name.is_essential() && self.repository().join(CONFIG).try_exists()? {
            return Err(io::ErrorKind::PermissionDenied.into());
        }

        let mut suffix = [0; 16];
        getrandom::fill(&mut suffix)?;
        let temporary = self.incoming().join(to_hex(&suffix));
        let result = self.receive(&temporary, name, bytes, content);
        if result.is_err() {
            // If it stays, the next run removes it.
            drop(fs::remove_file(&temporary));
        }
        result
    }

    fn receive(&self, temporary: &Path, name: Name, bytes: u64, content: &mut dyn Read) -> io::Result<()> {
        let mut file = self.allocate(temporary, bytes)?;

        let mut hash = Sha256::new();
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut left = bytes;
        while left > 0 {
            let chunk = &mut buffer[..left.min(BUFFER_BYTES as u64) as usize];
            content.read_exact(chunk)?;
            hash.update(&*chunk);
            file.write_all(chunk)?;
            left -= chunk.len() as u64;
        }
        if matches!(name, Name::Hashed(_, expected) if expected != to_hex(&hash.finalize())) {
            return Err(io::ErrorKind::InvalidData.into());
        }

        file.sync_all()?;
        move_durably(temporary, &name.below(&self.repository()))
    }

    /// Creates a file that already takes its space, so that concurrent uploads cannot pass the limit together.
    fn allocate(&self, path: &Path, bytes: u64) -> io::Result<File> {
        let _guard = exclusively();
        if !disk(self.paths, STORE).is_some_and(|disk| disk.admits(bytes)) {
            return Err(io::ErrorKind::StorageFull.into());
        }

        let file = File::create_new(path)?;
        match posix_fallocate(&file, 0, bytes.try_into().unwrap_or(i64::MAX)) {
            // An empty file needs no space, and some file systems cannot reserve any.
            Ok(()) | Err(Errno::EINVAL | Errno::EOPNOTSUPP) => Ok(file),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Takes a file out of the repository. It stays among the deleted ones, with the time of this call.
    pub(super) fn delete(&self, name: Name) -> io::Result<()> {
        let path = name.below(&self.repository());
        match name {
            _ if name.is_essential() => Err(io::ErrorKind::PermissionDenied.into()),
            Name::Hashed("locks", _) => fs::remove_file(path),
            _ => {
                File::open(&path)?.set_modified(SystemTime::now())?;
                move_durably(&path, &name.below(&self.deleted()))
            }
        }
    }
}

/// Renames a file. Of the directories above `to`, only the last is created: a copy that was dropped must stay away.
fn move_durably(from: &Path, to: &Path) -> io::Result<()> {
    let directory = to.parent().unwrap_or(to);
    match fs::create_dir(directory) {
        Ok(()) => sync_directory(directory.parent().unwrap_or(directory))?,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(error),
    }
    fs::rename(from, to)?;
    sync_directory(directory)
}

fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// The files at any depth. An unreadable directory is an error: restic would take a short list for lost data.
fn files_below(top: &Path) -> io::Result<Vec<(PathBuf, fs::Metadata)>> {
    let is_gone = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
    let mut all = Vec::new();
    let mut pending = vec![top.to_owned()];
    while let Some(directory) = pending.pop() {
        let entries = match fs::read_dir(directory) {
            Err(error) if is_gone(&error) => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            match entry.metadata() {
                Ok(found) if found.is_dir() => pending.push(entry.path()),
                Ok(found) => all.push((entry.path(), found)),
                Err(error) if is_gone(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use upkeep::backup::date::DAY;

    const CONTENT: &[u8] = b"a pack";

    fn hash(content: &[u8]) -> String {
        to_hex(&Sha256::digest(content))
    }

    fn write(shelf: &Shelf, name: Name, content: &[u8]) -> Result<(), io::ErrorKind> {
        shelf.write(name, content.len() as u64, &mut &*content).map_err(|error| error.kind())
    }

    /// The store admits nothing on a disk that is nearly full, so the tests use memory.
    fn with_shelf(test: impl FnOnce(&Shelf)) {
        let root = tempfile::tempdir_in("/dev/shm").unwrap();
        let paths = Paths::new(root.path().to_owned());
        let source = NodeId::of(&[1; 32]);
        let shelf = Shelf::new(&paths, &source);
        shelf.open("pc2").unwrap();
        test(&shelf);
    }

    #[test]
    fn only_the_names_of_a_repository_are_files() {
        let hash = hash(CONTENT);
        assert!(Name::parse(&format!("data/{hash}")).is_some());
        for text in ["copy.json", "../copy.json", "data/../../copy.json", "data/", &format!("deleted/{hash}")] {
            assert!(Name::parse(text).is_none(), "{text}");
        }
    }

    #[test]
    fn a_source_cannot_overwrite_a_file_or_replace_the_keys() {
        with_shelf(|shelf| {
            let hash = hash(CONTENT);
            write(shelf, Name::Hashed("keys", &hash), CONTENT).unwrap();
            write(shelf, Name::Config, b"first").unwrap();
            write(shelf, Name::Hashed("data", &hash), CONTENT).unwrap();

            assert_eq!(write(shelf, Name::Hashed("data", &hash), b"other"), Err(io::ErrorKind::InvalidData));
            assert_eq!(write(shelf, Name::Config, b"second"), Err(io::ErrorKind::PermissionDenied));
            assert!(shelf.delete(Name::Config).is_err());
            assert!(shelf.delete(Name::Hashed("keys", &hash)).is_err());
            assert_eq!(io::read_to_string(shelf.read(Name::Hashed("data", &hash), false).unwrap()).unwrap(), "a pack");
        });
    }

    #[test]
    fn a_deleted_file_stays_for_a_week() {
        with_shelf(|shelf| {
            let hash = hash(CONTENT);
            let name = Name::Hashed("data", &hash);
            let age = |path: PathBuf, days: u32| File::open(path).unwrap().set_modified(SystemTime::now() - days * DAY);
            write(shelf, name, CONTENT).unwrap();
            age(name.below(&shelf.repository()), 30).unwrap();

            shelf.delete(name).unwrap();
            shelf.open("pc2").unwrap();
            assert_eq!(shelf.list("data", false).unwrap(), []);
            assert_eq!(shelf.list("data", true).unwrap(), [(hash.clone(), 6)]);

            age(name.below(&shelf.deleted()), 8).unwrap();
            shelf.open("pc2").unwrap();
            assert!(shelf.read(name, true).is_err());
        });
    }

    #[test]
    fn a_short_upload_leaves_nothing_and_the_password_stays() {
        with_shelf(|shelf| {
            let password = shelf.open("pc2").unwrap().password;
            assert!(shelf.write(Name::Hashed("data", &hash(CONTENT)), 100, &mut &*CONTENT).is_err());
            assert_eq!(files_below(&shelf.directory).unwrap().len(), 1);
            assert_eq!(shelf.open("renamed").unwrap().password, password);
        });
    }
}
