//! Sets the data of a server aside, and puts it back. Each function may be interrupted anywhere, and called again.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use k3s_policy::restore::{Epoch, Source};
use node::{Paths, files};

const SERVER_DIR: &str = "/var/lib/rancher/k3s/server";
const ETCD: &str = "db/etcd";
/// etcd, and the keys that k3s derives from it. A restored cluster may have another CA.
const DIRECTORIES: [&str; 3] = [ETCD, "tls", "cred"];

/// The data of a server during one restore.
pub(super) struct Data {
    server: PathBuf,
    epoch: Epoch,
}

/// The verified copy of the snapshot that is to be restored.
pub(super) fn staged_snapshot(paths: &Paths) -> PathBuf {
    paths.resolve(Path::new(SERVER_DIR)).join("db/snapshot-to-restore")
}

impl Data {
    pub(super) fn new(paths: &Paths, epoch: Epoch) -> Data {
        Data { server: paths.resolve(Path::new(SERVER_DIR)), epoch }
    }

    fn aside(&self, directory: &str) -> PathBuf {
        self.server.join(format!("{directory}.before-{}", self.epoch))
    }

    /// Where the old etcd is kept.
    pub(super) fn old_etcd(&self) -> PathBuf {
        self.aside(ETCD)
    }

    /// The name of this server's member of etcd.
    pub(super) fn member_name(&self) -> Option<String> {
        fs::read_to_string(self.server.join(ETCD).join("name")).ok().map(|name| name.trim().to_owned())
    }

    /// k3s writes this file once it has prepared a reset, and refuses another reset while the file exists.
    pub(super) fn reset_flag(&self) -> PathBuf {
        self.server.join("db/reset-flag")
    }

    /// Renames each directory to `NAME.before-EPOCH`. A missing directory is first created empty, so that the new name
    /// shows that it was handled.
    pub(super) fn set_aside(&self) -> io::Result<()> {
        for directory in DIRECTORIES.into_iter().filter(|directory| !self.aside(directory).exists()) {
            fs::create_dir_all(self.server.join(directory))?;
            fs::rename(self.server.join(directory), self.aside(directory))?;
        }
        // Removes k3s's `joined-*` files. With one of them, k3s 1.21 would join without fetching the cluster's keys.
        for entry in fs::read_dir(self.server.join("db"))? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with("joined-") {
                fs::remove_file(entry.path())?;
            }
        }
        self.sync()
    }

    /// Removes what an earlier reset has left, and copies what the next one needs from the data that is aside.
    pub(super) fn prepare_reset(&self, source: Source) -> io::Result<()> {
        for directory in DIRECTORIES {
            self.remove_copy(directory)?;
            if directory != ETCD || source == Source::OwnData {
                copy_tree(&self.aside(directory), &self.server.join(directory))?;
            }
        }
        files::ignore_missing(fs::remove_file(self.reset_flag()))
    }

    /// Undoes [`Data::set_aside`] and all resets since.
    pub(super) fn put_back(&self) -> io::Result<()> {
        for directory in DIRECTORIES.into_iter().filter(|directory| self.aside(directory).exists()) {
            self.remove_copy(directory)?;
            fs::rename(self.aside(directory), self.server.join(directory))?;
        }
        files::ignore_missing(fs::remove_file(self.reset_flag()))?;
        self.sync()
    }

    /// Removes a directory. Fails, and removes nothing, unless its original is aside.
    fn remove_copy(&self, directory: &str) -> io::Result<()> {
        fs::metadata(self.aside(directory))?;
        files::ignore_missing(fs::remove_dir_all(self.server.join(directory)))
    }

    /// Makes all changes durable. `db` may be a file system of its own.
    pub(super) fn sync(&self) -> io::Result<()> {
        for directory in [self.server.clone(), self.server.join("db")].iter().filter(|directory| directory.exists()) {
            nix::unistd::syncfs(File::open(directory)?)?;
        }
        Ok(())
    }
}

/// Copies a directory with its modes and the mtimes of its files. The mtimes matter because k3s refuses key files that
/// are newer than the keys in etcd.
fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    fs::set_permissions(to, fs::metadata(from)?.permissions())?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let from = entry.path();
        let to = to.join(entry.file_name());
        let metadata = fs::metadata(&from)?;
        if metadata.is_dir() {
            copy_tree(&from, &to)?;
        } else {
            fs::copy(&from, &to)?;
            File::open(&to)?.set_modified(metadata.modified()?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{Data, Epoch, Source};

    #[test]
    fn the_old_data_survives_repeated_and_interrupted_steps() {
        let scratch = tempfile::tempdir().unwrap();
        let server = scratch.path().to_owned();
        let data = Data { server: server.clone(), epoch: Epoch::new(1, 0, [].into_iter()) };
        let write = |path: &str, text: &str| {
            fs::create_dir_all(server.join(path).parent().unwrap()).unwrap();
            fs::write(server.join(path), text).unwrap();
        };
        let read = |path: &str| fs::read_to_string(server.join(path)).unwrap_or_default();

        let files = ["db/etcd/member/wal/0", "tls/ca", "db/snapshots/a", "db/joined-1"];
        for path in files {
            write(path, "old");
        }
        assert!(data.prepare_reset(Source::Snapshot).is_err(), "nothing is aside yet");

        // The power failed after the first rename.
        fs::rename(server.join("db/etcd"), data.old_etcd()).unwrap();
        for (source, expected) in [(Source::OwnData, "old"), (Source::Snapshot, ""), (Source::OwnData, "old")] {
            data.set_aside().unwrap();
            data.prepare_reset(source).unwrap();
            assert_eq!(files.map(read), [expected, "old", "old", ""]);
            assert!(!data.reset_flag().exists());

            for path in ["db/etcd/member/wal/0", "tls/ca", "cred/new", "db/reset-flag"] {
                write(path, "new");
            }
        }

        for _ in 0..2 {
            data.put_back().unwrap();
            assert_eq!(files.map(read), ["old", "old", "old", ""]);
            assert_eq!(read("cred/new"), "");
        }
    }
}
