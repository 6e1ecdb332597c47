//! Finds, reads, copies and overwrites whole disks.

use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use super::progress::{Display, Progress};
use crate::drivers::entries;
use appliance::action::{Blocks, Range};
use appliance::data::emptiness::{self, Bytes};
use appliance::facts::Disk;
use appliance::layout::SECTOR_BYTES;
use base::logging::reason;

/// Block devices with these prefixes are no disks, or none to boot from.
const NO_DISKS: [&str; 8] = ["loop", "ram", "zram", "sr", "fd", "dm-", "md", "mtd"];
/// A copy is flushed after each such part, so that its progress is that of the disk.
const COPY_BYTES: u64 = 4 << 20;
/// The unit in which [`overwrite`] reads, compares and writes.
const OVERWRITE_BYTES: u64 = 1 << 20;
/// [`overwrite`] flushes after this much, so that its progress is that of the disk.
const FLUSH_BYTES: u64 = 256 << 20;
/// How often, and how far apart, a busy partition table is read again.
const REREAD_ATTEMPTS: u32 = 20;
const REREAD_INTERVAL: Duration = Duration::from_millis(100);

/// The kernel's names of the disks that have a medium, sorted. The boot areas of an eMMC are left out, and so are the
/// hidden paths to an NVMe disk that may have several controllers.
pub fn names() -> Vec<String> {
    let names = entries(Path::new("/sys/block")).filter_map(|path| Some(path.file_name()?.to_str()?.to_owned()));
    let is_disk = |name: &String| !NO_DISKS.iter().any(|prefix| name.starts_with(prefix)) && !name.contains("boot");
    let is_usable = |name: &String| number(name, "size") > 0 && number(name, "hidden") == 0;
    let mut names: Vec<String> = names.filter(is_disk).filter(is_usable).collect();
    names.sort();
    names
}

/// An attribute of a disk in sysfs; `None` if it has none of this name.
pub fn attribute(name: &str, attribute: &str) -> Option<String> {
    Some(fs::read_to_string(format!("/sys/block/{name}/{attribute}")).ok()?.trim().to_owned())
}

/// A numeric attribute; 0 if it is missing.
pub fn number(name: &str, key: &str) -> u64 {
    attribute(name, key).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Examines the disk with this name; `None` if it cannot be opened.
pub fn probe(name: &str) -> Option<Disk> {
    let path = PathBuf::from(format!("/dev/{name}"));
    let read_device = reader(&path).ok()?;
    let is_supported = number(name, "queue/logical_block_size") == SECTOR_BYTES;
    // A disk with another sector size is listed, but as one without a partition table.
    let read = |offset, length| if is_supported { read_device(offset, length) } else { None };
    Some(Disk::probe(path, number(name, "size"), number(name, "ro") != 0, read))
}

/// Samples the bytes of the disk with this name.
pub fn sample(name: &str) -> Bytes {
    match reader(&Path::new("/dev").join(name)) {
        Ok(read) => emptiness::examine(number(name, "size").saturating_mul(SECTOR_BYTES), read),
        Err(_) => Bytes::Unreadable,
    }
}

/// The kernel refuses an exclusive open of a disk if it or one of its partitions is mounted, swap, or in a RAID.
pub fn is_in_use(disk: &Path) -> bool {
    let opened = File::options().read(true).custom_flags(libc::O_EXCL).open(disk);
    opened.is_err_and(|error| error.raw_os_error() == Some(libc::EBUSY))
}

/// A function that reads bytes of a device, given their offset and length.
pub fn reader(device: &Path) -> io::Result<impl Fn(u64, usize) -> Option<Vec<u8>> + use<>> {
    let file = open_uncached(device)?;
    Ok(move |offset, length| {
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, offset).ok().map(|()| bytes)
    })
}

/// Opens a device for reading, and drops its page cache. The cache does not show what was written through a partition,
/// and would hide a write that the disk has lost.
fn open_uncached(device: &Path) -> io::Result<File> {
    let file = File::open(device)?;
    for advice in [PosixFadviseAdvice::POSIX_FADV_DONTNEED, PosixFadviseAdvice::POSIX_FADV_RANDOM] {
        posix_fadvise(&file, 0, 0, advice)?;
    }
    Ok(file)
}

/// Has the kernel read the partition table again. Another program may have a partition open for a moment.
pub fn reread_partitions(disk: &Path) -> io::Result<()> {
    let disk = File::open(disk)?;
    for _ in 1..REREAD_ATTEMPTS {
        match sys::machine::device::reread_partitions(disk.as_fd()) {
            Err(Errno::EBUSY) => std::thread::sleep(REREAD_INTERVAL),
            result => return Ok(result?),
        }
    }
    Ok(sys::machine::device::reread_partitions(disk.as_fd())?)
}

/// Copies ranges of one disk to another.
pub fn copy(from: &Path, to: &Path, ranges: &[Range], display: Display) -> io::Result<()> {
    let unreadable =
        |error: io::Error| io::Error::other(format!("reading {} has failed: {}", from.display(), reason(&error)));
    let source = open_uncached(from).map_err(unreadable)?;
    let target = File::options().write(true).open(to)?;

    let mut progress = Progress::new(display, ranges.iter().map(|range| range.bytes).sum());
    let mut buffer = Vec::new();
    let mut copied = 0;

    for range in ranges {
        for start in (0..range.bytes).step_by(COPY_BYTES as usize) {
            buffer.resize(COPY_BYTES.min(range.bytes - start) as usize, 0);
            source.read_exact_at(&mut buffer, range.from + start).map_err(unreadable)?;
            target.write_all_at(&buffer, range.to + start)?;
            target.sync_data()?;
            copied += buffer.len() as u64;
            progress.show(copied);
        }
    }
    Ok(())
}

/// Makes `device` all zeros. A bad block does not end the work: the first error is returned at the end.
pub fn overwrite(device: &Path, blocks: Blocks, display: Display) -> io::Result<()> {
    let mut file = File::options().read(true).write(true).open(device)?;
    let total = file.seek(SeekFrom::End(0))?;
    let mut progress = Progress::new(display, total);
    let mut zeros = Vec::new();
    let mut buffer = Vec::new();
    let mut result = Ok(());

    for start in (0..total).step_by(OVERWRITE_BYTES as usize) {
        let end = total.min(start + OVERWRITE_BYTES);
        zeros.resize((end - start) as usize, 0);
        buffer.resize(zeros.len(), 0);

        let is_clean = blocks == Blocks::Used && file.read_exact_at(&mut buffer, start).is_ok() && buffer == zeros;
        if !is_clean {
            result = result.and(file.write_all_at(&zeros, start));
        }
        if end.is_multiple_of(FLUSH_BYTES) || end == total {
            result = result.and(file.sync_data());
            progress.show(end);
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn every_byte_becomes_zero_and_only_an_erase_fills_a_sparse_disk() {
        let total = 20 * OVERWRITE_BYTES + 512;
        for blocks in [Blocks::Used, Blocks::All] {
            let disk = tempfile::NamedTempFile::new().unwrap();
            for offset in [0, 3 * OVERWRITE_BYTES - 3, total - 6] {
                disk.as_file().write_all_at(b"secret", offset).unwrap();
            }

            overwrite(disk.path(), blocks, Display::Command).unwrap();

            assert!(fs::read(disk.path()).unwrap() == vec![0; total as usize], "{blocks:?}");
            let allocated = disk.as_file().metadata().unwrap().blocks() * 512;
            assert_eq!(allocated >= total, blocks == Blocks::All, "{blocks:?}: {allocated}");
        }
    }
}
