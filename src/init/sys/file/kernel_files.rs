//! Reads files that the kernel generates for each read, such as those of `/proc` and of cgroups.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use crate::Errno;
use crate::errno::retry;

/// The text of the file `path`; `None` if it does not exist, for example because its process has exited.
///
/// A failed read is tried again, because callers conclude from `None` that, for example, a process has exited.
pub fn read_text(path: impl AsRef<Path>) -> Option<String> {
    String::from_utf8(open_and_read(path)?.1).ok()
}

/// The content of `/proc/PID/stat`, for [`units::boot::proc_stat`]; empty if there is no such process.
pub fn process_stat(pid: i32) -> Vec<u8> {
    open_and_read(format!("/proc/{pid}/stat")).map(|(_, bytes)| bytes).unwrap_or_default()
}

/// Like [`read_text`], but returns the bytes, and also the file, which is still open.
pub fn open_and_read(path: impl AsRef<Path>) -> Option<(File, Vec<u8>)> {
    read_with_retry(|| {
        // These files have no length. A large buffer needs fewer reads, and `take` avoids a call that asks for
        // the length.
        let mut bytes = Vec::with_capacity(16 << 10);
        let file = File::open(path.as_ref())?;
        (&file).take(u64::MAX).read_to_end(&mut bytes)?;
        Ok((file, bytes))
    })
}

/// The names of the directories in `path`; empty if `path` does not exist.
pub fn subdirectories(path: impl AsRef<Path>) -> Vec<String> {
    read_with_retry(|| list_subdirectories(path.as_ref())).unwrap_or_default()
}

fn list_subdirectories(path: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir()
            && let Ok(name) = entry.file_name().into_string()
        {
            names.push(name);
        }
    }
    Ok(names)
}

/// The result of `read`; `None` if the file does not exist, or if `read` has failed twice.
fn read_with_retry<T>(mut read: impl FnMut() -> io::Result<T>) -> Option<T> {
    retry(|| match read() {
        Ok(read) => Ok(Some(read)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)),
    })
    .ok()
    .flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_read_is_tried_again_and_a_missing_file_is_not() {
        for (first, tries, expected) in
            [(libc::EIO, 2, Some(7)), (libc::EMFILE, 2, Some(7)), (libc::ENOENT, 1, None), (libc::ESRCH, 1, None)]
        {
            let mut count = 0;
            let read = || {
                count += 1;
                if count == 1 { Err(io::Error::from_raw_os_error(first)) } else { Ok(7) }
            };
            assert_eq!((read_with_retry(read), count), (expected, tries), "{first}");
        }
    }

    #[test]
    fn a_process_has_files_and_tasks() {
        let own_stat = read_text("/proc/self/stat");
        assert!(own_stat.as_ref().is_some_and(|stat| stat.contains(") ")), "{own_stat:?}");
        assert!(!subdirectories("/proc/self/task").is_empty());
        assert_eq!((read_text("/proc/0/stat"), subdirectories("/proc/0/task")), (None, Vec::new()));
    }
}
