//! Reads the log that a crashed kernel has left in the firmware's persistent store.

use std::cmp::Reverse;
use std::fs::{self, DirEntry};
use std::path::Path;
use std::time::SystemTime;

use log::warn;

use crate::Paths;
use crate::files::{self, Location};
use base::logging::reason;

/// Where the kernel shows the records.
pub const MOUNT_POINT: &str = "/sys/fs/pstore";
/// Where the boot of a machine moves them.
const MOVED: &str = "/run/appliance/pstore";
/// Where systemd-pstore moves them, into at most two levels of directories.
const ARCHIVE: &str = "/var/lib/systemd/pstore";

/// Moves the records into memory. EFI's store is small, and some firmware does not boot with a full one.
pub fn empty(paths: &Paths) {
    for record in files::entries(paths.resolve(Path::new(MOUNT_POINT))) {
        let copy = paths.resolve(Path::new(MOVED)).join(record.file_name());
        let copied = fs::read(record.path()).and_then(|bytes| files::replace_bytes(&copy, &bytes, true, Location::Run));
        if let Err(error) = copied {
            warn!("unable to copy {}: {}; this log of a crash is lost", record.path().display(), reason(&error));
        }
        files::remove_or_warn(&record.path(), "the firmware's store may fill up");
    }
}

/// The log of the last crash. A host that does not run our image keeps old records, so the records in [`MOUNT_POINT`]
/// and [`ARCHIVE`] are used only if they are newer than `since`.
pub(crate) fn kernel_log(paths: &Paths, since: Option<SystemTime>) -> String {
    let records_in = |directory: &str| records(&paths.resolve(Path::new(directory)), 2);
    let mut all = records_in(MOUNT_POINT);
    all.extend(records_in(ARCHIVE));
    all.retain(|record| is_newer(record, since));
    all.extend(records_in(MOVED));

    let contents = all.iter().filter_map(|record| files::read_bytes(&record.path()).ok()?);
    let mut parts: Vec<String> = contents.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).collect();
    parts.retain(|part| position(part).is_some());
    parts.sort_by_key(|part| position(part));
    parts.join("\n")
}

fn is_newer(record: &DirEntry, since: Option<SystemTime>) -> bool {
    let Ok(modified) = record.metadata().and_then(|file| file.modified()) else { return false };
    since.is_none_or(|since| modified > since)
}

/// The `dmesg-*` files in `directory`, and in up to `depth` levels of subdirectories.
fn records(directory: &Path, depth: u8) -> Vec<DirEntry> {
    let mut found = Vec::new();
    for entry in files::entries(directory) {
        if entry.file_name().to_string_lossy().starts_with("dmesg-") {
            found.push(entry);
        } else if depth > 0 {
            found.extend(records(&entry.path(), depth - 1));
        }
    }
    found
}

/// The sort key of a record, from its first line, such as `Panic#2 Part1`. Part 1 has the last lines of the dump, so
/// the parts sort in reverse.
fn position(record: &str) -> Option<(u32, Reverse<u32>)> {
    let (_, numbers) = record.lines().next()?.split_once('#')?;
    let (dump, part) = numbers.split_once(" Part")?;
    Some((dump.parse().ok()?, Reverse(part.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{ARCHIVE, Location, MOUNT_POINT, Path, Paths, SystemTime, empty, files, kernel_log};

    #[test]
    fn records_are_read_in_order_and_old_ones_only_if_this_boot_has_moved_them() {
        let scratch = tempfile::tempdir().unwrap();
        let paths = Paths::new(scratch.path().to_owned());
        for (directory, name, text) in [
            (MOUNT_POINT, "dmesg-efi-1", "Panic#2 Part1\nc"),
            (MOUNT_POINT, "dmesg-efi-2", "Panic#2 Part2\nb"),
            (ARCHIVE, "17/001/dmesg-efi-3", "Oops#1 Part1\na"),
        ] {
            files::replace(&paths.resolve(Path::new(directory)).join(name), text, false, Location::Run).unwrap();
        }
        // Each record has a header and one line. This joins those lines, without the headers.
        let lines = |since| kernel_log(&paths, Some(since)).lines().skip(1).step_by(2).collect::<String>();
        let later = SystemTime::now() + Duration::from_secs(60);
        assert_eq!(lines(SystemTime::UNIX_EPOCH), "abc");
        assert_eq!(lines(later), "");

        empty(&paths);
        assert_eq!(lines(later), "bc");
        assert_eq!(files::entries(paths.resolve(Path::new(MOUNT_POINT))).count(), 0);
    }
}
