//! What the node shows to other programs: the files of its runtime directory, and its messages to its manager.

use std::fs;
use std::path::{Path, PathBuf};

use super::Node;
use crate::common::clock::time;
use crate::common::logger;
use crate::table::table_files;

impl Node {
    /// Tells the manager that started this node when it is up, and when it shuts down.
    pub(super) fn announce(&mut self) {
        if self.manager.announce(&self.machine) {
            self.save_snapshot();
        }
    }

    /// Copies the files of the running table to the runtime directory, for `initctl reload --plan`.
    pub(super) fn publish(&self) {
        let Some(directory) = self.runtime.directory() else { return };
        if let Err(error) =
            table_files::publish(directory, &self.source.texts, self.status_writer.node.table.generation)
        {
            log::warn!(
                "unable to keep a copy of the unit table under {}: {}; initctl reload --plan cannot be answered",
                directory.display(),
                logger::cause(&error)
            );
        }
    }

    /// If a check is due, creates the missing files of our directory again. If the directory is lost, takes another
    /// one.
    pub(super) fn repair_runtime_directory(&mut self) {
        let now = time();
        let Some(former) = self.runtime.check(now, &mut self.status_writer) else { return };

        // This comes first, because messages to a missing socket are lost.
        self.restore_sockets();

        self.runtime.renew_lock(now);
        if self.runtime.lacks_table(self.status_writer.node.table.generation) {
            self.publish();
        }
        if self.runtime.lacks_status() {
            self.status_writer.write_again(now);
        }

        // The last snapshot names the lock of the former directory. So that lock is closed after the next snapshot.
        self.save_snapshot();
        drop(former);
    }

    /// After the shutdown: gives up the runtime directory, and removes the table that `initctl run` has made.
    pub fn end(&mut self) {
        self.runtime.end();
        if let Some(private) = self.source.chosen.as_deref().and_then(private_directory_of) {
            let _ = fs::remove_dir_all(private);
        }
    }
}

/// The directory of `table`, if `initctl run` has created it. The name alone is no proof, as a user may have chosen it;
/// `initctl run` also writes `record.json` there.
fn private_directory_of(table: &Path) -> Option<PathBuf> {
    let directory = table_files::private_directory_of(table)?;
    // If the table is gone, too, a program has emptied the directory, and `record.json` says nothing.
    (directory.join("record.json").exists() || !directory.join(table.file_name()?).exists()).then_some(directory)
}
