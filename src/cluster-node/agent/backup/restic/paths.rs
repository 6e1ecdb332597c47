//! Lists the files of a snapshot, and selects some of them for a restore.

use super::error::Error;
use super::process::{Restic, Timeout};
use upkeep::backup::copy::Snapshot;
use upkeep::backup::listing::Entry;

impl Restic<'_> {
    /// Passes the entries of `snapshot` at and below `inner` to `visit`, parents first. At a damaged directory the
    /// listing ends with [`Error::Failed`].
    pub(crate) fn list(&self, snapshot: &Snapshot, inner: &str, visit: &mut dyn FnMut(Entry)) -> Result<(), Error> {
        let source = format!("{}:{}", snapshot.id, snapshot.path);
        let filter = format!("/{inner}");

        let mut has_entries = false;
        let child = self.start(&["ls", "--no-lock", "--recursive", &source, &filter])?;
        let finished = self.finish(child, Timeout::LowMemory, &mut |line| {
            if let Some(entry) = Entry::parse(&line) {
                has_entries = true;
                visit(entry);
            }
        });

        match finished {
            // `finish` has turned the cache off, so this repeats the command only once.
            Err(Error::Cache) if !has_entries => self.list(snapshot, inner, visit),
            Err(error) => Err(error),
            Ok(ending) => ending.result.map_err(|error| ending.errors.disconnection.map_or(error, Error::Absent)),
        }
    }
}

/// The option that restores only `inner` of the snapshot's `directory`. restic reads its value as a pattern.
pub(super) fn include(directory: &str, inner: &str) -> String {
    let mut option = "--include=/".to_owned();
    for letter in format!("{directory}/{inner}").chars() {
        if matches!(letter, '\\' | '*' | '?' | '[' | ']') {
            option.push('\\');
        }
        option.push(letter);
    }
    option
}
