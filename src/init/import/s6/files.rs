//! Reads the small files that define a service.

use std::time::Duration;

use crate::host::join;
use base::signal::{self, RTMAX, Signal};
use base::{bail, text};

/// The time for `finish`, unless `timeout-finish` has another.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);

/// Access to the container's files.
pub trait Files {
    /// The names in a directory, sorted by their bytes; `None` if the path is no directory.
    ///
    /// # Errors
    /// The path, and why it cannot be read.
    fn list(&self, path: &str) -> base::Result<Option<Vec<String>>>;
    /// The content of a file, of which a large one may lack the end.
    ///
    /// # Errors
    /// The path, and why it cannot be read.
    fn read(&self, path: &str) -> base::Result<Vec<u8>>;
    /// Whether the mode of a file has an execute bit.
    fn is_executable(&self, path: &str) -> bool;
    /// A path with its links resolved; `None` if it does not exist.
    fn resolve(&self, path: &str) -> Option<String>;
}

/// The names in a directory that do not begin with a dot. All of s6's programs skip the others.
pub(super) fn visible(files: &dyn Files, path: &str) -> base::Result<Option<Vec<String>>> {
    Ok(files.list(path)?.map(|names| names.into_iter().filter(|name| !name.starts_with('.')).collect()))
}

/// The directory of a service. Its methods fail with the path of a file, its mistake, and the remedy.
pub struct ServiceDirectory<'a> {
    files: &'a dyn Files,
    pub(super) path: String,
    names: Vec<String>,
}

impl<'a> ServiceDirectory<'a> {
    /// `None` if `path` is no directory.
    pub fn open(files: &'a dyn Files, path: &str) -> base::Result<Option<ServiceDirectory<'a>>> {
        Ok(files.list(path)?.map(|names| ServiceDirectory { files, path: path.to_owned(), names }))
    }

    pub fn has(&self, name: &str) -> bool {
        self.names.iter().any(|known| known == name)
    }

    pub(super) fn place(&self, name: &str) -> String {
        join(&self.path, name)
    }

    /// The text of the file `name`, if there is one. A comment may be in any superset of ASCII.
    pub fn text(&self, name: &str) -> base::Result<Option<String>> {
        if !self.has(name) {
            return Ok(None);
        }
        let bytes = self.files.read(&self.place(name))?;
        Ok(Some(text::decode(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes)).into_owned()))
    }

    /// The lines of the file `name`, without comments and blank lines.
    pub(super) fn lines(&self, name: &str) -> base::Result<Option<Vec<String>>> {
        let entries = |text: String| {
            let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
            lines.map(str::to_owned).collect()
        };
        Ok(self.text(name)?.map(entries))
    }

    /// The one word in the file `name`.
    pub(super) fn word(&self, name: &str) -> base::Result<Option<String>> {
        match self.lines(name)?.as_deref() {
            None => Ok(None),
            Some([word]) => Ok(Some(word.clone())),
            Some(lines) => bail!("{}: it has {} values; write exactly one", self.place(name), lines.len()),
        }
    }

    /// The services that `NAME.d` names, or else the file `name`, each with the place that names it.
    pub(super) fn references(&self, name: &str) -> base::Result<Option<Vec<(String, String)>>> {
        let directory = format!("{name}.d");
        if self.has(&directory) {
            let path = self.place(&directory);
            let Some(names) = visible(self.files, &path)? else {
                bail!("{path}: it is no directory; create it with an empty file for each service")
            };
            return Ok(Some(names.into_iter().map(|name| (join(&path, &name), name)).collect()));
        }
        Ok(self.lines(name)?.map(|lines| lines.into_iter().map(|line| (self.place(name), line)).collect()))
    }

    pub fn number(&self, name: &str) -> base::Result<Option<u32>> {
        let Some(word) = self.word(name)? else { return Ok(None) };
        match text::number(&word) {
            Some(number) => Ok(Some(number)),
            None => bail!("{}: \"{word}\" is no whole number; write only digits, and a time in ms", self.place(name)),
        }
    }

    /// A time limit; `None` if the file is missing, or has 0.
    pub fn timeout(&self, name: &str) -> base::Result<Option<Duration>> {
        Ok(self.number(name)?.and_then(limit))
    }

    pub fn finish_timeout(&self) -> base::Result<Option<Duration>> {
        Ok(self.number("timeout-finish")?.map_or(Some(FINISH_TIMEOUT), limit))
    }

    /// The number of a file descriptor.
    pub fn descriptor(&self, name: &str) -> base::Result<Option<i32>> {
        match self.number(name)? {
            None => Ok(None),
            Some(fd @ 1..=1023) => Ok(Some(fd.cast_signed())),
            Some(fd) => bail!("{}: the descriptor {fd} cannot be used; write 3", self.place(name)),
        }
    }

    pub fn signal(&self, name: &str) -> base::Result<Option<Signal>> {
        let Some(word) = self.word(name)? else { return Ok(None) };
        let by_number = word.parse().ok().filter(|number| (1..=RTMAX).contains(number)).map(Signal);
        match by_number.or_else(|| signal::parse(&word)) {
            Some(signal) => Ok(Some(signal)),
            None => bail!("{}: \"{word}\" is no signal; write a name such as SIGINT", self.place(name)),
        }
    }
}

/// A time limit of s6, for which 0 stands for none.
pub(super) fn limit(millis: u32) -> Option<Duration> {
    (millis > 0).then(|| Duration::from_millis(millis.into()))
}
