//! A value that is stored as a JSON file. Reading distinguishes an absent file from a damaged one.
//!
//! A write never overwrites a damaged file. It first renames `NAME.json` to `NAME.damaged` ("sets it aside"), and the
//! status reports that file until the owner removes it.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use log::warn;
use serde::Serialize;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

use crate::Paths;
use crate::files::{self, Location};
use base::logging::reason;
use config::encoding;
use findings::{Finding, Kind};

/// Describes the file that stores a `T`: its path, mode and format.
pub struct JsonFile<T> {
    path: fn(&Paths) -> PathBuf,
    location: Location,
    is_secret: bool,
    is_valid: fn(&T) -> bool,
    to_text: fn(&T) -> serde_json::Result<String>,
    loss: &'static str,
}

impl<T: DeserializeOwned + Serialize> JsonFile<T> {
    /// A file below `/var`. `loss` is the text that tells the owner what follows if the file is damaged.
    pub const fn new(path: fn(&Paths) -> PathBuf, loss: &'static str) -> Self {
        JsonFile {
            path,
            location: Location::State,
            is_secret: false,
            is_valid: |_| true,
            to_text: |value| Ok(serde_json::to_string(value)? + "\n"),
            loss,
        }
    }

    /// A file below `/run`. A damaged one is overwritten and not set aside, because its writer has the value in memory.
    pub const fn volatile(path: fn(&Paths) -> PathBuf) -> Self {
        JsonFile { location: Location::Run, ..Self::new(path, "") }
    }

    /// Gives the file the mode 0600.
    #[must_use]
    pub const fn secret(self) -> Self {
        JsonFile { is_secret: true, ..self }
    }

    /// Adds a check of the parsed value.
    #[must_use]
    pub const fn valid_if(self, is_valid: fn(&T) -> bool) -> Self {
        JsonFile { is_valid, ..self }
    }

    /// Sets the serializer. The default writes one line with a final line feed.
    #[must_use]
    pub const fn written_by(self, to_text: fn(&T) -> serde_json::Result<String>) -> Self {
        JsonFile { to_text, ..self }
    }

    pub fn path(&self, paths: &Paths) -> PathBuf {
        (self.path)(paths)
    }

    /// The path to which a damaged file is renamed.
    fn damaged_path(&self, paths: &Paths) -> PathBuf {
        self.path(paths).with_extension("damaged")
    }

    /// The value; `None` if there is no file. Wrong content is `InvalidData`, and the error quotes none of it.
    pub fn read(&self, paths: &Paths) -> io::Result<Option<T>> {
        let Some(bytes) = files::read_shared(&self.path(paths))?.map(Zeroizing::new) else { return Ok(None) };
        let invalid = |cause: &str| io::Error::new(ErrorKind::InvalidData, cause);

        let text = encoding::decode(&bytes).map_err(|_| invalid("it is not text"))?;
        let value = serde_json::from_str(&text).map_err(|error| {
            if error.is_eof() {
                invalid("it ends too early")
            } else {
                invalid(&format!("unexpected content in line {}, column {}", error.line(), error.column()))
            }
        })?;
        if (self.is_valid)(&value) { Ok(Some(value)) } else { Err(invalid("it is altered, or of a later format")) }
    }

    /// The value; `None` if the file is absent or unreadable. [`JsonFile::finding`] reports a damaged file to the
    /// owner.
    pub fn intact(&self, paths: &Paths) -> Option<T> {
        self.read(paths).ok().flatten()
    }

    /// The value, for a caller that will replace it. A damaged file is set aside.
    pub fn read_for_update(&self, paths: &Paths) -> io::Result<Option<T>> {
        match self.read(paths) {
            Err(error) if is_damage(&error) => {
                let path = self.path(paths);
                let copy = self.damaged_path(paths);
                fs::rename(&path, &copy)?;
                warn!("unable to read {}: {}; it is {} now", path.display(), reason(&error), copy.display());
                Ok(None)
            }
            other => other,
        }
    }

