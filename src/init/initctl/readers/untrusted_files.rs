//! Reads files that a container may have replaced by devices or FIFOs.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The size limit for reading a file. The status document of the largest table has about 1 MB.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// Opens a regular file that a container may have put there, with additional `flags`. Returns `None` for any other
/// kind, without opening it: that could activate a device of this host, or block on a FIFO.
pub(crate) fn open_regular(path: &Path, flags: i32) -> io::Result<Option<File>> {
    let handle = sys::file::open_handle(path, flags)?;
    if !handle.metadata()?.is_file() {
        return Ok(None);
    }
    match File::open(format!("/proc/self/fd/{}", handle.as_raw_fd())) {
        // /proc is not mounted, so the file is opened by its path. That is safe enough: without /proc, no path leads to
        // the files of another container.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            File::options().read(true).custom_flags(flags | libc::O_NONBLOCK).open(path).map(Some)
        }
        opened => opened.map(Some),
    }
}

/// Reads a file as text. Fails if it is not a regular file; see [`open_regular`].
pub(crate) fn read_text(path: &Path, flags: i32) -> io::Result<String> {
    String::from_utf8(read_bytes(path, flags)?)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it is not UTF-8 text"))
}

/// Reads a file, up to [`MAX_FILE_BYTES`] bytes. Fails if it is not a regular file; see [`open_regular`].
pub(crate) fn read_bytes(path: &Path, flags: i32) -> io::Result<Vec<u8>> {
    let not_regular = || io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file");
    let file = open_regular(path, flags)?.ok_or_else(not_regular)?;
    let expected_length = usize::try_from(file.metadata()?.len().min(MAX_FILE_BYTES)).unwrap_or(0);
    let mut bytes = Vec::with_capacity(expected_length + 1);
    file.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::read_text;
    use base::logging::reason;

    #[test]
    fn only_regular_files_are_read() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path().to_owned();
        let [pipe, link, file] = ["pipe", "link", "file"].map(|name| directory.join(name));
        assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        std::os::unix::fs::symlink("/dev/zero", &link).unwrap();
        fs::write(&file, "{}").unwrap();

        let read = |path| read_text(path, libc::O_NOFOLLOW).map_err(|error| reason(&error));
        assert_eq!(read(&pipe), Err("it is not a regular file".to_owned()));
        assert_eq!(read(&link), Err("it is not a regular file".to_owned()));
        assert_eq!(read_text(&link, 0).map_err(|error| reason(&error)), Err("it is not a regular file".to_owned()));
        assert_eq!(read(&file), Ok("{}".to_owned()));
    }
}
