//! The files that outlive the program: the snapshot, the keyring and the tags.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

use base::text::{self, NotText};
use gossip::Name;
use gossip::serf::SnapshotWrite;
use gossip::wire::tags::Tags;

/// Size limit of a file. The state of 10,000 members takes 3 MB.
const MAX_FILE_BYTES: u64 = 64 << 20;

/// Reads a file; `None` if it does not exist.
pub fn read(path: &Path) -> io::Result<Option<Zeroizing<Vec<u8>>>> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut bytes = Zeroizing::new(Vec::new());
    file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_FILE_BYTES { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(Some(bytes)) }
}

/// Replaces a file atomically, and syncs it to the disk. The content first goes to a temporary file whose name ends in
/// `temp_suffix`.
pub fn replace(path: &Path, bytes: &[u8], mode: u32, temp_suffix: &str) -> io::Result<()> {
    let mut name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?.to_owned();
    name.push(temp_suffix);
    let new = path.with_file_name(name);
    // A temporary file from an earlier, failed call may have other permissions. If it stays, the open below fails.
    drop(fs::remove_file(&new));

    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&new)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&new, path)?;

    let directory = path.parent().filter(|directory| !directory.is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

/// Formats keys as a JSON array with one key a line, as in Serf's keyring files.
pub fn keyring(keys: &[Zeroizing<String>]) -> Zeroizing<String> {
    let mut text = Zeroizing::new("[".to_owned());
    for (at, key) in keys.iter().enumerate() {
        text.push_str(if at == 0 { "\n  \"" } else { ",\n  \"" });
        // Base64 needs no escaping.
        text.push_str(key);
        text.push('"');
    }
    text.push_str("\n]");
    text
}

/// Decodes UTF-16 after its byte order mark, and else UTF-8.
fn decode(bytes: &[u8]) -> base::Result<Zeroizing<String>> {
    let (text, _, is_lossy) = encoding_rs::UTF_8.decode(bytes);
    let text = Zeroizing::new(text.into_owned());
    if is_lossy { Err(base::Error::new(NotText::in_lossy(&text))) } else { Ok(text) }
}

/// Parses a keyring file. The primary key comes first. The error does not quote the text, which may be a key.
pub fn keys(text: &[u8]) -> base::Result<Vec<Zeroizing<String>>> {
    let text = decode(text)?;
    serde_json::from_str(&text).map_err(|error| {
        let advice = text::advice(&text, error.line());
        format!("line {}, column {}: not a list of keys in base64{advice}", error.line(), error.column()).into()
    })
}

pub fn tags(text: &[u8]) -> base::Result<BTreeMap<String, String>> {
    json(text)
}

pub fn json<T: DeserializeOwned>(bytes: &[u8]) -> base::Result<T> {
    let text = decode(bytes)?;
    serde_json::from_str(&text).map_err(|error| format!("{error}{}", text::advice(&text, error.line())).into())
}

/// Formats tags for a tags file.
pub fn tags_text(tags: &Tags) -> String {
    let text = |name: &Name| String::from_utf8_lossy(name.bytes()).into_owned();
    let tags: BTreeMap<String, String> = tags.iter().map(|(tag, value)| (text(tag), text(value))).collect();
    // A map from text to text is always valid JSON.
    serde_json::to_string_pretty(&tags).unwrap_or_default()
}

/// The open snapshot file, to which records are appended.
#[derive(Debug)]
pub struct Snapshot {
    path: PathBuf,
    file: Option<File>,
}

impl Snapshot {
    /// Opens the file, creating it if necessary, and returns its content.
    pub fn open(path: &Path) -> io::Result<(Snapshot, Vec<u8>)> {
        let mut text = read(path)?.map(|bytes| bytes.to_vec()).unwrap_or_default();
        let mut snapshot = Snapshot { path: path.to_owned(), file: None };
        let file = snapshot.file()?;
        // A crash may have truncated the last line. It is removed, since it could be read as a wrong address or clock.
        let complete_length = text.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        if complete_length < text.len() {
            text.truncate(complete_length);
            file.set_len(complete_length as u64)?;
        }
        Ok((snapshot, text))
    }

    /// Returns the file, which is opened first if necessary.
    fn file(&mut self) -> io::Result<&mut File> {
        let file = match self.file.take() {
            Some(file) => file,
            None => OpenOptions::new().append(true).create(true).mode(0o644).open(&self.path)?,
        };
        Ok(self.file.insert(file))
    }

    /// Applies a change to the file.
    pub fn apply(&mut self, record: &SnapshotWrite) -> io::Result<()> {
        match record {
            SnapshotWrite::Append(bytes) => self.file()?.write_all(bytes),
            SnapshotWrite::Sync(bytes) => {
                let file = self.file()?;
                file.write_all(bytes)?;
                file.sync_data()
            }
            SnapshotWrite::Rewrite(bytes) => {
                replace(&self.path, bytes, 0o644, ".compact")?;
                self.file = None;
                self.file().map(drop)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::{Snapshot, keyring, keys, read, replace};
    use gossip::serf::SnapshotWrite;
    use zeroize::Zeroizing;

    #[test]
    fn a_keyring_has_the_format_of_serf_and_is_private() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path();
        let path = directory.join("keyring");
        let ring = ["AAAA", "BBBB"].map(|key| Zeroizing::new(key.to_owned()));

        let text = keyring(&ring);
        assert_eq!(text.as_str(), "[\n  \"AAAA\",\n  \"BBBB\"\n]");

        replace(&path, text.as_bytes(), 0o600, ".new").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(keys(&read(&path).unwrap().unwrap()).unwrap(), ring);

        assert_eq!(read(&directory.join("none")).unwrap(), None);
        let error = keys(b"\"AAAA\"").unwrap_err();
        assert_eq!(error.to_string(), "line 1, column 6: not a list of keys in base64");
    }

    #[test]
    fn a_snapshot_is_appended_to_and_rewritten() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path();
        let path = directory.join("snapshot");
        fs::write(&path, "clock: 1\nclo").unwrap();

        let (mut snapshot, text) = Snapshot::open(&path).unwrap();
        assert_eq!(text, b"clock: 1\n");

        snapshot.apply(&SnapshotWrite::Append(b"clock: 2\n".to_vec())).unwrap();
        snapshot.apply(&SnapshotWrite::Sync(b"leave\n".to_vec())).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"clock: 1\nclock: 2\nleave\n");

        snapshot.apply(&SnapshotWrite::Rewrite(b"clock: 3\n".to_vec())).unwrap();
        snapshot.apply(&SnapshotWrite::Append(b"clock: 4\n".to_vec())).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"clock: 3\nclock: 4\n");
    }
}