    /// Replaces the file. A damaged one is set aside.
    pub fn write(&self, paths: &Paths, value: &T) -> io::Result<()> {
        if self.location != Location::Run {
            self.read_for_update(paths)?;
        }

        let text = Zeroizing::new((self.to_text)(value)?);
        files::replace(&self.path(paths), &text, self.is_secret, self.location)
    }

    /// Changes the value, and returns it. An unchanged one is not written.
    pub fn update(&self, paths: &Paths, change: impl FnOnce(&mut T)) -> io::Result<T>
    where
        T: Clone + Default + PartialEq,
    {
        let before = self.read_for_update(paths)?.unwrap_or_default();
        let mut value = before.clone();
        change(&mut value);

        if value != before {
            self.write(paths, &value)?;
        }
        Ok(value)
    }

    /// The finding, if the file is damaged or was set aside.
    pub fn finding(&self, paths: &Paths) -> Option<Finding> {
        let path = self.path(paths);
        match self.read(paths).err().filter(is_damage) {
            Some(error) => damage(&path, &path, &format!("is damaged ({}): {}", reason(&error), self.loss)),
            None => damaged_copy_finding(&path, self.loss),
        }
    }
}

/// The finding about the damaged copy of `path`, if there is one.
pub(crate) fn damaged_copy_finding(path: &Path, loss: &str) -> Option<Finding> {
    let copy = path.with_extension("damaged");
    if copy.symlink_metadata().is_err() {
        return None;
    }
    damage(path, &copy, &format!("was damaged, and is set aside: {loss}"))
}

/// The finding that `path` is in the given `state`. The remedy is to remove the file `damaged`.
fn damage(path: &Path, damaged: &Path, state: &str) -> Option<Finding> {
    let text = format!("{} {state}", path.display());
    let remedy = format!("check the disk, and then type: rm -r {}", damaged.display());
    Some(Finding::warning(Kind::StoredFile, path.file_name()?.to_string_lossy(), text, remedy))
}

/// Whether the error is the fault of the file, and not of this process.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    match error.kind() {
        ErrorKind::PermissionDenied => sys::process::own_user() == 0,
        ErrorKind::OutOfMemory | ErrorKind::NotADirectory => false,
        _ => !matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)),
    }
}

#[cfg(test)]
mod tests {
    use super::{JsonFile, Paths, fs};

    const FILE: JsonFile<Vec<u8>> = JsonFile::<Vec<u8>>::new(Paths::rollouts, "lost").valid_if(|list| list.len() < 3);

    #[test]
    fn a_damaged_file_is_kept_and_is_a_finding_until_its_copy_is_removed() {
        let scratch = tempfile::tempdir().unwrap();
        let paths = Paths::new(scratch.path().to_owned());
        assert_eq!(FILE.read(&paths).unwrap(), None);
        assert_eq!(FILE.finding(&paths), None);
        FILE.write(&paths, &vec![1]).unwrap();

        for content in [&b""[..], b"[1,", b"\0\0\0", b"\xff\x80", b"[\"secret\"]", b"[1,2,3]"] {
            fs::write(FILE.path(&paths), content).unwrap();
            let before = FILE.finding(&paths).unwrap();
            assert!(FILE.read(&paths).is_err(), "{before}");
            assert!(!before.text.contains("secret"), "{before}");

            FILE.write(&paths, &vec![2]).unwrap();
            assert_eq!(fs::read(FILE.damaged_path(&paths)).unwrap(), content);
            assert_eq!(FILE.finding(&paths).unwrap().key, before.key);

            fs::remove_file(FILE.damaged_path(&paths)).unwrap();
            assert_eq!(FILE.intact(&paths), Some(vec![2]));
            assert_eq!(FILE.finding(&paths), None);
        }
    }
}
