//! The files of a [restore of a whole node](upkeep::backup::node_restore).

use std::path::PathBuf;
use std::{fs, io};

use crate::Paths;
use crate::files::{self, json::JsonFile};
use findings::{Finding, Kind, Severity};
use upkeep::backup::node_restore::{Intent, Stage};

/// The last restore.
pub const FILE: JsonFile<Intent> =
    JsonFile::new(|paths| paths.state("restore.json"), "k3s waits, because a restore may be unfinished").secret();

/// The directory into which the predecessor's settings and etcd are fetched.
pub fn directory(paths: &Paths) -> PathBuf {
    paths.state("restore")
}

/// A file of the predecessor's settings.
pub fn saved(paths: &Paths, name: &str) -> PathBuf {
    directory(paths).join("settings").join(name)
}

/// The node.yaml that the next start of the node adopts.
pub fn pending_path(paths: &Paths) -> PathBuf {
    directory(paths).join("next-node.yaml")
}

/// The restore that is under way.
pub fn unfinished(paths: &Paths) -> Option<Intent> {
    FILE.intact(paths).filter(|intent| intent.stage != Stage::Done)
}

/// Whether k3s must not start yet. A pod whose volume is not restored yet would start with an empty one.
pub fn holds_k3s(paths: &Paths) -> bool {
    match FILE.read(paths) {
        Ok(intent) => intent.is_some_and(|intent| intent.stage < Stage::Etcd),
        Err(_) => true,
    }
}

/// Passes the pending node.yaml to `store`, and removes it after that. Does nothing if there is none.
pub fn adopt(paths: &Paths, store: impl FnOnce(&[u8]) -> io::Result<()>) -> io::Result<()> {
    let path = pending_path(paths);
    if unfinished(paths).is_none() {
        return Ok(());
    }
    let Some(content) = files::read_bytes(&path)? else { return Ok(()) };

    store(&content)?;
    fs::remove_file(&path)?;
    fs::File::open(directory(paths))?.sync_all()
}

/// The finding while a restore is under way. During a download, the stored obstacle is from an earlier attempt.
pub fn finding(paths: &Paths, is_downloading: bool) -> Option<Finding> {
    let Intent { name, obstacle, .. } = unfinished(paths)?;
    Some(match obstacle {
        Some(obstacle) if !is_downloading => {
            let message = format!("the restore of {name} waits: {obstacle}");
            Finding::from_message(Severity::Warning, Kind::Backup, "restore", message)
        }
        _ => {
            let text = format!("{name} is being restored");
            Finding::warning(Kind::Backup, "restore", text, "see 'node-agent backup status'")
        }
    })
}
