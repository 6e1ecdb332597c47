//! Replaces the file of the status document, also on a full file system.
//!
//! Each document is a new file. If there is no space for a new file, the document is written alternately to two spare
//! files, whose space was reserved earlier.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::{FallocateFlags, fallocate};
use nix::libc;

use sys::file::safe_directory;
use sys::process;

/// The name of the status document.
pub const NAME: &str = "status.json";
/// The name of the next document, until it is complete.
pub const DRAFT: &str = "status.new";
/// The names of the spare files.
pub const SPARES: [&str; 2] = ["status.spare0", "status.spare1"];
/// A spare file has space for this many times the document, which grows with the history of the units.
const RESERVE_FACTOR: usize = 4;

pub struct StatusFile {
    path: PathBuf,
    /// The size of each spare file.
    reserved: usize,
}

impl StatusFile {
    pub fn new(directory: &Path) -> StatusFile {
        StatusFile { path: directory.join(NAME), reserved: 0 }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Makes the next write create the spare files again.
    pub fn forget_reserve(&mut self) {
        self.reserved = 0;
    }

    /// Replaces the document by `text`, by a rename.
    pub fn replace(&mut self, text: &str) -> io::Result<()> {
        let draft = self.path.with_file_name(DRAFT);
        match write_new(&draft, text) {
            Ok(()) => self.reserve(text.len()),
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                let spare = self.write_spare(text).ok_or(error)?;
                let _ = fs::remove_file(&draft);
                fs::hard_link(spare, &draft)?;
            }
            Err(error) => return Err(error),
        }
        fs::rename(&draft, &self.path)
    }

    /// Enlarges the spare files, once a document of `length` bytes needs half of one.
    fn reserve(&mut self, length: usize) {
        // Where other users may write, they could put a link to any file in the place of a spare one.
        if length <= self.reserved / 2 || self.path.parent().is_some_and(safe_directory::is_writable_by_others) {
            return;
        }
        // Not tried again after a failure: some file systems cannot reserve space.
        self.reserved = length.saturating_mul(RESERVE_FACTOR).next_multiple_of(8192);
        for name in SPARES {
            if let Ok(spare) = open(&self.path.with_file_name(name), File::options().create(true)) {
                let _ = fallocate(spare, FallocateFlags::empty(), 0, self.reserved.try_into().unwrap_or(0));
            }
        }
    }

    /// Writes `text` into the spare file that is not the present document, and returns its path.
    fn write_spare(&self, text: &str) -> Option<PathBuf> {
        for name in SPARES {
            let path = self.path.with_file_name(name);
            let Ok(spare) = open(&path, &mut File::options()) else { continue };
            let Ok(metadata) = spare.metadata() else { continue };
            // The spare file that is the present document has a second link.
            if metadata.nlink() != 1 {
                continue;
            }

            // Padded, since a shorter file would give up its space.
            let mut padded = text.as_bytes().to_vec();
            padded.resize(text.len().max(metadata.len().try_into().unwrap_or(0)), b' ');
            if spare.write_all_at(&padded, 0).is_ok() {
                return Some(path);
            }
        }
        None
    }
}

fn write_new(path: &Path, text: &str) -> io::Result<()> {
    let create = || open(path, File::options().create_new(true));
    let mut file = match create() {
        // The file is left from a write that failed for lack of space, or belongs to another process.
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            fs::remove_file(path)?;
            create()?
        }
        created => created?,
    };
    file.write_all(text.as_bytes())
}

/// Opens `path` for writing, as a file that every user may read.
fn open(path: &Path, options: &mut fs::OpenOptions) -> io::Result<File> {
    let file = options.write(true).mode(0o644).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)?;
    if process::umask() & 0o444 != 0 {
        // A file system without modes refuses this.
        let _ = file.set_permissions(Permissions::from_mode(0o644));
    }
    Ok(file)
}
