//! Files with holes. When restic corrects a file that exists already, it allocates all holes of it.

use std::fs::{self, File, FileTimes, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::unistd::{Whence, lseek};

use super::tree::BLOCK_BYTES;
use node::files;

/// A file counts as sparse if its holes add up to more than this.
const MAX_HOLE_BYTES: u64 = 16 << 20;
/// The unit in which [`copy`] works.
const PIECE_BYTES: u64 = 16 << 20;
/// The unit in which [`dig_holes`] looks for zeros.
const DIG_BYTES: usize = 64 << 10;

pub(super) fn is_sparse(file: &Metadata) -> bool {
    file.size().saturating_sub(file.blocks() * BLOCK_BYTES) > MAX_HOLE_BYTES
}

/// Removes the sparse files below `directory`, except for the `spared` ones.
pub(super) fn remove_below(directory: &Path, spared: &[PathBuf]) {
    for entry in files::entries(directory) {
        match entry.metadata() {
            Ok(found) if found.is_dir() => remove_below(&entry.path(), spared),
            // If the file stays and fills the disk, the download fails with that cause.
            Ok(found) if is_sparse(&found) && !spared.contains(&entry.path()) => drop(fs::remove_file(entry.path())),
            _ => {}
        }
    }
}

/// Copies the first `length` bytes of `from` to the empty file `to`, with their holes. A file system that has reflinks
/// shares the blocks. `may_go_on` is asked before each piece.
pub(super) fn copy(
    mut from: &File,
    mut to: &File,
    length: u64,
    may_go_on: &dyn Fn() -> io::Result<()>,
) -> io::Result<()> {
    let mut end = 0;
    while let Some(start) = next(from, end, Whence::SeekData)?.filter(|start| *start < length) {
        may_go_on()?;
        end = next(from, start, Whence::SeekHole)?.unwrap_or(length).clamp(start + 1, length.min(start + PIECE_BYTES));
        from.seek(SeekFrom::Start(start))?;
        to.seek(SeekFrom::Start(start))?;
        io::copy(&mut from.take(end - start), &mut to)?;
    }
    to.set_len(length)
}

/// The offset of the next data or hole; `None` at the end of the file.
fn next(file: &File, offset: u64, whence: Whence) -> io::Result<Option<u64>> {
    match lseek(file, offset.try_into().map_err(io::Error::other)?, whence) {
        Err(Errno::ENXIO) => Ok(None),
        found => Ok(found?.try_into().ok()),
    }
}

/// Turns the zeros of a file into holes, and keeps its times.
pub(super) fn dig_holes(path: &Path) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let before = file.metadata()?;
    let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;

    let zeros = vec![0; DIG_BYTES];
    let mut buffer = zeros.clone();
    let dig = |offset: u64| -> io::Result<()> {
        let length = file.read_at(&mut buffer, offset)?;
        if length > 0 && buffer[..length] == zeros[..length] {
            let offset = offset.try_into().map_err(io::Error::other)?;
            fallocate(&file, flags, offset, length.try_into().map_err(io::Error::other)?)?;
        }
        Ok(())
    };

    let result = (0..before.size()).step_by(DIG_BYTES).try_for_each(dig);
    file.set_times(FileTimes::new().set_accessed(before.accessed()?).set_modified(before.modified()?))?;
    result
}
